//! The stored progress of a canary deployment.

use crate::{Service, ServiceSpec, Task, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// An update that has not been promoted to all tasks yet. Only the canary tasks use the service's new spec, and the
/// stable tasks keep the earlier spec. Each canary shares its slot with a stable task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryDeployment {
    /// The spec of the stable tasks. The replica count in this spec is ignored during the deployment, which uses the
    /// count in the new spec. A rollback restores the old count.
    pub stable: ServiceSpec,
    /// The spec version of `stable`. All tasks with a later version are canaries.
    pub stable_version: u64,
    /// The canaries that have not been told to stop.
    pub tasks: BTreeSet<TaskId>,
    /// The first time at which all canaries of the current spec were running.
    pub running_since: Option<Timestamp>,
    /// Whether the deployment ended without a promotion. The leader removes the record after it has
    /// requested the shutdown of the canaries.
    pub is_withdrawn: bool,
}

/// The phase of a canary deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CanaryPhase {
    /// Not all canaries are running.
    Starting,
    /// The canaries are running, and wait for a user to promote them or roll back.
    Waiting,
    /// The canaries are running, and the leader analyzes them for automatic promotion.
    Analyzing,
    /// A canary failed, and all canaries were stopped.
    Paused,
}

impl CanaryPhase {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            CanaryPhase::Starting => "starting",
            CanaryPhase::Waiting => "waiting",
            CanaryPhase::Analyzing => "analyzing",
            CanaryPhase::Paused => "paused",
        }
    }
}

impl Service {
    /// Returns true if `task`, a task of this service, belongs to an update that has not been promoted.
    pub fn is_canary(&self, task: &Task) -> bool {
        self.progress.canary.as_ref().is_some_and(|canary| task.spec_version > canary.stable_version)
    }

    /// Returns the canary deployment, unless it was withdrawn.
    pub fn active_canary(&self) -> Option<&CanaryDeployment> {
        self.progress.canary.as_deref().filter(|canary| !canary.is_withdrawn)
    }
}
