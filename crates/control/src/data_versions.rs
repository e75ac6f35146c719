//! Secrets and configs: which version of their data a service is given, and when a version is forgotten.
//!
//! A service names what it is granted, and its spec also says which version of the data its tasks are made with (`given`). So an update of
//! the data is a change of the service like any other: the same updater rolls it out, pauses it, or takes it back. [`pin`] makes that
//! change when the data is newer than what the service has and nobody asked to keep it.
//!
//! Why nothing in use is ever removed: whoever puts a service checks that what it names exists ([`check_references`]); whoever
//! removes a secret or config checks that no service names it (`Check::Unreferenced`). Both are decided at the log, where one
//! of two is first, and then the other fails.

use crate::context::ServiceContext;
use crate::dirty::is_up_to_date;
use crate::plan::Planner;
use crate::slot::{SlotTask, Slots};
use model::{DataSelection, DependencyId, PayloadId, Service, ServiceSpec, Signal, TaskSpec, UpdateBy};
use std::sync::Arc;
use store::{Check, ObjectId, Snapshot, Transaction};

/// Adds the checks that what the spec names exists. To be added to every transaction that puts a service with a spec that came
/// from outside (a new one, or the previous one).
pub fn check_references(tx: &mut Transaction, spec: &ServiceSpec) {
    for of in spec.task.dependencies() {
        tx.check(Check::Exists { id: (&of).into() });
    }
    for network in spec.task.swarm_networks() {
        tx.check(Check::Exists { id: network.into() });
    }
}

// === Which version a service is given ===

/// What becomes of the version of some data that a service gives its tasks.
enum VersionChange {
    /// It stays.
    Keep,
    /// There was none: no task has it yet.
    Initial(u64),
    /// The tasks get it in place.
    Signal(u64, Signal),
    /// The tasks are replaced, once no update is under way.
    Roll(u64),
    /// The tasks are replaced: what they have is gone.
    Replace(u64),
}

/// The service with the versions of data that its next tasks are made with; `None` when it has them already.
pub(crate) fn pin_versions(snapshot: &Snapshot, service: &Service, slots: &Slots) -> Option<Service> {
    let old = service.spec.task.container()?;
    if old.secrets.is_empty() && old.configs.is_empty() {
        return None;
    }
    let timing = rollout_timing(snapshot, service, slots);
    let mut container = old.clone();
    let mut rolls = false;
    for (of, given) in container.data_selections_mut() {
        let (version, signal) = match version_change(snapshot, service, &of, given) {
            VersionChange::Keep => continue,
            VersionChange::Roll(_) if timing == RolloutTiming::Later => continue,
            VersionChange::Initial(version) => (version, None),
            VersionChange::Signal(version, signal) => (version, Some(signal)),
            VersionChange::Roll(version) | VersionChange::Replace(version) => {
                rolls = true;
                (version, None)
            }
        };
        let templating = snapshot.dependency(&of).and_then(|d| d.spec.templating);
        *given = DataSelection { version: Some(version), signal, templating };
    }
    if container == *old {
        return None;
    }
    let mut new = service.clone();
    if rolls {
        if timing != RolloutTiming::Merged {
            new.previous_spec = Some(service.spec.clone());
        }
        new.spec_version += 1;
        new.update_status = None;
    }
    Arc::make_mut(&mut new.spec.task).runtime = container.into();
    Some(new)
}

/// When newer data is rolled out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RolloutTiming {
    /// Now: it is an update of its own.
    Now,
    /// Now, with what a user has just changed, or instead of the older data that is just being rolled out. What was before that is
    /// still what a rollback goes back to.
    Merged,
    /// When the update that goes on is over, or when the user has seen to the one that is paused: it could go back no further than
    /// to the half of the one that it interrupts.
    Later,
}

fn rollout_timing(snapshot: &Snapshot, service: &Service, slots: &Slots) -> RolloutTiming {
    use model::UpdateState::{Completed, Paused, RollbackCompleted, RollbackPaused, RollbackStarted, Updating};
    let is_outdated = |i: &SlotTask| !is_up_to_date(snapshot, service, &i.task);
    match service.current_update().map(|u| u.state) {
        Some(Completed | RollbackCompleted) => RolloutTiming::Now,
        Some(Paused | RollbackStarted | RollbackPaused) => RolloutTiming::Later,
        Some(Updating)
            if service.previous_spec.as_ref().is_some_and(|p| service.spec.matches_ignoring_data_versions(p)) =>
        {
            RolloutTiming::Merged
        }
        Some(Updating) => RolloutTiming::Later,
        None if slots.values().any(|s| s.is_occupied() && s.newest().is_some_and(is_outdated)) => RolloutTiming::Merged,
        None => RolloutTiming::Now,
    }
}

fn version_change(snapshot: &Snapshot, service: &Service, of: &DependencyId, given: &DataSelection) -> VersionChange {
    // Removed in spite of all checks: the tasks will say so.
    let Some(current) = snapshot.dependency(of) else { return VersionChange::Keep };
    let version = current.data_version;
    let Some(pinned) = given.version else { return VersionChange::Initial(version) };
    if pinned == version {
        return VersionChange::Keep;
    }
    if snapshot.payload(&PayloadId { of: of.clone(), version: pinned }).is_none() {
        // A rollback to data that is gone: what there is has to do.
        return VersionChange::Replace(version);
    }
    match UpdateBy::effective(&service.spec.labels, &current.spec.labels) {
        UpdateBy::Keep => VersionChange::Keep,
        _ if was_rolled_back(service, of, version) => VersionChange::Keep,
        UpdateBy::Signal(signal) => VersionChange::Signal(version, signal),
        UpdateBy::Roll => VersionChange::Roll(version),
    }
}

/// Gives a spec that comes back what there is of the data that was forgotten meanwhile: while the service did not name the
/// secret or config, nothing kept the old version.
pub(crate) fn replace_pruned_versions(snapshot: &Snapshot, spec: &mut ServiceSpec) {
    let is_pruned = |id: &PayloadId| snapshot.payload(id).is_none();
    if !spec.task.payloads().any(|id| is_pruned(&id)) {
        return;
    }
    let Some(container) = Arc::make_mut(&mut spec.task).container_mut() else { return };
    for (of, given) in container.data_selections_mut() {
        let pruned = given.version.is_some_and(|version| is_pruned(&PayloadId { of: of.clone(), version }));
        if let (true, Some(now)) = (pruned, snapshot.dependency(&of)) {
            *given = DataSelection { version: Some(now.data_version), signal: None, templating: now.spec.templating };
        }
    }
}

/// True when the service was rolled back from this very version, and not changed since: it is not tried again.
fn was_rolled_back(service: &Service, of: &DependencyId, version: u64) -> bool {
    use model::UpdateState::{RollbackCompleted, RollbackPaused, RollbackStarted};
    let back = |u: &model::UpdateStatus| matches!(u.state, RollbackStarted | RollbackPaused | RollbackCompleted);
    let before = service.previous_spec.as_ref().filter(|_| service.current_update().is_some_and(back));
    before.is_some_and(|spec| spec.task.payloads().any(|p| p.of == *of && p.version == version))
}

/// What the service comes to be given must still be there when the plan is applied: another leader, or a user, may just be
/// removing it.
pub(crate) fn check_still_exist(planner: &mut Planner<'_>, service: &Service) {
    let task = &service.spec.task;
    task.dependencies().for_each(|of| planner.check(Check::Exists { id: (&of).into() }));
    task.payloads().for_each(|id| planner.check(Check::Exists { id: id.into() }));
    let networks = task.swarm_networks().chain(service.endpoint.addresses.iter().map(|a| &a.network));
    networks.for_each(|id| planner.check(Check::Exists { id: id.into() }));
}

/// Gives the service's data to tasks that take it in place: their spec differs in nothing else that matters to them.
pub(crate) fn update_in_place(context: &ServiceContext<'_>, slots: &mut Slots) {
    let service = context.service;
    let desired = &service.spec.task;
    if desired.dependencies().next().is_none() {
        return;
    }
    for item in slots.values_mut().flat_map(|s| &mut s.items).filter(|i| i.is_wanted()) {
        let current = &item.task.spec;
        if Arc::ptr_eq(current, desired) || current == desired || item.task.status.state.is_terminal() {
            continue;
        }
        if all_by_signal(current, desired)
            && let Some(new) = with_data_of(current, desired).filter(|new| new != current)
        {
            item.edit().spec = new;
        }
    }
}

/// The task's spec with the data that is wanted; `None` when more than the data differs. A task keeps the credentials that its
/// image was pulled with.
fn with_data_of(current: &TaskSpec, desired: &Arc<TaskSpec>) -> Option<Arc<TaskSpec>> {
    let mut like = desired.as_ref().clone();
    like.set_registry_auth(current.registry_auth().cloned());
    current.matches_ignoring_data_versions(&like).then(|| {
        let mut new = current.clone();
        new.copy_data_selections(desired);
        if new == **desired { desired.clone() } else { Arc::new(new) }
    })
}

fn all_by_signal(current: &TaskSpec, desired: &TaskSpec) -> bool {
    let had: Vec<PayloadId> = current.payloads().collect();
    desired.container().is_some()
        && desired
            .dependency_refs()
            .all(|g| g.payload().is_none_or(|p| had.contains(&p)) || g.selection.signal.is_some())
}

// === When a version is forgotten ===

/// Removes versions of data that are not current and that nobody has: no service that names the thing, no task that may run.
pub(crate) fn prune(planner: &mut Planner<'_>) {
    let snapshot = planner.snapshot;
    for payload in snapshot.outdated_payloads() {
        let of = &payload.id.of;
        if snapshot.is_payload_in_use(&payload.id) || planner.remaining_changes() == 0 {
            continue;
        }
        // A service that named it no more is just being rolled back to it.
        if planner.relies_on(&(&payload.id).into()) {
            continue;
        }
        let named = ObjectId::from(of);
        let named_by = || snapshot.services_referencing(&named);
        let uses_version = |spec: &ServiceSpec| spec.task.payloads().any(|p| p == payload.id);
        if named_by().any(|s| s.specs().any(uses_version)) {
            continue;
        }
        // A service that comes to have it changes; one that comes to name it is given what is current.
        for service in named_by() {
            planner.check(Check::Unchanged { id: (&service.id).into(), version: service.meta.version });
        }
        planner.remove(&payload.id, payload.meta.version);
    }
}
