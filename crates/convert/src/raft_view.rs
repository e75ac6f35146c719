//! The state of the Raft group that a node's JSON shows.

use control::{ManagerHealth, RaftGroup};
use model::NodeId;
use std::collections::BTreeMap;

/// One manager's view of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftView {
    /// The leader; `None` when there is none, or none is known.
    pub leader: Option<NodeId>,
    /// Every member of the group, by node id.
    pub managers: BTreeMap<NodeId, ManagerView>,
}

/// One manager in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagerView {
    /// `host:port` at which other managers reach it.
    pub addr: String,
    /// Whether the manager counts toward the quorum. False while it catches up.
    pub voter: bool,
    /// Whether the manager is reachable.
    pub reachability: Reachability,
    /// The result of this manager's last check of it, if it answered.
    pub health: Option<ManagerHealth>,
}

/// Whether a manager can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reachability {
    /// Not known.
    #[default]
    Unknown,
    /// The manager responds.
    Reachable,
    /// The manager does not respond.
    Unreachable,
}

// === impl RaftView ===

impl RaftView {
    /// Returns all voters and the subset of reachable voters. A voter with unknown reachability counts as reachable,
    /// because only a failed contact marks it unreachable.
    pub fn group(&self) -> RaftGroup {
        let voters = || self.managers.iter().filter(|(_, m)| m.voter);
        let reachable = voters().filter(|(_, m)| m.reachability != Reachability::Unreachable);
        RaftGroup {
            voters: voters().map(|(id, _)| id.clone()).collect(),
            reachable: reachable.map(|(id, _)| id.clone()).collect(),
            health: self.managers.iter().filter_map(|(id, m)| Some((id.clone(), m.health?))).collect(),
        }
    }
}
