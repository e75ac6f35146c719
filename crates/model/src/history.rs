//! The identity of a swarm's history, from which any two nodes can tell whose state is newer. `control::history` decides
//! what follows from that. See ADR 24.

use crate::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of epochs that a history remembers.
const EPOCHS_MAX: usize = 128;
/// The number of overruled epochs that a swarm remembers.
const OVERRULED_MAX: usize = 2 * EPOCHS_MAX;

/// The consecutive transactions that one process appended in one term as the leader. A restored machine starts a new
/// process, so it never continues an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Epoch {
    /// A random number, or zero for a leader of release 0.5.0 or earlier.
    pub id: u64,
    /// The log index of its first transaction.
    pub first: u64,
    /// The log index of its last transaction.
    pub last: u64,
    /// The log index of its last change by a user, or zero.
    pub changed: u64,
}

/// The epochs that have led to a state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct History {
    /// The log index up to which the epochs are unknown. All histories are assumed to agree up to there.
    pub known_after: u64,
    /// The epochs, oldest first.
    pub epochs: Vec<Epoch>,
    /// The time of the last change by a user.
    pub changed_at: Timestamp,
}

/// The end of a history, which the managers sign and give to a node with its assignments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct HistoryMark {
    /// The epoch of the last transaction.
    pub epoch: u64,
    /// The log index of that transaction.
    pub index: u64,
    /// The hash of the state there, or zero. It differs if a machine's memory was restored too, and continued its epoch.
    pub hash: u64,
    /// The epoch of the last change by a user.
    pub changed_epoch: u64,
    /// The log index of that change, or zero.
    pub changed_index: u64,
    /// The managers' signature of the other fields.
    pub signature: u64,
}

/// A swarm's record of the other branches of its history.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Forks {
    /// The log index and the time at which an administrator last forced a new cluster or restored a backup.
    pub forced: Option<(u64, Timestamp)>,
    /// The addresses of the managers that a forced cluster has left behind. They may have carried on.
    pub former_managers: BTreeMap<NodeId, String>,
    /// The epochs that have lost against this history, and when, oldest first.
    pub overruled: Vec<(u64, Timestamp)>,
    /// The managers whose branches await an administrator's choice.
    pub rivals: BTreeMap<NodeId, Rival>,
    /// The log index up to which the latest of those branches has this history.
    pub common_until: u64,
    /// The time at which the last rival was found, or the last branch was overruled.
    pub noticed_at: Timestamp,
}

/// A manager whose history has forked from the swarm's, with changes by users on both sides.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rival {
    /// The manager's address.
    pub addr: String,
    /// The epochs of its branch.
    pub epochs: Vec<u64>,
}

// === impl History ===

impl History {
    /// Records the transaction at `index`, which follows the state at `previous`.
    pub fn record(&mut self, epoch: u64, previous: u64, index: u64, user_change_at: Option<Timestamp>) {
        if self.epochs.is_empty() {
            self.known_after = if epoch == 0 { index } else { previous };
            if epoch == 0 {
                return;
            }
        }
        if self.epochs.last().is_none_or(|last| last.id != epoch) {
            if self.epochs.len() == EPOCHS_MAX {
                self.known_after = self.epochs.remove(0).last;
            }
            self.epochs.push(Epoch { id: epoch, first: index, ..Epoch::default() });
        }
        let Some(current) = self.epochs.last_mut() else { return };
        current.last = index;
        if let Some(at) = user_change_at {
            (current.changed, self.changed_at) = (index, at);
        }
    }

    /// Returns the log index of the last transaction.
    pub fn end(&self) -> u64 {
        self.epochs.last().map_or(self.known_after, |epoch| epoch.last)
    }

    /// Returns whether this history has every transaction of `other`.
    pub fn contains(&self, other: &History) -> bool {
        other.branch_from(self).next().is_none()
    }

    /// Returns the epochs with transactions that `other` lacks.
    pub fn branch_from<'a>(&'a self, other: &'a History) -> impl Iterator<Item = &'a Epoch> {
        self.epochs.iter().filter(|epoch| !other.has(epoch.id, epoch.first, epoch.last))
    }

    /// Returns the log index up to which `other` has this history.
    pub fn common_until(&self, other: &History) -> u64 {
        let Some(first) = self.branch_from(other).next() else { return self.end() };
        let shared = other.epochs.iter().find(|epoch| (epoch.id, epoch.first) == (first.id, first.first));
        shared.map_or(first.first.saturating_sub(1), |epoch| epoch.last)
    }

    /// Returns whether `other` lacks a change that a user has made in this history.
    pub fn has_changes_beyond(&self, other: &History) -> bool {
        self.epochs.iter().any(|epoch| epoch.changed != 0 && !other.has(epoch.id, epoch.first, epoch.changed))
    }

    fn has(&self, id: u64, first: u64, last: u64) -> bool {
        let first = first.max(self.known_after.saturating_add(1));
        let covers = |own: &Epoch| own.id == id && own.first <= first && last <= own.last;
        last < first || if id == 0 { last <= self.end() } else { self.epochs.iter().any(covers) }
    }

    /// Returns the end of this history without a hash and a signature, or `None` under a leader of an earlier release.
    pub fn mark(&self) -> Option<HistoryMark> {
        let last = self.epochs.last().filter(|last| last.id != 0)?;
        let changed = self.epochs.iter().rfind(|epoch| epoch.changed != 0).copied().unwrap_or_default();
        let (changed_epoch, changed_index) = (changed.id, changed.changed);
        Some(HistoryMark { epoch: last.id, index: last.last, changed_epoch, changed_index, ..HistoryMark::default() })
    }
}

impl From<HistoryMark> for History {
    /// Returns the two transactions that the mark names.
    fn from(mark: HistoryMark) -> History {
        let at = |id, index, changed| Epoch { id, first: index, last: index, changed };
        let changed = at(mark.changed_epoch, mark.changed_index, mark.changed_index);
        History { epochs: vec![changed, at(mark.epoch, mark.index, 0)], ..History::default() }
    }
}

// === impl Forks ===

impl Forks {
    /// Returns the time at which the epoch was overruled.
    pub fn overruled_at(&self, epoch: u64) -> Option<Timestamp> {
        self.overruled.iter().find(|(id, _)| *id == epoch).map(|(_, at)| *at)
    }

    /// Records that the branches with these epochs have lost.
    pub fn overrule(&mut self, epochs: &[u64], now: Timestamp) {
        if !epochs.is_empty() {
            self.noticed_at = now;
        }
        self.overruled.retain(|(id, _)| !epochs.contains(id));
        self.overruled.extend(epochs.iter().map(|id| (*id, now)));
        self.overruled.drain(..self.overruled.len().saturating_sub(OVERRULED_MAX));
    }

    /// Records that a node was demoted or removed, which gives up any branch that it has.
    pub fn dismiss(&mut self, node: &NodeId, now: Timestamp) {
        self.former_managers.remove(node);
        if let Some(rival) = self.rivals.remove(node) {
            self.overrule(&rival.epochs, now);
        }
    }

    /// Records an administrator's choice of this history over those of all rivals.
    pub fn overrule_rivals(&mut self, now: Timestamp) {
        for rival in std::mem::take(&mut self.rivals).into_values() {
            self.overrule(&rival.epochs, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extended(history: &History, epochs: impl IntoIterator<Item = u64>) -> History {
        let mut history = history.clone();
        for epoch in epochs {
            history.record(epoch, history.end(), history.end() + 1, None);
        }
        history
    }

    #[test]
    fn equal_indexes_in_different_epochs_are_a_fork() {
        let common = extended(&History::default(), [1, 1]);
        let (original, restored) = (extended(&common, [1, 2]), extended(&common, [3, 3, 3]));
        assert!(original.contains(&common) && !common.contains(&original));
        assert!(!original.contains(&restored) && !restored.contains(&original));
        assert_eq!((original.common_until(&restored), restored.common_until(&original)), (2, 2));
        assert!(!restored.contains(&original.mark().unwrap().into()));
        assert!(restored.contains(&common.mark().unwrap().into()));
    }

    #[test]
    fn forgotten_epochs_are_no_fork() {
        let old = extended(&History::default(), [1, 1]);
        let long = extended(&old, 2..1000);
        assert!(long.epochs.len() == EPOCHS_MAX && long.contains(&old) && !old.contains(&long));
        // This manager ran an earlier release during the first three transactions.
        let (complete, upgraded) = (extended(&old, [2, 2, 0, 3]), extended(&History::default(), [0, 0, 0, 2, 0, 3]));
        assert!(complete.contains(&upgraded) && upgraded.contains(&complete));
    }
}
