//! Simulated resource usage for the embedded engine. A running container uses 0.01 cores and 16 MiB, unless its
//! environment sets `SWARMLITE_CPU` (cores) or `SWARMLITE_MEMORY` (bytes).
//!
//! Measuring neither sleeps nor draws random numbers, so it does not change the course of a seeded simulation.

use super::containers::no_such_container;
use super::{EmbeddedEngine, State};
use crate::{ContainerPhase, EngineError, Usage, UsageCounters, UsageReading, UsageTarget};
use async_trait::async_trait;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

const DEFAULT_CORES: f64 = 0.01;
const DEFAULT_MEMORY_BYTES: u64 = 16 << 20;

#[derive(Default)]
pub(super) struct UsageTable {
    containers: BTreeMap<String, Meter>,
    host: Meter,
}

/// The usage counters of a container or the host. CPU time grows by `nano_cpus` nanoseconds per second.
#[derive(Default)]
struct Meter {
    nano_cpus: u64,
    counters: UsageCounters,
    read_at: Option<Duration>,
}

// === impl Meter ===

impl Meter {
    fn advance(&mut self, now: Duration) -> &mut Meter {
        let elapsed = now.saturating_sub(self.read_at.replace(now).unwrap_or(now));
        let used = (self.nano_cpus as f64 * elapsed.as_secs_f64()).round() as u64;
        self.counters.cpu_nanos = self.counters.cpu_nanos.saturating_add(used);
        self
    }
}

/// Returns the up-to-date meter of a running container.
fn meter<'a>(state: &'a mut State, id_or_name: &str, now: Duration) -> Option<&'a mut Meter> {
    let id = state.containers.get(id_or_name, now).filter(|c| c.phase == ContainerPhase::Running)?.id;
    let env = &state.containers.created(&id)?.spec.env;
    let number = |prefix: &str| env.iter().find_map(|entry| entry.strip_prefix(prefix)?.parse::<f64>().ok());
    let meter = state.usage.containers.entry(id).or_insert_with(|| {
        let memory_bytes = number("SWARMLITE_MEMORY=").map_or(DEFAULT_MEMORY_BYTES, |bytes| bytes as u64);
        let nano_cpus = (number("SWARMLITE_CPU=").unwrap_or(DEFAULT_CORES) * 1e9) as u64;
        Meter { nano_cpus, counters: UsageCounters { memory_bytes, ..UsageCounters::default() }, read_at: None }
    });
    Some(meter.advance(now))
}

// === impl EmbeddedEngine ===

#[async_trait]
impl Usage for EmbeddedEngine {
    async fn container_usage(&self, targets: &[UsageTarget]) -> Vec<Option<UsageReading>> {
        self.inner.with(|state, now| {
            targets.iter().map(|target| meter(state, &target.id, now).map(|m| UsageReading::now(m.counters))).collect()
        })
    }

    async fn host_usage(&self) -> Option<UsageReading> {
        self.inner.with(|state, now| {
            let UsageTable { containers, host } = &mut state.usage;
            containers
                .retain(|id, _| state.containers.get(id, now).is_some_and(|c| c.phase == ContainerPhase::Running));
            host.nano_cpus = containers.values().map(|m| m.nano_cpus).fold(0, u64::saturating_add);
            host.counters.memory_bytes =
                containers.values().map(|m| m.counters.memory_bytes).fold(0, u64::saturating_add);
            Some(UsageReading::now(host.advance(now).counters))
        })
    }

    async fn container_stats(&self, id: &str) -> Result<Bytes, EngineError> {
        self.inner.with(|state, now| {
            let container = state.containers.get(id, now).ok_or_else(|| no_such_container(id))?;
            let counters = meter(state, id, now).map(|meter| meter.counters).unwrap_or_default();
            let stats = serde_json::json!({
                "id": container.id,
                "name": format!("/{}", container.name),
                "read": jiff::Timestamp::from_nanosecond(now.as_nanos() as i128).unwrap_or_default().to_string(),
                "cpu_stats": {
                    "cpu_usage": {"total_usage": counters.cpu_nanos},
                    "system_cpu_usage": now.as_nanos() as u64,
                    "online_cpus": 1,
                },
                "memory_stats": {"usage": counters.memory_bytes, "limit": self.inner.options.resources.memory_bytes},
            });
            Ok(stats.to_string().into())
        })
    }
}
