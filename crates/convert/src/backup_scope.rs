//! Finds the data that the commands for a whole project back up and restore.

use compact::Sort;
use control::volume_moves::OperationError;
use control::volume_moves::group::{Group, current_copies, locate, used_copies};
use diagnostics::protection::{DataMount, Omission, data_mounts};
use docker_api::{OmittedMount, VolumeGroup};
use features::volume_operations::start_restore;
use model::{DataSource, NodeId, Service, Timestamp, VolumeName, VolumeOperationId};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use store::Snapshot;

/// The maximum number of nodes that are tried as the common target of a restore.
const TARGETS_MAX: usize = 32;

/// The data of some services.
pub struct Scope {
    /// The volumes that one operation handles, with the node that has their data.
    groups: Vec<(BTreeSet<VolumeName>, Option<NodeId>)>,
    mounts: Vec<DataMount>,
}

impl Scope {
    /// Returns the data of the services. A volume without a schedule is included, unless its services have opted out.
    ///
    /// # Errors
    /// Fails if too many volumes are linked.
    pub fn of<'a>(state: &Snapshot, services: impl Iterator<Item = &'a Service>) -> Result<Scope, OperationError> {
        let mut scope = Scope { groups: Vec::new(), mounts: data_mounts(state, services) };
        for mount in &scope.mounts {
            let DataSource::Volume(name) = &mount.source else { continue };
            if matches!(mount.omission, None | Some(Omission::NoSchedule)) && !scope.includes(&mount.source) {
                let volume = locate(state, name);
                let copy = used_copies(state, &volume).into_iter().chain(current_copies(&volume)).next();
                let node = copy.map(|copy| copy.node.clone());
                scope.groups.push((Group::of(state, name, node.as_ref())?.volumes, node));
            }
        }
        Ok(scope)
    }

    fn includes(&self, source: &DataSource) -> bool {
        matches!(source, DataSource::Volume(name) if self.groups.iter().any(|(volumes, _)| volumes.contains(name)))
    }

    /// Returns the volumes that backups cover.
    pub fn groups(&self) -> Vec<VolumeGroup> {
        let groups = self.groups.iter().map(|(volumes, node)| VolumeGroup {
            volumes: volumes.iter().map(ToString::to_string).collect(),
            has_data: node.is_some(),
        });
        groups.collect()
    }

    /// Returns the other writable mounts.
    pub fn omitted(&self) -> Vec<OmittedMount> {
        let others = self.mounts.iter().filter(|mount| !self.includes(&mount.source));
        let describe = |mount: &DataMount| {
            Some(OmittedMount { name: mount.source.to_string(), reason: mount.omission?.reason().to_owned() })
        };
        others.filter_map(describe).collect()
    }

    /// Returns a node on which all groups can be restored. It prefers the one that already has the most volumes.
    pub fn common_target(&self, state: &Snapshot, id: &VolumeOperationId, now: Timestamp) -> Option<NodeId> {
        let held = |node: &NodeId| -> usize {
            self.groups.iter().filter(|(_, own)| own.as_ref() == Some(node)).map(|(volumes, _)| volumes.len()).sum()
        };
        let mut nodes = Vec::from_iter(state.nodes().filter(|node| node.is_schedulable()).map(|node| &node.id));
        nodes.sort_compact_by_key(|node| Reverse(held(node)));
        let names = Vec::from_iter(self.groups.iter().filter_map(|(volumes, _)| volumes.first()));
        let suits = |node: &&NodeId| {
            names.iter().all(|name| start_restore(state, name, None, Some(*node), id.clone(), now).is_ok())
        };
        nodes.into_iter().take(TARGETS_MAX).find(suits).cloned()
    }
}
