//! Quorum arithmetic for the managers' Raft group.

use model::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One manager's view of the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftGroup {
    /// The voting members.
    pub voters: BTreeSet<NodeId>,
    /// The voters that are reachable, including this manager.
    pub reachable: BTreeSet<NodeId>,
    /// The managers that answered this manager's last check.
    pub health: BTreeMap<NodeId, ManagerHealth>,
}

/// The health of a manager's disk and state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ManagerHealth {
    /// The time that its disk needs for a sync.
    pub sync_latency: Duration,
    /// Whether its disk has stopped completing writes.
    pub is_disk_hung: bool,
    /// Whether its state differs from that of the observing manager.
    pub differs: bool,
}

// === impl RaftGroup ===

impl RaftGroup {
    /// Returns how many more managers can fail without losing quorum, or `None` if quorum is already lost.
    pub fn fault_tolerance(&self) -> Option<usize> {
        self.reachable.len().checked_sub(majority(self.voters.len()))
    }

    /// Returns true if removing `node` would leave the group with at least one member and a reachable majority
    /// (SwarmKit `CanRemoveMember`).
    pub fn can_lose(&self, node: &NodeId) -> bool {
        let remains = |of: &&NodeId| *of != node;
        let (voters, reachable) = (self.voters.iter().filter(remains), self.reachable.iter().filter(remains));
        reachable.count() >= majority(voters.count())
    }

    /// Returns true if the reachable managers plus a new one form a majority of the enlarged group.
    pub(crate) fn can_grow(&self) -> bool {
        self.reachable.len() + 1 >= majority(self.voters.len() + 1)
    }
}

/// Returns the quorum size for this number of managers.
pub fn majority(of: usize) -> usize {
    of / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: usize) -> NodeId {
        model::testing::id(n as u64)
    }

    // Promise: cli-quorum
    #[test]
    fn fault_tolerance_follows_reachable_voters() {
        const R: bool = true;
        const U: bool = false;
        for (reach, fault_tolerance, can_lose_last) in [
            (vec![R], Some(0), false),
            (vec![R, R], Some(0), true),
            (vec![R, U], None, true),
            (vec![R, R, R], Some(1), true),
            (vec![R, R, U], Some(0), true),
            (vec![R, U, R], Some(0), false),
            (vec![R, R, R, R, R], Some(2), true),
            (vec![R, R, U, U, R], Some(0), false),
        ] {
            let reachable = reach.iter().enumerate().filter(|(_, is)| **is).map(|(n, _)| id(n)).collect();
            let group = RaftGroup { voters: (0..reach.len()).map(id).collect(), reachable, ..Default::default() };
            assert_eq!(group.fault_tolerance(), fault_tolerance, "{reach:?}");
            assert_eq!(group.can_lose(&id(reach.len() - 1)), can_lose_last, "{reach:?}");
        }
    }
}
