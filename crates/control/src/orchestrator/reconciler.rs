//! One reconcile pass for one service: loads its slots, runs each control loop on them, schedules new tasks, and adds
//! the changes to the transaction.
//!
//! A slot is one replica, with its current task and its earlier tasks. The transaction has a size limit (the budget).
//! Work that exceeds the budget is left for another pass.

use crate::allocator::endpoint::missing_ports;
use crate::canary::lifecycle;
use crate::hostnames;
use crate::orchestrator::depends_on::{self, DependencyStatus};
use crate::orchestrator::{canary, drain, one_off, stop, user_restart};
use crate::planning::change_group::ChangeGroup;
use crate::planning::context::ServiceContext;
use crate::planning::dirty::SpecMatchCache;
use crate::planning::plan::Planner;
use crate::planning::slot::{self, Slots, StopMode};
use crate::volume_location::operation_in_progress;
use crate::{
    orchestrator::cron, orchestrator::data_versions, orchestrator::failover, orchestrator::global, orchestrator::job,
    orchestrator::placement, orchestrator::reaper, orchestrator::rebalance, orchestrator::replicated,
    orchestrator::restart, orchestrator::update, volumes,
};
use model::{Mode, Service, ServiceId, VolumeOperation};
use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;
use store::Check;

/// How often a service tries again to allocate published ports that another service holds.
const PORT_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Plans the changes that one service needs.
pub(crate) fn reconcile(planner: &mut Planner<'_>, id: &ServiceId) {
    if planner.is_full() {
        return planner.wake(id, planner.now);
    }
    let snapshot = planner.snapshot;
    let mut slots = slot::load(snapshot, id);
    if !volumes::record_locations(planner, id, &slots) {
        return planner.wake(id, planner.now);
    }
    let more = match snapshot.service(id) {
        Some(service) if one_off::expire(planner, service) => false,
        Some(service) if volumes::record_copy_count(planner, service) => true,
        Some(service) if volumes::record_compose_data(planner, service, &mut slots) => true,
        Some(service) => match hostnames::record(snapshot, service) {
            Some(named) => {
                planner.update(named);
                true
            }
            None => {
                volumes::record_mounts(planner, service);
                reconcile_present(planner, service, &mut slots)
            }
        },
        None => {
            slots.values_mut().flat_map(|s| &mut s.items).for_each(|i| i.stop(StopMode::Remove));
            reaper::reap_all(snapshot, &mut slots);
            false
        }
    };
    if add_to_plan(planner, id, slots) || more {
        planner.wake(id, planner.now);
    }
}

/// Reconciles a service that exists. Returns true if the work exceeded the budget.
fn reconcile_present(planner: &mut Planner<'_>, service: &Service, slots: &mut Slots) -> bool {
    let dependencies = depends_on::status(planner.snapshot, service);
    let effective = match &dependencies {
        DependencyStatus::Satisfied(effective) | DependencyStatus::Deferred(effective) => effective,
        DependencyStatus::NotWaiting | DependencyStatus::Blocked(_) => service,
    };
    if let DependencyStatus::Blocked(_) = dependencies {
        depends_on::remove_outdated(planner.snapshot, service, slots);
    }
    let (more, changed) = converge(planner, effective, slots, &dependencies);
    let changed = match dependencies {
        DependencyStatus::Deferred(_) => changed.map(|changed| depends_on::merge_deferred(service, changed)),
        DependencyStatus::Satisfied(released) => changed.or(Some(released)),
        DependencyStatus::NotWaiting | DependencyStatus::Blocked(_) => changed,
    };
    let kept_ports = crate::traffic_ports::needed_kept_ports(planner.snapshot, service);
    // The ports of several replicas are open on every node, and stay so after a scale-down.
    let opens_ports = !service.progress.local_ports.is_empty() && !service.spec.mode.has_single_slot();
    let changed =
        changed.or_else(|| (kept_ports != service.progress.kept_ports || opens_ports).then(|| service.clone()));
    if let Some(mut service) = changed {
        service.progress.kept_ports = kept_ports;
        service.progress.local_ports.retain(|_| !opens_ports);
        data_versions::check_still_exist(planner, &service);
        planner.update(service);
    }
    more
}

/// Moves the service toward its spec. Returns whether the work exceeded the budget, and the service if it changed.
fn converge(
    planner: &mut Planner<'_>,
    effective: &Service,
    slots: &mut Slots,
    dependencies: &DependencyStatus,
) -> (bool, Option<Service>) {
    let snapshot = planner.snapshot;
    // The service's spec is not in effect while its canaries are being withdrawn or are waiting for dependencies.
    let is_on_hold =
        effective.progress.canary.as_ref().is_some_and(|c| c.is_withdrawn || effective.progress.waits.is_some());
    // While the service's update is on hold or deferred, do not switch to new secret or config data either.
    let mut changed = if is_on_hold || matches!(dependencies, DependencyStatus::Deferred(_)) {
        None
    } else {
        data_versions::pin_versions(snapshot, effective, slots)
    };
    if let Some(rotated) = changed.as_mut().filter(|changed| changed.spec_version != effective.spec_version) {
        lifecycle::on_new_data(effective, rotated, planner.now);
    }
    let due = cron::advance(snapshot, changed.as_ref().unwrap_or(effective), slots, planner.now);
    changed = due.service.or(changed);
    let service = changed.as_ref().unwrap_or(effective);
    let endpoint = planner.allocations.endpoint(snapshot, service);
    if endpoint != service.endpoint && !is_on_hold {
        changed = Some(Service { endpoint, ..service.clone() });
    }
    let service = changed.as_ref().unwrap_or(effective);
    if missing_ports(service).next().is_some() {
        // Retry later, because the service that holds the missing ports may release them.
        let at = planner.now.plus(PORT_RETRY_INTERVAL);
        planner.wake(&effective.id, at);
    }
    let mut context = ServiceContext {
        snapshot,
        now: planner.now,
        service,
        slot_budget: planner.remaining_changes(),
        wakes: due.wake_at.into_iter().collect(),
        runs: job::active_runs(snapshot, service, slots),
        bugs: planner.bugs,
        spec_cache: SpecMatchCache::default(),
        blocked_reason: if let DependencyStatus::Blocked(reason) = dependencies { Some(reason) } else { None },
        inherited: OnceCell::new(),
    };
    let preemption = if snapshot.is_of_stack_copy(service) { planner.preemption() } else { Arc::default() };
    preemption.stop_victims(slots);
    preemption.promised.iter().for_each(|promised| planner.view().hold(promised));
    let (more, updated) = run_loops(&mut context, slots, planner);
    let updated = updated.or_else(|| stop::release(&context, slots));
    preemption.promised.iter().for_each(|promised| planner.view().release(promised));
    context.wakes.iter().for_each(|at| planner.wake(&effective.id, *at));
    (more, updated.or(changed))
}

/// Runs each control loop. Returns whether the work exceeded the budget, and the service if it changed.
fn run_loops(
    context: &mut ServiceContext<'_>,
    slots: &mut Slots,
    planner: &mut Planner<'_>,
) -> (bool, Option<Service>) {
    let service = context.service;
    if let Some(deployment) = &service.progress.canary {
        return canary::reconcile(context, deployment, slots, planner);
    }
    failover::resolve(context, slots);
    data_versions::update_in_place(context, slots);
    crate::volumes::release_waiting_tasks(context, slots);
    let more = match context.service.spec.mode {
        Mode::Replicated { .. } => replicated::scale(context, slots),
        Mode::Global => global::reconcile(context, slots),
        Mode::ReplicatedJob { .. } | Mode::GlobalJob => job::reconcile(context, slots),
    };
    stop::suspend(context, slots);
    let restarted = user_restart::advance(context, slots);
    drain::advance(context, slots);
    restart::replace(context, slots);
    // A job has no rolling update: each change starts a new run.
    let is_paused = service.progress.stop.is_some() || service.progress.restart.is_some();
    let rolled =
        if is_paused || context.service.spec.mode.is_job() { restarted } else { update::advance(context, slots) };
    restart::promote(context, slots);
    // Rebalancing assigns tasks without the volume checks in `place_tasks`. Skip it while a volume operation requires
    // the service's tasks to be stopped.
    let is_held = context
        .service
        .local_mounts(1)
        .any(|mount| operation_in_progress(context.snapshot, &mount.name).is_some_and(VolumeOperation::holds_tasks));
    let rolled =
        rolled.or_else(|| if is_held || is_paused { None } else { rebalance::advance(context, slots, planner) });
    placement::place_tasks(context, slots, &Slots::new(), planner);
    reaper::orphan(context, slots);
    reaper::reap_removed(context, slots);
    reaper::prune_history(context, slots);
    (more, rolled)
}

/// Adds each slot's edits to the transaction in groups. Returns true if some did not fit. Groups that start no tasks go
/// first, and groups that only start tasks go last. The order matters if the transaction fills up: a new task may need
/// an old task's capacity, so it must not start unless the old task is stopped too.
fn add_to_plan(planner: &mut Planner<'_>, id: &ServiceId, slots: Slots) -> bool {
    let mut groups: Vec<ChangeGroup> = slots.into_values().flat_map(slot::Slot::into_groups).collect();
    if groups.is_empty() {
        return false;
    }
    groups.sort_by_key(|g| g.order(planner.snapshot));
    planner.check(match planner.snapshot.service(id) {
        Some(service) => Check::Unchanged { id: id.into(), version: service.meta.version },
        None => Check::Absent { id: id.into() },
    });
    groups.into_iter().any(|group| !planner.add(group))
}
