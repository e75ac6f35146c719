//! Checks the invariants of the task lifecycle. A task keeps its identity (S12). Its state changes are valid (S13) and
//! never go backward (S14). It has a node exactly when it has been assigned (S15). Its desired and observed states have
//! permitted values (S16). It does not start while its service holds it back (S50).

use crate::Violation;
use model::{NodeState, Task, TaskState};
use store::{Commit, Object, Snapshot};

pub(crate) fn check_commit(before: &Snapshot, commit: &Commit, out: &mut Vec<Violation>) {
    for delta in &commit.deltas {
        match (&delta.before, &delta.after) {
            (None, Some(Object::Task(t))) => check_created(t, out),
            (Some(Object::Task(b)), Some(Object::Task(a))) => check_changed(b, a, out),
            (Some(Object::Task(t)), None) => check_removed(before, t, out),
            _ => {}
        }
    }
}

/// S50: the leader starts no task of a stopped service, or of a one-off command without a client.
// Promise: S50
pub(crate) fn check_held_back(commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    let is_released = |task: &Task| task.should_run() && !task.is_held_back();
    for delta in &commit.deltas {
        if let Some(Object::Task(task)) = &delta.after
            && is_released(task)
            && !matches!(&delta.before, Some(Object::Task(earlier)) if is_released(earlier))
            && after.service(&task.service_id).is_some_and(|service| service.holds_back_tasks())
        {
            out.push(Violation::new("S50", format!("task {} starts, although its service holds it back", task.id)));
        }
    }
}

/// S13: a new task's state is at most `Assigned`. The leader may create and assign a task in one commit, but no agent
/// can have advanced the task yet.
// Promise: S13
fn check_created(task: &Task, out: &mut Vec<Violation>) {
    let state = task.status.state;
    if state > TaskState::Assigned {
        out.push(Violation::new("S13", format!("task {} was created in state {state}", task.id)));
    }
}

// Promise: S12, S13, S14
fn check_changed(before: &Task, after: &Task, out: &mut Vec<Violation>) {
    let id = &before.id;
    let same_identity = before.service_id == after.service_id
        && before.slot_key() == after.slot_key()
        // The return of a moved volume resets the backoff of a task that has no node yet.
        && (before.failures == after.failures || after.node_id.is_none() && after.failures == 0)
        && (before.spec == after.spec || is_updated_in_place(before, after))
        && before.spec_version == after.spec_version
        && before.host_ports == after.host_ports
        && (before.node_id.is_none() || before.inherited_volumes == after.inherited_volumes)
        && (before.node_id.is_none() || before.node_id == after.node_id);
    if !same_identity {
        out.push(Violation::new("S12", format!("task {id} changed its service, slot, spec, ports or node")));
    }
    let (from, to) = (before.status.state, after.status.state);
    if to < from || from.is_terminal() && to != from && to != TaskState::Orphaned {
        out.push(Violation::new("S14", format!("task {id} went from {from} back to {to}")));
    } else if !is_valid_transition(from, to) {
        out.push(Violation::new("S13", format!("task {id} went from {from} to {to} in one commit")));
    }
    // S47 checks the cancellation of a provisional stop.
    if after.desired < before.desired && !(before.is_stop_provisional() && after.desired == after.running_goal()) {
        let (from, to) = (before.desired, after.desired);
        out.push(Violation::new("S14", format!("the desired state of task {id} went from {from} back to {to}")));
    }
}

/// Returns true if the task's spec changed only in the data versions of its secrets and configs, and each new version
/// specifies a signal to send to the container. This is the only change that is allowed in a task's spec.
fn is_updated_in_place(before: &Task, after: &Task) -> bool {
    let old_payloads: Vec<_> = before.spec.payloads().collect();
    [before, after].iter().all(|t| t.spec.container().is_some())
        && before.spec.matches_ignoring_data_versions(&after.spec)
        && after
            .spec
            .dependency_refs()
            .all(|g| g.selection.signal.is_some() || g.payload().is_none_or(|p| old_payloads.contains(&p)))
}

/// S13: no commit may skip `Assigned`, because the leader advances a task up to that state and the agent takes over
/// from there. Several agent transitions may arrive in one commit.
fn is_valid_transition(from: TaskState, to: TaskState) -> bool {
    from == to || from >= TaskState::Assigned || to <= TaskState::Assigned
}

/// S13: a task may be deleted only if it has finished or has no live node.
// Promise: S13
fn check_removed(before: &Snapshot, task: &Task, out: &mut Vec<Violation>) {
    let node = task.node_id.as_ref().map(|id| before.node(id));
    let has_no_live_node = match node {
        None | Some(None) => true,
        Some(Some(n)) => n.status.state == NodeState::Down,
    };
    if !has_no_live_node && !task.status.state.is_terminal() {
        let state = task.status.state;
        out.push(Violation::new("S13", format!("task {} was deleted in state {state}", task.id)));
    }
}

// Promise: S15, S16
pub(crate) fn check_state(snapshot: &Snapshot, out: &mut Vec<Violation>) {
    for task in snapshot.tasks() {
        let (id, state) = (&task.id, task.status.state);
        if state >= TaskState::Assigned && task.node_id.is_none() {
            out.push(Violation::new("S15", format!("task {id} is {state} and has no node")));
        }
        if state < TaskState::Assigned && task.node_id.is_some() {
            out.push(Violation::new("S15", format!("task {id} has a node and is {state}")));
        }
        if state == TaskState::Remove {
            out.push(Violation::new("S16", format!("task {id} is observed as `remove`")));
        }
        let desired = task.desired;
        let goal = if task.job_iteration.is_some() { TaskState::Complete } else { TaskState::Running };
        if ![TaskState::Ready, goal, TaskState::Shutdown, TaskState::Remove].contains(&desired) {
            out.push(Violation::new("S16", format!("task {id} has the desired state {desired}")));
        }
    }
}
