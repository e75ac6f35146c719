//! Decides which of two nodes has the newer state, and what each does about it. See ADR 24.
//!
//! [`compare`] is the only such decision. Managers apply it to each other (`steps`), and to the nodes that ask for a
//! session ([`crate::outdated_state`]). Both sides reach opposite verdicts from the same two reports.

mod steps;
#[cfg(test)]
mod tests;

pub use steps::{ManagerStep, Round, choose_own_side, describe_fork, next_step, record_forks, recorded_fork};

use model::{Forks, History, HistoryMark, NodeId, NodeState};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use store::Snapshot;

/// A node's statement about its history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryReport {
    /// The node.
    pub node: NodeId,
    /// Its Raft ID and its address, if it is a manager.
    pub raft_id: u64,
    /// See `raft_id`.
    pub addr: String,
    /// The node's condition, such as whether it has a quorum.
    pub condition: NodeCondition,
    /// The history of its state. It is empty if the node has no state.
    pub history: History,
    /// The decisions about forks in that state.
    pub forks: Forks,
    /// The Raft ID and the address of each manager in that state.
    pub managers: BTreeMap<NodeId, (u64, String)>,
}

/// The condition of a node's copy of the state, and of its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeCondition {
    /// A manager whose side accepts changes, and has this many ready nodes.
    Quorum(usize),
    /// A manager that votes, but reaches no quorum.
    NoQuorum,
    /// A manager that has stopped voting, because its log lacks entries that it has acknowledged.
    Outdated,
    /// A manager that has stopped voting, because its log is missing, damaged or empty.
    Unreadable,
    /// A manager that has stopped voting, because its side of a fork was the smaller one.
    Contested,
    /// A manager that has stopped voting for another reason.
    Stopped,
    /// A node that has only seen a state, and cannot supply it.
    Witness,
}

/// The result of a comparison, from one node's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The histories are equal.
    Same,
    /// The other node has everything that this one has, and more. This one catches up.
    Ancestor,
    /// This node has everything that the other has, and more. It continues.
    Descendant,
    /// This node gives up its branch.
    Yields(YieldReason),
    /// The other node gives up its branch.
    Prevails(YieldReason),
    /// Both branches have changes by users, and an administrator must choose.
    Contested {
        /// Whether this node's side stops accepting changes meanwhile.
        stops: bool,
    },
}

/// The reason why a side gives up its branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum YieldReason {
    /// See [`is_overruled`].
    Overruled,
    /// See [`is_restored_without_changes`].
    Restored,
    /// See [`is_given_up`].
    GivenUp,
    /// See [`has_no_changes`].
    NoChanges,
}

/// Returns whether the first side loses against the second.
type Rule = fn(&HistoryReport, &HistoryReport) -> bool;

/// The first rule that holds for exactly one side decides.
const RULES: [(YieldReason, Rule); 5] = [
    (YieldReason::Overruled, is_overruled),
    (YieldReason::Restored, is_restored_without_changes),
    (YieldReason::GivenUp, is_given_up),
    (YieldReason::NoChanges, has_no_changes),
    (YieldReason::NoChanges, |own, other| has_no_changes(own, other) && is_smaller(own, other)),
];

/// Compares the histories of two nodes.
pub fn compare(own: &HistoryReport, other: &HistoryReport) -> Verdict {
    match (own.history.contains(&other.history), other.history.contains(&own.history)) {
        (true, true) => return Verdict::Same,
        (true, false) if other.can_catch_up_with(own) => return Verdict::Descendant,
        (false, true) if own.can_catch_up_with(other) => return Verdict::Ancestor,
        _ => {}
    }
    let decided = RULES.iter().find_map(|(reason, loses)| match (loses(own, other), loses(other, own)) {
        (true, false) => Some(Verdict::Yields(*reason)),
        (false, true) => Some(Verdict::Prevails(*reason)),
        _ => None,
    });
    let is_undecided = has_no_changes(own, other) && has_no_changes(other, own);
    decided.unwrap_or(match is_undecided {
        true => Verdict::Same,
        false => Verdict::Contested { stops: concedes(own, other) },
    })
}

/// The other side has recorded that this branch has lost. If both have, the later decision counts.
fn is_overruled(own: &HistoryReport, other: &HistoryReport) -> bool {
    let overruled_at = |own: &HistoryReport, other: &HistoryReport| {
        own.branch_from(other).into_iter().filter_map(|epoch| other.forks.overruled_at(epoch)).max()
    };
    overruled_at(own, other) > overruled_at(other, own)
}

/// The manager lacks what it once acknowledged: a floor has proved that and the other side can supply the state, or it is
/// in the Raft group of a manager that it has never heard of.
fn has_lost_acknowledged_state(own: &HistoryReport, other: &HistoryReport) -> bool {
    let is_listed = other.managers.get(&own.node).is_some_and(|(raft_id, _)| *raft_id == own.raft_id);
    let has_forgotten_other = is_listed && !own.managers.contains_key(&other.node);
    let is_proven = matches!(own.condition, NodeCondition::Outdated | NodeCondition::Unreadable);
    (is_proven && other.has_quorum()) || has_forgotten_other
}

/// The manager has gone back in time, and has acknowledged no change by a user that would be lost with its branch.
fn is_restored_without_changes(own: &HistoryReport, other: &HistoryReport) -> bool {
    has_lost_acknowledged_state(own, other) && has_no_changes(own, other)
}

/// An administrator has forced the other cluster in place of this one, which has not carried on since.
fn is_given_up(own: &HistoryReport, other: &HistoryReport) -> bool {
    let is_in_dispute = [own.condition, other.condition].contains(&NodeCondition::Contested)
        || own.forks.rivals.contains_key(&other.node);
    let is_replaced = |(index, at)| own.history.end() < index && own.history.changed_at < at;
    !own.has_quorum() && !is_in_dispute && other.forks.forced.is_some_and(is_replaced)
}

/// The other side has every change that users have made on this one.
fn has_no_changes(own: &HistoryReport, other: &HistoryReport) -> bool {
    !own.history.has_changes_beyond(&other.history)
}

/// The side has fewer nodes. Two managers of one working group are not ordered, because their majority decides
/// (`raft::StateLoss::Diverged`).
fn is_smaller(own: &HistoryReport, other: &HistoryReport) -> bool {
    let is_same_group = own.has_quorum() && other.has_quorum() && own.managers == other.managers;
    !is_same_group && own.rank() < other.rank()
}

/// The side stops during a contested fork. A restored side counts the nodes of its past, so its size never stops the
/// swarm that has carried on.
fn concedes(own: &HistoryReport, other: &HistoryReport) -> bool {
    let is_outlived = |own, other: &HistoryReport| other.has_quorum() && has_lost_acknowledged_state(own, other);
    match (is_outlived(own, other), is_outlived(other, own)) {
        (true, false) => true,
        (false, true) => false,
        _ => other.has_quorum() && is_smaller(own, other),
    }
}

impl HistoryReport {
    /// Describes a manager with this state.
    pub fn of_manager(node: NodeId, raft_id: u64, addr: String, condition: NodeCondition, state: &Snapshot) -> Self {
        let managers = state.managers().map(|(node, status)| (node.id.clone(), (status.raft_id, status.addr.clone())));
        let forks = state.cluster().map(|cluster| cluster.forks.clone()).unwrap_or_default();
        let (history, managers) = (state.history().clone(), managers.collect::<BTreeMap<_, _>>());
        HistoryReport { node, raft_id, addr, condition, history, forks, managers }
    }

    /// Describes a node that has seen the history up to `mark`.
    pub fn of_witness(node: NodeId, mark: Option<HistoryMark>) -> HistoryReport {
        let history = mark.map(History::from).unwrap_or_default();
        let empty = HistoryReport::of_manager(node, 0, String::new(), NodeCondition::Witness, &Snapshot::default());
        HistoryReport { history, ..empty }
    }

    /// Returns whether the node's side accepts changes.
    pub fn has_quorum(&self) -> bool {
        matches!(self.condition, NodeCondition::Quorum(_))
    }

    /// Returns whether the node takes part in its Raft group.
    pub fn votes(&self) -> bool {
        self.has_quorum() || self.condition == NodeCondition::NoQuorum
    }

    /// Returns the IDs of the epochs that `other` lacks.
    pub fn branch_from(&self, other: &HistoryReport) -> Vec<u64> {
        self.history.branch_from(&other.history).map(|epoch| epoch.id).filter(|id| *id != 0).collect()
    }

    /// A side that accepts changes gets nothing from a node outside of its Raft group, so it is about to fork from that
    /// node.
    fn can_catch_up_with(&self, newer: &HistoryReport) -> bool {
        !self.has_quorum() || (newer.votes() && self.shares_group_with(newer))
    }

    /// Returns whether both know a common Raft member. A forced cluster has none with the group that it has left.
    fn shares_group_with(&self, other: &HistoryReport) -> bool {
        self.raft_ids().any(|own| other.raft_ids().any(|id| id == own))
    }

    fn raft_ids(&self) -> impl Iterator<Item = u64> {
        self.managers.values().map(|(raft_id, _)| *raft_id).chain([self.raft_id])
    }

    /// Orders the sides by size. All managers of a side agree on the values up to `managers`.
    fn rank(&self) -> impl Ord {
        let nodes = if let NodeCondition::Quorum(nodes) = self.condition { Some(nodes) } else { None };
        let is_intact =
            !matches!(self.condition, NodeCondition::Outdated | NodeCondition::Unreadable | NodeCondition::Witness);
        let is_readable = self.condition != NodeCondition::Unreadable;
        (nodes, is_intact, is_readable, Reverse(self.forks.forced), &self.managers, self.history.end(), &self.node)
    }
}

impl NodeCondition {
    /// Returns the condition of a manager that has confirmed this state with a quorum.
    pub fn with_quorum(state: &Snapshot) -> NodeCondition {
        NodeCondition::Quorum(state.nodes().filter(|node| node.status.state == NodeState::Ready).count())
    }
}

impl YieldReason {
    /// Returns whether the branch must be recorded as overruled. The other rules also hold for its witnesses.
    fn needs_record(self) -> bool {
        matches!(self, YieldReason::Overruled | YieldReason::Restored)
    }

    /// Describes the reason from the point of view of the side that yields.
    pub fn text(self) -> &'static str {
        match self {
            YieldReason::Overruled => "that side was chosen",
            YieldReason::Restored => "this side was restored from an older copy",
            YieldReason::GivenUp => "a new cluster was forced there in place of this one",
            YieldReason::NoChanges => "users have changed nothing on this side",
        }
    }
}
