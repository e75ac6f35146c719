//! Checks invariant S54: a drain keeps a service without local data running, if its tasks can run elsewhere.

use crate::Violation;
use model::{Availability, NodeState, RestartCondition, ServiceId, Task, TaskState, UpdateOrder, limits};
use std::collections::BTreeMap;
use store::{Commit, Object, Snapshot};

// Promise: S54
pub(crate) fn check_commit(before: &Snapshot, commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    let mut counts: BTreeMap<&ServiceId, u64> = BTreeMap::new();
    for delta in &commit.deltas {
        if let (Some(Object::Task(b)), Some(Object::Task(a))) = (&delta.before, &delta.after)
            && b.should_run()
            && could_have_waited(before, after, a)
        {
            *counts.entry(&a.service_id).or_default() += 1;
        }
    }
    for (id, stopped) in counts {
        let Some(service) = before.service(id) else { continue };
        let Some(replicas) = service.spec.replicas() else { continue };
        let starts_first = service.progress.canary.is_none()
            && !service.never_runs_twice()
            && service.spec.update.as_ref().is_some_and(|config| config.order == UpdateOrder::StartFirst);
        if starts_first || replicas > 1 && stopped == replicas {
            let message = format!("a drain stopped {stopped} tasks of service {id} before their replacements ran");
            out.push(Violation::new("S54", message));
        }
    }
}

/// Returns true if only a drain has stopped the running task, in time, and its replacement is starting on a node.
fn could_have_waited(before: &Snapshot, after: &Snapshot, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| before.node(id));
    let is_in_time = task.failover.departure.as_ref().is_none_or(|departure| {
        (departure.since..departure.since.plus(limits::DRAIN_TIMEOUT)).contains(&task.meta.updated_at)
    });
    let is_current = |state: &Snapshot| {
        let service = state.service(&task.service_id);
        service.is_some_and(|s| s.spec_version == task.spec_version && s.progress.waits.is_none() && !s.is_canary(task))
    };
    (task.desired, task.status.state, task.status.stop_reason()) == (TaskState::Shutdown, TaskState::Running, None)
        && node.is_some_and(|n| n.spec.availability == Availability::Drain && n.status.state == NodeState::Ready)
        && is_in_time
        && is_current(before)
        && is_current(after)
        && task.spec.container().is_some()
        && !(task.writes_data() || task.has_local_volumes())
        && task.spec.restart_policy().condition() != RestartCondition::None
        && before.tasks_of_slot(task).all(|other| other.node_id.is_some())
        && after
            .tasks_of_slot(task)
            .any(|t| t.should_run() && t.node_id.is_some() && t.status.state < TaskState::Running)
}
