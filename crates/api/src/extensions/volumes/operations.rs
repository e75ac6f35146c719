//! Starts, lists and cancels volume operations. A handler only stores the operation; the leader carries it out.

use super::node_queries;
use crate::Api;
use crate::transport::reply::{Reply, json, json_with};
use crate::transport::request::Request;
use control::volume_moves::OperationError;
use convert::lookup;
use docker_api::{Failure, VolumeMoveRequest, VolumeRestoreRequest, VolumeRevertRequest};
use features::existing_data::Revert;
use features::volume_operations::{self, Removal, RestoreOptions, Started};
use http::StatusCode;
use model::{NodeId, OperationOutcome, Timestamp, VolumeName, VolumeOperationId};
use seams::RandExt as _;
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// How long a deployment waits for a revert, which copies no data.
const REVERT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `GET /swarmlite/volume-operations`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let state = api.read(request).await?;
    let operations = match request.query.get("volume") {
        "" => convert::newest_first(state.volume_operations()),
        name => convert::newest_first(state.operations_of(&name.parse().map_err(Failure::bad_request)?)),
    };
    let now = api.now();
    Ok(json(&operations.iter().map(|op| convert::volume_operation(&state, op, now)).collect::<Vec<_>>()))
}

/// `GET /swarmlite/volume-operations/{id}`
pub(crate) async fn inspect(api: &Api, request: &Request, id: &str) -> Result<Reply, Failure> {
    let state = api.read(request).await?;
    let mut shown = convert::volume_operation(&state, lookup::volume_operation(&state, id)?, api.now());
    node_queries::add_progress(api, &state, vec![&mut shown]).await;
    Ok(json(&shown))
}

/// `POST /swarmlite/volume-operations/{id}/cancel`
pub(crate) async fn cancel(api: &Api, id: &str) -> Result<Reply, Failure> {
    let state = api
        .change_and_read(|state, now| {
            let operation = lookup::volume_operation(state, id)?;
            Ok(volume_operations::cancel(state, &operation.id, now).map_err(failure)?)
        })
        .await?;
    Ok(json(&convert::volume_operation(&state, lookup::volume_operation(&state, id)?, api.now())))
}

/// `POST /swarmlite/volumes/{id}/move`
pub(crate) async fn start_move(api: &Api, mut request: Request, name: &str) -> Result<Reply, Failure> {
    let sent: VolumeMoveRequest = request.json().await?;
    start(api, |state, id, now| {
        let volume = lookup::volume_name(state, name)?;
        let (target, from) = (optional_node(state, &sent.node)?, optional_copy_node(state, &volume, &sent.from)?);
        volume_operations::start_move(state, &volume, target.as_ref(), from.as_ref(), id, now).map_err(failure)
    })
    .await
}

/// `POST /swarmlite/volumes/{id}/backup`
pub(crate) async fn start_backup(api: &Api, name: &str) -> Result<Reply, Failure> {
    start(api, |state, id, now| {
        volume_operations::start_backup(state, &lookup::volume_name(state, name)?, id, now).map_err(failure)
    })
    .await
}

/// `POST /swarmlite/volumes/{id}/restore`
pub(crate) async fn start_restore(api: &Api, mut request: Request, name: &str) -> Result<Reply, Failure> {
    let sent: VolumeRestoreRequest = request.json().await?;
    let at = optional_time(sent.at)?;
    start(api, |state, id, now| {
        let (volume, node) = (lookup::volume_name(state, name)?, optional_node(state, &sent.node)?);
        let backup_id = (!sent.backup.is_empty()).then(|| sent.backup.clone());
        let options = RestoreOptions { at, backup_id, node, ..RestoreOptions::default() };
        let from = if sent.from.is_empty() { volume.clone() } else { lookup::volume_name(state, &sent.from)? };
        volume_operations::start_restore_from(state, &volume, &from, options, id, now).map_err(failure)
    })
    .await
}

/// `POST /swarmlite/volumes/{id}/revert`
pub(crate) async fn start_revert(api: &Api, mut request: Request, name: &str) -> Result<Reply, Failure> {
    let sent: VolumeRevertRequest = request.json().await?;
    start(api, |state, id, now| {
        let volume = lookup::volume_name(state, name)?;
        let node = optional_copy_node(state, &volume, &sent.node)?;
        let copy = (!sent.copy.is_empty()).then(|| lookup::volume_name(state, &sent.copy)).transpose()?;
        volume_operations::start_revert(state, &volume, node.as_ref(), copy.as_ref(), id, now).map_err(failure)
    })
    .await
}

/// `POST /swarmlite/stacks/{id}/failover`
pub(crate) async fn start_failover(api: &Api, stack: &str) -> Result<Reply, Failure> {
    start(api, |state, id, now| volume_operations::start_failover(state, stack, id, now).map_err(failure)).await
}

/// Reverts a volume that no task uses, as a takeover requires before its commit.
pub(crate) async fn revert_and_wait(api: &Api, Revert { volume, node, copy }: &Revert) -> Result<(), Failure> {
    let (store, id) = (api.store()?, new_id(api));
    api.change(|state, now| {
        let started = volume_operations::start_revert(state, volume, Some(node), Some(copy), id.clone(), now);
        Ok(started.map_err(failure)?.transaction)
    })
    .await?;
    let outcome = async {
        loop {
            match store.local().volume_operation(&id).and_then(|operation| operation.outcome.clone()) {
                Some(outcome) => return outcome,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    let reason = match tokio::time::timeout(REVERT_TIMEOUT, outcome).await {
        Ok(OperationOutcome::Succeeded) => return Ok(()),
        Ok(OperationOutcome::Failed(reason)) => reason,
        Ok(OperationOutcome::Canceled) => "the revert was canceled".to_owned(),
        Err(_) => format!("the revert has not finished after {REVERT_TIMEOUT:?}"),
    };
    let remedy = format!("see `swarmlite volume inspect {volume}`, and deploy again");
    Err(Failure::new(409, format_args!("failed to return volume {volume} to Compose's data: {reason}; {remedy}")))
}

/// `DELETE /swarmlite/volumes/{id}`
pub(crate) async fn start_remove(api: &Api, request: Request, name: &str) -> Result<Reply, Failure> {
    let query = request.query;
    let flag = |name| query.parsed_bool(name).map(|value| value.unwrap_or(false));
    let (stale_only, force, node) = (flag("stale")?, flag("force")?, query.get("node"));
    let includes_foreign = flag("foreign")?;
    start(api, |state, id, now| {
        let volume = lookup::volume_name(state, name)?;
        let removal = Removal { stale_only, node: optional_copy_node(state, &volume, node)?, force, includes_foreign };
        volume_operations::start_remove(state, &volume, removal, id, now).map_err(failure)
    })
    .await
}

/// `POST /swarmlite/backup/check`
pub(crate) async fn start_repository_check(api: &Api) -> Result<Reply, Failure> {
    start(api, |state, id, now| volume_operations::repository_check::start(state, id, now).map_err(failure)).await
}

/// `POST /swarmlite/backup/upload`
pub(crate) async fn start_state_backup(api: &Api) -> Result<Reply, Failure> {
    start(api, |state, id, now| volume_operations::start_state_backup(state, id, now).map_err(failure)).await
}

pub(super) fn new_id(api: &Api) -> VolumeOperationId {
    api.deps().env.rand.id25().parse().expect("id25 returns a valid ID")
}

/// Stores the operation that `build` returns, and responds with it.
pub(super) async fn start(
    api: &Api,
    build: impl Fn(&Snapshot, VolumeOperationId, Timestamp) -> Result<Started, Failure> + Sync,
) -> Result<Reply, Failure> {
    let id = new_id(api);
    let mut shown = None;
    api.change(|state, now| {
        let Started { mut operation, transaction } = build(state, id.clone(), now)?;
        // Fill in the creation time for the response. The store records the same time when it commits the transaction.
        operation.meta.created_at = now;
        shown = Some(convert::volume_operation(state, &operation, now));
        Ok(transaction)
    })
    .await?;
    Ok(json_with(StatusCode::ACCEPTED, &shown))
}

/// Go clients send the zero time for a field that is not set.
pub(super) fn optional_time(time: Option<docker_api::GoTime>) -> Result<Option<Timestamp>, Failure> {
    let convert = |at: docker_api::GoTime| {
        let out_of_range = |_| Failure::bad_request(format_args!("invalid time {at}: use a year from 1970 to 2500"));
        u64::try_from(at.unix_ns()).map(Timestamp).map_err(out_of_range)
    };
    time.filter(|at| !at.is_zero()).map(convert).transpose()
}

pub(super) fn optional_node(state: &Snapshot, target: &str) -> Result<Option<NodeId>, Failure> {
    (!target.is_empty()).then(|| lookup::node(state, target).map(|node| node.id.clone())).transpose()
}

/// Like [`optional_node`], but first searches the nodes that have a copy of the volume. This also finds nodes that were
/// removed from the swarm.
fn optional_copy_node(state: &Snapshot, volume: &VolumeName, target: &str) -> Result<Option<NodeId>, Failure> {
    let is_named = |(id, recorded): &(&NodeId, &str)| {
        id.as_str() == target || convert::node_with_hostname(state, id, recorded).hostname == target
    };
    let recorded = state.volume(volume).into_iter().flat_map(|volume| convert::recorded_nodes(volume));
    let named: BTreeSet<_> = recorded.filter(is_named).map(|(id, _)| id).collect();
    if named.is_empty() {
        return optional_node(state, target);
    }
    lookup::unique("node", target, named.into_iter()).map(|id| Some(id.clone()))
}

pub(crate) fn failure(error: OperationError) -> Failure {
    match error {
        OperationError::NotFound(message) => Failure::new(404, message),
        OperationError::Invalid(message) => Failure::new(400, message),
        OperationError::Conflict(message) => Failure::new(409, message),
    }
}
