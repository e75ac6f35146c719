//! The desired state that the API reports for the standby tasks of a stop-first update.
//!
//! A standby is stored as `Ready`, and pulls its image while the old task keeps running. Docker never has such a pair.
//! A client that lists the tasks with the desired state `running` would see only running tasks, and conclude that the
//! update has finished. The API therefore reports a standby as `running`, like the new task of a start-first update.

use model::{ServiceId, SlotKey, Task, TaskState};
use std::collections::BTreeMap;
use store::Snapshot;

/// Computes the reported desired states for one snapshot. It scans the tasks of a service at most once.
pub struct DesiredStates<'a> {
    snapshot: &'a Snapshot,
    /// For each scanned service, the oldest spec version that may still be running in each slot.
    oldest_live: BTreeMap<ServiceId, BTreeMap<SlotKey, u64>>,
}

impl<'a> DesiredStates<'a> {
    /// Starts with no service scanned.
    pub fn new(snapshot: &'a Snapshot) -> DesiredStates<'a> {
        DesiredStates { snapshot, oldest_live: BTreeMap::new() }
    }

    /// Returns the desired state to report for a task.
    pub fn of(&mut self, task: &Task) -> TaskState {
        if !task.is_held_back() || task.job_iteration.is_some() {
            return task.desired;
        }
        let snapshot = self.snapshot;
        let oldest_live = self.oldest_live.entry(task.service_id.clone()).or_insert_with(|| {
            let mut oldest = BTreeMap::new();
            for live in snapshot.tasks_of_service(&task.service_id).filter(|t| !t.status.state.is_terminal()) {
                let version = oldest.entry(live.slot_key()).or_insert(live.spec_version);
                *version = live.spec_version.min(*version);
            }
            oldest
        });
        let is_standby = oldest_live.get(&task.slot_key()).is_some_and(|oldest| *oldest < task.spec_version);
        if is_standby { TaskState::Running } else { task.desired }
    }
}
