//! The state of a service that a user has stopped or restarts. `stop` and `user_restart` in `control::orchestrator`
//! describe the design.

use crate::{Service, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// A user's request to restart the replicas of a service. It ends when all of them are ready again, or one has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRestart {
    /// The task that represented each slot at the time of the request.
    pub tasks: BTreeSet<TaskId>,
    /// The grace period of the stops, in place of the spec's.
    pub timeout: Option<Duration>,
}

/// A user's request to keep a service from running. It ends when the service's tasks may start again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStop {
    /// When the stop was requested.
    pub at: Timestamp,
    /// The service's `spec_version` at that time.
    pub spec_version: u64,
    /// The HTML with which the service's routes answer, or empty for the default page.
    pub page: String,
    /// Set once a user has asked for the start.
    pub start: Option<StartOrder>,
    /// The cause of the stop.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub cause: StopCause,
    /// The grace period of the tasks, in place of the spec's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Duration>,
}

/// The cause of a [`ServiceStop`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum StopCause {
    /// A user, or a recovery.
    #[default]
    User,
    /// A restore of the stack that has changed nothing yet. It starts the service again whatever its outcome.
    Restore,
    /// A restore of the stack that has begun to replace data. Only a restore that succeeds starts the service.
    PartialRestore,
    /// Like `PartialRestore`, for a service that a user had stopped. It stays stopped after the restore.
    PartialRestoreOfStopped,
}

/// When a stopped service starts after the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartOrder {
    /// At once.
    Immediate,
    /// When its dependencies run or have completed.
    AfterDependencies,
}

// === impl Service ===

impl Service {
    /// Returns true if a user has stopped the service, and has not asked for its start.
    pub fn is_stopped(&self) -> bool {
        self.progress.stop.as_ref().is_some_and(|stop| stop.start.is_none())
    }

    /// Returns true if a user has asked for the start of the stopped service, and that start follows its dependencies.
    pub fn starts_after_dependencies(&self) -> bool {
        self.progress.stop.as_ref().is_some_and(|stop| stop.start == Some(StartOrder::AfterDependencies))
    }

    /// Returns the page with which the routes of a stopped service answer. During a restore, requests wait instead.
    pub fn maintenance_page(&self) -> Option<&String> {
        self.progress
            .stop
            .as_ref()
            .filter(|stop| matches!(stop.cause, StopCause::User | StopCause::PartialRestoreOfStopped))
            .map(|stop| &stop.page)
    }

    /// Returns true if the service's tasks are prepared, but must not start.
    pub fn holds_back_tasks(&self) -> bool {
        self.progress.stop.is_some() || self.progress.one_off.as_ref().is_some_and(|job| !job.is_attached)
    }
}
