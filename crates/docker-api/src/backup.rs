//! Bodies of the routes that set up backups, and that describe the data of a stack as a whole.
//!
//! | Route | Role | Request | Response |
//! |---|---|---|---|
//! | `POST /swarmlite/backup/prepare` | admin | [`BackupSetupRequest`] | [`BackupPreparation`] |
//! | `POST /swarmlite/backup/setup` | admin | [`BackupSetupRequest`] | [`BackupSetupResponse`] |
//! | `GET /swarmlite/backup/volumes` | deploy | `?stack=NAME` | [`BackupScope`] |
//!
//! `prepare` changes nothing. It returns the credentials that `setup` will store, so that the client can save them
//! before the repository is created. Both fail with 502 if a node cannot use the repository.

use crate::Secret;
use crate::go::omit;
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

    /// The data of a stack, or of all services.
    pub struct BackupScope {
        /// The volumes that backups cover. One operation handles each group.
        "Groups" groups: Vec<VolumeGroup>;
        /// The writable mounts that backups do not cover.
        "Omitted" omitted: Vec<OmittedMount>;
        /// Whether the backup secret has the key for the swarm's state, or `null` for a limited user.
        "HasStateKey" has_state_key: Option<bool>;
        /// The ID of a node on which all groups of the stack can be restored, or empty.
        "RestoreNode" restore_node: String, "omit";
    }

    /// Volumes that the same tasks mount.
    pub struct VolumeGroup {
        /// The volumes, by name.
        "Volumes" volumes: Vec<String>;
        /// Whether a node has data of these volumes. It has none before a task has mounted them.
        "HasData" has_data: bool;
    }

    /// A writable mount without backups.
    pub struct OmittedMount {
        /// The mount, such as `volume shop_cache`.
        "Name" name: String;
        /// The reason.
        "Reason" reason: String;
    }
}
