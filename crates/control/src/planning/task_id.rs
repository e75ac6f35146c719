//! Deterministic IDs for new tasks. An ID is a hash of the service, the slot (the replica that the task runs as) and
//! the slot's previous task.

use model::{ServiceId, SlotId, SlotKey, TaskId};
use sha2::{Digest as _, Sha256};

/// The inputs from which a new task's ID is derived.
#[derive(Debug, Clone, Copy)]
pub struct TaskIdSeed<'a> {
    /// The service.
    pub service: &'a ServiceId,
    /// The version of the service object, or the log index of the slot's last canceled failover if that is later.
    pub service_version: u64,
    /// The slot that the task fills.
    pub slot: &'a SlotKey,
    /// For a global service, the version of the slot's node. Otherwise 0.
    ///
    /// Draining the node deletes the slot's task if that task is still pending. The slot's next task then has the same
    /// predecessor as the deleted task. Only the node's version makes their IDs differ.
    pub node_version: u64,
    /// The slot's last task, or `None` if the slot is empty.
    pub predecessor: Option<&'a TaskId>,
}

/// Returns the ID of a slot's next task.
///
/// The ID is derived, not random. If two reconcile passes try to create the same task, they produce the same ID. The
/// second transaction then fails because the task already exists.
///
/// An ID is never reused. A slot keeps its last task for as long as the slot exists, so each new task has a new
/// predecessor. A slot can be removed and created again, but only after its service or node has changed. The new slot
/// then gets different IDs, because the seed includes the versions of the service and the node. The transaction checks
/// both versions.
pub fn next_task_id(seed: TaskIdSeed<'_>) -> TaskId {
    let mut hash = Sha256::new();
    hash.update(b"swarmlite task\0");
    hash.update(seed.service.as_str());
    hash.update(seed.service_version.to_be_bytes());
    if let Some(run) = seed.slot.run {
        hash.update(b"run");
        hash.update(run.to_be_bytes());
    }
    match &seed.slot.slot {
        SlotId::Number(n) => hash.update(n.to_be_bytes()),
        SlotId::Node(id) => {
            hash.update(b"node");
            hash.update(id.as_str());
            hash.update(seed.node_version.to_be_bytes());
        }
    }
    hash.update(seed.predecessor.map_or("", TaskId::as_str));
    let digest = hash.finalize();
    let mut n = digest[..16].iter().fold(0_u128, |n, b| n << 8 | u128::from(*b));
    let mut id = [b'0'; 25];
    for digit in id.iter_mut().rev() {
        *digit = b"0123456789abcdefghijklmnopqrstuvwxyz"[(n % 36) as usize];
        n /= 36;
    }
    let id = String::from_utf8_lossy(&id).into_owned();
    id.parse().expect("25 base-36 digits are a valid ID")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn task_id_depends_on_every_input() {
        let (s, other) = ("s".repeat(25).parse().unwrap(), "x".repeat(25).parse().unwrap());
        let (t, n) = ("t".repeat(25).parse().unwrap(), "n".repeat(25).parse().unwrap());
        let key = |run, place| SlotKey { run, slot: place };
        let (one, two) = (key(None, SlotId::Number(1)), key(None, SlotId::Number(2)));
        let (node, run) = (key(None, SlotId::Node(n)), key(Some(0), SlotId::Number(1)));
        let later_run = key(Some(1), SlotId::Number(1));
        let first = TaskIdSeed { service: &s, service_version: 1, slot: &one, node_version: 0, predecessor: None };
        let all = [
            first,
            TaskIdSeed { service: &other, ..first },
            TaskIdSeed { service_version: 2, ..first },
            TaskIdSeed { slot: &two, ..first },
            TaskIdSeed { slot: &node, ..first },
            TaskIdSeed { slot: &node, node_version: 1, ..first },
            TaskIdSeed { slot: &run, ..first },
            TaskIdSeed { slot: &later_run, ..first },
            TaskIdSeed { predecessor: Some(&t), ..first },
        ];
        assert_eq!(next_task_id(first), next_task_id(first));
        let ids: BTreeSet<TaskId> = all.iter().map(|f| next_task_id(*f)).collect();
        assert_eq!(ids.len(), all.len());
    }
}
