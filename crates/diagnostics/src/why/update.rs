//! Explains what an update is waiting for.

use super::Explainer;
use super::format::format_duration;
use super::task::time_left;
use control::canary::{CanaryPhase, CanaryStatus};
use control::planning::dirty::is_up_to_date;
use control::planning::slot::{Slot, SlotTask, Slots};
use control::plural::pluralize;
use model::{TaskState, UpdateConfig, UpdateState};

/// Describes what the service's update or rollback is waiting for. Returns an empty string if there is no update, or if
/// it has completed.
pub(super) fn describe_wait(explainer: &Explainer<'_>, slots: &Slots) -> String {
    let service = explainer.service;
    if let Some(blocked) =
        explainer.blocked_reason.as_ref().filter(|_| service.revision_before_pending_change().is_some())
    {
        return format!("the update is {blocked}");
    }
    let Some(status) = service.current_update() else { return String::new() };
    if let Some(canary) = CanaryStatus::of(explainer.snapshot, service) {
        return describe_canary(explainer, &canary, &status.message);
    }
    let rollback = matches!(status.state, UpdateState::RollbackStarted | UpdateState::RollbackPaused);
    let operation = if rollback { "rollback" } else { "update" };
    match status.state {
        UpdateState::Completed | UpdateState::RollbackCompleted => return String::new(),
        // The status message already says why the update is paused.
        UpdateState::Paused | UpdateState::RollbackPaused => {
            return format!("{}; it resumes with the next update of the service", status.message);
        }
        UpdateState::Updating | UpdateState::RollbackStarted => {}
    }
    let config = if rollback { &service.spec.rollback } else { &service.spec.update };
    let config = config.clone().unwrap_or_default();
    let occupied: Vec<&Slot> = slots.values().filter(|s| s.is_occupied()).collect();
    let is_new = |s: &&&Slot| s.newest().is_some_and(|i| is_up_to_date(explainer.snapshot, service, &i.task));
    let new: Vec<&Slot> = occupied.iter().filter(is_new).copied().collect();
    let waiting: Vec<&Slot> = new.iter().copied().filter(|slot| is_pending(explainer, slot)).collect();
    let updated = new.len() - waiting.len();
    let progress = format!("{operation}: {updated} of {} updated", pluralize(occupied.len(), "task", "tasks"));
    let waits = describe_pending_task(explainer, &waiting)
        .or_else(|| describe_remaining_delay(explainer, &new, &config, new.len() < occupied.len()));
    match waits {
        Some(waits) => format!("{progress}; {waits}"),
        None => progress,
    }
}

fn describe_canary(explainer: &Explainer<'_>, canary: &CanaryStatus, message: &str) -> String {
    let (spec, policy) = (&explainer.service.spec, &canary.policy);
    let running = format!("{} of {} running", canary.running_canaries, pluralize(policy.count, "canary", "canaries"));
    let share = if spec.has_routes() { format!(", {}% of requests", policy.traffic_percent) } else { String::new() };
    let name = &spec.name;
    match canary.phase {
        CanaryPhase::Starting => format!("{message} ({running})"),
        CanaryPhase::Analyzing => format!("{message} ({running}{share})"),
        CanaryPhase::Waiting => format!(
            "{message} ({running}{share}); run `swarmlite service promote {name}` or \
             `swarmlite service rollback {name}`"
        ),
        CanaryPhase::Paused => format!("{message}; only the old tasks run until you update or roll back the service"),
    }
}

/// Returns true if the update is waiting for the slot's new task to run. The update stops waiting for a slot once a new
/// task has failed there.
fn is_pending(explainer: &Explainer<'_>, slot: &Slot) -> bool {
    let runs = slot.newest().is_some_and(|i| !i.is_wanted() || i.task.status.state == TaskState::Running);
    !runs && first_failed(explainer, slot).is_none()
}

/// Describes the first task that the update waits for.
fn describe_pending_task(explainer: &Explainer<'_>, waiting: &[&Slot]) -> Option<String> {
    let first = waiting.first()?.newest()?;
    let more = match waiting.len() - 1 {
        0 => String::new(),
        n => format!(" and {}", pluralize(n, "other", "others")),
    };
    let until = if first.task.desired < TaskState::Running { "start" } else { "run" };
    Some(format!(
        "waiting for {}{more} to {until} ({})",
        explainer.names.task_with_id(&first.task),
        first.task.status.state
    ))
}

/// When all new tasks are running, describes the remaining update delay or monitoring period.
fn describe_remaining_delay(
    explainer: &Explainer<'_>,
    new: &[&Slot],
    config: &UpdateConfig,
    more: bool,
) -> Option<String> {
    let monitor = config.monitor_period();
    let of_update = |s: &&&Slot| s.newest().is_some_and(|i| i.task.spec_version == explainer.service.spec_version);
    let since = |s: &&Slot| {
        let status = &first_failed(explainer, s).or_else(|| s.newest())?.task.status;
        status.running_at.or_else(|| status.state.is_terminal().then_some(status.at))
    };
    let last = new.iter().filter(of_update).filter_map(since).max()?;
    let (time, period) = if more && !config.delay.is_zero() {
        (time_left(explainer, last, config.delay), "of the update delay")
    } else {
        (time_left(explainer, last, monitor), "of the monitoring period of the last new task")
    };
    (!time.is_zero()).then(|| format!("{} left {period}", format_duration(time)))
}

/// Returns the update's first task that failed in the slot.
fn first_failed<'s>(explainer: &Explainer<'_>, slot: &'s Slot) -> Option<&'s SlotTask> {
    slot.present().find(|i| i.ended_on_its_own() && i.task.spec_version == explainer.service.spec_version)
}
