//! A bounded history of recent changes to a set of objects, ordered by Raft log index. When a node's agent reconnects,
//! the manager uses the history to send only the changes that the agent missed.
//!
//! The size limit is proportional to the number of objects, for two reasons:
//!
//! - A longer history would not help. Sending the complete state is cheaper than sending many changes per object.
//! - A fixed limit would have to suit a large swarm. A small swarm's memory use would then grow for months.

use std::collections::VecDeque;

/// Changes kept per object. A typical object has four: it is created, becomes ready, stops and is removed.
const CHANGES_PER_OBJECT: usize = 4;
/// Bounds on the history's size, regardless of the number of objects.
const MIN_CHANGES: usize = 256;
const MAX_CHANGES: usize = 10_000;

/// The most recent changes, in log order.
#[derive(Debug)]
pub(crate) struct ChangeHistory<T> {
    changes: VecDeque<(u64, T)>,
    /// Changes up to this log index have been discarded.
    discarded_up_to: u64,
}

// === impl ChangeHistory ===

impl<T> Default for ChangeHistory<T> {
    fn default() -> Self {
        ChangeHistory { changes: VecDeque::new(), discarded_up_to: 0 }
    }
}

impl<T> ChangeHistory<T> {
    /// Records a change at log index `at`. `objects` is the number of objects after the change.
    pub(crate) fn record(&mut self, at: u64, change: T, objects: usize) {
        self.changes.push_back((at, change));
        let limit = objects.saturating_mul(CHANGES_PER_OBJECT).clamp(MIN_CHANGES, MAX_CHANGES);
        let excess = self.changes.len().saturating_sub(limit);
        self.discarded_up_to = self.changes.drain(..excess).map(|(at, _)| at).fold(self.discarded_up_to, u64::max);
    }

    /// Discards all changes, and marks the history as incomplete up to this log index.
    pub(crate) fn clear(&mut self, up_to: u64) {
        self.discarded_up_to = self.changes.drain(..).map(|(at, _)| at).fold(self.discarded_up_to.max(up_to), u64::max);
    }

    /// Returns the changes after a log index, or `None` if some of them were discarded.
    pub(crate) fn after(&self, index: u64) -> Option<impl Iterator<Item = &T>> {
        let from = self.changes.partition_point(|(at, _)| *at <= index);
        (index >= self.discarded_up_to).then(|| self.changes.range(from..).map(|(_, change)| change))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(history: &ChangeHistory<u64>, index: u64) -> Option<Vec<u64>> {
        history.after(index).map(|changes| changes.copied().collect())
    }

    #[test]
    fn history_size_scales_with_object_count() {
        let (mut history, mut at) = (ChangeHistory::default(), 0);
        for (objects, kept) in [(3, 256), (100_000, 10_000), (1_000, 4_000), (0, 256)] {
            for _ in 0..20_000 {
                at += 1;
                history.record(at, at, objects);
            }
            assert_eq!(after(&history, at - kept), Some((at - kept + 1..=at).collect()));
            assert_eq!(after(&history, at - kept - 1), None);
        }
    }

    #[test]
    fn partly_discarded_commit_is_not_returned() {
        let mut history = ChangeHistory::default();
        (0..=MIN_CHANGES as u64).for_each(|change| history.record(7, change, 0));
        assert_eq!((after(&history, 6), after(&history, 7)), (None, Some(vec![])));
    }

    #[test]
    fn clear_never_lowers_the_discarded_index() {
        let mut history = ChangeHistory::default();
        history.record(7, 1, 0);
        history.clear(5);
        assert_eq!((after(&history, 6), after(&history, 7)), (None, Some(vec![])));
        history.clear(9);
        assert_eq!((after(&history, 8), after(&history, 9)), (None, Some(vec![])));
    }
}
