//! How a node stands to what runs there: whether it is there, and whether it is to have a task of a global service.

use model::{Availability, Node, NodeId, NodeState, TaskSpec, Timestamp};
use std::sync::Arc;
use store::Snapshot;

/// How a node stands to a global service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Eligibility {
    /// It is to run a task.
    Eligible,
    /// It goes on with what it has and gets nothing new: it is paused, or has not been heard of since it joined.
    KeepExisting,
    /// It is to run nothing: it is away, drained, or not what the constraints say.
    Ineligible,
    /// There is no such node any more.
    Removed,
}

/// How the node stands to a global service with this spec. Whether the node has room for the task is for the scheduler to say:
/// a task that does not fit waits there, and says so.
pub(crate) fn eligibility(snapshot: &Snapshot, id: &NodeId, spec: &TaskSpec) -> Eligibility {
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

/// True when nothing on the node counts as running: it is gone, or down. One whose daemon has said goodbye is neither: its containers go
/// on, and most daemons are back in a moment. If not, it is down soon.
pub(crate) fn is_down(node: Option<&Arc<Node>>) -> bool {
    node.is_none_or(|n| n.status.state == NodeState::Down)
}

/// Since when a node that is away has been so. Older releases noted no time; its last change is then, or later.
pub(crate) fn down_since(node: &Node) -> Timestamp {
    if node.status.since == Timestamp::default() { node.meta.updated_at } else { node.status.since }
}
