//! The cost of volume moves in a dry run: the bytes to copy, the target's free space and the estimated downtime.

use super::node_queries::{self, CONCURRENT_CALLS_MAX, hostname};
use crate::{Api, convert};
use control::volume_operations;
use docker_api::{DryRunReport, VolumeMovePlan};
use engine::staging::{inodes_needed, space_needed};
use futures::{StreamExt as _, future, stream};
use model::{NodeId, OperationKind, TaskState, VolumeName, VolumeOperation, VolumeUsage};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Object, Snapshot, Transaction};

/// The time that a node has to measure the volumes of one move.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the move that the changes start, if any.
pub(crate) fn requested_move(changes: &[Transaction]) -> Option<Arc<VolumeOperation>> {
    changes.iter().flat_map(|transaction| &transaction.changes).find_map(|change| match change {
        Change::Put(Object::VolumeOperation(operation)) if operation.kind == OperationKind::Move => {
            Some(operation.clone())
        }
        _ => None,
    })
}

/// Returns the report for a move that a user requested.
pub(crate) async fn move_report(api: &Api, state: &Snapshot, operation: &VolumeOperation) -> DryRunReport {
    let volume_moves: Vec<_> = measure(api, state, operation).await.into_iter().collect();
    let objects = volume_moves.iter().flat_map(|plan| {
        let (source, target) = (&plan.source.hostname, &plan.target.hostname);
        plan.volumes.iter().map(move |name| format!("volume {name}: node {source} -> {target}"))
    });
    DryRunReport {
        changes: true,
        objects: objects.collect(),
        ends: "settled".into(),
        volume_moves,
        ..Default::default()
    }
}

/// Asks the nodes for the cost of each move.
pub(crate) async fn measure_all(api: &Api, state: &Snapshot, moves: &[VolumeOperation]) -> Vec<VolumeMovePlan> {
    let calls: Vec<_> = moves.iter().map(|operation| measure(api, state, operation)).collect();
    let plans: Vec<_> = stream::iter(calls).buffered(CONCURRENT_CALLS_MAX).collect().await;
    plans.into_iter().flatten().collect()
}

/// Queries the source and target nodes for the cost of a move. Returns `None` if there is no source or no target.
async fn measure(api: &Api, state: &Snapshot, operation: &VolumeOperation) -> Option<VolumeMovePlan> {
    let (source, target) = (operation.source.as_ref()?, operation.target.as_ref()?);
    let names: Vec<VolumeName> = operation.volumes.keys().cloned().collect();
    let (on_source, on_target) = future::join(
        node_queries::inspect(api, state, source, names.clone(), MEASURE_TIMEOUT),
        node_queries::inspect(api, state, target, Vec::new(), MEASURE_TIMEOUT),
    )
    .await;
    let (from, to) = (hostname(state, source), hostname(state, target));
    let mut problems = Vec::new();
    let usage = on_source
        .inspect_err(|reason| problems.push(format!("The size of the data on node {from} is unknown: {reason}.")))
        .ok()
        .map(|(usage, _)| usage);
    let free = on_target
        .inspect_err(|reason| problems.push(format!("The free space on node {to} is unknown: {reason}.")))
        .ok()
        .map(|(_, free)| free);
    problems.extend(usage.iter().flat_map(|usage| obstacles(&names, usage, &from)));
    let total = |count: fn(&VolumeUsage) -> u64| Some(usage.as_ref()?.values().map(count).fold(0, u64::saturating_add));
    let (bytes, files) = (total(|usage| usage.bytes), total(|usage| usage.files));
    let mut fits = total(VolumeUsage::disk_bytes).zip(free).map(|(bytes, free)| space_needed(bytes) <= free.bytes);
    if fits == Some(false) {
        problems.push(format!("Node {to} has too little disk space: free some space, or choose another node."));
    }
    if files.zip(free.and_then(|free| free.inodes)).is_some_and(|(files, inodes)| inodes < inodes_needed(files)) {
        fits = Some(false);
        problems.push(format!("Node {to} has too few free inodes: delete some files, or choose another node."));
    }
    Some(VolumeMovePlan {
        volumes: names.iter().map(ToString::to_string).collect(),
        services: stopped_services(state, &names, [source, target]),
        source: convert::operation_node(state, operation, source),
        target: convert::operation_node(state, operation, target),
        bytes,
        files,
        free_bytes: free.map(|free| free.bytes),
        fits,
        downtime: usage.map(|usage| volume_operations::estimate_downtime(state, operation, &usage).into()),
        problems,
    })
}

/// Describes the volumes that the source cannot send.
fn obstacles(names: &[VolumeName], usage: &BTreeMap<VolumeName, VolumeUsage>, source: &str) -> Vec<String> {
    let obstacle = |name: &VolumeName| match usage.get(name) {
        None => Some(format!("Volume {name} cannot be moved: it does not exist on the source node {source}.")),
        Some(usage) => usage.unsupported.as_ref().map(|reason| format!("The move would fail: {reason}.")),
    };
    names.iter().filter_map(obstacle).collect()
}

/// Returns the services that a move stops: those with a task that mounts one of `volumes` on one of `nodes`. Jobs are
/// excluded, because a move waits for them to finish.
fn stopped_services(state: &Snapshot, volumes: &[VolumeName], nodes: [&NodeId; 2]) -> Vec<String> {
    let tasks = volumes.iter().flat_map(|name| state.tasks_mounting(name));
    let stopped = tasks.filter(|task| {
        let is_live = task.desired <= TaskState::Running && !task.status.state.is_terminal();
        is_live && task.job_iteration.is_none() && task.node_id.as_ref().is_some_and(|node| nodes.contains(&node))
    });
    stopped.map(|task| task.service_name.to_string()).collect::<BTreeSet<_>>().into_iter().collect()
}
