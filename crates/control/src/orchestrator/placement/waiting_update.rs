//! Restarts a slot's old version while the update's new task fits on no node. The old task would have kept running
//! during that wait, so a crash, an eviction or a volume operation must not leave the slot without a task.
//!
//! The new task always gets the first try. If the old version restarts, the new task goes on waiting beside it.

use super::{distribution, place_in_batches, place_slot, vacated_nodes};
use crate::eligibility::is_down;
use crate::orchestrator::{failover, paused_update, restart, standby};
use crate::planning::context::ServiceContext;
use crate::planning::order::effective_config;
use crate::planning::placement_rule::PlacementRule;
use crate::planning::plan::Planner;
use crate::planning::slot::{RestartState, Slot, SlotTask, Slots};
use crate::scheduler::TaskDistribution;
use crate::volume_location::hold_on;
use model::{Availability, StopReason, Task, TaskState, UpdateOrder};
use std::sync::Arc;

/// The rule that restarts the old version.
pub(super) struct OldVersion;

impl PlacementRule for OldVersion {
    fn finish(
        &self,
        context: &mut ServiceContext<'_>,
        slots: &mut Slots,
        planner: &mut Planner<'_>,
        _spread: &mut TaskDistribution,
    ) {
        // A canary deployment restarts the stable tasks with their own spec.
        let has_canaries = context.snapshot.service(&context.service.id).is_some_and(|s| s.progress.canary.is_some());
        if has_canaries || context.service.holds_back_tasks() || context.service.spec.mode.is_job() {
            return;
        }
        let due: Vec<_> = slots.values().map(|slot| task_to_restart(context, slot)).collect();
        if due.iter().all(Option::is_none) {
            return;
        }
        let mut spread = current_distribution(context, slots);
        for (slot, due) in slots.values_mut().zip(due) {
            if let Some((old, failures)) = due {
                restart_old(context, slot, &old, failures, planner, &mut spread);
            }
        }
    }
}

/// Counts the tasks for the old version's limit per node. The counts for new tasks omit the old ones that they replace.
fn current_distribution(context: &ServiceContext<'_>, slots: &Slots) -> TaskDistribution {
    let (snapshot, mut spread) = (context.snapshot, distribution(context, slots, &Slots::new()));
    for slot in slots.values() {
        vacated_nodes(snapshot, slot).chain(failover::returned_node(snapshot, slot)).for_each(|node| spread.add(node));
        standby::doubled_node(slot).into_iter().for_each(|node| spread.subtract(node));
    }
    spread
}

/// Returns the outdated task that is due for a restart, and the slot's count of consecutive failures.
fn task_to_restart(context: &mut ServiceContext<'_>, slot: &Slot) -> Option<(Arc<Task>, u32)> {
    let new = slot.items.last().filter(|item| item.is_unplaced())?;
    if new.is_dirty(context) || slot.present().filter(|item| item.is_wanted()).count() > 1 {
        return None;
    }
    // A slot in which the new version has started does not go back, because that version may have changed the data.
    let has_started = |item: &SlotTask| paused_update::may_have_started(&item.task);
    let old = slot.present().rfind(|i| has_started(i) || i.task.node_id.is_some() && i.is_dirty(context))?;
    let is_due = old.is_dirty(context)
        && old.task.desired == TaskState::Shutdown
        && (old.ended_on_its_own() || was_evicted(context, &old.task))
        && slot.present().any(|item| has_started(item) && item.task.spec_version == old.task.spec_version)
        && restart::may_restart(context.service, slot, old)
        && paused_update::has_its_payloads(context, &old.task)
        && hold_on(context.snapshot, &old.task).is_none()
        && failover::returned_node(context.snapshot, slot).is_none()
        && standby::is_supported(context)
        && restart::is_free(context, slot);
    if !is_due {
        return None;
    }
    let failures = restart::restart_state(context, old, true).failures;
    let delay = restart::delay_after_failure(context.service, failures, old.task.status.at);
    let has_waited = !old.ended_on_its_own() || context.has_elapsed(old.task.status.at, delay);
    has_waited.then(|| (old.task.clone(), failures))
}

/// Returns true if the task had to leave its node or its volume. The update itself also stops tasks, to resolve a
/// deadlock over ports or addresses, and restarting one of those would bring the deadlock back.
fn was_evicted(context: &ServiceContext<'_>, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| context.snapshot.node(id));
    let update = context.service.current_update();
    // After the update, the new constraints apply to old tasks too, and would evict the restarted one.
    if task.status.stop_reason() == Some(StopReason::NodeUnsuitable) {
        return update.is_some_and(|u| u.state.is_in_progress());
    }
    let since = update.map(|u| u.started_at).unwrap_or_default().max(task.meta.created_at);
    task.status.stop_reason().is_some()
        || is_down(node)
        || node.is_some_and(|n| n.spec.availability == Availability::Drain || n.status.takes_tasks_since > since)
}

/// Starts a task with the spec of `old`, if it fits on a node. The slot's last task must be the waiting one.
fn restart_old(
    context: &ServiceContext<'_>,
    slot: &mut Slot,
    old: &Task,
    failures: u32,
    planner: &mut Planner<'_>,
    spread: &mut TaskDistribution,
) {
    let Some(index) = slot.items.len().checked_sub(1) else { return };
    slot.add(context, RestartState { run_after: None, failures });
    // Set the waiting task aside, so that the scheduler sees an ordinary restart.
    let mut waiting = slot.items.remove(index);
    let restarted = slot.items[index].edit();
    paused_update::repeat(context, old, restarted);
    restarted.desired = TaskState::Running;
    let mut fresh = Vec::new();
    place_slot(context, slot, None, Vec::new(), planner, spread, &mut fresh);
    place_in_batches(context, fresh, planner, spread);
    if slot.items[index].is_unplaced() {
        slot.items[index] = waiting;
        return;
    }
    // The waiting task may already have been told to start. That cannot be undone, so another task takes its place.
    let (status, failures) = (waiting.task.status.clone(), waiting.task.failures);
    waiting.remove();
    slot.items.insert(index, waiting);
    if paused_update::is_paused(context.service) {
        return;
    }
    slot.add(context, RestartState { run_after: None, failures });
    if let Some(new) = slot.items.last_mut().map(SlotTask::edit) {
        new.status = status;
        if effective_config(context.service).order == UpdateOrder::StartFirst {
            new.desired = TaskState::Running;
        }
    }
}
