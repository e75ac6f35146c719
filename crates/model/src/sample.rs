//! Measurements that nodes send to managers: resource usage and HTTP traffic. They never enter the Raft log.
//!
//! The values that a node sends are untrusted and may be arbitrarily large, so all arithmetic on samples saturates.

use crate::meta::is_default;
use crate::{ServiceId, TaskId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A node's measurements since its previous report.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageReport {
    /// The usage of the whole host, if it was sampled.
    pub host: Option<HostSample>,
    /// The usage of the tasks that were sampled.
    pub tasks: BTreeMap<TaskId, ResourceSample>,
    /// The requests that the node's proxy received.
    pub traffic: TrafficSample,
}

/// The resource usage of a task or host. Rates are averages since the previous sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceSample {
    /// CPU usage in billionths of a core. CPU reservations use the same unit.
    pub nano_cpus: u64,
    /// Memory usage, excluding the inactive file cache.
    pub memory_bytes: u64,
    /// Bytes per second received from the network.
    pub receive_rate: u64,
    /// Bytes per second sent to the network.
    pub transmit_rate: u64,
    /// Bytes per second read from block devices.
    pub read_rate: u64,
    /// Bytes per second written to block devices.
    pub write_rate: u64,
}

/// The usage of a host, including processes that are not tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostSample {
    /// CPU, memory and I/O.
    pub resources: ResourceSample,
    /// The used space of the file system that holds the engine's data.
    pub disk_used_bytes: u64,
    /// The size of that file system, or zero if it is unknown.
    pub disk_total_bytes: u64,
}

/// The traffic of one proxy during an interval. Services without traffic are omitted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficSample {
    /// The length of the interval in microseconds.
    pub interval_micros: u64,
    /// The traffic of each service.
    pub services: BTreeMap<ServiceId, ServiceTraffic>,
}

/// The traffic of one service during an interval.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceTraffic {
    /// The requests by route name, including those that the proxy answered itself.
    pub routes: BTreeMap<String, RequestCounts>,
    /// The requests that the proxy sent to each task.
    pub tasks: BTreeMap<TaskId, RequestCounts>,
    /// The number of requests that were waiting for a ready task at the end of the interval.
    pub waiting: u64,
}

/// Counters of HTTP requests.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestCounts {
    /// The number of responses.
    pub requests: u64,
    /// The number of responses that had a 5xx status, broke off, or ended with a gRPC server error. A response can fail
    /// in a later interval than the one in which it started, so this can exceed `requests`.
    pub errors: u64,
    /// The latencies, measured from each request to its response headers.
    pub latency: LatencyHistogram,
    /// The total time that requests spent in flight, including unfinished requests. Divide it by the length of the
    /// interval to get the average number of requests in flight.
    pub in_flight_micros: u64,
    /// The number of requests that were forwarded, whether or not they have a response yet.
    #[serde(skip_serializing_if = "is_default")]
    pub started: u64,
    /// The number of responses with a 4xx status, or with a gRPC status that blames the request.
    #[serde(skip_serializing_if = "is_default")]
    pub rejected: u64,
    /// The number of requests that were given up while they waited for a task to send data.
    #[serde(skip_serializing_if = "is_default")]
    pub abandoned: u64,
    /// For each of [`RequestCounts::STALL_BOUNDS`], the number of requests for which a task sent nothing for that long.
    /// A request counts as soon as it reaches a bound, so requests that never end count too.
    #[serde(skip_serializing_if = "is_default")]
    pub stalled: [u64; RequestCounts::STALL_BOUNDS.len()],
}

/// The number of requests in each latency bucket. The last bucket has no upper bound.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LatencyHistogram(pub [u64; LatencyHistogram::BUCKETS]);

// === impl ResourceSample ===

impl ResourceSample {
    /// Adds the usage of `other`.
    pub fn merge(&mut self, other: &ResourceSample) {
        self.nano_cpus = self.nano_cpus.saturating_add(other.nano_cpus);
        self.memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
        self.receive_rate = self.receive_rate.saturating_add(other.receive_rate);
        self.transmit_rate = self.transmit_rate.saturating_add(other.transmit_rate);
        self.read_rate = self.read_rate.saturating_add(other.read_rate);
        self.write_rate = self.write_rate.saturating_add(other.write_rate);
    }
}

// === impl RequestCounts ===

impl RequestCounts {
    /// The periods of silence that `stalled` counts. Each is twice the previous one. They are part of the node
    /// protocol.
    pub const STALL_BOUNDS: [Duration; 6] = [
        Duration::from_millis(2500),
        Duration::from_secs(5),
        Duration::from_secs(10),
        Duration::from_secs(20),
        Duration::from_secs(40),
        Duration::from_secs(80),
    ];

    /// Counts one response.
    pub fn record(&mut self, latency: Duration, is_error: bool) {
        self.requests = self.requests.saturating_add(1);
        self.errors = self.errors.saturating_add(u64::from(is_error));
        let bucket = &mut self.latency.0[LatencyHistogram::bucket_of(latency)];
        *bucket = bucket.saturating_add(1);
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &RequestCounts) {
        *self = self.combine(other, u64::saturating_add);
    }

    /// Returns the increase since `earlier`.
    pub fn since(&self, earlier: &RequestCounts) -> RequestCounts {
        self.combine(earlier, u64::saturating_sub)
    }

    fn combine(&self, other: &RequestCounts, op: fn(u64, u64) -> u64) -> RequestCounts {
        RequestCounts {
            requests: op(self.requests, other.requests),
            errors: op(self.errors, other.errors),
            latency: LatencyHistogram(std::array::from_fn(|i| op(self.latency.0[i], other.latency.0[i]))),
            in_flight_micros: op(self.in_flight_micros, other.in_flight_micros),
            started: op(self.started, other.started),
            rejected: op(self.rejected, other.rejected),
            abandoned: op(self.abandoned, other.abandoned),
            stalled: std::array::from_fn(|i| op(self.stalled[i], other.stalled[i])),
        }
    }
}

// === impl LatencyHistogram ===

impl LatencyHistogram {
    /// The number of buckets.
    pub const BUCKETS: usize = 26;

    /// The inclusive upper bounds of the buckets in milliseconds. They are part of the node protocol.
    pub const BOUNDS_MS: [u64; Self::BUCKETS - 1] = [
        1, 2, 3, 5, 7, 10, 15, 20, 30, 50, 75, 100, 150, 200, 300, 500, 750, 1000, 1500, 2000, 3000, 5000, 10_000,
        30_000, 60_000,
    ];

    /// Returns the index of the bucket that counts `latency`.
    pub fn bucket_of(latency: Duration) -> usize {
        let micros = latency.as_micros();
        Self::BOUNDS_MS.iter().take_while(|bound| u128::from(**bound * 1000) < micros).count()
    }

    /// Estimates the quantile `q` (0 to 1) by linear interpolation within its bucket. Returns `None` without requests.
    pub fn quantile(&self, q: f64) -> Option<Duration> {
        let mut rank = self.0.iter().map(|count| *count as f64).sum::<f64>() * q.clamp(0.0, 1.0);
        let (mut lower, mut estimate) = (0.0, None);
        for (index, count) in self.0.iter().map(|count| *count as f64).enumerate() {
            let upper = Self::BOUNDS_MS.get(index).map_or(lower, |bound| *bound as f64);
            if count > 0.0 {
                estimate = Some(lower + (upper - lower) * (rank / count).min(1.0));
                if rank <= count {
                    break;
                }
            }
            rank -= count;
            lower = upper;
        }
        estimate.map(|millis| Duration::from_micros((millis * 1000.0).round() as u64))
    }
}
