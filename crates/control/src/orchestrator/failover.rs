//! Keeps the tasks of a node that returns before their replacements run.
//!
//! A task on a down node is shut down and replaced at once, but its stop is *provisional*: the dispatcher does not pass
//! it on to the node ([`Task::for_agent`]). Everything else treats the task as stopped. [`resolve`] later either
//! makes the stop final, or cancels it and discards the replacements. This is the only case in which a desired state
//! moves backward.

use crate::planning::context::ServiceContext;
use crate::planning::placement_rule::PlacementRule;
use crate::planning::slot::{Slot, SlotTask, Slots, StopMode};
use crate::scheduler::TaskDistribution;
use crate::volume_location::{Evidence, observe, operation_in_progress, pinned_volumes};
use model::{Availability, Failover, Mode, Node, NodeId, NodeState, OperationKind, SlotKey, Task, TaskState};
use std::time::Duration;
use store::Snapshot;

/// How long a node that has returned gets to report the containers that ended while it was away. Without this delay, a
/// task that did not survive a reboot would displace its replacement.
const REPORT_TIME: Duration = Duration::from_secs(1);
/// How late such a report can still arrive. A node whose engine is starting stays ready for up to a minute.
const LATE_REPORT_TIME: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Wait,
    Stop,
    Keep,
}

/// Returns how to stop a task that cannot stay on its node. The stop is provisional if the task had started on a node
/// that is now down.
pub(crate) fn stop_mode(context: &ServiceContext<'_>, task: &Task) -> StopMode {
    let snapshot = context.snapshot;
    let is_provisional = node_of(snapshot, task).is_some_and(|node| node.status.state == NodeState::Down)
        && matches!(task.status.state, TaskState::Starting | TaskState::Running)
        && !context.bugs.drop_lost_tasks.is_on();
    if is_provisional { StopMode::Provisional(context.now) } else { StopMode::Shutdown }
}

/// The rule that a slot stays on its [`returned_node`] until its failover is resolved.
pub(super) struct ReturnedNodes;

impl PlacementRule for ReturnedNodes {
    fn adjust_counts(&self, snapshot: &Snapshot, slots: &Slots, spread: &mut TaskDistribution) {
        slots.values().filter_map(|slot| returned_node(snapshot, slot)).for_each(|node| spread.add(node));
    }

    fn defers(&self, context: &mut ServiceContext<'_>, slot: &Slot) -> bool {
        returned_node(context.snapshot, slot).is_some()
    }
}

/// If the slot has a provisionally stopped task whose node is back, returns that node. Until the task is kept or
/// stopped, it holds its place on the node, and its replacement is not assigned.
pub(crate) fn returned_node<'a>(snapshot: &'a Snapshot, slot: &Slot) -> Option<&'a NodeId> {
    let lost = slot.present().filter(|item| item.task.is_stop_provisional());
    let mut nodes = lost.filter_map(|item| node_of(snapshot, &item.task));
    nodes.find(|node| node.status.state != NodeState::Down).map(|node| &node.id)
}

/// Returns true if an ended task may already have been dead when it was kept, which discarded its replacement.
pub(crate) fn may_have_been_kept_dead(task: &Task) -> bool {
    // `updated_at` comes from the leader's clock. The clock of a node that has just booted can be wrong.
    task.failover.kept_at.is_some_and(|at| task.meta.updated_at.since(at) <= LATE_REPORT_TIME)
}

/// Cancels the provisional stops of the tasks that can be kept, and makes final those that can no longer be canceled.
pub(crate) fn resolve(context: &mut ServiceContext<'_>, slots: &mut Slots) {
    let lost = slots.values().flat_map(Slot::present).filter(|item| item.task.is_stop_provisional());
    let lost: Vec<_> = lost.map(|item| (item.task.slot_key(), item.task.id.clone())).collect();
    for (key, id) in lost {
        let item = slots.get(&key).and_then(|slot| slot.present().find(|item| item.task.id == id));
        // Keeping another task of the slot may have discarded this one.
        let Some(task) = item.map(|item| item.task.clone()).filter(|task| task.is_stop_provisional()) else { continue };
        let verdict = decide(context, slots, &key, &task);
        let Some(slot) = slots.get_mut(&key).filter(|_| verdict != Verdict::Wait) else { continue };
        for item in slot.present_mut() {
            if item.task.id == id && verdict == Verdict::Keep {
                let kept = item.edit();
                kept.desired = kept.running_goal();
                let (kept_at_index, kept_at) = (context.snapshot.index(), Some(context.now));
                kept.failover = Failover { kept_at_index, kept_at, ..Failover::default() };
            } else if item.task.id == id {
                item.edit().failover.lost_at = None;
            } else if verdict == Verdict::Keep && replaces(item, &task) {
                // A replacement that stayed in the history would count as the slot's newest task.
                item.stop(StopMode::Remove);
            }
        }
        slot.sort();
    }
}

fn decide(context: &mut ServiceContext<'_>, slots: &Slots, key: &SlotKey, task: &Task) -> Verdict {
    let (Some(node), Some(slot)) = (node_of(context.snapshot, task), slots.get(key)) else { return Verdict::Stop };
    if task.status.state.is_terminal() || is_superseded(context, slot, task) {
        Verdict::Stop
    } else if node.status.state != NodeState::Ready || !context.has_elapsed(node.status.since, REPORT_TIME) {
        Verdict::Wait
    } else if is_current(context, task)
        && suits(context, node, task)
        && has_its_volumes(context, node, task)
        && fits_its_run(context, slots, key)
    {
        Verdict::Keep
    } else {
        Verdict::Stop
    }
}

/// Returns true if `item` is meant to take over from the lost task, or was created for that purpose.
fn replaces(item: &SlotTask, lost: &Task) -> bool {
    let is_later = lost.failover.lost_at.is_some_and(|at| item.task.meta.created_at >= at);
    item.task.id != lost.id && (item.is_wanted() || is_later)
}

/// Returns true if a replacement has run. For a task with a pinned volume, it is enough that a replacement has a node,
/// because it may already be writing to another copy of the volume.
fn is_superseded(context: &ServiceContext<'_>, slot: &Slot, lost: &Task) -> bool {
    let is_pinned = pinned_volumes(lost, context.service).next().is_some();
    slot.present().filter(|item| replaces(item, lost)).any(|item| {
        let status = &item.task.status;
        let has_run = status.running_at.is_some() || matches!(status.state, TaskState::Running | TaskState::Complete);
        has_run || is_pinned && item.task.node_id.is_some()
    })
}

/// Returns true if the service still needs this task. The secrets, configs and networks of a stopped task can be
/// deleted, so they are checked too.
fn is_current(context: &ServiceContext<'_>, task: &Task) -> bool {
    context.is_up_to_date(&Task { desired: task.running_goal(), ..task.clone() })
        && task.spec.payloads().eq(context.service.spec.task.payloads())
        && task.attachments.iter().all(|attachment| context.snapshot.network(&attachment.network).is_some())
        && task.job_iteration.is_none_or(|run| context.runs.contains(&run))
}

/// Returns true if the task may stay on the node. Its reservations and host ports need no check, because a task holds
/// them until it has ended.
fn suits(context: &ServiceContext<'_>, node: &Node, task: &Task) -> bool {
    let spec = &context.service.spec.task;
    let max_replicas = spec.placement.as_ref().map_or(0, |placement| placement.max_replicas);
    let others = context.snapshot.tasks_on_node(&node.id).filter(|other| {
        other.service_id == task.service_id && other.is_active() && other.slot_key() != task.slot_key()
    });
    node.spec.availability != Availability::Drain
        && spec.is_allowed_on(node)
        && (max_replicas == 0 || (others.count() as u64) < max_replicas)
}

/// Returns true if the node still has the current copy of the task's pinned volumes, and no operation needs the task to
/// stop.
fn has_its_volumes(context: &ServiceContext<'_>, node: &Node, task: &Task) -> bool {
    let (snapshot, spec) = (context.snapshot, &context.service.spec);
    let mut operations = task.local_mounts().filter_map(|mount| operation_in_progress(snapshot, &mount.name));
    operations.all(|operation| matches!(operation.kind, OperationKind::Backup(_)) && !operation.holds_tasks())
        && pinned_volumes(task, context.service).all(|name| {
            observe(snapshot, &name, Evidence::Assigned).copy_of(&spec.name).is_some_and(|copy| copy.node == node.id)
        })
}

/// Returns false if other slots have taken all the places that a job's concurrency limit allows.
fn fits_its_run(context: &ServiceContext<'_>, slots: &Slots, key: &SlotKey) -> bool {
    let Mode::ReplicatedJob { max_concurrent: limit @ 1.., .. } = context.service.spec.mode else { return true };
    let is_busy = |slot: &&Slot| slot.present().any(|i| i.is_wanted() && i.task.status.state != TaskState::Complete);
    (slots.values().filter(|slot| slot.key.run == key.run && slot.key != *key).filter(is_busy).count() as u64) < limit
}

fn node_of<'a>(snapshot: &'a Snapshot, task: &Task) -> Option<&'a Node> {
    task.node_id.as_ref().and_then(|id| snapshot.node(id)).map(AsRef::as_ref)
}
