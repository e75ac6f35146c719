//! Computes the replica count that a service's current load requires. As in Kubernetes' Horizontal Pod Autoscaler, the
//! count is the total load divided by the target load per task, rounded up.

use crate::autoscale_settings::{AutoscalePolicy, Baseline, TOLERANCE_PERCENT};
use crate::canary::{CanaryPolicy, traffic_percent};
use crate::load::Load;
use model::{Protocol, ResourceSample, Service, Task, TaskState, Timestamp};
use std::time::Duration;
use store::Snapshot;

/// How long the usage of a new task is ignored. Otherwise the cost of starting would cause further scale-ups.
const WARM_UP: Duration = Duration::from_secs(10);

/// The replica count that one metric requires, before any bounds or delays.
pub(super) struct Recommendation {
    pub(super) replicas: u64,
    /// The measurement and its target.
    pub(super) reason: String,
}

/// The kinds of HTTP routes that the built-in proxy serves. The autoscaler can count requests only on these routes.
#[derive(Debug, Clone, Copy)]
pub struct ProxyCoverage {
    native_routes: bool,
    traefik_routes: bool,
}

/// The inputs of one evaluation, shared by all services.
pub(super) struct Observation<'a> {
    snapshot: &'a Snapshot,
    pub(super) load: &'a Load,
    pub(super) now: Timestamp,
    pub(super) coverage: ProxyCoverage,
    has_all_traffic: bool,
}

/// Describes each metric of an autoscaled service and its target, for `service why`.
pub fn describe_load(snapshot: &Snapshot, service: &Service, load: &Load, now: Timestamp) -> Vec<String> {
    let policy = AutoscalePolicy::of(&service.spec).filter(|_| service.spec.replicas() != Some(0));
    let metrics =
        policy.into_iter().flat_map(|policy| Observation::new(snapshot, load, now).recommend(service, &policy));
    metrics.map(|metric| format!("current load: {}", metric.reason)).collect()
}

/// Returns the replica count at which each task would carry its target load. `total` is the combined load of the
/// `measured` tasks, where 1.0 is one task's target. `unmeasured` is the number of other running tasks.
///
/// Missing samples make scaling more conservative. When considering a scale-up, an unmeasured task is assumed to be
/// idle. When considering a scale-down, it is assumed to be exactly on target.
fn proportional(current: u64, total: f64, measured: u64, unmeasured: u64) -> u64 {
    let (running, tolerance) = ((measured + unmeasured) as f64, TOLERANCE_PERCENT as f64 / 100.0);
    // An update can run more tasks than there are replicas. Count only the share of the load that `current` tasks
    // carry, so that the extra tasks cause no scale-up.
    let share = (current as f64 / running).min(1.0);
    let at_most = total + unmeasured as f64;
    if total * share > current as f64 * (1.0 + tolerance) {
        (total * share).ceil() as u64
    } else if at_most < running * (1.0 - tolerance) {
        (at_most * share).ceil() as u64
    } else {
        current
    }
}

// === impl ProxyCoverage ===

impl ProxyCoverage {
    /// Finds the kinds of routes that the built-in proxy serves in this snapshot.
    pub fn new(snapshot: &Snapshot) -> ProxyCoverage {
        let policy = snapshot.cluster().map(|cluster| &cluster.spec.policy).filter(|p| p.route_nodes.is_some());
        // A service that publishes port 80 or 443 is normally Traefik. In that case Traefik, not the built-in proxy,
        // serves the routes that are defined by Traefik labels.
        let has_other_proxy = snapshot
            .services()
            .flat_map(|service| service.spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports))
            .any(|port| port.protocol == Protocol::Tcp && matches!(port.published_port, 80 | 443));
        ProxyCoverage {
            native_routes: policy.is_some(),
            traefik_routes: policy.is_some_and(|policy| !policy.routes.ignores_traefik) && !has_other_proxy,
        }
    }

    /// Returns true if the service has routes and the built-in proxy serves all of them.
    pub(super) fn covers(self, service: &Service) -> bool {
        let spec = service.effective_spec();
        spec.has_routes() && if spec.has_traefik_routes { self.traefik_routes } else { self.native_routes }
    }

    /// Says why [`Self::covers`] is false, in words that follow "the built-in proxy".
    pub(super) fn gap(self, service: &Service) -> &'static str {
        match (self.native_routes, service.effective_spec().has_traefik_routes) {
            (false, _) => "is not enabled; enable it with `swarmlite swarm update --route-nodes managers`",
            (true, true) => {
                "does not serve the routes in the service's Traefik labels (--route-traefik-labels is off, or a \
                 service publishes port 80 or 443)"
            }
            (true, false) => "has no route to the service",
        }
    }
}

// === impl Observation ===

impl<'a> Observation<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, load: &'a Load, now: Timestamp) -> Observation<'a> {
        let (coverage, has_all_traffic) = (ProxyCoverage::new(snapshot), load.has_all_traffic(snapshot, now));
        Observation { snapshot, load, now, coverage, has_all_traffic }
    }

    /// Returns true if every request to the service's routes is counted.
    pub(super) fn sees_all_requests(&self, service: &Service) -> bool {
        self.has_all_traffic && self.coverage.covers(service)
    }

    /// Returns true if the service has active tasks, but none is running yet.
    pub(super) fn is_starting(&self, service: &Service) -> bool {
        let tasks = self.snapshot.tasks_of_service(&service.id).filter(|task| task.is_active());
        tasks.map(|task| task.status.state).max().is_some_and(|state| state < TaskState::Running)
    }

    /// Returns a recommendation for each metric that has a target. The service must have at least one replica. A metric
    /// without data recommends the current count, and thereby prevents a scale-down.
    pub(super) fn recommend(&self, service: &Service, policy: &AutoscalePolicy) -> Vec<Recommendation> {
        let spec = &service.spec;
        let nano_cpus = |sample: ResourceSample| Some(sample.nano_cpus);
        // A kernel without the memory controller reports 0 bytes.
        let bytes = |sample: ResourceSample| (sample.memory_bytes > 0).then_some(sample.memory_bytes);
        let cpu = policy.cpu.map(|target| self.by_usage(service, "CPU", target, Baseline::cpu(spec), nano_cpus));
        let memory = policy.memory.zip(Baseline::memory(spec));
        let memory = memory.map(|(target, of)| self.by_usage(service, "memory", target, of, bytes));
        let requests = policy.requests.map(|target| self.by_requests(service, target));
        [cpu, memory, requests].into_iter().flatten().collect()
    }

    fn by_usage(
        &self,
        service: &Service,
        resource: &str,
        target: u64,
        baseline: Baseline,
        amount: fn(ResourceSample) -> Option<u64>,
    ) -> Recommendation {
        let current = service.spec.replicas().unwrap_or(0);
        let (mut used, mut measured, mut unmeasured) = (0.0, 0_u64, 0_u64);
        // Measure either the canaries or the stable tasks. In a combined average, the version with little traffic would
        // hide an overload of the other. Use the canaries only if they get most of the traffic and there is one for
        // each replica (a blue-green deployment). With fewer canaries, scaling up would not reduce their load, because
        // it adds only stable tasks.
        let by_canaries =
            traffic_percent(service) > 50 && CanaryPolicy::of(&service.spec).is_some_and(|p| p.count >= current);
        let tasks = self.snapshot.tasks_of_service(&service.id).filter(|task| service.is_canary(task) == by_canaries);
        for task in tasks.filter(|task| task.should_run() && task.status.state == TaskState::Running) {
            match self.usage(task).and_then(amount) {
                Some(amount) => (used, measured) = (used + amount as f64, measured + 1),
                None => unmeasured += 1,
            }
        }
        if measured == 0 {
            let reason = format!("{resource} usage is unknown, because no task has a recent measurement");
            return Recommendation { replicas: current, reason };
        }
        let percent = used * 100.0 / baseline.amount as f64;
        let (average, of) = (percent / measured as f64, baseline.name);
        let mut reason = format!("{resource} usage is {average:.0}% of {of} (target {target}%)");
        if unmeasured > 0 {
            reason += &format!(", measured on {measured} of {} tasks", measured + unmeasured);
        }
        Recommendation { replicas: proportional(current, percent / target as f64, measured, unmeasured), reason }
    }

    /// Returns the usage of a task that has warmed up. CPU usage is averaged, so that a short burst adds no tasks.
    fn usage(&self, task: &Task) -> Option<ResourceSample> {
        // The reported time comes from the node's clock, which can differ from the leader's. Clamp it between the
        // task's creation and its last update.
        let reported = task.status.running_at.unwrap_or(task.status.at);
        let started_at = reported.max(task.meta.created_at).min(task.meta.updated_at);
        let is_warm = |at: Timestamp| at.since(started_at) >= WARM_UP;
        let latest = self.load.task_usage(&task.id, self.now).filter(|_| is_warm(self.now))?;
        // Average only the samples whose age is less than `WARM_UP`. An older sample could include load that has since
        // moved to a new task, and that load would count twice.
        let earlier = self.load.task(&task.id)?.earlier_cpu.iter().flatten();
        let (sum, count) = earlier
            .filter(|sample| is_warm(sample.at) && self.now.since(sample.at) < WARM_UP)
            .fold((latest.nano_cpus, 1), |(sum, count), sample| (sum.saturating_add(sample.value), count + 1));
        Some(ResourceSample { nano_cpus: sum / count, ..latest })
    }

    fn by_requests(&self, service: &Service, target: u64) -> Recommendation {
        let current = service.spec.replicas().unwrap_or(0);
        let in_flight = self.load.demand(&service.id, self.now).in_flight;
        let replicas = proportional(current, in_flight / target as f64, current, 0);
        let reason = format!("{:.1} requests are in flight per task (target {target})", in_flight / current as f64);
        if self.sees_all_requests(service) {
            return Recommendation { replicas, reason };
        }
        let gap = match self.coverage.covers(service) {
            true => "on at least one node is not reporting its requests",
            false => self.coverage.gap(service),
        };
        let reason = format!("at least {reason}; it cannot scale down on a partial count: the built-in proxy {gap}");
        Recommendation { replicas: replicas.max(current), reason }
    }
}

#[cfg(test)]
mod tests {
    use super::proportional;

    #[test]
    fn count_is_proportional_and_cautious() {
        for (case, current, total, measured, unmeasured, expected) in [
            ("twice the target", 3, 6.0, 3, 0, 6),
            ("rounds up", 4, 1.2, 4, 0, 2),
            ("slightly above", 20, 21.9, 20, 0, 20),
            ("slightly below", 20, 18.1, 20, 0, 20),
            ("missing samples dampen a scale-up", 4, 6.0, 2, 2, 6),
            ("missing samples do not reverse it", 4, 3.0, 2, 2, 4),
            ("missing samples dampen a scale-down", 4, 0.2, 2, 2, 3),
            ("pending tasks will take the load", 8, 8.0, 2, 0, 8),
            ("pending tasks are not needed", 8, 0.5, 2, 0, 1),
            ("an update's extra tasks add no load", 2, 4.0, 4, 0, 2),
            ("an absurd sample saturates", 1, f64::INFINITY, 1, 0, u64::MAX),
        ] {
            assert_eq!(proportional(current, total, measured, unmeasured), expected, "{case}");
        }
    }
}
