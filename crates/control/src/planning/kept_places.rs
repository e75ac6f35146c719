//! Keeps the place of a slot that is without a task for a moment, so that no waiting task takes its reservations or
//! host ports.
//!
//! A slot keeps its place from the end of one task until the next is assigned: after a crash, during a backup, restore
//! or move, and while its service sleeps with data on the node. Nothing is stored for this. Each view of the scheduler
//! derives the places, and keeps one only if the slot's task fits there, so kept places never block each other. The
//! slots of stack copies keep none.

use crate::autoscale_settings::can_sleep;
use crate::planning::slot::Slot;
use crate::planning::ties::Ties;
use crate::scheduler::{ClusterView, HeldResources, reserves};
use crate::volume_location::{VolumeLocator, pinned_volumes};
use model::{NodeId, Service, StopReason, Task, Timestamp, VolumeName};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::Snapshot;

/// Why a slot claims a place. If a node has no room for all claims, the first kind wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// The slot had the place, and needs it again now.
    Interrupted,
    /// The slot had the place, and needs it when its service wakes.
    Asleep,
    /// The slot has its data or its history on the node, but did not hold these resources there.
    New,
}

/// Returns the scheduler's view of the nodes with all kept places.
pub fn view(snapshot: &Snapshot) -> ClusterView {
    let mut view = view_without_transfers(snapshot);
    // The source stays reserved too, because the volumes go back if the tasks do not run on the target.
    let mut transfers = snapshot.volume_operations().filter(|o| !o.has_result() && o.target.is_some()).peekable();
    let waiting = if transfers.peek().is_some() { waiting_by_volume(snapshot) } else { BTreeMap::new() };
    for operation in transfers {
        let unplaced = operation.volumes.keys().filter_map(|name| waiting.get(name)).flatten().copied();
        let tasks = operation.volumes.keys().flat_map(|name| snapshot.tasks_mounting(name)).chain(unplaced);
        let is_involved = |task: &Task| [&None, &operation.source, &operation.target].contains(&&task.node_id);
        for task in tasks.filter(|task| task.is_active() && is_involved(task) && keeper(snapshot, task).is_some()) {
            operation.target.iter().chain(&operation.source).for_each(|node| keep(snapshot, &mut view, task, node));
        }
    }
    view
}

/// Returns the unassigned tasks that mount each local volume. The snapshot's index has only assigned ones.
fn waiting_by_volume(snapshot: &Snapshot) -> BTreeMap<VolumeName, Vec<&Arc<Task>>> {
    let mut waiting: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for task in snapshot.unplaced_tasks() {
        task.local_mounts().for_each(|mount| waiting.entry(mount.name).or_default().push(task));
    }
    waiting
}

/// Like [`view`], but without the places on the target of a move or a restore.
pub(crate) fn view_without_transfers(snapshot: &Snapshot) -> ClusterView {
    let (mut view, mut locator) = (ClusterView::new(snapshot), VolumeLocator::new(snapshot));
    let mut claims = Vec::new();
    for task in snapshot.interrupted_tasks() {
        let (Some(service), Some(node)) = (keeper(snapshot, task), &task.node_id) else { continue };
        let held_at = Reverse(Some(task.meta.updated_at));
        if task.should_run() {
            claims.push(((Claim::Interrupted, held_at), task, node.clone()));
        } else if can_sleep(&service.spec) && !snapshot.tasks_of_slot(task).any(|t| t.should_run()) {
            claims.push(((Claim::Asleep, held_at), task, node.clone()));
        }
    }
    for task in snapshot.unplaced_tasks() {
        // A dependency may need the place first, for example a migration job.
        let Some(service) = keeper(snapshot, task).filter(|s| !awaits_dependencies(s, task)) else { continue };
        let earlier = snapshot.tasks_of_slot(task).filter(|t| t.node_id.is_some()).max_by_key(|t| t.meta.created_at);
        let ties = Ties::of(&mut locator, service, (&Slot::of(snapshot, task), None), task);
        let Some(node) = ties.data_node().cloned().or_else(|| earlier?.node_id.clone()) else { continue };
        let held_at = earlier.map(|old| old.meta.updated_at).or_else(|| stopped_by_operation(snapshot, service, task));
        let is_changed =
            earlier.is_some_and(|old| old.spec.resources != task.spec.resources || old.host_ports != task.host_ports);
        let claim = if is_changed || held_at.is_none() { Claim::New } else { Claim::Interrupted };
        // If the new version does not fit after a volume operation, the old one starts again.
        let may_return = |old: &&Arc<Task>| {
            old.status.stop_reason() == Some(StopReason::VolumeOperation)
                && old.spec_version != task.spec_version
                && old.node_id.as_ref() == Some(&node)
                && reserves(old)
        };
        if let Some(old) = earlier.filter(may_return) {
            claims.push(((Claim::Interrupted, Reverse(held_at)), old, node.clone()));
        }
        claims.push(((claim, Reverse(held_at)), task, node));
    }
    // Among equal claims, the slot that had a place most recently wins over one that was already waiting then.
    claims.sort_by_key(|(rank, ..)| *rank);
    claims.iter().for_each(|(_, task, node)| keep(snapshot, &mut view, task, node));
    view
}

/// Returns when a volume operation stopped the task's predecessor, which the history may no longer have.
fn stopped_by_operation(snapshot: &Snapshot, service: &Service, task: &Task) -> Option<Timestamp> {
    let of_volume = |name: VolumeName| {
        let stops = snapshot.operations_of(&name).filter_map(|operation| operation.stopped_at);
        stops.filter(|at| (service.meta.created_at..=task.meta.created_at).contains(at)).max()
    };
    pinned_volumes(task, service).filter_map(of_volume).max()
}

/// Returns true if the task may not be assigned until its service's dependencies are met.
pub(super) fn awaits_dependencies(service: &Service, task: &Task) -> bool {
    task.spec_version == service.spec_version && service.progress.waits.is_some()
}

/// Returns the resources that the slot's unplaced task can take over: those kept for the slot, and those of its earlier
/// tasks unless one of them keeps running.
pub fn reusable(view: &ClusterView, slot: &Slot) -> Vec<HeldResources> {
    let earlier = slot.present().filter(|_| slot.starts_alone()).map(|item| item.task.as_ref());
    let mut held = HeldResources::by(earlier);
    for kept in slot.newest().map_or(&[][..], |item| view.kept_for(&item.task)) {
        if held.iter().all(|other| other.node != kept.node) {
            held.push(kept.clone());
        }
    }
    held
}

/// Returns true if the task's slot may keep a place because of this task, or may preempt a stack copy for it.
pub(crate) fn may_claim_resources(task: &Task) -> bool {
    (task.awaits_successor() || task.node_id.is_none() && task.is_active()) && reserves(task)
}

/// Returns the task's service, if the task has anything to keep and the service may keep it.
fn keeper<'a>(snapshot: &'a Snapshot, task: &Task) -> Option<&'a Service> {
    let service = snapshot.service(&task.service_id).map(AsRef::as_ref);
    service.filter(|service| reserves(task) && !snapshot.is_of_stack_copy(service))
}

/// Keeps the place on the node, unless a task of the slot still holds it.
fn keep(snapshot: &Snapshot, view: &mut ClusterView, task: &Task, node: &NodeId) {
    if !snapshot.tasks_of_slot(task).any(|t| t.holds_resources() && t.node_id.as_ref() == Some(node)) {
        view.keep(task, node);
    }
}
