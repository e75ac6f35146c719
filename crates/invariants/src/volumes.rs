//! Checks invariant S37: a task stays on the node that holds its local volume. If that node is lost, the task waits,
//! unless its service has the `start-empty` policy. A move or a restore transfers the volume to another node. The copy
//! on the old node is then stale and must not be used. A task that starts empty has a record of the volume (S51).
//!
//! The checker derives each volume's location from where tasks ran, not from the swarm's volume records. It therefore
//! also detects a misplacement caused by a missing or wrong record.

use crate::Violation;
use crate::local_data::{is_recorded, left_silently};
use crate::volume_operations::succeeded;
use model::{
    DataSource, Mode, NodeId, NodeState, OnNodeLoss, OperationKind, Service, ServiceName, Task, Timestamp, VolumeName,
    VolumeOperation,
};
use std::collections::{BTreeMap, BTreeSet};
use store::{Commit, Object, Snapshot};

/// Observes every commit of a log in order, and remembers which node has the data of each volume.
#[derive(Debug, Clone, Default)]
pub struct VolumeChecker {
    volumes: BTreeMap<VolumeName, VolumeHistory>,
}

#[derive(Debug, Clone, Default)]
struct VolumeHistory {
    /// The nodes that ever had a task with the volume.
    visited: BTreeSet<NodeId>,
    /// The node that holds each service's data, as long as that is unambiguous.
    locations: BTreeMap<ServiceName, DataLocation>,
    /// The nodes on which a move or a restore left a stale copy.
    stale: BTreeSet<NodeId>,
}

#[derive(Debug, Clone)]
struct DataLocation {
    node: NodeId,
    hostname: String,
    since: Timestamp,
}

impl VolumeChecker {
    /// S37: a task is *pinned* if it is the only replica that uses its volume. A pinned task is placed on the node
    /// where its service last used the volume, even if the service has since been removed and created again. Another
    /// node is allowed only with the `start-empty` policy, and only if the original node is lost. A service that mounts
    /// an existing volume for the first time is placed on a node that already has it.
    // Promise: S37, S51
    pub fn observe(&mut self, before: &Snapshot, commit: &Commit, after: &Snapshot) -> Vec<Violation> {
        let mut violations = Vec::new();
        commit.deltas.iter().filter_map(succeeded).for_each(|operation| self.on_succeeded(after, operation));
        for delta in &commit.deltas {
            let old = if let Some(Object::Task(old)) = &delta.before { Some(old) } else { None };
            match &delta.after {
                Some(Object::Service(service)) => self.forget_shared(service),
                Some(Object::Task(task)) if task.has_local_volumes() => {
                    if old.is_none_or(|old| old.node_id.is_none()) {
                        violations.extend(self.on_placed(before, task));
                    }
                    if task.status.running_at.is_some() && old.is_none_or(|old| old.status.running_at.is_none()) {
                        self.on_started(after, task);
                    }
                }
                _ => {}
            }
        }
        violations
    }

    /// Updates the history after a volume operation has succeeded. After a move or a restore, the data is on the target
    /// node. After a removal, the deleted copies are forgotten.
    fn on_succeeded(&mut self, after: &Snapshot, operation: &VolumeOperation) {
        for name in operation.volumes.keys() {
            let history = self.volumes.entry(name.clone()).or_default();
            if let OperationKind::Remove { copies, .. } = &operation.kind {
                for (node, _) in copies.iter().filter(|(_, removed)| removed == name) {
                    history.stale.remove(node);
                    history.locations.retain(|_, location| location.node != *node);
                }
            }
            let Some(target) = &operation.target else { continue };
            let description = after.node(target).and_then(|node| node.description.as_ref());
            let hostname = description.map(|d| d.hostname.clone()).unwrap_or_default();
            let is_affected = |l: &&mut DataLocation| operation.source.as_ref().is_none_or(|source| *source == l.node);
            for location in history.locations.values_mut().filter(is_affected) {
                (location.node, location.hostname) = (target.clone(), hostname.clone());
            }
            history.visited.insert(target.clone());
            history.stale.extend(operation.source.clone());
            history.stale.remove(target);
        }
    }

    /// If several replicas of a service use the same volume name, forgets the location of the service's data. The
    /// replicas can run on different nodes, so the data has no single location.
    fn forget_shared(&mut self, service: &Service) {
        let has_slots = service.local_mounts(1).all(|mount| mount.per_slot) && service.spec.task.has_local_volumes();
        if !service.spec.mode.has_single_slot() && !has_slots {
            self.volumes.values_mut().for_each(|history| drop(history.locations.remove(&service.spec.name)));
        }
    }

    fn on_placed(&mut self, before: &Snapshot, task: &Task) -> Vec<Violation> {
        let (Some(node), Some(service)) = (&task.node_id, before.service(&task.service_id)) else { return Vec::new() };
        let waits = OnNodeLoss::of(&service.spec, before.cluster().map(AsRef::as_ref)) != OnNodeLoss::StartEmpty;
        // If a task's volumes are on different nodes, no node has all of them. With `start-empty`, such a task has to
        // start without the data of at least one volume. A `start-empty` task is therefore checked only if it has a
        // single volume.
        let has_one_volume = task.local_mounts().count() == 1;
        let needs_record = matches!(service.spec.mode, Mode::Replicated { .. });
        let mut violations = Vec::new();
        for mount in task.local_mounts() {
            let history = self.volumes.entry(mount.name.clone()).or_default();
            let is_first_visit = history.visited.insert(node.clone());
            // Using a stale copy is a violation only for a pinned task. Any other task may use the copy, which makes
            // the copy current again.
            if history.stale.remove(node) && mount.is_pinned_in(service) {
                let message =
                    format!("task {} was placed on node {node}, whose copy of volume {} is stale", task.id, mount.name);
                violations.push(Violation::new("S37", message));
            }
            if !mount.is_pinned_in(service) {
                continue;
            }
            let shared = || history.locations.values().next().filter(|_| waits && is_first_visit);
            let location = history.locations.get(&task.service_name).or_else(shared);
            let location =
                location.filter(|location| location.node != *node && !location.has_rejoined_as(before, node));
            if let Some(location) = location.filter(|_| needs_record && !waits) {
                let source = DataSource::Volume(mount.name.clone());
                if !is_recorded(task, &location.node, &source) {
                    violations.push(left_silently(task, &location.node, &source));
                }
            }
            if let Some(location) =
                location.filter(|location| waits || has_one_volume && !location.is_lost_to(before, task))
            {
                let (id, volume, location) = (&task.id, &mount.name, &location.node);
                let message =
                    format!("task {id} was placed on node {node}, but its volume {volume} is on node {location}");
                violations.push(Violation::new("S37", message));
            }
            // If this task has failed over, the other services that use the volume may follow it to this node. Their
            // locations on other nodes are no longer certain, so forget them.
            history.locations.retain(|_, location| location.node == *node);
        }
        violations
    }

    fn on_started(&mut self, after: &Snapshot, task: &Task) {
        let node = task.node_id.as_ref().and_then(|id| after.node(id));
        let (Some(node), Some(service)) = (node, after.service(&task.service_id)) else { return };
        for mount in task.local_mounts().filter(|mount| mount.is_pinned_in(service)) {
            let locations = &mut self.volumes.entry(mount.name.clone()).or_default().locations;
            locations.retain(|_, location| location.node == node.id);
            let is_contested = after.tasks_mounting(&mount.name).any(|t| t.is_active() && t.node_id != task.node_id);
            if task.should_run() && !is_contested {
                let hostname = node.description.as_ref().map(|d| d.hostname.clone()).unwrap_or_default();
                locations.insert(
                    task.service_name.clone(),
                    DataLocation { node: node.id.clone(), hostname, since: task.meta.created_at },
                );
            }
        }
    }
}

impl DataLocation {
    fn is_lost_to(&self, snapshot: &Snapshot, task: &Task) -> bool {
        snapshot.node(&self.node).is_none_or(|node| {
            let is_excluded =
                task.spec.placement.as_ref().is_some_and(|p| !p.is_met_by(node) || !p.allows_platform_of(node));
            is_excluded || node.status.state == NodeState::Down || node.spec.availability == model::Availability::Drain
        })
    }

    fn has_rejoined_as(&self, snapshot: &Snapshot, id: &NodeId) -> bool {
        let is_gone = snapshot.node(&self.node).is_none_or(|old| old.status.state == NodeState::Down);
        let newer = snapshot.node(id).filter(|node| is_gone && node.meta.created_at > self.since);
        newer
            .and_then(|node| node.description.as_ref())
            .is_some_and(|d| !d.hostname.is_empty() && d.hostname == self.hostname)
    }
}
