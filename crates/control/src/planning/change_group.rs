//! The unit in which a slot's edits enter a plan.

use model::{NodeId, Task};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Snapshot;

/// Task changes that must be committed together.
#[derive(Default)]
pub(crate) struct ChangeGroup {
    pub(crate) create: Vec<Arc<Task>>,
    pub(crate) update: Vec<Arc<Task>>,
    pub(crate) remove: Vec<Arc<Task>>,
    /// The nodes on which a task of the slot may still be running. If one of them is down, drained or removed, the
    /// changes may rely on that, so they are committed only if that node is unchanged.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// For a global service, the node of the slot. The changes are committed only if this node is unchanged.
    pub(crate) owner_node: Option<NodeId>,
}

impl ChangeGroup {
    /// Returns the group's position in the transaction: 0 if it starts nothing, 1 if it both stops and starts tasks,
    /// and 2 if it only creates or assigns tasks.
    pub(crate) fn order(&self, snapshot: &Snapshot) -> u8 {
        let had_node = |t: &Arc<Task>| snapshot.task(&t.id).is_some_and(|b| b.node_id.is_some());
        let starts = !self.create.is_empty() || self.update.iter().any(|t| t.node_id.is_some() && !had_node(t));
        let stops = !self.remove.is_empty() || self.update.iter().any(|t| !t.should_run());
        match (stops, starts) {
            (_, false) => 0,
            (true, true) => 1,
            (false, true) => 2,
        }
    }
}
