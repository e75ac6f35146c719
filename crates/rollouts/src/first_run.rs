//! Versions that change only stopped services. Those pass their assessment without having run, so such a version
//! succeeds, but becomes a target for rollbacks only after its first run.

use crate::assess::Assessor;
use model::{Rollout, RolloutState, Service, ServiceChange, StackRollouts, Timestamp};
use store::Snapshot;

fn changed<'a>(state: &'a Snapshot, rollout: &'a Rollout) -> impl Iterator<Item = &'a Service> {
    let names = rollout.services.iter().filter(|(_, change)| **change != ServiceChange::Unchanged);
    names.filter_map(|(name, _)| state.service_named(name)).map(AsRef::as_ref)
}

/// Returns true if all changed services are stopped. One that stays stopped beside others must not keep every later
/// version from counting as good.
pub(crate) fn is_untried(state: &Snapshot, rollout: &Rollout) -> bool {
    changed(state, rollout).next().is_some() && changed(state, rollout).all(Service::is_stopped)
}

/// Remembers the specs whose first run can prove the version.
pub(crate) fn watch(state: &Snapshot, rollout: &mut Rollout) {
    let versions = Vec::from_iter(changed(state, rollout).map(|own| (own.spec.name.clone(), own.spec_version)));
    rollout.watched.extend(versions);
}

/// Returns true if another command has updated a service since [`watch`]. Its run says nothing about the version.
pub(crate) fn is_overridden(state: &Snapshot, rollout: &Rollout) -> bool {
    changed(state, rollout).any(|own| rollout.watched.get(&own.spec.name).is_some_and(|was| *was != own.spec_version))
}

/// Returns true if the latest version has succeeded without having worked.
pub(crate) fn is_awaited(all: &StackRollouts) -> bool {
    all.latest.is_unproven
        && all.versions.get(&all.latest.version).is_some_and(|own| own.state == Some(RolloutState::Succeeded))
}

/// Returns the record in which such a version has worked, once all its services have started and work.
pub(crate) fn prove(state: &Snapshot, stored: &StackRollouts, now: Timestamp) -> Option<StackRollouts> {
    if !is_awaited(stored) || is_overridden(state, &stored.latest) {
        return None;
    }
    let assessor = Assessor::new(state, &stored.latest, now);
    let runs = |service: &Service| service.progress.stop.is_none() && assessor.assess(service).phase.works();
    let mut all = changed(state, &stored.latest).all(runs).then(|| stored.clone())?;
    all.versions.entry(all.latest.version).or_default().has_worked = true;
    (all.latest.is_unproven, all.latest.restore) = (false, None);
    Some(all)
}
