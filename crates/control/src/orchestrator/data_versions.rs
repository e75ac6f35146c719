//! Secrets and configs: decides which version of their data a service uses, and when an old version is deleted.
//!
//! The data of a secret or config can be updated, which creates a new data version. A service's spec records which
//! version its tasks use ([`DataSelection`]). Switching to new data is therefore an ordinary spec change, which the
//! updater rolls out, pauses or rolls back. [`pin_versions`] makes that change when newer data exists, unless the
//! update policy is to keep the old version.
//!
//! Nothing in use is ever removed. A transaction that stores a service checks that its references exist
//! ([`check_references`]), and a removal checks that no service references the object (`Check::Unreferenced`). Both
//! checks run when the Raft log entry is applied, so the later of two racing transactions fails.

use crate::planning::context::ServiceContext;
use crate::planning::dirty::is_up_to_date;
use crate::planning::plan::Planner;
use crate::planning::slot::{SlotTask, Slots};
use model::{DataSelection, DependencyId, PayloadId, Service, ServiceSpec, Signal, TaskSpec, UpdateBy};
use std::sync::Arc;
use store::{Check, ObjectId, Snapshot, Transaction};

/// Adds checks that the spec's secrets, configs and networks exist. Every transaction that stores a service with a new
/// or restored spec needs them.
pub fn check_references(tx: &mut Transaction, spec: &ServiceSpec) {
    for of in spec.task.dependencies() {
        tx.check(Check::Exists { id: (&of).into() });
    }
    for network in spec.task.swarm_networks() {
        tx.check(Check::Exists { id: network.into() });
    }
}

// === Selecting data versions ===

/// The change to the data version that a service uses for one secret or config.
enum VersionChange {
    /// Keep the current version.
    Keep,
    /// Select a version for a reference that has none yet.
    Initial(u64),
    /// Update the data in running tasks and send them a signal.
    Signal(u64, Signal),
    /// Replace the tasks, once no update is in progress.
    Roll(u64),
    /// Replace the tasks now, because their version no longer exists.
    Replace(u64),
}

/// Returns the service with the data versions that its next tasks must use, or `None` if it already has them.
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

/// Returns true if the service's tasks will be replaced for new data that its spec does not select yet.
pub fn awaits_new_data(snapshot: &Snapshot, service: &Service) -> bool {
    service.spec.task.dependency_refs().any(|reference| {
        let change = version_change(snapshot, service, &reference.id, reference.selection);
        matches!(change, VersionChange::Roll(_) | VersionChange::Replace(_))
    })
}

/// When newer data is rolled out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RolloutTiming {
    /// Now, as a separate update.
    Now,
    /// Now, as part of another update: either a user's recent change or a data rollout that is in progress. The
    /// rollback target (`previous_spec`) stays the same.
    Merged,
    /// After the current update has finished, or after the user has resolved a paused one. Starting earlier would
    /// overwrite the rollback target with a spec that is only partly rolled out.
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
        // The canaries are still starting. Give them the latest data, which the tasks of any other new update would
        // also get.
        Some(Updating) if service.active_canary().is_some_and(|c| c.running_since.is_none()) => RolloutTiming::Merged,
        Some(Updating) => RolloutTiming::Later,
        None if slots.values().any(|s| s.is_occupied() && s.newest().is_some_and(is_outdated)) => RolloutTiming::Merged,
        None => RolloutTiming::Now,
    }
}

fn version_change(snapshot: &Snapshot, service: &Service, of: &DependencyId, given: &DataSelection) -> VersionChange {
    // The secret or config was removed despite the transaction checks. The tasks will report the error.
    let Some(current) = snapshot.dependency(of) else { return VersionChange::Keep };
    let version = current.data_version;
    let Some(pinned) = given.version else { return VersionChange::Initial(version) };
    if pinned == version {
        return VersionChange::Keep;
    }
    let Some(old) = snapshot.payload(&PayloadId { of: of.clone(), version: pinned }) else {
        // The service was rolled back to data that no longer exists, so use the current version.
        return VersionChange::Replace(version);
    };
    // A rollback stores the earlier data as a new version. Tasks that still have that data keep running.
    if snapshot.payload(&current.payload_id()).is_some_and(|new| new.data == old.data) {
        return VersionChange::Keep;
    }
    // The environment of a running container cannot change.
    let is_variable = service.spec.task.receives_as_variable(of);
    let update_by = if is_variable { UpdateBy::Roll } else { UpdateBy::of(&service.spec, &current.spec) };
    match update_by {
        UpdateBy::Keep => VersionChange::Keep,
        _ if was_rolled_back(service, of, version) => VersionChange::Keep,
        UpdateBy::Signal(signal) => VersionChange::Signal(version, signal),
        UpdateBy::Roll => VersionChange::Roll(version),
    }
}

/// Prepares an earlier spec for a rollback, by replacing each pruned data version with the current version. A version
/// may have been pruned after an update removed the secret or config from the service.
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

/// Returns true if the service was rolled back from this data version and has not changed since. That version is not
/// tried again.
fn was_rolled_back(service: &Service, of: &DependencyId, version: u64) -> bool {
    let is_rolled_back = service.current_update().is_some_and(|update| update.state.is_rollback());
    let before = service.previous_spec.as_ref().filter(|_| is_rolled_back);
    before.is_some_and(|spec| spec.task.payloads().any(|p| p.of == *of && p.version == version))
}

/// Adds checks that the service's data and networks still exist at commit time. Another leader or a user may be
/// removing them.
pub(crate) fn check_still_exist(planner: &mut Planner<'_>, service: &Service) {
    let task = &service.spec.task;
    task.dependencies().for_each(|of| planner.check(Check::Exists { id: (&of).into() }));
    task.payloads().for_each(|id| planner.check(Check::Exists { id: id.into() }));
    let networks = task.swarm_networks().chain(service.endpoint.addresses.iter().map(|a| &a.network));
    networks.for_each(|id| planner.check(Check::Exists { id: id.into() }));
}

/// Updates the data versions of existing tasks that are configured to reload data on a signal. A task is skipped if its
/// spec has other differences from the service's spec, apart from registry credentials.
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

/// Returns the task's spec with the desired data versions, or `None` if the specs also differ in other ways. Registry
/// credentials are not compared: a task keeps those that its image was pulled with.
fn with_data_of(current: &TaskSpec, desired: &Arc<TaskSpec>) -> Option<Arc<TaskSpec>> {
    let mut like = desired.as_ref().clone();
    like.set_registry_auth(current.registry_auth().cloned());
    current.matches_ignoring_data_versions(&like).then(|| {
        let mut new = current.clone();
        new.copy_data_selections(desired);
        if new == **desired { desired.clone() } else { Arc::new(new) }
    })
}

/// Returns true if every data version that is new in `desired` can be reloaded on a signal.
fn all_by_signal(current: &TaskSpec, desired: &TaskSpec) -> bool {
    let had: Vec<PayloadId> = current.payloads().collect();
    desired.container().is_some()
        && desired.dependency_refs().all(|g| {
            g.payload().is_none_or(|p| had.contains(&p))
                || g.selection.signal.is_some() && !desired.receives_as_variable(&g.id)
        })
}

// === Pruning old versions ===

/// Removes each outdated data version once no service or active task uses it.
pub(crate) fn prune(planner: &mut Planner<'_>) {
    let snapshot = planner.snapshot;
    for payload in snapshot.outdated_payloads() {
        let of = &payload.id.of;
        if snapshot.is_payload_in_use(&payload.id) || planner.remaining_changes() == 0 {
            continue;
        }
        // Keep the version if this plan rolls a service back to it, or if its stack can be rolled back to it.
        if planner.relies_on(&(&payload.id).into()) || crate::stack_record::is_kept_for_rollback(snapshot, &payload.id)
        {
            continue;
        }
        let named = ObjectId::from(of);
        let named_by = || snapshot.services_referencing(&named);
        let uses_version = |spec: &ServiceSpec| spec.task.payloads().any(|p| p == payload.id);
        if named_by().any(|s| s.specs().any(uses_version)) {
            continue;
        }
        // A concurrent update could switch one of the referencing services back to this version, so require them to be
        // unchanged at commit time. Other services need no check, because a new reference always gets the current
        // version.
        for service in named_by() {
            planner.check(Check::Unchanged { id: (&service.id).into(), version: service.meta.version });
        }
        planner.remove(&payload.id, payload.meta.version);
    }
}
