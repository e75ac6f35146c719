//! Simulates the nodes' agents in a dry run: predicts which task states they would report, and when.
//!
//! | Transition | Duration |
//! |---|---|
//! | Assigned to ready (the image or plugin is present) | [`PREPARE_TIME`] |
//! | Ready to running | [`START_TIME`], plus one health check interval, because a probe must pass |
//! | Running to shut down | [`STOP_TIME`], or the stop grace period if that is shorter |
//! | Running to complete, for a job | [`JOB_TIME`] |
//!
//! Tasks on nodes that are not ready report nothing.

use model::{NodeId, NodeState, Task, TaskId, TaskState, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// The time from assigned to ready. It covers creating the container, and assumes that the image is already present.
pub(super) const PREPARE_TIME: Duration = Duration::from_millis(500);
/// The time from ready to running.
pub(super) const START_TIME: Duration = Duration::from_millis(500);
/// The time that a container takes to stop if it handles its stop signal.
pub(super) const STOP_TIME: Duration = Duration::from_secs(1);
/// The run time of a job's task. The real value is unknown; this placeholder only lets the dry run show the order in
/// which the tasks run.
pub(super) const JOB_TIME: Duration = Duration::from_secs(10);
/// The engine's default interval between health check probes.
const HEALTH_INTERVAL_DEFAULT: Duration = Duration::from_secs(30);

/// The status reports that the simulated agents will send.
#[derive(Debug, Default)]
pub(super) struct SimulatedAgents {
    /// Pending reports, ordered by time and then by slot, which is the order that users expect.
    due: BTreeSet<PendingReport>,
    next: BTreeMap<TaskId, (PendingReport, TaskState)>,
    /// The nodes that are ready.
    alive: BTreeSet<NodeId>,
}

/// The time of a task's next report, its slot and its ID.
type PendingReport = (Timestamp, u64, TaskId);

// === impl SimulatedAgents ===

impl SimulatedAgents {
    /// Creates the agents of all ready nodes. A transition that is already in progress is timed as if it started now.
    pub(super) fn new(snapshot: &Snapshot, now: Timestamp) -> SimulatedAgents {
        let ready = snapshot.nodes().filter(|n| n.status.state == NodeState::Ready);
        let mut agents = SimulatedAgents { alive: ready.map(|n| n.id.clone()).collect(), ..SimulatedAgents::default() };
        snapshot.tasks().for_each(|t| agents.observe(t, now));
        agents
    }

    /// Returns true if the task is running on a ready node and should keep running.
    pub(super) fn is_running(&self, task: &Task) -> bool {
        task.should_run() && task.status.state == TaskState::Running && self.is_on_ready_node(task)
    }

    /// Returns true if the task's node is ready.
    pub(super) fn is_on_ready_node(&self, task: &Task) -> bool {
        task.node_id.as_ref().is_some_and(|n| self.alive.contains(n))
    }

    /// Schedules the report of the task's next state.
    pub(super) fn observe(&mut self, task: &Task, now: Timestamp) {
        let next = if self.is_on_ready_node(task) { next_state(task) } else { None };
        // Keep the pending report unless the target state has changed.
        if self.next.get(&task.id).map(|(_, state)| *state) == next.map(|(state, _)| state) {
            return;
        }
        self.cancel(&task.id);
        if let Some((state, after)) = next {
            let due = (now.plus(after), task.slot, task.id.clone());
            self.due.insert(due.clone());
            self.next.insert(task.id.clone(), (due, state));
        }
    }

    /// Cancels a task's pending report.
    pub(super) fn cancel(&mut self, task: &TaskId) {
        if let Some((due, _)) = self.next.remove(task) {
            self.due.remove(&due);
        }
    }

    /// Returns the time of the next report.
    pub(super) fn next_at(&self) -> Option<Timestamp> {
        self.due.first().map(|(at, ..)| *at)
    }

    /// Returns the reports that are due, as a transaction.
    pub(super) fn report(&mut self, snapshot: &Snapshot, now: Timestamp) -> Transaction {
        let mut transaction = Transaction::new(now);
        while let Some((_, _, id)) = self.due.first().filter(|(at, ..)| *at <= now).cloned() {
            let state = self.next.get(&id).map(|(_, state)| *state);
            self.cancel(&id);
            if let Some((task, state)) = snapshot.task(&id).zip(state) {
                transaction.update(with_state(task, state, now));
            }
        }
        transaction
    }
}

fn with_state(task: &Arc<Task>, state: TaskState, now: Timestamp) -> Task {
    let mut task = Task::clone(task);
    task.status.state = state;
    task.status.at = now;
    if state == TaskState::Running {
        task.status.running_at = Some(now);
    }
    task
}

/// Returns the task's next state and the time that it takes to reach it.
fn next_state(task: &Task) -> Option<(TaskState, Duration)> {
    let state = task.status.state;
    if state.is_terminal() || state < TaskState::Assigned {
        return None;
    }
    if !task.should_run() {
        let grace = task.stop_grace_period();
        let runs = state >= TaskState::Starting;
        return Some((TaskState::Shutdown, if runs { STOP_TIME.min(grace) } else { Duration::ZERO }));
    }
    if state < TaskState::Ready {
        return Some((TaskState::Ready, PREPARE_TIME));
    }
    let may_run = task.desired >= TaskState::Running;
    match state {
        TaskState::Running if task.desired == TaskState::Complete => Some((TaskState::Complete, JOB_TIME)),
        TaskState::Running => None,
        _ if may_run => Some((TaskState::Running, START_TIME + health_check_delay(task))),
        _ => None,
    }
}

/// Returns the additional time that a task with a health check needs to be reported as running.
fn health_check_delay(task: &Task) -> Duration {
    let check = task.spec.container().and_then(|c| c.healthcheck.as_ref());
    let test = check.map_or(&[][..], |h| &h.test);
    if test.is_empty() || test[0] == "NONE" {
        return Duration::ZERO;
    }
    check.and_then(|h| h.interval).filter(|i| !i.is_zero()).unwrap_or(HEALTH_INTERVAL_DEFAULT)
}
