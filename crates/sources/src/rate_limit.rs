//! Rate limiting with the generic cell rate algorithm (GCRA), a token bucket whose state is a single timestamp.

use std::ops::{Add, Sub};
use std::time::Duration;

/// A sustained rate with a burst allowance.
///
/// The caller stores one timestamp, `refilled_at`, for each source of requests. It is the time at which the source can
/// make `burst` attempts again. If that time has passed, the full burst is available and the caller can drop the entry.
/// The methods accept timestamps (`T`) from any monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimit {
    /// The time in which a source regains one attempt.
    pub interval: Duration,
    /// The number of attempts that an idle source may make at once.
    pub burst: u32,
}

// === impl RateLimit ===

impl RateLimit {
    /// Returns how long the source must wait for its next attempt, or `None` if it may make one now.
    pub fn retry_after<T: Copy + Ord + Sub<Output = Duration>>(self, refilled_at: T, now: T) -> Option<Duration> {
        let used = (refilled_at.max(now) - now) + self.interval;
        used.checked_sub(self.interval.saturating_mul(self.burst)).filter(|wait| !wait.is_zero())
    }

    /// Counts one attempt, and returns the new `refilled_at`.
    pub fn consume<T: Ord + Add<Duration, Output = T>>(self, refilled_at: T, now: T) -> T {
        refilled_at.max(now) + self.interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_waits_for_one_interval_after_its_burst() {
        let seconds = Duration::from_secs;
        let (limit, now) = (RateLimit { interval: seconds(6), burst: 2 }, seconds(100));
        let after_one = limit.consume(Duration::ZERO, now);
        assert_eq!(limit.retry_after(after_one, now), None);
        let after_two = limit.consume(after_one, now);
        assert_eq!(limit.retry_after(after_two, now + seconds(1)), Some(seconds(5)));
        assert_eq!(limit.retry_after(after_two, now + seconds(6)), None);
    }
}
