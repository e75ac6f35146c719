//! Decides a manager's next step after it has compared its history with those of all managers that answer.

use super::{HistoryReport, NodeCondition, Verdict, YieldReason, compare};
use crate::alert_kind::one_line;
use model::{Cluster, Forks, NodeId, NodeState, Rival, Timestamp};
use std::collections::BTreeSet;
use store::{Snapshot, Transaction};

/// The number of rivals that a swarm records, far more than it has managers.
const RIVALS_MAX: usize = 32;

/// One manager's knowledge after it has asked the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Round {
    /// Its own report.
    pub own: HistoryReport,
    /// The Raft IDs of the voters in its group. Empty if it has stopped.
    pub voters: BTreeSet<u64>,
    /// The answers. A manager that was restored to a time when it was a worker is a witness.
    pub peers: Vec<HistoryReport>,
}

/// The next step of a manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagerStep<'a> {
    /// It stays as it is.
    Wait,
    /// It stops voting, because it yields to this manager.
    Yield(&'a HistoryReport, YieldReason),
    /// It stops voting, because it is on the smaller side of a fork with this manager.
    Concede(&'a HistoryReport),
    /// It stops voting, because too many others have stopped for a quorum. The newest state can then start a new group.
    Disband,
    /// It sets its files aside, and takes the state of this manager.
    Heal(&'a HistoryReport),
    /// It starts a new Raft group from its state, which the others then join.
    Regroup,
}

/// Returns the next step. A manager first stops voting, so that its state is final, and only then gives it up.
pub fn next_step(round: &Round) -> ManagerStep<'_> {
    let step = match round.own.votes() {
        true => lost_fork(round).or_else(|| hopeless_group(round)),
        false => supplier(round).or_else(|| newest_of_stopped(round)),
    };
    step.unwrap_or(ManagerStep::Wait)
}

fn lost_fork(round: &Round) -> Option<ManagerStep<'_>> {
    round.verdicts().find_map(|(peer, verdict)| match verdict {
        Verdict::Yields(reason) => Some(ManagerStep::Yield(peer, reason)),
        Verdict::Contested { stops: true } => Some(ManagerStep::Concede(peer)),
        _ => None,
    })
}

/// A manager that does not answer may have the newest state, or a quorum with others.
fn hopeless_group(round: &Round) -> Option<ManagerStep<'_>> {
    let voting = round.reports().filter(|report| report.votes() && round.voters.contains(&report.raft_id)).count();
    let is_hopeless = voting <= round.voters.len() / 2 && round.peers.iter().any(|peer| !peer.votes());
    (is_hopeless && round.is_complete() && !round.reports().any(HistoryReport::has_quorum))
        .then_some(ManagerStep::Disband)
}

/// The nodes that have seen this branch must not pause the swarm once no manager has it.
fn supplier(round: &Round) -> Option<ManagerStep<'_>> {
    let is_settled = |peer: &HistoryReport, verdict| match verdict {
        Verdict::Same | Verdict::Ancestor => true,
        Verdict::Yields(reason) if !reason.needs_record() => true,
        Verdict::Yields(_) => round.own.branch_from(peer).into_iter().all(|id| peer.forks.overruled_at(id).is_some()),
        Verdict::Descendant | Verdict::Prevails(_) | Verdict::Contested { .. } => false,
    };
    let (peer, _) = round.verdicts().find(|(peer, verdict)| peer.has_quorum() && is_settled(peer, *verdict))?;
    Some(ManagerStep::Heal(peer))
}

/// A manager without its log never starts a group by itself, because an administrator may still find that log.
fn newest_of_stopped(round: &Round) -> Option<ManagerStep<'_>> {
    let is_beaten = |(peer, verdict): (&HistoryReport, Verdict)| match verdict {
        Verdict::Same => peer.rank() < round.own.rank(),
        Verdict::Descendant | Verdict::Prevails(_) => true,
        Verdict::Ancestor | Verdict::Yields(_) | Verdict::Contested { .. } => false,
    };
    let have_all_stopped = !round.peers.is_empty() && round.is_complete() && !round.reports().any(HistoryReport::votes);
    (have_all_stopped && round.own.condition != NodeCondition::Unreadable && round.verdicts().all(is_beaten))
        .then_some(ManagerStep::Regroup)
}

impl Round {
    fn reports(&self) -> impl Iterator<Item = &HistoryReport> {
        std::iter::once(&self.own).chain(&self.peers)
    }

    /// Returns the verdict about each manager.
    pub fn verdicts(&self) -> impl Iterator<Item = (&HistoryReport, Verdict)> {
        let managers = self.peers.iter().filter(|peer| peer.condition != NodeCondition::Witness);
        managers.map(|peer| (peer, compare(&self.own, peer)))
    }

    /// Returns the managers whose branches await an administrator's choice.
    pub fn rivals(&self) -> impl Iterator<Item = &HistoryReport> {
        self.verdicts().filter(|(_, verdict)| matches!(verdict, Verdict::Contested { .. })).map(|(peer, _)| peer)
    }

    /// Returns whether every manager that anyone knows has answered. A witness that has seen more than all managers does
    /// not count, because it may have been demoted in a group that none of them knows.
    fn is_complete(&self) -> bool {
        let counts = |report: &&HistoryReport| {
            report.condition != NodeCondition::Witness
                || self.reports().any(|manager| {
                    manager.condition != NodeCondition::Witness && !report.history.has_changes_beyond(&manager.history)
                })
        };
        let mut known = self.reports().flat_map(|report| report.managers.keys());
        known.all(|node| self.reports().filter(counts).any(|report| report.node == *node))
    }

    /// Adds the results of this round to `forks`. An epoch is overruled only once every manager that has it has stopped
    /// and lost, because another one may have a user's change in it, or still get one.
    pub fn update(&self, forks: &mut Forks, now: Timestamp) {
        let (mut lost, mut open) = (BTreeSet::new(), BTreeSet::new());
        for (peer, verdict) in self.verdicts() {
            let epochs = peer.branch_from(&self.own);
            let is_new = forks.rivals.remove(&peer.node).is_none();
            match verdict {
                Verdict::Contested { .. } if forks.rivals.len() < RIVALS_MAX => {
                    forks.noticed_at = if is_new { now } else { forks.noticed_at };
                    forks.rivals.insert(peer.node.clone(), Rival { addr: one_line(&peer.addr), epochs });
                }
                Verdict::Prevails(reason) if !peer.votes() => {
                    lost.extend(epochs.into_iter().filter(|_| reason.needs_record()))
                }
                _ => open.extend(epochs),
            }
        }
        open.extend(forks.rivals.values().flat_map(|rival| &rival.epochs));
        let new: Vec<u64> = lost.difference(&open).copied().filter(|id| forks.overruled_at(*id).is_none()).collect();
        forks.overrule(&new, now);
        let is_recorded = |peer: &&HistoryReport| {
            forks.rivals.contains_key(&peer.node) || peer.branch_from(&self.own).iter().any(|id| new.contains(id))
        };
        let ends = self.peers.iter().filter(is_recorded).map(|peer| self.own.history.common_until(&peer.history));
        forks.common_until = ends.min().unwrap_or(forks.common_until);
    }
}

/// Returns the transaction that records the results of a round, if they are new.
pub fn record_forks(state: &Snapshot, round: &Round, now: Timestamp) -> Option<Transaction> {
    // The verdicts would undo a choice that an administrator has made during the round.
    let cluster = state.cluster().filter(|cluster| round.own.has_quorum() && cluster.forks == round.own.forks)?;
    let mut forks = cluster.forks.clone();
    round.update(&mut forks, now);
    // A former manager that works in this swarm has given up its old state, unless it still answers for that.
    let has_returned = |id: &NodeId| {
        let is_silent = round.peers.iter().all(|peer| peer.node != *id);
        state
            .node(id)
            .is_some_and(|node| node.status.state == NodeState::Ready && (is_silent || node.manager.is_some()))
    };
    forks.former_managers.retain(|node, _| !has_returned(node));
    (forks != cluster.forks).then(|| with_forks(cluster, forks, now))
}

/// Returns the transaction by which an administrator keeps this side of a fork, or `None` if there is no fork.
pub fn choose_own_side(state: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let cluster = state.cluster().filter(|cluster| !cluster.forks.rivals.is_empty())?;
    let mut forks = cluster.forks.clone();
    forks.overrule_rivals(now);
    Some(with_forks(cluster, forks, now))
}

fn with_forks(cluster: &Cluster, forks: Forks, now: Timestamp) -> Transaction {
    let mut tx = Transaction::new(now);
    tx.update(Cluster { forks, ..cluster.clone() });
    tx
}

/// Describes a contested fork and its remedy, for every status on both sides. `rivals` are the other side's addresses.
pub fn describe_fork<'a>(rivals: impl Iterator<Item = &'a str>) -> Option<String> {
    let addrs: Vec<&str> = rivals.take(3).collect();
    (!addrs.is_empty()).then(|| {
        format!(
            "the swarm has split into two, and users have made changes both here and at {}; both states are kept, and \
             the side with fewer nodes accepts no changes; run `swarmlite init --force-new-cluster` on a manager of the \
             side to keep, which discards the other side's changes",
            addrs.join(", ")
        )
    })
}

/// Describes the contested fork that the state records.
pub fn recorded_fork(state: &Snapshot) -> Option<String> {
    describe_fork(state.cluster()?.forks.rivals.values().map(|rival| rival.addr.as_str()))
}
