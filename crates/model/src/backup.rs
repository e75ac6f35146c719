//! Backups of volumes and of the swarm's state: the repository, the settings and the recorded results.

use crate::{ClusterId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A restic repository and the credentials for it. This struct is never persisted, and `Debug` omits the credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRepository {
    /// The location in restic's syntax: `s3:…`, `sftp:…` or an absolute path.
    pub location: String,
    /// The repository's password.
    pub password: String,
    /// The backend's environment variables, such as `AWS_ACCESS_KEY_ID`. Only known names are allowed.
    pub environment: BTreeMap<String, String>,
    /// The private key for SFTP, in OpenSSH's format.
    pub ssh_key: Option<String>,
    /// The SFTP server's lines for a `known_hosts` file.
    pub ssh_known_hosts: Option<String>,
    /// The PEM certificate of a private CA that signed the S3 server's certificate.
    pub ca_certificate: Option<String>,
}

/// The way to get a consistent backup of a volume that is in use.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum BackupMethod {
    /// Uploads the volume while the tasks run. Then stops the tasks, uploads what has changed, and restarts the tasks.
    #[default]
    Stop,
    /// Runs a command in a task's container, and then continues like `Freeze` if that is possible, or else like `Live`.
    Command {
        /// The service whose task runs the command.
        service: crate::ServiceName,
        /// The argument for `sh -c`.
        command: String,
    },
    /// Copies the volume while the tasks run.
    Live,
    /// Freezes the tasks for the last pass of a copy, which then has the files that a power cut would leave.
    Freeze,
}

/// The number of backups to keep for each period, as in `restic forget`. If all are 0, every backup is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupRetention {
    /// The number of most recent backups.
    pub last: u32,
    /// The number of hourly backups. Each is the last backup of its hour.
    pub hourly: u32,
    /// The number of daily backups. Each is the last backup of its day.
    pub daily: u32,
    /// The number of weekly backups. Each is the last backup of its week.
    pub weekly: u32,
    /// The number of monthly backups. Each is the last backup of its month.
    pub monthly: u32,
    /// The number of yearly backups. Each is the last backup of its year.
    pub yearly: u32,
}

/// One backup in the repository. restic calls it a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupInfo {
    /// restic's snapshot ID.
    pub id: String,
    /// The time at which the backup was taken.
    pub time: Timestamp,
    /// The [`crate::Cluster::history_id`] of the swarm that took the backup.
    pub swarm: String,
    /// The size of the data in bytes, if it is known.
    pub bytes: Option<u64>,
    /// The number of files, directories and links, or 0 if it is unknown.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub files: u64,
    /// Whether the repository is a directory on a disk of the node that took or listed the backup.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_on_own_disk: bool,
}

/// The facts about the backups that belong to no volume's record.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupRecords {
    /// The results for the [host paths](crate::VolumeName::of_path) that backups include.
    pub paths: BTreeMap<crate::VolumeName, BackupStatus>,
    /// The time at which the repository was last pruned.
    pub pruned_at: Timestamp,
    /// The newest backup of the state that a swarm took which was restored from this one.
    pub successor: Option<BackupInfo>,
}

/// The identity under which a swarm writes backups.
///
/// A restored swarm keeps the ID of its original, which may still run. Each history has one writer, so the restored
/// swarm starts its own. It reads the earlier backups of its ancestors, but never deletes them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupHistory {
    /// The ID of this history, or `None` if it is the swarm's ID.
    pub id: Option<ClusterId>,
    /// The histories that this one continues, oldest first, each with the time of the fork.
    pub ancestors: Vec<(ClusterId, Timestamp)>,
}

/// What a node has found out by opening the repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryProbe {
    /// A value that is equal on all nodes that have opened the same repository.
    pub id: String,
    /// Whether the repository is a directory on one of the node's own disks.
    pub is_on_own_disk: bool,
}

/// The results of the backups of one volume, or of the swarm's state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The last successful backup.
    pub last_success: Option<BackupInfo>,
    /// The times of the recent backups that a user has asked for, oldest first. Retention spares them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub manual: Vec<Timestamp>,
    /// The location of the repository that has `last_success`.
    pub repository: String,
    /// The time and the error of the last backup, if it failed.
    pub last_failure: Option<(Timestamp, String)>,
    /// The schedule and time zone that `scheduled_until` refers to. Empty without a schedule.
    pub schedule: String,
    /// The time at which that schedule took effect. Without a schedule, the time at which a volume with backups lost
    /// its schedule.
    pub scheduled_since: Timestamp,
    /// The time up to which all scheduled backups have been started.
    pub scheduled_until: Timestamp,
    /// The version of the backup secret with which `last_success` was taken, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<crate::PayloadId>,
    /// The [`RepositoryDamage::number`] of the last damage after which a backup was read back, or 0.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub verified_after: u64,
    /// For the swarm's state, a checksum of the pushed images that the last backup was to contain, or 0.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub images: u64,
    /// For the checks of the repository, the part of the data that was last read on its own without errors, or 0.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub checked_part: u8,
    /// For how long the last backup froze the writers, if a short freeze was not enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_freeze: Option<std::time::Duration>,
}

/// A report that the backup repository has lost data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryDamage {
    /// Counts the reports, from 1.
    pub number: u64,
    /// The location of the repository.
    pub repository: String,
    /// The error that revealed the damage.
    pub error: String,
    /// Whether the repository has since had all its files, and a backup that could be read back, or has passed a check
    /// of all its data.
    pub is_repaired: bool,
    /// Whether a check found the damage. It can then be in any backup, so only a check of all data proves a repair.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub needs_check: bool,
}

impl crate::Cluster {
    /// Returns the ID with which this swarm labels its backups.
    pub fn history_id(&self) -> &ClusterId {
        self.backup_history.id.as_ref().unwrap_or(&self.id)
    }

    /// Returns true if this swarm took the backup, or an ancestor did before the fork.
    pub fn has_in_history(&self, backup: &BackupInfo) -> bool {
        let is_inherited = |(id, until): &(ClusterId, Timestamp)| id.as_str() == backup.swarm && backup.time <= *until;
        backup.swarm == self.history_id().as_str() || self.backup_history.ancestors.iter().any(is_inherited)
    }

    /// Starts the history `id`, which continues the present one as it is at `now`.
    pub fn fork_history(&mut self, id: ClusterId, now: Timestamp) {
        let parent = self.history_id().clone();
        self.backup_history.ancestors.push((parent, now));
        self.backup_history.id = Some(id);
        self.backups.successor = None;
    }

    /// Returns the last damage of the repository at `location`.
    pub fn backup_damage_in(&self, location: &str) -> Option<&RepositoryDamage> {
        self.backup_damage.as_ref().filter(|damage| damage.repository == location)
    }
}

// === impl BackupInfo ===

impl BackupInfo {
    /// Returns whether the backup is dated more than an hour after `now`, which means that a clock is or was wrong.
    pub fn is_dated_after(&self, now: Timestamp) -> bool {
        self.time.since(now).as_secs() > 3600
    }
}

// === impl BackupRepository ===

impl fmt::Debug for BackupRepository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupRepository").field("location", &self.location).finish_non_exhaustive()
    }
}

// === impl BackupStatus ===

impl BackupStatus {
    /// Returns true if the last backup is on a disk of the node that took it, and so would be lost with that node.
    pub fn is_on_own_disk(&self) -> bool {
        self.last_success.as_ref().is_some_and(|backup| backup.is_on_own_disk)
    }

    /// Returns true if no backup was ever scheduled or attempted.
    pub fn is_empty(&self) -> bool {
        *self == BackupStatus::default()
    }
}
