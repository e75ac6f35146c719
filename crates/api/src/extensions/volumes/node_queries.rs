//! Queries nodes for volume sizes and for the progress of volume operations, which are not in the Raft store. If a node
//! does not respond in time, its sizes and progress are omitted, and the API request still succeeds.

use crate::Api;
use crate::state::node_calls::collect_within;
use convert::CopySizes;
use docker_api::GoDuration;
use engine::staging::FreeSpace;
use model::{
    CopyOrigin, DataQuery, Node, NodeId, NodeState, OperationKind, OperationPhase, Volume, VolumeName, VolumeOperation,
    VolumeOperationId, VolumeRequest, VolumeResponse, VolumeUsage,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;
use tokio::time::timeout;

/// The overall timeout for collecting sizes from the nodes.
const SIZE_TIMEOUT: Duration = Duration::from_secs(3);
/// The overall timeout for collecting progress from the nodes.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether the node can answer requests about volumes.
pub(super) fn is_available(node: &Node) -> bool {
    node.status.state == NodeState::Ready
}

/// Sends a request to a node. The error states the cause, but does not name the node.
pub(super) async fn call(
    api: &Api,
    state: &Snapshot,
    id: &NodeId,
    request: VolumeRequest,
    limit: Duration,
) -> Result<VolumeResponse, String> {
    if !state.node(id).is_some_and(|node| is_available(node)) {
        return Err("the node is not ready".to_owned());
    }
    match timeout(limit, api.deps().swarm.call_volume(id, request)).await {
        Ok(result) => result.map_err(|failure| failure.message),
        Err(_) => Err(format!("the node did not respond within {}", GoDuration::from(limit))),
    }
}

/// Returns the usage of those volumes that exist on the node, and the node's free disk space. With
/// `allow_partial`, a volume that cannot be measured is omitted.
pub(super) async fn inspect(
    api: &Api,
    state: &Snapshot,
    node: &NodeId,
    volumes: Vec<VolumeName>,
    allow_partial: bool,
    limit: Duration,
) -> Result<(BTreeMap<VolumeName, VolumeUsage>, FreeSpace), String> {
    match call(api, state, node, VolumeRequest::Inspect { volumes, allow_cached: true, allow_partial }, limit).await? {
        VolumeResponse::Usage { volumes, free_bytes, free_inodes } => {
            Ok((volumes, FreeSpace { bytes: free_bytes, inodes: free_inodes }))
        }
        _ => Err("the node sent an unexpected response".into()),
    }
}

/// Returns the sizes of the volumes' copies, including stale ones.
pub(super) async fn sizes(api: &Api, state: &Snapshot, volumes: &[&Arc<Volume>]) -> CopySizes {
    let mut by_node: BTreeMap<NodeId, Vec<VolumeName>> = BTreeMap::new();
    for volume in volumes {
        let copies = volume.copies.iter().chain(volume.only_separate()).map(|copy| (&copy.node, &volume.id));
        for (node, name) in copies.chain(volume.replaced.iter().map(|copy| (&copy.node, &copy.name))) {
            by_node.entry(node.clone()).or_default().push(name.clone());
        }
    }
    let calls = by_node.into_iter().map(|(node, names)| async move {
        let (usage, _) = inspect(api, state, &node, names, true, SIZE_TIMEOUT).await.ok()?;
        Some((node, usage))
    });
    let mut sizes = CopySizes::new();
    for (node, usage) in collect_within(SIZE_TIMEOUT, calls.collect()).await {
        sizes.extend(usage.into_iter().map(|(name, usage)| ((node.clone(), name), usage.bytes)));
    }
    sizes
}

/// Returns the originals that their nodes no longer have, each with its node. The records can be outdated, because the
/// owner of an original deletes it without the swarm, and a restored state predates later removals.
pub(super) async fn deleted_originals(
    api: &Api,
    state: &Snapshot,
    volumes: &[&Arc<Volume>],
) -> Vec<(NodeId, VolumeName)> {
    let mut by_node: BTreeMap<NodeId, DataQuery> = BTreeMap::new();
    for volume in volumes {
        let own = volume.copies.iter().filter(|copy| copy.is_original() && copy.origin == CopyOrigin::Volume);
        let renamed = volume.replaced.iter().filter(|copy| copy.origin == CopyOrigin::Volume);
        for (node, name) in own.map(|copy| (&copy.node, &volume.id)).chain(renamed.map(|copy| (&copy.node, &copy.name)))
        {
            by_node.entry(node.clone()).or_default().volumes.insert(name.clone());
        }
    }
    let calls = by_node.into_iter().map(|(node, query)| async move {
        let answer = call(api, state, &node, VolumeRequest::FindData(query.clone()), SIZE_TIMEOUT).await;
        let Ok(VolumeResponse::Data(found)) = answer else { return None };
        let deleted = query.volumes.into_iter().filter(|name| !found.volumes.contains_key(name));
        Some(Vec::from_iter(deleted.map(|name| (node.clone(), name))))
    });
    collect_within(SIZE_TIMEOUT, calls.collect()).await.concat()
}

/// Sets `DoneBytes` in each operation that is copying data. The same operation may be passed in several times.
pub(super) async fn add_progress(api: &Api, state: &Snapshot, shown: Vec<&mut docker_api::VolumeOperation>) {
    let mut calls = BTreeMap::new();
    for id in shown.iter().filter_map(|operation| operation.id.parse::<VolumeOperationId>().ok()) {
        if let Some(operation) = state.volume_operation(&id) {
            calls.insert(id, done_bytes(api, state, operation));
        }
    }
    let calls = calls.into_values().collect();
    let done: BTreeMap<String, u64> = collect_within(PROGRESS_TIMEOUT, calls).await.into_iter().collect();
    for operation in shown {
        operation.done_bytes = done.get(&operation.id).copied();
    }
}

/// Returns the operation's ID, and how many bytes its current copy pass has processed across all volumes.
async fn done_bytes(api: &Api, state: &Snapshot, operation: &VolumeOperation) -> Option<(String, u64)> {
    if !matches!(operation.phase, OperationPhase::Copying | OperationPhase::Finalizing) {
        return None;
    }
    let node =
        if matches!(operation.kind, OperationKind::Restore { .. }) { &operation.target } else { &operation.source };
    let request = VolumeRequest::Progress { operation: operation.id.clone() };
    let Ok(VolumeResponse::Progress(Some(progress))) =
        call(api, state, node.as_ref()?, request, PROGRESS_TIMEOUT).await
    else {
        return None;
    };
    // The node reports progress only for the volume that it is copying. It copies the volumes in the order of their
    // names, so add the sizes of the earlier volumes. During a restore, the node reports the name of the staging
    // volume, which is the temporary volume that receives the data.
    let current = progress.volume.as_ref();
    let position = operation.volumes.iter().position(|(name, volume)| {
        current == Some(name) || volume.staging.as_ref().is_some_and(|staging| current == Some(&staging.name))
    });
    let completed = operation.volumes.values().take(position.unwrap_or(0)).filter_map(|volume| volume.bytes);
    Some((operation.id.to_string(), completed.fold(progress.done_bytes, u64::saturating_add)))
}

/// Returns a node's hostname for a message.
pub(super) fn hostname(state: &Snapshot, node: &NodeId) -> String {
    convert::node_with_hostname(state, node, "").hostname
}
