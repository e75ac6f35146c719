//! Bodies of Swarmlite's routes for the volumes of the whole swarm. Docker's `/volumes` routes still address the local
//! engine only.
//!
//! A copy is a volume's data on one node. It is either current or stale (outdated and unused). A move transfers the
//! data in passes. The early passes run while the tasks are running, and the last pass runs after they have stopped.
//!
//! | Route | Role | Request | Response |
//! |---|---|---|---|
//! | `GET /swarmlite/volumes` | viewer | `?size=1` | array of [`SwarmVolume`], by name |
//! | `GET /swarmlite/volumes/{name}` | viewer | `?size=1` | [`SwarmVolume`] |
//! | `DELETE /swarmlite/volumes/{name}` | admin | `?stale=1`, `?node=NODE`, `?force=1` | [`VolumeOperation`] |
//! | `GET /swarmlite/retired-volumes` | admin | | [`RetiredVolumeList`] |
//! | `POST /swarmlite/retired-volumes/{name}/undelete` | admin | | [`VolumeOperation`], or nothing for a stale copy |
//! | `DELETE /swarmlite/retired-volumes/{name}` | admin | | |
//! | `POST /swarmlite/volumes/{name}/move` | admin | [`VolumeMoveRequest`], `?plan=1` | [`VolumeOperation`] |
//! | `POST /swarmlite/volumes/{name}/backup` | admin | | [`VolumeOperation`] |
//! | `POST /swarmlite/volumes/{name}/restore` | admin | [`VolumeRestoreRequest`], `?plan=1` | [`VolumeOperation`] |
//! | `POST /swarmlite/volumes/{name}/revert` | admin | [`VolumeRevertRequest`] | [`VolumeOperation`] |
//! | `GET /swarmlite/volumes/{name}/backups` | admin | | array of [`VolumeBackup`], oldest first |
//! | `GET /swarmlite/volumes/{name}/labels` | admin | | object with the labels that all current copies have |
//! | `GET /swarmlite/stacks/{name}/volumes` | admin | | [`StackVolumeList`] |
//! | `DELETE /swarmlite/stacks/{name}/volumes` | admin | `?name=VOLUME&node=NODE` | empty, once it is deleted |
//! | `GET /swarmlite/volume-operations` | viewer | `?volume=NAME` | array of [`VolumeOperation`], newest first |
//! | `GET /swarmlite/volume-operations/{id}` | viewer | | [`VolumeOperation`] |
//! | `POST /swarmlite/volume-operations/{id}/cancel` | admin | | [`VolumeOperation`] |
//! | `POST /swarmlite/backup/check` | admin | | [`VolumeOperation`] that checks the backup repository |
//! | `POST /swarmlite/backup/upload` | admin | | [`VolumeOperation`] that backs up the swarm's state |
//!
//! - Specify a volume by its full name. Specify a node or an operation by ID or ID prefix. For a node, you can also use
//!   the hostname.
//! - `size=1` asks the nodes for the size of each copy, which takes up to a few seconds. Without it, sizes are `null`.
//! - For a removal, `stale=1` selects only the stale copies, and `node` selects only the copies on that node. `force=1`
//!   also drops the records of copies whose node cannot be reached, and deletes stale copies that may be the
//!   volume's only data.
//! - A removal keeps the data that the swarm did not create. `foreign=1` selects it too if it is current or on `node`.
//!   The name of a replaced copy selects only that copy. A directory is never deleted.
//! - A route that starts an operation responds with 202 once the operation is stored. Poll the operation until its
//!   `Outcome` is set. The errors are 400 for an invalid request, 404 for an unknown object, and 409 for a request that
//!   conflicts with the swarm's state. Listing backups fails with 502 if the node cannot read the repository.
//! - With `plan=1`, a move changes nothing and responds with a [`crate::DryRunReport`], whose `VolumeMoves` has one
//!   [`VolumeMovePlan`]. The report of a restore describes it in `Objects`.

use crate::go::omit;
use crate::{GoDuration, GoTime};

bodies! {
    /// A named local volume that the swarm has a record of.
    pub struct SwarmVolume {
        /// The volume's name.
        "Name" name: String;
        /// The time at which the record was created.
        "CreatedAt" created_at: GoTime;
        /// The existing services whose data is in the volume.
        "Services" services: Vec<String>;
        /// The current copies. There are several if services use the same volume name on different nodes.
        "Copies" copies: Vec<VolumeCopy>;
        /// The copies that a failover, a move or a restore left behind. No task uses them.
        "StaleCopies" stale_copies: Vec<VolumeCopy>;
        /// The data that the swarm did not create and that no task uses.
        "Originals" originals: Vec<VolumeCopy>, "omit";
        /// The mount, if this is a kept anonymous volume.
        "Anonymous" anonymous: Option<AnonymousMount>, "omit";
        /// The schedule and the results of the volume's backups.
        "Backup" backup: BackupSummary;
        /// The volume's restore drills, unless none is scheduled or was ever requested.
        "Drill" drill: Option<crate::DrillSummary>, "omit";
        /// The unfinished operation, or `null`.
        "Operation" operation: Option<VolumeOperation>;
        /// The most recent finished operations, newest first. In a list of volumes, only the newest operation is
        /// included.
        "RecentOperations" recent_operations: Vec<VolumeOperation>;
    }

    /// The mount for which an engine created an anonymous volume.
    pub struct AnonymousMount {
        /// The service, which may have been removed.
        "Service" service: String;
        /// The service's stack.
        "Stack" stack: String;
        /// The path in the container.
        "Path" path: String;
    }

/// The data of a volume on one node.
    pub struct VolumeCopy {
        /// The node.
        "Node" node: VolumeNode;
        /// The name of this copy in the node's engine. It differs from the volume's name if `replaced` is true.
        "Name" name: String;
        /// The size in bytes, or `null` if it was not requested or the node did not report it in time.
        "Size" size: Option<u64>;
        /// The services whose current data is in this copy. The list includes services that have been removed. Empty
        /// for a stale copy.
        "Services" services: Vec<String>;
        /// Whether this copy holds the node's previous data, which was replaced by a move or a restore to that node.
        "Replaced" replaced: bool;
        /// Whether the swarm did not create the data.
        "Foreign" foreign: bool, "omit";
        /// The directory on the node that has the data, if it is not in the engine's own storage.
        "Directory" directory: String, "omit";
        /// The time at which the copy was first used. If `replaced` is true, this is the time of the replacement
        /// instead.
        "Since" since: GoTime;
        /// The time at which the tasks of an unused copy stopped, or its node went down. Absent if it is unknown.
        "UsedUntil" used_until: Option<GoTime>, "omit";
        /// Whether an unused copy has writes that the current data lacks. Absent if it is unknown.
        "UniqueWrites" has_unique_writes: Option<bool>, "omit";
    }

    /// A node that holds a copy or takes part in an operation.
    pub struct VolumeNode {
        /// The node ID.
        "ID" id: String;
        /// The hostname, or the ID if the hostname is unknown.
        "Hostname" hostname: String;
        /// `ready`, `down`, `disconnected`, `unknown` or `removed`.
        "State" state: String;
        /// `active`, `pause` or `drain`. Empty for a removed node.
        "Availability" availability: String;
    }

    /// The volumes that have a stack's label on the nodes, with or without a record.
    pub struct StackVolumeList {
        /// One entry for each volume and node.
        "Volumes" volumes: Vec<StackVolume>;
        /// The nodes that could not list their volumes.
        "Unsearched" unsearched: Vec<UnsearchedNode>;
    }

    /// A volume that has a stack's label on one node.
    pub struct StackVolume {
        /// The volume's name.
        "Name" name: String;
        /// The node.
        "Node" node: VolumeNode;
        /// Why the volume must stay even after the stack's services are gone, or empty.
        "KeepReason" keep_reason: String;
    }

    /// A node that could not list its volumes.
    pub struct UnsearchedNode {
        /// The node.
        "Node" node: VolumeNode;
        /// The cause.
        "Error" error: String;
    }

    /// `GET /swarmlite/retired-volumes`: the data of deleted volumes that can still be brought back.
    pub struct RetiredVolumeList {
        /// The data, oldest first.
        "Volumes" volumes: Vec<RetiredVolume>;
        /// The nodes that may have more.
        "Unsearched" unsearched: Vec<UnsearchedNode>;
    }

    /// The data of a deleted volume on one node.
    pub struct RetiredVolume {
        /// The name that selects the data: `VOLUME.ID`.
        "Name" name: String;
        /// The volume.
        "Volume" volume: String;
        /// The node.
        "Node" node: VolumeNode;
        /// The time of the deletion.
        "DeletedAt" deleted_at: GoTime;
        /// The time at which the node frees the data, unless its disk runs low earlier.
        "ExpiresAt" expires_at: GoTime;
        /// Whether it was a stale copy or an original, and so comes back as a stale copy.
        "Unused" was_unused: bool;
    }

    /// The schedule and the results of the backups of a volume.
    pub struct BackupSummary {
        /// `ok`, `pending` (scheduled, but no backup has been due yet), `overdue`, `failed` or `not-configured`.
        "Health" health: String;
        /// The cron schedule, or empty.
        "Schedule" schedule: String;
        /// The next scheduled time, or `null`.
        "NextAt" next_at: Option<GoTime>;
        /// The scheduled time that was missed, if the health is `overdue`.
        "DueAt" due_at: Option<GoTime>, "omit";
        /// The error, if the health is `failed`.
        "Error" error: String, "omit";
        /// The last successful backup, or `null`.
        "Last" last: Option<VolumeBackup>;
    }

    /// One backup in the repository.
    pub struct VolumeBackup {
        /// restic's snapshot ID.
        "ID" id: String;
        /// The time at which the backup was taken.
        "Time" time: GoTime;
        /// The ID of the swarm that took the backup, or that of its backup history if the swarm was restored.
        "SwarmID" swarm_id: String;
        /// In a list of backups, whether this one is neither the swarm's own nor inherited from its original.
        "Foreign" foreign: bool, "omit";
        /// The size of the data in bytes, or `null` if it is unknown.
        "Size" size: Option<u64>;
    }

    /// A move, backup, restore or removal of volumes, or a backup of the swarm's state.
    pub struct VolumeOperation {
        /// The operation's ID.
        "ID" id: String;
        /// `move`, `backup`, `restore`, `remove`, `state-backup` or `repository-check`.
        "Kind" kind: String;
        /// The backup method, if the operation is a backup: `freeze`, `stop`, `command` or `live`. For a restore
        /// that uses no backup: `stale-copy` or `empty`.
        "Method" method: String, "omit";
        /// The stack, if the operation backs up or restores all its data on one node.
        "Stack" stack: String, "omit";
        /// The data that a backup lacks, each with the reason and the remedy. The backup is then incomplete.
        "Missing" missing: Vec<String>, "omit";
        /// The reason why a backup of volumes has not saved the swarm's state with them.
        "StateError" state_error: String, "omit";
        /// `user`, `drain`, `schedule`, `node-loss` or `return`.
        "Trigger" trigger: String;
        /// `queued`, `preparing`, `copying`, `stopping`, `finalizing`, `activating`, `removing`, `starting`,
        /// `cleaning-up` or `finished`.
        "Phase" phase: String;
        /// The check of the repository that a queued backup is waiting for.
        "CheckID" check_id: String, "omit";
        /// The time at which the operation was created.
        "CreatedAt" created_at: GoTime;
        /// The time at which the current phase began.
        "PhaseSince" phase_since: GoTime;
        /// The node that had the current copies when the operation started, or `null`.
        "Source" source: Option<VolumeNode>;
        /// The node that receives the data of a move or a restore, or `null`.
        "Target" target: Option<VolumeNode>;
        /// The volumes, by name. Empty for a backup of the swarm's state.
        "Volumes" volumes: Vec<OperationVolume>;
        /// The data that a move or restore in progress leaves behind, a stale copy that is newer than the backup to
        /// restore, and the reasons why a backup would not suffice to recover from the loss of all servers.
        "Warnings" warnings: Vec<String>, "omit";
        /// The copies that a removal deletes.
        "Removes" removes: Vec<RemovedCopy>, "omit";
        /// The size of all volumes in bytes, or `null` while it is unknown.
        "TotalBytes" total_bytes: Option<u64>;
        /// The number of bytes that the current pass has processed, including unchanged data that it did not transfer.
        /// Each pass starts at 0. `null` if no pass is running or the node did not report its progress in time. Always
        /// `null` in a list of operations.
        "DoneBytes" done_bytes: Option<u64>;
        /// The bytes that all completed passes have transferred.
        "TransferredBytes" transferred_bytes: u64;
        /// The number of copy passes that completed while the tasks were running.
        "LivePasses" live_passes: u32;
        /// Whether the operation currently keeps tasks from running.
        "HoldsTasks" holds_tasks: bool;
        /// How long the operation has kept tasks from running, in nanoseconds. `null` if it has not stopped them.
        "HoldDuration" hold_duration: Option<GoDuration>;
        /// `succeeded`, `failed` or `canceled`. Empty until the outcome is decided, which happens before the phase
        /// `cleaning-up` begins.
        "Outcome" outcome: String;
        /// The reason, if the outcome is `failed`.
        "Error" error: String, "omit";
        /// The operation that takes the volumes back, if the tasks did not run on the target.
        "ReturnID" return_id: String, "omit";
        /// The last failed attempt in the current phase, or `null`.
        "LastFailure" last_failure: Option<FailedAttempt>;
        /// The timestamp of the backup that this operation creates or restores, or `null`. With several volumes, this
        /// is the time of the oldest backup.
        "BackupTime" backup_time: Option<GoTime>;
    }

    /// One volume of a [`VolumeOperation`].
    pub struct OperationVolume {
        /// The volume's name.
        "Name" name: String;
        /// The size in bytes, or `null` while it is unknown.
        "Size" size: Option<u64>;
        /// The backup that the operation creates or restores, or `null`.
        "Backup" backup: Option<VolumeBackup>;
        /// The path, if this is a host path instead of a volume. The name is then `STACK:PATH`.
        "HostPath" host_path: String, "omit";
        /// The host directory whose content a restore replaces.
        "Directory" directory: String, "omit";
    }

    /// A copy that a removal deletes.
    pub struct RemovedCopy {
        /// The node.
        "Node" node: VolumeNode;
        /// The name in the node's engine.
        "Name" name: String;
    }

    /// A failed attempt at a step of an operation. The step is retried.
    pub struct FailedAttempt {
        /// The time of the failure.
        "Time" time: GoTime;
        /// The error.
        "Error" error: String;
        /// The number of consecutive failed attempts.
        "Count" count: u32;
    }

    /// The body of `POST /swarmlite/volumes/{name}/move`.
    pub struct VolumeMoveRequest {
        /// The node to move the volume to. If it is empty, the swarm selects one.
        "Node" node: String, "omit";
        /// The node to move the volume from. Required only if the volume has current copies on several nodes.
        "From" from: String, "omit";
    }

    /// The body of `POST /swarmlite/volumes/{name}/restore`.
    pub struct VolumeRestoreRequest {
        /// Selects the newest backup that was taken at or before this time. `null` selects the newest backup.
        "At" at: Option<GoTime>, "omit";
        /// Selects a backup by its ID, or a prefix of it, instead of by time.
        "Backup" backup: String, "omit";
        /// The name under which the backups are stored, if it is not the volume's.
        "From" from: String, "omit";
        /// The node to restore the volume on. If it is empty, the swarm selects one.
        "Node" node: String, "omit";
    }

    /// The body of `POST /swarmlite/volumes/{name}/revert`.
    pub struct VolumeRevertRequest {
        /// The node of the stale copy. Required only if several nodes have one.
        "Node" node: String, "omit";
        /// The name of the stale copy in its node's engine. The default is the volume's name.
        "Copy" copy: String, "omit";
    }

    /// The predicted cost of moving a group of volumes, as part of a [`crate::DryRunReport`].
    pub struct VolumeMovePlan {
        /// The volumes that move together.
        "Volumes" volumes: Vec<String>;
        /// The services whose tasks stop during the last pass.
        "Services" services: Vec<String>;
        /// The node that has the volumes.
        "Source" source: VolumeNode;
        /// The node that receives them.
        "Target" target: VolumeNode;
        /// The bytes to copy, or `null` if the source did not report them.
        "Bytes" bytes: Option<u64>;
        /// The number of files, directories and links, or `null` if the source did not report it.
        "Files" files: Option<u64>;
        /// The free disk space on the target in bytes, or `null` if the target did not report it.
        "FreeBytes" free_bytes: Option<u64>;
        /// Whether the target has room for the data, or `null` if that is unknown.
        "Fits" fits: Option<bool>;
        /// Whether the move would fail, for one of the reasons in `Problems`.
        "Fails" fails: bool, "omit";
        /// The estimated time for which the tasks are stopped, in nanoseconds. `null` if the size is unknown.
        "Downtime" downtime: Option<GoDuration>;
        /// The reasons why the move would fail or a value is unknown, one sentence each.
        "Problems" problems: Vec<String>, "omit";
    }
}
