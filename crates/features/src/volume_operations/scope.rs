//! Finds the data that the commands for a whole project back up and restore.

use super::start::{relevant_copies, start_restore};
use compact::{Collect, Sort};
use control::backup_settings::ServiceBackup;
use control::volume_moves::OperationError;
use control::volume_moves::group::{Group, locate};
use model::{MountKind, NodeId, Service, ServiceName, Timestamp, VolumeName, VolumeOperationId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// The maximum number of nodes that are tried as the common target of a restore.
const TARGETS_MAX: usize = 32;

/// The data of some services.
#[derive(Debug, Default)]
pub struct Scope {
    /// The volumes that backups cover, each in one group.
    pub groups: Vec<LinkedVolumes>,
    /// The other writable mounts, by their source or else their path in the container.
    pub omitted: BTreeMap<String, Omission>,
}

/// The volumes that one operation handles.
#[derive(Debug)]
pub struct LinkedVolumes {
    /// Their names.
    pub volumes: BTreeSet<VolumeName>,
    /// The node that has their data, if any has.
    pub node: Option<NodeId>,
}

/// The reason why backups do not cover a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Omission {
    /// It is a path on the host.
    HostPath,
    /// It is an anonymous volume that the swarm does not keep.
    Anonymous(ServiceName),
    /// Another driver or a network file system stores it.
    NotLocal,
    /// Each node that runs a task of this service has separate data.
    NotPinned(ServiceName),
    /// All services that use it have opted out.
    OptedOut,
}

impl Scope {
    /// Returns the data of the services.
    ///
    /// # Errors
    /// Fails if too many volumes are linked.
    pub fn of<'a>(snapshot: &Snapshot, services: impl Iterator<Item = &'a Service>) -> Result<Scope, OperationError> {
        let (mut scope, mut pinned) = (Scope::default(), BTreeSet::new());
        for service in services {
            let tasks = snapshot.tasks_of_service(&service.id).filter(|task| task.should_run());
            let slots = (1..=service.spec.replicas().unwrap_or(1).max(1)).chain(tasks.map(|task| task.slot));
            for mount in slots.collect_set().into_iter().flat_map(|slot| service.local_mounts(slot)) {
                if mount.is_pinned_in(&service.spec.mode) {
                    pinned.insert(mount.name);
                } else if !mount.read_only {
                    scope.omitted.insert(mount.name.to_string(), Omission::NotPinned(service.spec.name.clone()));
                }
            }
            scope.omitted.extend(other_mounts(service));
        }
        while let Some(name) = pinned.pop_first() {
            let node = relevant_copies(snapshot, &locate(snapshot, &name)).first().map(|copy| copy.node.clone());
            let Group { volumes, services, .. } = Group::of(snapshot, &name, node.as_ref())?;
            pinned.retain(|other| !volumes.contains(other));
            if !services.is_empty() && services.iter().all(|service| ServiceBackup::is_opted_out(&service.spec)) {
                scope.omitted.extend(volumes.iter().map(|name| (name.to_string(), Omission::OptedOut)));
            } else {
                scope.omitted.retain(|source, _| !volumes.iter().any(|name| name.as_str() == source));
                scope.groups.push(LinkedVolumes { volumes, node });
            }
        }
        Ok(scope)
    }

    /// Returns a node on which all groups can be restored. It prefers the one that already has the most volumes.
    pub fn common_target(&self, snapshot: &Snapshot, id: &VolumeOperationId, now: Timestamp) -> Option<NodeId> {
        let held = |node: &NodeId| -> usize {
            self.groups.iter().filter(|group| group.node.as_ref() == Some(node)).map(|group| group.volumes.len()).sum()
        };
        let mut nodes = Vec::from_iter(snapshot.nodes().filter(|node| node.is_schedulable()).map(|node| &node.id));
        nodes.sort_compact_by_key(|node| Reverse(held(node)));
        let names = Vec::from_iter(self.groups.iter().filter_map(|group| group.volumes.first()));
        let suits = |node: &&NodeId| {
            names.iter().all(|name| start_restore(snapshot, name, None, Some(*node), id.clone(), now).is_ok())
        };
        nodes.into_iter().take(TARGETS_MAX).find(suits).cloned()
    }
}

/// Returns the service's writable mounts that are not local volumes with a name.
fn other_mounts(service: &Service) -> Vec<(String, Omission)> {
    let task = &service.spec.task;
    let mut all = Vec::from_iter(task.data_binds().map(|path| (path.to_owned(), Omission::HostPath)));
    for mount in task.mounts().iter().filter(|mount| mount.kind == MountKind::Volume && !mount.read_only) {
        if !mount.source.is_empty() && !mount.is_local_volume() {
            all.push((mount.source.clone(), Omission::NotLocal));
        } else if mount.source.is_empty() && !service.kept_volumes().any(|(path, _)| *path == mount.target) {
            all.push((mount.target.clone(), Omission::Anonymous(service.spec.name.clone())));
        }
    }
    all
}
