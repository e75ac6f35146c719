//! The result of a phase's requests, which the driver passes to the state machine.

use super::foreign;
use model::{BackupInfo, OperationVolume, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The result of the requests of one phase.
#[derive(Debug, Clone, Default)]
pub struct PhaseResult {
    /// The new value of [`VolumeOperation::volumes`].
    pub volumes: BTreeMap<VolumeName, OperationVolume>,
    /// The volumes whose staged data has been activated on the target.
    pub activated: BTreeSet<VolumeName>,
    /// The volumes whose staging volume remains on the target.
    pub replaced: BTreeSet<VolumeName>,
    /// The location of the repository that received a backup.
    pub repository: String,
    /// The backup of the swarm's state, if one was attempted.
    pub state_backup: Option<Result<BackupInfo, String>>,
    /// The duration of a backup's freeze, if a short one was not enough.
    pub long_freeze: Option<Duration>,
    /// Whether the cleanup has pruned the repository.
    pub has_pruned: bool,
    /// The checksum of the pushed images that were backed up with the swarm's state.
    pub images: u64,
    /// The version of the backup secret that a backup used.
    pub secret: Option<model::PayloadId>,
    /// The number of the repository's damage after which the cleanup has verified the backup, or the check began.
    pub verified_after: Option<u64>,
    /// The reason why the cleanup has kept old backups.
    pub warning: Option<String>,
    /// The origins to store before the phase starts again.
    pub corrections: foreign::Corrections,
    /// Whether the attempt has raised the marks of the source's copies.
    pub has_marked: bool,
}
