//! The measured load of the swarm: the latest samples from all nodes, and their history.
//!
//! Every manager keeps a [`Load`] in memory (docs/internals/adr/0017). All times are those of that manager's clock.
//! When a node reports its usage, entries are added only for objects that are in the store. [`Load::advance`] drops the
//! entries of removed objects.

mod counters;
mod failures;
mod history;
mod shared;
mod summary;
#[cfg(test)]
mod tests;
mod transfer;

pub use counters::{RequestMeter, RestartCounter, TrafficRates};
pub use failures::{FailureTracker, Failures};
pub use history::{Gauges, HistoryPoint, HistoryRange, Subject};
pub use shared::SharedLoad;
pub use transfer::HistoryRecord;

use history::History;
use model::{
    HostSample, NodeId, NodeState, RequestCounts, ResourceSample, Service, ServiceId, ServiceTraffic, Task, TaskId,
    TaskState, Timestamp, UpdateState, UsageReport,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use store::{Object, Snapshot};

/// A sample is stale after this many sampling intervals.
const STALE_AFTER_INTERVALS: u32 = 3;
/// The number of CPU samples kept for each task, in addition to the latest one.
const EARLIER_CPU_SAMPLES: usize = 3;
/// Large swarms are sampled less often: all intervals are multiplied by a factor called the pace. The pace is the
/// larger of `nodes / NODES_PER_PACE` and `tasks / TASKS_PER_PACE`, rounded up.
const NODES_PER_PACE: usize = 500;
const TASKS_PER_PACE: usize = 10_000;
/// A route gets its own request counters only within these limits. Requests for routes beyond the limits still count
/// toward the service's total.
const MAX_ROUTES: usize = 10_000;
const MAX_ROUTES_PER_SERVICE: usize = 100;
const MAX_ROUTE_NAME_BYTES: usize = 512;
/// The number of deployments kept for each service.
const MAX_DEPLOYMENTS: usize = 50;

/// How often the swarm is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Intervals {
    /// The interval for hosts and most tasks.
    pub normal: Duration,
    /// The interval for traffic and for the tasks of autoscaled services.
    pub fast: Duration,
    /// The interval between calls to [`Load::advance`].
    pub history: Duration,
}

/// The load of the swarm, as one manager knows it.
#[derive(Debug, Clone, Default)]
pub struct Load {
    /// The requests of canary deployments.
    pub canaries: crate::canary::CanaryTraffic,
    tasks: BTreeMap<TaskId, TaskLoad>,
    services: BTreeMap<ServiceId, ServiceLoad>,
    nodes: BTreeMap<NodeId, NodeLoad>,
    requests: Option<RequestMeter>,
    route_count: usize,
    history: History,
    intervals: Intervals,
    started_at: Option<Timestamp>,
    advanced_at: Option<Timestamp>,
}

/// A value and the time at which it arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sampled<T> {
    /// The time of arrival.
    pub at: Timestamp,
    /// The value.
    pub value: T,
}

/// The load of one task.
#[derive(Debug, Clone, Default)]
pub struct TaskLoad {
    /// The latest sample, which may be stale.
    pub usage: Option<Sampled<ResourceSample>>,
    /// The CPU usage of the preceding samples, newest first.
    pub earlier_cpu: [Option<Sampled<u64>>; EARLIER_CPU_SAMPLES],
    /// The requests from all proxies since this manager started.
    pub requests: RequestCounts,
}

/// The counters of one service.
#[derive(Debug, Clone, Default)]
pub struct ServiceLoad {
    /// The requests of all its routes, or `None` before the first one.
    pub requests: Option<Box<RequestMeter>>,
    /// The requests by route name.
    pub routes: BTreeMap<String, Box<RequestMeter>>,
    /// The count of tasks that ended unexpectedly.
    pub restarts: RestartCounter,
    /// The latest changes to its task spec, oldest first.
    pub deployments: Vec<Deployment>,
    proxies: BTreeMap<NodeId, Sampled<ProxyDemand>>,
    last_request: Option<Timestamp>,
}

/// The creation of a service, or a change to its task spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    /// The time of the change.
    pub at: Timestamp,
    /// The new image.
    pub image: String,
    /// Whether the change was a rollback.
    pub is_rollback: bool,
}

/// The current requests for a service on all proxies.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Demand {
    /// The average number of requests in flight, including those that are waiting for a ready task.
    pub in_flight: f64,
    /// The number of requests that wait for a ready task.
    pub waiting: u64,
    /// When a proxy last reported a request that was in flight or waiting.
    pub last_request: Option<Timestamp>,
}

/// The current requests for a service on one proxy.
#[derive(Debug, Clone, Default)]
struct ProxyDemand {
    in_flight: f64,
    waiting: u64,
    in_flight_by_task: BTreeMap<TaskId, f64>,
}

#[derive(Debug, Clone, Default)]
struct NodeLoad {
    reported_at: Option<Timestamp>,
    host: Option<Sampled<HostSample>>,
    /// The services in its proxy's latest report.
    requested: Vec<ServiceId>,
    restarts: RestartCounter,
}

// === impl Intervals ===

impl Default for Intervals {
    fn default() -> Intervals {
        Intervals { normal: Duration::from_secs(10), fast: Duration::from_secs(2), history: Duration::from_secs(30) }
    }
}

impl Intervals {
    /// Returns the intervals for a swarm. They grow with its size, which bounds a manager's work per second.
    pub fn of(snapshot: &Snapshot) -> Intervals {
        let pace = snapshot.nodes().len().div_ceil(NODES_PER_PACE).max(snapshot.tasks().len().div_ceil(TASKS_PER_PACE));
        let (pace, base) = (pace.clamp(1, 20) as u32, Intervals::default());
        Intervals { normal: base.normal * pace, fast: base.fast * pace, history: base.history * pace }
    }
}

// === impl Load ===

impl Load {
    /// Adds a node's report. Resource samples of tasks that are not assigned to that node are ignored.
    pub fn record(&mut self, snapshot: &Snapshot, node: &NodeId, report: &UsageReport, now: Timestamp) {
        self.intervals = Intervals::of(snapshot);
        let entry = self.mark_reported(node, now);
        if let Some(value) = report.host {
            entry.host = Some(Sampled { at: now, value });
        }
        let traffic = &report.traffic;
        // A report with no traffic interval and no services carries no traffic data. Every other report replaces the
        // demand that this node's proxy reported earlier.
        if traffic.interval_micros > 0 || !traffic.services.is_empty() {
            let known = || traffic.services.iter().filter(|(id, _)| snapshot.service(id).is_some());
            for id in std::mem::replace(&mut entry.requested, known().map(|(id, _)| id.clone()).collect()) {
                if let Some(service) = self.services.get_mut(&id) {
                    service.proxies.remove(node);
                }
            }
            self.canaries.record(snapshot, traffic);
            let interval = Duration::from_micros(traffic.interval_micros.max(1));
            known().for_each(|(id, counts)| self.record_traffic(snapshot, node, id, counts, interval, now));
        }
        for (id, sample) in &report.tasks {
            if let Some(task) = snapshot.task(id).filter(|task| task.node_id.as_ref() == Some(node)) {
                let load = self.task_mut(&task.id);
                let previous = load.usage.replace(Sampled { at: now, value: *sample });
                load.earlier_cpu.rotate_right(1);
                load.earlier_cpu[0] = previous.map(|Sampled { at, value }| Sampled { at, value: value.nano_cpus });
            }
        }
    }

    fn mark_reported(&mut self, node: &NodeId, now: Timestamp) -> &mut NodeLoad {
        self.started_at.get_or_insert(now);
        let entry = self.nodes.entry(node.clone()).or_default();
        entry.reported_at = Some(now);
        entry
    }

    fn record_traffic(
        &mut self,
        snapshot: &Snapshot,
        node: &NodeId,
        id: &ServiceId,
        traffic: &ServiceTraffic,
        interval: Duration,
        now: Timestamp,
    ) {
        let in_flight = |counts: &RequestCounts| counts.in_flight_micros as f64 / interval.as_micros() as f64;
        let mut in_flight_by_task = BTreeMap::new();
        for (task, counts) in &traffic.tasks {
            if let Some(task) = snapshot.task(task).filter(|task| task.service_id == *id) {
                self.task_mut(&task.id).requests.merge(counts);
                in_flight_by_task.insert(task.id.clone(), in_flight(counts));
            }
        }
        let service = self.services.entry(id.clone()).or_default();
        let new_meter = || RequestMeter::new(now, interval);
        let mut total = RequestCounts::default();
        for (name, counts) in &traffic.routes {
            total.merge(counts);
            let has_room = self.route_count < MAX_ROUTES && service.routes.len() < MAX_ROUTES_PER_SERVICE;
            let is_valid = name.len() <= MAX_ROUTE_NAME_BYTES && !name.contains(char::is_control);
            if has_room && is_valid && !service.routes.contains_key(name) {
                service.routes.insert(name.clone(), Box::new(new_meter()));
                self.route_count += 1;
            }
            if let Some(meter) = service.routes.get_mut(name) {
                meter.record(counts, now);
            }
        }
        service.requests.get_or_insert_with(|| Box::new(new_meter())).record(&total, now);
        self.requests.get_or_insert_with(new_meter).record(&total, now);
        // Take the larger of the per-route and per-task totals, because the per-route counts omit the requests that a
        // `forwardauth` middleware sends to this service. Neither total includes requests that the proxy rejects, so
        // those requests do not prevent the service from scaling to zero.
        let in_flight = in_flight(&total).max(in_flight_by_task.values().fold(0.0, |sum, n| sum + n));
        if in_flight > 0.0 || traffic.waiting > 0 {
            service.last_request = Some(now);
        }
        let value = ProxyDemand { in_flight, waiting: traffic.waiting, in_flight_by_task };
        service.proxies.insert(node.clone(), Sampled { at: now, value });
    }

    /// Sets one proxy's demand for a service without a report, for tests.
    pub fn set_demand(&mut self, service: &ServiceId, node: &NodeId, in_flight: f64, waiting: u64, now: Timestamp) {
        self.mark_reported(node, now);
        let service = self.services.entry(service.clone()).or_default();
        if in_flight > 0.0 || waiting > 0 {
            service.last_request = Some(now);
        }
        let value = ProxyDemand { in_flight, waiting, ..ProxyDemand::default() };
        service.proxies.insert(node.clone(), Sampled { at: now, value });
    }

    /// Records a task restart or a deployment, if this change to a stored object represents one. These events cannot be
    /// reconstructed later, because the store keeps too few old tasks and specs.
    pub fn observe(&mut self, before: Option<&Object>, after: Option<&Object>) {
        match (before, after) {
            (Some(Object::Task(before)), Some(Object::Task(task))) if has_ended_unexpectedly(before, task) => {
                let at = task.meta.updated_at;
                let is_replayed = self.started_at.is_none_or(|started_at| at < started_at);
                self.services.entry(task.service_id.clone()).or_default().restarts.record(at, is_replayed);
                if let Some(node) = &task.node_id {
                    self.nodes.entry(node.clone()).or_default().restarts.record(at, is_replayed);
                }
            }
            (Some(Object::Service(before)), Some(Object::Service(after))) if before.spec.task == after.spec.task => {}
            (_, Some(Object::Service(service))) => self.record_deployment(service),
            _ => {}
        }
    }

    fn record_deployment(&mut self, service: &Service) {
        let deployments = &mut self.services.entry(service.id.clone()).or_default().deployments;
        if deployments.len() >= MAX_DEPLOYMENTS {
            deployments.remove(0);
        }
        let state = service.current_update().map(|update| update.state);
        deployments.push(Deployment {
            at: service.meta.updated_at,
            image: service.spec.task.container().map(|container| container.image.clone()).unwrap_or_default(),
            is_rollback: matches!(state, Some(UpdateState::RollbackStarted | UpdateState::RollbackCompleted)),
        });
    }

    /// Returns when this manager received its first report.
    pub fn started_at(&self) -> Option<Timestamp> {
        self.started_at
    }

    /// Returns what is known about a task.
    pub fn task(&self, id: &TaskId) -> Option<&TaskLoad> {
        self.tasks.get(id)
    }

    /// Returns a task's entry, creating it if needed.
    pub fn task_mut(&mut self, id: &TaskId) -> &mut TaskLoad {
        self.tasks.entry(id.clone()).or_default()
    }

    /// Returns a service's counters.
    pub fn service(&self, id: &ServiceId) -> Option<&ServiceLoad> {
        self.services.get(id)
    }

    /// Returns the requests of all services, or `None` before the first one.
    pub fn requests(&self) -> Option<&RequestMeter> {
        self.requests.as_ref()
    }

    /// Returns a task's usage, unless the sample is missing or stale.
    pub fn task_usage(&self, id: &TaskId, now: Timestamp) -> Option<ResourceSample> {
        self.tasks.get(id)?.usage.filter(|sample| self.is_fresh(sample.at, now)).map(|sample| sample.value)
    }

    /// Returns a host's usage, unless the sample is missing or stale.
    pub fn host(&self, id: &NodeId, now: Timestamp) -> Option<HostSample> {
        self.nodes.get(id)?.host.filter(|sample| self.is_fresh(sample.at, now)).map(|sample| sample.value)
    }

    /// Returns the number of restarts on a node in the last 24 hours.
    pub fn restarts_on(&self, id: &NodeId, now: Timestamp) -> u64 {
        self.nodes.get(id).map_or(0, |node| node.restarts.last_day(now))
    }

    /// Returns the average number of requests in flight to a task.
    pub fn task_in_flight(&self, service: &ServiceId, task: &TaskId, now: Timestamp) -> f64 {
        self.proxies(service, now).filter_map(|proxy| proxy.in_flight_by_task.get(task)).fold(0.0, |sum, n| sum + n)
    }

    /// Returns the current requests for a service.
    pub fn demand(&self, id: &ServiceId, now: Timestamp) -> Demand {
        // A request from the future means that the clock was set back, so its time is unknown.
        let last_request = self.service(id).and_then(|s| s.last_request).filter(|at| *at <= now);
        let mut demand = Demand { last_request, ..Demand::default() };
        for proxy in self.proxies(id, now) {
            demand.in_flight += proxy.in_flight;
            demand.waiting = demand.waiting.saturating_add(proxy.waiting);
        }
        demand
    }

    /// Returns true if all live proxy nodes have reported recently. If a report is missing, a service may receive more
    /// requests than [`Load::demand`] shows. Also returns false if all proxy nodes are down, because there may still be
    /// unreported requests. A node is marked down when its daemon stops, even if its proxy keeps running.
    pub fn has_all_traffic(&self, snapshot: &Snapshot, now: Timestamp) -> bool {
        let Some(cluster) = snapshot.cluster() else { return false };
        snapshot
            .nodes()
            .filter(|node| node.status.state != NodeState::Down && cluster.spec.policy.is_route_node(node))
            .map(|node| self.nodes.get(&node.id).and_then(|n| n.reported_at).is_some_and(|at| self.is_fresh(at, now)))
            .reduce(|all, is_fresh| all && is_fresh)
            .unwrap_or(false)
    }

    fn proxies(&self, id: &ServiceId, now: Timestamp) -> impl Iterator<Item = &ProxyDemand> {
        let all = self.services.get(id).into_iter().flat_map(|service| service.proxies.values());
        all.filter(move |sample| self.is_fresh(sample.at, now)).map(|sample| &sample.value)
    }

    fn is_fresh(&self, at: Timestamp, now: Timestamp) -> bool {
        // A sample from the future means that the clock was set back.
        now.since(at).max(at.since(now)) <= self.intervals.normal * STALE_AFTER_INTERVALS
    }
}

fn has_ended_unexpectedly(before: &Task, after: &Task) -> bool {
    let has_ended = match after.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        TaskState::Complete => after.job_iteration.is_none(),
        _ => false,
    };
    has_ended && before.is_active()
}
