//! The restart supervisor: replaces tasks that ended or lost their node, and starts replacements once they may run.

use crate::eligibility::{Eligibility, down_since, eligibility, is_down};
use crate::lost_tasks::awaited_node;
use crate::orchestrator::stop_order::shutdown_delay;
use crate::orchestrator::{enforce, failover, paused_update, stop_order};
use crate::planning::context::ServiceContext;
use crate::planning::placement_rule::PlacementRule;
use crate::planning::slot::{RestartState, Slot, SlotTask, Slots, StopMode};
use crate::setup_service::has_finished;
use crate::volume_location::hold_on;
use crate::volumes::awaits_move;
use model::{
    Availability, Concurrency, NodeId, RestartCondition, Service, SlotKey, StopReason, Task, TaskState, Timestamp,
    limits,
};
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// The maximum expected clock skew between nodes.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);
/// How often to recheck a task that stays on a drained node until its volumes have moved. The move can become
/// impossible, for example when other tasks fill the remaining nodes. Such a change does not trigger a reconcile pass
/// for the task's service, so polling is needed.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Replaces ended tasks after the restart delay. Tasks that must leave their node or stop for a volume operation are
/// replaced immediately.
pub(crate) fn replace(context: &mut ServiceContext<'_>, slots: &mut Slots) {
    for slot in slots.values_mut().filter(|s| s.is_occupied()) {
        retire(context, slot);
        // In a start-first update the old task keeps running, and the updater decides whether to create another
        // replacement.
        if slot.is_wanted() {
            slot.sort();
            continue;
        }
        // A task whose node has returned is about to be kept or stopped for good.
        if failover::returned_node(context.snapshot, slot).is_some() {
            continue;
        }
        let resumed = task_to_resume(context, slot);
        let Some(newest) = slot.newest().filter(|_| context.accepts_tasks(&slot.key)).or(resumed) else { continue };
        let repeated = resumed.or_else(|| paused_update::task_to_repeat(context, slot));
        let newest = repeated.unwrap_or(newest);
        if !may_restart(context.service, slot, newest) {
            continue;
        }
        let carry = restart_state(context, newest, repeated.is_some());
        let repeated = repeated.map(|item| item.task.clone());
        let is_migrated = newest.was_stopped_for_migration();
        slot.add(context, carry);
        if let Some(new) = slot.items.last_mut().filter(|_| is_migrated) {
            // Prefer the image that the node already has. The tag may now point to a newer image in the registry, and a
            // migration from Docker Swarm must not upgrade the service.
            std::sync::Arc::make_mut(new.edit().inherited.get_or_insert_default()).prefers_local_image = true;
        }
        if let (Some(old), Some(new)) = (repeated, slot.items.last_mut()) {
            paused_update::repeat(context, &old, new.edit());
        }
    }
}

/// Returns the task of a global service that was suspended on a paused node. That node takes the same
/// version back, although it accepts no other task.
fn task_to_resume<'s>(context: &ServiceContext<'_>, slot: &'s Slot) -> Option<&'s SlotTask> {
    let node = context.snapshot.node(slot.key.node().filter(|_| slot.key.run.is_none())?)?;
    let keeps_tasks = node.spec.availability == Availability::Pause
        && eligibility(context.snapshot, &node.id, &context.service.spec.task) == Eligibility::KeepExisting;
    let last = slot.newest().filter(|item| keeps_tasks && item.was_suspended());
    last.filter(|item| paused_update::has_its_payloads(context, &item.task))
}

/// Shuts down the tasks that have ended or cannot stay on their node.
pub(crate) fn retire(context: &mut ServiceContext<'_>, slot: &mut Slot) {
    // A completed task of a job is in its desired state.
    for item in slot.present_mut().filter(|i| i.is_wanted() && !is_done(i)) {
        let ended = item.task.status.state.is_terminal() && !is_in_restart_delay(context, item);
        let is_on_lost_node = item.task.node_id.as_ref().is_some_and(|id| is_down(context.snapshot.node(id)));
        if ended || is_on_lost_node {
            item.stop(failover::stop_mode(context, &item.task));
        } else if must_release_volumes(context.snapshot, &item.task) {
            stop_in_order(context, item, StopMode::Because(StopReason::VolumeOperation));
        } else if must_leave_drained_node(context, &item.task) {
            stop_in_order(context, item, StopMode::Shutdown);
        } else if enforce::must_leave(context.snapshot, context.service, &item.task) {
            item.stop(StopMode::Because(StopReason::NodeUnsuitable));
        }
    }
}

/// Stops the task, unless its dependents are still stopping, and may need it.
fn stop_in_order(context: &mut ServiceContext<'_>, item: &mut SlotTask, mode: StopMode) {
    if item.task.status.state != TaskState::Running || !stop_order::awaits_dependents(context) {
        item.stop(mode);
    }
}

fn is_done(item: &SlotTask) -> bool {
    item.task.job_iteration.is_some() && item.task.status.state == TaskState::Complete
}

/// Returns true if the restart delay of an ended task has not elapsed yet. A task can fail while it is still waiting to
/// start, for example because its image cannot be pulled. Such a task is not replaced until the delay is over.
/// Otherwise, tasks would be replaced as fast as they fail.
fn is_in_restart_delay(context: &mut ServiceContext<'_>, item: &SlotTask) -> bool {
    let wait = restart_delay(context.service, item.task.failures);
    item.task.run_after.is_some_and(|at| !context.is_due(at, wait))
}

/// Returns true if the task must stop because a volume operation, such as a backup, needs one of its volumes. A job
/// task that has already been started is allowed to finish, and the operation waits for it.
fn must_release_volumes(snapshot: &Snapshot, task: &Task) -> bool {
    let is_running_job = task.desired == TaskState::Complete;
    task.node_id.is_some() && task.is_active() && !is_running_job && hold_on(snapshot, task).is_some()
}

/// Returns true if the task must stop because its node is drained. A task may stay on a drained node while it waits for
/// its volumes to be moved, or for a replacement (see `drain`).
fn must_leave_drained_node(context: &mut ServiceContext<'_>, task: &Task) -> bool {
    let snapshot = context.snapshot;
    let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
    let Some(node) = node.filter(|n| n.spec.availability == Availability::Drain) else { return false };
    if let Some(departure) = &task.failover.departure {
        return context.has_elapsed(departure.since, limits::DRAIN_TIMEOUT);
    }
    // Read the service from the store to get the latest volume policy. While an update waits for the service's
    // dependencies, `context.service` still has the previous spec.
    let service = snapshot.service(&task.service_id).map_or(context.service, AsRef::as_ref);
    let stays = awaits_move(snapshot, service, task, &node.id, context.now);
    if stays {
        context.wakes.push(context.now.plus(DRAIN_CHECK_INTERVAL));
    }
    !stays && !context.bugs.keep_drained.is_on()
}

/// Returns true if the restart policy allows a replacement for the slot's newest task. A task that was evicted from its
/// node does not count as an attempt. As in Docker, the condition `none` allows no replacement, except for a task that
/// was suspended, preempted or stopped for a migration. A one-off command never runs twice, and neither does a setup
/// service that has finished.
pub fn may_restart(service: &Service, slot: &Slot, newest: &SlotTask) -> bool {
    if newest.task.one_off().is_some() || has_finished(service, &newest.task) {
        return false;
    }
    let is_preempted = newest.task.status.stop_reason() == Some(StopReason::Preempted);
    if is_preempted || newest.was_suspended() || newest.was_stopped_for_migration() {
        return true;
    }
    let policy = newest.task.spec.restart_policy();
    match policy.condition() {
        RestartCondition::None => return false,
        RestartCondition::OnFailure if newest.task.status.state == TaskState::Complete => return false,
        RestartCondition::Any if is_done(newest) => return false,
        RestartCondition::OnFailure | RestartCondition::Any => {}
    }
    let max_attempts = policy.max_attempts.unwrap_or(0);
    // A task that may have died with its node is always replaced.
    if max_attempts == 0 || !newest.ended_on_its_own() || failover::may_have_been_kept_dead(&newest.task) {
        return true;
    }
    let window = policy.window.filter(|w| !w.is_zero());
    let end = newest.task.status.at;
    let counts = |i: &&SlotTask| {
        let recent = window.is_none_or(|w| end.since(i.task.status.at) <= w);
        i.ended_on_its_own() && i.task.spec_version == newest.task.spec_version && recent
    };
    // The count includes the first task, which was not a restart, hence `<=`.
    slot.present().filter(counts).count() as u64 <= max_attempts
}

/// Returns how many tasks the slot must keep so that `max_attempts` can be enforced. This is the number of ended tasks
/// that may still count as attempts, plus one for the replacement.
pub(crate) fn history_needed(context: &ServiceContext<'_>, slot: &Slot) -> usize {
    let policy = context.service.spec.task.restart_policy();
    let Some(attempts) = policy.max_attempts.filter(|n| *n > 0) else { return 0 };
    let window = policy.window.filter(|w| !w.is_zero()).map(|w| w.saturating_add(MAX_CLOCK_SKEW));
    let counts = |i: &&SlotTask| {
        let recent = window.is_none_or(|w| context.now.since(i.task.status.at) <= w);
        i.ended_on_its_own() && recent
    };
    let counted = slot.present().filter(counts).count();
    counted.min(usize::try_from(attempts).unwrap_or(usize::MAX)).saturating_add(1)
}

/// Returns the replacement's earliest start time (`None`: as soon as the slot is free) and its count of consecutive
/// failures.
pub(crate) fn carryover(context: &ServiceContext<'_>, newest: &SlotTask) -> RestartState {
    restart_state(context, newest, false)
}

/// Like [`carryover`]. `keeps_spec` is whether the replacement gets the spec of `newest` instead of the service's.
pub(crate) fn restart_state(context: &ServiceContext<'_>, newest: &SlotTask, keeps_spec: bool) -> RestartState {
    if !newest.ended_on_its_own() {
        // The task was evicted, so pass on its delay unchanged. Moving to another node must not shorten the delay of a
        // task that has not started yet.
        let task = &newest.task;
        let until = if task.status.state.is_terminal() { task.status.at } else { context.now };
        let failures = if has_outlived_failures(context.service, task, until) { 0 } else { task.failures };
        return RestartState { run_after: task.run_after, failures };
    }
    // A spec change may have fixed the cause, so reset the backoff.
    let failures = if !keeps_spec && newest.is_dirty(context) { 0 } else { failures_with(context.service, newest) };
    // A server that exits with 0 has not failed, and counts as crashed only for its delay.
    let is_first_exit = failures == 0
        && restarts_at_once(context.service)
        && has_outlived_failures(context.service, &newest.task, newest.task.status.at);
    let wait = if is_first_exit { Duration::ZERO } else { delay_after_failure(context.service, failures, context.now) };
    RestartState { run_after: (!wait.is_zero()).then(|| context.now.plus(wait)), failures }
}

/// Returns true if the task has run long enough `until` that time for earlier failures not to count: at least a minute,
/// and at least as long as the restart delay that preceded it.
fn has_outlived_failures(service: &Service, task: &Task, until: Timestamp) -> bool {
    let ran = task.status.running_at.map_or(Duration::ZERO, |since| until.since(since));
    ran >= limits::RESTART_BACKOFF_RESET_AFTER.max(restart_delay(service, task.failures))
}

/// Returns the slot's consecutive failures, including this task.
fn failures_with(service: &Service, item: &SlotTask) -> u32 {
    let (task, status) = (&item.task, &item.task.status);
    match status.state {
        TaskState::Failed | TaskState::Rejected if has_outlived_failures(service, task, status.at) => 1,
        TaskState::Failed | TaskState::Rejected => task.failures.saturating_add(1),
        _ => 0,
    }
}

/// Returns true if the service's first restart has no delay, as under Compose. During a deployment it has, because the
/// verdict allows only a few attempts, and the service's database may still be starting.
fn restarts_at_once(service: &Service) -> bool {
    let has_own_delay = service.spec.task.restart.as_ref().is_some_and(|policy| policy.delay.is_some());
    service.progress.data.is_compose
        && !has_own_delay
        && !service.spec.mode.is_job()
        && service.progress.rollout.is_none()
}

/// Returns the restart delay after this many consecutive failures. The first delay is the policy's, as in Docker, or
/// none for a Compose service. It then doubles with each failure, up to the service's maximum or the policy's delay,
/// whichever is longer.
///
/// There is no backoff if the policy sets both `max_attempts` and `window`. With growing delays, too few attempts would
/// fall within the window to ever reach the limit.
pub fn restart_delay(service: &Service, failures: u32) -> Duration {
    let policy = service.spec.task.restart_policy();
    let (delay, backoff) = (policy.delay(), &service.spec.backoff);
    let counts = policy.max_attempts.is_some_and(|n| n > 0) && policy.window.is_some_and(|w| !w.is_zero());
    // A deployment soon decides about a task that keeps failing, and until then its database may come up at any moment.
    let is_judged = service.progress.rollout.is_some() && !delay.is_zero();
    let grows = backoff.on && !counts && !is_judged;
    if restarts_at_once(service) && failures > 0 {
        let doublings = failures.checked_sub(2).filter(|_| grows);
        let grown = doublings.map(|count| limits::RESTART_BACKOFF_MIN * (1 << count.min(20)));
        return grown.unwrap_or_default().min(backoff.max);
    }
    let Some(doublings) = failures.checked_sub(1).filter(|n| *n > 0 && grows) else { return delay };
    let grown = delay.max(limits::RESTART_BACKOFF_MIN).saturating_mul(1 << doublings.min(20));
    grown.min(backoff.max).max(delay)
}

/// Returns the restart delay that begins at `failed_at`. It is limited to what doubling could have reached since the
/// service last changed, such as at the end of a deployment. Failures add up quickly while there is no backoff, and
/// their count alone would make the delay jump to its maximum.
pub(crate) fn delay_after_failure(service: &Service, failures: u32, failed_at: Timestamp) -> Duration {
    let reachable = restart_delay(service, 2).saturating_add(failed_at.since(service.meta.updated_at));
    restart_delay(service, failures).min(reachable)
}

/// Starts the replacements whose delay has passed and whose predecessors have ended.
pub(crate) fn promote(context: &mut ServiceContext<'_>, slots: &mut Slots) {
    if context.service.holds_back_tasks() {
        return;
    }
    let of_runs = stopping_runs(context, slots);
    for slot in slots.values_mut().filter(|s| s.handover().is_none()) {
        let Some(i) = slot.items.iter().rposition(|i| i.is_wanted() && i.task.desired == TaskState::Ready) else {
            continue;
        };
        let waiting = slot.items[i].task.clone();
        let wait = restart_delay(context.service, waiting.failures);
        let delay_elapsed = waiting.run_after.is_none_or(|at| context.is_due(at, wait));
        let is_free =
            is_free(context, slot) && !of_runs.iter().any(|old| must_precede(context.service, old, &slot.key));
        let is_held = waiting.node_id.is_some() && hold_on(context.snapshot, &waiting).is_some();
        if delay_elapsed && is_free && !is_held {
            let task = slot.items[i].edit();
            task.desired = task.running_goal();
            task.run_after = None;
        }
    }
}

// === Waiting for predecessors ===

/// Whether a task that was told to stop may still be running. A task and its replacement write to the same volume, so
/// the replacement waits for the task to stop. The wait has no time limit unless the node is down or removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownState {
    /// The task has stopped or is treated as stopped. It is treated as stopped if its node was removed, or if the node
    /// went down before the stop request.
    Ended,
    /// The task's node will report when it has stopped.
    Stopping,
    /// The node went down while it was stopping the task. The fields are the time of the stop request and the duration
    /// after which the task is presumed killed.
    Unconfirmed(Timestamp, Duration),
    /// The node is down, and the service waits for it without a time limit (see [`crate::lost_tasks`]).
    Lost,
}

/// Returns the shutdown state of a task that was told to stop.
pub fn shutdown_state(snapshot: &Snapshot, task: &Task) -> ShutdownState {
    let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
    let Some(node) = node.filter(|_| !task.status.state.is_terminal()) else { return ShutdownState::Ended };
    if !is_down(Some(node)) {
        return ShutdownState::Stopping;
    }
    if awaited_node(snapshot, task).is_some() {
        return ShutdownState::Lost;
    }
    // The node cannot have received a stop request that was stored after the node went down. Compare with `down_since`,
    // not the node's `updated_at`, because users can edit a node while it is down.
    let was_notified =
        |t: &&Arc<Task>| !t.should_run() && !t.is_stop_provisional() && t.meta.updated_at < down_since(node);
    match snapshot.task(&task.id).filter(was_notified) {
        Some(stored) => {
            let time = stored.stop_grace_period().saturating_add(limits::KILL_MARGIN);
            ShutdownState::Unconfirmed(stored.meta.updated_at, time.saturating_add(shutdown_delay(snapshot, stored)))
        }
        None => ShutdownState::Ended,
    }
}

/// Returns true if a task that was told to stop has ended. For [`ShutdownState::Unconfirmed`], schedules another pass
/// for the time at which the task is presumed killed.
pub(crate) fn has_ended(context: &mut ServiceContext<'_>, task: &Task) -> bool {
    match shutdown_state(context.snapshot, task) {
        ShutdownState::Ended => true,
        ShutdownState::Stopping | ShutdownState::Lost => false,
        ShutdownState::Unconfirmed(since, time) => context.has_elapsed(since, time),
    }
}

/// The rule for the tasks that replace one that has stopped.
pub(super) struct Predecessors;

impl PlacementRule for Predecessors {
    /// A task that has stopped for a volume operation must be able to start again, so a waiting replica may not take
    /// its place. After a change of the limit, such slots could block each other.
    fn reserved_node<'a>(&self, slot: &'a Slot) -> Option<&'a NodeId> {
        let new = &slot.present().find(|item| item.is_unplaced())?.task;
        let assigned = slot.present().map(|item| &item.task).filter(|task| task.node_id.is_some());
        let old = assigned.max_by_key(|task| task.meta.created_at)?;
        let returns =
            old.status.stop_reason() == Some(StopReason::VolumeOperation) && old.spec.placement == new.spec.placement;
        old.node_id.as_ref().filter(|_| returns)
    }

    /// Defers a task if it would start immediately and its predecessor may still be running. This happens when the
    /// predecessor's node was down and has reconnected.
    fn defers(&self, context: &mut ServiceContext<'_>, slot: &Slot) -> bool {
        let would_run = |i: &SlotTask| i.is_unplaced() && i.task.desired >= TaskState::Running;
        slot.starts_alone() && slot.present().any(would_run) && !is_free(context, slot)
    }
}

/// Returns true if none of the slot's earlier tasks can still be running.
pub(crate) fn is_free(context: &mut ServiceContext<'_>, slot: &Slot) -> bool {
    slot.present().filter(|i| !i.is_wanted()).all(|i| has_ended(context, &i.task))
}

/// Returns the job's slots that have a task that is still stopping. The slots can belong to any run of the job.
fn stopping_runs(context: &mut ServiceContext<'_>, slots: &Slots) -> Vec<SlotKey> {
    if !context.service.spec.mode.is_job() {
        return Vec::new();
    }
    let mut stopping: Vec<SlotKey> = Vec::new();
    for slot in slots.values() {
        // For a replicated job, one slot per run is enough, because `must_precede` makes other runs wait for any slot
        // of this run.
        let is_covered = stopping.last().is_some_and(|k| k.run == slot.key.run && k.node().is_none());
        if !is_covered && !is_free(context, slot) {
            stopping.push(slot.key.clone());
        }
    }
    stopping
}

/// Returns true if a stopping task in slot `old` must end before a task starts in slot `new`: the slots are the same,
/// or belong to job runs that must not overlap.
pub fn must_precede(service: &Service, old: &SlotKey, new: &SlotKey) -> bool {
    let may_overlap = service.spec.cron.as_ref().is_some_and(|c| c.concurrency == Concurrency::Allow);
    old == new || old.run != new.run && old.node() == new.node() && !may_overlap
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing;

    #[test]
    fn routed_task_may_drain_for_its_grace_period() {
        for (routes, expected) in [
            (Vec::new(), limits::SHUTDOWN_DELAY_DEFAULT),
            (vec!["a.org".parse().unwrap()], limits::STOP_GRACE_PERIOD_DEFAULT),
        ] {
            let (store, mut tx) = (store::Store::new(), store::Transaction::new(Timestamp(1)));
            let mut service = testing::service("web");
            service.spec.routes = routes;
            let attachment = model::Attachment { network: testing::id(1), addresses: Vec::new(), aliases: Vec::new() };
            let task = Task { service_id: service.id.clone(), attachments: vec![attachment], ..testing::task() };
            tx.create(service);
            store.apply(1, &tx).unwrap();
            assert_eq!(shutdown_delay(&store.snapshot(), &task), expected);
        }
    }
}
