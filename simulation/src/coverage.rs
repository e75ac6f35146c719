//! Counts how often the control loops take each action, such as a rollback, during a simulation. A count of zero shows
//! that the simulation did not test that action (see M3 in `docs/internals/specification.md`).

use model::{DataSource, Service, Task, TaskCause, TaskState, UpdateState};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Commit, Delta, Object, Snapshot};

/// The number of times that each control-loop action occurred.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<&'static str, u64>);

/// All actions that are counted.
const ACTIONS: [&str; 35] = [
    "update begins",
    "update completed",
    "update paused",
    "update rolled back",
    "rollback asked for",
    "rollback completed",
    "rollback paused",
    "job runs again",
    "job's task done",
    "scheduled run begins",
    "scheduled run left out",
    "global task made",
    "two tasks in a slot",
    "restart after failure",
    "restart with a longer pause",
    "task leaves a node by its constraints",
    "task finds no node",
    "task waits for a volume",
    "volume gets another copy",
    "task leaves a volume",
    "task leaves a bind mount",
    "task leaves an anonymous volume",
    "task inherits an anonymous volume",
    "task gets a kept volume",
    "task orphaned",
    "restart ends",
    "rebalance asked for",
    "rebalance by a join",
    "task moved",
    "network removed",
    "service changes networks",
    "task finds no address",
    "port chosen",
    "port waits for another service",
    "service has waited for others",
];

// === impl Coverage ===

impl Coverage {
    /// Counts the actions in a commit. `after` is the resulting state.
    pub fn observe(&mut self, commit: &Commit, after: &Snapshot) {
        commit.deltas.iter().for_each(|d| self.observe_delta(d, after));
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        other.0.iter().for_each(|(action, n)| *self.0.entry(action).or_default() += n);
    }

    /// Returns the actions that never occurred.
    pub fn missing(&self) -> Vec<&'static str> {
        ACTIONS.into_iter().filter(|m| !self.0.contains_key(m)).collect()
    }

    fn observe_delta(&mut self, delta: &Delta, state: &Snapshot) {
        let mut hit = |action: &'static str, happened: bool| {
            assert!(ACTIONS.contains(&action), "{action} is not in the list");
            if happened {
                *self.0.entry(action).or_default() += 1;
            }
        };
        match (&delta.before, &delta.after) {
            (Some(Object::Service(before)), Some(Object::Service(after))) => {
                observe_update(before, after, &mut hit);
                observe_progress(before, after, &mut hit);
                observe_networking(before, after, &mut hit);
            }
            (Some(Object::Volume(before)), Some(Object::Volume(after))) => {
                hit("volume gets another copy", after.copies.len() > before.copies.len());
            }
            (Some(Object::Network(_)), None) => hit("network removed", true),
            (before, Some(Object::Task(after))) => {
                let before = match before {
                    Some(Object::Task(t)) => Some(t.as_ref()),
                    _ => None,
                };
                observe_task(before, after, &mut hit);
                let shares_slot =
                    |t: &&Arc<Task>| t.should_run() && t.id != after.id && t.slot_key() == after.slot_key();
                let is_second = before.is_none() && state.tasks_of_service(&after.service_id).any(|t| shares_slot(&t));
                hit("two tasks in a slot", is_second && after.should_run());
            }
            _ => {}
        }
    }
}

impl std::fmt::Display for Coverage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(&self.0, f)
    }
}

fn observe_update(before: &Service, after: &Service, hit: &mut impl FnMut(&'static str, bool)) {
    let state = |s: &Service| s.current_update().map(|u| (u.state, u.spec_version));
    if state(before) == state(after) {
        return;
    }
    let Some(status) = after.current_update() else { return };
    let requested = after.progress.rollback_reason.is_none();
    hit("update begins", status.state == UpdateState::Updating);
    hit("update completed", status.state == UpdateState::Completed);
    hit("update paused", status.state == UpdateState::Paused);
    hit("update rolled back", status.state == UpdateState::RollbackStarted && !requested);
    hit("rollback asked for", status.state == UpdateState::RollbackStarted && requested);
    hit("rollback completed", status.state == UpdateState::RollbackCompleted);
    hit("rollback paused", status.state == UpdateState::RollbackPaused);
}

fn observe_progress(before: &Service, after: &Service, hit: &mut impl FnMut(&'static str, bool)) {
    let (before, after) = (&before.progress, &after.progress);
    let (started, left_out) = (
        |p: &model::ServiceProgress| p.cron.as_ref().and_then(|c| c.started),
        |p: &model::ServiceProgress| p.cron.as_ref().map_or(0, |c| c.left_out),
    );
    hit("service has waited for others", before.waits.is_some() && after.waits.is_none());
    hit("job runs again", before.job.is_some_and(|b| after.job.is_some_and(|a| a.iteration > b.iteration)));
    hit("scheduled run begins", started(before) != started(after) && started(after).is_some());
    hit("scheduled run left out", left_out(after) > left_out(before));
    hit("restart ends", before.restart.is_some() && after.restart.is_none());
    let (was, is) = (before.rebalance.as_ref(), after.rebalance.as_ref());
    let requested = was.map(|r| r.asked_at) != is.map(|r| r.asked_at);
    hit("rebalance asked for", requested && is.is_some_and(|r| r.because_of.is_none()));
    hit("rebalance by a join", requested && is.is_some_and(|r| r.because_of.is_some()));
    let moving = is.and_then(|r| r.moving.as_ref());
    hit("task moved", moving.is_some() && moving != was.and_then(|r| r.moving.as_ref()));
}

fn observe_networking(before: &Service, after: &Service, hit: &mut impl FnMut(&'static str, bool)) {
    let networks = |s: &Service| s.spec.task.swarm_networks().cloned().collect::<Vec<_>>();
    let published = |s: &Service| s.spec.mesh_ports().count();
    hit("service changes networks", networks(before) != networks(after) && !networks(before).is_empty());
    let is_new = before.endpoint.ports != after.endpoint.ports;
    let requests_any_port = after.spec.mesh_ports().any(|p| p.published_port == 0);
    hit("port chosen", is_new && requests_any_port && !after.endpoint.ports.is_empty());
    hit("port waits for another service", after.endpoint.ports.len() < published(after) && published(before) > 0);
}

fn observe_task(before: Option<&Task>, after: &Task, hit: &mut impl FnMut(&'static str, bool)) {
    let reached = |state| after.status.state == state && before.is_none_or(|b| b.status.state != state);
    let has_cause = |task: &Task, causes: &[TaskCause]| task.status.cause.is_some_and(|cause| causes.contains(&cause));
    let got = |causes: &[TaskCause]| has_cause(after, causes) && !before.is_some_and(|b| has_cause(b, causes));
    // The scheduler reports `Other` if the node of a task's volume cannot run the task.
    let waits_for_volume = |task: &Task| {
        let is_unplaced = task.node_id.is_none() && task.for_node.is_none();
        is_unplaced && task.spec.has_local_volumes() && has_cause(task, &[TaskCause::Other, TaskCause::StaleCopy])
    };
    let is_new = before.is_none();
    hit("job's task done", after.job_iteration.is_some() && reached(TaskState::Complete));
    hit("global task made", is_new && after.for_node.is_some() && after.job_iteration.is_none());
    hit("restart after failure", is_new && after.run_after.is_some() && after.failures == 1);
    hit("restart with a longer pause", is_new && after.run_after.is_some() && after.failures > 1);
    hit("task leaves a node by its constraints", got(&[TaskCause::NodeUnsuitable]));
    hit("task finds no node", got(&[TaskCause::NoCapacity, TaskCause::NoSuitableNode]));
    hit("task finds no address", got(&[TaskCause::NoAddress]));
    hit("task waits for a volume", waits_for_volume(after) && !before.is_some_and(waits_for_volume));
    hit("task orphaned", reached(TaskState::Orphaned));
    if after.node_id.is_some() && before.is_none_or(|b| b.node_id.is_none()) {
        hit("task inherits an anonymous volume", !after.inherited_volumes.is_empty());
        hit("task gets a kept volume", !after.data().kept_volumes.is_empty());
        for left in &after.data().left_behind {
            match left.source {
                DataSource::Volume(_) => hit("task leaves a volume", true),
                DataSource::Bind(_) => hit("task leaves a bind mount", true),
                DataSource::Anonymous(_) => hit("task leaves an anonymous volume", true),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_lists_actions_that_never_occurred() {
        let mut coverage = Coverage::default();
        assert_eq!(coverage.missing().len(), ACTIONS.len());
        let mut other = Coverage::default();
        other.0.insert("task moved", 2);
        coverage.add(&other);
        coverage.add(&other);
        assert!(!coverage.missing().contains(&"task moved") && coverage.to_string().contains("\"task moved\": 4"));
    }
}
