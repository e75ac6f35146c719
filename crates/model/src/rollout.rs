//! The stored progress and outcomes of a stack's deployments. The crate `rollouts` describes the design.

use crate::{LastLines, PayloadId, PortCheck, ServiceName, ServiceSpec, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The managers' part of a stack's history. Clients cannot write it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackRollouts {
    /// The outcome of each recorded version, by its number.
    pub versions: BTreeMap<u64, VersionOutcome>,
    /// The latest deployment.
    pub latest: Rollout,
    /// The routes that probes have reached.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<crate::RouteRecord>,
    /// The virtual IPs of the services that deployments have removed, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<(ServiceName, Vec<crate::VirtualIp>)>,
    /// The secrets to which a rollback has given their old values, each with that data version and the time.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restored_secrets: Vec<(PayloadId, Timestamp)>,
}

/// The outcome of deploying one version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VersionOutcome {
    /// The state of the version's latest deployment, or `None` if no leader has judged one.
    pub state: Option<RolloutState>,
    /// Whether the changes of any deployment of the version have worked.
    pub has_worked: bool,
    /// The versions of the stack's secrets and configs.
    pub data: Vec<PayloadId>,
    /// The services that failed.
    pub failures: Vec<RolloutFailure>,
    /// The version that the automatic rollback restored. It is 0 if that version was never recorded.
    pub restored: Option<u64>,
    /// The services, secrets and configs that the automatic rollback left as they were, by name.
    pub kept: Vec<(String, KeptReason)>,
    /// Those of the kept services whose earlier image was tried, and did not work on their data.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub needs_newer: BTreeSet<ServiceName>,
    /// The backups that `deploy --backup` took before this version. Retention spares them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<crate::VolumeName, crate::BackupInfo>,
    /// The version that ran when those backups were taken, or 0 if it was never recorded.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub backed_up_version: u64,
}

/// The state of a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutState {
    /// The leader has not decided yet.
    InProgress,
    /// All services work.
    Succeeded,
    /// A service failed, and the stack was not rolled back, or the rollback failed too.
    Failed,
    /// A service failed, and the good version is starting again.
    RollingBack,
    /// A service failed, and the good version runs again.
    RolledBack,
    /// Another deployment began before the decision.
    Superseded,
}

/// The failure of one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutFailure {
    /// The service.
    pub service: ServiceName,
    /// The cause, as a sentence that names the service.
    pub cause: String,
    /// The task that shows the cause.
    pub task: Option<TaskId>,
    /// The end of that task's output. A rollback may delete the task.
    pub last_lines: LastLines,
}

/// The reason why an automatic rollback leaves an object as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeptReason {
    /// The service's new image has written to its data, or may have.
    ConvertedData,
    /// Removing the new service would delete its anonymous volumes.
    AnonymousVolumes,
    /// Removing the new job would interrupt it.
    RunningJob,
    /// The service runs once without being a job, so its earlier version would run again.
    RunsOnce,
    /// Only services that stay use the secret or config.
    UsedByKeptService,
    /// Someone has changed the object since the deployment.
    ChangedSince,
    /// The earlier version needs something that is gone or no longer allowed.
    Unavailable,
}

/// A deployment that the leader judges, or has judged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// The number of the deployed version.
    pub version: u64,
    /// The data version of the stack's record. A higher one means that a client has deployed without the leader.
    pub record_version: u64,
    /// When the deployment, or its rollback, began.
    pub started_at: Timestamp,
    /// The log index at that time. Earlier failures of tasks do not count.
    pub index: u64,
    /// How long the services may go without progress.
    pub timeout: Duration,
    /// The policy of the command that deployed.
    #[serde(rename = "has_safe_defaults")]
    pub policy: crate::DeploymentPolicy,
    /// The services to judge.
    pub services: BTreeMap<ServiceName, ServiceChange>,
    /// The other services of the version, with their spec versions. They are judged only if they stop working.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub watched: BTreeMap<ServiceName, u64>,
    /// Whether the stack has changes that are neither known to work nor rolled back.
    pub is_unproven: bool,
    /// The state before those changes. `None` if the stack has never worked.
    pub restore: Option<RestorePoint>,
    /// The routes that answered before the deployment, and so must answer after it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub answered: BTreeSet<crate::RouteId>,
    /// Those of `answered` that served a page, until the deployment succeeds.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub pages: BTreeSet<crate::RouteId>,
    /// The renamed services, which keep serving until the deployment succeeds, with their IDs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub retired: BTreeMap<ServiceName, crate::ServiceId>,
    /// Whether a user has asked for an earlier version.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_manual_rollback: bool,
    /// In a rollback, the spec from before it of each service with data that gets another image.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub newer: BTreeMap<ServiceName, ServiceSpec>,
}

/// The reason why a service is judged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceChange {
    /// It is new.
    Created,
    /// Its spec or its data changed.
    Updated,
    /// It did not change, but did not work when the deployment began, or when it was about to succeed.
    Unchanged,
}

/// The part of the last good version that deployments have changed since.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestorePoint {
    /// The number of that version, or 0 if it was never recorded.
    pub version: u64,
    /// The log index before the first change.
    pub index: u64,
    /// The spec of each changed service, or `None` if the service did not exist.
    pub services: BTreeMap<ServiceName, Option<ServiceSpec>>,
    /// The good data of each changed secret and config, with the data version that replaced it.
    pub data: Vec<(PayloadId, u64)>,
    /// The facts about the data of each pruned service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pruned: BTreeMap<ServiceName, crate::ServiceData>,
    /// The services that were failing already. A rollback cannot repair them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failing: BTreeSet<ServiceName>,
    /// The time of the first change.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub at: Timestamp,
    /// When the first old task of a service with data ended, by its node's clock. Later writes are the new image's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub handed_over_at: BTreeMap<ServiceName, Timestamp>,
}

/// The settings of a service while the leader judges it. They are not in its spec, so they never outlast a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRollout {
    /// The service's spec version when the deployment began.
    pub spec_version: u64,
    /// Whether an update starts the new task first, if two tasks can run side by side.
    pub starts_first: bool,
    /// The same for a rollback.
    pub rollback_starts_first: bool,
    /// Whether the default failure action of `swarmlite deploy` applies, which rolls the stack back.
    pub has_default_action: bool,
    /// Whether the updater retries a failed task until the leader decides, instead of taking its failure action.
    pub retries: bool,
    /// Whether the old tasks listened on a port.
    pub had_listener: bool,
    /// The fixed ports on which they listened.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub old_ports: BTreeSet<u16>,
    /// Whether the old tasks show that the service is meant to keep running, so that an early exit with 0 is a failure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_server: bool,
    /// The ports that the new tasks must open.
    pub port_check: Option<PortCheck>,
}

impl StackRollouts {
    /// Returns the state of the latest deployment, unless it has ended.
    pub fn active_state(&self) -> Option<RolloutState> {
        self.versions.get(&self.latest.version)?.state.filter(|state| state.is_active())
    }

    /// Returns true if a rollback may need this data. A secret's old data is kept only until its replacement works.
    pub fn retains(&self, id: &PayloadId) -> bool {
        let is_recorded = || self.versions.values().any(|version| version.data.contains(id));
        self.latest.restore.iter().flat_map(|restore| &restore.data).any(|(good, _)| good == id) || is_recorded()
    }
}

impl RolloutState {
    /// Returns true until the leader's last decision.
    pub fn is_active(self) -> bool {
        matches!(self, RolloutState::InProgress | RolloutState::RollingBack)
    }

    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            RolloutState::InProgress => "in-progress",
            RolloutState::Succeeded => "succeeded",
            RolloutState::Failed => "failed",
            RolloutState::RollingBack => "rolling-back",
            RolloutState::RolledBack => "rolled-back",
            RolloutState::Superseded => "superseded",
        }
    }

    /// Parses the name that the API uses.
    pub fn parse(name: &str) -> Option<RolloutState> {
        use RolloutState::{Failed, InProgress, RolledBack, RollingBack, Succeeded, Superseded};
        [InProgress, Succeeded, Failed, RollingBack, RolledBack, Superseded].into_iter().find(|s| s.as_str() == name)
    }
}

impl KeptReason {
    /// Returns the explanation for users.
    pub fn message(self) -> &'static str {
        match self {
            KeptReason::ConvertedData => "its new image has started on writable data, and may have converted it",
            KeptReason::AnonymousVolumes => "removing this new service would delete its anonymous volumes",
            KeptReason::RunningJob => "removing this new job would interrupt it",
            KeptReason::RunsOnce => "its earlier version has run to completion, and would run again",
            KeptReason::UsedByKeptService => "only services that were not rolled back use it",
            KeptReason::ChangedSince => "another command changed it during the deployment",
            KeptReason::Unavailable => {
                "its earlier version needs something that was removed, changed or is not allowed"
            }
        }
    }
}
