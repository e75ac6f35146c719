//! The wall clocks of the simulated hosts.

use seams::Clock;
use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// The start time of every simulation: 2026-01-01T00:00:00Z.
pub const EPOCH: Duration = Duration::from_secs(1_767_225_600);

thread_local! {
    static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Sets the time since the simulation began. This advances every [`SimClock`], and also the system clock, which the
/// `interpose` crate overrides.
pub fn set_elapsed(elapsed: Duration) {
    ELAPSED.set(elapsed);
    crate::trace::set_now(elapsed);
    let ns = |d: Duration| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX);
    // Start the monotonic clock far from zero, because subtracting from an instant near zero would panic.
    interpose::set_clocks(ns(elapsed + Duration::from_secs(86_400)), ns(EPOCH + elapsed));
}

/// One host's wall clock.
#[derive(Debug, Default)]
pub struct SimClock {
    offset_ms: AtomicI64,
}

// === impl SimClock ===

impl SimClock {
    /// Moves the clock forward or backward.
    pub fn jump(&self, by_ms: i64) {
        self.offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Resets the clock to the correct time.
    pub fn reset(&self) {
        self.offset_ms.store(0, Ordering::Relaxed);
    }
}

impl Clock for SimClock {
    fn unix_now(&self) -> Duration {
        let offset = self.offset_ms.load(Ordering::Relaxed);
        let magnitude = Duration::from_millis(offset.unsigned_abs());
        let now = EPOCH + ELAPSED.get();
        if offset < 0 { now.saturating_sub(magnitude) } else { now + magnitude }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_jump_independently_and_reset() {
        let (a, b) = (SimClock::default(), SimClock::default());
        set_elapsed(Duration::from_secs(5));
        a.jump(-60_000);
        assert_eq!(b.unix_now() - a.unix_now(), Duration::from_secs(60));
        a.jump(3_660_000);
        assert_eq!(a.unix_now() - b.unix_now(), Duration::from_secs(3600));
        a.reset();
        assert_eq!(a.unix_now(), EPOCH + Duration::from_secs(5));
    }
}
