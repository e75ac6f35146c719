//! Moves running replicas without local data off drained nodes, in their service's update order.
//!
//! Such a task gets a [`Departure`], and then a replacement beside it: one that starts at once (start-first), or a
//! standby (stop-first). The updater stops the old task when the replacement is running or prepared. A task whose
//! replacement fits on no node stops without one.
//!
//! A step that takes a replica out of service waits while fewer than half of the replicas would remain. The restart
//! supervisor stops all other tasks of a drained node at once, and these after [`limits::DRAIN_TIMEOUT`].

use crate::eligibility::is_down;
use crate::orchestrator::{paused_update, restart, stop_order};
use crate::planning::context::ServiceContext;
use crate::planning::order::drain_order;
use crate::planning::slot::{Handover, RestartState, Slot, SlotTask, Slots, StopMode};
use crate::plural::pluralize;
use crate::volume_location::pinned_volumes;
use model::{Availability, Departure, Node, Service, Task, TaskState, UpdateOrder, limits};
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// The minimum time between two replacements of one task.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The next step of a departing task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Replace(UpdateOrder),
    Stop,
}

/// Tells the user why tasks still run on a drained node.
pub fn status_line(snapshot: &Snapshot, service: &Service) -> Option<String> {
    let count = snapshot.tasks_of_service(&service.id).filter(|task| task.is_departing()).count();
    let (tasks, minutes) = (pluralize(count, "task stays", "tasks stay"), limits::DRAIN_TIMEOUT.as_secs() / 60);
    (count > 0).then(|| format!("{tasks} on a drained node until a replacement is ready, for up to {minutes} minutes"))
}

/// Advances the departures by one step.
pub(crate) fn advance(context: &mut ServiceContext<'_>, slots: &mut Slots) {
    let snapshot = context.snapshot;
    if context.service.spec.replicas().is_none() || context.bugs.keep_drained.is_on() {
        return;
    }
    for slot in slots.values_mut() {
        cancel_departure(context, slot);
        while let Some(i) = slot.items.iter().position(|item| must_depart(context, slot, item)) {
            let departure = Departure { since: context.now, replaced_at: None };
            slot.items[i].edit().failover.departure = Some(Box::new(departure));
            slot.sort();
        }
    }
    if slots.values().all(|slot| slot.departing().is_none()) {
        return;
    }
    // A replica that fits on no node is not worth waiting for, unless its old version may still restart elsewhere.
    let may_return = |item: &SlotTask| item.task.failover.departure.is_some() && item.is_dirty(context);
    let is_placed = |item: &SlotTask| item.is_wanted() && item.task.node_id.is_some();
    let has_node = |slot: &&Slot| slot.is_wanted() && slot.present().any(|item| is_placed(item) || may_return(item));
    let serving = slots.values().filter(|slot| keeps_serving(snapshot, slot)).count();
    let mut spare = serving.saturating_sub(slots.values().filter(has_node).count() / 2);
    for slot in slots.values_mut() {
        let Some(step) = next_step(context, slot) else { continue };
        if step == Step::Stop && stop_order::awaits_dependents(context) {
            continue;
        }
        if step != Step::Replace(UpdateOrder::StartFirst) && keeps_serving(snapshot, slot) {
            let Some(left) = spare.checked_sub(1) else { continue };
            spare = left;
        }
        match step {
            Step::Replace(order) => add_replacement(context, slot, order),
            Step::Stop => slot.present_mut().filter(|i| i.task.is_departing()).for_each(|i| i.stop(StopMode::Shutdown)),
        }
        slot.sort();
    }
}

fn node_of<'a>(snapshot: &'a Snapshot, task: &Task) -> Option<&'a Arc<Node>> {
    snapshot.node(task.node_id.as_ref()?)
}

fn is_drained(snapshot: &Snapshot, task: &Task) -> bool {
    node_of(snapshot, task).is_some_and(|node| node.spec.availability == Availability::Drain)
}

fn is_serving(snapshot: &Snapshot, item: &SlotTask) -> bool {
    item.is_wanted() && item.task.status.state == TaskState::Running && !is_down(node_of(snapshot, &item.task))
}

/// Returns true if the slot has a running task, and no standby that is about to stop it.
fn keeps_serving(snapshot: &Snapshot, slot: &Slot) -> bool {
    // The standby of an update may wait for a node indefinitely.
    let is_due = |handover: Handover<'_>| {
        let is_of_drain = handover.old.failover.departure.as_ref().is_some_and(|own| own.replaced_at.is_some());
        is_of_drain || handover.standby.node_id.is_some()
    };
    !slot.handover().is_some_and(is_due) && slot.present().any(|item| is_serving(snapshot, item))
}

fn must_depart(context: &ServiceContext<'_>, slot: &Slot, item: &SlotTask) -> bool {
    let task = &item.task;
    is_serving(context.snapshot, item)
        && is_drained(context.snapshot, task)
        && !task.is_departing()
        && task.spec.container().is_some()
        && !task.writes_data()
        && pinned_volumes(task, context.service).next().is_none()
        && restart::may_restart(context.service, slot, item)
}

/// Keeps a task whose node is no longer drained, and discards its replacement, unless that is already running.
fn cancel_departure(context: &ServiceContext<'_>, slot: &mut Slot) {
    let snapshot = context.snapshot;
    let kept = slot.departing().filter(|old| is_serving(snapshot, old) && !is_drained(snapshot, &old.task));
    let Some(kept) = kept.map(|old| old.task.id.clone()) else { return };
    if slot.present().any(|item| item.task.id != kept && is_serving(snapshot, item)) {
        return;
    }
    forget_failed_replacements(context, slot);
    for item in slot.present_mut().filter(|item| item.is_wanted()) {
        if item.task.id == kept {
            let failover = &mut item.edit().failover;
            (failover.departure, failover.kept_at_index) = (None, snapshot.index());
        } else {
            item.stop(StopMode::Remove);
        }
    }
    slot.sort();
}

/// Deletes the failed replacements if they would use up the restart attempts of a replica that has never stopped. Those
/// of an outdated task stay, because the updater counts them.
fn forget_failed_replacements(context: &ServiceContext<'_>, slot: &mut Slot) {
    let is_limited = context.service.spec.task.restart_policy().max_attempts.is_some_and(|count| count > 0);
    let old = slot.departing().filter(|old| is_limited && !old.is_dirty(context));
    let Some(since) = old.and_then(|old| old.task.failover.departure.as_ref()).map(|departure| departure.since) else {
        return;
    };
    let has_failed = |item: &&mut SlotTask| !item.is_wanted() && item.ended_on_its_own();
    slot.present_mut().filter(has_failed).filter(|item| item.task.meta.created_at >= since).for_each(SlotTask::remove);
}

fn next_step(context: &mut ServiceContext<'_>, slot: &Slot) -> Option<Step> {
    let old = &slot.departing().filter(|old| is_serving(context.snapshot, old))?.task;
    let departure = old.failover.departure.as_ref()?;
    if context.has_elapsed(departure.since, limits::DRAIN_TIMEOUT) {
        return None;
    }
    if let Some(new) = slot.present().find(|item| item.is_wanted() && item.task.id != old.id) {
        return new.is_unplaced().then_some(Step::Stop);
    }
    let (service, order) = (context.service, drain_order(context.service, old));
    // A canary takes the slot's second place, and a paused update stops its standbys.
    let may_add = context.stored_service().progress.canary.is_none()
        && !service.holds_back_tasks()
        && (order == UpdateOrder::StartFirst || !paused_update::is_paused(service));
    if !may_add {
        return Some(Step::Stop);
    }
    let is_due = departure.replaced_at.is_none_or(|at| context.has_elapsed(at, RETRY_INTERVAL));
    (is_due && restart::is_free(context, slot)).then_some(Step::Replace(order))
}

fn add_replacement(context: &ServiceContext<'_>, slot: &mut Slot, order: UpdateOrder) {
    let repeated = paused_update::task_to_repeat(context, slot).map(|old| old.task.clone());
    forget_failed_replacements(context, slot);
    slot.add(context, RestartState::default());
    for old in slot.present_mut().filter(|item| item.task.is_departing()) {
        let failover = &mut old.edit().failover;
        // If this replacement fails and is pruned, the next one needs another ID.
        failover.kept_at_index = context.snapshot.index() + 1;
        failover.departure.iter_mut().for_each(|departure| departure.replaced_at = Some(context.now));
    }
    let Some(new) = slot.items.last_mut().map(SlotTask::edit) else { return };
    if let Some(old) = repeated {
        paused_update::repeat(context, &old, new);
    }
    if order == UpdateOrder::StartFirst {
        new.desired = TaskState::Running;
    }
}
