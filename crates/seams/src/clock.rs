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
        // A clock set before 1970 is broken. Returning zero makes every certificate check fail with an error instead of
        // a panic.
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
    }
}
