//! Exponential backoff.

use crate::{Rand, RandExt as _};
use std::time::Duration;

/// An exponential backoff policy: the delay doubles after each failure, up to a maximum.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The delay after the first failure.
    pub initial: Duration,
    /// The maximum delay.
    pub max: Duration,
}

// === impl Backoff ===

impl Backoff {
    /// Returns the delay after `failures` consecutive failures.
    pub fn delay(self, failures: u32) -> Duration {
        self.initial.saturating_mul(1 << failures.saturating_sub(1).min(31)).min(self.max)
    }

    /// Returns a random delay below [`Backoff::delay`] (full jitter), so that clients that fail together do not retry
    /// together.
    pub fn jittered_delay(self, failures: u32, rand: &dyn Rand) -> Duration {
        let delay = self.delay(failures).as_micros();
        Duration::from_micros(rand.below(u64::try_from(delay).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::OsRand;

    const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(2) };

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let delays = [1, 2, 3, 5, 6, 7, 40, u32::MAX].map(|failures| BACKOFF.delay(failures).as_millis());
        assert_eq!(delays, [100, 200, 400, 1600, 2000, 2000, 2000, 2000]);
        let endless = Backoff { initial: Duration::from_secs(1 << 40), max: Duration::MAX };
        assert_eq!(endless.delay(u32::MAX), Duration::from_secs(1 << 40).saturating_mul(1 << 31));
    }

    #[test]
    fn jittered_delay_stays_below_the_delay() {
        let delays: Vec<Duration> = (0..100).map(|_| BACKOFF.jittered_delay(3, &OsRand)).collect();
        assert!(delays.iter().all(|delay| *delay < BACKOFF.delay(3)), "{delays:?}");
        assert!(delays.iter().any(|delay| *delay > BACKOFF.delay(1)), "{delays:?}");
        let none = Backoff { initial: Duration::ZERO, max: Duration::ZERO };
        assert_eq!(none.jittered_delay(1, &OsRand), Duration::ZERO);
    }
}
