//! Builds the response of `GET /swarmlite/stats`: the current resource usage and HTTP traffic.

use control::load::{Gauges, Load, TrafficRates};
use docker_api::{
    NodeStats, ResourceTotals, RouteStats, ServiceStats, Stats, SwarmStats, TaskStats, TrafficStats, UsageStats,
};
use model::{Limits, Node, NodeState, ResourceSample, Resources, Service, ServiceId, Task, Timestamp};
use store::Snapshot;

/// Returns the statistics of the swarm, its nodes and its services. If a service is `selected`, only that service is
/// listed, together with its tasks.
pub(super) fn stats(load: &Load, snapshot: &Snapshot, selected: Option<&ServiceId>, now: Timestamp) -> Stats {
    let (mut total, mut swarm, mut nodes) = (Gauges::default(), SwarmStats::default(), Vec::new());
    for node in snapshot.nodes() {
        let gauges = load.node_gauges(snapshot, &node.id, now);
        let capacity = node.description.as_ref().map(|d| totals(d.resources)).unwrap_or_default();
        total.merge(&gauges);
        if node.status.state != NodeState::Down {
            swarm.capacity.nano_cpus = swarm.capacity.nano_cpus.saturating_add(capacity.nano_cpus);
            swarm.capacity.memory_bytes = swarm.capacity.memory_bytes.saturating_add(capacity.memory_bytes);
        }
        nodes.push(NodeStats {
            id: node.id.to_string(),
            hostname: hostname(node),
            usage: gauges.usage.map(usage),
            reserved: totals(gauges.reserved),
            capacity,
            disk_used_bytes: gauges.disk_used_bytes,
            disk_total_bytes: gauges.usage.and(load.host(&node.id, now)).map_or(0, |host| host.disk_total_bytes),
            running_tasks: gauges.tasks,
            restarts: load.restarts_on(&node.id, now),
        });
    }
    swarm.usage = total.usage.map(usage);
    swarm.reserved = totals(total.reserved);
    swarm.traffic = load.requests().map(|meter| traffic(meter.rates(now)));
    let services = snapshot.services().filter(|service| selected.is_none_or(|id| *id == service.id));
    let services = services.map(|service| service_stats(load, snapshot, service, selected.is_some(), now)).collect();
    Stats { swarm, nodes, services }
}

fn service_stats(
    load: &Load,
    snapshot: &Snapshot,
    service: &Service,
    with_tasks: bool,
    now: Timestamp,
) -> ServiceStats {
    let id = &service.id;
    let running: Vec<_> = snapshot.tasks_of_service(id).filter(|task| Load::is_running(snapshot, task)).collect();
    let (gauges, demand, counters) = (load.service_gauges(snapshot, id, now), load.demand(id, now), load.service(id));
    let limit = |select: fn(&Limits) -> i64| {
        let sum = running.iter().try_fold(0_i64, |sum, task| {
            let limit = select(task.spec.resources.as_ref()?.limits.as_ref()?);
            (limit > 0).then(|| sum.saturating_add(limit))
        });
        sum.unwrap_or(0)
    };
    let routes = counters.into_iter().flat_map(|counters| &counters.routes);
    ServiceStats {
        id: id.to_string(),
        name: service.spec.name.to_string(),
        usage: gauges.usage.map(usage),
        reserved: totals(gauges.reserved),
        limit: totals(Resources { nano_cpus: limit(|l| l.nano_cpus), memory_bytes: limit(|l| l.memory_bytes) }),
        running_tasks: gauges.tasks,
        sampled_tasks: running.iter().filter(|task| load.task_usage(&task.id, now).is_some()).count() as u64,
        restarts: counters.map_or(0, |counters| counters.restarts.last_day(now)),
        in_flight: demand.in_flight,
        waiting: demand.waiting,
        traffic: counters.and_then(|counters| counters.requests.as_ref()).map(|meter| traffic(meter.rates(now))),
        routes: routes
            .map(|(name, meter)| RouteStats { name: name.clone(), traffic: traffic(meter.rates(now)) })
            .collect(),
        tasks: running.iter().filter(|_| with_tasks).map(|task| task_stats(load, snapshot, task, now)).collect(),
    }
}

fn task_stats(load: &Load, snapshot: &Snapshot, task: &Task, now: Timestamp) -> TaskStats {
    let (requests, errors) = load.task(&task.id).map_or((0, 0), |task| (task.requests.requests, task.requests.errors));
    TaskStats {
        id: task.id.to_string(),
        name: task.name(),
        node: task.node_id.as_ref().and_then(|id| snapshot.node(id)).map(|node| hostname(node)).unwrap_or_default(),
        usage: load.task_usage(&task.id, now).map(usage),
        requests,
        errors,
        in_flight: load.task_in_flight(&task.service_id, &task.id, now),
    }
}

fn hostname(node: &Node) -> String {
    node.description.as_ref().map(|description| description.hostname.clone()).unwrap_or_default()
}

pub(super) fn usage(sample: ResourceSample) -> UsageStats {
    let ResourceSample { nano_cpus, memory_bytes, receive_rate, transmit_rate, read_rate, write_rate } = sample;
    UsageStats { nano_cpus, memory_bytes, receive_rate, transmit_rate, read_rate, write_rate }
}

pub(super) fn totals(resources: Resources) -> ResourceTotals {
    let unsigned = |n: i64| u64::try_from(n).unwrap_or(0);
    ResourceTotals { nano_cpus: unsigned(resources.nano_cpus), memory_bytes: unsigned(resources.memory_bytes) }
}

pub(super) fn traffic(rates: TrafficRates) -> TrafficStats {
    let [p50, p95, p99] = rates.latency_ms.map_or([None; 3], |latency| latency.map(Some));
    TrafficStats { request_rate: rates.requests, error_rate: rates.errors, p50, p95, p99 }
}
