//! Passes a slot's anonymous volumes on to its next task, and keeps the tasks that show where its data is.
//!
//! The next task inherits the volumes on the same node, unless a user has changed the spec of a container that does not
//! follow Compose. The task history is the only record of that data, so the reaper keeps the tasks that [`retained`]
//! returns, even after a scale-down. An anonymous volume is deleted with the last task that has it, unless it is kept.

use crate::autoscale::can_sleep;
use crate::planning::context::ServiceContext;
use crate::planning::placement_rule::PlacementRule;
use crate::planning::plan::Planner;
use crate::planning::slot::{Slot, Slots};
use crate::planning::slot_history::{has_node, holders, is_disposable, is_same_container, started};
use crate::scheduler::TaskDistribution;
use model::{Mode, Parked, SlotKey, Task, TaskData, TaskId, TaskState};
use std::cmp::Reverse;
use store::Snapshot;

/// The rule that passes anonymous volumes on.
pub(crate) struct LocalData;

impl PlacementRule for LocalData {
    fn finish(
        &self,
        context: &mut ServiceContext<'_>,
        slots: &mut Slots,
        _planner: &mut Planner<'_>,
        _spread: &mut TaskDistribution,
    ) {
        inherit(context, slots);
    }
}

/// Gives each task that this plan assigns the anonymous volumes of its predecessor on the same node.
fn inherit(context: &ServiceContext<'_>, slots: &mut Slots) {
    for slot in slots.values_mut() {
        let is_newly_assigned = |task: &Task| {
            task.node_id.is_some() && context.snapshot.task(&task.id).is_none_or(|stored| stored.node_id.is_none())
        };
        let Some(index) = slot.items.iter().rposition(|item| item.is_wanted() && is_newly_assigned(&item.task)) else {
            continue;
        };
        let new = &slot.items[index].task;
        // A start-first replacement runs alongside the old task, and the two must not write to the same files.
        // The only replica of a Compose service shares them like a named volume, even before they are kept.
        let (progress, mode) = (&context.service.progress, &context.service.spec.mode);
        let shares = progress.data.is_compose && mode.has_single_slot() && progress.canary.is_none();
        let can_inherit =
            |old: &&Task| old.node_id == new.node_id && (shares || !old.should_run() || new.is_held_back());
        let counts = |old: &&Task| old.node_id == new.node_id || !failed_to_arrive(context.snapshot, old);
        let Some(old) = holders(context.service, slot, &new.spec).find(counts).filter(can_inherit) else { continue };
        // Nothing protects the volumes of a version that an update has replaced, so a rollback cannot wait for them.
        let is_latest = started(slot).next().is_some_and(|last| is_same_container(&last.spec, &old.spec));
        let is_required = is_latest && is_protected(old) && !is_disposable(context.service);
        let (mut volumes, mut kept_volumes) = (old.anonymous_volumes().clone(), old.data().kept_volumes.clone());
        volumes.retain(|path, _| new.spec.allows_anonymous_volume(path) && !new.inherited_volumes.contains_key(path));
        kept_volumes.retain(|path, _| volumes.contains_key(path));
        let new = slot.items[index].edit();
        kept_volumes.extend(new.data().kept_volumes.clone());
        new.set_data(TaskData { kept_volumes, ..new.data().clone() });
        new.required_volumes.extend(volumes.values().filter(|_| is_required).cloned());
        new.inherited_volumes.extend(volumes);
    }
}

/// Returns true if the task belongs to a move or a restore that has given up on its target. The slot then continues with
/// the anonymous volumes that it had before.
fn failed_to_arrive(snapshot: &Snapshot, task: &Task) -> bool {
    task.local_mounts().any(|mount| {
        snapshot.operations_of(&mount.name).any(|operation| {
            operation.details.start_failure.is_some()
                && operation.target == task.node_id
                && (operation.meta.created_at..=operation.meta.updated_at).contains(&task.meta.created_at)
        })
    })
}

/// Returns true if the node protects the volumes of this task until the next one runs. A volume that is missing then
/// was lost. In contrast, users may scale a service down in order to delete its volumes.
fn is_protected(task: &Task) -> bool {
    task.desired != TaskState::Remove || task.parked == Some(Parked::Asleep)
}

/// Marks the tasks that this plan removes in a scale-down, but whose data a later task of their slot needs.
pub(crate) fn park(context: &ServiceContext<'_>, slot: &mut Slot) {
    let (snapshot, service) = (context.snapshot, context.service);
    let Mode::Replicated { replicas } = service.spec.mode else { return };
    let is_removed_now = |task: &Task| {
        task.desired == TaskState::Remove && snapshot.task(&task.id).is_some_and(|t| t.desired != TaskState::Remove)
    };
    // A slot that is still in use has only discarded the replacements of a canceled failover.
    if slot.is_wanted() || !slot.present().any(|item| is_removed_now(&item.task)) {
        return;
    }
    let reason = match replicas {
        0 if can_sleep(&service.spec) => Parked::Asleep,
        0 => Parked::Stopped,
        _ => Parked::Surplus,
    };
    // Mark all candidates, and then unmark those that are not needed. They were not parked before this plan.
    let is_candidate = |task: &Task| is_removed_now(task) && !service.is_canary(task) && !is_disposable(service);
    slot.present_mut().filter(|item| is_candidate(&item.task)).for_each(|item| item.edit().parked = Some(reason));
    let needed = retained(context, slot);
    for item in slot.present_mut().filter(|item| is_candidate(&item.task)) {
        if !needed.contains(&item.task.id) {
            item.edit().parked = None;
        }
    }
}

/// Returns the tasks that the reaper must keep:
///
/// - the one with the slot's current anonymous volumes;
/// - the one with the anonymous volumes of an earlier spec, while the slot still runs that spec;
/// - the first one whose anonymous volumes were left behind, so that a user can recover the original data;
/// - the last one that ran, if it has bind mounts, or has named volumes to protect while it sleeps.
///
/// The first and the last kind outlast their node, so that the slot's next task gets a record of the missing data.
pub(crate) fn retained(context: &ServiceContext<'_>, slot: &Slot) -> Vec<TaskId> {
    let all: Vec<&Task> = holders(context.service, slot, &context.service.spec.task).collect();
    let current = all.first().copied();
    let original =
        all.last().map(|task| task.anonymous_volumes()).filter(|v| Some(*v) != current.map(Task::anonymous_volumes));
    let left_behind = all.iter().copied().find(|task| Some(task.anonymous_volumes()) == original);
    let is_outdated = |task: &&Task| task.should_run() && !is_same_container(&task.spec, &context.service.spec.task);
    let outdated = slot.present().map(|item| item.task.as_ref()).rfind(is_outdated);
    let not_updated = outdated.and_then(|task| holders(context.service, slot, &task.spec).next());
    let last = started(slot).next().filter(|task| task.parked.is_some() || task.desired != TaskState::Remove);
    let with_binds = last.filter(|task| task.spec.data_binds().next().is_some());
    // Named volumes outlast their node, because its host can join again.
    let asleep = last.filter(|task| task.parked == Some(Parked::Asleep) && task.has_local_volumes());
    let earlier = [not_updated, left_behind].into_iter().flatten().filter(|task| has_node(context.snapshot, task));
    [current, with_binds, asleep].into_iter().flatten().chain(earlier).map(|task| task.id.clone()).collect()
}

/// Returns the free slots that have parked tasks, in the order in which a scale-up should fill them.
pub(crate) fn parked_slots(context: &ServiceContext<'_>, slots: &Slots) -> Vec<SlotKey> {
    // With a named volume for each slot, the slots must have the lowest numbers.
    if context.service.local_mounts(1).any(|mount| mount.per_slot) {
        return Vec::new();
    }
    let free = slots.values().filter(|slot| !slot.is_occupied());
    let parked = free.filter_map(|slot| {
        let task = &slot.present().rfind(|item| item.task.parked.is_some())?.task;
        Some((Reverse((has_node(context.snapshot, task), task.parked)), &slot.key))
    });
    let mut parked: Vec<_> = parked.collect();
    parked.sort();
    parked.into_iter().map(|(_, key)| key.clone()).collect()
}
