//! Decides which tasks keep running on a drained node until their volumes have moved, and tells users which volumes
//! stay behind.

use crate::eligibility::is_down;
use crate::volume_location::{Evidence, host, observe, operation_in_progress, pinned_volumes};
use crate::volume_moves::drain_plan;
use model::{Availability, NodeId, NodeState, OperationKind, Service, Task, Timestamp, Volume, VolumeName};
use std::sync::Arc;
use store::Snapshot;

/// Returns true if one of the task's volumes is being moved off the drained node, or can be moved. The task may run on
/// that node in the meantime.
pub(crate) fn awaits_move(snapshot: &Snapshot, service: &Service, task: &Task, node: &NodeId, now: Timestamp) -> bool {
    !is_down(snapshot.node(node))
        && pinned_volumes(task, service)
            .any(|volume| is_moving_from(snapshot, &volume, node) || drain_plan(snapshot, node, &volume, now).is_ok())
}

fn is_moving_from(snapshot: &Snapshot, volume: &VolumeName, node: &NodeId) -> bool {
    operation_in_progress(snapshot, volume)
        .is_some_and(|operation| operation.kind == OperationKind::Move && operation.source.as_ref() == Some(node))
}

/// Returns the drained node on which a new task should start, because that node still has the task's data. A new task
/// is needed if the old one crashes during a long copy, or if a move fails. If it could not start on the drained node,
/// the service would be down until a move succeeds.
///
/// The runs of a job wait for the move instead, because a move cannot finish while a job's task runs.
pub(super) fn restart_node(snapshot: &Snapshot, service: &Service, task: &Task, now: Timestamp) -> Option<NodeId> {
    let copy_of = |volume: VolumeName| snapshot.volume(&volume)?.copy_of(&service.spec.name);
    let mut nodes = pinned_volumes(task, service).map(|volume| Some(&copy_of(volume)?.node));
    let node = snapshot.node(nodes.next()??)?;
    let can_start = node.spec.availability == Availability::Drain
        && node.status.state == NodeState::Ready
        && !service.spec.mode.is_job()
        && nodes.all(|other| other == Some(&node.id))
        && awaits_move(snapshot, service, task, &node.id, now);
    can_start.then(|| node.id.clone())
}

/// Returns the volumes that have a current copy on the node.
pub fn current_on<'a>(snapshot: &'a Snapshot, node: &'a NodeId) -> impl Iterator<Item = &'a Arc<Volume>> {
    snapshot.volumes().filter(move |v| v.copies.iter().any(|copy| copy.node == *node && !copy.services.is_empty()))
}

/// Explains why the volume stays on the drained node, or returns `None` if it moves.
pub fn stays_behind(snapshot: &Snapshot, node: &NodeId, name: &VolumeName, now: Timestamp) -> Option<String> {
    let reason = drain_plan(snapshot, node, name, now).err().filter(|_| !is_moving_from(snapshot, name, node))?;
    let volume = observe(snapshot, name, Evidence::Started);
    let copy = volume.copies.iter().find(|copy| copy.node == *node && !copy.services.is_empty())?;
    Some(format!("volume {name} stays on the drained node {}: {reason}", host(copy)))
}
