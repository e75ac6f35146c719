//! Checks invariant S60: a service with the label `swarmlite.volume.on-node-loss=wait` starts no task while an earlier
//! one of the slot may still run on a node that is down, and never gives up the record of that task.

use crate::Violation;
use crate::slots::may_run;
use model::{NodeState, Task, TaskState};
use store::{Commit, Object, Snapshot};

// Promise: S60
pub(crate) fn check_commit(before: &Snapshot, commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    let mut report = |message: String| out.push(Violation::new("S60", message));
    for delta in &commit.deltas {
        let (old, new) = (as_task(&delta.before), as_task(&delta.after));
        let is_lost = |task: &Task| is_awaited(before, task) && is_awaited(after, task);
        if let Some(old) = old.filter(|old| is_lost(old))
            && new.is_none_or(|new| new.status.state == TaskState::Orphaned)
        {
            report(format!("task {} was given up although it may still run on its node", old.id));
        }
        let starts = |new: &&Task| may_run(new) && old.is_none_or(|old| !may_run(old) && !old.is_stop_provisional());
        let Some(new) = new.filter(starts) else { continue };
        // A canary runs beside its stable task on purpose.
        let is_canary = |task: &Task| before.service(&task.service_id).is_some_and(|service| service.is_canary(task));
        let mut earlier = after.tasks_of_slot(new).filter(|other| is_canary(other) == is_canary(new));
        if let Some(lost) = earlier.find(|other| is_lost(other)) {
            report(format!("task {} may start while task {} may still run on a node that is down", new.id, lost.id));
        }
    }
}

fn as_task(object: &Option<Object>) -> Option<&Task> {
    if let Some(Object::Task(task)) = object { Some(task) } else { None }
}

/// Returns true if the task should stop, but may be running on a node that is down, and its service waits for it.
/// A user can continue from another copy of a pinned volume, so tasks with one are left to S36 and S37.
pub(crate) fn is_awaited(snapshot: &Snapshot, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
    let Some(service) = snapshot.service(&task.service_id) else { return false };
    !task.should_run()
        && !task.status.state.is_terminal()
        && !task.failover.was_held_back
        && node.is_some_and(|node| node.status.state == NodeState::Down)
        && service.never_runs_twice()
        && !task.local_mounts().any(|mount| mount.is_pinned_in(service))
}
