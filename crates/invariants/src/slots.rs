//! Checks invariant S17: at most one task should run in each slot (one replica of a service).
//!
//! A second task is allowed in three cases: during a start-first update, during a move to another node, and as a
//! *standby* (a replacement that is prepared but not started yet). In addition, a task must not start while its
//! predecessor is still stopping on a node that is up. In a canary deployment, these rules apply separately to a slot's
//! canary task and its stable task.

use crate::Violation;
use model::{Node, NodeState, Service, ServiceId, SlotKey, Task, TaskState, UpdateOrder};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{Commit, Object, Snapshot};

// Promise: S17
pub(crate) fn check_state(snapshot: &Snapshot, out: &mut Vec<Violation>) {
    for service in snapshot.services_with_tasks() {
        for (slot, desired) in desired_tasks_by_slot(snapshot, service) {
            let versions: BTreeSet<u64> = desired.iter().map(|t| t.spec_version).collect();
            // A rebalancing move allows two tasks in a slot. Only the service object records such a move. If the
            // service was removed, a move cannot be ruled out, so allow two tasks.
            let is_moved = || snapshot.service(service).is_none_or(|s| is_moved(s, &desired));
            if desired.len() > 2 || desired.len() == 2 && versions.len() < 2 && !is_moved() {
                out.push(too_many(service, &slot, &desired));
            }
        }
    }
}

/// A slot gets a second task only in a start-first update, as a standby, or for a move.
// Promise: S17
pub(crate) fn check_commit(commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    let created = commit.deltas.iter().filter(|d| d.before.is_none()).filter_map(|d| match &d.after {
        Some(Object::Task(t)) if t.should_run() => Some((t.service_id.clone(), t.slot_key())),
        _ => None,
    });
    let slots: BTreeSet<(ServiceId, SlotKey)> = created.collect();
    let services: BTreeSet<&ServiceId> = slots.iter().map(|(s, _)| s).collect();
    for service in services {
        let may_have_two = |desired: &[&Arc<Task>]| {
            let has_standby = desired.iter().any(|t| t.is_held_back());
            let has_canary = |s: &Service| desired.iter().filter(|t| s.is_canary(t)).count() == 1;
            has_standby
                || after.service(service).is_some_and(|s| {
                    uses_start_first(s) || overlaps_by_default(s, desired) || is_moved(s, desired) || has_canary(s)
                })
        };
        for (slot, desired) in desired_tasks_by_slot(after, service) {
            if desired.len() > 1 && !may_have_two(&desired) && slots.contains(&(service.clone(), slot.clone())) {
                out.push(too_many(service, &slot, &desired));
            }
        }
    }
}

/// Checks that the commit does not let a task start before its predecessor has ended. The check does not apply if two
/// tasks of the slot are meant to run at the same time. `check_state` and `check_commit` cover that case.
// Promise: S17
pub(crate) fn check_predecessors_ended(before: &Snapshot, commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    let starting = commit.deltas.iter().filter_map(|d| match (&d.before, &d.after) {
        // A task that is kept after a failover does not start: it has never stopped.
        (Some(Object::Task(b)), _) if b.is_stop_provisional() => None,
        (Some(Object::Task(b)), Some(Object::Task(a))) if may_run(a) && !may_run(b) => Some(a),
        (None, Some(Object::Task(a))) if may_run(a) => Some(a),
        _ => None,
    });
    let mut slots: BTreeMap<&ServiceId, BTreeMap<SlotKey, &Arc<Task>>> = BTreeMap::new();
    starting.for_each(|t| _ = slots.entry(&t.service_id).or_default().insert(t.slot_key(), t));
    for (service, started) in slots {
        let desired = desired_tasks_by_slot(after, service);
        let is_canary = |t: &Task| [before, after].iter().any(|s| s.service(service).is_some_and(|s| s.is_canary(t)));
        let peers = |new: &Task| {
            desired.get(&new.slot_key()).into_iter().flatten().filter(|t| is_canary(t) == is_canary(new)).count()
        };
        for old in after.tasks_of_service(service).filter(|t| !t.should_run() && awaits_final_status(before, t)) {
            let successor = started.get(&old.slot_key()).filter(|new| is_canary(new) == is_canary(old));
            let Some(new) = successor.filter(|new| peers(new) == 1) else { continue };
            let message = format!("task {} may run while task {} of its slot is being stopped", new.id, old.id);
            out.push(Violation::new("S17", message));
        }
        let was_held_back = |t: &Task| before.task(&t.id).is_some_and(|t| t.is_held_back());
        for new in started.values().filter(|new| was_held_back(new)) {
            if peers(new) > 1 {
                out.push(Violation::new(
                    "S17",
                    format!("standby task {} may run alongside the task it replaces", new.id),
                ));
            }
        }
    }
}

pub(crate) fn may_run(task: &Task) -> bool {
    task.is_active() && task.node_id.is_some() && task.desired >= TaskState::Running
}

/// Returns true if the task's node is up and has not reported the task's end yet.
fn awaits_final_status(snapshot: &Snapshot, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
    let is_up = |n: &Arc<Node>| n.status.state != NodeState::Down;
    !task.status.state.is_terminal() && node.is_some_and(is_up)
}

fn uses_start_first(service: &Service) -> bool {
    [&service.spec.update, &service.spec.rollback].into_iter().flatten().any(|c| c.order == UpdateOrder::StartFirst)
}

/// Returns true if a deployment's defaults allow both tasks, which they never do for tasks with data.
fn overlaps_by_default(service: &Service, desired: &[&Arc<Task>]) -> bool {
    service.progress.rollout.as_ref().is_some_and(|rollout| rollout.starts_first || rollout.rollback_starts_first)
        && !desired.iter().any(|task| task.writes_data())
}

/// Returns true if one of the tasks is the target of a rebalancing move, or leaves a drained node and has no data.
fn is_moved(service: &Service, desired: &[&Arc<Task>]) -> bool {
    let moving = service.progress.rebalance.as_ref().and_then(|r| r.moving.as_ref());
    moving.is_some_and(|m| desired.iter().any(|t| t.id == m.task))
        || desired.iter().any(|t| t.is_departing() && !t.spec.writes_data())
}

fn desired_tasks_by_slot<'a>(snapshot: &'a Snapshot, service: &ServiceId) -> BTreeMap<SlotKey, Vec<&'a Arc<Task>>> {
    let mut slots: BTreeMap<SlotKey, Vec<&Arc<Task>>> = BTreeMap::new();
    for task in snapshot.tasks_of_service(service).filter(|t| t.should_run()) {
        slots.entry(task.slot_key()).or_default().push(task);
    }
    slots
}

fn too_many(service: &ServiceId, slot: &SlotKey, desired: &[&Arc<Task>]) -> Violation {
    let ids: Vec<&str> = desired.iter().map(|t| t.id.as_str()).collect();
    Violation::new(
        "S17",
        format!("{slot} of service {service} has {} tasks that should run: {}", ids.len(), ids.join(", ")),
    )
}
