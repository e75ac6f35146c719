//! Bodies of the routes that set up backups, and that back up and restore a stack as a whole.
//!
//! | Route | Role | Request | Response |
//! |---|---|---|---|
//! | `POST /swarmlite/backup/prepare` | admin | [`BackupSetupRequest`] | [`BackupPreparation`] |
//! | `POST /swarmlite/backup/setup` | admin | [`BackupSetupRequest`] | [`BackupSetupResponse`] |
//! | `POST /swarmlite/backup/run` | deploy | `?stack=NAME`, or all services | [`BackupRun`] |
//! | `GET /swarmlite/stacks/{name}/backups` | admin | | array of [`BackupPoint`], oldest first |
//! | `POST /swarmlite/stacks/{name}/restore` | admin | [`StackRestoreRequest`] | [`StackRestore`] |
//!
//! `prepare` changes nothing. It returns the credentials that `setup` will store, so that the client can save them
//! before the repository is created. Both fail with 502 if a node cannot use the repository.

use crate::Secret;
use crate::go::omit;
use crate::{GoTime, VolumeBackup, VolumeOperation};
use std::collections::BTreeMap;

bodies! {
    /// A request to use a repository for the swarm's backups.
    pub struct BackupSetupRequest {
        /// The repository's location.
        "Repository" repository: String;
        /// Values for the backup secret, by key. They replace the storage's credentials, but never a password or key.
        "Credentials" credentials: BTreeMap<String, Secret>;
        /// Values for the keys that neither `Credentials` nor the backup secret has.
        "Defaults" defaults: BTreeMap<String, Secret>, "omit";
    }

    /// The credentials with which the nodes have reached a repository.
    pub struct BackupPreparation {
        /// The keys that the storage needs and that have no value. If there are any, the other fields are empty.
        "Missing" missing: Vec<String>, "omit";
        /// All values of the backup secret, including a new password and key if the swarm has none.
        "Credentials" credentials: BTreeMap<String, Secret>, "omit";
        /// The text of the recovery file.
        "RecoveryFile" recovery_file: Secret, "omit";
        /// The host paths that backups will include.
        "HostPaths" host_paths: Vec<HostPathSize>, "omit";
    }

    /// The backup settings that are in effect after a setup.
    pub struct BackupSetupResponse {
        /// The hostnames of the nodes that have opened the repository and written to it.
        "Nodes" nodes: Vec<String>;
        /// The name of the backup secret.
        "Secret" secret: String;
        /// The keys of that secret whose values were replaced.
        "Replaced" replaced: Vec<String>, "omit";
        /// The default schedule of the volumes' backups.
        "VolumeSchedule" volume_schedule: String;
        /// The schedule of the backups of the swarm's state.
        "StateSchedule" state_schedule: String;
        /// The schedule of the checks of the repository.
        "CheckSchedule" check_schedule: String;
        /// Problems that do not prevent backups.
        "Warnings" warnings: Vec<String>, "omit";
    }

    /// A writable host path of a stack.
    pub struct HostPathSize {
        /// The stack.
        "Stack" stack: String;
        /// The path.
        "Path" path: String;
        /// The size in bytes, or `null` if its node did not report it in time.
        "Size" size: Option<u64>;
    }

    /// The backups that a request has started.
    pub struct BackupRun {
        /// The operations: one for each stack and node, and one for each group of linked volumes outside stacks.
        "Operations" operations: Vec<VolumeOperation>;
        /// The data that none of them reports on and that is not saved, each with the reason.
        "Missing" missing: Vec<String>, "omit";
        /// An operation that uses some of the data. Nothing was started, so repeat the request once it has ended.
        "WaitsFor" waits_for: Option<VolumeOperation>, "omit";
    }

    /// The data of a stack on one node at one moment.
    pub struct BackupPoint {
        /// The snapshot in the repository.
        "Backup" backup: VolumeBackup;
        /// Its volumes and host paths.
        "Volumes" volumes: Vec<String>;
        /// The version of the stack that ran, or 0 if it is unknown.
        "Version" version: u64;
        /// Whether it has all data that the stack had on the node. A backup of single volumes makes no such claim.
        "Complete" is_complete: bool;
        /// The data that it was meant to have, but lacks.
        "Missing" missing: Vec<String>, "omit";
    }

    /// A request to replace the data of a stack.
    pub struct StackRestoreRequest {
        /// Selects the newest point at or before this time. `null` selects the newest point.
        "At" at: Option<GoTime>, "omit";
        /// The preferred node for the data whose own node is lost.
        "Node" node: String, "omit";
        /// Whether to restore only the data whose node is lost.
        "LostOnly" is_lost_only: bool, "omit";
        /// Whether to return to the data that the last restore has replaced, instead of restoring a point.
        "Undo" is_undo: bool, "omit";
        /// Whether to only describe the restore.
        "DryRun" is_dry_run: bool, "omit";
    }

    /// A restore of a stack.
    pub struct StackRestore {
        /// The time of the data to which the stack returns.
        "Time" time: GoTime;
        /// For an undo, the version to which the code must return too. Only a rollback with `UndoesRestore` starts that.
        "Version" version: Option<u64>, "omit";
        /// The planned change for each volume and host path.
        "Changes" changes: Vec<String>;
        /// The reasons to reconsider.
        "Warnings" warnings: Vec<String>, "omit";
        /// The operations, unless this is a dry run. They succeed or fail together.
        "Operations" operations: Vec<VolumeOperation>, "omit";
    }
}
