//! Learns whether a backend keeps its HTTP/1 connections open.
//!
//! Some servers, such as uWSGI, close the connection after each response without sending `Connection: close`. A request
//! that crosses the close is lost, and a POST must not be sent again (RFC 9112, 9.3.1).

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// How long a connection must stay open after a response to suggest that the backend keeps it.
const PROBATION: Duration = Duration::from_millis(100);
const KEEPS: u8 = 0;
const UNKNOWN: u8 = 1;
const CLOSES: u8 = 2;

/// The evidence about one backend.
pub(crate) struct KeepAlive(AtomicU8);

impl KeepAlive {
    pub(crate) fn new() -> KeepAlive {
        KeepAlive(AtomicU8::new(UNKNOWN))
    }

    /// Returns how long a connection must have been idle for a request that cannot be repeated, or `None` if such a
    /// request needs a new connection.
    pub(crate) fn min_idle_time(&self) -> Option<Duration> {
        match self.0.load(Ordering::Relaxed) {
            KEEPS => Some(Duration::ZERO),
            UNKNOWN => Some(PROBATION),
            _ => None,
        }
    }

    /// Records a response on a reused connection.
    pub(crate) fn record_reuse(&self) {
        self.0.store(KEEPS, Ordering::Relaxed);
    }

    /// Records that an idle connection stayed open until it expired.
    pub(crate) fn record_open(&self) {
        self.0.fetch_min(UNKNOWN, Ordering::Relaxed);
    }

    /// Records an unannounced close. One is not conclusive for a backend that has kept connections: its worker may
    /// have restarted.
    pub(crate) fn record_close(&self) {
        let next = if self.0.load(Ordering::Relaxed) == KEEPS { UNKNOWN } else { CLOSES };
        self.0.store(next, Ordering::Relaxed);
    }
}
