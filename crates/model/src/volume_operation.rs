//! Moves, backups and restores of volumes. Each is a stored object, so a new leader resumes it at its current phase.
//!
//! A volume can have a separate copy on each node. A copy is *current* if it holds the data that a service uses.

use crate::{BackupInfo, BackupMethod, Meta, NodeId, ServiceId, Timestamp, VolumeName, VolumeOperationId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A move, backup, restore or removal. A volume has at most one unfinished operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeOperation {
    /// The operation's ID.
    pub id: VolumeOperationId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The work to do.
    pub kind: OperationKind,
    /// The cause of the operation.
    pub trigger: OperationTrigger,
    /// The volumes, each with its progress. If a task mounts several volumes, one operation handles them together.
    /// Empty for a backup of the swarm's state, and for a check of the repository.
    pub volumes: BTreeMap<VolumeName, OperationVolume>,
    /// The node that had the current copies when the operation started. `None` for a backup of the swarm's state, for a
    /// removal, and for a restore of a volume that the swarm has no record of.
    pub source: Option<NodeId>,
    /// The node that receives the data of a move or a restore. For a restore, it can be the source.
    pub target: Option<NodeId>,
    /// The current phase.
    pub phase: OperationPhase,
    /// The time at which the current phase began.
    pub phase_since: Timestamp,
    /// The number of copy passes, or of a stack's downloads, that completed while the tasks were still running.
    pub live_passes: u32,
    /// The number of consecutive failed attempts in the current phase.
    pub failures: u32,
    /// The time and the error of the last failed attempt in the current phase.
    pub last_failure: Option<(Timestamp, String)>,
    /// The time at which the operation began to stop tasks.
    pub stopped_at: Option<Timestamp>,
    /// The time at which the operation allowed tasks to start again.
    pub released_at: Option<Timestamp>,
    /// The result. It is decided before the cleanup, so it is set in [`OperationPhase::CleaningUp`] and afterward.
    pub outcome: Option<OperationOutcome>,
    /// The options and the progress that only some operations have.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub details: OperationDetails,
}

/// The options and the progress that only some [`VolumeOperation`]s have.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OperationDetails {
    /// The data that a restore makes current.
    pub restore_from: RestoreFrom,
    /// The services that ran on the source and have yet to prove that they run on the target.
    pub awaited: BTreeSet<ServiceId>,
    /// The reason why those services did not run on the target. The operation's outcome is then still
    /// [`OperationOutcome::Succeeded`], because the target's copies did become current. Users see a failure.
    pub start_failure: Option<String>,
    /// Set for a *return*, which takes the volumes back to the source of this earlier operation.
    pub undoes: Option<VolumeOperationId>,
    /// Whether a removal must first verify that a current copy still has data.
    pub requires_current: bool,
    /// For a restore, the name under which a volume's backups are stored, if it is not the volume's own. A volume with
    /// `None` is restored empty.
    pub backup_names: BTreeMap<VolumeName, Option<VolumeName>>,
    /// For a restore, a volume and the ID, or a prefix of the ID, of its backup.
    pub backup_id: Option<(VolumeName, String)>,
    /// The stack, if the operation backs up or restores all its data on the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// For a restore of a stack, its operations, one for each source. They switch together, led by the first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub batch: Vec<VolumeOperationId>,
    /// For the first operation of a stack's restore, the change of the code that belongs to the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback: Option<PendingRollback>,
    /// For a backup of a stack, the data that it cannot include, each with the reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub left_out: BTreeMap<String, String>,
    /// For a backup of volumes, the reason why the swarm's state was not saved with them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_failure: Option<String>,
    /// For a move to the node of a [`crate::Standby`], the staging volumes of its spare side, which have most of the data.
    /// For a removal, the staging volumes of a new standby, which receive the data instead of the collector.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub staged_in: BTreeMap<VolumeName, VolumeName>,
    /// For a restore from a standby, the time of its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby_time: Option<Timestamp>,
    /// The standbys that the operation has closed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed: Vec<crate::StandbyId>,
}

/// The rollback that the leader commits while a restore has stopped the stack.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PendingRollback {
    /// The validated request, as JSON. It is empty once it has been committed.
    pub request: String,
    /// Identifies the code for which the request was computed.
    pub revision: String,
    /// The version of the stack that it replaces.
    pub replaces: u64,
}

/// The state, after a restore, of the data that a volume had on the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PreviousData {
    /// The data is in the staging volume or directory.
    Kept,
    /// There was none.
    Empty,
}

/// The data that a restore makes current.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum RestoreFrom {
    /// A backup in the repository.
    #[default]
    Backup,
    /// Stale copies on the target. Maps each volume to the name of its copy in the target's engine.
    StaleCopies(BTreeMap<VolumeName, VolumeName>),
    /// No data. The target's stale copies get other names, so that tasks start there with empty volumes.
    Empty,
    /// For a stack copy, stale copies of other volumes. Maps a volume to the node and the name of its data.
    OtherVolumes(BTreeMap<VolumeName, (NodeId, VolumeName)>),
}

/// The work of a [`VolumeOperation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationKind {
    /// Copies the volumes from the source to the target, and makes the target's copies the current ones.
    Move,
    /// Backs up the volumes on the source.
    Backup(BackupMethod),
    /// Restores the volumes on the target, and makes the restored copies the current ones.
    Restore {
        /// Selects the newest backup that was taken at or before this time. `None` selects the newest backup.
        at: Option<Timestamp>,
    },
    /// Backs up the swarm's own state from the leader.
    StateBackup,
    /// Deletes copies of one volume. Removal is modeled as an operation because operations on one volume never overlap.
    /// It therefore cannot delete a copy that a move is about to make current.
    Remove {
        /// Each copy's node, and its name in that node's engine.
        copies: Vec<(NodeId, VolumeName)>,
        /// Whether the current copies are among those to delete. If so, no task may start with the volume meanwhile.
        includes_current: bool,
    },
    /// Checks the structure of the backup repository from the leader, and reads a part of its data.
    RepositoryCheck {
        /// The part to read, from 1 to `parts`.
        part: u8,
        /// The number of parts into which the data is divided. With 1, the check reads all data.
        parts: u8,
    },
}

/// The cause of a [`VolumeOperation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationTrigger {
    /// An API request.
    User,
    /// The source node was drained.
    Drain,
    /// A backup schedule.
    Schedule,
    /// The source node was lost, and the services' [`crate::OnNodeLoss`] does not wait for it.
    NodeLoss,
    /// A [`crate::StackCopy`] needs its data, or is being removed.
    Copy,
    /// A [`crate::Standby`] takes over from a host that is shutting down, or starts with a stale copy.
    Standby,
}

/// The phases of a [`VolumeOperation`], in order. An operation skips the phases that its kind does not need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OperationPhase {
    /// Waiting for other operations, because only a few run at a time.
    Queued,
    /// Checking disk space, pulling images and creating staging volumes, or running a backup's command.
    Preparing,
    /// Copying data while the tasks run.
    Copying,
    /// Waiting until the source reports that the tasks have stopped.
    Stopping,
    /// Copying and verifying the remaining changes while the tasks are stopped.
    Finalizing,
    /// Exchanging the staged data with the volumes on the target. The commit that ends this phase makes the target's
    /// copies the current ones.
    Activating,
    /// Deleting the copies listed in [`OperationKind::Remove`].
    Removing,
    /// Removing staging volumes and expired backups. The tasks can run again.
    CleaningUp,
    /// The operation has ended.
    Finished,
}

/// The result of a [`VolumeOperation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationOutcome {
    /// The operation succeeded.
    Succeeded,
    /// The operation failed for this reason. The current copies are unchanged.
    Failed(String),
    /// A user canceled the operation, or its cause went away. The current copies are unchanged.
    Canceled,
}

/// The progress of one volume in a [`VolumeOperation`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OperationVolume {
    /// The size of the data in bytes, once it is known.
    pub bytes: Option<u64>,
    /// The number of bytes that all completed passes have transferred.
    pub transferred_bytes: u64,
    /// The staging volume on the target, once it exists.
    pub staging: Option<StagingVolume>,
    /// The backup that the operation created, or that it restores.
    pub backup: Option<BackupInfo>,
    /// In a backup of a stack, the method for this volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<BackupMethod>,
    /// The reason why the backup lacks this volume, or may have outdated data of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The host directory whose content a restore replaces, if the data is not in the engine's own storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// Set once a restore of a stack has replaced the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousData>,
}

/// A temporary volume that receives the data of a move or a restore.
///
/// The `Activating` phase exchanges the data directories of the staging volume and the real volume. If the real volume
/// was not empty, the staging volume then holds the previous data, and stays as a [`crate::ReplacedCopy`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagingVolume {
    /// The name in the target's engine.
    pub name: VolumeName,
    /// The ID of the directory that holds the staged data. The directory keeps its ID in the exchange. If the real
    /// volume's directory has this ID, the node knows that the exchange has already happened. This makes activation
    /// idempotent, and stops a delayed request from overwriting other data.
    pub directory_id: String,
}

// === impl VolumeOperation ===

impl VolumeOperation {
    /// Returns true if no task may run with the operation's volumes.
    pub fn holds_tasks(&self) -> bool {
        match self.kind {
            OperationKind::Remove { includes_current, .. } => includes_current && self.is_in_progress(),
            _ => (OperationPhase::Stopping..=OperationPhase::Activating).contains(&self.phase),
        }
    }

    /// Returns true if no task may run with this one of the operation's volumes.
    pub fn holds(&self, volume: &VolumeName) -> bool {
        self.holds_tasks() && self.stops_users_of(volume)
    }

    /// Returns false for a volume of a backup whose own method lets its tasks run.
    pub fn stops_users_of(&self, volume: &VolumeName) -> bool {
        self.method_of(volume).is_none_or(|method| *method == BackupMethod::Stop)
    }

    /// Returns the method with which a backup saves one of its volumes.
    pub fn method_of(&self, volume: &VolumeName) -> Option<&BackupMethod> {
        let OperationKind::Backup(common) = &self.kind else { return None };
        Some(self.volumes.get(volume).and_then(|own| own.method.as_ref()).unwrap_or(common))
    }

    /// Returns the stack, if this is a restore of a whole one.
    pub fn restored_stack(&self) -> Option<&str> {
        self.details.stack.as_deref().filter(|_| !self.details.batch.is_empty())
    }

    /// Describes each piece of data that a backup lacks, with the reason.
    pub fn gaps(&self) -> Vec<String> {
        let own = self.volumes.iter().filter_map(|(name, volume)| Some((name.described(), volume.problem.as_ref()?)));
        let left_out = self.details.left_out.iter().map(|(data, reason)| (data.clone(), reason));
        own.chain(left_out).map(|(data, reason)| format!("{data}: {reason}")).collect()
    }

    /// Returns true until the outcome is decided.
    pub fn is_in_progress(&self) -> bool {
        self.outcome.is_none()
    }

    /// Returns true while the volumes are on the target, but their services have yet to prove that they run there.
    pub fn awaits_tasks(&self) -> bool {
        self.phase == OperationPhase::CleaningUp
            && self.outcome == Some(OperationOutcome::Succeeded)
            && !self.details.awaited.is_empty()
    }

    /// Returns true once users can be told the result, and another operation may start on the volumes.
    pub fn has_result(&self) -> bool {
        !self.is_in_progress() && !self.awaits_tasks()
    }

    /// Returns the reason why the operation failed, or why its services did not run on the target.
    pub fn error(&self) -> Option<&str> {
        match &self.outcome {
            Some(OperationOutcome::Failed(error)) => Some(error),
            _ => self.details.start_failure.as_deref(),
        }
    }

    /// Returns the name of the operation's cause that the API and messages use.
    pub fn trigger_name(&self) -> &'static str {
        if self.details.undoes.is_some() { "return" } else { self.trigger.as_str() }
    }

    /// Returns how long the operation kept tasks stopped. Returns `None` until it has allowed them to start again.
    pub fn hold_duration(&self) -> Option<Duration> {
        Some(self.released_at?.since(self.stopped_at?))
    }
}

// === impl OperationKind ===

impl OperationKind {
    /// The name that the API and messages use.
    pub fn as_str(&self) -> &'static str {
        match self {
            OperationKind::Move => "move",
            OperationKind::Backup(_) => "backup",
            OperationKind::Restore { .. } => "restore",
            OperationKind::StateBackup => "state-backup",
            OperationKind::Remove { .. } => "remove",
            OperationKind::RepositoryCheck { .. } => "repository-check",
        }
    }

    /// Returns true for a check of the backup repository.
    pub fn is_repository_check(&self) -> bool {
        matches!(self, OperationKind::RepositoryCheck { .. })
    }
}

// === impl OperationTrigger ===

impl OperationTrigger {
    /// The name that the API and messages use.
    pub fn as_str(self) -> &'static str {
        match self {
            OperationTrigger::User => "user",
            OperationTrigger::Drain => "drain",
            OperationTrigger::Schedule => "schedule",
            OperationTrigger::NodeLoss => "node-loss",
            OperationTrigger::Copy => "copy",
            OperationTrigger::Standby => "standby",
        }
    }
}

// === impl OperationPhase ===

impl OperationPhase {
    /// The name that the API and messages use.
    pub fn as_str(self) -> &'static str {
        match self {
            OperationPhase::Queued => "queued",
            OperationPhase::Preparing => "preparing",
            OperationPhase::Copying => "copying",
            OperationPhase::Stopping => "stopping",
            OperationPhase::Finalizing => "finalizing",
            OperationPhase::Activating => "activating",
            OperationPhase::Removing => "removing",
            OperationPhase::CleaningUp => "cleaning-up",
            OperationPhase::Finished => "finished",
        }
    }
}
