//! Remembers the anonymous volumes that the agent must not delete ([`model::TaskData::kept_volumes`]).
//!
//! Several tasks of a slot have the same volume, but the leader may have marked it in only one of them. The mark is
//! therefore saved with the agent's state until the last of those tasks is gone.

use model::{Task, TaskStatus, VolumeName};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The kept volumes of the node's tasks.
pub(crate) struct KeptVolumes(Mutex<BTreeSet<VolumeName>>);

/// A task that has a runner.
pub(crate) struct Holder<'a> {
    /// The last version that the managers sent.
    pub(crate) task: std::sync::Arc<Task>,
    /// The agent's own status.
    pub(crate) status: &'a TaskStatus,
    pub(crate) is_deleted: bool,
}

/// Returns true if the leader may decide to keep the task's anonymous volumes when it learns their names.
fn is_candidate(task: &Task) -> bool {
    task.data().is_compose && task.job_iteration.is_none()
}

// === impl KeptVolumes ===

impl KeptVolumes {
    pub(crate) fn new(saved: BTreeSet<VolumeName>) -> KeptVolumes {
        KeptVolumes(Mutex::new(saved))
    }

    /// Takes note of the marks in the assigned tasks, and forgets the volumes that no runner has. Returns the result.
    pub(crate) fn update<'a>(
        &self,
        assigned: &[Task],
        holders: impl Iterator<Item = Holder<'a>>,
    ) -> BTreeSet<VolumeName> {
        let mut kept = self.0.lock();
        let mut next: BTreeSet<VolumeName> =
            assigned.iter().flat_map(|task| task.data().kept_volumes.values()).cloned().collect();
        for Holder { task, status, is_deleted } in holders {
            // The agent has missed the task's last versions, and one of them may have had the mark.
            let is_unsure =
                is_deleted && is_candidate(&task) && (task.should_run() || task.anonymous_volumes().is_empty());
            let reported = status.container.iter().flat_map(|container| container.anonymous_names.values());
            let own = reported.chain(task.inherited_volumes.values());
            next.extend(own.filter(|volume| is_unsure || kept.contains(*volume)).cloned());
        }
        kept.clone_from(&next);
        next
    }

    pub(crate) fn contains(&self, volume: &VolumeName) -> bool {
        self.0.lock().contains(volume)
    }
}
