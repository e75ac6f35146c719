//! Derives the location of a volume from its record and from the tasks that mount it.
//!
//! The record is the [`Volume`] in the store. It lists the volume's copies: the nodes that have data for the volume,
//! and the services that use the data on each node.

use super::pinned_volumes;
use crate::eligibility::{down_since, is_down};
use model::{
    Availability, CopyOrigin, Node, NodeId, NodeState, OnNodeLoss, OperationKind, OperationOutcome, Service, ServiceId,
    ServiceName, Staleness, Task, TaskCause, TaskState, Timestamp, Volume, VolumeCopy, VolumeName, WriteLoss,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// The longest time between a node leaving the swarm and the leader marking it as down. Within that time, the same host
/// may already have joined again as a new node.
const DOWN_DETECTED_WITHIN: Duration = Duration::from_secs(60);

/// The tasks that count as evidence of a volume's location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// Tasks that have started. A location derived from them can be stored in the record.
    Started,
    /// Tasks that have started, and tasks that are assigned to a node and may start at any moment. A location derived
    /// from them is used to place new tasks.
    Assigned,
}

/// Returns the volume's record, updated with the evidence from its tasks. The record lists no copies if the volume was
/// never used.
pub fn observe(snapshot: &Snapshot, name: &VolumeName, evidence: Evidence) -> Volume {
    let empty = || Volume::new(name.clone());
    let mut volume = snapshot.volume(name).map_or_else(empty, |stored| Volume::clone(stored));
    // A location is stored as soon as a task is starting. If the task then fails to start and was the copy's first
    // user, the copy has no data, so drop it from the record.
    for task in snapshot.tasks_mounting(name).filter(|task| task.should_run() && failed_to_start(task)) {
        volume.copies.retain(|copy| !is_first_user(task, copy));
    }
    let may_start = |task: &Task| !task.status.state.is_terminal() && !is_down(node_of(snapshot, task));
    let vacated = vacated_nodes(snapshot, name);
    let is_superseded = |task: &Task| {
        let vacated_at = task.node_id.as_ref().and_then(|node| vacated.get(node));
        !task.is_active() && vacated_at.is_some_and(|at| task.meta.created_at <= *at)
    };
    let counts =
        |task: &Task| !is_superseded(task) && (task.has_started() || evidence == Evidence::Assigned && may_start(task));
    let mut services: BTreeMap<&ServiceName, Vec<&Task>> = BTreeMap::new();
    let mut single_slot = BTreeMap::new();
    for task in snapshot.tasks_mounting(name).filter(|t| counts(t) && pins(snapshot, t, name, &mut single_slot)) {
        services.entry(&task.service_name).or_default().push(task);
    }
    for tasks in services.values_mut() {
        tasks.sort_by_key(|t| {
            Reverse((
                t.has_started(),
                t.job_iteration,
                t.should_run(),
                Reverse(t.slot),
                t.spec_version,
                t.meta.created_at,
            ))
        });
    }
    // Take the location from a service's latest task in two cases. In the first, the record has no copy for the
    // service. In the second, the task is newer than the record and the service has no live task (see `is_live`). The
    // second case occurs if a started task ends or loses its node before its location is recorded.
    for (service, tasks) in &services {
        let latest = tasks[0];
        let is_newer = latest.should_run() && latest.has_started() && latest.meta.version > volume.meta.version;
        if volume.copy_of(service).is_none() || is_newer && !tasks.iter().any(|t| is_live(snapshot, t)) {
            relocate(snapshot, &mut volume, latest);
        }
    }
    for (service, tasks) in &services {
        let live = || tasks.iter().filter(|t| is_live(snapshot, t));
        let recorded = volume.copy_of(service).map(|copy| &copy.node);
        if let Some(task) = live().next().filter(|_| live().all(|t| t.node_id.as_ref() != recorded)) {
            relocate(snapshot, &mut volume, task);
        }
    }
    for task in services.values().flatten() {
        if let Some((node, mark)) = mark_of(&volume, task) {
            volume.raise_mark(node, mark);
        }
    }
    follow_hosts(snapshot, &mut volume);
    recall_forgotten(snapshot, &mut volume);
    volume
}

/// Returns the node and the [mark](Volume::marks) that a task has left on the present data of its copy.
pub(crate) fn mark_of<'a>(volume: &Volume, task: &'a Task) -> Option<(&'a NodeId, Timestamp)> {
    let (node, time) = (task.node_id.as_ref()?, task.meta.created_at);
    let has_marked = task.has_started() && task.data().marks.contains_key(&volume.id);
    (has_marked && volume.copy_on(node)?.since <= time).then_some((node, time))
}

/// Returns a copy that the swarm has created on the node.
pub fn new_copy(snapshot: &Snapshot, node: &NodeId, since: Timestamp, services: BTreeSet<ServiceName>) -> VolumeCopy {
    let description = snapshot.node(node).and_then(|node| node.description.as_ref());
    let (hostname, engine_id) =
        description.map(|own| (own.hostname.clone(), own.engine.id.clone())).unwrap_or_default();
    VolumeCopy { node: node.clone(), hostname, engine_id, since, services, origin: CopyOrigin::Swarm, staleness: None }
}

/// Returns the nodes that lost their current copy of the volume through a move, restore or removal. Each node maps to
/// the time of its latest such operation. Tasks from before that time no longer show where the data is.
fn vacated_nodes<'a>(snapshot: &'a Snapshot, name: &VolumeName) -> BTreeMap<&'a NodeId, Timestamp> {
    let mut vacated: BTreeMap<&NodeId, Timestamp> = BTreeMap::new();
    for operation in snapshot.operations_of(name).filter(|o| o.outcome == Some(OperationOutcome::Succeeded)) {
        let nodes: Vec<&NodeId> = match &operation.kind {
            OperationKind::Move | OperationKind::Restore { .. } if operation.source != operation.target => {
                operation.source.iter().collect()
            }
            OperationKind::Remove { copies, .. } => {
                copies.iter().filter(|(_, removed)| removed == name).map(|(node, _)| node).collect()
            }
            _ => Vec::new(),
        };
        for node in nodes {
            let at = vacated.entry(node).or_default();
            *at = operation.phase_since.max(*at);
        }
    }
    vacated
}

/// Returns true if the engine could not start the task's container, for example because a host port is in use.
fn failed_to_start(task: &Task) -> bool {
    task.status.state == TaskState::Failed && !task.has_started() && task.status.cause == Some(TaskCause::StartFailed)
}

/// Returns true if the copy was recorded for this task and no other service has used it.
fn is_first_user(task: &Task, copy: &VolumeCopy) -> bool {
    task.node_id.as_ref() == Some(&copy.node)
        && !copy.is_foreign()
        && copy.since == task.meta.created_at
        && copy.services.iter().eq([&task.service_name])
}

/// Records that the task's service now has its data on the task's node.
pub(super) fn relocate(snapshot: &Snapshot, volume: &mut Volume, task: &Task) {
    let Some(node) = &task.node_id else { return };
    if let Some((path, _)) = task.data().kept_volumes.iter().find(|(_, name)| **name == volume.id) {
        let stack = snapshot.service(&task.service_id).and_then(|service| service.spec.labels.get(model::STACK_LABEL));
        let (service, stack) = (task.service_name.clone(), stack.cloned().unwrap_or_default());
        volume.anonymous.get_or_insert(model::AnonymousMount { service, stack, path: path.clone() });
    }
    let mut moving = BTreeSet::from([task.service_name.clone()]);
    if let Some(old) = volume.copies.iter_mut().find(|copy| copy.services.contains(&task.service_name)) {
        if old.node == *node {
            return;
        }
        // Other services that use the old copy also switch to the new node, provided that they have no live task and
        // allow failover. Without this, a nightly backup job, for example, would keep reading the outdated copy.
        let follows = |name: &&ServiceName| {
            let Some(service) = snapshot.service_named(name) else { return false };
            on_node_loss(snapshot, service) == OnNodeLoss::StartEmpty
                && snapshot.node(node).is_some_and(|n| service.spec.task.is_allowed_on(n))
                && !snapshot.tasks_mounting(&volume.id).any(|t| t.service_id == service.id && is_live(snapshot, t))
        };
        moving.extend(old.services.iter().filter(follows).cloned());
        old.services.retain(|name| !moving.contains(name));
        if old.services.is_empty() {
            let used_until = last_use(snapshot, &old.node, task.meta.created_at);
            old.staleness = Some(Staleness { used_until, has_unique_writes: true, loss: Some(WriteLoss::Failover) });
            volume.rewind_to(None);
        }
    }
    add_services(volume, node, task.meta.created_at, moving);
}

/// Returns the last time at which tasks could write to a copy on the node, if its services left it at `left_at`.
pub fn last_use(snapshot: &Snapshot, node: &NodeId, left_at: Timestamp) -> Timestamp {
    snapshot.node(node).filter(|node| is_down(Some(node))).map_or(left_at, |node| down_since(node).min(left_at))
}

/// Returns the behavior on node loss that applies to the service.
pub fn on_node_loss(snapshot: &Snapshot, service: &Service) -> OnNodeLoss {
    OnNodeLoss::of(&service.spec, snapshot.cluster().map(AsRef::as_ref))
}

fn add_services(volume: &mut Volume, node: &NodeId, since: Timestamp, services: BTreeSet<ServiceName>) {
    match volume.copies.iter_mut().find(|copy| copy.node == *node) {
        Some(copy) => {
            copy.services.extend(services);
            copy.staleness.take_if(|_| !copy.services.is_empty());
        }
        None => {
            let (hostname, engine_id) = Default::default();
            volume.copies.push(VolumeCopy {
                node: node.clone(),
                hostname,
                engine_id,
                since,
                services,
                origin: CopyOrigin::Swarm,
                staleness: None,
            });
        }
    }
}

/// If the host of a copy has left the swarm and joined again as a new node, reassigns the copy to the new node. Also
/// refreshes the host name and engine ID of every copy.
fn follow_hosts(snapshot: &Snapshot, volume: &mut Volume) {
    for copy in std::mem::take(&mut volume.copies) {
        let node = rejoined(snapshot, &copy).map_or(&copy.node, |node| &node.id).clone();
        volume.replaced.iter_mut().filter(|old| old.node == copy.node).for_each(|old| old.node = node.clone());
        if volume.copies.iter().any(|known| known.node == node) {
            add_services(volume, &node, copy.since, copy.services);
        } else {
            volume.copies.push(VolumeCopy { node, ..copy });
        }
    }
    for copy in &mut volume.separate {
        copy.node = rejoined(snapshot, copy).map_or(&copy.node, |node| &node.id).clone();
    }
    for copy in volume.copies.iter_mut().chain(&mut volume.separate) {
        if let Some(description) = snapshot.node(&copy.node).and_then(|node| node.description.as_ref()) {
            copy.hostname.clone_from(&description.hostname);
            copy.engine_id.clone_from(&description.engine.id);
        }
    }
}

/// Lists a forgotten copy as a stale copy if its node is back, so that no task starts on its data.
fn recall_forgotten(snapshot: &Snapshot, volume: &mut Volume) {
    for copy in std::mem::take(&mut volume.forgotten) {
        let node = rejoined(snapshot, &copy).or_else(|| snapshot.node(&copy.node));
        match node.filter(|node| node.status.state == NodeState::Ready) {
            None => volume.forgotten.push(copy),
            Some(node) if volume.copies.iter().any(|known| known.node == node.id) => {}
            Some(node) => volume.copies.insert(0, VolumeCopy { node: node.id.clone(), ..copy }),
        }
    }
}

/// Returns the new node of the copy's host, if the host left and joined again.
///
/// Hosts are matched by host name and engine ID. A rebuilt host has a new engine ID, so it does not match. A cloned
/// host can have the same name and ID as the original. To rule out clones, the old node must either have been removed,
/// or have left before the new node joined.
fn rejoined<'a>(snapshot: &'a Snapshot, copy: &VolumeCopy) -> Option<&'a Arc<Node>> {
    let old = snapshot.node(&copy.node);
    if copy.hostname.is_empty() || old.is_some() && (!is_down(old) || copy.engine_id.is_empty()) {
        return None;
    }
    let is_successor = |joined: Timestamp| {
        joined > copy.since
            && old.is_none_or(|old| joined > old.meta.created_at && joined.plus(DOWN_DETECTED_WITHIN) > down_since(old))
    };
    let same_host = snapshot.nodes().filter(|n| is_successor(n.meta.created_at) && copy.matches_host(n));
    same_host.max_by_key(|node| node.meta.created_at)
}

fn node_of<'a>(snapshot: &'a Snapshot, task: &Task) -> Option<&'a Arc<Node>> {
    task.node_id.as_ref().and_then(|id| snapshot.node(id))
}

/// Returns true if the task runs or will run, and its node is neither down nor drained. A task that waits on a drained
/// node for its volume to move does not count as live. This is harmless, because such a task waits only on the node
/// that the volume's record already names.
fn is_live(snapshot: &Snapshot, task: &Task) -> bool {
    let node = node_of(snapshot, task);
    task.is_active() && !is_down(node) && node.is_some_and(|n| n.spec.availability != Availability::Drain)
}

/// Returns true if the volume ties the task to its node. This requires that the service has a single slot, or that each
/// slot has its own volume. If the service was removed, its remaining tasks show whether it had a single slot.
/// `single_slot` caches that result.
fn pins(snapshot: &Snapshot, task: &Task, name: &VolumeName, single_slot: &mut BTreeMap<ServiceId, bool>) -> bool {
    if task.one_off().is_some_and(|command| command.follows_data) {
        return false;
    }
    if let Some(service) = snapshot.service(&task.service_id) {
        return pinned_volumes(task, service).any(|pinned| pinned == *name);
    }
    let is_only_slot = || snapshot.tasks_of_service(&task.service_id).all(|t| !t.should_run() || t.slot == task.slot);
    let is_per_slot = || task.local_mounts().any(|mount| mount.name == *name && mount.per_slot);
    task.should_run()
        && task.for_node.is_none()
        && (is_per_slot() || *single_slot.entry(task.service_id.clone()).or_insert_with(is_only_slot))
}
