//! Sends two kinds of reports to the manager: the resource usage of this node and its tasks, and the traffic through
//! this node's proxy.
//!
//! Traffic reports are urgent, because they wake services that are scaled to zero. Each kind of report therefore has
//! its own loop, and a slow container engine delays only the resource reports.

use crate::requests::RequestContext;
use engine::{UsageReading, UsageTarget};
use model::{HostSample, ResourceSample, TaskId, UsageReport};
use parking_lot::Mutex;
use rpc::proto::usage as proto;
use seams::must_finish;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default intervals, used until a manager sends a schedule.
const NORMAL_INTERVAL: Duration = Duration::from_secs(10);
const FAST_INTERVAL: Duration = Duration::from_secs(2);
/// Bounds for the intervals that a manager requests.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(600);
/// The minimum time between two reports of traffic.
const MIN_TRAFFIC_GAP: Duration = Duration::from_millis(20);

struct Reporter<'a> {
    node: &'a RequestContext,
    schedule: Mutex<Schedule>,
}

/// The reporting intervals. `fast` applies to traffic, new tasks and the tasks of `fast_services`.
#[derive(Clone)]
struct Schedule {
    normal: Duration,
    fast: Duration,
    fast_services: BTreeSet<String>,
}

/// Derives rates from successive readings.
#[derive(Default)]
struct RateMeter {
    last: Option<UsageReading>,
    attempts: u8,
}

/// Reports for as long as the session lasts.
pub(crate) async fn report(node: &RequestContext) -> Infallible {
    let schedule = Schedule { normal: NORMAL_INTERVAL, fast: FAST_INTERVAL, fast_services: BTreeSet::new() };
    let reporter = Reporter { node, schedule: Mutex::new(schedule) };
    tokio::select! {
        biased;
        never = reporter.report_traffic() => never,
        never = reporter.report_resources() => never,
    }
}

// === impl Reporter ===

impl Reporter<'_> {
    async fn report_resources(&self) -> Infallible {
        let (mut host, mut tasks) = (RateMeter::default(), BTreeMap::new());
        let mut last_full_pass = Instant::now();
        loop {
            let schedule = self.schedule.lock().clone();
            let is_full_pass = host.is_new() || last_full_pass.elapsed() >= schedule.normal;
            // A full pass samples the host and all running tasks. Send its report even if it is empty. It shows the
            // managers that the node is still reporting. If they get no traffic reports, they then know that the node
            // has no traffic.
            let must_report = is_full_pass && host.attempts > 0;
            let samples = self.sample_tasks(&mut tasks, &schedule, is_full_pass).await;
            let mut report = UsageReport { tasks: samples, ..UsageReport::default() };
            if is_full_pass {
                last_full_pass = Instant::now();
                report.host = self.sample_host(&mut host).await;
            }
            if must_report || !report.tasks.is_empty() {
                self.send(&report).await;
            }
            sleep(schedule.fast).await;
        }
    }

    async fn sample_tasks(
        &self,
        meters: &mut BTreeMap<TaskId, RateMeter>,
        schedule: &Schedule,
        is_full_pass: bool,
    ) -> BTreeMap<TaskId, ResourceSample> {
        let (ids, targets): (Vec<TaskId>, Vec<UsageTarget>) = self.node.worker.running_containers(|task| {
            is_full_pass
                || schedule.fast_services.contains(task.service_id.as_str())
                || meters.get(&task.id).is_none_or(RateMeter::is_new)
        });
        if is_full_pass {
            meters.retain(|id, _| ids.binary_search(id).is_ok());
        }
        if targets.is_empty() {
            return BTreeMap::new();
        }
        let readings = must_finish("usage reports", self.node.context.engine.container_usage(&targets)).await;
        let readings = ids.into_iter().zip(readings);
        readings
            .filter_map(|(id, reading)| Some((id.clone(), meters.entry(id).or_default().update(reading)?)))
            .collect()
    }

    async fn sample_host(&self, meter: &mut RateMeter) -> Option<HostSample> {
        let resources = meter.update(must_finish("usage reports", self.node.context.engine.host_usage()).await)?;
        let disk = *self.node.context.fullest_disk.lock();
        let (total, free) = disk.map_or((0, 0), |disk| (disk.total_bytes, disk.free_bytes));
        Some(HostSample { resources, disk_used_bytes: total.saturating_sub(free), disk_total_bytes: total })
    }

    async fn report_traffic(&self) -> Infallible {
        let inbox = &self.node.context.networks.node.traffic;
        loop {
            inbox.wait_for_traffic().await;
            // The last report of a busy period is empty. It tells the managers that no request is in flight.
            let mut is_busy = true;
            while is_busy {
                let interval = self.schedule.lock().fast;
                let _ = timeout(interval, inbox.wait_for_waiting_request()).await;
                let mut traffic = inbox.take();
                traffic.interval_micros = traffic.interval_micros.max(1);
                is_busy = !traffic.services.is_empty();
                self.send(&UsageReport { traffic, ..UsageReport::default() }).await;
                sleep(MIN_TRAFFIC_GAP).await;
            }
        }
    }

    /// Sends a report without retrying, because a retry could count requests twice.
    async fn send(&self, report: &UsageReport) {
        // Plain data always encodes.
        let request = proto::ReportRequest { report: model::persisted::encode(report).unwrap_or_default().into() };
        let mut client = rpc::usage_client(self.node.channel.clone());
        match timeout(REPORT_TIMEOUT, client.report(request)).await {
            Ok(Ok(response)) => {
                let schedule = response.into_inner();
                let interval = |millis| Duration::from_millis(millis).clamp(MIN_INTERVAL, MAX_INTERVAL);
                *self.schedule.lock() = Schedule {
                    normal: interval(schedule.normal_interval_ms),
                    fast: interval(schedule.fast_interval_ms),
                    fast_services: schedule.fast_service_ids.into_iter().collect(),
                };
            }
            Ok(Err(status)) => tracing::debug!("failed to report resource usage: {}", rpc::describe(&status)),
            Err(_) => tracing::debug!("failed to report resource usage: the manager did not respond in time"),
        }
    }
}

// === impl RateMeter ===

impl RateMeter {
    /// Returns whether fewer than two readings have been attempted. It takes two readings to compute the first rate.
    fn is_new(&self) -> bool {
        self.attempts < 2
    }

    /// Returns the usage since the previous reading.
    fn update(&mut self, reading: Option<UsageReading>) -> Option<ResourceSample> {
        self.attempts = self.attempts.saturating_add(1);
        let reading = reading?;
        let previous = self.last.replace(reading)?;
        let (old, new, seconds) = (previous.counters, reading.counters, (reading.at - previous.at).as_secs_f64());
        let rate = |old: u64, new: u64| (new.saturating_sub(old) as f64 / seconds).round() as u64;
        // Skip the sample if the counters were reset, which happens when a user restarts the container directly.
        (seconds > 0.0 && new.cpu_nanos >= old.cpu_nanos).then(|| ResourceSample {
            nano_cpus: rate(old.cpu_nanos, new.cpu_nanos),
            memory_bytes: new.memory_bytes,
            receive_rate: rate(old.network_bytes[0], new.network_bytes[0]),
            transmit_rate: rate(old.network_bytes[1], new.network_bytes[1]),
            read_rate: rate(old.block_bytes[0], new.block_bytes[0]),
            write_rate: rate(old.block_bytes[1], new.block_bytes[1]),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::UsageCounters;

    #[test]
    fn rates_span_missed_readings_but_not_counter_resets() {
        let (start, mut meter) = (Instant::now(), RateMeter::default());
        let reading = |seconds, n| {
            let counters = UsageCounters { cpu_nanos: n, memory_bytes: 5, network_bytes: [0, n], block_bytes: [0, 0] };
            Some(UsageReading { at: start + Duration::from_secs(seconds), counters })
        };
        let sample = |n| Some(ResourceSample { nano_cpus: n, memory_bytes: 5, transmit_rate: n, ..Default::default() });
        assert_eq!((meter.update(reading(0, 100)), meter.update(None)), (None, None));
        assert_eq!(meter.update(reading(4, 500)), sample(100));
        assert_eq!(meter.update(reading(6, 10)), None);
        assert_eq!(meter.update(reading(8, 30)), sample(10));
    }
}
