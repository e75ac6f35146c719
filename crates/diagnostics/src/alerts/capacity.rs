//! The capacity that the swarm lacks: the total reservations of the pending tasks that could run if a node were added.

use model::{TaskCause, Timestamp};
use std::collections::BTreeMap;
use store::Snapshot;

/// The tasks that wait for capacity, and their total reservations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MissingCapacity {
    /// The number of tasks.
    pub tasks: u64,
    /// Billionths of a CPU.
    pub nano_cpus: i64,
    /// Bytes of memory.
    pub memory_bytes: i64,
    /// The creation time of the oldest task.
    pub since: Option<Timestamp>,
}

/// Returns the missing capacity. Omits tasks that are tied to one node, and tasks whose constraints no existing node
/// satisfies. A new node is unlikely to help such tasks. If they were counted, a cloud autoscaler that reads this value
/// would keep adding nodes.
pub fn missing_capacity(snapshot: &Snapshot) -> MissingCapacity {
    let mut missing = MissingCapacity::default();
    let mut satisfiable = BTreeMap::new();
    for task in snapshot.unplaced_tasks().filter(|t| t.should_run() && t.status.cause == Some(TaskCause::NoCapacity)) {
        // Stack copies, restore drills and stopped services are no reason to add a node.
        if snapshot.service(&task.service_id).is_some_and(|s| s.is_stopped() || snapshot.is_of_stack_copy(s)) {
            continue;
        }
        let has_candidate = || snapshot.nodes().any(|node| task.spec.is_allowed_on(node));
        if !*satisfiable.entry((&task.service_id, task.spec_version)).or_insert_with(has_candidate) {
            continue;
        }
        let (reserved, created_at) = (task.spec.reservations(), task.meta.created_at);
        missing.tasks += 1;
        missing.nano_cpus = missing.nano_cpus.saturating_add(reserved.nano_cpus);
        missing.memory_bytes = missing.memory_bytes.saturating_add(reserved.memory_bytes);
        missing.since = Some(missing.since.map_or(created_at, |since| since.min(created_at)));
    }
    missing
}
