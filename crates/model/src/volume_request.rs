//! The requests that a manager sends to a node about its volumes, and the node's responses.
//!
//! Most requests are steps of an *operation*, such as a move, backup or restore. A move or restore first writes the
//! data to a temporary *staging volume*. *Activation* then exchanges the staged data with the real volume's data.
//!
//! Every request is idempotent, because a new leader repeats the requests of an operation's current phase. A node
//! abandons a request when the manager disconnects.

use crate::{
    BackupRepository, RegistryAuth, ServiceName, StagingVolume, Task, TaskId, Timestamp, VolumeName, VolumeOperationId,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// A request to a node, with the information that lets the node reject an outdated one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCall {
    /// The operation that the request belongs to. `None` for a request that is not part of an operation.
    pub fence: Option<OperationFence>,
    /// The request.
    pub request: VolumeRequest,
}

/// A fencing token that orders the requests of one operation. A node runs one request per operation at a time, and a
/// newer request cancels the running request. The node rejects a request if it has already seen a higher `version`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationFence {
    /// The operation.
    pub operation: VolumeOperationId,
    /// The operation's version in the store when the manager built the request.
    pub version: u64,
}

/// A request about a node's volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeRequest {
    /// Returns [`VolumeResponse::Usage`].
    Inspect {
        /// The volumes to measure. If the list is empty, the response has only the free space.
        volumes: Vec<VolumeName>,
        /// Whether a size that was measured in the last few minutes is good enough.
        allow_cached: bool,
        /// Whether to omit the volumes that cannot be measured within a few seconds, instead of waiting or failing.
        #[serde(default)]
        allow_partial: bool,
    },
    /// Looks for reasons why tasks could not start on the node, without changing anything. Returns
    /// [`VolumeResponse::Obstacles`].
    CheckTasks {
        /// Tasks like those that the node would receive.
        tasks: Vec<Task>,
    },
    /// Returns the [`VolumeResponse::Paths`] that a container could bind.
    FindPaths {
        /// Absolute paths on the engine's host.
        paths: Vec<String>,
    },
    /// Returns [`VolumeResponse::Data`], without changing anything.
    FindData(crate::DataQuery),
    /// Returns [`VolumeResponse::Files`], without changing anything.
    HashFiles {
        /// Absolute paths on the engine's host.
        paths: Vec<String>,
    },
    /// Returns the [`VolumeResponse::Progress`] of the request that the node is running for an operation.
    Progress {
        /// The operation.
        operation: VolumeOperationId,
    },
    /// Pulls images, so that tasks start quickly after a move. Returns [`VolumeResponse::Done`].
    Pull {
        /// Each image with its registry credentials.
        images: Vec<(String, Option<RegistryAuth>)>,
    },
    /// Creates a staging volume unless it exists. Returns [`VolumeResponse::Staged`].
    Stage {
        /// The volume that the staged data will replace.
        volume: VolumeName,
        /// The name of the staging volume.
        staging: VolumeName,
        /// If `volume` does not exist, the node creates it with these labels.
        labels: BTreeMap<String, String>,
        /// The request fails unless the disk has room for this many bytes.
        required_bytes: u64,
        /// The request fails unless the disk has this many free inodes.
        #[serde(default)]
        required_files: u64,
    },
    /// Sends a volume to the node that runs the matching [`VolumeRequest::Receive`]. Returns
    /// [`VolumeResponse::Transferred`].
    Send {
        /// The volume.
        volume: VolumeName,
        /// The kind of pass.
        pass: CopyPass,
        /// The data connection.
        channel: DataChannel,
    },
    /// Brings a standby's local copy to the state of the volumes at one moment. It freezes their writers, and first waits
    /// if the last freeze was too recent. Returns [`VolumeResponse::Captured`].
    Capture {
        /// The standby.
        standby: crate::StandbyId,
        /// Identifies the result.
        token: String,
        /// The volumes.
        volumes: BTreeSet<VolumeName>,
    },
    /// Like [`VolumeRequest::Send`], from a standby's local copy. Fails if another capture has changed that.
    SendCaptured {
        /// The standby.
        standby: crate::StandbyId,
        /// The token of the capture.
        token: String,
        /// The volume.
        volume: VolumeName,
        /// The data connection.
        channel: DataChannel,
    },
    /// Makes a staging volume equal to the sender's volume. Returns [`VolumeResponse::Transferred`] once the data is on
    /// disk.
    Receive {
        /// The staging volume.
        staging: StagingVolume,
        /// The data connection.
        channel: DataChannel,
    },
    /// Atomically exchanges the staged data with the volume's data, unless that has already happened. Removes the
    /// staging volume if it is then empty. Returns [`VolumeResponse::Staging`].
    Activate {
        /// The volume. No running container may mount it.
        volume: VolumeName,
        /// The staging volume.
        staging: StagingVolume,
    },
    /// Removes a staging volume, unless an activation has left the real volume's previous data in it. Returns
    /// [`VolumeResponse::Staging`].
    Discard {
        /// The volume that the staged data would have replaced.
        volume: VolumeName,
        /// The name of the staging volume.
        staging: VolumeName,
        /// [`StagingVolume::directory_id`]. `None` if the manager never stored the ID, in which case no activation has
        /// happened.
        directory_id: Option<String>,
    },
    /// Makes a volume bind the directory of a [`crate::CopyOrigin::Directory`], unless it does. Fails if the volume has
    /// other data. Returns [`VolumeResponse::Done`].
    Bind {
        /// The volume, which need not exist.
        volume: VolumeName,
        /// An absolute path on the engine's host.
        directory: String,
    },
    /// Removes a volume like [`VolumeRequest::Remove`], but leaves its data in an empty staging volume.
    Recycle {
        /// The volume.
        volume: VolumeName,
        /// Its staging volume.
        staging: StagingVolume,
    },
    /// Removes a volume that no running container mounts, and keeps its data as a [`crate::RetiredVolume`]. Succeeds if
    /// it does not exist. Returns [`VolumeResponse::Done`].
    Remove {
        /// The volume.
        volume: VolumeName,
        /// The facts to keep with the data.
        #[serde(default)]
        facts: crate::RemovalFacts,
    },
    /// Returns the node's [`VolumeResponse::Retired`] volumes.
    ListRetired,
    /// Brings retired data back as a replaced copy of a volume. Returns [`VolumeResponse::Done`].
    Undelete {
        /// The [`crate::RetiredVolume::id`].
        id: String,
        /// The volume.
        volume: VolumeName,
        /// The name of the copy.
        copy: VolumeName,
    },
    /// Frees retired data for good. Succeeds if it does not exist. Returns [`VolumeResponse::Done`].
    Purge {
        /// The [`crate::RetiredVolume::id`].
        id: String,
    },
    /// Replaces the list of what the node protects. Returns [`VolumeResponse::Deleted`].
    Protect(Protection),
    /// Raises a volume's [mark](crate::Volume::marks). Returns [`VolumeResponse::Done`].
    Mark {
        /// The volume.
        volume: VolumeName,
        /// The request fails if the volume has a lower mark than this.
        expected: Timestamp,
        /// The new mark.
        next: Timestamp,
    },
    /// Runs a shell command in a task's container, and fails unless it exits with 0. Returns [`VolumeResponse::Done`].
    RunCommand {
        /// The task.
        task: TaskId,
        /// The argument for `sh -c`.
        command: String,
    },
    /// Backs up volumes and host paths as they are at one moment. Returns [`VolumeResponse::Saved`].
    SavePoint {
        /// The repository.
        repository: BackupRepository,
        /// The point.
        point: crate::NewPoint,
    },
    /// Opens the repository, and writes a lock to it. Returns [`VolumeResponse::Repository`].
    ProbeRepository {
        /// The repository.
        repository: BackupRepository,
        /// Whether to create the repository if it does not exist.
        create: bool,
    },
    /// Lists the restorable points of all swarms that have one of the volumes, oldest first. Returns
    /// [`VolumeResponse::Points`].
    ListPoints {
        /// The repository.
        repository: BackupRepository,
        /// The volumes and host paths.
        volumes: BTreeSet<VolumeName>,
    },
    /// Replaces the content of staging places with backups. Returns [`VolumeResponse::Done`] once the data is on disk.
    Download {
        /// The repository.
        repository: BackupRepository,
        /// The backups.
        downloads: Vec<crate::Download>,
    },
    /// Deletes points. Returns [`VolumeResponse::Done`].
    Expire(crate::Expiry),
    /// Takes a step of replacing the content of a host directory. Returns [`VolumeResponse::Staged`] or
    /// [`VolumeResponse::Staging`], like the step for a volume.
    ReplaceDirectory {
        /// An absolute path on the engine's host. It can also be a file.
        directory: String,
        /// The name that a staging volume would have. The staging directory gets its suffix.
        staging: VolumeName,
        /// The step.
        step: crate::DirectoryStep,
    },
    /// Lists the volumes that have a stack's label. Returns [`VolumeResponse::OfStack`].
    ListOfStack {
        /// The stack.
        stack: String,
    },
    /// Like [`VolumeRequest::Remove`], but fails unless the volume has the stack's label and is plain (see
    /// [`VolumeResponse::OfStack`]).
    RemoveOfStack {
        /// The stack.
        stack: String,
        /// The volume.
        volume: VolumeName,
    },
}

/// The data that a node protects from the other programs on its host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Protection {
    /// The volumes that a prune must not delete.
    pub volumes: BTreeSet<VolumeName>,
    /// The services that Docker Compose must not start, because the swarm has taken them over.
    pub compose_services: BTreeSet<ServiceName>,
    /// The standbys whose local copies the node keeps between their rounds.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub captures: BTreeSet<crate::StandbyId>,
}

/// The kind of a copy pass. A move copies a volume in several passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyPass {
    /// Files may change during the pass, so the copy can be inconsistent.
    Live,
    /// The last pass, which also verifies the copy. It fails if a running container can write to the volume.
    Final,
}

/// The relay point for a transfer. The sender and the receiver each open a new connection to the manager, which joins
/// the two connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataChannel {
    /// The control address of the manager.
    pub manager: SocketAddr,
    /// Identifies the transfer. The manager accepts it once from each of the two nodes, and from no other node.
    pub ticket: String,
}

/// One of the messages with which a node answers a [`VolumeCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeMessage {
    /// The request is still running. The node sends this message regularly, even without progress.
    Progress(TransferProgress),
    /// The result. This is the last message.
    Result(Result<VolumeResponse, VolumeFailure>),
}

/// The progress of a running request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TransferProgress {
    /// The volume that the request reads or writes, if any.
    pub volume: Option<VolumeName>,
    /// The number of bytes processed so far, including those that were unchanged.
    pub done_bytes: u64,
}

/// The result of a successful [`VolumeRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeResponse {
    /// The request has no result.
    Done,
    /// The result of [`VolumeRequest::Inspect`].
    Usage {
        /// The requested volumes that exist.
        volumes: BTreeMap<VolumeName, VolumeUsage>,
        /// The free space on the disk that holds the engine's volumes.
        free_bytes: u64,
        /// The free inodes on that disk, or `None` if its file system has no such limit.
        #[serde(default)]
        free_inodes: Option<u64>,
    },
    /// The progress of a running request, or `None` if there is none.
    Progress(Option<TransferProgress>),
    /// For each task that could not start, the service and the reason.
    Obstacles(Vec<String>),
    /// The requested paths that exist.
    Paths(Vec<String>),
    /// The result of [`VolumeRequest::FindData`].
    Data(crate::DataFindings),
    /// The files of each requested path that is readable, and no larger than a config.
    Files(BTreeMap<String, crate::FileVersions>),
    /// The staging volume.
    Staged(StagingVolume),
    /// The captured data, and the time that has passed since its moment.
    Captured(crate::Capture, std::time::Duration),
    /// A pass has completed.
    Transferred {
        /// The number of bytes of file content that were transferred.
        bytes: u64,
    },
    /// The result of [`VolumeRequest::Activate`] or [`VolumeRequest::Discard`].
    Staging {
        /// Whether the volume has the staged data.
        activated: bool,
        /// Whether the staging volume remains, with the volume's previous data.
        has_replaced_data: bool,
    },
    /// The new point.
    Saved(crate::SavedPoint),
    /// Points, oldest first.
    Points(Vec<crate::BackupPoint>),
    /// The result of [`VolumeRequest::ProbeRepository`].
    Repository(crate::RepositoryProbe),
    /// The volumes of a stack, and whether each is *plain*: of the `local` driver, without options.
    OfStack(BTreeMap<VolumeName, bool>),
    /// The data of deleted volumes, oldest first.
    Retired(Vec<crate::RetiredVolume>),
    /// The protected volumes that a user has deleted through the node's own Docker API.
    Deleted(BTreeSet<VolumeName>),
}

/// The size and the properties of a volume on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VolumeUsage {
    /// The number of bytes of data. Holes in sparse files do not count, and hard links count once.
    pub bytes: u64,
    /// The number of files, directories and links.
    pub files: u64,
    /// The volume's labels.
    pub labels: BTreeMap<String, String>,
    /// The reason why the volume cannot be moved or restored, if any. For example, it may have driver options.
    pub unsupported: Option<String>,
    /// The host directory that a user has bound as this volume. A restore replaces its content.
    #[serde(default)]
    pub directory: Option<String>,
}

/// The error of a failed [`VolumeRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct VolumeFailure {
    /// The cause and the remedy. It does not name the node, and contains no credentials.
    pub message: String,
    /// Whether the request may succeed if it is repeated, as after a lost connection.
    pub retryable: bool,
    /// Whether the cause is a backup repository without free space.
    #[serde(default)]
    pub repository_full: bool,
    /// Whether the backup repository, or data in it, is missing or corrupt.
    #[serde(default)]
    pub repository_damaged: bool,
    /// Whether the cause is a lock on the backup repository.
    #[serde(default)]
    pub repository_locked: bool,
}

// === impl VolumeUsage ===

impl VolumeUsage {
    /// Estimates the disk space that a copy takes. File systems allocate whole blocks, so each file or directory can
    /// take up to one block more than its data.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        const BLOCK_BYTES: u64 = 4096;
        self.bytes.saturating_add(self.files.saturating_mul(BLOCK_BYTES))
    }
}

// === impl VolumeFailure ===

impl VolumeFailure {
    /// Returns a failure that a retry cannot fix.
    pub fn permanent(message: impl Into<String>) -> VolumeFailure {
        VolumeFailure {
            message: message.into(),
            retryable: false,
            repository_full: false,
            repository_damaged: false,
            repository_locked: false,
        }
    }

    /// Returns a failure that a retry may fix.
    pub fn transient(message: impl Into<String>) -> VolumeFailure {
        VolumeFailure { retryable: true, ..VolumeFailure::permanent(message) }
    }
}
