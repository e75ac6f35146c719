//! Warnings and explanations about volumes for `swarmlite info`, deployments and dry runs.
//!
//! A volume is pinned if it ties its task to the node that has the data. The volume policy ([`OnNodeLoss`]) decides
//! what happens when that node is lost.

use super::drain::{current_on, stays_behind};
use crate::backup_settings::{REPOSITORY_REMEDY, SCHEDULE_LABEL, ServiceBackup, SwarmBackup, schedule_of};
use crate::eligibility::is_down;
use crate::volume_location::{
    PlacementTarget, VolumeLocator, bound_paths, follows_project, host, is_same_stack, node_name, on_node_loss,
    pinned_volumes,
};
use model::{
    Availability, Concurrency, LocalMount, Mode, Mount, NodeId, OnNodeLoss, OperationOutcome, Service, ServiceId,
    ServiceSpec, Task, Timestamp, UpdateConfig, UpdateOrder, VolumeName,
};
use std::collections::BTreeSet;
use store::{Change, Object, ObjectId, Snapshot, Transaction};

/// The maximum number of lines of one kind in a response.
const LINES_MAX: usize = 10;
/// The maximum number of slots whose volumes are checked for warnings when a service changes.
pub(super) const SLOTS_CHECKED_MAX: u64 = 1000;

/// The reason why automatic restores do not suit the backup method `command`, and the remedy.
pub const UNLOADED_DUMP: &str = "a restore does not load the command's dump, and starts the task on files that may have \
    been copied while in use and can be corrupt; use the backup method freeze or stop, or the node-loss policy wait";

/// Warnings about the swarm as a whole, for `info`.
pub fn swarm_warnings(snapshot: &Snapshot) -> Vec<String> {
    let mut warnings = Vec::new();
    if fails_over_by_default(snapshot, None) {
        warnings.push(format!(
            "WARNING: This swarm was created by an earlier release: when a node is down or drained, its tasks start on another \
             node without the data in their local volumes. {POLICY_REMEDY}, or set the policy to start-empty to keep this behavior."
        ));
    }
    warnings
}

const POLICY_REMEDY: &str =
    "To wait for the node instead, run `swarmlite swarm update --policy volume-on-node-loss=wait`";

/// Returns true if no label sets the volume policy and the swarm was created before that policy existed. If such a
/// swarm loses a node, the node's tasks start on other nodes without their data.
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
            // The volume will move off its drained node, so the task will not stay pending. It starts either on the
            // drained node before the move, or on the new node afterward.
            PlacementTarget::Blocked(_) if can_leave_drained_node(snapshot, service, slot) => None,
            PlacementTarget::Blocked(reason) => Some(format!("new tasks of service {name} cannot start yet: {reason}")),
            _ => decision.abandoned.first().map(|old| {
                format!(
                    "service {name} will start without its data: {old}, where the task cannot run now, and the \
                     service's node-loss policy is start-empty"
                )
            }),
        }
    });
    warnings.extend(placement.take(LINES_MAX));
    warnings.extend(scaling_warnings(snapshot, service));
    warnings
}

/// Returns true if the slot's volumes are on a drained node and will be moved away from it.
fn can_leave_drained_node(snapshot: &Snapshot, service: &Service, slot: u64) -> bool {
    pinned_in_slot(service, slot).any(|name| {
        let copy = snapshot.volume(&name).and_then(|volume| volume.copy_of(&service.spec.name));
        copy.and_then(|copy| snapshot.node(&copy.node)).is_some_and(|node| {
            node.spec.availability == Availability::Drain
                && stays_behind(snapshot, &node.id, &name, service.meta.updated_at).is_none()
        })
    })
}

/// Warnings for scaling that pins or unpins volumes. Scaling from one replica to several unpins the service's volumes,
/// and scaling back to one pins them again.
fn scaling_warnings(snapshot: &Snapshot, service: &Service) -> Vec<String> {
    let (name, is_single) = (&service.spec.name, service.spec.mode.has_single_slot());
    let was_single = service.previous_spec.as_ref().map_or(is_single, |before| before.mode.has_single_slot());
    if was_single == is_single || service.spec.replicas() == Some(0) {
        return Vec::new();
    }
    if service.pins_replicas() {
        // Replicas are expected to share a directory such as `./uploads`, whereas a named volume often has a database.
        let is_named =
            |mount: &&Mount| !mount.volume_labels.contains_key(labels::RELATIVE_MOUNT) && !mount.source.contains("{{");
        let shared = service
            .spec
            .task
            .mounts()
            .iter()
            .filter(|m| was_single && m.is_local_volume() && !m.read_only)
            .find(is_named);
        return Vec::from_iter(shared.map(|Mount { source, .. }| {
        format!(
            "the replicas of service {name} write to volume {source} concurrently, which can corrupt a database; run \
                 one replica unless the application supports this"
        )
    }));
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
                "service {name} will start without its data: volume {id} is on node {}, which is unavailable; \
                 a service waits for that node only if it has one replica, or one volume per replica",
                host(own)
            )
        })
    };
    service.local_mounts(1).filter(|mount| !mount.per_slot).filter_map(warning).take(LINES_MAX).collect()
}

/// Warnings for pending tasks that wait for a volume's node. `is_selected` filters the tasks.
pub fn pending_warnings(snapshot: &Snapshot, is_selected: impl Fn(&Task) -> bool) -> Vec<String> {
    let mut locator = VolumeLocator::new(snapshot);
    let lines = snapshot.unplaced_tasks().filter(|task| is_selected(task)).filter_map(|task| {
        match locator.decide_task(snapshot.service(&task.service_id)?, task).target {
            PlacementTarget::Blocked(reason) => {
                Some(format!("{}.{} stays pending: {reason}", task.service_name, task.slot))
            }
            PlacementTarget::Any | PlacementTarget::Node(_) => None,
        }
    });
    bounded(
        lines.collect::<BTreeSet<_>>(),
        "task stays pending because of a volume",
        "tasks stay pending because of a volume",
    )
}

/// Returns the volumes that would tie a new task in this slot to their node. Callers always count `slot` from 1. A
/// job's slots start at 0, so this function subtracts 1 for jobs.
fn pinned_in_slot(service: &Service, slot: u64) -> impl Iterator<Item = VolumeName> {
    let mounts = service.local_mounts(slot - u64::from(service.spec.mode.is_job()));
    mounts.filter(|mount| mount.is_pinned_in(service)).map(|mount| mount.name)
}

/// Warnings about settings that cause concurrent writers, diverging copies, or an unintended failover.
fn settings_warnings(snapshot: &Snapshot, service: &Service) -> Vec<String> {
    let (spec, name) = (&service.spec, &service.spec.name);
    let mounts: Vec<LocalMount> = service.local_mounts(1).collect();
    let writable = || mounts.iter().filter(|mount| !mount.read_only);
    let mut warnings = Vec::new();
    let starts_first =
        |config: &Option<UpdateConfig>| config.as_ref().is_some_and(|c| c.order == UpdateOrder::StartFirst);
    let stops_first = OnNodeLoss::is_explicit_wait(spec);
    if stops_first && (starts_first(&spec.update) || starts_first(&spec.rollback)) {
        warnings.push(format!(
            "the order start-first of service {name} has no effect, because with {}=wait each task stops before its \
             replacement starts; remove one of the two settings",
            OnNodeLoss::LABEL
        ));
    }
    if let Some(LocalMount { name: volume, .. }) = writable().next() {
        let orders = |spec: &ServiceSpec| (starts_first(&spec.update), starts_first(&spec.rollback));
        // A web server with uploads needs that order, and a user who has been told once has chosen it.
        let is_news = !spec.has_routes()
            && service.previous_spec.as_ref().is_none_or(|old| orders(old) != orders(spec) || !old.task.writes_data());
        for (operation, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
            if is_news && starts_first(config) && !stops_first && !spec.mode.is_job() {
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
    // Many ordinary setups share volumes, so warn about sharing only for the change that introduces the mount.
    let had_mount = |new: &LocalMount| {
        let before = service.previous_spec.clone().map(|spec| Service { spec, ..service.clone() });
        before.is_some_and(|before| {
            before.spec.mode.has_single_slot() == spec.mode.has_single_slot()
                && before.local_mounts(1).any(|mount| mount.name == new.name && (new.read_only || !mount.read_only))
        })
    };
    let introduced = writable().take(LINES_MAX).filter(|mount| !had_mount(mount));
    warnings.extend(introduced.filter_map(|mount| sharing_warning(snapshot, service, mount)));
    let introduced = mounts.iter().take(LINES_MAX).filter(|mount| !had_mount(mount));
    warnings.extend(introduced.filter_map(|mount| mixed_use_warning(snapshot, service, mount)));
    if let Some(mount) = mounts.iter().find(|mount| mount.is_pinned_in(service))
        && fails_over_by_default(snapshot, Some(spec))
    {
        warnings.push(format!(
            "if the node of volume {} is down or drained, service {name} starts on another node without its data, because this \
             swarm was created by an earlier release. {POLICY_REMEDY}, or give the service the label {}=wait",
            mount.name,
            OnNodeLoss::LABEL
        ));
    }
    let unpinned = mounts.iter().filter(|mount| !mount.is_pinned_in(service) && spec.replicas() != Some(0));
    warnings.extend(unpinned.take(LINES_MAX).filter_map(|mount| {
        let stale = snapshot.volume(&mount.name)?.copies.iter().rfind(|copy| copy.services.is_empty())?;
        if stale.is_foreign() {
            return Some(format!(
                "a task of service {name} that runs on node {} uses the original data of volume {}, which the swarm \
                 did not create, because the service is global or has several replicas; exclude that node",
                host(stale),
                mount.name
            ));
        }
        Some(format!(
            "a task of service {name} that runs on node {} starts with the old data in that node's stale copy of volume {}, \
             because the service is global or has several replicas; exclude that node, or delete the copy first",
            host(stale),
            mount.name
        ))
    }));
    warnings.extend(backup_warnings(snapshot, service));
    warnings.extend(dump_warning(snapshot, service));
    warnings.extend(socket_warning(snapshot, service));
    warnings
}

/// A warning if a volume with a backup command is restored automatically. A new service cannot have both labels, but
/// the policy can be the swarm's, and the command can be that of another service.
fn dump_warning(snapshot: &Snapshot, service: &Service) -> Option<String> {
    let restores = |user: &Service| on_node_loss(snapshot, user) == OnNodeLoss::Restore;
    let has_command = |user: &Service| ServiceBackup::of(&user.spec).is_some_and(|backup| backup.command.is_some());
    let mut pinned = service.local_mounts(1).filter(|mount| restores(service) && mount.is_pinned_in(service));
    let mount = pinned.find(|mount| {
        let id = ObjectId::from(&mount.name);
        let users = || snapshot.services_referencing(&id).map(AsRef::as_ref).chain([service]);
        users().all(restores) && users().any(has_command)
    })?;
    Some(format!(
        "volume {} has a backup command and is restored automatically if its node is lost, but {UNLOADED_DUMP}",
        mount.name
    ))
}

/// A warning if a service that newly mounts the Docker socket may not see all containers of its stack there.
fn socket_warning(snapshot: &Snapshot, service: &Service) -> Option<String> {
    let has_socket = |spec: &ServiceSpec| spec.task.mounts().iter().any(model::Mount::is_docker_socket);
    let (spec, name) = (&service.spec, &service.spec.name);
    // A file with constraints was written for a swarm.
    let is_placed = spec.mode.is_global() || spec.task.placement.as_ref().is_some_and(|p| !p.constraints.is_empty());
    if !has_socket(spec)
        || is_placed
        || service.previous_spec.as_ref().is_some_and(has_socket)
        || snapshot.nodes().len() < 2
    {
        return None;
    }
    spec.labels.get(model::STACK_LABEL)?;
    let mut others = snapshot.services().filter(|other| other.id != service.id && is_same_stack(service, other));
    let other = &others.find(|other| !follows_project(other) || !follows_project(service))?.spec.name;
    Some(format!(
        "the Docker socket of service {name} lists only the containers of its own node, and {other} may run on another; \
         constrain both to one node, or run single replicas with `swarmlite deploy`, which keeps them together"
    ))
}

/// A warning if other tasks write to a volume of the same name.
fn sharing_warning(snapshot: &Snapshot, service: &Service, mount: &LocalMount) -> Option<String> {
    let (name, volume, mode) = (&service.spec.name, &mount.name, &service.spec.mode);
    if !mount.is_pinned_in(service) {
        // A Compose service has separate copies only if its file asks for them, or it had them before.
        return (matches!(mode, Mode::Replicated { .. }) && !service.progress.data.is_compose).then(|| {
            format!(
                "the replicas of service {name} use one volume name, {volume}: each node has a separate copy, replicas on the same \
                 node write to it concurrently, and a replica that moves leaves its data behind; add {{{{.Task.Slot}}}} to the \
                 name to give each replica its own volume and keep it on that volume's node"
            )
        });
    }
    let writes = |other: &Service| other.local_mounts(1).any(|m| m.name == *volume && !m.read_only);
    let id = ObjectId::from(volume);
    let mut others = snapshot.services_referencing(&id).filter(|other| other.id != service.id);
    let is_intended = |other: &Service| {
        let is_one_project = service.progress.data.is_compose && is_same_stack(service, other);
        is_one_project || service.is_pre_start_step() || other.is_pre_start_step()
    };
    let other = others.find(|other| other.spec.replicas() != Some(0) && writes(other) && !is_intended(other))?;
    Some(format!(
        "services {name} and {} both mount volume {volume} read-write and can write to it concurrently; mount it read-only in one \
         of them unless the applications support this",
        other.spec.name
    ))
}

/// A warning if the volume pins one service, and another mounts it on whichever nodes it runs.
fn mixed_use_warning(snapshot: &Snapshot, service: &Service, mount: &LocalMount) -> Option<String> {
    let (volume, is_pinned) = (&mount.name, mount.is_pinned_in(service));
    let id = ObjectId::from(volume);
    let node_of = |user: &Service| Some(&snapshot.volume(volume)?.copy_of(&user.spec.name)?.node);
    let other = snapshot.services_referencing(&id).filter(|other| other.id != service.id).find(|other| {
        other.local_mounts(1).any(|m| m.name == *volume && m.is_pinned_in(other) != is_pinned)
            && node_of(service).zip(node_of(other)).is_none_or(|(one, two)| one == two)
    })?;
    let (pinned, spread) = if is_pinned { (service, other.as_ref()) } else { (other.as_ref(), service) };
    let in_copy = if is_same_stack(pinned, spread) { ", and starts empty in a stack copy" } else { "" };
    Some(format!(
        "volume {volume} of service {} cannot be moved or fail over{in_copy}, because service {} also mounts it and is \
         global or has several replicas; remove that mount, or run that service as a single replica",
        pinned.spec.name, spread.spec.name
    ))
}

/// Warnings about backup settings that have no effect, or that cannot protect the data.
fn backup_warnings(snapshot: &Snapshot, service: &Service) -> Option<String> {
    let (spec, name) = (&service.spec, &service.spec.name);
    let has_label = |spec: &ServiceSpec| ServiceBackup::requested_schedule(spec).is_some();
    let has_schedule = |service: &Service| has_label(&service.spec) || schedule_of(snapshot, service).is_some();
    let is_pinned = service.local_mounts(1).any(|mount| mount.is_pinned_in(service));
    // The swarm's default policy concerns only services with pinned volumes.
    let restores =
        on_node_loss(snapshot, service) == OnNodeLoss::Restore && (is_pinned || OnNodeLoss::is_requested(spec));
    // A volume is backed up if any of its services has a schedule.
    let is_scheduled = |mount: LocalMount| {
        let id = ObjectId::from(mount.name);
        snapshot.services_referencing(&id).any(|other| has_schedule(other))
    };
    // The volumes of an image are known only once a task has started.
    let may_declare_volumes = || {
        service.progress.data.is_compose
            && spec.mode.has_single_slot()
            && spec.task.data_binds().next().is_none()
            && !snapshot.tasks_of_service(&service.id).any(|task| task.has_started())
    };
    let has_host_paths = service.progress.data.is_compose && spec.task.data_binds().next().is_some();
    let was_scheduled = service.previous_spec.as_ref().is_some_and(has_label);
    if ServiceBackup::is_opted_out(spec) && !restores {
        None
    } else if was_scheduled && is_pinned && !has_schedule(service) && !service.local_mounts(1).all(is_scheduled) {
        Some(format!(
            "WARNING: the volumes of service {name} are no longer backed up, because the service label \
             {SCHEDULE_LABEL} was removed; set it again to resume the backups"
        ))
    } else if !ServiceBackup::is_requested(spec) && !restores || !is_pinned && (may_declare_volumes() || has_host_paths)
    {
        None
    } else if !is_pinned {
        Some(format!(
            "service {name} has backup or restore settings, but no volume that they apply to; mount a named local volume, \
             and use one replica or add {{{{.Task.Slot}}}} to the volume's name"
        ))
    } else if SwarmBackup::of(snapshot).is_none() {
        Some(format!(
            "the volumes of service {name} cannot be backed up or restored, because the swarm has no backup repository; \
             {REPOSITORY_REMEDY}"
        ))
    } else if !has_schedule(service) && !service.local_mounts(1).all(is_scheduled) {
        Some(format!(
            "service {name} has no backup schedule, so its volumes are backed up only by `swarmlite volume backup`; to back \
             them up regularly, set the service label {SCHEDULE_LABEL}"
        ))
    } else {
        None
    }
}

/// Returns a dry run's warnings about volumes left behind on newly drained nodes. `base` is the state before the
/// change, and `end` the final state.
pub fn drain_warnings(base: &Snapshot, end: &Snapshot, now: Timestamp) -> Vec<String> {
    let is_drained = |state: &Snapshot, id| state.node(id).is_some_and(|n| n.spec.availability == Availability::Drain);
    let drained = end.nodes().filter(|node| is_drained(end, &node.id) && !is_drained(base, &node.id));
    let lines = drained.flat_map(|node| {
        let services = base
            .tasks_on_node(&node.id)
            .filter(|task| task.is_active())
            .filter_map(|task| end.service(&task.service_id));
        let waiting = services.filter_map(move |service| {
            let (name, path) = (&service.spec.name, bound_paths(end, service).pop()?);
            Some(format!(
                "service {name} stops and waits for the drained node {}, which has its data in {path}",
                node_name(end, &node.id)
            ))
        });
        current_on(end, &node.id).filter_map(move |volume| stays_behind(end, &node.id, &volume.id, now)).chain(waiting)
    });
    bounded(lines.collect::<BTreeSet<_>>(), "volume stays on a drained node", "volumes stay on a drained node")
}

/// Returns true if a move to the node succeeded between the states `base` and `end`.
fn was_moved_to([base, end]: [&Snapshot; 2], volume: &VolumeName, node: &NodeId) -> bool {
    end.operations_of(volume).any(|operation| {
        operation.target.as_ref() == Some(node)
            && operation.outcome == Some(OperationOutcome::Succeeded)
            && base.volume_operation(&operation.id).is_none_or(|before| before.is_in_progress())
    })
}

/// Returns a dry run's notes and warnings about volumes. `base` is the state before the change, `changed` the state
/// right after it, and `end` the final state.
pub fn dry_run_notes<'a>(
    [base, changed, end]: [&Snapshot; 3],
    transactions: &[Transaction],
    affected: impl Iterator<Item = &'a ServiceId>,
) -> (Vec<String>, Vec<String>) {
    let (mut kept, mut moved, mut abandoned) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut locator = VolumeLocator::new(base);
    for service in affected.filter_map(|id| end.service(id)) {
        let name = &service.spec.name;
        let is_new = |task: &Task| base.task(&task.id).is_none_or(|before| before.node_id.is_none());
        for task in end.tasks_of_service(&service.id).filter(|task| task.is_active() || is_new(task)) {
            let Some(node) = &task.node_id else { continue };
            for volume in pinned_volumes(task, service) {
                let Some(old) = locator.locate(name, &task.spec, volume) else { continue };
                if old.copy.node == *node {
                    kept.insert(format!("{name}.{} stays with its data: {old}", task.slot));
                } else if was_moved_to([base, end], &old.volume, node) {
                    moved.insert(format!(
                        "{name}.{} moves with its data: {old} and is copied to node {}; the predicted times exclude the copy",
                        task.slot,
                        node_name(end, node)
                    ));
                } else {
                    abandoned.insert(format!("{name}.{} would start without its data: {old}", task.slot));
                }
            }
        }
    }
    let mut warnings = bounded(abandoned, "task would start without its data", "tasks would start without their data");
    let stored = transactions.iter().flat_map(|transaction| &transaction.changes).filter_map(|change| match change {
        Change::Put(Object::Service(service)) => Some(&service.id),
        _ => None,
    });
    // A deployment stores a service in several steps. Its own warnings are about the result, so these must be too.
    for service in stored.collect::<BTreeSet<_>>().into_iter().filter_map(|id| changed.service(id)) {
        // A rebalance changes the service too, but not its settings.
        if base.service(&service.id).is_none_or(|before| before.spec != service.spec) {
            warnings.extend(settings_warnings(changed, service));
        }
    }
    let mut notes = bounded(kept, "task stays with its data", "tasks stay with their data");
    notes.extend(bounded(moved, "task moves with its data", "tasks move with their data"));
    (notes, warnings)
}

/// Returns the first lines, followed by the number of omitted ones.
pub(super) fn bounded(lines: BTreeSet<String>, singular: &str, plural: &str) -> Vec<String> {
    let omitted = lines.len().checked_sub(LINES_MAX).filter(|count| *count > 0);
    let rest = omitted.map(|count| format!("{count} more {}", if count == 1 { singular } else { plural }));
    lines.into_iter().take(LINES_MAX).chain(rest).collect()
}
