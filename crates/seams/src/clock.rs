//! Wall-clock time.

use std::time::Duration;

/// A source of wall-clock time.
pub trait Clock: Send + Sync + 'static {
    /// Time since the Unix epoch. May jump in either direction; never subtract two readings to measure a duration.
    fn unix_now(&self) -> Duration;
}

/// The system clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

// === impl SystemClock ===

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods)] // this implements the I/O trait
    fn unix_now(&self) -> Duration {
        // If the clock is set before 1970, return zero instead of panicking. Certificate checks then fail with an
        // error.
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
    }
}
