//! Finds the volumes that the services of a copy mount, and the volumes of the source that correspond to them.

use compact::Collect;
use control::change::stack_copy::{is_in_stack, resolve_mount};
use model::{Mount, Service, StackCopies, StackCopy, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use store::Snapshot;

/// The maximum number of volumes of one copy.
const VOLUMES_MAX: usize = 64;
/// The maximum number of volumes of all copies.
const ALL_VOLUMES_MAX: usize = 500;

/// Returns the services of a stack.
pub(super) fn services<'a>(snapshot: &'a Snapshot, stack: &str) -> Vec<&'a Arc<Service>> {
    snapshot.services().filter(|service| is_in_stack(&service.spec.labels, stack)).collect()
}

/// Returns the kept anonymous volumes of a stack's services, including those that were removed.
pub(super) fn kept_volumes<'a>(snapshot: &'a Snapshot, stack: &'a str) -> impl Iterator<Item = &'a VolumeName> {
    let own = snapshot.volumes().filter(move |v| v.anonymous.as_ref().is_some_and(|mount| mount.stack == stack));
    own.map(|volume| &volume.id)
}

/// Fails if the copy `stack` cannot have `count` volumes.
pub(super) fn check_count(copies: &StackCopies, stack: &str, count: usize) -> Result<(), String> {
    let others: usize = copies.iter().filter(|(name, _)| *name != stack).map(|(_, copy)| copy.volumes.len()).sum();
    if count > VOLUMES_MAX {
        Err(format!("a copy can have at most {VOLUMES_MAX} volumes; use fewer volumes or replicas"))
    } else if count + others > ALL_VOLUMES_MAX {
        Err(format!("all copies together can have at most {ALL_VOLUMES_MAX} volumes; remove unused copies"))
    } else {
        Ok(())
    }
}

/// Returns the slots that have different volumes, up to one more than the limit. A service without replicas will start
/// with slot 1.
fn slots(service: &Service) -> RangeInclusive<u64> {
    let replicas = service.spec.replicas().filter(|_| service.local_mounts(1).any(|mount| mount.per_slot));
    1..=replicas.unwrap_or(1).clamp(1, VOLUMES_MAX as u64 + 1)
}

fn mounts(service: &Service) -> impl Iterator<Item = &Mount> {
    service.spec.task.container().into_iter().flat_map(|container| &container.mounts).filter(|m| m.is_local_volume())
}

/// Returns a name without the prefix `STACK_`.
fn short_name<'a>(stack: &str, name: &'a str) -> &'a str {
    name.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name)
}

/// Returns the copy's own volumes, each with the recorded volume of `source` that corresponds to it. A volume that is
/// not pinned has none, because each node has other data. The search ends once there are too many volumes.
pub(super) fn origins(snapshot: &Snapshot, stack: &str, source: &str) -> BTreeMap<VolumeName, Option<VolumeName>> {
    let originals = services(snapshot, source);
    let is_recorded = |name: &VolumeName| !source.is_empty() && snapshot.volume(name).is_some();
    let mut found: BTreeMap<VolumeName, Option<VolumeName>> = BTreeMap::new();
    let mut unpinned = BTreeSet::new();
    for service in services(snapshot, stack) {
        let short = short_name(stack, service.spec.name.as_str());
        let original = originals.iter().find(|other| short_name(source, other.spec.name.as_str()) == short);
        for mount in mounts(service) {
            let counterpart = |slot: u64| {
                let original = original?;
                let same_target = mounts(original).find(|other| other.target == mount.target)?;
                resolve_mount(original, same_target, slot).map(|volume| volume.name)
            };
            for slot in slots(service) {
                let own = resolve_mount(service, mount, slot);
                let Some(own) = own.filter(|own| StackCopy::is_own_name(stack, own.name.as_str())) else { continue };
                if !own.is_pinned_in(&service.spec.mode) {
                    unpinned.insert(own.name.clone());
                }
                let origin = found.entry(own.name).or_default();
                if origin.is_none() {
                    *origin = counterpart(slot).filter(is_recorded);
                }
            }
            if found.len() > VOLUMES_MAX {
                return found;
            }
        }
    }
    for (name, origin) in &mut found {
        if unpinned.contains(name) {
            *origin = None;
        } else if origin.is_none() {
            let same_suffix = format!("{source}_{}", short_name(stack, name.as_str()));
            *origin = same_suffix.parse::<VolumeName>().ok().filter(is_recorded);
        }
    }
    found
}

/// Returns the pinned volumes that are linked to `name` through the tasks of a stack, including `name` itself.
pub(super) fn linked(snapshot: &Snapshot, stack: &str, name: &VolumeName) -> BTreeSet<VolumeName> {
    let mut tasks: Vec<BTreeSet<VolumeName>> = Vec::new();
    for service in services(snapshot, stack) {
        for slot in slots(service) {
            let pinned = service.local_mounts(slot).filter(|mount| mount.is_pinned_in(&service.spec.mode));
            tasks.push(pinned.map(|mount| mount.name).collect_set());
        }
    }
    let mut group = compact::set([name.clone()]);
    while let Some(at) = tasks.iter().position(|volumes| !volumes.is_disjoint(&group)) {
        group.extend(tasks.swap_remove(at));
    }
    group
}
