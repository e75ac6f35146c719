//! The task reaper: deletes the tasks that are no longer needed.

use crate::eligibility::{down_since, is_down};
use crate::lost_tasks::awaited_node;
use crate::orchestrator::{paused_update, restart, update};
use crate::planning::context::ServiceContext;
use crate::planning::slot::{Slot, SlotTask, Slots};
use crate::volumes::local_data;
use model::{Task, TaskId, TaskState, UpdateState, limits};
use std::collections::BTreeSet;
use store::Snapshot;

/// The number of dead tasks that each service keeps while the cluster state exceeds its size limit. The restart policy
/// needs dead tasks to count attempts.
const RESTART_HISTORY_WHEN_FULL: usize = 1000;

/// Marks tasks as orphaned if their node was removed or has been down for a day, unless their service waits for it.
pub(crate) fn orphan(context: &mut ServiceContext<'_>, slots: &mut Slots) {
    for item in slots.values_mut().flat_map(|s| &mut s.items).filter(|i| i.is_present() && !i.is_wanted()) {
        let Some(id) = item.task.node_id.as_ref().filter(|_| !item.task.status.state.is_terminal()) else { continue };
        let lost = match context.snapshot.node(id) {
            None => true,
            node @ Some(n) => is_down(node) && context.has_elapsed(down_since(n), limits::NODE_ORPHAN_PERIOD),
        };
        if lost && awaited_node(context.snapshot, &item.task).is_none() {
            let now = context.now;
            let status = &mut item.edit().status;
            status.state = TaskState::Orphaned;
            status.at = now;
            status.message =
                "node was removed or has been down for 24 hours: the outcome of the task is unknown".into();
        }
    }
}

/// Deletes the tasks of removed slots once they have ended, or once no node can report on them. They must be kept until
/// then: if the slot is created again, its new task has to wait for them to stop. A parked task is kept for as long as
/// a later task may need its data.
pub(crate) fn reap_removed(context: &mut ServiceContext<'_>, slots: &mut Slots) {
    let mut needed = BTreeSet::new();
    for slot in slots.values_mut() {
        local_data::park(context, slot);
        if slot.present().any(|i| i.task.parked.is_some()) {
            needed.extend(local_data::retained(context, slot));
        }
    }
    reap(slots, |task| !(task.parked.is_some() && needed.contains(&task.id)) && restart::has_ended(context, task));
}

/// Deletes the tasks of a removed service. They have no successors, so tasks on nodes that are down are deleted
/// immediately.
pub(crate) fn reap_all(snapshot: &Snapshot, slots: &mut Slots) {
    let is_unreachable = |t: &Task| t.node_id.as_ref().is_none_or(|n| is_down(snapshot.node(n)));
    reap(slots, |task| is_unreachable(task) || task.status.state.is_terminal());
}

fn reap(slots: &mut Slots, mut has_ended: impl FnMut(&Task) -> bool) {
    let removed = |i: &&mut SlotTask| i.is_present() && i.task.desired == TaskState::Remove;
    for item in slots.values_mut().flat_map(|s| &mut s.items).filter(removed) {
        if has_ended(&item.task) {
            item.remove();
        }
    }
}

/// Trims each slot to the cluster's history limit by deleting its oldest dead tasks. The current task counts toward the
/// limit. Keeps enough tasks to count the attempts of the restart policy.
pub(crate) fn prune_history(context: &ServiceContext<'_>, slots: &mut Slots) {
    let limit =
        context.snapshot.cluster().map_or(limits::TASK_HISTORY_DEFAULT, |c| c.spec.task_history_retention_limit);
    // When the state is at its size limit, drop the history to free space.
    let is_full = context.snapshot.bytes() > limits::STATE_BYTES_MAX;
    let Ok(limit) = usize::try_from(if is_full { 0 } else { limit }) else { return };
    let update = context.service.current_update().map(|u| u.state);
    let updating = update.is_some_and(UpdateState::is_in_progress);
    // When the state is full, divide the retained restart history among the slots. Each slot keeps at least 10 tasks,
    // which is enough for typical restart policies.
    let share = if is_full { (RESTART_HISTORY_WHEN_FULL / slots.len().max(1)).max(10) } else { usize::MAX };
    for slot in slots.values_mut() {
        // An update can complete although it failed in some slots. If such a slot still runs its outdated task, the
        // updater keeps trying to replace that task.
        let is_retrying = updating || update.is_some() && update::keeps_old(context, slot);
        let mut evidence = if is_retrying { update_evidence(context, slot) } else { BTreeSet::new() };
        if slot.items.len() > limit.max(1) {
            evidence.extend(local_data::retained(context, slot));
            evidence.extend(interrupted_task(slot));
            evidence.extend(task_with_files(slot));
            evidence.extend(started_new_task(context, slot));
        }
        let counted = restart::history_needed(context, slot).min(share);
        prune_slot(slot, limit.max(counted), &evidence, counted > 0);
    }
}

/// Returns the task that a volume operation stopped, until its successor has a node. It shows what to start again.
fn interrupted_task(slot: &Slot) -> Option<TaskId> {
    let is_waiting = slot.is_wanted() && slot.present().filter(|i| i.is_wanted()).all(SlotTask::is_unplaced);
    slot.present().rfind(|i| is_waiting && i.was_suspended()).map(|i| i.task.id.clone())
}

/// Returns the task of a Compose service whose container ended last, until another container runs. The next task, which
/// is already `Starting` by then, resumes that container or gets its companions.
fn task_with_files(slot: &Slot) -> Option<TaskId> {
    let has_run = |task: &&Task| {
        let container = task.status.container.as_ref();
        task.status.running_at.is_some() || container.is_some_and(|c| c.pid != 0 || c.exit_code.is_some())
    };
    let tasks = slot.present().map(|i| i.task.as_ref()).filter(has_run);
    let tasks = tasks.filter(|task| task.should_run() || task.status.state.is_terminal());
    let last = tasks.max_by_key(|task| (task.is_active(), task.status.running_at.max(Some(task.status.at))))?;
    (last.data().is_compose && last.job_iteration.is_none()).then(|| last.id.clone())
}

/// Returns the last up-to-date task that started, while the slot is between two tasks and has an outdated one. It shows
/// that the old version must not start again.
fn started_new_task(context: &ServiceContext<'_>, slot: &Slot) -> Option<TaskId> {
    let last = slot.present().rfind(|i| !i.is_wanted() && paused_update::may_have_started(&i.task))?;
    let state = slot.present().filter(|i| i.is_wanted()).map(|i| i.task.status.state).max()?;
    let is_needed =
        state < TaskState::Running && !last.is_dirty(context) && slot.present().any(|i| i.is_dirty(context));
    is_needed.then(|| last.task.id.clone())
}

/// Returns the tasks that must not be pruned, because the updater needs them to evaluate the slot. Without them, the
/// outcome of an update would depend on when the reaper runs. They are:
///
/// - the last outdated task;
/// - the update's first failed task, which shows when the update reached the slot;
/// - the update's last failed task;
/// - the update's most recently created task and its most recently modified task. [`Slot::add`] needs them to derive
///   the next task's ID, even if the outdated task is still running.
fn update_evidence(context: &ServiceContext<'_>, slot: &Slot) -> BTreeSet<TaskId> {
    let of_update = |i: &SlotTask| i.task.spec_version == context.service.spec_version;
    let before = slot.present().rev().find(|i| !of_update(i) && i.is_dirty(context));
    let mut failed = slot.present().filter(|i| of_update(i) && i.ended_on_its_own());
    let (first, last) = (failed.next(), failed.next_back());
    let of_update = || slot.present().filter(|i| of_update(i));
    let (youngest, changed) =
        (of_update().max_by_key(|i| i.task.meta.created_at), of_update().max_by_key(|i| i.task.meta.version));
    [before, first, last, youngest, changed].into_iter().flatten().map(|i| i.task.id.clone()).collect()
}

/// Trims the slot to `keep` tasks by deleting its oldest dead tasks. Tasks in `evidence` are never deleted.
///
/// `counts_attempts` is true if the restart policy has an attempt limit. In that case, tasks that were stopped for a
/// volume operation are deleted first. This prevents tasks stopped by regular backups from pushing the failed attempts
/// out of the history.
fn prune_slot(slot: &mut Slot, keep: usize, evidence: &BTreeSet<TaskId>, counts_attempts: bool) {
    let present = slot.present().count();
    // Always keep the newest task, which represents the slot, even if it is dead and the limit is zero.
    let excess = present.saturating_sub(keep).min(present.saturating_sub(1));
    if excess == 0 {
        return;
    }
    let newest = slot.newest().map(|i| i.task.id.clone());
    let dead = |i: &&mut SlotTask| {
        let is_protected = Some(&i.task.id) == newest.as_ref() || evidence.contains(&i.task.id);
        !i.task.should_run() && i.task.status.state.is_terminal() && !is_protected
    };
    let mut dead: Vec<&mut SlotTask> = slot.present_mut().filter(dead).collect();
    dead.sort_by_key(|i| !(counts_attempts && i.was_suspended()));
    dead.into_iter().take(excess).for_each(SlotTask::remove);
}
