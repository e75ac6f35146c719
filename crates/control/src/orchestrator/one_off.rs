//! Removes the job of a one-off command whose client no longer renews its lease.

use crate::planning::plan::Planner;
use model::Service;
use std::time::Duration;

/// How long a job lasts after its client's last renewal.
pub const LEASE: Duration = Duration::from_secs(40);
/// The client's last chance. It starts when a leader notices the expiry, so that neither an outage of the managers nor a
/// jump of the clock ends a command.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// Returns true if the lease has expired, and the plan changes or removes the job.
pub(crate) fn expire(planner: &mut Planner<'_>, service: &Service) -> bool {
    let Some(job) = &service.progress.one_off else { return false };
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
