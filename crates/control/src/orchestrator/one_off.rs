//! Removes the job of a one-off command whose client no longer renews its lease.

use crate::planning::plan::Planner;
use model::Service;
use std::time::Duration;

/// How long a job lasts after its client's last renewal.
pub const LEASE: Duration = Duration::from_secs(40);
/// The client's last chance. It starts when a leader notices the expiry, so that neither an outage of the managers nor a
/// jump of the clock ends a command.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// How long the job of a detached command outlasts its task, for the sake of its log.
const DETACHED_RETENTION: Duration = Duration::from_secs(3600);

/// Returns true if the lease has expired, and the plan changes or removes the job.
pub(crate) fn expire(planner: &mut Planner<'_>, service: &Service) -> bool {
    let Some(job) = &service.progress.one_off else { return false };
    if job.is_detached {
        let mut tasks = planner.snapshot.tasks_of_service(&service.id);
        let Some(ended) = tasks.find(|task| !task.is_active()).map(|task| task.meta.updated_at) else { return false };
        let is_due = planner.now.since(ended) >= DETACHED_RETENTION;
        if is_due {
            planner.remove(&service.id, service.meta.version);
        } else {
            planner.wake(&service.id, ended.plus(DETACHED_RETENTION));
        }
        return is_due;
    }
    let left = job.expires_at.since(planner.now);
    // A much longer time comes from a clock that was ahead.
    if !left.is_zero() && left <= LEASE * 2 {
        planner.wake(&service.id, job.expires_at);
        return false;
    }
    if job.is_overdue && left.is_zero() {
        planner.remove(&service.id, service.meta.version);
    } else {
        let (mut overdue, mut job) = (service.clone(), job.clone());
        (job.is_overdue, job.expires_at) = (true, planner.now.plus(GRACE_PERIOD));
        overdue.progress.one_off = Some(job);
        planner.update(overdue);
    }
    true
}
