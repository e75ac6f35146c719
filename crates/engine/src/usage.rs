//! The resource usage of containers and their host.

use crate::EngineError;
use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::Instant;

/// A running container to measure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageTarget {
    /// The container's ID.
    pub id: String,
    /// The ID of its main process on the host.
    pub pid: i64,
}

/// The counters of a container or host. All but `memory_bytes` are cumulative.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct UsageCounters {
    /// CPU time.
    pub cpu_nanos: u64,
    /// Memory in use, excluding the inactive file cache.
    pub memory_bytes: u64,
    /// Bytes received from and sent to the network.
    pub network_bytes: [u64; 2],
    /// Bytes read from and written to block devices.
    pub block_bytes: [u64; 2],
}

/// Counters and the time at which they were read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UsageReading {
    /// The time.
    pub at: Instant,
    /// The counters.
    pub counters: UsageCounters,
}

/// The operations for measuring usage.
#[async_trait]
pub trait Usage {
    /// Returns one entry for each target. An entry is `None` if the container is not running or cannot be measured.
    async fn container_usage(&self, targets: &[UsageTarget]) -> Vec<Option<UsageReading>>;
    /// Measures the engine's host. Returns `None` if the host's counters cannot be read, for example because the engine
    /// is remote.
    async fn host_usage(&self) -> Option<UsageReading>;
    /// Returns one sample of Docker's `GET /containers/{id}/stats` as JSON. Docker's `precpu_stats` field (the previous
    /// CPU sample) is not filled in.
    async fn container_stats(&self, id: &str) -> Result<Bytes, EngineError>;
}

// === impl UsageReading ===

impl UsageReading {
    pub(crate) fn now(counters: UsageCounters) -> UsageReading {
        UsageReading { at: Instant::now(), counters }
    }
}
