//! Gives a service the settings that apply while its deployment is judged.

use crate::probes::{ServiceRoutes, with_pages};
use control::planning::effective_config;
use control::traffic_ports::{Entrance, entrances, is_exposed, moved_ports, port_check, serving_tasks};
use model::{
    DeploymentPolicy, FIRST_DYNAMIC_PORT, FailureAction, Listeners, PortCheck, RouteId, Service, ServiceRollout, Task,
    TaskSpec, TaskState, Timestamp, UpdateOrder,
};
use std::collections::BTreeSet;
use store::Snapshot;

/// The update options for which a Compose file has no value. A stored spec has Docker's defaults in their place.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnsetOptions {
    /// `update_config.order`
    pub order: bool,
    /// `rollback_config.order`
    pub rollback_order: bool,
    /// `update_config.failure_action`
    pub failure_action: bool,
}

/// Returns the listeners of the service's longest-running task that reports them.
fn listeners<'a>(snapshot: &'a Snapshot, service: &'a Service) -> Option<&'a Listeners> {
    let reporting = serving_tasks(snapshot, service).filter(|task| task.status.listeners.is_some());
    reporting.min_by_key(|task| task.meta.created_at)?.status.listeners.as_deref()
}

/// Returns true if the service's tasks in `before` show that it is no setup service: one listens, or has outlasted
/// its monitoring period. A user overrules that by setting another restart policy.
fn was_server(before: &Snapshot, service: &Service, now: Timestamp) -> bool {
    let policy = &service.spec.task.restart;
    let old = before.service(&service.id).filter(|old| policy.is_none() || old.spec.task.restart == *policy);
    let Some(old) = old else { return false };
    let serves = |task: &Task| {
        let listens = task.status.listeners.as_ref().is_some_and(|open| !open.ports.is_empty());
        let has_lasted =
            task.status.running_at.is_some_and(|at| now.since(at) >= effective_config(old).monitor_period());
        listens || has_lasted
    };
    let has_completed_before = |task: &Task| {
        before.tasks_of_service(&old.id).filter(|earlier| earlier.status.state == TaskState::Complete).any(|earlier| {
            TaskSpec { force_update: task.spec.force_update, ..TaskSpec::clone(&earlier.spec) } == *task.spec
        })
    };
    old.progress.rollout.as_ref().is_some_and(|rollout| rollout.was_server)
        || serving_tasks(before, old).find(|task| serves(task)).is_some_and(|task| !has_completed_before(task))
}

/// Marks `service` as being judged. `before` is the state without the deployment.
pub(crate) fn mark(
    before: &Snapshot,
    service: &mut Service,
    policy: DeploymentPolicy,
    unset: UnsetOptions,
    has_dependents: bool,
    now: Timestamp,
) {
    let spec = &service.spec;
    let open = before.service(&service.id).and_then(|old| listeners(before, old));
    let listens = open.map(|open| !open.ports.is_empty());
    // A service that others depend on, but that has no port open, is a worker or a scheduler.
    let is_server = is_exposed(spec) || has_dependents && listens != Some(false);
    let config = spec.update.clone().unwrap_or_default();
    let starts_first = policy.starts_first && unset.order && is_server;
    let has_default_action = policy.rolls_back_stack && unset.failure_action;
    // The updater's own rollback would give data to the earlier image without a check, and without a way back.
    let has_data = spec.task.writes_data() || service.kept_volumes().next().is_some();
    let leader_decides =
        has_default_action || policy.rolls_back_stack && has_data && config.failure_action == FailureAction::Rollback;
    let rollout = ServiceRollout {
        spec_version: service.spec_version,
        starts_first,
        rollback_starts_first: policy.starts_first
            && unset.rollback_order
            && (starts_first || config.order == UpdateOrder::StartFirst),
        has_default_action,
        retries: leader_decides && config.max_failure_ratio_ppm == 0,
        had_listener: listens == Some(true),
        old_ports: open.iter().flat_map(|open| open.ports.range(..FIRST_DYNAMIC_PORT)).copied().collect(),
        was_server: was_server(before, service, now),
        port_check: None,
    };
    service.progress.rollout = Some(Box::new(rollout));
    require_ports(before, service, policy, has_dependents);
}

/// Requires the new tasks of a marked service to serve whatever its tasks in `before` serve.
pub(crate) fn require_ports(before: &Snapshot, service: &mut Service, policy: DeploymentPolicy, has_dependents: bool) {
    let Some(old) = before.service(&service.id) else { return };
    let (Some(listeners), Some(rollout)) = (listeners(before, old), &mut service.progress.rollout) else { return };
    let mut served = entrances(old.effective_spec());
    served.values_mut().flatten().for_each(|port| *port = old.progress.serving_port(*port));
    let mut check = port_check(&served, listeners, &service.spec, |_| true);
    if policy.checks_routes {
        let routes =
            entrances(&service.spec).into_iter().filter(|(entrance, _)| matches!(entrance, Entrance::Route(_)));
        check.ports.extend(routes.map(|(_, port)| port));
        check.needs_any_port = has_dependents && !listeners.ports.is_empty();
        service.progress.kept_ports = moved_ports(&served, listeners, &service.spec);
    }
    rollout.port_check = Some(check).filter(|check: &PortCheck| check.needs_any_port || !check.ports.is_empty());
}

/// Requires the new tasks of a marked service to answer those of its `routes` that `must_answer` selects, and to serve
/// a page for those in `pages`.
pub(crate) fn require_answers(
    service: &mut Service,
    routes: &ServiceRoutes,
    pages: &BTreeSet<RouteId>,
    must_answer: impl Fn(&RouteId) -> bool,
) {
    if let Some(check) = service.progress.rollout.as_mut().and_then(|rollout| rollout.port_check.as_mut()) {
        check.routes =
            with_pages(routes.clone(), pages).filter(|(id, _)| must_answer(id)).map(|(_, probe)| probe).collect();
        check.routes.dedup();
    }
}
