//! The reaper: forgets tasks that nobody needs to know of any more.

use crate::context::ServiceContext;
use crate::eligibility::{down_since, is_down};
use crate::slot::{Slot, SlotTask, Slots};
use crate::{restart, update};
use model::{Task, TaskId, TaskState, UpdateState, limits};
use std::collections::BTreeSet;
use store::Snapshot;

/// Dead tasks of a service that are kept to count restarts where the state has no room any more.
const RESTART_HISTORY_WHEN_FULL: usize = 1000;

/// Gives up tasks whose node was removed, or was away for a day.
pub(crate) fn orphan(context: &mut ServiceContext<'_>, slots: &mut Slots) {
    for item in slots.values_mut().flat_map(|s| &mut s.items).filter(|i| i.is_present() && !i.is_wanted()) {
        let Some(id) = item.task.node_id.as_ref().filter(|_| !item.task.status.state.is_terminal()) else { continue };
        let lost = match context.snapshot.node(id) {
            None => true,
            node @ Some(n) => is_down(node) && context.has_elapsed(down_since(n), limits::NODE_ORPHAN_PERIOD),
        };
        if lost {
            let now = context.now;
            let status = &mut item.edit().status;
            status.state = TaskState::Orphaned;
            status.at = now;
            status.message = "node is gone: what became of the task is not known".into();
        }
    }
}

/// Deletes tasks of slots that are gone, once they are over, or when there is nobody who could say so. Until then nothing else
/// runs in the slot, should it be opened again.
pub(crate) fn reap_removed(context: &mut ServiceContext<'_>, slots: &mut Slots) {
    reap(slots, |task| restart::has_ended(context, task));
}

/// The same for a service that is gone: nothing follows its tasks.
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

/// Deletes the oldest dead tasks of each slot beyond what the cluster keeps: so many with the present one, and enough to
/// count the attempts of a restart policy.
pub(crate) fn prune_history(context: &ServiceContext<'_>, slots: &mut Slots) {
    let limit =
        context.snapshot.cluster().map_or(limits::TASK_HISTORY_DEFAULT, |c| c.spec.task_history_retention_limit);
    // Where the state has no room any more, what is over makes some.
    let is_full = context.snapshot.bytes() > limits::STATE_BYTES_MAX;
    let Ok(limit) = usize::try_from(if is_full { 0 } else { limit }) else { return };
    let update = context.service.current_update().map(|u| u.state);
    let updating = update.is_some_and(UpdateState::is_in_progress);
    // Usual policies allow few attempts, and are kept all the same.
    let share = if is_full { (RESTART_HISTORY_WHEN_FULL / slots.len().max(1)).max(10) } else { usize::MAX };
    for slot in slots.values_mut() {
        // Also an update that is over goes on trying where it has failed.
        let is_retrying = updating || update.is_some() && update::keeps_old(context, slot);
        let evidence = if is_retrying { update_evidence(context, slot) } else { BTreeSet::new() };
        let counted = restart::history_needed(context, slot).min(share);
        prune_slot(slot, limit.max(counted), &evidence);
    }
}

/// What an update that goes on is judged by: that the slot was something else before, that a task of the update failed there,
/// and since when the update has been there: the first one that failed says so. The last one, by its time and by the log, is
/// what the next one follows ([`Slot::add`]), though the slot's old task may go on beside them. Without it the outcome would depend on when the reaper comes by.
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

fn prune_slot(slot: &mut Slot, keep: usize, evidence: &BTreeSet<TaskId>) {
    let present = slot.present().count();
    // The newest one speaks for the slot, even if it is dead and nothing is to be kept.
    let excess = present.saturating_sub(keep).min(present.saturating_sub(1));
    if excess == 0 {
        return;
    }
    let newest = slot.newest().map(|i| i.task.id.clone());
    let dead = |i: &&mut SlotTask| {
        let is_protected = Some(&i.task.id) == newest.as_ref() || evidence.contains(&i.task.id);
        !i.task.should_run() && i.task.status.state.is_terminal() && !is_protected
    };
    slot.present_mut().filter(dead).take(excess).for_each(SlotTask::remove);
}
