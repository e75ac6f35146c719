//! Counters of requests and restarts. Each provides a total, and the increase over a recent period.

use super::failures::FailureTracker;
use model::{RequestCounts, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const HOURS_PER_DAY: u64 = 24;

/// Counts the requests of a route, a service or the swarm.
#[derive(Debug, Clone)]
pub struct RequestMeter {
    /// The requests since this manager started.
    pub total: RequestCounts,
    /// The current period of failing requests.
    pub failures: FailureTracker,
    pub(super) updated_at: Timestamp,
    /// The totals at the start of the previous and the current history interval. A history interval is the time between
    /// two calls to `advance`.
    marks: [(Timestamp, RequestCounts); 2],
}

/// The traffic during some period.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct TrafficRates {
    /// Requests per second.
    pub requests: f32,
    /// Failed requests per second.
    pub errors: f32,
    /// The 50th, 95th and 99th percentiles of the latency in milliseconds, or `None` without requests.
    pub latency_ms: Option<[f32; 3]>,
}

/// Counts the tasks that ended unexpectedly.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RestartCounter {
    /// The restarts since this manager started.
    pub total: u64,
    by_hour: BTreeMap<u64, u64>,
}

// === impl RequestMeter ===

impl RequestMeter {
    /// Creates a meter that starts at `now - interval`, because the first counts that it records were collected during
    /// that interval.
    pub(super) fn new(now: Timestamp, interval: Duration) -> RequestMeter {
        let mark = (Timestamp(now.0.saturating_sub(Timestamp::from_unix(interval).0)), RequestCounts::default());
        RequestMeter {
            total: RequestCounts::default(),
            failures: FailureTracker::default(),
            updated_at: now,
            marks: [mark.clone(), mark],
        }
    }

    pub(super) fn record(&mut self, counts: &RequestCounts, now: Timestamp) {
        self.total.merge(counts);
        self.failures.record(counts, now);
        self.updated_at = now;
    }

    /// Ends the current history interval and returns its requests.
    pub(super) fn advance(&mut self, now: Timestamp) -> RequestCounts {
        self.marks[0] = std::mem::replace(&mut self.marks[1], (now, self.total.clone()));
        self.total.since(&self.marks[0].1)
    }

    /// Returns the traffic since the start of the previous history interval.
    pub fn rates(&self, now: Timestamp) -> TrafficRates {
        let (start, counts) = &self.marks[0];
        TrafficRates::of(&self.total.since(counts), now.since(*start))
    }
}

// === impl TrafficRates ===

impl TrafficRates {
    pub(super) fn of(counts: &RequestCounts, period: Duration) -> TrafficRates {
        let seconds = period.as_secs_f32().max(1.0);
        let millis = |q| counts.latency.quantile(q).unwrap_or_default().as_micros() as f32 / 1000.0;
        TrafficRates {
            requests: counts.requests as f32 / seconds,
            errors: counts.errors.min(counts.requests) as f32 / seconds,
            latency_ms: (counts.requests > 0).then(|| [0.5, 0.95, 0.99].map(millis)),
        }
    }
}

// === impl RestartCounter ===

impl RestartCounter {
    /// Counts a restart. A restart that is replayed from the Raft log is added only to the hourly counts. If it were
    /// added to the total, Prometheus would see it as a new restart.
    pub(super) fn record(&mut self, at: Timestamp, is_replayed: bool) {
        self.total += u64::from(!is_replayed);
        *self.by_hour.entry(hour_of(at)).or_default() += 1;
        self.by_hour.retain(|hour, _| hour.abs_diff(hour_of(at)) <= HOURS_PER_DAY);
    }

    /// Merges another manager's counts by taking the higher count for each hour. Adding them would double-count the
    /// restarts that both managers observed.
    pub(super) fn merge(&mut self, other: RestartCounter) {
        for (hour, count) in other.by_hour {
            let own = self.by_hour.entry(hour).or_default();
            *own = count.max(*own);
        }
    }

    /// Returns the count for the current hour and the 24 hours before it.
    pub fn last_day(&self, now: Timestamp) -> u64 {
        self.by_hour.range(hour_of(now).saturating_sub(HOURS_PER_DAY)..).map(|(_, count)| count).sum()
    }
}

fn hour_of(at: Timestamp) -> u64 {
    at.since(Timestamp(0)).as_secs() / 3600
}
