//! Waits for the host to become idle, so that the cleanup after one measurement does not slow down the next.

use crate::cpu::HostTime;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(10);
const SAMPLE_TIME: Duration = Duration::from_millis(500);
/// The share of all CPU time that must be idle. Time spent waiting for a disk does not count as idle.
const MIN_IDLE_SHARE: f64 = 0.85;

/// Waits until the CPUs are idle, or prints a warning after [`TIMEOUT`].
pub(crate) async fn settle() {
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        let before = HostTime::now();
        tokio::time::sleep(SAMPLE_TIME).await;
        if let (Ok(before), Ok(after)) = (before, HostTime::now())
            && after.idle - before.idle >= (after.total - before.total) * MIN_IDLE_SHARE
        {
            return;
        }
    }
    eprintln!("  the host is still busy after {} s, so the next result may be too slow", TIMEOUT.as_secs());
}
