//! Checks the invariants of volume operations, such as moves, backups and restores. An operation *holds* a volume
//! during the phases in which no task may use it. No task starts while one of its volumes is held (S38). Operations on
//! the same volume never overlap (S39). The IDs refer to `docs/internals/specification.md`.

use crate::Violation;
use model::{
    Availability, Node, NodeId, NodeState, OnNodeLoss, OperationKind, OperationOutcome, Service, Task, VolumeOperation,
};
use model::{OperationPhase, STACK_LABEL, StopCause, TaskState};
use std::collections::BTreeSet;
use store::{Commit, Delta, Object, Snapshot};

pub(crate) fn check_commit(before: &Snapshot, commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    for delta in &commit.deltas {
        match &delta.after {
            Some(Object::Task(task)) => {
                check_not_held(before, task, after, out);
                check_not_torn(before, task, after, out);
            }
            Some(Object::VolumeOperation(operation)) => {
                check_exclusive(operation, after, out);
                check_common_switch(before, operation, after, out);
                if delta.before.is_none() {
                    check_return(before, operation, after, out);
                }
            }
            _ => {}
        }
        if let Some(operation) = succeeded(delta).filter(|operation| operation.kind == OperationKind::Move) {
            check_source_stopped(before, operation, out);
        }
    }
}

/// Returns the operation whose success this change records.
pub(crate) fn succeeded(delta: &Delta) -> Option<&VolumeOperation> {
    let Some(Object::VolumeOperation(operation)) = &delta.after else { return None };
    let was_decided = matches!(&delta.before, Some(Object::VolumeOperation(old)) if old.outcome.is_some());
    (!was_decided && operation.outcome == Some(OperationOutcome::Succeeded)).then_some(operation)
}

/// S38: no task is assigned or told to run on a node where an operation holds one of its volumes.
// Promise: S38
fn check_not_held(before: &Snapshot, task: &Task, after: &Snapshot, out: &mut Vec<Violation>) {
    let Some(node) = task.node_id.as_ref().filter(|_| task.should_run()) else { return };
    if before.task(&task.id).is_some_and(|old| old.node_id.is_some() && old.desired == task.desired) {
        return;
    }
    for mount in task.local_mounts() {
        if let Some(operation) = after.operations_of(&mount.name).find(|o| o.holds(&mount.name) && involves(o, node)) {
            let (task, volume, operation) = (&task.id, &mount.name, &operation.id);
            let message =
                format!("task {task} was assigned or started while operation {operation} holds volume {volume}");
            out.push(Violation::new("S38", message));
        }
    }
}

/// S38: no task of a stack is assigned or told to run once a restore has begun to replace the stack's data, until all
/// of that restore, or of a later one, has succeeded.
// Promise: S38
fn check_not_torn(before: &Snapshot, task: &Task, after: &Snapshot, out: &mut Vec<Violation>) {
    let was_running = before.task(&task.id).is_some_and(|old| old.node_id.is_some() && old.desired == task.desired);
    let Some(service) =
        after.service(&task.service_id).filter(|_| task.node_id.is_some() && task.should_run() && !was_running)
    else {
        return;
    };
    let is_switching = |operation: &VolumeOperation| {
        operation.phase == OperationPhase::Activating
            && operation.restored_stack().is_some_and(|stack| is_in_stack(service, stack))
    };
    let is_marked = service.is_stopped()
        && service.progress.stop.as_ref().is_some_and(|stop| stop.cause == StopCause::PartialRestore);
    if is_marked || after.volume_operations().any(|operation| is_switching(operation)) {
        out.push(Violation::new("S38", format!("task {} was assigned or started on partly restored data", task.id)));
    }
}

/// S38: the operations of a stack's restore begin to replace data in one commit, in which the whole stack is stopped.
// Promise: S38
fn check_common_switch(before: &Snapshot, operation: &VolumeOperation, after: &Snapshot, out: &mut Vec<Violation>) {
    let is_switching =
        |state: &Snapshot, id| state.volume_operation(id).is_some_and(|own| own.phase == OperationPhase::Activating);
    let Some(stack) = operation
        .restored_stack()
        .filter(|_| is_switching(after, &operation.id) && !is_switching(before, &operation.id))
    else {
        return;
    };
    let is_up = |task: &Task| {
        task.node_id.as_ref().and_then(|id| after.node(id)).is_some_and(|node| node.status.state != NodeState::Down)
    };
    let runs = |service: &Service| {
        !service.is_stopped()
            || after.tasks_of_service(&service.id).any(|task| task.status.state == TaskState::Running && is_up(task))
    };
    if !operation.details.batch.iter().all(|id| is_switching(after, id))
        || after.services().any(|own| is_in_stack(own, stack) && runs(own))
    {
        out.push(Violation::new(
            "S38",
            format!("operation {} replaces data before all of stack {stack} is ready", operation.id),
        ));
    }
}

fn is_in_stack(service: &Service, stack: &str) -> bool {
    service.spec.labels.get(STACK_LABEL).is_some_and(|own| own == stack) && service.progress.one_off.is_none()
}

fn involves(operation: &VolumeOperation, node: &NodeId) -> bool {
    let removes =
        matches!(&operation.kind, OperationKind::Remove { copies, .. } if copies.iter().any(|c| c.0 == *node));
    removes || operation.source.iter().chain(&operation.target).any(|involved| involved == node)
}

/// S38: a move succeeds only after all tasks that use the volumes on the source node have ended.
// Promise: S38
fn check_source_stopped(before: &Snapshot, operation: &VolumeOperation, out: &mut Vec<Violation>) {
    let tasks = operation.volumes.keys().flat_map(|volume| before.tasks_mounting(volume));
    for task in tasks.filter(|task| task.node_id == operation.source && !task.status.state.is_terminal()) {
        let message =
            format!("move {} succeeded while task {} was {} on the source", operation.id, task.id, task.status.state);
        out.push(Violation::new("S38", message));
    }
}

/// S39: a volume has at most one operation in progress.
// Promise: S39
fn check_exclusive(operation: &VolumeOperation, after: &Snapshot, out: &mut Vec<Violation>) {
    for volume in operation.volumes.keys() {
        let count = after.operations_of(volume).filter(|other| other.is_in_progress()).count();
        if count > 1 {
            out.push(Violation::new("S39", format!("volume {volume} has {count} operations in progress")));
        }
    }
}

/// S39: a return starts in the commit in which its move or restore stops waiting for tasks and reports a failure. It
/// takes the same volumes in the opposite direction, and after a move it copies the data, so that it loses no write.
/// Only an original may be used again as it is, if no task has run on the target.
// Promise: S39
fn check_return(before: &Snapshot, back: &VolumeOperation, after: &Snapshot, out: &mut Vec<Violation>) {
    let Some(id) = &back.details.undoes else { return };
    let mut copies = back.volumes.keys().filter_map(|name| before.volume(name)?.copy_on(back.target.as_ref()?));
    let mut tasks = back.volumes.keys().flat_map(|name| before.tasks_mounting(name));
    let has_current_original = copies.any(|copy| copy.is_original())
        && !tasks.any(|task| task.node_id == back.source && task.status.running_at.is_some());
    let is_valid = before.volume_operation(id).is_some_and(|undone| {
        undone.awaits_tasks()
            && after.volume_operation(id).is_some_and(|undone| undone.has_result() && undone.error().is_some())
            && (&undone.source, &undone.target) == (&back.target, &back.source)
            && undone.volumes.keys().eq(back.volumes.keys())
            && (undone.kind != OperationKind::Move || back.kind == OperationKind::Move || has_current_original)
    });
    if !is_valid {
        out.push(Violation::new("S39", format!("operation {} is not a valid return of operation {id}", back.id)));
    }
}

/// Returns true if the task may run on this drained node while it waits for a volume to move. The volume must pin
/// the task to the node, and the move must be in progress or expected. A move is expected if the data must be kept and
/// another node is active. Whether that node has room for the task is not checked.
pub(crate) fn may_await_move(snapshot: &Snapshot, task: &Task, node: &Node) -> bool {
    let Some(service) = snapshot.service(&task.service_id) else { return false };
    let can_move = keeps_data(snapshot, service, task.slot)
        && snapshot.nodes().any(|other| other.spec.availability == Availability::Active);
    let is_leaving = |o: &VolumeOperation| o.is_in_progress() && o.source.as_ref() == Some(&node.id);
    let mut pinned = task.local_mounts().filter(|mount| mount.is_pinned_in(service));
    node.status.state != NodeState::Down
        && pinned.any(|mount| can_move || snapshot.operations_of(&mount.name).any(|o| is_leaving(o)))
}

/// Returns true if an operation has stopped the tasks of one of the task's volumes on this node. Such a task may start
/// again although the node is paused.
pub(crate) fn may_resume(snapshot: &Snapshot, task: &Task, node: &Node) -> bool {
    let has_stopped = |o: &VolumeOperation| o.stopped_at.is_some() && o.source.as_ref() == Some(&node.id);
    task.local_mounts().any(|mount| snapshot.operations_of(&mount.name).any(|o| has_stopped(o)))
}

/// Returns true if `service` or a related service must not start without its data. Services are related if they share
/// volumes, directly or transitively.
fn keeps_data(snapshot: &Snapshot, service: &Service, slot: u64) -> bool {
    let (mut pending, mut seen) = (vec![service], BTreeSet::from([&service.id]));
    while let Some(service) = pending.pop() {
        if OnNodeLoss::of(&service.spec, snapshot.cluster().map(AsRef::as_ref)) != OnNodeLoss::StartEmpty {
            return true;
        }
        for mount in service.local_mounts(slot) {
            let shares = |other: &&Service| other.local_mounts(slot).any(|own| own.name == mount.name);
            pending
                .extend(snapshot.services().map(AsRef::as_ref).filter(shares).filter(|other| seen.insert(&other.id)));
        }
    }
    false
}
