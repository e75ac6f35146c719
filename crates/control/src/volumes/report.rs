//! Warnings and explanations about volumes for `info`, deployments, plans and `service why`.

use super::record::blocking_manager;
use crate::orchestrator::eligibility::is_down;
use crate::planning::slot::Slots;
use crate::volume_location::{Evidence, PlacementTarget, VolumeLocator, host, observe, on_node_loss, pinned_volumes};
use model::{
    Availability, Concurrency, LocalMount, Mode, OnNodeLoss, Service, ServiceId, ServiceSpec, SlotId, Task,
    UpdateConfig, UpdateOrder, VolumeName,
};
use std::collections::BTreeSet;
use store::{Change, Object, ObjectId, Snapshot, Transaction};

/// The maximum number of lines of one kind in a response.
const LINES_MAX: usize = 10;
/// The maximum number of slots whose volumes are checked for warnings when a service changes.
const SLOTS_CHECKED_MAX: u64 = 1000;

/// Warnings about the swarm as a whole, for `info`.
pub fn swarm_warnings(snapshot: &Snapshot) -> Vec<String> {
    let mut warnings = Vec::new();
    if fails_over_by_default(snapshot, None) {
        warnings.push(format!(
            "WARNING: This swarm was created by an earlier release: when a node is down or drained, its tasks start on another \
             node without the data in their local volumes. {POLICY_REMEDY}, or set the policy to start-empty to keep this behavior."
        ));
    }
    if let Some(description) = blocking_manager(snapshot).and_then(|node| node.description.as_ref()) {
        warnings.push(format!(
            "WARNING: The locations of volumes are not recorded while manager {} runs an earlier release. Upgrade or demote it.",
            description.hostname
        ));
    }
    warnings
}

const POLICY_REMEDY: &str =
    "To wait for the node instead, run `swarmlite swarm update --policy volume-on-node-loss=wait`";

/// Returns true if tasks start on another node without their data only because the swarm was created before the volume
/// policy existed, and no label sets that policy.
fn fails_over_by_default(snapshot: &Snapshot, service: Option<&ServiceSpec>) -> bool {
    snapshot.cluster().is_some_and(|cluster| {
        cluster.spec.initial_on_node_loss == OnNodeLoss::StartEmpty
            && OnNodeLoss::from_labels(service, Some(cluster)).is_none()
    })
}

/// Warnings for a service that was just created or updated.
pub fn service_warnings(snapshot: &Snapshot, service: &Service) -> Vec<String> {
    let mut warnings = settings_warnings(snapshot, service);
    let (name, mut locator) = (&service.spec.name, VolumeLocator::new(snapshot));
    let slots = service.spec.replicas().unwrap_or_else(|| service.spec.mode.completions()).min(SLOTS_CHECKED_MAX);
    let placement = (1..=slots).filter_map(|slot| {
        let volumes = pinned_in_slot(service, slot);
        let decision = locator.decide(service, &service.spec.task, volumes);
        match decision.target {
            PlacementTarget::Blocked(reason) => {
                Some(format!("new tasks of service {name} will stay pending: {reason}"))
            }
            _ => decision.abandoned.first().map(|old| format!("service {name} will start without its data: {old}")),
        }
    });
    warnings.extend(placement.take(LINES_MAX));
    warnings.extend(scaling_warnings(snapshot, service));
    warnings
}

/// Warnings for a change between one replica and several, which pins or unpins the service's volumes.
fn scaling_warnings(snapshot: &Snapshot, service: &Service) -> Vec<String> {
    let (name, is_single) = (&service.spec.name, service.spec.mode.has_single_slot());
    let was_single = service.previous_spec.as_ref().map_or(is_single, |before| before.mode.has_single_slot());
    if was_single == is_single || service.spec.replicas() == Some(0) {
        return Vec::new();
    }
    let mut locator = VolumeLocator::new(snapshot);
    let warning = |mount: LocalMount| {
        let volume = locator.volume(&mount.name);
        let (id, own) = (&volume.id, volume.copy_of(name)?);
        if is_single {
            let unused = volume.copies.iter().rfind(|copy| copy.services.is_empty())?;
            return Some(format!(
                "service {name} keeps the copy of volume {id} on node {}; the data on node {} is no longer used",
                host(own),
                host(unused)
            ));
        }
        let node = snapshot.node(&own.node);
        (is_down(node) || node.is_some_and(|n| n.spec.availability == Availability::Drain)).then(|| {
            format!(
                "service {name} will start without its data: volume {id} is on node {}, which is unavailable, and several \
                 replicas do not wait for it",
                host(own)
            )
        })
    };
    service.local_mounts(1).filter(|mount| !mount.per_slot).filter_map(warning).take(LINES_MAX).collect()
}

/// Warnings for the tasks that `is_selected` accepts and that wait for the node of a volume.
pub(crate) fn pending_warnings(snapshot: &Snapshot, is_selected: impl Fn(&Task) -> bool) -> Vec<String> {
    let mut locator = VolumeLocator::new(snapshot);
    let lines = snapshot.unplaced_tasks().filter(|task| is_selected(task)).filter_map(|task| {
        match locator.decide_task(snapshot.service(&task.service_id)?, task).target {
            PlacementTarget::Blocked(reason) => {
                Some(format!("{}.{} stays pending: {reason}", task.service_name, task.slot))
            }
            PlacementTarget::Any | PlacementTarget::Node(_) => None,
        }
    });
    bounded(lines.collect(), "more tasks wait for the node of a volume")
}

/// Returns the volumes that would tie a new task in this slot to their node. `slot` counts from 1 in every mode, and is
/// adjusted for jobs, whose slots start at 0.
fn pinned_in_slot(service: &Service, slot: u64) -> impl Iterator<Item = VolumeName> {
    let mounts = service.local_mounts(slot - u64::from(service.spec.mode.is_job()));
    mounts.filter(|mount| mount.is_pinned_in(&service.spec.mode)).map(|mount| mount.name)
}

/// Warnings about settings that cause concurrent writers, diverging copies, or an unintended failover.
fn settings_warnings(snapshot: &Snapshot, service: &Service) -> Vec<String> {
    let (spec, name) = (&service.spec, &service.spec.name);
    let mounts: Vec<LocalMount> = service.local_mounts(1).collect();
    let writable = || mounts.iter().filter(|mount| !mount.read_only);
    let mut warnings = Vec::new();
    if let Some(LocalMount { name: volume, .. }) = writable().next() {
        let starts_first =
            |config: &Option<UpdateConfig>| config.as_ref().is_some_and(|c| c.order == UpdateOrder::StartFirst);
        for (operation, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
            if starts_first(config) && !spec.mode.is_job() {
                warnings.push(format!(
                    "service {name} has the {operation} order start-first, so its old and new tasks write to volume {volume} \
                     concurrently, which can corrupt a database; use stop-first unless the application supports this"
                ));
            }
        }
        if spec.cron.as_ref().is_some_and(|cron| cron.concurrency == Concurrency::Allow) {
            warnings.push(format!(
                "runs of job {name} can overlap and write to volume {volume} concurrently; set swarmlite.cron.concurrency to \
                 forbid unless the application supports this"
            ));
        }
    }
    // Sharing warnings also apply to ordinary setups, so they are reported only for the change that introduces the
    // mount.
    let had_mount = |volume: &VolumeName| {
        let before = service.previous_spec.clone().map(|spec| Service { spec, ..service.clone() });
        before.is_some_and(|before| {
            before.spec.mode.has_single_slot() == spec.mode.has_single_slot()
                && before.local_mounts(1).any(|mount| mount.name == *volume && !mount.read_only)
        })
    };
    let introduced = writable().take(LINES_MAX).filter(|mount| !had_mount(&mount.name));
    warnings.extend(introduced.filter_map(|mount| sharing_warning(snapshot, service, mount)));
    if let Some(mount) = mounts.iter().find(|mount| mount.is_pinned_in(&spec.mode))
        && fails_over_by_default(snapshot, Some(spec))
    {
        warnings.push(format!(
            "if the node of volume {} is down or drained, service {name} starts on another node without its data, because this \
             swarm was created by an earlier release. {POLICY_REMEDY}, or give the service the label {}=wait",
            mount.name,
            OnNodeLoss::LABEL
        ));
    }
    warnings
}

/// A warning if other tasks write to a volume of the same name.
fn sharing_warning(snapshot: &Snapshot, service: &Service, mount: &LocalMount) -> Option<String> {
    let (name, volume, mode) = (&service.spec.name, &mount.name, &service.spec.mode);
    if !mount.is_pinned_in(mode) {
        return matches!(mode, Mode::Replicated { .. }).then(|| {
            format!(
                "the replicas of service {name} use one volume name, {volume}: each node has a separate copy, replicas on the same \
                 node write to it concurrently, and a replica that moves leaves its data behind; add {{{{.Task.Slot}}}} to the \
                 name to give each replica a volume that it stays with"
            )
        });
    }
    let writes = |other: &Service| other.local_mounts(1).any(|m| m.name == *volume && !m.read_only);
    let id = ObjectId::from(volume);
    let mut others = snapshot.services_referencing(&id).filter(|other| other.id != service.id);
    let other = others.find(|other| other.spec.replicas() != Some(0) && writes(other))?;
    Some(format!(
        "services {name} and {} both mount volume {volume} read-write and can write to it concurrently; mount it read-only in one \
         of them unless the applications support this",
        other.spec.name
    ))
}

/// Lines for `service why`: the location of the service's volumes, and other copies of them.
pub(crate) fn describe(snapshot: &Snapshot, service: &Service, slots: &Slots) -> Vec<String> {
    let name = &service.spec.name;
    let on_loss = match on_node_loss(snapshot, service) {
        OnNodeLoss::Wait => "waits for it",
        OnNodeLoss::StartEmpty => "starts on another node without the data",
    };
    let numbers = slots.keys().filter_map(|key| if let SlotId::Number(n) = key.slot { Some(n) } else { None });
    let mounts = [1].into_iter().chain(numbers.take(LINES_MAX)).flat_map(|slot| service.local_mounts(slot));
    let volumes: BTreeSet<VolumeName> = mounts.filter(|m| m.is_pinned_in(&service.spec.mode)).map(|m| m.name).collect();
    let mut lines = Vec::new();
    for volume in volumes.iter().take(LINES_MAX).map(|volume| observe(snapshot, volume, Evidence::Started)) {
        let Some(own) = volume.copy_of(name) else { continue };
        let id = &volume.id;
        lines
            .push(format!("volume {id} is on node {}; if that node is down or drained, the task {on_loss}", host(own)));
        for copy in volume.copies.iter().filter(|copy| copy.node != own.node).take(LINES_MAX) {
            lines.push(match copy.services.first() {
                None => format!("node {} has an older copy of volume {id}, which is no longer used", host(copy)),
                Some(other) => format!("node {} has a separate copy of volume {id}, of service {other}", host(copy)),
            });
        }
    }
    lines
}

/// Returns a dry run's notes and warnings about volumes. `base` is the state before the change, `changed` the state
/// right after it, and `end` the final state.
pub(crate) fn dry_run_notes<'a>(
    [base, changed, end]: [&Snapshot; 3],
    transactions: &[Transaction],
    affected: impl Iterator<Item = &'a ServiceId>,
) -> (Vec<String>, Vec<String>) {
    let (mut kept, mut abandoned) = (BTreeSet::new(), BTreeSet::new());
    let mut locator = VolumeLocator::new(base);
    for service in affected.filter_map(|id| end.service(id)) {
        let name = &service.spec.name;
        let is_new = |task: &Task| base.task(&task.id).is_none_or(|before| before.node_id.is_none());
        for task in end.tasks_of_service(&service.id).filter(|task| task.is_active() || is_new(task)) {
            let Some(node) = &task.node_id else { continue };
            for volume in pinned_volumes(task, &service.spec.mode) {
                let Some(old) = locator.locate(name, &task.spec, volume) else { continue };
                if old.copy.node == *node {
                    kept.insert(format!("{name}.{} stays with its data: {old}", task.slot));
                } else {
                    abandoned.insert(format!("{name}.{} would start without its data: {old}", task.slot));
                }
            }
        }
    }
    let mut warnings = bounded(abandoned, "more tasks would start without their data");
    for change in transactions.iter().flat_map(|transaction| &transaction.changes) {
        // A rebalance changes the service too, but not its settings.
        if let Change::Put(Object::Service(service)) = change
            && base.service(&service.id).is_none_or(|before| before.spec != service.spec)
        {
            warnings.extend(settings_warnings(changed, service));
        }
    }
    (bounded(kept, "more volumes keep their tasks in place"), warnings)
}

/// Returns the first lines, followed by the number of omitted ones.
fn bounded(lines: BTreeSet<String>, rest: &str) -> Vec<String> {
    let omitted = lines.len().checked_sub(LINES_MAX).filter(|count| *count > 0);
    lines.into_iter().take(LINES_MAX).chain(omitted.map(|count| format!("{count} {rest}"))).collect()
}
