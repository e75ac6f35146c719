//! Keeps the stored records of volumes up to date, and bounds their size.
//!
//! A record lists the nodes that have a copy of the volume, and the services that use each copy.

use crate::planning::plan::Planner;
use crate::planning::slot::Slots;
use crate::volume_location::{Evidence, mark_of, observe};
use model::{ServiceId, ServiceName, Task, Volume, VolumeName, limits};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::{Check, Snapshot};

/// Records where a service's volumes are. If a task has started, its volumes are on that task's node. Returns false if
/// the transaction is full. The caller must then leave the tasks unchanged, because they are the only evidence of those
/// locations.
pub(crate) fn record_locations(planner: &mut Planner<'_>, id: &ServiceId, slots: &Slots) -> bool {
    let snapshot = planner.snapshot;
    let service = snapshot.service(id);
    let mut outdated = BTreeSet::new();
    for task in slots.values().flat_map(|slot| &slot.items).map(|item| &item.task).filter(|t| t.has_started()) {
        let mounts = task.local_mounts().filter(|mount| service.is_none_or(|service| mount.is_pinned_in(service)));
        outdated.extend(mounts.map(|mount| mount.name).filter(|name| !is_recorded(snapshot, task, name)));
    }
    if outdated.is_empty() {
        return true;
    }
    for name in outdated {
        // Skip a record that this plan already writes for another service. That record was built from the tasks of all
        // services, including this one.
        if planner.writes_volume(&name) {
            continue;
        }
        let mut volume = observe(snapshot, &name, Evidence::Started);
        trim(snapshot, &mut volume);
        if volume.copies.is_empty() || snapshot.volume(&name).is_some_and(|stored| **stored == volume) {
            continue;
        }
        planner.put_volume(volume);
        if planner.is_full() {
            return false;
        }
    }
    true
}

/// Returns true if the task adds nothing to the stored record. This is the common case, and the check is much cheaper
/// than [`observe`].
fn is_recorded(snapshot: &Snapshot, task: &Task, name: &VolumeName) -> bool {
    let Some(volume) = snapshot.volume(name) else { return false };
    let Some(copy) = volume.copy_of(&task.service_name) else { return false };
    let is_there =
        task.node_id.as_ref() == Some(&copy.node) && snapshot.node(&copy.node).is_none_or(|n| copy.matches_host(n));
    (!task.should_run() || is_there)
        && mark_of(volume, task).is_none_or(|(node, mark)| volume.marks.get(node) >= Some(&mark))
}

/// Removes excess copies and service names from a record. Never removes those that belong to an existing service.
fn trim(snapshot: &Snapshot, volume: &mut Volume) {
    let exists = |name: &ServiceName| snapshot.service_named(name).is_some();
    for copy in &mut volume.copies {
        // A copy with no service names counts as stale. Trimming never empties the set, so it cannot make a copy stale.
        let mut excess = copy.services.len().saturating_sub(limits::VOLUME_HISTORY_MAX);
        copy.services.retain(|name| exists(name) || !take_one(&mut excess));
    }
    let mut excess = volume.copies.len().saturating_sub(limits::VOLUME_HISTORY_MAX);
    volume.copies.retain(|copy| !copy.services.is_empty() || !take_one(&mut excess));
    volume.copies.retain(|copy| copy.services.iter().any(exists) || !take_one(&mut excess));
}

/// Decrements the counter. Returns false if it was already zero.
fn take_one(count: &mut usize) -> bool {
    count.checked_sub(1).map(|rest| *count = rest).is_some()
}

/// Deletes the oldest unused records beyond [`limits::UNUSED_VOLUMES_MAX`]. Those of volumes go only if the plan also
/// writes one.
pub(crate) fn prune(planner: &mut Planner<'_>) {
    super::mounts::prune(planner);
    let snapshot = planner.snapshot;
    if !planner.writes_volumes() || snapshot.volumes().len() <= limits::UNUSED_VOLUMES_MAX {
        return;
    }
    // If a service has one volume per slot, `users_of` reports the service only for the volume of slot 1. The volume of
    // any other slot looks unused while that slot has no task. Keep its record anyway, because the service may be
    // scaled down only temporarily.
    let has_slots = |name: &ServiceName| {
        snapshot.service_named(name).is_some_and(|service| service.local_mounts(1).any(|mount| mount.per_slot))
    };
    let is_unused = |volume: &&Arc<Volume>| {
        snapshot.users_of(&(&volume.id).into()).next().is_none()
            && !volume.copies.iter().flat_map(|copy| &copy.services).any(has_slots)
    };
    let mut unused: Vec<&Arc<Volume>> = snapshot.volumes().filter(is_unused).collect();
    // Records that list a backup or stale data are deleted last.
    let is_plain = |v: &Volume| {
        v.backup.is_empty()
            && v.replaced.is_empty()
            && v.copies.len() + v.forgotten.len() + v.only_separate().count() <= 1
    };
    unused.sort_by_key(|volume| (is_plain(volume), Reverse(volume.meta.version)));
    for volume in unused.into_iter().skip(limits::UNUSED_VOLUMES_MAX).rev() {
        if planner.is_full() {
            break;
        }
        planner.check(Check::Unreferenced { id: (&volume.id).into() });
        planner.remove(&volume.id, volume.meta.version);
    }
}
