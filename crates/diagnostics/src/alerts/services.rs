//! The alert rules for services.
//!
//! Each rule returns a [`Condition`], a problem that becomes an alert once it has lasted for its `wait` time. Outages
//! are timed per replica slot, so that rolling updates do not raise alerts. An update can keep a service one replica
//! short for an hour, but each slot is empty only briefly.

use super::condition::{AlertKind, Condition, STARTUP_GRACE};
use control::eligibility::{Eligibility, counts_as_running, eligibility, is_unconfirmed};
use control::lost_tasks;
use control::orchestrator::restart::restart_delay;
use control::planning::slot::{self, Slot};
use control::volume_location::hold_on;
use model::{OperationKind, Service, Task, TaskCause, TaskState, Timestamp, UpdateState, limits};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

/// A slot is in a crash loop after this many consecutive failures. A few failures are normal while a stack starts.
const CRASH_LOOP_FAILURES: u32 = 5;
/// A slot is in a slow crash loop if this many of its long-running tasks crash within [`SLOW_CRASH_WINDOW`].
const SLOW_CRASHES: usize = 3;
const SLOW_CRASH_WINDOW: Duration = Duration::from_secs(30 * 60);
/// A task counts toward an [`exit_loop`] only if both its run time and its restart delay are within this limit. A task
/// that cycles more slowly is assumed to do periodic work.
const QUICK_EXIT: Duration = Duration::from_secs(10);
/// How long the alert for an automatic rollback lasts if the service is not deployed again.
pub(super) const ROLLBACK_ALERT_DURATION: Duration = Duration::from_secs(24 * 3600);

/// A slot without a stable running task.
struct SlotOutage<'a> {
    task: &'a Task,
    since: Timestamp,
    wait: Duration,
}

/// Returns true if the task runs on a live node, and is not merely between two crashes of a crash loop.
pub(crate) fn is_serving(snapshot: &Snapshot, service: &Service, task: &Task, now: Timestamp) -> bool {
    task.should_run()
        && counts_as_running(snapshot, task)
        && (task.failures < CRASH_LOOP_FAILURES || has_passed_probation(service, task, now))
}

/// Returns true if a running task has lasted so long that the earlier failures of its slot no longer count.
pub(crate) fn has_passed_probation(service: &Service, task: &Task, now: Timestamp) -> bool {
    let probation = limits::RESTART_BACKOFF_RESET_AFTER.max(restart_delay(service, task.failures));
    now.since(task.status.running_at.unwrap_or(task.status.at)) >= probation
}

/// Returns true if the slot should get a task when it has none.
pub(crate) fn is_expected(snapshot: &Snapshot, service: &Service, slot: &Slot) -> bool {
    slot.is_occupied()
        && slot.key.node().is_none_or(|id| eligibility(snapshot, id, &service.spec.task) == Eligibility::Eligible)
}

/// Returns true if the service has a route or a published port. Clients expect such a service to keep running.
pub(crate) fn is_server(service: &Service) -> bool {
    service.spec.has_routes() || service.spec.endpoint.as_ref().is_some_and(|e| !e.ports.is_empty())
}

/// Returns the condition of a service that runs fewer replicas than desired, or is crash-looping.
pub(crate) fn degraded(snapshot: &Snapshot, service: &Service, delay: Duration, now: Timestamp) -> Option<Condition> {
    let is_stable = |task: &Task| !service.is_canary(task) && is_serving(snapshot, service, task, now);
    let running = snapshot.tasks_of_service(&service.id).filter(|task| is_stable(task)).count() as u64;
    if service.spec.mode.is_job() || service.spec.replicas().is_some_and(|replicas| running >= replicas) {
        return None;
    }
    let slots = slot::load(snapshot, &service.id);
    let empty = slots.values().filter(|slot| !slot.present().any(|item| is_stable(&item.task)));
    let empty = empty.filter(|slot| is_expected(snapshot, service, slot));
    let outages: Vec<_> = empty.filter_map(|slot| outage(snapshot, service, slot, delay)).collect();
    let first = outages.iter().min_by_key(|outage| outage.since.plus(outage.wait))?;
    let (name, desired) = (&service.spec.name, service.spec.replicas().unwrap_or(running + outages.len() as u64));
    let crashes = if first.task.failures >= CRASH_LOOP_FAILURES { " is crash-looping and" } else { "" };
    Some(Condition {
        key: AlertKind::ServiceDegraded.key(name.as_str()),
        is_critical: running == 0,
        since: Some(first.since),
        wait: first.wait,
        summary: format!("service {name}{crashes} has {running}/{desired} replicas"),
        task: Some(first.task.id.clone()),
    })
}

/// Returns the condition of a service whose tasks keep crashing, but only after running for a while, as with a memory
/// leak. [`degraded`] misses this case, because each long run resets the count of consecutive failures.
pub(crate) fn slow_crash_loop(snapshot: &Snapshot, service: &Service, now: Timestamp) -> Option<Condition> {
    if service.spec.mode.is_job() {
        return None;
    }
    let mut by_slot: BTreeMap<_, Vec<&Task>> = BTreeMap::new();
    for task in snapshot.tasks_of_service(&service.id) {
        let status = &task.status;
        if status.state == TaskState::Failed
            && status.cause != Some(TaskCause::Interrupted)
            && now.since(status.at) < SLOW_CRASH_WINDOW
            && status.running_at.is_some_and(|at| status.at.since(at) >= limits::RESTART_BACKOFF_RESET_AFTER)
            && task.spec.is_equivalent_ignoring_auth(&service.spec.task)
        {
            by_slot.entry(task.slot_key()).or_default().push(task);
        }
    }
    // Starting an alert takes `SLOW_CRASHES` crashes. With one crash fewer, return a condition with an infinite wait.
    // It starts no new alert, but keeps an existing alert from resolving between two crashes.
    let crashes = by_slot.into_values().max_by_key(Vec::len).filter(|crashes| crashes.len() + 1 >= SLOW_CRASHES)?;
    let wait = if crashes.len() >= SLOW_CRASHES { Duration::ZERO } else { Duration::MAX };
    let (name, count, minutes) = (service.spec.name.as_str(), crashes.len(), SLOW_CRASH_WINDOW.as_secs() / 60);
    let summary = format!("a replica of service {name} crashed {count} times in {minutes} minutes");
    Some(Condition {
        since: crashes.iter().map(|task| task.status.at).min(),
        task: crashes.iter().max_by_key(|task| task.status.at).map(|task| task.id.clone()),
        ..Condition::new(AlertKind::ServiceDegraded.key(name), summary, wait)
    })
}

/// Returns the condition of a service whose tasks keep exiting with status 0 as soon as they start. A typical cause is
/// a server that forks into the background.
pub(crate) fn exit_loop(snapshot: &Snapshot, service: &Service, delay: Duration, now: Timestamp) -> Option<Condition> {
    let is_brief = |task: &Task, until: Timestamp| task.status.running_at.is_none_or(|at| until.since(at) < QUICK_EXIT);
    let is_quick_exit = |task: &Task| task.status.state == TaskState::Complete && is_brief(task, task.status.at);
    let tasks = || snapshot.tasks_of_service(&service.id);
    if service.spec.mode.is_job() || restart_delay(service, 0) > QUICK_EXIT || !tasks().any(|t| is_quick_exit(t)) {
        return None;
    }
    let is_looping = |slot: &Slot| {
        let [.., first, second, newest] = regular_tasks(service, slot)[..] else { return false };
        newest.should_run()
            && is_brief(newest, now)
            && [first, second]
                .into_iter()
                .all(|task| is_quick_exit(task) && task.spec.is_equivalent_ignoring_auth(&newest.spec))
    };
    let name = service.spec.name.as_str();
    let summary = format!("service {name} keeps exiting with status 0; check that its command stays in the foreground");
    slot::load(snapshot, &service.id).values().any(is_looping).then(|| Condition {
        is_critical: !tasks().any(|task| task.is_active() && !is_brief(task, now)),
        ..Condition::new(AlertKind::ServiceDegraded.key(name), summary, delay)
    })
}

/// Returns the tasks of a slot except canaries, oldest first.
fn regular_tasks<'a>(service: &Service, slot: &'a Slot) -> Vec<&'a Task> {
    slot.present().map(|item| &*item.task).filter(|task| !service.is_canary(task)).collect()
}

/// For a slot without a stable task, returns when the outage began and how long it may last before an alert fires.
/// Returns `None` if the slot is empty on purpose.
fn outage<'a>(snapshot: &Snapshot, service: &Service, slot: &'a Slot, delay: Duration) -> Option<SlotOutage<'a>> {
    let tasks = regular_tasks(service, slot);
    let task = *tasks.last()?;
    let last_run = tasks.iter().rposition(|task| task.status.running_at.is_some());
    let stopped_at = last_run.map(|at| tasks[at].meta.updated_at);
    let replaced_at = tasks.get(last_run.map_or(0, |at| at + 1)).map(|next| next.meta.created_at);
    // A task that exits with status 0 has either finished its work, or uses its restart delay to run periodically.
    let follows_success = tasks.iter().rev().nth(1).is_some_and(|before| before.status.state == TaskState::Complete);
    let hold = hold_on(snapshot, task).map(|(_, operation)| &operation.kind);
    let is_done =
        task.status.state == TaskState::Complete || (follows_success && task.is_active() && task.node_id.is_some());
    if (is_done && !is_server(service)) || matches!(hold, Some(OperationKind::Backup(_))) {
        return None;
    }
    let is_starting = task.node_id.is_some() || hold.is_some() || service.progress.waits.is_some();
    let wait = match task.failures {
        // After a restore, the node soon confirms the task or is marked down. Until then, no outage is known.
        _ if task.status.state == TaskState::Running
            && is_unconfirmed(task.node_id.as_ref().and_then(|id| snapshot.node(id))) =>
        {
            Duration::MAX
        }
        // The slot was crash-looping, but its task is now running and may have recovered. An infinite wait keeps an
        // existing alert firing without starting a new alert.
        CRASH_LOOP_FAILURES.. if task.status.state == TaskState::Running => Duration::MAX,
        CRASH_LOOP_FAILURES.. => Duration::ZERO,
        // An error before the start means that the task is blocked, for example by a missing volume.
        0 if task.status.state == TaskState::Preparing
            && !task.required_volumes.is_empty()
            && !task.status.err.is_empty() =>
        {
            delay
        }
        0 if task.is_held_back() && lost_tasks::obstacle(snapshot, task).is_some() => delay,
        0 if task.is_active() && is_starting => STARTUP_GRACE.max(delay),
        _ => delay,
    };
    Some(SlotOutage { task, since: stopped_at.max(replaced_at)?, wait })
}

/// Returns the condition of a service whose update cannot be promoted, because a canary does not start.
pub(super) fn stalled_canary(snapshot: &Snapshot, service: &Service, now: Timestamp) -> Option<Condition> {
    let canaries = service.active_canary()?.tasks.iter().filter_map(|id| snapshot.task(id));
    let mut starting = canaries.filter(|task| task.status.state < TaskState::Running);
    let task = starting.find(|task| now.since(task.meta.created_at) >= STARTUP_GRACE)?;
    let (name, minutes) = (service.spec.name.as_str(), STARTUP_GRACE.as_secs() / 60);
    let summary = format!("a canary of service {name} has not started within {minutes} minutes");
    Some(Condition {
        since: Some(task.meta.created_at),
        task: Some(task.id.clone()),
        ..Condition::new(AlertKind::UpdateFailed.key(name), summary, Duration::ZERO)
    })
}

/// Returns the condition of a service whose update paused or was rolled back automatically.
pub(super) fn failed_update(service: &Service, now: Timestamp) -> Option<Condition> {
    let update = service.current_update()?;
    let reason = match update.state {
        UpdateState::Paused | UpdateState::RollbackPaused => &update.message,
        UpdateState::RollbackStarted | UpdateState::RollbackCompleted
            if now.since(update.started_at) < ROLLBACK_ALERT_DURATION =>
        {
            service.progress.rollback_reason.as_ref()?
        }
        _ => return None,
    };
    let name = service.spec.name.as_str();
    Some(Condition {
        is_critical: update.state == UpdateState::RollbackPaused,
        since: Some(update.started_at),
        ..Condition::new(AlertKind::UpdateFailed.key(name), format!("service {name}: {reason}"), Duration::ZERO)
    })
}
