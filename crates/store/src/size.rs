//! Estimates the size of objects in a snapshot file. Tasks are numerous and change often, so a task's estimate is the
//! size of its spec plus a constant. This avoids encoding the task again on every status update.

use crate::Object;
use model::TaskSpec;
use serde::Serialize;
use std::sync::Arc;

/// The estimated size of a task without its spec: IDs, timestamps, a status message and a few ports.
const TASK_BYTES: u64 = 600;

/// Returns the estimated size in bytes of a task with this spec.
pub fn bytes_of_task(spec: &TaskSpec) -> u64 {
    TASK_BYTES + encoded_len(spec)
}

/// Returns the estimated size of an object in bytes.
pub fn bytes_of(object: &Object) -> u64 {
    match object {
        Object::Task(task) => bytes_of_task(&task.spec),
        object => encoded_len(object),
    }
}

/// Returns the total size of the state after an object was created, updated or removed.
pub(crate) fn total_after_change(bytes: u64, old: Option<&Object>, new: Option<&Object>) -> u64 {
    if let (Some(Object::Task(old)), Some(Object::Task(new))) = (old, new)
        && Arc::ptr_eq(&old.spec, &new.spec)
    {
        return bytes;
    }
    let (old, new) = (old.map_or(0, bytes_of), new.map_or(0, bytes_of));
    (bytes + new).saturating_sub(old)
}

fn encoded_len(value: &impl Serialize) -> u64 {
    model::persisted::encoded_len(value).expect("objects are plain data, which always encodes") as u64
}
