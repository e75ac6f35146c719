//! The engine operations on named volumes and their data. [`crate::staging`] combines them to replace a volume's data.

use crate::{ContainerPhase, ContainerSummary, EngineError};
use async_trait::async_trait;
use model::{
    BackupPoint, BackupRepository, Capture, CopyPass, DirectoryStep, Download, Expiry, NewPoint, SavedPoint, StandbyId,
    VolumeFailure, VolumeName, VolumeResponse,
};
use seams::BoxStream;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The properties of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VolumeState {
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The reason why it cannot be moved or restored.
    pub unsupported: Option<String>,
    /// Whether it binds a host directory and has [`crate::staging::ADOPTED_LABEL`]. Removing it deletes no files.
    pub is_adopted: bool,
    /// The host directory that a user has bound as this volume, or the path if the name is that of a host path.
    pub directory: Option<String>,
}

/// The directory that currently holds a volume's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeDirectory {
    /// The directory's ID. A directory keeps its ID across [`Volumes::volume_exchange`] and host restarts.
    pub id: String,
    /// Whether it has no entries.
    pub is_empty: bool,
}

/// The free space on the disk that holds the volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreeSpace {
    /// The number of bytes.
    pub bytes: u64,
    /// The number of inodes, or `None` if the file system has no such limit.
    pub inodes: Option<u64>,
}

/// The amount of data in a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VolumeSize {
    /// The number of bytes.
    pub bytes: u64,
    /// The number of files, directories and links.
    pub files: u64,
}

/// A container that mounts a volume.
#[derive(Debug, Clone, PartialEq)]
pub struct VolumeUser {
    /// The container, which may not be running.
    pub container: ContainerSummary,
    /// Whether it mounts the volume read-write.
    pub can_write: bool,
}

/// A backup repository, and the place where this node caches its metadata.
#[derive(Debug, Clone, Copy)]
pub struct RepositoryAccess<'a> {
    /// The location and the credentials.
    pub repository: &'a BackupRepository,
    /// A directory on this node. It is created if necessary.
    pub cache_dir: &'a Path,
}

/// Tracks the work of one request. Clones share their state.
///
/// Dropping the future of a [`Volumes`] call cancels the call, but its worker thread needs a moment to stop. The thread
/// holds a clone of this value until it has stopped. The guard passed to [`VolumeWork::new`] is dropped with the last
/// clone, so it outlives all access to the volume.
#[derive(Clone)]
pub struct VolumeWork {
    done_bytes: Arc<AtomicU64>,
    _guard: Arc<dyn Send + Sync>,
}

/// Engine operations on named volumes. A call that needs a volume fails if the volume does not exist.
#[async_trait]
pub trait Volumes: Send + Sync + 'static {
    /// Returns whether volumes outlast the daemon. If not, a missing volume is no sign of lost data.
    fn has_durable_volumes(&self) -> bool {
        true
    }
    /// Returns the properties of a volume or a host path, or `None` if it does not exist.
    async fn volume(&self, name: &VolumeName) -> Result<Option<VolumeState>, VolumeFailure>;
    /// Merges an archive of [project files](model::PROJECT_FILES_NAME) into a volume. A file that differs from the last
    /// delivery is never replaced or deleted. An engine that runs no programs ignores the files.
    async fn volume_deliver(&self, _name: &VolumeName, _archive: &model::Data) -> Result<(), VolumeFailure> {
        Ok(())
    }
    /// Returns the files of each of these host paths that is readable, and no larger than a config.
    async fn hash_files(&self, _paths: Vec<String>) -> Result<BTreeMap<String, model::FileVersions>, VolumeFailure> {
        Ok(BTreeMap::new())
    }
    /// Lists the volumes whose label `key` has this value.
    async fn volumes_with_label(&self, key: &str, value: &str)
    -> Result<Vec<(VolumeName, VolumeState)>, VolumeFailure>;
    /// Creates an empty local volume. Succeeds without a change if it exists.
    async fn volume_create(&self, name: &VolumeName, labels: &BTreeMap<String, String>) -> Result<(), VolumeFailure>;
    /// Returns a volume's [mark](model::Volume::marks), or `None` if it has none or does not exist. An engine may give a
    /// volume that was never marked the time of its creation.
    async fn volume_mark(&self, name: &VolumeName) -> Result<Option<model::Timestamp>, VolumeFailure>;

    /// Durably replaces a volume's mark. Does nothing if the volume does not exist, or cannot have one.
    async fn volume_set_mark(&self, name: &VolumeName, mark: model::Timestamp) -> Result<(), VolumeFailure>;

    /// Removes a volume that no container mounts, with its data and its keepers. Succeeds if it does not exist. Only the
    /// agent's collector and [`crate::staging`] may call this.
    async fn volume_remove(&self, name: &VolumeName) -> Result<(), VolumeFailure>;
    /// Protects a volume from pruning with a keeper, a running container that [`Volumes::volume_users`] omits. Does
    /// nothing if `owner` already keeps the volume, or if the volume does not exist.
    async fn volume_keep(&self, owner: &str, name: &VolumeName) -> Result<(), VolumeFailure>;
    /// Removes the keeper that `owner` has for a volume, if there is one.
    async fn volume_release(&self, owner: &str, name: &VolumeName) -> Result<(), VolumeFailure>;
    /// Lists the volumes for which `owner` has a keeper.
    async fn kept_volumes(&self, owner: &str) -> Result<Vec<VolumeName>, VolumeFailure>;
    /// Lists all containers that mount a volume, including stopped and standalone ones.
    async fn volume_users(&self, name: &VolumeName) -> Result<Vec<VolumeUser>, VolumeFailure>;
    /// Returns the free space on the disk that holds the volumes.
    async fn volume_free_space(&self) -> Result<FreeSpace, VolumeFailure>;
    /// Measures a volume, which takes time in proportion to its number of files. The size is 0 if its data is not in a
    /// directory of this node.
    async fn volume_measure(&self, name: &VolumeName, work: &VolumeWork) -> Result<VolumeSize, VolumeFailure>;
    /// Returns a volume's data directory, or `None` if the volume does not exist. Fails for a volume whose directory
    /// cannot be exchanged.
    async fn volume_directory(&self, name: &VolumeName) -> Result<Option<VolumeDirectory>, VolumeFailure>;
    /// Prepares a new staging volume, which will hold the replacement data for another volume. Checks that its file
    /// system supports [`Volumes::volume_exchange`], and makes the volume's directory durable.
    async fn volume_prepare_exchange(&self, staging: &VolumeName, work: &VolumeWork) -> Result<(), VolumeFailure>;
    /// Atomically exchanges the data directories of two volumes.
    async fn volume_exchange(
        &self,
        volume: &VolumeName,
        staging: &VolumeName,
        work: &VolumeWork,
    ) -> Result<(), VolumeFailure>;
    /// Makes an exchange durable, and deletes the index that [`Volumes::volume_receive`] stored for incremental copies.
    /// Succeeds even if the staging volume has been removed.
    async fn volume_finish_exchange(
        &self,
        volume: &VolumeName,
        staging: &VolumeName,
        work: &VolumeWork,
    ) -> Result<(), VolumeFailure>;
    /// Sends a volume to a peer that calls [`Volumes::volume_receive`]. Returns the number of bytes that differed
    /// between the two copies.
    async fn volume_send(
        &self,
        name: &VolumeName,
        pass: CopyPass,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure>;
    /// Receives a volume from a peer that calls [`Volumes::volume_send`], and durably replaces the local volume's
    /// content with it. Returns the number of bytes that differed between the two copies.
    async fn volume_receive(
        &self,
        name: &VolumeName,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure>;
    /// Backs up volumes and host paths as a power cut at one moment would have left them. It may freeze the containers that
    /// can write to them, for a limited time that holds even if this process ends.
    async fn save_point(
        &self,
        access: RepositoryAccess<'_>,
        point: &NewPoint,
        work: &VolumeWork,
    ) -> Result<SavedPoint, VolumeFailure>;

    /// Brings a standby's local copy to the state that a power cut at one moment would have left. It may freeze the
    /// writers, like [`Volumes::save_point`]. Also returns the time that has passed since that moment.
    async fn capture(
        &self,
        standby: &StandbyId,
        token: &str,
        volumes: &BTreeSet<VolumeName>,
    ) -> Result<(Capture, Duration), VolumeFailure>;

    /// Like [`Volumes::volume_send`], from a standby's local copy. Fails unless its last capture had this `token`.
    async fn send_captured(
        &self,
        standby: &StandbyId,
        token: &str,
        name: &VolumeName,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure>;

    /// Gives up the local copies of all other standbys.
    fn keep_captures(&self, standbys: &BTreeSet<StandbyId>);

    /// Cleans up after interrupted calls of [`Volumes::save_point`], including those of earlier processes.
    async fn clean_up_frozen_backups(&self) -> Result<(), VolumeFailure> {
        Ok(())
    }

    /// Lists the restorable points of any swarm that have one of the volumes, oldest first. These need not exist.
    async fn list_points(
        &self,
        access: RepositoryAccess<'_>,
        volumes: &BTreeSet<VolumeName>,
    ) -> Result<Vec<BackupPoint>, VolumeFailure>;

    /// Replaces the content of staging volumes and staging directories with backups, durably.
    async fn download(
        &self,
        access: RepositoryAccess<'_>,
        downloads: &[Download],
        work: &VolumeWork,
    ) -> Result<(), VolumeFailure>;

    /// Deletes points.
    async fn expire_points(&self, cache_dir: &Path, expiry: &Expiry) -> Result<(), VolumeFailure>;

    /// Takes a step of replacing the content of a host directory, and returns the response to that request.
    async fn replace_directory(
        &self,
        directory: &str,
        _staging: &VolumeName,
        _step: DirectoryStep,
        _work: &VolumeWork,
    ) -> Result<VolumeResponse, VolumeFailure> {
        Err(VolumeFailure::permanent(format!("cannot restore {directory}: the node's engine has no host directories")))
    }

    /// Opens the repository for writing. With `create`, creates it if it does not exist.
    async fn probe_repository(
        &self,
        access: RepositoryAccess<'_>,
        create: bool,
    ) -> Result<model::RepositoryProbe, VolumeFailure>;
}

/// Accepts only the characters that Docker allows in a local volume's name, because names become parts of URLs, paths
/// and backup tags.
///
/// # Errors
/// Fails for any other name.
pub fn check_volume_name(name: &VolumeName) -> Result<(), VolumeFailure> {
    let text = name.as_str();
    let is_valid = text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b));
    if is_valid {
        return Ok(());
    }
    Err(VolumeFailure::permanent(format!(
        "invalid volume name {text:?}: it must start with a letter or digit, and may contain only letters, digits, \
         `_`, `.` and `-`"
    )))
}

/// Returns the error for a volume that must exist but does not.
pub(crate) fn no_such_volume(name: &VolumeName) -> VolumeFailure {
    VolumeFailure::permanent(format!(
        "volume {name} does not exist in the node's engine; if it was removed and has a backup, restore it"
    ))
}

/// Returns the error for a request to send data that a later capture or a restart has discarded.
pub(crate) fn capture_is_gone() -> VolumeFailure {
    VolumeFailure::transient("the local copy of the standby's data has changed during the round")
}

/// Returns the reason why a volume with this driver cannot be moved or restored. It omits the options, which may
/// contain a password.
pub(crate) fn unsupported_reason(name: &str, driver: &str, has_options: bool) -> Option<String> {
    if !matches!(driver, "" | "local") {
        Some(format!("volume {name} uses the driver {driver}, but only volumes of the local driver are supported"))
    } else if has_options {
        Some(format!("volume {name} has driver options, which prevent a move; copy its data manually"))
    } else {
        None
    }
}

// === impl VolumeUser ===

impl VolumeUser {
    /// Returns true if the container is running, paused or restarting.
    pub fn is_running(&self) -> bool {
        self.container.phase == ContainerPhase::Running
    }
}

// === impl VolumeWork ===

impl VolumeWork {
    /// Returns a tracker that counts progress in `done_bytes`, and drops `guard` when all work has ended.
    pub fn new(done_bytes: Arc<AtomicU64>, guard: impl Send + Sync + 'static) -> VolumeWork {
        VolumeWork { done_bytes, _guard: Arc::new(guard) }
    }

    /// Returns the number of bytes processed so far.
    pub fn done_bytes(&self) -> u64 {
        self.done_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn counter(&self) -> &AtomicU64 {
        &self.done_bytes
    }

    pub(crate) fn set_done_bytes(&self, bytes: u64) {
        self.done_bytes.store(bytes, Ordering::Relaxed);
    }
}

impl Default for VolumeWork {
    fn default() -> Self {
        VolumeWork::new(Arc::default(), ())
    }
}

// === impl EngineError ===

impl From<EngineError> for VolumeFailure {
    fn from(error: EngineError) -> VolumeFailure {
        let retryable = error.is_unavailable() || matches!(error, EngineError::Busy(_) | EngineError::Failed(_));
        VolumeFailure { retryable, ..VolumeFailure::permanent(error.to_string()) }
    }
}
