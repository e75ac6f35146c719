//! Bodies of the routes for stack copies.
//!
//! | Route | Role | Request | Response |
//! |---|---|---|---|
//! | `GET /swarmlite/stack-copies` | view | | array of [`StackCopy`], by name |
//! | `GET /swarmlite/stack-copies/{stack}` | view | | [`StackCopy`] |
//! | `POST /swarmlite/stack-copies/{stack}/prepare` | deploy | [`StackCopyRequest`] | [`StackCopy`] |
//! | `POST /swarmlite/stack-copies/{stack}/start` | deploy | [`StackCopyStart`] | [`StackCopy`] |
//! | `DELETE /swarmlite/stack-copies/{stack}` | deploy | | [`StackCopy`] |
//!
//! A client calls `prepare`, deploys the stack, and calls `start`. The leader then fills the new volumes while their
//! tasks wait. `DELETE` makes the copy expire at once. The record disappears when nothing of the copy remains. If
//! the copy expired on its own, its name stays taken until `DELETE`, and `GET` with `?expired=1` finds it.

use crate::go::omit;
use crate::{GoDuration, GoTime, VolumeBackup};

bodies! {
    /// A request to create a copy, or to deploy it again and extend its time.
    pub struct StackCopyRequest {
        /// The stack whose data new volumes start with. If it is empty, an existing copy keeps its source.
        "DataFrom" data_from: String, "omit";
        /// How long the copy lives from now, in nanoseconds. If it is `null`, an existing copy keeps its period.
        "TTL" ttl: Option<GoDuration>, "omit";
        /// The volumes, networks and host paths outside the copy that its services may use.
        "Shared" shared: Vec<String>, "omit";
        /// Whether scheduled jobs run.
        "Cron" cron: bool, "omit";
        /// Whether the tasks may connect to hosts outside their networks, from now on.
        "AllowOutside" allows_outside: bool, "omit";
        /// The names of the images that the client is about to push for the copy.
        "Images" images: Vec<String>, "omit";
        /// Whether [`StackCopyStart`] will ask for a new backup. It is only checked against the user's grant.
        "Fresh" fresh: bool, "omit";
        /// Whether a new copy starts with the stale copies that have the source's lost writes, instead of its backups.
        "LostWrites" lost_writes: bool, "omit";
    }

    /// The report that a copy's services are deployed.
    pub struct StackCopyStart {
        /// Whether to back up the source first, instead of using its newest backups.
        "Fresh" fresh: bool, "omit";
    }

    /// A stack that is a copy.
    pub struct StackCopy {
        /// The stack's name.
        "Name" name: String;
        /// The stack whose data the volumes started with, or empty.
        "DataFrom" data_from: String;
        /// Whether that data is from the stale copies with the source's lost writes.
        "LostWrites" lost_writes: bool, "omit";
        /// Whether the copy belongs to a restore drill.
        "Drill" drill: bool, "omit";
        /// `deploying`, `deployed`, `removing` or `expired`.
        "Phase" phase: String;
        /// The time of the first deployment.
        "CreatedAt" created_at: GoTime;
        /// How long the copy lives after each deployment, in nanoseconds.
        "TTL" ttl: Option<GoDuration>, "omit";
        /// The time at which the copy is removed, or `null`.
        "ExpiresAt" expires_at: Option<GoTime>;
        /// The volumes that the copy created, by name.
        "Volumes" volumes: Vec<CopiedVolume>;
        /// The volumes, networks and host paths outside the copy that its services may use.
        "Shared" shared: Vec<String>, "omit";
        /// Whether scheduled jobs run.
        "Cron" cron: bool, "omit";
        /// Whether the tasks reach only the containers on their networks.
        "Confined" is_confined: bool, "omit";
        /// The reason why filling the volumes or removing the copy is blocked, or empty.
        "Waiting" waiting: String, "omit";
    }

    /// A volume of a [`StackCopy`].
    pub struct CopiedVolume {
        /// The volume's name.
        "Name" name: String;
        /// The volume whose backup it starts with, or empty if it starts empty.
        "From" from: String;
        /// `backing-up`, `restoring`, `ready` or `failed`.
        "State" state: String;
        /// The backup that was restored, or `null`.
        "Backup" backup: Option<VolumeBackup>;
        /// Whether that backup was taken while tasks ran, so that each file is from a different time.
        "Live" live: bool, "omit";
        /// The reason, if the state is `failed`.
        "Error" error: String, "omit";
    }
}
