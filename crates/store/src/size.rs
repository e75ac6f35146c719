//! How large objects are in a snapshot's file. Tasks are many and change often: what they have beside their spec counts as so much,
//! whatever it is, so that the news of a task costs nothing.

use crate::Object;
use model::TaskSpec;
use serde::Serialize;
use std::io::{self, Write};
use std::sync::Arc;

/// A task without its spec: ids, times, a status with its text, a port or two.
const TASK_BYTES: u64 = 600;

/// Counts what is written to it.
struct ByteCounter(u64);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Bytes of each task with this spec.
pub fn bytes_of_task(spec: &TaskSpec) -> u64 {
    TASK_BYTES + encoded_len(spec)
}

/// Bytes of an object.
pub fn bytes_of(object: &Object) -> u64 {
    match object {
        Object::Task(task) => bytes_of_task(&task.spec),
        object => encoded_len(object),
    }
}

/// What the state has after an object became another one, or came, or went.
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
    let mut count = ByteCounter(0);
    rmp_serde::encode::write_named(&mut count, value).expect("objects are plain data, which always encodes");
    count.0
}
