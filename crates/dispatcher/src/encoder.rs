//! Encodes assignments as MessagePack. An assignment is an item that a manager sends to a node: a task, or a payload
//! (the contents of a secret or config). Payloads are cached, so that messages to different nodes share one buffer.

use crate::needs::{Assignment, AssignmentId};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// An encoding cache shared by all assignment streams of a manager. It saves work when many nodes receive the same
/// payload at once, such as a new secret of a large service.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    shared: Mutex<BTreeMap<AssignmentId, Bytes>>,
}

// === impl Encoder ===

impl Encoder {
    pub(crate) fn encode(&self, assignment: &Assignment) -> Bytes {
        match assignment {
            Assignment::Payload(payload) => self.cached(assignment.id(), || encode(&**payload)),
            // A task goes to only one node, so it is not cached.
            Assignment::Task(task) => encode(&**task),
        }
    }

    fn cached(&self, id: AssignmentId, encode: impl FnOnce() -> Bytes) -> Bytes {
        let mut shared = self.shared.lock();
        if let Some(bytes) = shared.get(&id) {
            return bytes.clone();
        }
        // Evict entries that no message uses any more. Otherwise, the cache would hold a second copy of all payloads.
        shared.retain(|_, bytes| !bytes.is_unique());
        let bytes = encode();
        shared.insert(id, bytes.clone());
        bytes
    }
}

pub(crate) fn encode(value: &impl serde::Serialize) -> Bytes {
    model::persisted::encode(value).expect("tasks, payloads and IDs are plain data, which always encodes").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{DependencyId, PayloadId, testing};
    use std::sync::Arc;

    fn payload(n: u64) -> Assignment {
        let id = PayloadId { of: DependencyId::Secret(testing::id(n)), version: 1 };
        Assignment::Payload(Arc::new(testing::payload(id, [b'x'; 100])))
    }

    #[test]
    fn payload_is_encoded_once_and_evicted_when_unused() {
        let encoder = Encoder::default();
        let first = encoder.encode(&payload(1));
        assert_eq!(first.as_ptr(), encoder.encode(&payload(1)).as_ptr());
        let second = encoder.encode(&payload(2));
        assert_ne!(first, second);
        drop(first);
        encoder.encode(&payload(3));
        let kept: Vec<AssignmentId> = encoder.shared.lock().keys().cloned().collect();
        assert_eq!(kept, [payload(2).id(), payload(3).id()]);
    }
}
