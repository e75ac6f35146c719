//! What has changed last, by log index, so that an agent can go on from where it was.
//!
//! How much is remembered follows how much there is: whoever has missed several times as many changes as there are things is told
//! everything for less, and a small swarm does not grow for months to the size of a large one.

use std::collections::VecDeque;

/// Changes remembered for each thing that there is: one comes, gets ready, stops and goes.
const CHANGES_EACH: usize = 4;
/// However few things there are, and however many.
const CHANGES_MIN: usize = 256;
const CHANGES_MAX: usize = 10_000;

/// The last changes, in the order of the log.
#[derive(Debug)]
pub(crate) struct History<T> {
    changes: VecDeque<(u64, T)>,
    /// Nothing is remembered of what changed up to this log index.
    forgotten: u64,
}

// === impl History ===

impl<T> Default for History<T> {
    fn default() -> Self {
        History { changes: VecDeque::new(), forgotten: 0 }
    }
}

impl<T> History<T> {
    /// Takes note of a change at log index `at`, after which there are so many `things`.
    pub(crate) fn remember(&mut self, at: u64, change: T, things: usize) {
        self.changes.push_back((at, change));
        let most = things.saturating_mul(CHANGES_EACH).clamp(CHANGES_MIN, CHANGES_MAX);
        let too_many = self.changes.len().saturating_sub(most);
        self.forgotten = self.changes.drain(..too_many).map(|(at, _)| at).fold(self.forgotten, u64::max);
    }

    /// Forgets everything, also what was not seen up to a log index.
    pub(crate) fn forget(&mut self, up_to: u64) {
        self.forgotten = self.changes.drain(..).map(|(at, _)| at).fold(self.forgotten.max(up_to), u64::max);
    }

    /// What has changed after a log index; `None` when that is too long ago.
    pub(crate) fn after(&self, index: u64) -> Option<impl Iterator<Item = &T>> {
        let from = self.changes.partition_point(|(at, _)| *at <= index);
        (index >= self.forgotten).then(|| self.changes.range(from..).map(|(_, change)| change))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(history: &History<u64>, index: u64) -> Option<Vec<u64>> {
        history.after(index).map(|changes| changes.copied().collect())
    }

    #[test]
    fn what_is_remembered_follows_how_much_there_is() {
        let (mut history, mut at) = (History::default(), 0);
        for (things, remembered) in [(3, 256), (100_000, 10_000), (1_000, 4_000), (0, 256)] {
            for _ in 0..20_000 {
                at += 1;
                history.remember(at, at, things);
            }
            assert_eq!(after(&history, at - remembered), Some((at - remembered + 1..=at).collect()));
            assert_eq!(after(&history, at - remembered - 1), None);
        }
    }

    #[test]
    fn a_commit_is_told_whole_or_not_at_all() {
        let mut history = History::default();
        (0..=CHANGES_MIN as u64).for_each(|change| history.remember(7, change, 0));
        assert_eq!((after(&history, 6), after(&history, 7)), (None, Some(vec![])));
    }

    #[test]
    fn what_is_forgotten_stays_so() {
        let mut history = History::default();
        history.remember(7, 1, 0);
        history.forget(5);
        assert_eq!((after(&history, 6), after(&history, 7)), (None, Some(vec![])));
        history.forget(9);
        assert_eq!((after(&history, 8), after(&history, 9)), (None, Some(vec![])));
    }
}
