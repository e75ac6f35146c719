//! The updater: replaces outdated tasks, a few at a time. It derives its progress from the tasks, and stores only the
//! outcome (paused, completed or rolled back) in the service's update status.
//!
//! The updater works on slots. A slot is one replica of the service, with its current task and its earlier tasks.

use crate::canary::lifecycle;
use crate::orchestrator::restart::{may_restart, restart_delay};
use crate::orchestrator::{data_versions, failover, paused_update, rebalance, standby};
use crate::planning::context::ServiceContext;
use crate::planning::order::{effective_config, replacement_order};
use crate::planning::slot::{RestartState, Slot, SlotTask, Slots, StopMode};
use crate::revision::{begin_rollback, with_spec};
use crate::setup_service::has_finished;
use model::{
    DependencyId, FailureAction, HostAccess, NetworkId, Service, ServiceSpec, SlotKey, TaskId, TaskState, Timestamp,
    UpdateConfig, UpdateOrder, UpdateState, limits,
};
use std::time::Duration;
use store::Snapshot;

/// The progress of an update, derived from the tasks.
struct UpdateProgress {
    /// The slots that the update has not reached yet. Those with a running old task come last.
    outdated: Vec<SlotKey>,
    /// The number of updated slots whose new task is not running yet or whose update delay has not passed.
    busy: usize,
    /// The number of slots that are retrying a failed replacement with a standby (a task that is prepared before the
    /// old task stops). A retry stops an old task, so it counts toward the parallelism limit. The update can complete
    /// while retries are in progress.
    retrying: usize,
    /// The slots that are due for another attempt: the replacement failed, the old task is still running, and the
    /// restart delay has passed.
    due_for_retry: Vec<SlotKey>,
    /// The number of slots that the update affects.
    slots: usize,
    /// The tasks that failed during their monitoring period, at most one per slot.
    failed: Vec<TaskId>,
    /// Whether the monitoring period of all updated tasks has ended.
    monitoring_done: bool,
}

/// How long new tasks are monitored for failure.
#[derive(Debug, Clone, Copy)]
struct MonitorPeriod {
    /// The period for each task, from when it starts running.
    each: Duration,
    /// The start time of the update's last new task, and the period that replaces `each` from that time on. `None`
    /// until that task has started. As in Docker, this period is extended, if necessary, to exceed the update delay. A
    /// failure during the delay after the last task is then still noticed.
    last: Option<(Timestamp, Duration)>,
}

/// Advances the update by one step. Returns the modified service if its update status changed or it was rolled back.
pub(crate) fn advance(context: &mut ServiceContext<'_>, slots: &mut Slots) -> Option<Service> {
    let service = context.service;
    let changed = replace_next(context, slots);
    standby::advance(context, slots, changed.as_ref().unwrap_or(service));
    changed
}

/// Evaluates the update's failures, and creates replacements for as many outdated tasks as its parallelism allows.
fn replace_next(context: &mut ServiceContext<'_>, slots: &mut Slots) -> Option<Service> {
    finish_start_first(context, slots);
    let service = context.service;
    let status = service.current_update();
    let state = status.map(|u| u.state);
    let any_outdated = slots.values().any(|s| is_outdated(context, s) && context.accepts_tasks(&s.key));
    match state {
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => return None,
        // A change that needs no new tasks has cleared the status, but the earlier update is still waiting.
        None if slots.values().any(|slot| is_waiting(context, slot)) => {}
        None | Some(UpdateState::Completed | UpdateState::RollbackCompleted) if !any_outdated => return None,
        _ => {}
    }
    let config = effective_config(service);
    let progress = measure_progress(context, slots, &config);
    let retries = service.progress.rollout.as_ref().is_some_and(|rollout| rollout.retries);
    if !progress.failed.is_empty()
        && !retries
        && state.is_some_and(UpdateState::is_in_progress)
        && exceeds_failure_ratio(&progress, &config)
    {
        match config.failure_action {
            FailureAction::Pause => return Some(paused(context, &progress.failed[0])),
            FailureAction::Rollback if rolling_back(service) => return Some(paused(context, &progress.failed[0])),
            FailureAction::Rollback => {
                let failed = &progress.failed[0];
                let message = format!("update rolled back due to failure or early termination of task {failed}");
                let rolled_back = roll_back(context.snapshot, service, message, context.now);
                return Some(rolled_back.unwrap_or_else(|| paused(context, &progress.failed[0])));
            }
            FailureAction::Continue => {}
        }
    }
    let is_unlimited = config.parallelism == 0 || context.bugs.ignore_parallelism.is_on();
    let width = if is_unlimited { usize::MAX } else { usize::try_from(config.parallelism).unwrap_or(usize::MAX) };
    if withdraw_surplus(context, slots, width) {
        // The next tasks of these slots need new IDs, which are derived from the version of the service object.
        return Some(service.clone());
    }
    let free = width.saturating_sub(progress.busy + progress.retrying).min(context.slot_budget);
    let has_standbys = free > 0 && standby::is_supported(context);
    // While a deployment retries a failed task, the other slots keep the version that works.
    let is_halted = retries && slots.values().any(|slot| is_failing(context, slot, &config));
    let outdated = progress.outdated.iter().filter(|_| !is_halted);
    // Retries come last. Otherwise, slots that keep failing would use up the parallelism and block all other slots.
    for key in outdated.chain(&progress.due_for_retry).take(free) {
        if let Some(slot) = slots.get_mut(key) {
            replace(context, slot, has_standbys);
        }
    }
    // As in Docker, an update is complete once every slot has been tried. From then on, the restart policy handles any
    // failed tasks that the update tolerated.
    let done = progress.outdated.is_empty()
        && progress.busy == 0
        && progress.monitoring_done
        && !awaits_first_start(context, slots);
    let in_progress = state.is_some_and(UpdateState::is_in_progress);
    match state {
        Some(_) if in_progress => done.then(|| complete(context, slots)),
        Some(_) if progress.outdated.is_empty() => None,
        _ => Some(with_status(context, UpdateState::Updating, "update in progress".into())),
    }
}

/// Returns true if a task of this update has failed in the slot, and no later one has finished its work or lasted for
/// the monitoring period.
fn is_failing(context: &mut ServiceContext<'_>, slot: &Slot, config: &UpdateConfig) -> bool {
    let has_crashed = |i: &SlotTask| has_failed(context.service, i) && i.task.status.state != TaskState::Complete;
    if !slot.is_occupied() || !context.accepts_tasks(&slot.key) || !slot.present().any(has_crashed) {
        return false;
    }
    let Some(new) = slot.newest().filter(|i| !i.is_dirty(context)) else { return true };
    let has_lasted =
        new.task.status.state == TaskState::Running && context.has_elapsed(new.since(), config.monitor_period());
    !has_lasted && !has_finished(context.service, &new.task)
}

/// Returns true if the slot's old task is running, and its first replacement has no node yet.
fn is_waiting(context: &ServiceContext<'_>, slot: &Slot) -> bool {
    slot.newest().is_some_and(|i| i.is_unplaced() && !i.is_dirty(context))
        && slot.present().any(|i| i.is_wanted() && i.task.status.state == TaskState::Running && i.is_dirty(context))
        && failures(context, slot) == 0
}

/// Deletes the waiting replacements that exceed the parallelism, and returns true if there were any. A slot gets one
/// out of turn if its old version restarts during the wait. All of them would otherwise take over at the same time.
fn withdraw_surplus(context: &ServiceContext<'_>, slots: &mut Slots, width: usize) -> bool {
    let mut any = false;
    for slot in slots.values_mut().filter(|slot| is_waiting(context, slot) && slot.departing().is_none()).skip(width) {
        slot.present_mut().filter(|i| i.is_unplaced()).for_each(SlotTask::remove);
        any = true;
    }
    any
}

/// Returns true if the update must wait for a new task that replaced an unassigned task (one without a node).
///
/// An unassigned task is deleted when it is replaced. Its slot then has no outdated task, so [`is_in_update`] ignores
/// the slot. The user still expects the update to wait until the replacement starts.
///
/// The wait times out if the replacement cannot be scheduled. Without the timeout, the update could stay in progress
/// forever, which would block rebalancing and the rollout of new secret and config data.
fn awaits_first_start(context: &mut ServiceContext<'_>, slots: &Slots) -> bool {
    let Some(since) = context.service.current_update().map(|u| u.started_at) else { return false };
    let mut any = false;
    for slot in slots.values().filter(|s| s.present().count() == 1) {
        let Some(SlotTask { task, .. }) = slot.newest().filter(|i| i.is_wanted() && !i.is_dirty(context)) else {
            continue;
        };
        let began = task.status.running_at.is_some() || task.status.state >= TaskState::Running;
        if context.accepts_tasks(&slot.key) && !began && task.meta.created_at >= since {
            any |=
                task.node_id.is_some() || !context.has_elapsed(task.meta.created_at, limits::UPDATE_SCHEDULING_TIMEOUT);
        }
    }
    any
}

fn rolling_back(service: &Service) -> bool {
    service.current_update().is_some_and(|u| u.state == UpdateState::RollbackStarted)
}

/// Returns true if the slot's newest task does not match the service's spec.
fn is_outdated(context: &ServiceContext<'_>, slot: &Slot) -> bool {
    slot.is_occupied() && slot.newest().is_some_and(|i| i.is_dirty(context))
}

/// Returns true if the slot still has an outdated task that has not been told to stop, even if a replacement exists.
pub(crate) fn keeps_old(context: &ServiceContext<'_>, slot: &Slot) -> bool {
    slot.present().any(|i| i.is_wanted() && i.is_dirty(context))
}

fn measure_progress(context: &mut ServiceContext<'_>, slots: &Slots, config: &UpdateConfig) -> UpdateProgress {
    let service = context.service;
    let monitor = monitor_period(context, slots, config);
    let (outdated, failed) = (Vec::new(), Vec::new());
    let mut progress = UpdateProgress {
        outdated,
        busy: 0,
        retrying: 0,
        due_for_retry: Vec::new(),
        slots: 0,
        failed,
        monitoring_done: true,
    };
    let mut running_outdated = Vec::new();
    for slot in slots.values() {
        let Some(newest) = slot.newest().filter(|_| is_in_update(context, slot)) else { continue };
        progress.slots += 1;
        let failed = failure(service, slot, monitor, newest.is_dirty(context));
        progress.failed.extend(failed.map(|i| i.task.id.clone()));
        if newest.is_dirty(context) {
            let Some(failed) = failed else {
                let runs = newest.is_wanted() && newest.task.status.state == TaskState::Running;
                if runs { &mut running_outdated } else { &mut progress.outdated }.push(slot.key.clone());
                continue;
            };
            let retry_delay = restart_delay(service, failures(context, slot));
            // Check both delays without short-circuiting. Each check schedules a wake-up for the end of its delay.
            match (
                has_delay_elapsed(context, slot, newest, config.delay),
                context.has_elapsed(failed.task.status.at, retry_delay),
            ) {
                (false, _) => progress.busy += 1,
                (true, false) => {}
                (true, true) => progress.due_for_retry.push(slot.key.clone()),
            }
            continue;
        }
        // As in Docker, the restart policy handles a failure that the update tolerates or that occurs after the
        // monitoring period. The update does not wait for the restarted task.
        let is_final = !newest.is_wanted() && !may_restart(service, slot, newest);
        if is_final || failures(context, slot) > 0 {
            let failed = |i: &SlotTask| has_failed(service, i);
            if has_delay_elapsed(context, slot, newest, config.delay) {
                progress.retrying += usize::from(standby::is_taking_over(context, slot, failed));
            } else {
                progress.busy += 1;
            }
            continue;
        }
        let since = newest.since();
        if newest.task.status.state != TaskState::Running || !context.has_elapsed(since, config.delay) {
            progress.busy += 1;
        } else if !context.has_elapsed(since, monitor.last.map_or(monitor.each, |(_, longer)| longer)) {
            progress.monitoring_done = false;
        }
    }
    progress.outdated.append(&mut running_outdated);
    progress
}

/// Returns true if the slot's update delay has passed. The delay begins when the slot's first new task starts running
/// or fails to start. Later restarts do not begin a new delay.
fn has_delay_elapsed(context: &mut ServiceContext<'_>, slot: &Slot, newest: &SlotTask, delay: Duration) -> bool {
    let first = slot.present().find(|i| has_failed(context.service, i));
    context.has_elapsed(first.unwrap_or(newest).since(), delay)
}

/// Returns true if the slot is part of the update: it has had an outdated task, and it either accepts a new task or
/// already has one. A slot with a new task stays in the update even if its node is paused afterward.
fn is_in_update(context: &ServiceContext<'_>, slot: &Slot) -> bool {
    let in_progress = || slot.newest().is_some_and(|i| i.is_wanted() && !i.is_dirty(context));
    let dirty = slot.is_occupied() && slot.present().any(|i| i.is_dirty(context));
    dirty && (context.accepts_tasks(&slot.key) || in_progress())
}

fn monitor_period(context: &ServiceContext<'_>, slots: &Slots, config: &UpdateConfig) -> MonitorPeriod {
    let each = config.monitor_period();
    let longer = if config.delay >= each { config.delay + limits::UPDATE_MONITOR_BEYOND_DELAY } else { each };
    let is_new = |i: &&SlotTask| i.task.spec_version == context.service.spec_version;
    let began = |slot: &Slot| {
        let began = |i: &&SlotTask| i.task.status.running_at.is_some() || i.task.status.state.is_terminal();
        slot.present().filter(is_new).filter(began).map(SlotTask::since).min()
    };
    let mut last = Some(Timestamp::default());
    for slot in slots.values().filter(|s| is_in_update(context, s)) {
        last = last.and_then(|at| Some(began(slot)?.max(at)));
    }
    MonitorPeriod { each, last: last.map(|at| (at, longer)) }
}

/// Returns the slot's most recent task that belongs to this update and failed while it was monitored.
///
/// If the slot's first new task survived its monitoring period, later failures are ordinary restarts and are ignored.
/// The exception is a slot whose old task is still running: there, each replacement is another attempt to update the
/// slot, so its failure can still count, and so does an exit with 0.
fn failure<'a>(
    service: &Service,
    slot: &'a Slot,
    monitor: MonitorPeriod,
    old_is_running: bool,
) -> Option<&'a SlotTask> {
    let failed = |i: &&SlotTask| if old_is_running { has_ended(service, i) } else { has_failed(service, i) };
    slot.present().find(failed).filter(|first| old_is_running || ended_while_monitored(first, monitor))?;
    slot.present().rev().filter(failed).find(|i| ended_while_monitored(i, monitor))
}

fn has_failed(service: &Service, item: &SlotTask) -> bool {
    has_ended(service, item) && !has_finished(service, &item.task)
}

/// Returns true if a task of this update has ended on its own, unless it may have died with its node.
fn has_ended(service: &Service, item: &SlotTask) -> bool {
    let is_new = item.task.spec_version == service.spec_version;
    is_new && item.ended_on_its_own() && !failover::may_have_been_kept_dead(&item.task)
}

/// Returns true if an ended task never ran, or ended within its monitoring period.
fn ended_while_monitored(item: &SlotTask, monitor: MonitorPeriod) -> bool {
    let status = &item.task.status;
    let soon = |ran: Timestamp| {
        let age = status.at.since(ran);
        age <= monitor.each || monitor.last.is_some_and(|(began, longer)| status.at >= began && age <= longer)
    };
    status.running_at.is_none_or(soon)
}

/// Returns the number of this update's tasks that have failed in the slot.
fn failures(context: &ServiceContext<'_>, slot: &Slot) -> u32 {
    u32::try_from(slot.present().filter(|i| has_failed(context.service, i)).count()).unwrap_or(u32::MAX)
}

fn exceeds_failure_ratio(progress: &UpdateProgress, config: &UpdateConfig) -> bool {
    progress.failed.len() as u128 * 1_000_000 > progress.slots as u128 * u128::from(config.max_failure_ratio_ppm)
}

/// Adds the slot's new task and stops the old ones. One running task is kept until the new one is running (start-first)
/// or, with `has_standbys`, ready (stop-first).
fn replace(context: &ServiceContext<'_>, slot: &mut Slot, has_standbys: bool) {
    let running = |i: &SlotTask| i.is_wanted() && i.task.status.state == TaskState::Running;
    let order = slot.present().find(|i| running(i)).map(|old| replacement_order(context.service, &old.task));
    let starts_first = order == Some(UpdateOrder::StartFirst);
    let (keep, mut kept) = (starts_first || has_standbys, false);
    for item in slot.present_mut().filter(|i| i.is_wanted()) {
        if keep && !kept && running(item) {
            kept = true;
        } else {
            item.stop(StopMode::Shutdown);
        }
    }
    let failures = failures(context, slot);
    slot.add(context, RestartState { failures, ..RestartState::default() });
    if starts_first && let Some(new) = slot.items.last_mut() {
        new.edit().desired = TaskState::Running;
    }
}

/// Stops the old task once the new one runs, for start-first updates, drains and rebalancing. A slot never has more
/// than two active tasks.
pub(crate) fn finish_start_first(context: &ServiceContext<'_>, slots: &mut Slots) {
    for slot in slots.values_mut() {
        let wanted = slot.present().filter(|i| i.is_wanted()).count();
        if wanted < 2 {
            continue;
        }
        let newest = rebalance::task_to_keep(context.service, slot);
        let newest_is_good = newest.is_some_and(|i| i.task.status.state == TaskState::Running);
        let newest = newest.map(|i| i.task.id.clone());
        // While an update is paused, a drain moves the old version.
        let is_moved = slot.departing().is_some_and(|old| {
            paused_update::is_paused(context.service)
                && slot.newest().is_some_and(|new| new.task.spec_version == old.task.spec_version)
        });
        let outdated = is_outdated(context, slot) && !is_moved;
        for item in slot.present_mut().filter(|i| i.is_wanted()) {
            let is_newest = Some(&item.task.id) == newest.as_ref();
            // If the new task is running, stop the old one. If the new task became outdated before it started, stop it
            // instead.
            if newest_is_good && !is_newest || !newest_is_good && outdated && is_newest {
                item.stop(StopMode::Shutdown);
            }
        }
        slot.sort();
    }
}

fn with_status(context: &ServiceContext<'_>, state: UpdateState, message: String) -> Service {
    let mut service = context.service.clone();
    lifecycle::set_status(&mut service, state, message, context.now);
    service
}

fn complete(context: &ServiceContext<'_>, slots: &Slots) -> Service {
    let (state, message) = if rolling_back(context.service) {
        (UpdateState::RollbackCompleted, "rollback completed")
    } else {
        (UpdateState::Completed, "update completed")
    };
    // Count only the slots that are part of the update. A global service also keeps its old task on a node that accepts
    // no new tasks, such as a paused node, but no replacement failed there.
    let tolerated = slots.values().filter(|s| is_in_update(context, s) && keeps_old(context, s)).count();
    let message = match tolerated {
        0 => message.to_owned(),
        1 => format!("{message}, but for 1 task the replacement failed and the old task is still running"),
        n => format!("{message}, but for {n} tasks the replacements failed and the old tasks are still running"),
    };
    // A rollback of canaries completes almost immediately. Repeat its reason in the final message, so that the user can
    // still see it.
    let canary_failure = lifecycle::rollback_reason(context.service);
    let message = match canary_failure {
        Some(reason) => format!("{message}; {}{reason}", lifecycle::FAILED),
        None => message,
    };
    let mut service = with_status(context, state, message);
    if let Some(status) = &mut service.update_status {
        status.completed_at = Some(context.now);
        status.details.canary_failure = canary_failure.map(str::to_owned);
        status.details.old_tasks_kept = tolerated > 0;
    }
    service
}

fn paused(context: &ServiceContext<'_>, failed: &TaskId) -> Service {
    let (state, operation) = if rolling_back(context.service) {
        (UpdateState::RollbackPaused, "rollback")
    } else {
        (UpdateState::Paused, "update")
    };
    with_status(context, state, format!("{operation} paused due to failure or early termination of task {failed}"))
}

/// Returns the service rolled back to its previous spec. Returns `None` if there is no previous spec, if it references
/// a removed secret, config or network, or if the cluster's policy no longer allows its host access.
pub(crate) fn roll_back(snapshot: &Snapshot, service: &Service, message: String, now: Timestamp) -> Option<Service> {
    roll_back_to(snapshot, service, service.previous_spec.clone()?, message, now)
}

/// Like [`roll_back`], to any earlier spec.
pub(crate) fn roll_back_to(
    snapshot: &Snapshot,
    service: &Service,
    mut previous: ServiceSpec,
    message: String,
    now: Timestamp,
) -> Option<Service> {
    let is_gone = |of: &DependencyId| snapshot.get(&of.into()).is_none();
    let has_network = |id: &NetworkId| snapshot.network(id).is_some();
    if previous.task.dependencies().any(|of| is_gone(&of)) || !previous.task.swarm_networks().all(has_network) {
        return None;
    }
    // The cluster's policy may have changed since that spec was accepted.
    if let Some(requested) = previous.task.container().map(|c| &c.host_access).filter(|h| **h != HostAccess::default())
    {
        snapshot.cluster()?.spec.policy.host.check(requested).ok()?;
    }
    data_versions::replace_pruned_versions(snapshot, &mut previous);
    let mut rolled_back = with_spec(service, previous);
    if service.spec.task.payloads().eq(rolled_back.spec.task.payloads()) {
        // Clear the previous spec only if both specs use the same secret and config data. Otherwise it is kept as a
        // record of the rolled-back data versions, so that they are not rolled out again.
        rolled_back.previous_spec = None;
    }
    lifecycle::on_rollback(service, &mut rolled_back);
    begin_rollback(&mut rolled_back, Some(message), now);
    Some(rolled_back)
}
