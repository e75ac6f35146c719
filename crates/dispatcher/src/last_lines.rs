//! Limits the last lines of failed tasks that the managers store. This module does no I/O.
//!
//! A task gets its lines in the commit that records its failure, and loses them only when it is deleted. Removing them
//! earlier would change the task's version and time, from which the control loops tell when it ended.

use model::{ServiceId, Task, TaskStatus, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

/// The number of tasks with lines, which the services share equally. Each service may have at least one.
const SWARM_TASKS_MAX: usize = (16 << 20) / model::LastLines::BYTES_MAX;
/// The number of tasks with lines in one service.
const SERVICE_TASKS_MAX: usize = 256;
/// The number of those that have the same spec and failed within [`RECENT_PERIOD`]. Further lines would repeat theirs.
const RECENT_TASKS_MAX: usize = 10;
const RECENT_PERIOD: Duration = Duration::from_secs(60);

/// Decides which failures of one transaction keep their lines.
pub(crate) struct LastLinesQuota<'a> {
    snapshot: &'a Snapshot,
    now: Timestamp,
    /// For each service seen so far, the spec version and the time of its tasks that have lines.
    stored: BTreeMap<ServiceId, Vec<(u64, Timestamp)>>,
}

impl<'a> LastLinesQuota<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, now: Timestamp) -> LastLinesQuota<'a> {
        LastLinesQuota { snapshot, now, stored: BTreeMap::new() }
    }

    /// Replaces the lines in a status that was reported for `current` with those to store.
    pub(crate) fn apply(&mut self, current: &Task, reported: &mut TaskStatus) {
        let is_failed = reported.state == model::TaskState::Failed;
        let Some(container) = &mut reported.container else { return };
        if current.status.state.is_terminal() {
            container.last_lines = current.status.last_lines().cloned().unwrap_or_default();
        } else if !(container.last_lines.is_empty() || is_failed && self.admit(current)) {
            container.last_lines = model::LastLines::default();
        }
    }

    fn admit(&mut self, task: &Task) -> bool {
        let (snapshot, now) = (self.snapshot, self.now);
        let stored = self.stored.entry(task.service_id.clone()).or_insert_with(|| {
            let with_lines = snapshot.tasks_of_service(&task.service_id).filter(|t| t.status.last_lines().is_some());
            with_lines.map(|t| (t.spec_version, t.meta.updated_at)).collect()
        });
        let share = (SWARM_TASKS_MAX / snapshot.services().len().max(1)).clamp(1, SERVICE_TASKS_MAX);
        let recent =
            stored.iter().filter(|(version, at)| *version == task.spec_version && now.since(*at) < RECENT_PERIOD);
        let is_admitted = stored.len() < share && recent.count() < RECENT_TASKS_MAX;
        if is_admitted {
            stored.push((task.spec_version, now));
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing;

    // Promise: logs-last-lines
    #[test]
    fn service_has_a_limited_number_of_tasks_with_lines() {
        let snapshot = Snapshot::default();
        let mut quota = LastLinesQuota::new(&snapshot, Timestamp(1));
        let mut admitted = |version: fn(u64) -> u64| {
            (1..1000).filter(|n| quota.admit(&Task { spec_version: version(*n), ..testing::task() })).count()
        };
        assert_eq!(admitted(|_| 0), RECENT_TASKS_MAX);
        assert_eq!(admitted(|n| n), SERVICE_TASKS_MAX - RECENT_TASKS_MAX);
    }
}
