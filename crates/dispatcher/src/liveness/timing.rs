//! The units in which failure detection measures time.

use crate::GRACE_PERIODS;
use std::time::Duration;
use store::Snapshot;
use tokio::time::Instant;

/// The default heartbeat period.
pub(super) const DEFAULT_PERIOD: Duration = Duration::from_secs(1);
/// In a large swarm, the default heartbeat period is multiplied by `nodes / NODES_PER_PERIOD`, rounded down. When
/// thousands of agents reconnect or start tasks at the same time, the managers need that long to serve them.
const NODES_PER_PERIOD: usize = 1000;

/// The unit that a set of timeouts counts.
#[derive(Clone, Copy)]
pub(super) enum Unit {
    /// The [`heartbeat_period`].
    Period(Duration),
    /// The [`heartbeat_interval`], where it is shorter than the period.
    Interval(Duration),
}

impl Unit {
    pub(super) fn length(self) -> Duration {
        match self {
            Unit::Period(length) | Unit::Interval(length) => length,
        }
    }
}

/// Returns the interval between a node's heartbeats.
pub(crate) fn heartbeat_interval(snapshot: &Snapshot) -> Duration {
    // A zero interval would make every loop spin. The API rejects it, but an old store may contain it.
    snapshot.cluster().map_or(DEFAULT_PERIOD, |c| c.spec.heartbeat_period).max(Duration::from_millis(10))
}

/// Returns the unit of the timeouts. It is longer than [`heartbeat_interval`] only in a large swarm with the default
/// setting.
pub(crate) fn heartbeat_period(snapshot: &Snapshot) -> Duration {
    period_for(heartbeat_interval(snapshot), snapshot.nodes().len())
}

fn period_for(interval: Duration, swarm_size: usize) -> Duration {
    if interval == DEFAULT_PERIOD { DEFAULT_PERIOD * size_factor(swarm_size) } else { interval }
}

/// Returns the factor by which the swarm's size lengthens the default timeouts.
pub(super) fn size_factor(swarm_size: usize) -> u32 {
    (swarm_size / NODES_PER_PERIOD).max(1) as u32
}

/// Returns the time without a heartbeat after which a node is overdue. Overdue nodes count toward a mass failure.
///
/// Nodes that fail together reach their timeouts up to one heartbeat period apart. All of them must be overdue before
/// the first one times out, so this time must be at least one period shorter than the grace period. Subtracting 1.25
/// periods leaves a margin, and the result is still longer than the interval between a healthy node's reports.
pub(crate) fn overdue_after(period: Duration) -> Duration {
    period * GRACE_PERIODS - period * 5 / 4
}

/// Returns whether `at` is less than `window` ago.
pub(super) fn is_within(at: Option<Instant>, window: Duration, now: Instant) -> bool {
    at.is_some_and(|at| now.saturating_duration_since(at) < window)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_period_grows_with_the_swarm() {
        let s = Duration::from_secs;
        assert_eq!([1, 1999, 2000, 5000].map(|nodes| period_for(s(1), nodes)), [s(1), s(1), s(2), s(5)]);
        assert_eq!(period_for(s(2), 5000), s(2));
    }
}
