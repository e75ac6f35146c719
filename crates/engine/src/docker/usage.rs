//! Measures the resource usage of containers and the host by reading `/proc` and `/sys`. For a container that is not
//! visible there, it falls back to Docker's stats API.

use super::exec::path_segment;
use super::kernel_counters::{KernelFiles, working_set};
use super::raw::{RawResponse, response_error};
use super::{DockerEngine, Endpoint, READ_TIMEOUT};
use crate::{EngineError, Usage, UsageCounters, UsageReading, UsageTarget};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use serde_json::Value;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Size limit for one response of the stats API. Real ones have a few kilobytes.
const MAX_STATS_BYTES: usize = 256 << 10;
/// Maximum number of concurrent calls to the stats API. Docker 20.10 answers pending calls in one batch per second, so
/// sequential calls would be slow.
const MAX_CONCURRENT_CALLS: usize = 32;
/// Time limit for measuring all containers through the stats API.
const API_PASS_TIMEOUT: Duration = Duration::from_secs(8);

impl DockerEngine {
    /// Reads kernel files on the blocking pool. Returns `None` if the engine may be on another host.
    #[allow(clippy::disallowed_methods)] // this crate is the I/O boundary to the engine
    async fn read_kernel<T: Send + 'static>(&self, read: impl FnOnce(KernelFiles) -> T + Send + 'static) -> Option<T> {
        let Endpoint::Unix(_) = self.endpoint else { return None };
        seams::spawn_blocking(move || read(KernelFiles::new(String::new()))).await.ok()
    }

    async fn read_from_api(&self, id: &str, calls: &Semaphore) -> Option<UsageReading> {
        let _permit = calls.acquire().await.ok()?;
        let stats = serde_json::from_slice(&self.container_stats(id).await.ok()?).ok()?;
        counters_from_stats(&stats).map(UsageReading::now)
    }
}

#[async_trait]
impl Usage for DockerEngine {
    async fn container_usage(&self, targets: &[UsageTarget]) -> Vec<Option<UsageReading>> {
        let owned = targets.to_vec();
        let read = move |mut files: KernelFiles| -> Vec<_> {
            owned.iter().map(|target| files.container(target).map(UsageReading::now)).collect()
        };
        let mut readings = self.read_kernel(read).await.unwrap_or_else(|| vec![None; targets.len()]);
        let (calls, mut fallbacks) = (&Semaphore::new(MAX_CONCURRENT_CALLS), Vec::new());
        for (target, reading) in targets.iter().zip(&mut readings) {
            if reading.is_none() {
                fallbacks.push(async move { *reading = self.read_from_api(&target.id, calls).await });
            }
        }
        // A container that the engine does not report in time has no reading.
        let _ = tokio::time::timeout(API_PASS_TIMEOUT, join_all(fallbacks)).await;
        readings
    }

    async fn host_usage(&self) -> Option<UsageReading> {
        self.read_kernel(|mut files| files.host().map(UsageReading::now)).await?
    }

    async fn container_stats(&self, id: &str) -> Result<Bytes, EngineError> {
        let version = self.client().await?.client_version();
        let path = format!("/v{version}/containers/{}/stats?stream=0&one-shot=1", path_segment(id)?);
        let request = http::Request::get(path);
        match self.raw_request("read container stats", READ_TIMEOUT, request, Vec::new(), MAX_STATS_BYTES).await? {
            RawResponse::Complete(status, body) if status.is_success() => Ok(body),
            RawResponse::Complete(status, body) => Err(response_error(status, &body)),
            RawResponse::Upgraded(..) => {
                Err(EngineError::Failed("failed to read container stats: unexpected HTTP 101 from Docker".into()))
            }
        }
    }
}

/// Converts a response of the stats API. Returns `None` if it reports no CPU time, which means that the container is
/// not running.
fn counters_from_stats(stats: &Value) -> Option<UsageCounters> {
    let memory = &stats["memory_stats"];
    let inactive = memory["stats"]["total_inactive_file"].as_u64().or(memory["stats"]["inactive_file"].as_u64());
    let network = |field: &str| {
        let interfaces = stats["networks"].as_object().into_iter().flat_map(|all| all.values());
        interfaces.filter_map(|interface| interface[field].as_u64()).fold(0, u64::saturating_add)
    };
    let block = |op: &str| {
        let entries = stats["blkio_stats"]["io_service_bytes_recursive"].as_array().into_iter().flatten();
        let entries = entries.filter(|entry| entry["op"].as_str().is_some_and(|name| name.eq_ignore_ascii_case(op)));
        entries.filter_map(|entry| entry["value"].as_u64()).fold(0, u64::saturating_add)
    };
    Some(UsageCounters {
        cpu_nanos: stats["cpu_stats"]["cpu_usage"]["total_usage"].as_u64().filter(|nanos| *nanos > 0)?,
        memory_bytes: working_set(memory["usage"].as_u64(), inactive),
        network_bytes: ["rx_bytes", "tx_bytes"].map(network),
        block_bytes: ["read", "write"].map(block),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn stats_response_converts_to_counters() {
        let stats = json!({
            "cpu_stats": {"cpu_usage": {"total_usage": 7}},
            "memory_stats": {"usage": 100, "stats": {"inactive_file": 1, "total_inactive_file": 30}},
            "networks": {"eth0": {"rx_bytes": 1, "tx_bytes": 2}, "eth1": {"rx_bytes": 10, "tx_bytes": 20}},
            "blkio_stats": {"io_service_bytes_recursive": [{"op": "Read", "value": 3}, {"op": "write", "value": 4}]},
        });
        let expected = UsageCounters { cpu_nanos: 7, memory_bytes: 70, network_bytes: [11, 22], block_bytes: [3, 4] };
        assert_eq!(counters_from_stats(&stats), Some(expected));
        assert_eq!(counters_from_stats(&json!({"cpu_stats": {"cpu_usage": {"total_usage": 0}}})), None);
    }
}
