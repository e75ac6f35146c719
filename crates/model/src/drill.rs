//! Restore drills, which prove that a service can start from the newest backups of its volumes.

use crate::{BackupInfo, LastLines, Timestamp};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The progress and the results of the restore drills of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DrillStatus {
    /// The time at which a user requested a drill that has not started yet.
    pub requested_at: Option<Timestamp>,
    /// The drill in progress.
    pub running: Option<RunningDrill>,
    /// The last drill that passed.
    pub last_success: Option<DrillSuccess>,
    /// The last drill, if it failed.
    pub last_failure: Option<DrillFailure>,
    /// The schedule and time zone that `scheduled_until` refers to. Empty without a schedule.
    pub schedule: String,
    /// The time up to which all scheduled drills have been started.
    pub scheduled_until: Timestamp,
}

/// A drill in progress. All volumes that it reports on have the same value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningDrill {
    /// The name of the [`crate::StackCopy`] with the temporary volumes and the temporary service.
    pub copy: String,
    /// The time at which the drill started.
    pub started_at: Timestamp,
    /// The time at which all volumes had their data.
    pub restored_at: Option<Timestamp>,
    /// The test that the container must pass.
    pub check: DrillCheck,
    /// The time that the container has to pass it.
    pub timeout: Duration,
    /// The paths in the container at which the original service has files that the drill lacks.
    pub omitted: Vec<String>,
}

/// The test that the container of a drill must pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillCheck {
    /// The service's verify command succeeds.
    Command,
    /// The health check in the service's spec succeeds.
    HealthCheck,
    /// The container keeps running for a while. It also passes its image's health check, but the managers do not know
    /// whether the image has one.
    Start,
}

/// A drill that passed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillSuccess {
    /// The time at which the drill ended.
    pub time: Timestamp,
    /// The time that the restore and the test took together.
    pub duration: Duration,
    /// The backup of this volume that was restored.
    pub backup: BackupInfo,
    /// The test that the container passed.
    pub check: DrillCheck,
    /// Whether the backup was taken while tasks ran.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_live: bool,
}

/// A drill that failed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DrillFailure {
    /// The time at which the drill ended.
    pub time: Timestamp,
    /// The reason. It contains no output of the container, because viewers see it.
    pub error: String,
    /// The end of the container's output, if its task failed. Only administrators see it.
    pub last_lines: LastLines,
}

// === impl DrillStatus ===

impl DrillStatus {
    /// Returns true if no drill is scheduled or was ever requested.
    pub fn is_empty(&self) -> bool {
        *self == DrillStatus::default()
    }
}

// === impl DrillCheck ===

impl DrillCheck {
    /// The name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            DrillCheck::Command => "command",
            DrillCheck::HealthCheck => "health-check",
            DrillCheck::Start => "start",
        }
    }
}
