//! Computes the total resource usage of each service and node, and periodically adds these totals to the history.

use super::Load;
use super::history::{DAY_STEP, Gauges, HistoryPoint, HistoryRange, Subject};
use model::{NodeId, NodeState, Resources, ServiceId, Task, TaskState, Timestamp};
use std::time::Duration;
use store::Snapshot;

// === impl Load ===

impl Load {
    /// Returns whether a task counts as running. A task on a node that is down keeps its last status, but does not count.
    pub fn is_running(snapshot: &Snapshot, task: &Task) -> bool {
        let is_up = |id| snapshot.node(id).is_some_and(|node| node.status.state != NodeState::Down);
        task.status.state == TaskState::Running && task.node_id.as_ref().is_some_and(is_up)
    }

    /// Returns the totals of a service's running tasks.
    pub fn service_gauges(&self, snapshot: &Snapshot, id: &ServiceId, now: Timestamp) -> Gauges {
        let mut total = Gauges::default();
        for task in snapshot.tasks_of_service(id).filter(|task| Load::is_running(snapshot, task)) {
            let usage = self.task_usage(&task.id, now);
            total.merge(&Gauges { usage, reserved: task.spec.reservations(), tasks: 1, disk_used_bytes: 0 });
        }
        if total.tasks == 0 {
            total.usage = Some(Default::default());
        }
        total
    }

    /// Returns the usage of a node's host, and the reservations that the scheduler counts against it.
    pub fn node_gauges(&self, snapshot: &Snapshot, id: &NodeId, now: Timestamp) -> Gauges {
        if snapshot.node(id).is_none_or(|node| node.status.state == NodeState::Down) {
            return Gauges::default();
        }
        let host = self.host(id, now);
        // `remaining` returns a capacity minus the reservations. To get the reservations, pass a capacity of zero and
        // negate the result.
        let left = snapshot.usage_of(id).map(|usage| usage.remaining(Resources::default())).unwrap_or_default();
        Gauges {
            usage: host.map(|host| host.resources),
            reserved: Resources {
                nano_cpus: left.nano_cpus.saturating_neg(),
                memory_bytes: left.memory_bytes.saturating_neg(),
            },
            tasks: snapshot.tasks_on_node(id).filter(|task| task.status.state == TaskState::Running).count() as u64,
            disk_used_bytes: host.map_or(0, |host| host.disk_used_bytes),
        }
    }

    /// Drops the entries of removed objects and adds a point to every series. The cost is linear in the swarm's size.
    pub fn advance(&mut self, snapshot: &Snapshot, now: Timestamp) {
        self.prune(snapshot, now);
        let period = self.advanced_at.replace(now).map_or(self.intervals.history, |before| now.since(before));
        let mut swarm = Gauges::default();
        for node in snapshot.nodes() {
            let gauges = self.node_gauges(snapshot, &node.id, now);
            swarm.merge(&gauges);
            self.history.push(Subject::Node(node.id.clone()), gauges, None, period, now);
        }
        self.history.push(Subject::Swarm, swarm, self.requests.as_mut().map(|meter| meter.advance(now)), period, now);
        for id in snapshot.services().map(|service| &service.id) {
            let gauges = self.service_gauges(snapshot, id, now);
            let service = self.services.entry(id.clone()).or_default();
            let requests = service.requests.as_mut().map(|meter| meter.advance(now));
            self.history.push(Subject::Service(id.clone()), gauges, requests, period, now);
            for (name, meter) in &mut service.routes {
                let route = Subject::Route(id.clone(), name.clone());
                self.history.push(route, Gauges::default(), Some(meter.advance(now)), period, now);
            }
        }
    }

    fn prune(&mut self, snapshot: &Snapshot, now: Timestamp) {
        let is_recent = |at| now.since(at) <= HistoryRange::Day.duration();
        self.tasks.retain(|id, _| snapshot.task(id).is_some());
        self.nodes.retain(|id, _| snapshot.node(id).is_some());
        self.services.retain(|id, _| snapshot.service(id).is_some());
        for service in self.services.values_mut() {
            service.proxies.retain(|node, _| snapshot.node(node).is_some());
            service.routes.retain(|_, meter| is_recent(meter.updated_at));
            service.deployments.retain(|deployment| is_recent(deployment.at));
        }
        self.route_count = self.services.values().map(|service| service.routes.len()).sum();
        self.history.retain(|subject| match subject {
            Subject::Swarm => true,
            Subject::Node(id) => snapshot.node(id).is_some(),
            Subject::Service(id) => snapshot.service(id).is_some(),
            Subject::Route(id, name) => self.services.get(id).is_some_and(|service| service.routes.contains_key(name)),
        });
    }

    /// Returns the points of a series, oldest first.
    pub fn history(&self, subject: &Subject, range: HistoryRange, now: Timestamp) -> &[HistoryPoint] {
        let points = self.history.points(subject, range);
        &points[points.partition_point(|point| now.since(point.at) > range.duration())..]
    }

    /// Returns the time between the points of a series.
    pub fn history_step(&self, range: HistoryRange) -> Duration {
        if range == HistoryRange::Hour { self.intervals.history } else { DAY_STEP }
    }
}
