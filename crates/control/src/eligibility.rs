//! Decides whether a node is available, and whether it should run a task of a global service.

use model::{Availability, Node, NodeId, NodeState, Task, TaskSpec, TaskState, Timestamp};
use std::sync::Arc;
use store::Snapshot;

/// The eligibility of a node for a global service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Eligibility {
    /// The node should run a task.
    Eligible,
    /// The node keeps its task but gets no new one: it is paused, or has sent no heartbeat since it joined.
    KeepExisting,
    /// The node must not run a task: it is down or drained, or violates the constraints.
    Ineligible,
    /// The node has been removed.
    Removed,
}

/// Returns a node's eligibility for a global service with this spec. The scheduler checks capacity separately: a task
/// that does not fit stays pending and reports why.
pub fn eligibility(snapshot: &Snapshot, id: &NodeId, spec: &TaskSpec) -> Eligibility {
    let Some(node) = snapshot.node(id) else { return Eligibility::Removed };
    let drained = node.spec.availability == Availability::Drain;
    if drained || is_down(Some(node)) || !spec.is_allowed_on(node) {
        Eligibility::Ineligible
    } else if node.spec.availability == Availability::Active && node.status.state == NodeState::Ready {
        Eligibility::Eligible
    } else {
        Eligibility::KeepExisting
    }
}

/// Returns true if the node is removed or down. The tasks of such a node do not count as running. Returns false for a
/// node whose daemon disconnected gracefully: its containers keep running, and most daemons return quickly. If the
/// daemon does not return, the node is soon marked down.
pub fn is_down(node: Option<&Arc<Node>>) -> bool {
    node.is_none_or(|n| n.status.state == NodeState::Down)
}

/// Returns true if the node has had no session since the state was restored, so its tasks' states may be outdated.
pub fn is_unconfirmed(node: Option<&Arc<Node>>) -> bool {
    node.is_some_and(|n| n.status.state == NodeState::Unknown || n.status.newer_state.is_some())
}

/// Returns true if a status may count the task as running. The stored state alone is no evidence: it dates from before
/// a restore, or from before the node went down.
pub fn counts_as_running(snapshot: &Snapshot, task: &Task) -> bool {
    let node = || task.node_id.as_ref().and_then(|id| snapshot.node(id));
    task.status.state == TaskState::Running && !is_down(node()) && !is_unconfirmed(node())
}

/// Returns the time at which a node went down. Older releases did not record it. In that case, returns the time of the
/// node's last update, which is never earlier than the true time.
pub fn down_since(node: &Node) -> Timestamp {
    if node.status.since == Timestamp::default() { node.meta.updated_at } else { node.status.since }
}
