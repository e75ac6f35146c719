//! The cost of volume moves in a dry run: the bytes to copy, the target's free space and the estimated downtime.
//! Also asks the target whether the tasks could start there, and nodes whether they still have a volume.

use super::node_queries::{self, hostname};
use crate::Api;
use crate::state::node_calls::CONCURRENT_CALLS_MAX;
use docker_api::{DryRunReport, VolumeMovePlan};
use engine::VolumeSize;
use engine::staging::{FreeSpace, inodes_needed, space_needed};
use features::volume_operations::{self, foreign};
use futures::{StreamExt as _, future, stream};
use model::{NodeId, TaskState, VolumeName, VolumeOperation, VolumeRequest, VolumeResponse, VolumeUsage};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Object, Snapshot, Transaction};

/// The time that a node has to measure the volumes of one move.
pub(super) const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

/// The checks that only the move itself can make.
const UNCHECKED: &str = "A plan neither pulls images nor starts containers. The move fails before it stops a task if the \
                         target cannot pull an image, and goes back if a task does not run there.";

/// A move whose space is not checked yet, with the space that it needs and the free space on its target.
struct Measured {
    plan: VolumeMovePlan,
    space: Option<(VolumeSize, FreeSpace)>,
}

/// Returns the move or the restore that the changes start, if any.
pub(crate) fn requested_transfer(changes: &[Transaction]) -> Option<Arc<VolumeOperation>> {
    changes.iter().flat_map(|transaction| &transaction.changes).find_map(|change| match change {
        Change::Put(Object::VolumeOperation(operation)) if operation.target.is_some() => Some(operation.clone()),
        _ => None,
    })
}

/// Returns the report for a move that a user requested.
pub(crate) async fn move_report(api: &Api, state: &Snapshot, operation: &VolumeOperation) -> DryRunReport {
    let volume_moves = measure_all(api, state, std::slice::from_ref(operation)).await;
    let objects = volume_moves.iter().flat_map(|plan| {
        let (source, target) = (&plan.source.hostname, &plan.target.hostname);
        plan.volumes.iter().map(move |name| format!("volume {name}: node {source} -> {target}"))
    });
    DryRunReport {
        changes: true,
        objects: objects.collect(),
        ends: if volume_moves.iter().any(|plan| plan.fails) { "the move would fail" } else { "settled" }.into(),
        notes: vec![UNCHECKED.into()],
        warnings: control::anonymous_volumes::operation_warnings(state, operation),
        volume_moves,
        ..Default::default()
    }
}

/// Asks the nodes for the cost of each move. Moves to the same node share its free space.
pub(crate) async fn measure_all(api: &Api, state: &Snapshot, moves: &[VolumeOperation]) -> Vec<VolumeMovePlan> {
    let calls: Vec<_> = moves.iter().map(|operation| measure(api, state, operation)).collect();
    let plans: Vec<_> = stream::iter(calls).buffered(CONCURRENT_CALLS_MAX).collect().await;
    let mut planned: BTreeMap<String, VolumeSize> = BTreeMap::new();
    let check_space = |Measured { mut plan, space }: Measured| {
        let Some((size, free)) = space else { return plan };
        let (earlier, to) = (planned.entry(plan.target.id.clone()).or_default(), &plan.target.hostname);
        let (bytes, files) = (earlier.bytes.saturating_add(size.bytes), earlier.files.saturating_add(size.files));
        let has_bytes = space_needed(bytes) <= free.bytes;
        let has_inodes = free.inodes.is_none_or(|inodes| inodes_needed(files) <= inodes);
        if !has_bytes {
            plan.problems
                .push(format!("Node {to} has too little disk space: free some space, or choose another node."));
        }
        if !has_inodes {
            plan.problems
                .push(format!("Node {to} has too few free inodes: delete some files, or choose another node."));
        }
        let fits = has_bytes && has_inodes;
        if fits {
            *earlier = VolumeSize { bytes, files };
        }
        VolumeMovePlan { fits: Some(fits), fails: plan.fails || !fits, ..plan }
    };
    plans.into_iter().flatten().map(check_space).collect()
}

/// Queries the source and target nodes for the cost of a move. Returns `None` if there is no source or no target.
async fn measure(api: &Api, state: &Snapshot, operation: &VolumeOperation) -> Option<Measured> {
    let (source, target) = (operation.source.as_ref()?, operation.target.as_ref()?);
    let names: Vec<VolumeName> = operation.volumes.keys().cloned().collect();
    let (existing, on_source, on_target, start_obstacles) = future::join4(
        find_on_target(api, state, operation, target),
        node_queries::inspect(api, state, source, names.clone(), false, MEASURE_TIMEOUT),
        node_queries::inspect(api, state, target, Vec::new(), false, MEASURE_TIMEOUT),
        start_obstacles(api, state, operation, target),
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
    let mut certain: Vec<_> = usage.iter().flat_map(|usage| obstacles(&names, usage, &from)).collect();
    match start_obstacles {
        Ok(found) => certain.extend(found.iter().map(|obstacle| format!("Node {to} cannot run {obstacle}."))),
        Err(reason) => problems.push(format!("It is unknown whether the tasks can start on node {to}: {reason}.")),
    }
    let refusal = existing.and_then(|found| foreign::check_target(state, operation, &found).err());
    certain.extend(refusal.map(|reason| format!("The move would fail: {reason}.")));
    let fails = !certain.is_empty();
    problems.extend(certain);
    let total = |count: fn(&VolumeUsage) -> u64| Some(usage.as_ref()?.values().map(count).fold(0, u64::saturating_add));
    let (bytes, files) = (total(|usage| usage.bytes), total(|usage| usage.files));
    let size = total(VolumeUsage::disk_bytes).zip(files).map(|(bytes, files)| VolumeSize { bytes, files });
    let plan = VolumeMovePlan {
        volumes: names.iter().map(ToString::to_string).collect(),
        services: stopped_services(state, &names, [source, target]),
        source: convert::operation_node(state, operation, source),
        target: convert::operation_node(state, operation, target),
        bytes,
        files,
        free_bytes: free.map(|free| free.bytes),
        fits: None,
        fails,
        downtime: usage.map(|usage| volume_operations::estimate_downtime(state, operation, &usage).into()),
        problems,
    };
    Some(Measured { plan, space: size.zip(free) })
}

/// Returns those of the operation's volumes that the target already has, or `None` if it cannot tell.
pub(super) async fn find_on_target(
    api: &Api,
    state: &Snapshot,
    operation: &VolumeOperation,
    target: &NodeId,
) -> Option<foreign::Found> {
    let query = model::DataQuery { volumes: operation.volumes.keys().cloned().collect(), ..Default::default() };
    match node_queries::call(api, state, target, VolumeRequest::FindData(query), MEASURE_TIMEOUT).await {
        Ok(VolumeResponse::Data(findings)) => Some(findings.volumes),
        _ => None,
    }
}

/// Asks the target for the reasons why the tasks could not start there.
pub(super) async fn start_obstacles(
    api: &Api,
    state: &Snapshot,
    operation: &VolumeOperation,
    target: &NodeId,
) -> Result<Vec<String>, String> {
    let request = VolumeRequest::CheckTasks { tasks: volume_operations::arriving_tasks(state, operation) };
    match node_queries::call(api, state, target, request, MEASURE_TIMEOUT).await? {
        VolumeResponse::Obstacles(obstacles) => Ok(obstacles),
        _ => Err("the node sent an unexpected response".into()),
    }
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
pub(super) fn stopped_services(state: &Snapshot, volumes: &[VolumeName], nodes: [&NodeId; 2]) -> Vec<String> {
    let tasks = volumes.iter().flat_map(|name| state.tasks_mounting(name));
    let stopped = tasks.filter(|task| {
        let is_live = task.desired <= TaskState::Running && !task.status.state.is_terminal();
        is_live && task.job_iteration.is_none() && task.node_id.as_ref().is_some_and(|node| nodes.contains(&node))
    });
    stopped.map(|task| task.service_name.to_string()).collect::<BTreeSet<_>>().into_iter().collect()
}
