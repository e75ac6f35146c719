//! Sample objects for the golden files `8-restarts`. Version 8 also added restarts in the same container.

use model::*;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_store::Object;

pub(crate) fn objects() -> Vec<Object> {
    super::points::objects().into_iter().map(with_new_fields).collect()
}

fn with_new_fields(mut object: Object) -> Object {
    let timeout = Some(Duration::from_secs(7));
    match &mut object {
        Object::Service(service) => {
            let progress = &mut Arc::make_mut(service).progress;
            progress.restart =
                Some(Box::new(ServiceRestart { tasks: ["t".repeat(25).parse().unwrap()].into(), timeout }));
            progress.stop.iter_mut().for_each(|stop| stop.timeout = timeout);
            progress.one_off.iter_mut().for_each(|job| job.is_detached = true);
        }
        Object::Task(task) => {
            let Task { id, status, stop_timeout, .. } = Arc::make_mut(task);
            (*stop_timeout, status.cause) = (timeout, Some(TaskCause::Restart));
            let resumption =
                Resumption { creator: id.clone(), count: 2, at: Timestamp(96), earlier_start: Timestamp(95) };
            status.container.iter_mut().for_each(|container| container.resumption = Some(Box::new(resumption.clone())));
        }
        _ => {}
    }
    object
}
