//! Warnings that are given no more often than a person reads.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Between two warnings of a kind.
const PERIOD: Duration = Duration::from_secs(10);

/// Of one kind of warning: when the last was given, and how many were left unsaid since.
#[derive(Debug, Default)]
pub(crate) struct Seldom(Mutex<Option<(Instant, u64)>>);

// === impl Seldom ===

impl Seldom {
    /// Takes note of one. When it is to be given: how many were left unsaid before it.
    pub(crate) fn turn(&self) -> Option<u64> {
        match &mut *self.0.lock() {
            Some((given, unsaid)) if given.elapsed() < PERIOD => {
                *unsaid += 1;
                None
            }
            last => Some(last.replace((Instant::now(), 0)).map_or(0, |(_, unsaid)| unsaid)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_storm_of_warnings_is_one_in_a_period_and_a_number() {
        let seldom = Seldom::default();
        assert_eq!((0..17_000).filter_map(|_| seldom.turn()).collect::<Vec<_>>(), [0]);
        for unsaid in [16_999, 0] {
            tokio::time::advance(PERIOD).await;
            assert_eq!(seldom.turn(), Some(unsaid));
        }
    }
}
