//! Checks invariant S47: a failover keeps the old task if its node returns before a replacement has run, and never
//! keeps it otherwise.

use crate::Violation;
use model::{Availability, Node, NodeState, Service, Task, TaskState};
use store::{Commit, Object, Snapshot};

// Promise: S47
pub(crate) fn check_commit(before: &Snapshot, commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    for delta in &commit.deltas {
        let (Some(Object::Task(old)), Some(Object::Task(new))) = (&delta.before, &delta.after) else { continue };
        let is_final = new.desired == TaskState::Shutdown
            && !new.is_stop_provisional()
            && new.status.state == TaskState::Running
            && new.status.stop_reason().is_none();
        let problem = if old.is_stop_provisional() && new.should_run() {
            obstacle(before, after, old).map(|obstacle| format!("was kept although {obstacle}"))
        } else if is_final && old.should_run() {
            fails_over(before, after, old).then(|| "was stopped for good as soon as its node went down".to_owned())
        } else if is_final && old.is_stop_provisional() {
            could_stay(before, after, old).then(|| "was stopped for good although no replacement has run".to_owned())
        } else {
            None
        };
        out.extend(problem.map(|problem| Violation::new("S47", format!("task {} {problem}", old.id))));
    }
}

/// Returns the reason why a provisionally stopped task must not be kept, if there is one.
fn obstacle(before: &Snapshot, after: &Snapshot, task: &Task) -> Option<&'static str> {
    let service = before.service(&task.service_id);
    let is_pinned = service.is_some_and(|s| task.local_mounts().any(|mount| mount.is_pinned_in(s)));
    let is_peer = |other: &&Task| other.should_run() && service.is_none_or(|s| s.is_canary(other) == s.is_canary(task));
    let replacements = || others_in_slot(before, task).filter(is_peer);
    if task.status.state.is_terminal() {
        Some("it has ended")
    } else if node_of(before, task).is_none_or(|node| node.status.state != NodeState::Ready) {
        Some("its node is not ready")
    } else if replacements().any(has_run) {
        Some("its replacement has run")
    } else if is_pinned && replacements().any(|other| other.node_id.is_some()) {
        Some("its replacement may have written to another copy of its volume")
    } else if replacements().any(|other| after.task(&other.id).is_some_and(|other| other.should_run())) {
        Some("its replacement was not discarded")
    } else {
        None
    }
}

/// Returns true if the commit replaces the task because its node is down. Only then does the replacement not wait for
/// the task to end. Other commits may have been planned before the node went down.
fn fails_over(before: &Snapshot, after: &Snapshot, task: &Task) -> bool {
    let replacements: Vec<&Task> = others_in_slot(after, task).filter(|other| other.should_run()).collect();
    matches!(replacements[..], [new] if new.desired == TaskState::Running && before.task(&new.id).is_none())
        && node_of(before, task).is_some_and(|node| node.status.state == NodeState::Down)
        && before.service(&task.service_id).is_some_and(|service| service.progress.canary.is_none())
}

/// Returns true if nothing speaks against keeping the task. Jobs, canaries, volumes and limits per node give further
/// reasons to stop a task, so they are not judged.
fn could_stay(before: &Snapshot, after: &Snapshot, task: &Task) -> bool {
    let is_plain = |service: &Service| {
        service.spec_version == task.spec_version
            && service.spec.task == task.spec
            && service.progress.canary.is_none()
            && service.progress.waits.is_none()
    };
    let is_replacement =
        |other: &&Task| other.should_run() || task.failover.lost_at.is_some_and(|at| other.meta.created_at >= at);
    let suits = |node: &Node| node.spec.availability != Availability::Drain && task.spec.is_allowed_on(node);
    // A node that fails during a start-first update has two tasks of the slot, and keeps only one.
    let is_kept = |other: &Task| other.is_stop_provisional() && after.task(&other.id).is_some_and(|t| t.should_run());
    [before, after].iter().all(|state| state.service(&task.service_id).is_some_and(|service| is_plain(service)))
        && task.job_iteration.is_none()
        && !task.has_local_volumes()
        && task.spec.placement.as_ref().is_none_or(|placement| placement.max_replicas == 0)
        && task.attachments.iter().all(|attachment| before.network(&attachment.network).is_some())
        && node_of(before, task).is_some_and(suits)
        && !others_in_slot(before, task).any(is_kept)
        && !others_in_slot(before, task).filter(is_replacement).any(has_run)
}

fn has_run(task: &Task) -> bool {
    task.status.running_at.is_some() || matches!(task.status.state, TaskState::Running | TaskState::Complete)
}

fn others_in_slot<'a>(snapshot: &'a Snapshot, task: &'a Task) -> impl Iterator<Item = &'a Task> {
    let (tasks, key) = (snapshot.tasks_of_service(&task.service_id), task.slot_key());
    tasks.filter(move |other| other.id != task.id && other.slot_key() == key).map(AsRef::as_ref)
}

fn node_of<'a>(snapshot: &'a Snapshot, task: &Task) -> Option<&'a Node> {
    task.node_id.as_ref().and_then(|id| snapshot.node(id)).map(AsRef::as_ref)
}
