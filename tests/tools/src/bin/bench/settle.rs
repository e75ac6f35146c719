//! Waits for the host to become idle, so that the cleanup after one measurement does not slow down the next.

use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(10);
const SAMPLE_TIME: Duration = Duration::from_millis(500);
/// The share of all CPU time that must be idle. Time spent waiting for a disk does not count as idle.
const MIN_IDLE_PERCENT: u64 = 85;

/// Waits until the CPUs are idle, or prints a warning after [`TIMEOUT`].
pub(crate) async fn settle() {
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        let (idle_before, total_before) = cpu_ticks();
        tokio::time::sleep(SAMPLE_TIME).await;
        let (idle, total) = cpu_ticks();
        if idle.saturating_sub(idle_before) * 100 >= total.saturating_sub(total_before) * MIN_IDLE_PERCENT {
            return;
        }
    }
    eprintln!("  the host is still busy after {} s, so the next result may be too slow", TIMEOUT.as_secs());
}

/// Returns the idle time and the total time of all CPUs.
fn cpu_ticks() -> (u64, u64) {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    // The first line is `cpu user nice system idle iowait irq softirq steal …`.
    let ticks: Vec<u64> = stat.split_whitespace().skip(1).take(8).filter_map(|word| word.parse().ok()).collect();
    (ticks.get(3).copied().unwrap_or_default(), ticks.iter().sum())
}
