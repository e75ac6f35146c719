//! Bodies of the routes for restore drills.
//!
//! | Route | Role | Request | Response |
//! |---|---|---|---|
//! | `POST /swarmlite/volumes/{name}/verify` | admin | | 202 with a [`DrillSummary`] |
//! | `GET /swarmlite/volumes/{name}/verify` | admin | | [`DrillSummary`] |
//!
//! `POST` requests a drill. Poll with `GET` until `State` is empty. `Health` is then `ok` or `failed`.

use crate::go::omit;
use crate::{GoDuration, GoTime, VolumeBackup};

bodies! {
    /// The schedule, the progress and the results of the restore drills of a volume.
    pub struct DrillSummary {
        /// `ok`, `pending` (no drill has ended yet), `overdue`, `failed` or `not-configured`.
        "Health" health: String;
        /// `queued`, `restoring` or `checking`. Empty if no drill is requested or in progress.
        "State" state: String, "omit";
        /// The next scheduled time, or `null`. It is in the past while that drill waits.
        "NextAt" next_at: Option<GoTime>;
        /// The time of the failure, if the health is `failed`.
        "FailedAt" failed_at: Option<GoTime>, "omit";
        /// The reason, if the health is `failed`.
        "Error" error: String, "omit";
        /// The last lines that the container of the failed drill printed. Only `GET …/verify` returns them.
        "Logs" logs: Vec<String>, "omit";
        /// The last drill that passed, or `null`.
        "Last" last: Option<PassedDrill>;
    }

    /// A restore drill that passed.
    pub struct PassedDrill {
        /// The time at which the drill ended.
        "Time" time: GoTime;
        /// The time that the restore and the test took together, in nanoseconds.
        "Duration" duration: GoDuration;
        /// The backup that was restored.
        "Backup" backup: VolumeBackup;
        /// The test: `command`, `health-check`, or `start` if the container only had to keep running and to pass its
        /// image's health check, if any.
        "Check" check: String;
        /// Whether the backup was taken while tasks ran, so that each file is from a different time.
        "Live" live: bool, "omit";
    }
}
