//! Checks the autoscaling invariant (S45). A *scaling step* is a change that the autoscaler makes to a replica count.

use crate::Violation;
use model::{AUTOSCALE_LABEL, Service, ServiceSpec, UpdateState};
use store::{Commit, Object};

/// Checks that the replica count of an autoscaled service stays within its bounds, and that updates and rollbacks keep
/// the count. A scaling step must not change the spec version, the update status or the rollback target, and must not
/// scale down during an unfinished update.
// Promise: S45
pub(crate) fn check_commit(commit: &Commit, out: &mut Vec<Violation>) {
    for delta in &commit.deltas {
        let Some(Object::Service(after)) = &delta.after else { continue };
        let before = if let Some(Object::Service(before)) = &delta.before { Some(&**before) } else { None };
        out.extend(fault(before, after).map(|fault| Violation::new("S45", format!("service {} {fault}", after.id))));
    }
}

fn fault(before: Option<&Service>, after: &Service) -> Option<String> {
    let (min, max) = (option(&after.spec, "min").unwrap_or(1), option(&after.spec, "max")?);
    let to = after.spec.replicas()?;
    if !(min..=max).contains(&to) {
        return Some(format!("has {to} replicas, but its bounds are {min} and {max}"));
    }
    let before = before?;
    let from = before.spec.replicas()?;
    if after.progress.scaling == before.progress.scaling {
        // An update may start one replica of a service that was scaled to zero. A user may also ask for zero.
        let is_requested = to == 0 && after.spec_version != before.spec_version;
        let is_kept = to == from.clamp(min, max) || (from, to) == (0, 1) || is_requested;
        return (!is_kept).then(|| format!("went from {from} to {to} replicas without a scaling step"));
    }
    let rollback_target = |service: &Service| service.previous_spec.as_ref().map(|spec| spec.task.clone());
    if after.spec_version != before.spec_version
        || after.update_status != before.update_status
        || after.meta.last_user_change() != before.meta.last_user_change()
        || rollback_target(after) != rollback_target(before)
    {
        return Some("was updated by a scaling step".into());
    }
    let state = before.current_update()?.state;
    (to < from && !matches!(state, UpdateState::Completed | UpdateState::RollbackCompleted))
        .then(|| format!("was scaled down in the update state {}", state.as_str()))
}

fn option(spec: &ServiceSpec, key: &str) -> Option<u64> {
    let mut options = spec.labels.get(AUTOSCALE_LABEL)?.split(',').filter_map(|option| option.split_once('='));
    options.find(|(name, _)| name.trim() == key)?.1.trim().parse().ok()
}
