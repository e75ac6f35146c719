//! Assigns a service's pending tasks to nodes.
//!
//! A slot is one replica of the service. It holds the replica's current task and its earlier tasks. The assignments
//! become part of a plan: the changes that one reconcile pass commits in a single transaction.

mod start_first;
mod waiting_update;

use crate::allocator::endpoint::AllocationError;
use crate::lost_tasks;
use crate::orchestrator::{failover, restart, standby};
use crate::planning::context::ServiceContext;
use crate::planning::kept_places;
use crate::planning::placement_rule::PlacementRule;
use crate::planning::plan::Planner;
use crate::planning::slot::{Slot, SlotTask, Slots};
use crate::planning::ties::Ties;
use crate::rehearsal::obstacle;
use crate::scheduler::{
    ClusterView, HeldResources, NodeAssignment, ScheduleResult, TaskDistribution, TaskRequirements, UnplacedReason,
};
use crate::volume_location::pinned_volumes;
use crate::volumes::{describe_data, local_data, ties_in_plan};
use model::{Attachment, NodeId, Task, TaskCause, TaskState};
use std::sync::Arc;
use store::Snapshot;

/// The rules of the features. Each step of [`place_tasks`] applies them in this order.
const RULES: [&dyn PlacementRule; 6] = [
    &start_first::StopFirstFallback,
    &standby::Standbys,
    &failover::ReturnedNodes,
    &restart::Predecessors,
    &waiting_update::OldVersion,
    &local_data::LocalData,
];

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
        unplaced.for_each(|item| keep_pending(item, Some(&reason), context));
        return;
    }
    let mut spread = distribution(context, slots, others);
    RULES.iter().for_each(|rule| rule.adjust_counts(snapshot, slots, &mut spread));
    let is_limited =
        |i: &SlotTask| i.is_unplaced() && i.task.spec.placement.as_ref().is_some_and(|p| p.max_replicas > 0);
    let is_limited = slots.values().flat_map(|s| &s.items).any(is_limited);
    let reserved_by = |slot: &Slot| if is_limited { reserved_nodes(snapshot, slot) } else { Vec::new() };
    slots.values().flat_map(reserved_by).for_each(|node| spread.add(&node));
    let mut fresh: Vec<(&mut SlotTask, Ties)> = Vec::new();
    for slot in slots.values_mut().filter(|slot| slot.present().any(SlotTask::is_unplaced)) {
        let obstacle = slot.present().filter(|i| i.is_unplaced()).find_map(|i| obstacle(snapshot, &i.task.spec));
        let lost = slot.present().find(|i| i.is_unplaced()).and_then(|i| lost_tasks::obstacle(snapshot, &i.task));
        if let Some(reason) = obstacle.map(|obstacle| UnplacedReason::other(obstacle.to_string())) {
            slot.present_mut().filter(|i| i.is_unplaced()).for_each(|i| keep_pending(i, Some(&reason), context));
        } else if let Some(reason) = lost {
            wait_for_lost_task(context, slot, reason, planner);
        } else if !RULES.iter().any(|rule| rule.defers(context, slot)) {
            let reserved = reserved_by(slot);
            let other = others.get(&slot.key);
            place_slot(context, slot, other, reserved, planner, &mut spread, &mut fresh);
        }
    }
    place_in_batches(context, fresh, planner, &mut spread);
    RULES.iter().for_each(|rule| rule.finish(context, slots, planner, &mut spread));
}

/// Records why the slot's unplaced tasks wait. If their data is on the lost node too, its message has more remedies.
fn wait_for_lost_task(context: &ServiceContext<'_>, slot: &mut Slot, reason: String, planner: &mut Planner<'_>) {
    let Some(task) = slot.present().find(|i| i.is_unplaced()).map(|i| i.task.clone()) else { return };
    let ties = ties_in_plan(context, planner, (slot, None), &task);
    let reason = UnplacedReason::other(ties.explain(None).unwrap_or(reason));
    slot.present_mut().filter(|i| i.is_unplaced()).for_each(|i| keep_pending(i, Some(&reason), context));
}

/// Counts the service's tasks and recent failures on each node.
fn distribution(context: &ServiceContext<'_>, slots: &Slots, others: &Slots) -> TaskDistribution {
    let snapshot = context.snapshot;
    // This plan may be stopping tasks in `others`. Such a task still counts toward its node's total until the stop is
    // committed, so read the task from the snapshot.
    let others = others.values().flat_map(Slot::present);
    let others = others.map(|i| snapshot.task(&i.task.id).filter(|t| t.node_id.is_some()).unwrap_or(&i.task).as_ref());
    let tasks = slots.values().flat_map(|s| s.present()).map(|i| i.task.as_ref()).chain(others);
    TaskDistribution::of(tasks, context.service.spec_version, context.now)
}

/// Returns the nodes on which a place under `max_replicas` is reserved for the slot's own new task.
///
/// A slot may stop one task and start another in the same plan. If the plan is too large, it is truncated and may lose
/// both changes. The old task then keeps running. If another slot had taken its place, the node could exceed the limit.
fn reserved_nodes(snapshot: &Snapshot, slot: &Slot) -> Vec<NodeId> {
    let has_new_task = slot.present().any(|i| i.is_new() || i.is_unplaced());
    let by_rules = RULES.into_iter().filter_map(|rule| rule.reserved_node(slot));
    vacated_nodes(snapshot, slot).filter(|_| has_new_task).chain(by_rules).cloned().collect()
}

/// Places the slot's unplaced tasks that have a tie to some node, and adds the others to `fresh`. `reserved` holds the
/// slot's [`reserved_nodes`], and `other` its part in the other set of a canary deployment.
fn place_slot<'s>(
    context: &ServiceContext<'_>,
    slot: &'s mut Slot,
    other: Option<&Slot>,
    mut reserved: Vec<NodeId>,
    planner: &mut Planner<'_>,
    spread: &mut TaskDistribution,
    fresh: &mut Vec<(&'s mut SlotTask, Ties)>,
) {
    let stable = other.filter(|_| context.service.progress.canary.is_some());
    let unplaced = slot.present().filter(|i| i.is_unplaced());
    let all: Vec<Ties> = unplaced.map(|item| ties_in_plan(context, planner, (slot, stable), &item.task)).collect();
    let (view, mode) = (planner.view(), &context.service.spec.mode);
    // Only resources on schedulable nodes matter, because nothing is placed on the others. The exception is a task that
    // resumes on a drained or paused node.
    let mut old: Vec<HeldResources> = kept_places::reusable(view, slot);
    old.retain(|held| view.takes_tasks(&held.node) || all.iter().any(Ties::resumes));
    // A canary and its stable task run side by side, so only the first on a node takes over the slot's resources there.
    for item in other.into_iter().flat_map(Slot::present).filter(|item| item.is_wanted()) {
        old.retain(|held| item.task.node_id.as_ref() != Some(&held.node));
    }
    for (item, ties) in slot.present_mut().filter(|i| i.is_unplaced()).zip(all) {
        // Overlapping runs of a job share their volumes, and so can replicas. The next must see this one's placement.
        let is_followed = (mode.is_job() || !mode.has_single_slot() && context.service.has_one_node())
            && pinned_volumes(&item.task, context.service).next().is_some();
        if old.is_empty() && !is_followed && ties.allows_any_node(planner.view()) {
            fresh.push((item, ties));
            continue;
        }
        reserved.iter().for_each(|node| spread.subtract(node));
        place_one(item, &ties, context, planner, |view, task| ties.place(view, task, spread, &old));
        if let Some(taken) = reserved.iter().position(|node| item.task.node_id.as_ref() == Some(node)) {
            reserved.swap_remove(taken);
        }
        reserved.iter().for_each(|node| spread.add(node));
    }
}

/// Places tasks that may run on any node. Tasks with equal requirements share one call of the scheduler.
fn place_in_batches(
    context: &ServiceContext<'_>,
    mut fresh: Vec<(&mut SlotTask, Ties)>,
    planner: &mut Planner<'_>,
    spread: &mut TaskDistribution,
) {
    while !fresh.is_empty() {
        let sample = fresh[0].0.task.clone();
        let (equal, others) = fresh.into_iter().partition(|(i, _)| {
            let same = Arc::ptr_eq(&i.task.spec, &sample.spec) || i.task.spec == sample.spec;
            same && i.task.host_ports == sample.host_ports
        });
        fresh = others;
        let equal: Vec<(&mut SlotTask, Ties)> = equal;
        let paths = equal[0].1.paths().to_vec();
        let request = TaskRequirements::new(&sample.spec, &sample.host_ports).with_paths(&paths);
        // Allocate addresses first, because there is no point in selecting a node for a task that gets no address.
        let (mut addresses, mut address_error) = (Vec::new(), None);
        while addresses.len() < equal.len() && address_error.is_none() {
            match planner.attach(context.service) {
                Ok(attachments) => addresses.push(attachments),
                Err(error) => address_error = Some(address_reason(&error)),
            }
        }
        let placed = planner.view().place(&request, spread, addresses.len());
        let left = addresses.split_off(placed.assignments.len());
        left.iter().for_each(|attachments| planner.allocations.release(attachments));
        let unplaced_reason = placed.unplaced_reason.or(address_error);
        let mut assignments = placed.assignments.into_iter().zip(addresses);
        for (item, ties) in equal {
            match assignments.next() {
                Some((assignment, attachments)) => assign(item, assignment, attachments, &ties, context),
                None => keep_pending(item, unplaced_reason.as_ref(), context),
            }
            planner.volumes.record_placement(&item.task, context.service);
        }
    }
}

/// Returns the nodes of the slot's tasks that this plan stops.
fn vacated_nodes<'a>(snapshot: &'a Snapshot, slot: &'a Slot) -> impl Iterator<Item = &'a NodeId> {
    let was_active = |i: &&SlotTask| snapshot.task(&i.task.id).is_some_and(|t| t.is_active());
    slot.items.iter().filter(|i| !i.task.should_run()).filter(was_active).filter_map(|i| i.task.node_id.as_ref())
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
    ties: &Ties,
    context: &ServiceContext<'_>,
    planner: &mut Planner<'_>,
    find: impl FnOnce(&mut ClusterView, &Task) -> ScheduleResult,
) {
    let attachments = match planner.attach(context.service) {
        Ok(attachments) => attachments,
        Err(address_error) => return keep_pending(item, Some(&address_reason(&address_error)), context),
    };
    let placed = find(planner.view(), &item.task);
    match placed.assignments.into_iter().next() {
        Some(assignment) => {
            assign(item, assignment, attachments, ties, context);
            planner.volumes.record_placement(&item.task, context.service);
        }
        None => {
            planner.allocations.release(&attachments);
            keep_pending(item, placed.unplaced_reason.as_ref(), context);
        }
    }
}

/// Assigns the task to a node with its addresses, and records the ties that this breaks.
pub(crate) fn assign(
    item: &mut SlotTask,
    assignment: NodeAssignment,
    attachments: Vec<Attachment>,
    ties: &Ties,
    context: &ServiceContext<'_>,
) {
    let task = item.edit();
    describe_data(context, task, &assignment.node, ties);
    task.node_id = Some(assignment.node);
    task.generic = assignment.generic;
    task.attachments = attachments;
    task.status.state = TaskState::Assigned;
    task.status.at = context.now;
    task.status.message = match task.for_node {
        Some(_) => "scheduler confirmed task can run on preassigned node".into(),
        None => "scheduler assigned task to node".into(),
    };
    (task.status.cause, task.status.err) = (None, String::new());
}

/// Records why the task cannot be placed.
fn keep_pending(item: &mut SlotTask, reason: Option<&UnplacedReason>, context: &ServiceContext<'_>) {
    if let Some(reason) = reason.filter(|reason| item.task.status.err != reason.message) {
        let task = item.edit();
        task.status.state = TaskState::Pending;
        task.status.at = context.now;
        (task.status.cause, task.status.err) = (Some(reason.cause), reason.message.clone());
    }
}
