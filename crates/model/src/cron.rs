//! The settings and stored progress of scheduled (cron) jobs.

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

mod schedule;
mod zone;

pub use schedule::{InvalidSchedule, Schedule};
pub use zone::{TimeZoneName, UnknownTimeZone};

/// The schedule settings of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronSpec {
    /// The cron schedule.
    pub schedule: Schedule,
    /// The time zone of the schedule.
    pub timezone: TimeZoneName,
    /// How late a run may start. A run that is later than this is skipped.
    pub missed_run_window: Duration,
    /// The behavior when the previous run has not finished.
    pub concurrency: Concurrency,
    /// The number of finished runs whose tasks are kept. The latest run is always kept.
    pub history: u32,
}

/// The behavior when a run is due and the previous one has not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Concurrency {
    /// Skip the new run.
    #[default]
    Forbid,
    /// Run both concurrently.
    Allow,
    /// Stop the previous run.
    Replace,
}

/// The progress of a schedule. Only the control loops write it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CronState {
    /// The time up to which all scheduled runs have been started or skipped.
    pub considered_until: Timestamp,
    /// The number of runs skipped since the service was created, because they were too late or the previous run had not
    /// finished.
    pub left_out: u64,
    /// The most recently started run ([`crate::JobRun::iteration`]). `None` before the first.
    pub started: Option<u64>,
    /// The schedule and time zone that this state refers to. They are compared with the spec to detect a schedule
    /// change. A new schedule must not trigger runs for times before the change.
    pub followed: String,
    /// The last observed [`crate::TaskSpec::force_update`]. A higher value in the spec starts a run immediately.
    pub forced: u64,
    /// The open runs: the latest run, and any earlier runs that were left running when it started. The key is the run's
    /// iteration. The value is the number of tasks that must complete (0 for a global job). Each run stores that
    /// number, because a service update affects only future runs. Empty before the first run.
    pub open: BTreeMap<u64, u64>,
}

// === impl CronSpec ===

impl CronSpec {
    /// Returns the first scheduled time after `after`, or `None` if there is none.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        self.schedule.next_after(after, &self.timezone)
    }

    /// Formats a time in the schedule's time zone: `2026-12-23 02:30 Europe/Zurich`.
    pub fn format_time(&self, at: Timestamp) -> String {
        let seconds = i64::try_from(at.0 / 1_000_000_000).unwrap_or(i64::MAX);
        let at = jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX);
        let local = self.timezone.zone().to_datetime(at);
        format!("{} {:02}:{:02} {}", local.date(), local.hour(), local.minute(), self.timezone)
    }
}
