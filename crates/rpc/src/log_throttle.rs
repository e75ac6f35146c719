//! Warnings that are given no more often than a person reads.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Between two warnings of a kind.
const PERIOD: Duration = Duration::from_secs(10);

/// Of one kind of warning: when the last was given, and how many were left unsaid since.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(Mutex<Option<(Instant, u64)>>);

// === impl LogThrottle ===

impl LogThrottle {
    /// Takes note of one. When it is to be given: how many were left unsaid before it.
    pub(crate) fn record(&self) -> Option<u64> {
        match &mut *self.0.lock() {
            Some((logged_at, suppressed)) if logged_at.elapsed() < PERIOD => {
                *suppressed += 1;
                None
            }
            last => Some(last.replace((Instant::now(), 0)).map_or(0, |(_, suppressed)| suppressed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn logs_once_per_period_and_counts_the_rest() {
        let throttle = LogThrottle::default();
        assert_eq!((0..17_000).filter_map(|_| throttle.record()).collect::<Vec<_>>(), [0]);
        for suppressed in [16_999, 0] {
            tokio::time::advance(PERIOD).await;
            assert_eq!(throttle.record(), Some(suppressed));
        }
    }
}
