//! Sample objects for the golden files `7-takeovers`. Version 7 also added host names, the presence of host paths,
//! second writers, and the time at which a volume left its original.

use model::*;
use std::sync::Arc;
use swarmlite_store::Object;

pub(crate) fn objects() -> Vec<Object> {
    let (mut service, mut task, mut node) = (super::service(), super::task(), super::node());
    let hostname = Some("c0ffee".to_owned());
    let content = PathContent { has_files: true, is_remote: true };
    let many = Vec::from_iter((0..200).map(|number| Node { id: testing::id(number), ..node.clone() }));
    let presence = PathPresence::new(content, &Vec::from_iter(&many), |own| own.id != many[0].id);
    let location = PathLocation { presence: Some(Arc::new(presence)), ..PathLocation::default() };
    let paths = [("/srv/media".to_owned(), location)].into();
    service.progress.data = ServiceData { hostname: hostname.clone(), paths, ..ServiceData::default() };
    task.set_data(TaskData { hostname, ..TaskData::default() });
    let writer =
        SecondWriter { service: service.id.clone(), container: "shop-db-1".into(), project: Some("shop".into()) };
    node.description.as_mut().expect("the sample has a description").second_writers = vec![writer];
    let volume = Volume { parted_at: Some(Timestamp(97)), ..super::volumes::volume() };
    vec![service.into(), task.into(), node.into(), volume.into()]
}
