//! Dry runs (`--plan`): predicts the effects of a change. The leader's control loops run on a private copy of the
//! state, with simulated agents and a clock that jumps from one event to the next.
//!
//! A dry run changes nothing and is deterministic. It assumes that tasks start successfully, that nodes stay as they
//! are, and that no other change is made meanwhile. The `agents` module defines how long a task takes to start.

mod agents;
mod describe;
mod moves;
mod reasons;
mod record;
mod report;
mod run;
mod summary;
mod what_if;

pub use describe::{objects as describe_objects, service_changes, service_summary};
pub use summary::summarize;
pub use what_if::{WhatIfError, what_if};

use model::{TaskId, Timestamp, VolumeOperation};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use store::{Conflict, Snapshot, Transaction};

/// The predicted effects of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DryRun {
    /// Whether anything would change.
    pub changes: bool,
    /// One description for each object that is changed directly, such as a service or a node. The descriptions never
    /// contain secrets.
    pub objects: Vec<String>,
    /// The events of tasks and updates, in time order.
    pub steps: Vec<DryRunStep>,
    /// The affected services.
    pub services: Vec<ServiceImpact>,
    /// The tasks that the change would leave unschedulable.
    pub unplaced: Vec<UnschedulableTask>,
    /// The final placement of tasks on nodes.
    pub placement: Vec<NodePlacement>,
    /// The volume moves that the change would start by draining a node.
    pub volume_moves: Vec<VolumeOperation>,

    /// How the dry run ended.
    pub outcome: DryRunOutcome,
    /// Assumptions, limits and other remarks, one sentence each.
    pub notes: Vec<String>,
    /// Risks to data, one sentence each.
    pub warnings: Vec<String>,
}

/// One predicted event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DryRunStep {
    /// The time since the change.
    pub at: Duration,
    /// The kind of event.
    pub action: StepAction,
    /// The service's name.
    pub service: String,
    /// The slot number. It is 0 for a task of a global service, and for an event of the service as a whole.
    pub slot: u64,
    /// The task's ID, if the task already exists.
    pub task: Option<TaskId>,
    /// The host name of the node that the task leaves.
    pub from_node: Option<String>,
    /// The host name of the node that the task is assigned to.
    pub to_node: Option<String>,
    /// The reason for the event.
    pub reason: String,
}

/// The kind of a predicted event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepAction {
    /// A task is created in an empty slot.
    Create,
    /// A task starts running.
    Start,
    /// A task is replaced, because it ended or is outdated.
    Restart,
    /// A task is replaced on another node, because it cannot or should not stay on its current one.
    Move,
    /// A task is stopped without an immediate replacement.
    Stop,
    /// A task is stopped and deleted, because its slot or its service is gone.
    Remove,
    /// The service's update starts, completes or pauses.
    UpdateStatus,
}

/// The predicted effect of a change on one service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceImpact {
    /// The service's name.
    pub service: String,
    /// The desired number of tasks (for a job, completions) before the change.
    pub desired_before: u64,
    /// The desired number of tasks (for a job, completions) after the change.
    pub desired_after: u64,
    /// The lowest number of running tasks at any time.
    pub min_running: u64,
    /// The total time during which the number of running tasks is below both `desired_before` and `desired_after`.
    /// Always zero for a job.
    pub degraded_for: Duration,
    /// Whether the service is still degraded once nothing changes anymore. `degraded_for` then ends at that time.
    pub stays_degraded: bool,
}

/// A task that would be unschedulable.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnschedulableTask {
    /// The service's name.
    pub service: String,
    /// The slot number.
    pub slot: u64,
    /// The reason why no node fits.
    pub reason: String,
}

/// The tasks that would finally run on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePlacement {
    /// The node.
    pub node: model::NodeId,
    /// Its host name.
    pub hostname: String,
    /// The number of tasks by service name.
    pub tasks: BTreeMap<String, u64>,
}

/// How a dry run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DryRunOutcome {
    /// The swarm converged to the desired state.
    Settled,
    /// Nothing changes anymore, but a task is waiting for capacity or a paused update is waiting for a user.
    Waiting,
    /// The swarm had not converged within the maximum simulated time, [`DryRunOptions::horizon`].
    TimedOut(Duration),
    /// The dry run was aborted after this many task changes.
    TooLarge(usize),
    /// The dry run was aborted after the control loops had examined this many tasks.
    TooMuchWork(usize),
}

/// The limits of a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DryRunOptions {
    /// The maximum simulated time.
    pub horizon: Duration,
    /// The number of task changes after which the dry run is aborted. A dry run shares the CPU with the real control
    /// loops and must not starve them.
    pub task_changes_max: usize,
    /// The dry run is aborted after the control loops have examined this many tasks in total. This limit matters when a
    /// large service is updated one task at a time. Each pass of the loops then changes few tasks, but examines all of
    /// them.
    pub task_visits_max: usize,
    /// The maximum number of steps to list.
    pub steps_max: usize,
    /// Whether to show the final placement of all services, not only of the affected ones.
    pub show_all_placements: bool,
}

// === impl DryRunOptions ===

impl Default for DryRunOptions {
    fn default() -> Self {
        DryRunOptions {
            horizon: Duration::from_secs(3600),
            task_changes_max: 200_000,
            task_visits_max: 20_000_000, // a few seconds of CPU time
            steps_max: 10_000,
            show_all_placements: false,
        }
    }
}

// === impl DryRunOutcome ===

impl fmt::Display for DryRunOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DryRunOutcome::Settled => f.write_str("settled"),
            DryRunOutcome::Waiting => f.write_str("waiting"),
            DryRunOutcome::TimedOut(time) => write!(f, "failed to settle within {time:?}"),
            DryRunOutcome::TooLarge(changes) => write!(f, "failed to settle within {changes} task changes"),
            DryRunOutcome::TooMuchWork(visits) => write!(f, "failed to settle within {visits} task evaluations"),
        }
    }
}

// === impl StepAction ===

impl StepAction {
    /// Returns the name of the action as shown in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            StepAction::Create => "create",
            StepAction::Start => "start",
            StepAction::Restart => "restart",
            StepAction::Move => "move",
            StepAction::Stop => "stop",
            StepAction::Remove => "remove",
            StepAction::UpdateStatus => "update-status",
        }
    }
}

impl fmt::Display for StepAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

// === Entry point ===

/// Predicts the effects of committing these transactions now, in order. Some steps would happen anyway, for example
/// because an update is in progress. The result omits these steps and gives their number in a note.
///
/// This does as much work as the control loops would, plus a scan of all tasks, so do not call it on a thread that
/// serves requests.
///
/// # Errors
/// Fails if a transaction conflicts with this state.
pub fn simulate(
    snapshot: &Snapshot,
    changes: &[Transaction],
    now: Timestamp,
    options: &DryRunOptions,
) -> Result<DryRun, Conflict> {
    let baseline = run::run(snapshot, &[], now, options)?;
    let result = run::run(snapshot, changes, now, options)?;
    Ok(report::compare(snapshot, changes, &baseline, result, options))
}
