//! Stopped services. Each task is replaced by one that is assigned to a node and prepared, but held back.
//!
//! The slots therefore keep their nodes, reservations, host ports and volumes by the same rules as during a restart
//! delay, and follow drains and volume operations. The spec stays as it is. Updates, rebalancing, schedules and
//! autoscaling pause. A changed spec replaces the held tasks, so that only the new version starts.

use crate::canary::lifecycle;
use crate::orchestrator::{depends_on, paused_update, stop_order};
use crate::planning::context::ServiceContext;
use crate::planning::slot::{SlotTask, Slots, StopMode};
use model::{Service, StopReason, TaskState, UpdateState};
use store::Snapshot;

/// Stops the tasks that run although the service is stopped, and the held tasks that are outdated.
pub(crate) fn suspend(context: &mut ServiceContext<'_>, slots: &mut Slots) {
    let service = context.service;
    let Some(stop) = &service.progress.stop else { return };
    let runs = |item: &SlotTask| item.task.is_active() && !item.task.is_held_back();
    let stops_running = service.is_stopped()
        && slots.values().any(|slot| slot.present().any(runs))
        && !stop_order::awaits_dependents(context);
    // The run of a job and a paused update keep their specs.
    let follows_spec = !service.spec.mode.is_job() && !paused_update::is_paused(service);
    for slot in slots.values_mut() {
        let may_update = follows_spec && context.accepts_tasks(&slot.key);
        for item in slot.present_mut().filter(|item| item.task.is_active()) {
            if if runs(item) { stops_running } else { may_update && item.is_dirty(context) } {
                item.stop_within(StopMode::Because(StopReason::ServiceStopped), stop.timeout);
            }
        }
    }
}

/// Describes the dependency that the start of a service waits for. One that was removed or stays stopped does not count.
pub fn awaited_dependency(snapshot: &Snapshot, service: &Service) -> Option<String> {
    // A change that waited before the stop goes on waiting, while the earlier version starts.
    if !service.starts_after_dependencies() || service.progress.waits.is_some() {
        return None;
    }
    let has_run = service.progress.stop.as_ref().is_some_and(|stop| stop.spec_version == service.spec_version)
        && snapshot.tasks_of_service(&service.id).any(|task| task.status.running_at.is_some());
    service.spec.after.iter().find_map(|(name, until)| {
        let dependency = snapshot.service_named(name).filter(|dependency| !dependency.is_stopped())?;
        if dependency.starts_after_dependencies() {
            return Some(format!("waiting for service {name} to start"));
        }
        // A version that ran before the stop does not wait for a failed job or an unfinished update.
        let mut tasks = snapshot.tasks_of_service(&dependency.id);
        let is_up =
            dependency.spec.mode.is_job() || tasks.any(|t| t.should_run() && t.status.state == TaskState::Running);
        depends_on::check_dependency(snapshot, service, name, *until).filter(|_| !(has_run && is_up))
    })
}

/// Returns the service without its stop, if its tasks may start now.
pub(crate) fn release(context: &ServiceContext<'_>, slots: &Slots) -> Option<Service> {
    let (snapshot, service) = (context.snapshot, context.service);
    let stop = service.progress.stop.as_ref().filter(|stop| stop.start.is_some())?;
    if awaited_dependency(snapshot, snapshot.service(&service.id)?).is_some() {
        return None;
    }
    let mut started = service.clone();
    started.progress.stop = None;
    if let Some(schedule) = &mut started.progress.cron {
        schedule.considered_until = schedule.considered_until.max(context.now);
    }
    // The updater monitors a version that arrived during the stop, and applies the failure action.
    let is_new_version = stop.spec_version != service.spec_version
        && slots.values().any(|slot| slot.present().any(|item| item.is_dirty(context)));
    if is_new_version && service.current_update().is_none() && !service.spec.mode.is_job() {
        lifecycle::set_status(&mut started, UpdateState::Updating, "update in progress".into(), context.now);
    }
    Some(started)
}
