//! Assigns a service's pending tasks to nodes.
//!
//! A slot is one replica of the service. It holds the replica's current task and its earlier tasks. The assignments
//! become part of a plan: the changes that one reconcile pass commits in a single transaction.

use crate::allocator::endpoint::AllocationError;
use crate::orchestrator::restart::{self, ShutdownState};
use crate::orchestrator::{failover, standby};
use crate::planning::context::ServiceContext;
use crate::planning::kept_places;
use crate::planning::plan::Planner;
use crate::planning::slot::{RestartState, Slot, SlotTask, Slots, StopMode};
use crate::scheduler::{
    ClusterView, HeldResources, NodeAssignment, ScheduleResult, TaskDistribution, TaskRequirements, UnplacedReason,
};
use crate::volumes::{Affinity, local_data, previous_node, required_volumes};
use model::{Attachment, NodeId, Task, TaskCause, TaskState, UpdateState, limits};
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// Assigns unplaced tasks to nodes, and records the reason on those that cannot be placed.
///
/// During a canary deployment, the stable tasks and the canaries are placed in separate calls. `others` holds the set
/// that is not being placed, so that both sets are counted when spreading tasks across nodes.
pub(crate) fn place_tasks(
    context: &mut ServiceContext<'_>,
    slots: &mut Slots,
    others: &Slots,
    planner: &mut Planner<'_>,
) {
    let snapshot = context.snapshot;
    slots.values().flat_map(|s| vacated_nodes(snapshot, s)).for_each(|n| planner.discount_task(n));
    if !slots.values().flat_map(|s| &s.items).any(SlotTask::is_unplaced) {
        return;
    }
    if let Some(reason) = context.blocked_reason.map(|reason| UnplacedReason::other(reason.to_owned())) {
        let unplaced = slots.values_mut().flat_map(|s| &mut s.items).filter(|i| i.is_unplaced());
        unplaced.for_each(|item| assign(item, None, Some(&reason), context));
        return;
    }
    // This plan may be stopping tasks in `others`. Such a task still counts toward its node's total until the stop is
    // committed, so read the task from the snapshot.
    let others = others.values().flat_map(Slot::present);
    let others = others.map(|i| snapshot.task(&i.task.id).filter(|t| t.node_id.is_some()).unwrap_or(&i.task).as_ref());
    let tasks = slots.values().flat_map(|s| s.present()).map(|i| i.task.as_ref()).chain(others);
    let mut spread = TaskDistribution::of(tasks, context.service.spec_version, context.now);
    standby::discount_old_tasks(slots, &mut spread);
    slots.values().filter_map(|slot| failover::returned_node(snapshot, slot)).for_each(|node| spread.add(node));
    // A slot may stop one task and start another in the same plan. If the plan is too large, it is truncated and may
    // lose both changes. The old task then keeps running. If another slot had taken its place, the node could exceed
    // `max_replicas`. The place is therefore reserved for the slot's own new task. `kept_by` returns the nodes on which
    // a slot has such a reservation.
    let is_limited =
        |i: &SlotTask| i.is_unplaced() && i.task.spec.placement.as_ref().is_some_and(|p| p.max_replicas > 0);
    let is_limited = slots.values().flat_map(|s| &s.items).any(is_limited);
    let kept_by = |slot: &Slot| -> Vec<NodeId> {
        let keeps = is_limited && slot.present().any(|i| i.is_new() || i.is_unplaced());
        // A standby is a replacement that is prepared while the old task runs. If the standby fails, the old task
        // stays, so no other slot may use the old task's capacity yet.
        let vacated = standby::vacated_node(slot).filter(|_| is_limited);
        vacated_nodes(snapshot, slot).filter(|_| keeps).chain(vacated).cloned().collect()
    };
    slots.values().flat_map(kept_by).for_each(|node| spread.add(&node));
    let has_volumes = context.service.spec.task.has_local_volumes();
    let mut fresh: Vec<&mut SlotTask> = Vec::new();
    for slot in slots.values_mut().filter(|slot| slot.present().any(SlotTask::is_unplaced)) {
        if failover::returned_node(snapshot, slot).is_some() {
            continue;
        }
        // Do not assign a task yet if it would start immediately and its predecessor may still be running. This happens
        // when the predecessor's node was down and has reconnected.
        let would_run = |i: &SlotTask| i.is_unplaced() && i.task.desired >= TaskState::Running;
        if slot.starts_alone() && slot.present().any(would_run) && !restart::is_free(context, slot) {
            continue;
        }
        let old = kept_places::reusable(planner.view(), slot);
        // Only resources on schedulable nodes matter, because nothing is placed on the others. The exception is a task
        // with volumes, which can restart on a drained node.
        let view = planner.view();
        let old: Vec<HeldResources> = old.into_iter().filter(|h| has_volumes || view.takes_tasks(&h.node)).collect();
        let mut kept = kept_by(slot);
        let previous = previous_node(slot);
        let full_nodes = earlier_full_nodes(snapshot, slot);
        let home = local_data::home(context.service, slot).filter(|home| planner.view().takes_tasks(&home.node));
        let origin = node_before_migration(slot).filter(|node| planner.view().takes_tasks(node));
        for item in slot.present_mut().filter(|i| i.is_unplaced()) {
            let affinity = Affinity::of(context, planner, &item.task, previous.as_ref());
            let affinity = match (affinity.or_home(home.as_ref(), &item.task.spec), &origin) {
                (Affinity::None, Some(node)) => {
                    Affinity::Preferred { nodes: vec![node.clone()], specs: Vec::new(), otherwise: None }
                }
                (affinity, _) => affinity,
            };
            if old.is_empty()
                && full_nodes.is_empty()
                && item.task.for_node.is_none()
                && matches!(affinity, Affinity::None)
            {
                fresh.push(item);
                continue;
            }
            kept.iter().for_each(|node| spread.subtract(node));
            place_one(item, context, planner, |view, task| affinity.place(view, task, &mut spread, &old, &full_nodes));
            if let Some(taken) = kept.iter().position(|node| item.task.node_id.as_ref() == Some(node)) {
                kept.swap_remove(taken);
            }
            kept.iter().for_each(|node| spread.add(node));
        }
    }
    while !fresh.is_empty() {
        let sample = fresh[0].task.clone();
        let (equal, others) = fresh.into_iter().partition(|i| {
            let same = Arc::ptr_eq(&i.task.spec, &sample.spec) || i.task.spec == sample.spec;
            same && i.task.host_ports == sample.host_ports
        });
        fresh = others;
        let equal: Vec<&mut SlotTask> = equal;
        let request = TaskRequirements::new(&sample.spec, &sample.host_ports);
        // Allocate addresses first, because there is no point in selecting a node for a task that gets no address.
        let (mut addresses, mut address_error) = (Vec::new(), None);
        while addresses.len() < equal.len() && address_error.is_none() {
            match planner.attach(context.service) {
                Ok(attachments) => addresses.push(attachments),
                Err(error) => address_error = Some(address_reason(&error)),
            }
        }
        let placed = planner.view().place(&request, &mut spread, addresses.len());
        let left = addresses.split_off(placed.assignments.len());
        left.iter().for_each(|attachments| planner.allocations.release(attachments));
        let unplaced_reason = placed.unplaced_reason.or(address_error);
        let mut assignments = placed.assignments.into_iter().zip(addresses);
        for item in equal {
            assign(item, assignments.next(), unplaced_reason.as_ref(), context);
            planner.volumes.record_placement(&item.task, &context.service.spec.mode);
        }
    }
    fall_back_to_stop_first(context, slots, planner, &mut spread);
    standby::resolve_deadlocks(context, slots, planner, &spread);
    local_data::inherit(context, slots);
}

/// Returns the node on which the slot ran before the migration from Docker Swarm. That node is preferred because it has
/// the image and the data of bind mounts.
///
/// The preference also applies to restarts, because tasks often exit when all services start at the same time. It lasts
/// while all of the slot's later assigned tasks ran on that node and ended as `Complete` or `Failed`.
fn node_before_migration(slot: &Slot) -> Option<NodeId> {
    let origin = &slot.present().find(|item| item.was_stopped_for_migration())?.task;
    let has_exited = |task: &Task| matches!(task.status.state, TaskState::Complete | TaskState::Failed);
    let mut later = slot.present().filter(|item| item.task.node_id.is_some() && item.task.id != origin.id);
    origin.node_id.clone().filter(|_| later.all(|item| item.task.node_id == origin.node_id && has_exited(&item.task)))
}

/// Returns the nodes of the slot's tasks that this plan stops.
fn vacated_nodes<'a>(snapshot: &'a Snapshot, slot: &'a Slot) -> impl Iterator<Item = &'a NodeId> {
    let was_active = |i: &&SlotTask| snapshot.task(&i.task.id).is_some_and(|t| t.is_active());
    slot.items.iter().filter(|i| !i.task.should_run()).filter(was_active).filter_map(|i| i.task.node_id.as_ref())
}

/// Returns the nodes that had a task of this slot and now have a nearly full disk, most recently used node first.
fn earlier_full_nodes(snapshot: &Snapshot, slot: &Slot) -> Vec<NodeId> {
    let nodes = slot.items.iter().rev().filter_map(|i| i.task.node_id.as_ref());
    nodes.filter(|id| snapshot.node(id).is_some_and(|node| node.is_disk_full())).cloned().collect()
}

fn address_reason(error: &AllocationError) -> UnplacedReason {
    let is_exhausted = matches!(error, AllocationError::Exhausted { .. });
    UnplacedReason {
        cause: if is_exhausted { TaskCause::NoAddress } else { TaskCause::Other },
        message: error.to_string(),
    }
}

/// Allocates one task's addresses and assigns it to the node that `find` selects.
fn place_one(
    item: &mut SlotTask,
    context: &ServiceContext<'_>,
    planner: &mut Planner<'_>,
    find: impl FnOnce(&mut ClusterView, &Task) -> ScheduleResult,
) {
    let attachments = match planner.attach(context.service) {
        Ok(attachments) => attachments,
        Err(address_error) => return assign(item, None, Some(&address_reason(&address_error)), context),
    };
    let placed = find(planner.view(), &item.task);
    match placed.assignments.into_iter().next() {
        Some(assignment) => {
            assign(item, Some((assignment, attachments)), None, context);
            planner.volumes.record_placement(&item.task, &context.service.spec.mode);
        }
        None => {
            planner.allocations.release(&attachments);
            assign(item, None, placed.unplaced_reason.as_ref(), context);
        }
    }
}

/// Falls back to stop-first when a start-first replacement cannot be placed while its old task is running. Without the
/// fallback, the replacement would wait indefinitely. The fallback applies only if stopping the old task makes room for
/// the replacement.
fn fall_back_to_stop_first(
    context: &mut ServiceContext<'_>,
    slots: &mut Slots,
    planner: &mut Planner<'_>,
    spread: &mut TaskDistribution,
) {
    let state = context.service.current_update().map(|u| u.state);
    if !state.is_none_or(UpdateState::is_in_progress) {
        return;
    }
    let is_old = |i: &&SlotTask| i.is_wanted() && i.task.node_id.is_some() && !i.task.status.state.is_terminal();
    let starts_first = |i: &SlotTask| i.is_unplaced() && !i.task.is_held_back();
    let waits = |s: &Slot| s.present().any(starts_first) && s.present().any(|i| is_old(&i));
    if !slots.values().any(waits) {
        return;
    }
    // Do not fall back while any of these slots has a stopping task, because that task is about to free capacity.
    let stops =
        |i: &SlotTask| !i.is_wanted() && restart::shutdown_state(context.snapshot, &i.task) == ShutdownState::Stopping;
    if slots.values().flat_map(Slot::present).any(stops) {
        return;
    }
    for slot in slots.values_mut().filter(|s| waits(s)) {
        let (Some(new), Some(old)) = (slot.present().find(|i| i.is_unplaced()), slot.present().find(is_old)) else {
            continue;
        };
        let (new, old) = (new.task.clone(), old.task.clone());
        let request = TaskRequirements::new(&new.spec, &new.host_ports);
        let attachments = planner.attach(context.service);
        // If the task needs resources, host ports or addresses, wait a while, because other services may free some.
        // Otherwise only this service's own limits block it, so waiting would not help.
        let timeout = if request.reserves() || attachments.is_err() {
            limits::START_FIRST_CAPACITY_TIMEOUT
        } else {
            Duration::ZERO
        };
        let Some(from) = old.node_id.clone().filter(|_| context.has_elapsed(new.meta.created_at, timeout)) else {
            attachments.iter().for_each(|a| planner.allocations.release(a));
            continue;
        };
        let attachments = match attachments {
            Ok(attachments) => attachments,
            Err(address_error) => {
                // Stop the old task if it holds an address on the network that has run out of addresses. The new task
                // waits until the old task has ended and freed the address.
                if address_error.is_held_by(&old) {
                    slot.present_mut().filter(|i| i.task.id == old.id).for_each(|i| i.stop(StopMode::Shutdown));
                }
                continue;
            }
        };
        let held = HeldResources::by([old.as_ref()]);
        spread.subtract(&from);
        let affinity = Affinity::of(context, planner, &new, Some(&from));
        let placed = affinity.place(planner.view(), &new, spread, &held, std::slice::from_ref(&from));
        let Some(assignment) = placed.assignments.into_iter().next() else {
            planner.allocations.release(&attachments);
            spread.add(&from);
            continue;
        };
        let keeps_old = old.status.state == TaskState::Running && standby::is_supported(context);
        if assignment.node != from {
            if keeps_old { spread.add(&from) } else { planner.discount_task(&from) }
        }
        for item in slot.present_mut().filter(|i| i.is_wanted() && !(keeps_old && i.task.id == old.id)) {
            if item.is_unplaced() { item.remove() } else { item.stop(StopMode::Shutdown) }
        }
        slot.add(context, RestartState { failures: new.failures, ..RestartState::default() });
        if let Some(new) = slot.items.last_mut() {
            assign(new, Some((assignment, attachments)), None, context);
            planner.volumes.record_placement(&new.task, &context.service.spec.mode);
        }
    }
}

/// Assigns the task to a node with its addresses, or records why it cannot be placed.
pub(crate) fn assign(
    item: &mut SlotTask,
    assignment: Option<(NodeAssignment, Vec<Attachment>)>,
    unplaced_reason: Option<&UnplacedReason>,
    context: &ServiceContext<'_>,
) {
    let now = context.now;
    if let Some((assignment, attachments)) = assignment {
        let task = item.edit();
        task.required_volumes = required_volumes(context, task, &assignment.node);
        task.node_id = Some(assignment.node);
        task.generic = assignment.generic;
        task.attachments = attachments;
        task.status.state = TaskState::Assigned;
        task.status.at = now;
        task.status.message = match task.for_node {
            Some(_) => "scheduler confirmed task can run on preassigned node".into(),
            None => "scheduler assigned task to node".into(),
        };
        (task.status.cause, task.status.err) = (None, String::new());
    } else if let Some(reason) = unplaced_reason.filter(|reason| item.task.status.err != reason.message) {
        let task = item.edit();
        task.status.state = TaskState::Pending;
        task.status.at = now;
        (task.status.cause, task.status.err) = (Some(reason.cause), reason.message.clone());
    }
}
