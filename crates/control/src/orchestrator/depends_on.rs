//! Service dependencies (`depends_on`): a change to a service is deferred until its dependencies are running or
//! complete.
//!
//! Until then, the tasks of a new service are not assigned to nodes. For an existing service, the control loops keep
//! using the spec from before the change. If a node fails during the wait, the replacement tasks get the previous
//! secrets, configs, networks and ports.
//!
//! Once a change has started to roll out, its dependencies are not checked again. For example, failed tasks are still
//! replaced if a migration job has since been removed or a database has become unhealthy.

use crate::eligibility::{Eligibility, eligibility, is_down};
use crate::planning::dirty::SpecMatchCache;
use crate::planning::slot::{self, Slot, Slots};
use crate::plural::pluralize;
use model::{
    DependencyCondition, Mode, PendingChange, PortConfig, PublishMode, Service, ServiceName, ServiceProgress,
    ServiceRevision, ServiceSpec, Task, TaskCause, TaskState,
};
use std::collections::BTreeSet;
use store::Snapshot;

// === Handling a user's change ===

/// Defers a new or updated service if it has dependencies. If several changes are deferred in a row, a rollback returns
/// to the spec from before the first one.
pub(crate) fn defer_change(old: Option<&Service>, new: &mut Service) {
    let earlier = old.and_then(Service::revision_before_pending_change);
    let is_same_as = |spec: &ServiceSpec| spec.task == new.spec.task && spec.endpoint == new.spec.endpoint;
    let waits = match old {
        // A scheduled job waits only for its schedule.
        _ if new.spec.after.is_empty() || new.spec.cron.is_some() => None,
        None => Some(PendingChange { before: None }),
        // Each update of a job starts a new run, so the job waits like a new service.
        Some(_) if new.spec.mode.is_job() => Some(PendingChange { before: None }),
        // No earlier version runs meanwhile, and the start of the stack follows the dependencies.
        Some(old) if old.progress.stop.is_some() && old.progress.waits.is_none() => None,
        // The deferred change was reverted.
        Some(_) if earlier.is_some_and(|earlier| is_same_as(&earlier.spec)) => {
            new.previous_spec = earlier.and_then(|earlier| earlier.previous_spec.clone());
            None
        }
        Some(old) if old.progress.waits.is_some() => {
            new.previous_spec.clone_from(&old.previous_spec);
            let mut waits = old.progress.waits.clone();
            if let Some(PendingChange { before: Some(earlier) }) = &mut waits
                && only_closes_ports(&old.spec, &new.spec)
            {
                close_ports(&mut earlier.spec, &old.spec, &new.spec);
            }
            waits
        }
        Some(old) if is_same_as(&old.spec) || only_closes_ports(&old.spec, &new.spec) => None,
        Some(old) => Some(PendingChange { before: Some(Box::new(old.clone().into())) }),
    };
    if waits.is_none() {
        clear_wait(new);
    }
    new.progress.waits = waits;
}

/// Returns true if a change only removes ingress ports. Such a change is not deferred: it starts no tasks, and another
/// service may need the ports.
fn only_closes_ports(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let [mut was, is] = [old, new].map(|spec| spec.endpoint.clone().unwrap_or_default());
    let kept = is.ports.iter().collect::<BTreeSet<_>>();
    was.ports.retain(|port| port.mode == PublishMode::Host || kept.contains(port));
    old.task == new.task && was == is
}

/// Finds the ports that the change from `old` to `new` closes, and removes them from `earlier` too. `earlier` is the
/// spec that is still in effect.
fn close_ports(earlier: &mut ServiceSpec, old: &ServiceSpec, new: &ServiceSpec) {
    let [old, new]: [BTreeSet<&PortConfig>; 2] =
        [old, new].map(|spec| spec.endpoint.iter().flat_map(|e| &e.ports).collect::<BTreeSet<_>>());
    if let Some(endpoint) = &mut earlier.endpoint {
        endpoint.ports.retain(|port| new.contains(port) || !old.contains(port));
    }
}

/// Stops waiting for dependencies when a user rolls the service back. A service that has never started keeps waiting,
/// unless it is a job.
pub(crate) fn roll_back(service: &mut Service) {
    if service.progress.waits != Some(PendingChange { before: None }) || service.spec.mode.is_job() {
        clear_wait(service);
    }
}

fn clear_wait(service: &mut Service) {
    // Tasks created during the wait use the old spec, so the new spec needs a higher version than theirs.
    let min_version = service.revision_before_pending_change().map_or(0, |earlier| earlier.spec_version + 1);
    service.spec_version = service.spec_version.max(min_version);
    service.progress.waits = None;
}

// === The control loops' view ===

/// The state of a service with respect to its dependencies.
pub(crate) enum DependencyStatus {
    /// The service is not waiting for a dependency.
    ///
    /// Also returned for a waiting service that has a canary deployment. Such a service needs no handling here: the
    /// canary code keeps the earlier spec in effect and delays the canaries.
    NotWaiting,
    /// The dependencies are now satisfied. Contains the service with its wait cleared.
    Satisfied(Service),
    /// An update is deferred. Contains the service with the spec from before the update.
    Deferred(Service),
    /// The service is new and must not start yet. Contains the reason.
    Blocked(String),
}

pub(crate) fn status(snapshot: &Snapshot, service: &Service) -> DependencyStatus {
    let Some(waits) = &service.progress.waits else { return DependencyStatus::NotWaiting };
    match (unmet_dependency(snapshot, service), &waits.before) {
        (None, _) => {
            let mut released = service.clone();
            clear_wait(&mut released);
            DependencyStatus::Satisfied(released)
        }
        (Some(why), None) => DependencyStatus::Blocked(why),
        (Some(_), Some(_)) if service.progress.canary.is_some() => DependencyStatus::NotWaiting,
        (Some(_), Some(earlier)) => {
            let ServiceRevision { spec, spec_version, previous_spec, update_status } = earlier.as_ref().clone();
            // Scaling is never deferred.
            let spec = ServiceSpec { mode: service.spec.mode.clone(), ..spec };
            let progress = ServiceProgress { waits: None, ..service.progress.clone() };
            DependencyStatus::Deferred(Service {
                spec,
                spec_version,
                previous_spec,
                update_status,
                progress,
                ..service.clone()
            })
        }
    }
}

/// Merges `changed` back into the stored `service`. `changed` is the copy from [`DependencyStatus::Deferred`], as
/// modified by the control loops.
pub(crate) fn merge_deferred(service: &Service, changed: Service) -> Service {
    let (endpoint, progress) = (changed.endpoint.clone(), changed.progress.clone());
    let mut earlier = ServiceRevision::from(changed);
    if let Some(was) = service.revision_before_pending_change() {
        earlier.spec.mode.clone_from(&was.spec.mode);
    }
    // The rollback target is the spec that is in effect during the wait. Set it again, because an automatic rollback
    // may have changed that spec.
    let previous_spec = Some(earlier.spec.clone());
    let waits = Some(PendingChange { before: Some(Box::new(earlier)) });
    Service { endpoint, previous_spec, progress: ServiceProgress { waits, ..progress }, ..service.clone() }
}

/// Removes the outdated, unassigned tasks of a new service that is waiting for its dependencies, so that they are
/// re-created with the current spec.
pub(crate) fn remove_outdated(snapshot: &Snapshot, service: &Service, slots: &mut Slots) {
    let spec_cache = SpecMatchCache::default();
    let outdated =
        |item: &slot::SlotTask| item.is_unplaced() && !spec_cache.is_up_to_date(snapshot, service, &item.task);
    for item in slots.values_mut().flat_map(|slot| &mut slot.items).filter(|item| outdated(item)) {
        item.remove();
    }
}

// === Progress of the dependencies ===

/// Describes the first unsatisfied dependency of a service, or returns `None` if all are satisfied.
pub fn unmet_dependency(snapshot: &Snapshot, service: &Service) -> Option<String> {
    service.spec.after.iter().find_map(|(name, until)| check_dependency(snapshot, service, name, *until))
}

/// Returns true if the task's program has started, whatever became of it. A task that its node holds back for a port
/// check does not count yet, because the version before it had that port open.
fn has_started(task: &Task) -> bool {
    let status = &task.status;
    task.awaits_health_check() && status.cause.is_none()
        || status.state == TaskState::Failed && status.cause != Some(TaskCause::StartFailed)
}

pub(super) fn check_dependency(
    snapshot: &Snapshot,
    dependent: &Service,
    name: &ServiceName,
    until: DependencyCondition,
) -> Option<String> {
    let rules = dependent.progress.start_rules.as_deref();
    let is_optional = rules.is_some_and(|rules| rules.optional.contains(name));
    let needs_only_start = until == DependencyCondition::Running && rules.is_some_and(|r| r.started.contains(name));
    let Some(service) = snapshot.service_named(name) else {
        return (!is_optional).then(|| format!("waiting for service {name}, which does not exist"));
    };
    if service.spec.cron.is_some() || service.progress.is_run_skipped || is_optional && service.is_stopped() {
        return None;
    }
    let run = service.spec.mode.is_job().then(|| service.progress.job.map_or(0, |job| job.iteration));
    // The tasks look up to date until the control loops have selected the deployment's new data.
    if run.is_none() && service.progress.rollout.is_some() && super::data_versions::awaits_new_data(snapshot, service) {
        return Some(format!("waiting until service {name} has its new secrets and configs"));
    }
    let slots = slot::load(snapshot, &service.id);
    let of_run = slots.values().filter(|slot| slot.key.run == run && slot.is_occupied());
    let spec_cache = SpecMatchCache::default();
    let is_current =
        |task: &Task| run.is_some() || !service.is_canary(task) && spec_cache.is_up_to_date(snapshot, service, task);
    let is_satisfied = |slot: &Slot| {
        if needs_only_start && slot.present().any(|item| has_started(&item.task) && is_current(&item.task)) {
            return true;
        }
        let has_progressed = |task: &Task| {
            let is_available = || !is_down(task.node_id.as_ref().and_then(|node| snapshot.node(node)));
            let runs =
                until == DependencyCondition::Running && task.status.state == TaskState::Running && is_available();
            runs || task.status.state == TaskState::Complete
        };
        match run {
            // For a job, count tasks even if their spec is outdated. The job's orchestrator decides which spec a run
            // uses.
            Some(_) => slot.present().any(|item| has_progressed(&item.task)),
            None => slot.newest().is_some_and(|item| has_progressed(&item.task) && is_current(&item.task)),
        }
    };
    // In a global service, each slot belongs to a node. A paused or unavailable node gets no new tasks, so do not wait
    // for its slot.
    let can_be_satisfied = |slot: &Slot| {
        let open = |node| eligibility(snapshot, node, &service.spec.task) == Eligibility::Eligible;
        slot.key.node().is_none_or(open) || is_satisfied(slot)
    };
    let slots: Vec<&Slot> = of_run.filter(|slot| can_be_satisfied(slot)).collect();
    let satisfied = slots.iter().filter(|slot| is_satisfied(slot)).count() as u64;
    let required = match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        // A job is running as soon as its first task is.
        Mode::ReplicatedJob { .. } | Mode::GlobalJob if until == DependencyCondition::Running => 1,
        Mode::ReplicatedJob { .. } => service.spec.mode.completions(),
        Mode::Global | Mode::GlobalJob => (slots.len() as u64).max(1),
    };
    if satisfied >= required {
        return None;
    }
    let condition = match until {
        DependencyCondition::Running if needs_only_start => "has started",
        DependencyCondition::Running => "is running",
        DependencyCondition::Complete => "has completed",
    };
    let tasks = pluralize(required, "task", "tasks");
    let has_failed = run.is_some() && !slots.is_empty() && !slots.iter().any(|slot| slot.is_wanted());
    let is_crash = |item: &slot::SlotTask| {
        run.is_none()
            && matches!(item.task.status.state, TaskState::Failed | TaskState::Rejected)
            && is_current(&item.task)
    };
    if is_optional && (has_failed || slots.iter().any(|slot| slot.present().any(is_crash))) {
        return None;
    }
    let failure = if has_failed {
        "; it has failed and will not be retried"
    } else if service.is_stopped() {
        "; it is stopped"
    } else {
        ""
    };
    Some(format!("waiting until service {name} {condition} ({satisfied} of {tasks}{failure})"))
}
