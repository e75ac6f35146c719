//! Rate limiting for warnings.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum interval between two warnings of one kind.
const PERIOD: Duration = Duration::from_secs(10);

/// Throttles one kind of warning. Holds the time of the last one and the number suppressed since.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(Mutex<Option<(Instant, u64)>>);

// === impl LogThrottle ===

impl LogThrottle {
    /// Records a warning. If it should be logged, returns the number suppressed since the previous one.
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
