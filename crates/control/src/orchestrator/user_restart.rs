//! Restarts the replicas of a service on a user's request: one at a time, and after the dependencies that restart too.
//!
//! Each task stops before its successor starts, so that the node can resume its container. The successors have the
//! service's current spec, which may have new files, and the updater pauses meanwhile.

use crate::orchestrator::stop_order::depends_on;
use crate::planning::context::ServiceContext;
use crate::planning::slot::{RestartState, Slot, Slots, StopMode};
use model::{Service, StopReason, TaskState};
use std::time::Duration;

/// How often a service looks whether its dependencies have restarted. They do not trigger its pass.
const DEPENDENCY_INTERVAL: Duration = Duration::from_millis(100);

/// Restarts the next slot if it is due. Returns the service without the request once that has ended.
pub(crate) fn advance(context: &mut ServiceContext<'_>, slots: &mut Slots) -> Option<Service> {
    let service = context.service;
    let request = service.progress.restart.as_ref()?;
    let newest = |slot: &Slot| slot.newest().map(|item| item.task.clone());
    let occupied = slots.values_mut().filter(|slot| slot.is_occupied() && context.accepts_tasks(&slot.key));
    let (pending, restarted): (Vec<&mut Slot>, Vec<&mut Slot>) =
        occupied.partition(|slot| newest(slot).is_some_and(|task| request.tasks.contains(&task.id)));
    let successors = Vec::from_iter(restarted.iter().filter_map(|slot| newest(slot)));

    // After a failure, the remaining replicas keep serving.
    let has_failed = successors.iter().any(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected));
    let is_starting = successors.iter().any(|task| task.is_active() && task.status.state < TaskState::Running);
    if has_failed || pending.is_empty() && !is_starting {
        let mut ended = service.clone();
        ended.progress.restart = None;
        return Some(ended);
    }
    if is_starting || context.stored_service().progress.waits.is_some() || awaits_dependency(context) {
        return None;
    }

    // A replica that cannot run comes last, because it would hold up the others.
    let runs = |slot: &Slot| newest(slot).is_some_and(|task| task.status.state == TaskState::Running);
    let slot = pending.into_iter().min_by_key(|slot| !runs(slot))?;
    for item in slot.present_mut().filter(|item| item.is_wanted()) {
        // The cause of a task that has ended stays.
        let mode = if item.task.is_active() { StopMode::Because(StopReason::Restart) } else { StopMode::Shutdown };
        item.stop_within(mode, request.timeout);
    }
    slot.add(context, RestartState::default());
    None
}

fn awaits_dependency(context: &mut ServiceContext<'_>) -> bool {
    let (snapshot, spec) = (context.snapshot, &context.service.spec);
    let mut dependencies = spec.after.keys().filter_map(|name| snapshot.service_named(name));
    let waits = dependencies.any(|other| other.progress.restart.is_some() && !depends_on(snapshot, other, &spec.name));
    context.wakes.extend(waits.then(|| context.now.plus(DEPENDENCY_INTERVAL)));
    waits
}
