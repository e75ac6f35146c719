//! The bodies of `GET /swarmlite/stacks/{name}/history` and `POST /swarmlite/stacks/{name}/rollback`.

use crate::go::omit;
use crate::{GoTime, VolumeBackup};
use std::collections::BTreeMap;

bodies! {
    /// A recorded version of a stack.
    pub struct StackVersion {
        /// The version's number. Later versions have higher numbers.
        "Version" version: u64;
        /// The time at which the version was recorded, or `null` if it is unknown.
        "CreatedAt" created_at: Option<GoTime>;
        /// The user that the deploying client reported, or empty.
        "User" user: String;
        /// `deploy`, `rollback`, or `found` for the state in which a deployment found services that had changed.
        "Kind" kind: String;
        /// The version that a rollback restored, or `null`.
        "Restores" restores: Option<u64>;
        /// A short description of the version.
        "Summary" summary: String;
        /// The version that `Changes` compares with, or `null` for the oldest one.
        "Previous" previous: Option<u64>;
        /// The differences from `Previous`, one line for each object. The oldest version lists its objects.
        "Changes" changes: Vec<String>;
        /// The state of the version's deployment, or empty if no leader has judged it.
        "Outcome" outcome: String, "omit";
        /// Why the deployment failed, or empty.
        "Cause" cause: String, "omit";
        /// The Git commit that the deploying client reported, or empty.
        "Commit" commit: String, "omit";
        /// The backup that `deploy --backup` took before this version.
        "Backup" backup: Option<VersionBackup>, "omit";
        /// The names of the variables that had a value in its deployment.
        "Variables" variables: Vec<String>, "omit";
    }

    /// The data of a stack just before a deployment.
    pub struct VersionBackup {
        /// The version that ran then, or 0 if it was never recorded.
        "Version" version: u64;
        /// The time of the oldest of the backups.
        "Time" time: GoTime;
        /// The backup of each volume.
        "Volumes" volumes: BTreeMap<String, VolumeBackup>;
    }

    /// A request to roll back a stack. The response is a [`crate::StackDeployResponse`].
    pub struct StackRollbackRequest {
        /// The version to restore, or `null` for the previous one.
        "Version" version: Option<u64>;
        /// Whether to discard the changes that other clients made after the last deployment.
        "Force" force: bool;
        /// Whether to give secrets the values that they had in that version.
        "WithSecrets" restores_secrets: bool, "omit";
        /// The `Preview` of the plan that the user has seen. The request fails if that plan no longer holds.
        "Preview" preview: String, "omit";
        /// Whether to return a plan instead of changing anything.
        "Plan" plan: bool;
        /// Whether the defaults of `swarmlite deploy` and `swarmlite rollback` apply.
        "SafeDefaults" policy: model::DeploymentPolicy;
    }
}
