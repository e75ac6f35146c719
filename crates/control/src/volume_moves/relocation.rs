//! Decides whether a drain can move a volume, and chooses the target of an automatic move or restore.

use super::group::{Group, current_copies, locate};
use super::project::project_group;
use super::project::{destination, require_no_bound_paths};
use super::target::Targets;
use crate::eligibility::is_down;
use crate::volume_location::{node_name, on_node_loss};
use model::{
    Availability, NodeId, OnNodeLoss, OperationKind, OperationOutcome, OperationTrigger, Timestamp, VolumeName,
    VolumeOperation,
};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Snapshot;

/// The move that a drain would start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovePlan {
    /// The volumes that move together.
    pub volumes: BTreeSet<VolumeName>,
    /// The node that receives them.
    pub target: NodeId,
}

/// Returns the move that a drain of the node would cause for the volume, or the reason why a drain cannot move it.
/// The move may be in progress, or may have to wait for another operation or for a retry delay.
///
/// # Errors
///
/// Returns the reason why a drain cannot move the volume.
pub fn drain_plan(snapshot: &Snapshot, node: &NodeId, name: &VolumeName, _now: Timestamp) -> Result<MovePlan, String> {
    let is_moving = |o: &&Arc<VolumeOperation>| {
        o.kind == OperationKind::Move && o.is_in_progress() && o.source.as_ref() == Some(node)
    };
    if let Some(operation) = snapshot.operations_of(name).find(is_moving)
        && let Some(target) = operation.target.clone()
    {
        return Ok(MovePlan { volumes: operation.volumes.keys().cloned().collect(), target });
    }
    let hostname = node_name(snapshot, node);
    if is_down(snapshot.node(node)) {
        return Err(format!("node {hostname} is down"));
    }
    if current_copies(&locate(snapshot, name)).all(|copy| copy.node != *node) {
        return Err(format!(
            "the tasks that mount it are already assigned to another node, and activating node {hostname} does not \
             bring them back; they start without this data, which stays on that node"
        ));
    }
    let group = Group::of(snapshot, name, Some(node)).map_err(|error| error.to_string())?;
    if group.services.is_empty() {
        return Err(format!("no service uses volume {name}"));
    }
    if group.services.iter().all(|service| on_node_loss(snapshot, service) == OnNodeLoss::StartEmpty) {
        return Err(format!(
            "a drain moves volume {name} only if its service's swarmlite.volume.on-node-loss policy is `wait` or \
             `restore`"
        ));
    }
    require_no_bound_paths(snapshot, &group, node)?;
    let attempts = failed_attempts(snapshot, name, node, OperationTrigger::Drain);
    // A project moves in one operation, so that its services stop once. If that cannot work, each part tries on its own.
    let project = project_group(snapshot, &group, node);
    let keeps_data = |service: &&Arc<model::Service>| on_node_loss(snapshot, service) != OnNodeLoss::StartEmpty;
    if attempts.is_empty()
        && project.volumes.is_superset(&group.volumes)
        && project.services.iter().all(keeps_data)
        && require_no_bound_paths(snapshot, &project, node).is_ok()
        && let Ok(target) = choose_target(snapshot, &project, node, &[])
    {
        return Ok(MovePlan { volumes: project.volumes, target });
    }
    let target = choose_target(snapshot, &group, node, &attempts)?;
    Ok(MovePlan { volumes: group.volumes, target })
}

/// Chooses a target on which no recent attempt failed. If attempts have failed on every suitable node, avoids only the
/// node that was tried last, and above all the nodes on which the tasks did not run. A drain that names its target gets
/// no other.
pub fn choose_target(
    snapshot: &Snapshot,
    group: &Group<'_>,
    source: &NodeId,
    failed_attempts: &[&Arc<VolumeOperation>],
) -> Result<NodeId, String> {
    group.require_pinned().map_err(|error| error.to_string())?;
    let drained =
        snapshot.node(source).filter(|node| node.spec.availability == Availability::Drain && !is_down(Some(node)));
    if let Some(named) = drained.and_then(|node| node.spec.labels.get(labels::DRAIN_TO)) {
        let other = snapshot.nodes().find(|node| node.id.as_str() == named && node.id != *source);
        let target = other.ok_or("the target of the drain is no other node of the swarm; drain the node again")?;
        Targets::new(snapshot, group, Some(source), |_| true)
            .validate(&target.id)
            .map_err(|error| error.to_string())?;
        return Ok(target.id.clone());
    }
    let choose = |count: usize| {
        let mut avoid = rejecting_nodes(failed_attempts);
        avoid.extend(failed_attempts.iter().take(count).filter_map(|o| o.target.clone()));
        let preferred = destination(snapshot, group, source, &avoid);
        let targets = Targets::new(snapshot, group, Some(source), |_| true);
        let target = targets.choose_preferring(preferred.as_ref(), &avoid).map_err(|e| e.to_string())?;
        Ok::<_, String>((avoid.contains(&target), target))
    };
    for count in [failed_attempts.len(), 1] {
        if let (false, target) = choose(count)? {
            return Ok(target);
        }
    }
    choose(0).map(|(_, target)| target)
}

/// Returns the nodes that received the volumes in one of the attempts, but did not run their tasks.
pub fn rejecting_nodes(attempts: &[&Arc<VolumeOperation>]) -> BTreeSet<NodeId> {
    attempts.iter().filter(|o| o.details.start_failure.is_some()).filter_map(|o| o.target.clone()).collect()
}

/// Returns the unsuccessful attempts to take the volume off `source`, newest first. Ignores attempts made before that
/// node last became schedulable.
pub fn failed_attempts<'a>(
    snapshot: &'a Snapshot,
    name: &VolumeName,
    source: &NodeId,
    trigger: OperationTrigger,
) -> Vec<&'a Arc<VolumeOperation>> {
    let since = snapshot.node(source).map(|node| node.status.takes_tasks_since).unwrap_or_default();
    let is_attempt = |o: &&Arc<VolumeOperation>| {
        o.trigger == trigger && o.source.as_ref() == Some(source) && o.meta.created_at >= since && !o.is_in_progress()
    };
    let mut attempts: Vec<_> = snapshot.operations_of(name).filter(is_attempt).collect();
    attempts.sort_by_key(|operation| Reverse(operation.meta.created_at));
    attempts.into_iter().take_while(|o| o.outcome != Some(OperationOutcome::Succeeded) || o.error().is_some()).collect()
}
