//! Starts the backups of whole stacks, and lists their points.

use super::node_queries::{self, hostname};
use super::operations::{failure, new_id};
use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use control::backup_settings::credentials;
use docker_api::{BackupRun, Failure, HostPathSize};
use features::access::Purpose;
use features::backup_scope::host_paths;
use features::volume_operations::Batch;
use features::volume_operations::stack_backup::BackupPlan;
use features::volume_operations::stack_restore::restorable_names;
use model::{BackupPoint, NodeId, Timestamp, VolumeName, VolumeRequest, VolumeResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Snapshot, Transaction};

/// The time that a node has to list the points. It is shorter than the CLI's timeout.
const LIST_TIMEOUT: Duration = Duration::from_secs(45);
/// The time that a node has to measure its host paths.
const SIZE_TIMEOUT: Duration = Duration::from_secs(30);

/// `POST /swarmlite/backup/run`
pub(crate) async fn run(api: &Api, request: Request) -> Result<Reply, Failure> {
    let stack = Some(request.query.get("stack")).filter(|stack| !stack.is_empty());
    // A limited user gets the backups of the stacks that they see, and learns of no others.
    let view = api.read_for(&request, Purpose::Diagnosis).await?;
    if let Some(other) = BackupPlan::obstacle(&view, stack) {
        return Ok(json(&BackupRun {
            waits_for: Some(convert::volume_operation(&view, other, api.now())),
            ..BackupRun::default()
        }));
    }
    let mut plan = BackupPlan::new(&view, stack, &|| new_id(api), api.now()).map_err(failure)?;
    if api.is_admin() {
        plan.include_state(&view, new_id(api), api.now());
    }
    let operations = start(api, |state, now| plan.start(state, now).map_err(failure)).await?;
    Ok(json(&BackupRun { operations, missing: plan.gaps, waits_for: None }))
}

/// Stores the operations that `build` returns, and describes them.
pub(super) async fn start(
    api: &Api,
    build: impl Fn(&Snapshot, Timestamp) -> Result<Batch, Failure> + Sync,
) -> Result<Vec<docker_api::VolumeOperation>, Failure> {
    let mut shown = Vec::new();
    api.change(|state, now| {
        let Batch { operations, transaction } = build(state, now)?;
        shown = describe(state, operations, now);
        Ok::<Transaction, _>(transaction)
    })
    .await?;
    Ok(shown)
}

/// Describes operations that are about to be stored.
pub(crate) fn describe(
    state: &Snapshot,
    operations: Vec<model::VolumeOperation>,
    now: Timestamp,
) -> Vec<docker_api::VolumeOperation> {
    let show = |mut operation: model::VolumeOperation| {
        operation.meta.created_at = now;
        convert::volume_operation(state, &operation, now)
    };
    operations.into_iter().map(show).collect()
}

/// `GET /swarmlite/stacks/{id}/backups`
pub(crate) async fn list(api: &Api, request: &Request, stack: &str) -> Result<Reply, Failure> {
    let state = api.read_for(request, Purpose::Diagnosis).await?;
    let points = points(api, &state, None, restorable_names(&state, stack).map_err(failure)?).await?;
    Ok(json(&Vec::from_iter(points.iter().map(|point| convert::backup_point(&state, point)))))
}

/// Asks `node`, or else a suitable one, for the points that have one of the volumes.
pub(super) async fn points(
    api: &Api,
    state: &Snapshot,
    node: Option<&NodeId>,
    volumes: BTreeSet<VolumeName>,
) -> Result<Vec<BackupPoint>, Failure> {
    let repository = credentials(state).map_err(Failure::bad_request)?.repository;
    let Some(first) = volumes.first() else { return Ok(Vec::new()) };
    let node = node
        .cloned()
        .or_else(|| listing_node(api, state, first))
        .ok_or_else(|| Failure::new(409, "cannot list the backups: no node is ready"))?;
    let reason =
        match node_queries::call(api, state, &node, VolumeRequest::ListPoints { repository, volumes }, LIST_TIMEOUT)
            .await
        {
            Ok(VolumeResponse::Points(points)) => return Ok(points),
            Ok(_) => "unexpected response; check that the node runs the same Swarmlite release".to_owned(),
            Err(reason) => reason,
        };
    Err(Failure::new(502, format_args!("cannot list the backups: node {}: {reason}", hostname(state, &node))))
}

/// Selects the node that reads the repository. The first choice is a node with a current copy of the volume, because
/// such a node needs restic and repository access anyway. The next choices are this node, and then any available node.
fn listing_node(api: &Api, state: &Snapshot, volume: &VolumeName) -> Option<NodeId> {
    let copies = state.volume(volume).into_iter().flat_map(|volume| &volume.copies);
    let current = copies.filter(|copy| !copy.services.is_empty()).map(|copy| copy.node.clone());
    let preferred = current.chain(api.deps().swarm.local().node_id).filter_map(|id| state.node(&id));
    preferred.chain(state.nodes()).find(|node| node_queries::is_available(node)).map(|node| node.id.clone())
}

/// Measures the host paths that backups can include.
pub(super) async fn host_path_sizes(api: &Api, state: &Snapshot) -> Vec<HostPathSize> {
    let mut by_node: BTreeMap<NodeId, Vec<VolumeName>> = BTreeMap::new();
    for (name, node) in host_paths(state, state.services().map(AsRef::as_ref)) {
        by_node.entry(node).or_default().push(name);
    }
    let calls =
        by_node.iter().map(|(node, names)| node_queries::inspect(api, state, node, names.clone(), false, SIZE_TIMEOUT));
    let sizes = futures::future::join_all(calls)
        .await
        .into_iter()
        .flatten()
        .flat_map(|(usage, _)| usage)
        .collect::<BTreeMap<_, _>>();
    let describe = |name: &VolumeName| {
        let (stack, path) = name.stack_and_path()?;
        Some(HostPathSize {
            stack: stack.to_owned(),
            path: path.to_owned(),
            size: sizes.get(name).map(|usage| usage.bytes),
        })
    };
    by_node.values().flatten().filter_map(describe).collect()
}
