//! Finds the volumes that the services of a copy mount, and the volumes of the source that correspond to them.

use control::change::stack_copy::is_in_stack;
use model::{Service, StackCopies, StackCopy, VolumeName};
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

/// Returns a name without the prefix `STACK_`.
fn short_name<'a>(stack: &str, name: &'a str) -> &'a str {
    name.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name)
}

/// Returns the copy's own volumes, each with the recorded volume of `source` that corresponds to it. A volume that is
/// not pinned has none, because each node has other data. The search ends once there are too many volumes.
pub(super) fn origins(snapshot: &Snapshot, stack: &str, source: &str) -> BTreeMap<VolumeName, Option<VolumeName>> {
    let originals = services(snapshot, source);
    let mut found: BTreeMap<VolumeName, Option<VolumeName>> = BTreeMap::new();
    for service in services(snapshot, stack) {
        for slot in slots(service) {
            let mounted = originals.iter().flat_map(|original| original.local_mounts(slot));
            let mounted: BTreeSet<VolumeName> = mounted.map(|mount| mount.name).collect();
            for own in service.local_mounts(slot).filter(|own| StackCopy::is_own_name(stack, own.name.as_str())) {
                let is_copied = !source.is_empty() && own.is_pinned_in(service);
                let from = original_name(stack, source, own.name.as_str(), &mounted);
                let origin = found.entry(own.name).or_insert(from.filter(|from| snapshot.volume(from).is_some()));
                if !is_copied {
                    *origin = None;
                }
                if found.len() > VOLUMES_MAX {
                    return found;
                }
            }
        }
    }
    found
}

/// Returns the name that the copy's volume `own` has in the stack `source`, whose services mount the volumes `mounted`.
/// As in a deployment, only the name decides, and not the service or the path.
fn original_name(stack: &str, source: &str, own: &str, mounted: &BTreeSet<VolumeName>) -> Option<VolumeName> {
    let short = short_name(stack, own);
    // A copy puts its prefix before a fixed name, which may contain the stack's name through a variable or a template.
    let substituted =
        short.match_indices(stack).map(|(at, _)| format!("{}{source}{}", &short[..at], &short[at + stack.len()..]));
    let names = [format!("{source}_{short}"), short.to_owned()].into_iter().chain(substituted);
    let names: Vec<VolumeName> = names.filter_map(|name| name.parse().ok()).collect();
    let unused = || names.iter().find(|name| StackCopy::is_own_name(source, name.as_str()));
    names.iter().find(|name| mounted.contains(*name)).or_else(unused).cloned()
}

/// Returns a note for each kept anonymous volume of the source that the copy `stack` lacks. It names only the copy's
/// services, because a limited user may not see the others.
pub fn uncopied_volume_notes(snapshot: &Snapshot, stack: &str) -> Vec<String> {
    let copy = snapshot.cluster().and_then(|cluster| cluster.stack_copies.get(stack));
    let Some(source) = copy.map(|copy| &copy.source).filter(|source| !source.is_empty()) else { return Vec::new() };
    let (originals, mut notes) = (services(snapshot, source), Vec::new());
    for service in services(snapshot, stack) {
        let name = service.spec.name.as_str();
        let original =
            originals.iter().find(|other| short_name(source, other.spec.name.as_str()) == short_name(stack, name));
        let paths = original.into_iter().flat_map(|original| original.kept_volumes()).map(|(path, _)| path);
        notes.extend(paths.filter(|path| service.spec.task.allows_anonymous_volume(path)).map(|path| {
            format!(
                "service {name} gets no data of stack {source} at {path}, because anonymous volumes are not copied: to \
                 include that data, move it to a named volume in stack {source}"
            )
        }));
    }
    notes
}

/// Returns the pinned volumes that are linked to `name` through the tasks of a stack, including `name` itself.
pub(super) fn linked(snapshot: &Snapshot, stack: &str, name: &VolumeName) -> BTreeSet<VolumeName> {
    let mut tasks: Vec<BTreeSet<VolumeName>> = Vec::new();
    for service in services(snapshot, stack) {
        for slot in slots(service) {
            let pinned = service.local_mounts(slot).filter(|mount| mount.is_pinned_in(service));
            tasks.push(pinned.map(|mount| mount.name).collect::<BTreeSet<_>>());
        }
    }
    let mut group = BTreeSet::from([name.clone()]);
    while let Some(at) = tasks.iter().position(|volumes| !volumes.is_disjoint(&group)) {
        group.extend(tasks.swap_remove(at));
    }
    group
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Mode, Mount, STACK_LABEL, Timestamp, Volume, testing};
    use store::{Store, Transaction};

    /// Returns a swarm in which `shop_db` mounts `original` at /data, and `pr_db` mounts `own` at `path`.
    fn state(original: &str, own: &str, path: &str) -> Snapshot {
        let (store, mut tx, mut cluster) = (Store::new(), Transaction::new(Timestamp(1)), testing::cluster());
        cluster.stack_copies.insert("pr".into(), StackCopy { source: "shop".into(), ..StackCopy::default() });
        tx.create(cluster);
        let anonymous = "f".repeat(64);
        for name in [original, "shop_unused", "foreign", anonymous.as_str()] {
            tx.create(Volume::new(name.parse().unwrap()));
        }
        for (stack, source, target) in [("shop", original, "/data"), ("pr", own, path)] {
            let mut service = testing::service(&format!("{stack}_db"));
            service.spec.mode = Mode::Replicated { replicas: 1 };
            service.spec.labels.insert(STACK_LABEL.into(), stack.into());
            let mount = Mount { source: source.into(), target: target.into(), ..Mount::default() };
            Arc::make_mut(&mut service.spec.task).container_mut().unwrap().mounts = vec![mount];
            if stack == "shop" {
                service.progress.data.kept_volumes.insert("/kept".into(), anonymous.parse().unwrap());
            }
            tx.create(service);
        }
        store.apply(1, &tx).unwrap();
        store.snapshot()
    }

    // Promise: copy-data
    #[test]
    fn volumes_are_matched_by_name_at_any_path() {
        for (original, own, expected) in [
            ("shop_rows", "pr_rows", Some("shop_rows")),
            ("shop_rows", "pr_shop_rows", Some("shop_rows")),
            ("orders", "pr_orders", Some("orders")),
            ("shop-products", "pr_pr-products", Some("shop-products")),
            ("rows-shop_db", "pr_rows-pr_db", Some("rows-shop_db")),
            ("shop_rows", "pr_unused", Some("shop_unused")),
            ("shop_rows", "pr_renamed", None),
            ("shop_rows", "pr_foreign", None),
        ] {
            for path in ["/data", "/moved"] {
                let (_, from) = origins(&state(original, own, path), "pr", "shop").pop_first().unwrap();
                assert_eq!(from.as_ref().map(|from| from.as_str()), expected, "{own} at {path}");
            }
        }
    }

    #[test]
    fn kept_anonymous_volume_is_reported() {
        let notes = |path: &str| uncopied_volume_notes(&state("shop_rows", "pr_rows", path), "pr").concat();
        assert!(notes("/data").starts_with("service pr_db gets no data of stack shop at /kept"));
        assert_eq!(notes("/kept"), "");
    }
}
