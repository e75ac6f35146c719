//! Keeps the members of the Raft group in sync with the managers in the store.
//!
//! [`next_step`] is a pure function that compares the two and returns the next membership change. The leader applies
//! one change at a time. If the leader fails between two changes, the next leader compares the store with the group
//! again and applies the remaining changes.

use model::{Cluster, Node, NodeId, Role, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use store::{Snapshot, Transaction};

/// The leader's view of the Raft membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftMembers {
    /// This node's Raft ID.
    pub own_id: u64,
    /// The voting members.
    pub voters: BTreeSet<u64>,
    /// The non-voting members.
    pub learners: BTreeSet<u64>,
    /// The members that are unresponsive or stalled.
    pub lagging: BTreeSet<u64>,
}

/// One step that brings the Raft group and the store into agreement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Transfers leadership, because this node must leave the group.
    TransferLeadership,
    /// Removes a member.
    Remove {
        /// The member's Raft ID.
        raft_id: u64,
    },
    /// Adds a node as a learner.
    AddLearner {
        /// The node's Raft ID.
        raft_id: u64,
        /// The node's address.
        addr: String,
        /// The node.
        node_id: NodeId,
    },
    /// Promotes a learner to voter once it has caught up.
    Promote {
        /// The learner's Raft ID.
        raft_id: u64,
    },
    /// Records in the store that a node has left the group.
    ClearManager {
        /// The node.
        node_id: NodeId,
    },
}

/// Returns the next membership change, if any. Removals come first, so that they are not delayed by a new member that
/// cannot catch up. `deferred` contains the learners whose promotion failed recently; they are skipped.
pub fn next_step(state: &Snapshot, group: &RaftMembers, deferred: &BTreeSet<u64>) -> Option<MembershipChange> {
    // This runs after every commit, so it must not iterate over all nodes.
    let desired: BTreeMap<u64, (&NodeId, &str)> = state
        .managers()
        .filter(|(n, _)| n.spec.role == Role::Manager)
        .map(|(n, m)| (m.raft_id, (&n.id, m.addr.as_str())))
        .collect();
    let member = |id: &u64| group.voters.contains(id) || group.learners.contains(id);
    // If the store has no managers, the group is still being bootstrapped and nothing may be removed.
    if !desired.is_empty() {
        let extra = group.voters.iter().chain(&group.learners).filter(|id| !desired.contains_key(id));
        // A healthy voter may be needed for the majority until a lagging one has left.
        match extra.min_by_key(|id| !group.lagging.contains(id)) {
            Some(id) if *id == group.own_id && group.voters.len() > 1 => {
                return Some(MembershipChange::TransferLeadership);
            }
            Some(id) if *id != group.own_id => return Some(MembershipChange::Remove { raft_id: *id }),
            _ => {}
        }
    }
    if let Some((node, _)) = state.managers().find(|(n, m)| n.spec.role == Role::Worker && !member(&m.raft_id)) {
        return Some(MembershipChange::ClearManager { node_id: node.id.clone() });
    }
    if let Some((id, (node_id, addr))) = desired.iter().find(|(id, _)| !member(id)) {
        return Some(MembershipChange::AddLearner {
            raft_id: *id,
            addr: (*addr).to_owned(),
            node_id: (*node_id).clone(),
        });
    }
    let ready = |id: &&u64| group.learners.contains(*id) && !deferred.contains(*id);
    desired.keys().find(ready).map(|id| MembershipChange::Promote { raft_id: *id })
}

/// Builds the transaction for [`MembershipChange::ClearManager`], or returns `None` if the node no longer exists. The
/// node's Raft ID is never reused.
pub fn clear_manager(state: &Snapshot, node_id: &NodeId, now: Timestamp) -> Option<Transaction> {
    let mut node = Node::clone(state.node(node_id)?);
    let mut tx = Transaction::new(now);
    if let (Some(out), Some(cluster)) = (node.manager.take(), state.cluster()) {
        let mut cluster = Cluster::clone(cluster);
        cluster.retire_raft_id(out.raft_id, node_id);
        if node.spec.role == Role::Worker {
            cluster.security.certificates.demoted_after.insert(node_id.clone(), state.index());
            cluster.forks.dismiss(node_id, now);
        }
        tx.update(cluster);
    }
    tx.update(node);
    Some(tx)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::{self, id};
    use model::{ManagerStatus, NodeSpec};
    use store::Store;

    fn node(n: u64, role: Role, raft_id: Option<u64>) -> Node {
        Node {
            id: id(n),
            spec: NodeSpec { role, ..Default::default() },
            manager: raft_id.map(|raft_id| ManagerStatus { raft_id, addr: format!("127.0.0.{n}:2377") }),
            ..testing::node("h1")
        }
    }

    fn state(nodes: &[Node]) -> Snapshot {
        let store = Store::new();
        let mut tx = Transaction::new(Timestamp(1));
        nodes.iter().for_each(|n| _ = tx.create(n.clone()));
        store.apply(1, &tx).unwrap();
        store.snapshot()
    }

    fn group(own_id: u64, voters: &[u64], learners: &[u64]) -> RaftMembers {
        let [voters, learners] = [voters, learners].map(|ids| ids.iter().copied().collect());
        RaftMembers { own_id, voters, learners, lagging: BTreeSet::new() }
    }

    // Promise: manager-learner
    #[test]
    fn each_membership_difference_yields_its_change() {
        use Role::{Manager, Worker};
        let cases: Vec<(&str, Vec<Node>, RaftMembers, Option<MembershipChange>)> = vec![
            ("nothing to do", vec![node(1, Manager, Some(1))], group(1, &[1], &[]), None),
            ("a group that is being bootstrapped", vec![], group(1, &[1], &[]), None),
            (
                "a promoted node is added as a learner",
                vec![node(1, Manager, Some(1)), node(2, Manager, Some(2))],
                group(1, &[1], &[]),
                Some(MembershipChange::AddLearner { raft_id: 2, addr: "127.0.0.2:2377".into(), node_id: id(2) }),
            ),
            (
                "a learner is promoted to voter",
                vec![node(1, Manager, Some(1)), node(2, Manager, Some(2))],
                group(1, &[1], &[2]),
                Some(MembershipChange::Promote { raft_id: 2 }),
            ),
            (
                "a manager is not added until it requests to join",
                vec![node(1, Manager, Some(1)), node(2, Manager, None)],
                group(1, &[1], &[]),
                None,
            ),
            (
                "a demoted follower is removed",
                vec![node(1, Manager, Some(1)), node(2, Worker, Some(2))],
                group(1, &[1, 2], &[]),
                Some(MembershipChange::Remove { raft_id: 2 }),
            ),
            (
                "a lagging member is removed before a healthy one",
                vec![node(1, Manager, Some(1)), node(2, Worker, Some(2)), node(3, Worker, Some(3))],
                RaftMembers { lagging: BTreeSet::from([3]), ..group(1, &[1, 2, 3], &[]) },
                Some(MembershipChange::Remove { raft_id: 3 }),
            ),
            (
                "a demoted leader transfers leadership first",
                vec![node(1, Worker, Some(1)), node(2, Manager, Some(2))],
                group(1, &[1, 2], &[]),
                Some(MembershipChange::TransferLeadership),
            ),
            (
                "a removed node is removed from the group",
                vec![node(1, Manager, Some(1))],
                group(1, &[1, 9], &[]),
                Some(MembershipChange::Remove { raft_id: 9 }),
            ),
            (
                "the store records that a node has left",
                vec![node(1, Manager, Some(1)), node(2, Worker, Some(2))],
                group(1, &[1], &[]),
                Some(MembershipChange::ClearManager { node_id: id(2) }),
            ),
            (
                "removal comes before addition",
                vec![node(1, Manager, Some(1)), node(2, Worker, Some(2)), node(3, Manager, Some(3))],
                group(1, &[1, 2], &[]),
                Some(MembershipChange::Remove { raft_id: 2 }),
            ),
        ];
        for (case, nodes, group, expected) in cases {
            assert_eq!(next_step(&state(&nodes), &group, &BTreeSet::new()), expected, "{case}");
        }
    }
}
