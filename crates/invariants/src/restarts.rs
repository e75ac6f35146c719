//! Checks invariant S61: a user's restart stops one replica of a service at a time.

use crate::Violation;
use model::{StopReason, Task, TaskState};
use store::{Commit, Object, Snapshot};

// Promise: S61
pub(crate) fn check_commit(commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    let is_restarting = |task: &Task| task.status.stop_reason() == Some(StopReason::Restart);
    for delta in &commit.deltas {
        let (Some(Object::Task(was)), Some(Object::Task(task))) = (&delta.before, &delta.after) else { continue };
        if is_restarting(was) || !is_restarting(task) || task.status.state != TaskState::Running {
            continue;
        }
        let request = after.service(&task.service_id).and_then(|service| service.progress.restart.as_ref());
        let mut others = after.tasks_of_service(&task.service_id).filter(|other| other.slot_key() != task.slot_key());
        let is_stopping = |other: &Task| {
            is_restarting(other)
                && other.status.state == TaskState::Running
                && request.is_some_and(|own| own.tasks.contains(&other.id))
        };
        // A task on a lost node never reports its end, and a removed slot has no successor.
        let has_waiting_successor =
            |other: &Task| after.tasks_of_slot(other).any(|next| next.should_run() && next.is_held_back());
        if let Some(other) = others.find(|other| is_stopping(other) && has_waiting_successor(other)) {
            out.push(Violation::new(
                "S61",
                format!("a restart stops task {} while task {} is stopping", task.id, other.id),
            ));
        }
    }
}
