//! Finds the volumes and services that a volume operation has to handle together.
//!
//! A task needs all of its local volumes on one node, and several services can mount the same volume. A [`Group`]
//! collects everything that is linked in this way.
//!
//! A volume can have a copy on several nodes. A copy is current if it holds a service's latest data, and stale
//! otherwise. A task is pinned if it must run on the node that has its current copy.

use super::error::OperationError;
use crate::eligibility::is_down;
use crate::volume_location::path_writers;
use crate::volume_location::{Evidence, host, node_name, observe};
use model::{Mode, NodeId, Service, Task, TemplateValue, Volume, VolumeCopy, VolumeName, VolumeOperation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

/// The maximum number of volumes in one operation.
const VOLUMES_MAX: usize = 32;

/// The volumes on one node that are linked through the services that mount them.
#[derive(Default)]
pub struct Group<'a> {
    /// The names of the volumes.
    pub volumes: BTreeSet<VolumeName>,
    /// The existing services that use these volumes on that node, ordered by name.
    pub services: Vec<&'a Arc<Service>>,
    /// Set if a service mounts one of the volumes but its tasks are not pinned to that volume's node. Holds the service
    /// and the volume's name.
    unpinned: Option<(&'a Arc<Service>, VolumeName)>,
}

/// A service that mounts a volume, and the task slot that has the mount.
pub struct User<'a> {
    /// The service.
    pub service: &'a Arc<Service>,
    /// The slot that mounts the volume.
    pub slot: u64,
}

impl<'a> Group<'a> {
    /// Returns the group of the volume's copy on `source`. Without a source, the group has only that volume.
    pub fn of(snapshot: &'a Snapshot, name: &VolumeName, source: Option<&NodeId>) -> Result<Group<'a>, OperationError> {
        Group::with_new_volumes(snapshot, name, source, |_| false)
    }

    /// Like [`Group::of`], but also includes the linked volumes that have no current copy and satisfy `is_wanted`.
    pub fn with_new_volumes(
        snapshot: &'a Snapshot,
        name: &VolumeName,
        source: Option<&NodeId>,
        is_wanted: impl Fn(&VolumeName) -> bool,
    ) -> Result<Group<'a>, OperationError> {
        let mut group = Group::default();
        let mut services = BTreeMap::new();
        let mut seen = BTreeSet::from([name.clone()]);
        let mut pending = vec![locate(snapshot, name)];
        while let Some(volume) = pending.pop() {
            for User { service, slot } in users(snapshot, &volume, source) {
                services.insert(&service.spec.name, service);
                for mount in service.local_mounts(slot) {
                    if !mount.is_pinned_in(service) {
                        if mount.name == volume.id {
                            group.unpinned = Some((service, mount.name));
                        }
                    } else if seen.insert(mount.name.clone()) {
                        let linked = locate(snapshot, &mount.name);
                        let is_new = current_copies(&linked).next().is_none() && is_wanted(&linked.id);
                        if is_new || current_copies(&linked).any(|copy| Some(&copy.node) == source) {
                            pending.push(linked);
                        }
                    }
                }
            }
            group.volumes.insert(volume.id);
            if group.volumes.len() > VOLUMES_MAX {
                return Err(OperationError::Invalid(format!(
                    "the operation on volume {name} exceeds the limit of {VOLUMES_MAX} volumes, because it must \
                     include all volumes that are mounted by the same tasks; remove some of the mounts"
                )));
            }
        }
        group.services = services.into_values().collect();
        Ok(group)
    }

    /// Recomputes the group of an operation. The result reflects changes to services since the operation started.
    ///
    /// # Errors
    /// Fails if too many volumes are linked.
    pub fn of_operation(snapshot: &'a Snapshot, operation: &VolumeOperation) -> Result<Group<'a>, OperationError> {
        let mut all = Group::default();
        for name in operation.volumes.keys() {
            if name.host_path().is_some() {
                all.volumes.insert(name.clone());
                all.services.extend(path_writers(snapshot, name).into_iter().map(|(service, _)| service));
            } else if !all.volumes.contains(name) {
                let is_included = |linked: &VolumeName| operation.volumes.contains_key(linked);
                all.absorb(Group::with_new_volumes(snapshot, name, operation.source.as_ref(), is_included)?);
            }
        }
        let mut seen = BTreeSet::new();
        all.services.retain(|service| seen.insert(&service.id));
        Ok(all)
    }

    /// Adds the volumes and the services of another group.
    pub fn absorb(&mut self, other: Group<'a>) {
        self.volumes.extend(other.volumes);
        self.services.extend(other.services);
        self.unpinned = self.unpinned.take().or(other.unpinned);
    }

    /// Like [`Group::require_pinned`], for a restore. It also allows a restore that takes the data away from no task:
    /// one in place, or one of a lost copy. Whatever can be backed up can therefore be restored.
    pub fn require_restorable(
        &self,
        snapshot: &Snapshot,
        source: Option<&NodeId>,
        target: &NodeId,
    ) -> Result<(), OperationError> {
        let leaves_no_task = source.is_some_and(|source| source == target || is_down(snapshot.node(source)));
        if leaves_no_task { Ok(()) } else { self.require_pinned() }
    }

    /// Fails if a service mounts one of the volumes but its tasks are not pinned to that volume's node.
    pub fn require_pinned(&self) -> Result<(), OperationError> {
        let Some((service, volume)) = &self.unpinned else { return Ok(()) };
        let (cause, remedy) = if service.spec.mode.is_global() {
            ("is global", "remove the mount or the service first")
        } else {
            ("has several replicas", "scale the service to 1, or put {{.Task.Slot}} in the volume's name")
        };
        Err(OperationError::Invalid(format!(
            "volume {volume} has no single location: service {} mounts it and {cause}, so each node has separate \
             data; {remedy}",
            service.spec.name
        )))
    }
}

/// Returns the volume's record as the scheduler sees it. Once a task that mounts the volume is assigned to a node, that
/// node counts as having a copy, even if the task has not started.
pub fn locate(snapshot: &Snapshot, name: &VolumeName) -> Volume {
    observe(snapshot, name, Evidence::Assigned)
}

/// Returns the copies that are not stale.
pub fn current_copies(volume: &Volume) -> impl Iterator<Item = &VolumeCopy> {
    volume.copies.iter().filter(|copy| !copy.services.is_empty())
}

/// Returns the current copies that existing services use.
pub fn used_copies<'v>(snapshot: &Snapshot, volume: &'v Volume) -> Vec<&'v VolumeCopy> {
    let is_used = |copy: &&VolumeCopy| {
        let mut services = copy.services.iter().filter_map(|name| snapshot.service_named(name));
        services.any(|service| slot_of(snapshot, service, &volume.id).is_some())
    };
    volume.copies.iter().filter(is_used).collect()
}

/// Returns the existing services that use the copy on `node`, and those that mount the volume but have no copy yet.
pub fn users<'a>(snapshot: &'a Snapshot, volume: &Volume, node: Option<&NodeId>) -> Vec<User<'a>> {
    let recorded = volume.copies.iter().flat_map(|copy| &copy.services).filter_map(|name| snapshot.service_named(name));
    let id = (&volume.id).into();
    // The store's index has only the volumes of each service's first slot.
    let has_more_volumes =
        |service: &&Arc<Service>| service.spec.replicas() > Some(1) && service.local_mounts(1).any(|m| m.per_slot);
    let unindexed = current_copies(volume).next().is_none().then(|| snapshot.services().filter(has_more_volumes));
    let candidates = recorded.chain(snapshot.services_referencing(&id)).chain(unindexed.into_iter().flatten());
    let services: BTreeMap<_, _> = candidates.map(|service| (&service.spec.name, service)).collect();
    let user = |service: &'a Arc<Service>| Some(User { service, slot: slot_of(snapshot, service, &volume.id)? });
    let is_here = |service: &&Arc<Service>| volume.copy_of(&service.spec.name).is_none_or(|c| Some(&c.node) == node);
    services.into_values().filter(is_here).filter_map(user).collect()
}

/// Returns the labels that a task would give the volume if it created the volume on the operation's target. A template
/// that refers to the task's ID or name, or to the node's platform, gets empty text for that value.
pub fn mount_labels(snapshot: &Snapshot, operation: &VolumeOperation, name: &VolumeName) -> BTreeMap<String, String> {
    let target = operation.target.as_ref();
    let labels_of = |User { service, slot }: User<'_>| {
        let container = service.spec.task.container()?;
        let expanded = container.expanded(|value| {
            Ok(match (value, target) {
                (TemplateValue::ServiceId, _) => service.id.to_string(),
                (TemplateValue::ServiceName, _) => service.spec.name.to_string(),
                (TemplateValue::ServiceLabel(key) | TemplateValue::RequiredServiceLabel(key), _) => {
                    service.spec.labels.get(key).cloned().unwrap_or_default()
                }
                (TemplateValue::TaskSlot, _) => slot.to_string(),
                (TemplateValue::NodeId, Some(node)) => node.to_string(),
                (TemplateValue::NodeHostname, Some(node)) => node_name(snapshot, node).to_owned(),
                _ => String::new(),
            })
        });
        let mounts = &expanded.as_deref().unwrap_or(container).mounts;
        let mount = mounts.iter().find(|mount| mount.source == name.as_str() && !mount.volume_labels.is_empty())?;
        Some(mount.volume_labels.clone())
    };
    users(snapshot, &locate(snapshot, name), operation.source.as_ref())
        .into_iter()
        .find_map(labels_of)
        .unwrap_or_default()
}

/// Returns the slot in which the service's current spec mounts the volume.
fn slot_of(snapshot: &Snapshot, service: &Service, name: &VolumeName) -> Option<u64> {
    let mounts = |slot: &u64| service.local_mounts(*slot).any(|mount| mount.name == *name);
    let slots = match service.spec.mode {
        Mode::Replicated { replicas } if service.local_mounts(1).any(|mount| mount.per_slot) => replicas.max(1),
        _ => 1,
    };
    // Slot numbers can have gaps, so try the slots of existing tasks before `1..=slots`.
    let tasks = || snapshot.tasks_mounting(name).filter(|task| task.service_id == service.id);
    let wanted = tasks().filter(|task| task.should_run()).map(|task| task.slot);
    wanted.chain(tasks().map(|task| task.slot)).chain(1..=slots).find(mounts)
}

/// Returns the unfinished tasks that mount the operation's volumes on its source or target node.
pub fn unfinished_tasks<'a>(
    snapshot: &'a Snapshot,
    operation: &'a VolumeOperation,
) -> impl Iterator<Item = &'a Arc<Task>> {
    unfinished_tasks_of(snapshot, operation, operation.volumes.keys())
}

/// Like [`unfinished_tasks`], without those that a backup lets run.
pub fn tasks_to_stop<'a>(
    snapshot: &'a Snapshot,
    operation: &'a VolumeOperation,
) -> impl Iterator<Item = &'a Arc<Task>> {
    unfinished_tasks_of(snapshot, operation, operation.volumes.keys().filter(|name| operation.stops_users_of(name)))
}

fn unfinished_tasks_of<'a>(
    snapshot: &'a Snapshot,
    operation: &'a VolumeOperation,
    names: impl Iterator<Item = &'a VolumeName>,
) -> impl Iterator<Item = &'a Arc<Task>> {
    let tasks = names.flat_map(|name| {
        let writers = path_writers(snapshot, name).into_iter().flat_map(|(service, path)| {
            let tasks = snapshot.tasks_of_service(&service.id);
            tasks.filter(move |task| task.spec.data_binds().any(|own| own == path))
        });
        snapshot.tasks_mounting(name).chain(writers)
    });
    tasks.filter(|task| {
        !task.status.state.is_terminal() && (task.node_id == operation.source || task.node_id == operation.target)
    })
}

/// Lists the nodes of the copies for a message.
pub fn hosts(copies: &[&VolumeCopy]) -> String {
    copies.iter().map(|copy| host(copy)).collect::<Vec<_>>().join(", ")
}
