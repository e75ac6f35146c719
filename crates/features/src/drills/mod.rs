//! Restore drills: restore the newest backups of a service's volumes, start the service on them, and record the result.
//!
//! A drill is a [`model::StackCopy`] with one temporary service, so the loop for stack copies restores its volumes and
//! later removes everything. `subject` selects the service and its volumes, `sandbox` derives the temporary service,
//! `start` decides when a drill begins, and `verdict` when it has passed or failed. The progress is in the records of
//! the tested volumes ([`model::DrillStatus`]). The swarm runs one drill at a time.
//!
//! The driver is `control_drivers::drills`.

mod sandbox;
mod start;
mod subject;
mod verdict;

pub use start::request;
pub use subject::{OVERDUE_AFTER, health, is_drill, next_time};

use control::InjectedBugs;
use control::backup_settings::VERIFY_LABEL;
use model::{ServiceId, Timestamp};
use store::{Snapshot, Transaction};

/// A change that the leader must commit.
#[derive(Debug, Clone)]
pub struct Step {
    /// The change.
    pub transaction: Transaction,
    /// The line to log once it is committed, or empty.
    pub message: String,
}

/// Returns the next change that the drills need. `new_id` is called only if a drill starts.
pub fn next_step(
    snapshot: &Snapshot,
    new_id: impl FnOnce() -> ServiceId,
    now: Timestamp,
    bugs: InjectedBugs,
) -> Option<Step> {
    let is_used = snapshot.volumes().any(|volume| !volume.drill.is_empty())
        || snapshot.services().any(|service| service.spec.labels.contains_key(VERIFY_LABEL))
        || snapshot.cluster()?.stack_copies.values().any(|copy| copy.is_drill);
    if !is_used {
        return None;
    }
    if let Some(step) = start::follow_schedules(snapshot, now) {
        return Some(step);
    }
    match snapshot.volumes().find_map(|volume| volume.drill.running.as_ref()) {
        Some(running) => verdict::advance(snapshot, running, now),
        None => verdict::expire_abandoned(snapshot, now).or_else(|| start::next(snapshot, new_id, now, bugs)),
    }
}
