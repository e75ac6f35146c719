//! Service modes, task slots, and the progress of jobs and rebalancing.

use crate::{CronState, NodeId, PendingChange, ServiceSpec, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The mode of a service, which determines its number of tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// A fixed number of tasks on any eligible nodes.
    Replicated {
        /// The number of tasks.
        replicas: u64,
    },
    /// One task on each eligible node.
    Global,
    /// A job that runs until a number of tasks have completed successfully.
    ReplicatedJob {
        /// The maximum number of concurrent tasks. 0 means no limit.
        max_concurrent: u64,
        /// The required number of successful tasks.
        total_completions: u64,
    },
    /// A job that runs on each eligible node until it has completed successfully there.
    GlobalJob,
}

/// Identifies a slot of a service. One task at a time fills a slot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotKey {
    /// The run number ([`JobRun::iteration`]), if the service is a job.
    pub run: Option<u64>,
    /// The slot within the service, or within the job's run.
    pub slot: SlotId,
}

/// A slot within a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotId {
    /// The slot number of a replicated service.
    Number(u64),
    /// The node of a global service.
    Node(NodeId),
}

/// The orchestration state of a service, apart from its tasks. The managers update it when they change or reconcile the
/// service. Users cannot set it directly.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ServiceProgress {
    /// The current run, if the service is a job.
    pub job: Option<JobRun>,
    /// The progress of the schedule, if the service is a scheduled job.
    pub cron: Option<CronState>,
    /// The rebalance that a user requested, or that a joining node triggered.
    pub rebalance: Option<Rebalance>,
    /// A node triggers a rebalance only if it became schedulable after this time.
    pub joins_considered: Timestamp,
    /// Whether an HTTP route uses this service to authenticate requests (the `forwardauth` middleware). If so, the HTTP
    /// proxies must be able to reach the service's tasks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_authenticator: bool,
    /// The latest change, if it is waiting for the service's dependencies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits: Option<PendingChange>,
    /// The cause of the latest rollback, or `None` if a user requested the rollback. It is stored here because the
    /// update status no longer shows the cause once the rollback completes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_reason: Option<String>,
    /// The canary deployment, until it is promoted or its canaries are stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Box<crate::CanaryDeployment>>,
    /// The autoscaler's most recent steps, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scaling: Vec<crate::ScalingStep>,
    /// A user's request to keep the service from running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<Box<crate::ServiceStop>>,
    /// A user's request to restart the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<Box<crate::ServiceRestart>>,
    /// When a user last started the service after a stop. An outage counts from then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed_at: Option<Timestamp>,
    /// Present if the service is the job of a one-off command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_off: Option<Box<crate::OneOffJob>>,
    /// Present while the leader judges a deployment of the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Box<crate::ServiceRollout>>,
    /// The container ports that no task has opened yet, each with the old port that still receives its traffic.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_ports: BTreeMap<u16, u16>,
    /// Whether a rollback has restored the job's spec without running it. The job then counts as complete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_run_skipped: bool,
    /// The rules of the last deployment, if `swarmlite deploy` made it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_rules: Option<Box<crate::StartRules>>,
    /// Whether the last deployment made start-first the default order of tasks that serve requests. Drains follow it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starts_first: bool,
    /// The [numbers](crate::PortConfig::number) of the ports that are open only on the node of the single replica.
    #[serde(default, skip_serializing_if = "std::collections::BTreeSet::is_empty")]
    pub local_ports: std::collections::BTreeSet<u16>,
    /// The facts about the service's data.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub data: crate::ServiceData,
}

/// A run of a job. Every update of the service starts another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JobRun {
    /// The run number, starting at 0.
    pub iteration: u64,
    /// When the run was requested.
    pub last_execution: Timestamp,
}

/// A request to rebalance a service's tasks. It is kept until the rebalance completes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rebalance {
    /// When the rebalance was requested.
    pub asked_at: Timestamp,
    /// The node whose joining triggered the rebalance. `None` if a user requested it.
    pub because_of: Option<NodeId>,
    /// The current move. It stays set while the new task is monitored for early failure.
    pub moving: Option<TaskMove>,
    /// The task of a failed move. No further tasks move until a rebalance is requested again.
    pub given_up: Option<TaskId>,
}

/// The move of a task to another node. The new task starts before the old one stops.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskMove {
    /// The new task.
    pub task: TaskId,
    /// The node that the slot's old task leaves.
    pub from: NodeId,
}

// === impl ServiceProgress ===

impl ServiceProgress {
    /// Returns the container port that receives the traffic for `port`.
    pub fn serving_port(&self, port: u16) -> u16 {
        self.kept_ports.get(&port).copied().unwrap_or(port)
    }

    /// Returns true while a move is in progress or being monitored.
    pub fn is_moving(&self) -> bool {
        self.rebalance.as_ref().is_some_and(|r| r.moving.is_some())
    }
}

// === impl SlotKey ===

impl SlotKey {
    /// Returns the slot's node, or `None` for a numbered slot.
    pub fn node(&self) -> Option<&NodeId> {
        match &self.slot {
            SlotId::Node(id) => Some(id),
            SlotId::Number(_) => None,
        }
    }
}

impl fmt::Display for SlotKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.slot {
            SlotId::Number(n) => write!(f, "slot {n}")?,
            SlotId::Node(id) => write!(f, "node {id}")?,
        }
        self.run.iter().try_for_each(|run| write!(f, " of run {run}"))
    }
}

// === impl Mode ===

impl Mode {
    /// Returns Docker's name for the mode, as used in the `mode` filter.
    pub fn as_str(&self) -> &'static str {
        match self {
            Mode::Replicated { .. } => "replicated",
            Mode::Global => "global",
            Mode::ReplicatedJob { .. } => "replicated-job",
            Mode::GlobalJob => "global-job",
        }
    }

    /// Returns the required completions of a replicated job, or 0 for other modes.
    pub fn completions(&self) -> u64 {
        match self {
            Mode::ReplicatedJob { total_completions, .. } => *total_completions,
            Mode::Replicated { .. } | Mode::Global | Mode::GlobalJob => 0,
        }
    }

    /// Returns true if the tasks run to completion.
    pub fn is_job(&self) -> bool {
        matches!(self, Mode::ReplicatedJob { .. } | Mode::GlobalJob)
    }

    /// Returns true if the tasks belong to nodes instead of numbered slots.
    pub fn is_global(&self) -> bool {
        matches!(self, Mode::Global | Mode::GlobalJob)
    }

    /// Returns true if the modes differ at most in their counts. An update cannot change the kind.
    pub fn is_same_kind(&self, other: &Mode) -> bool {
        self.as_str() == other.as_str()
    }
}

impl ServiceSpec {
    /// Returns the desired number of tasks of a replicated service, or `None` for other modes.
    pub fn replicas(&self) -> Option<u64> {
        match self.mode {
            Mode::Replicated { replicas } => Some(replicas),
            Mode::Global | Mode::ReplicatedJob { .. } | Mode::GlobalJob => None,
        }
    }
}
