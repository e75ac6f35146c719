//! Finds the volumes that have a stack's label on the nodes, and deletes those that the swarm has no record of.

use super::node_queries;
use crate::Api;
use crate::state::node_calls::collect_within;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use convert::lookup;
use docker_api::{Failure, StackVolume, StackVolumeList, UnsearchedNode};
use features::access::Purpose;
use features::audit::Subject;
use features::stack_volumes;
use model::{Node, NodeId, NodeState, VolumeName, VolumeRequest, VolumeResponse};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;
use tokio::time::{Instant, sleep, timeout};

/// The time that all nodes together have to list their volumes.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The time that a node has to delete a volume.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a removal is repeated after temporary failures, for example while the node removes a task's container.
const RETRY_PERIOD: Duration = Duration::from_secs(15);
/// The delay between those attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// `GET /swarmlite/stacks/{id}/volumes`
pub(crate) async fn list(api: &Api, request: &Request, stack: &str) -> Result<Reply, Failure> {
    let state = api.read_for(request, Purpose::Diagnosis).await?;
    let mut results = search(api, &state, stack).await;
    let mut list = StackVolumeList::default();
    for node in state.nodes() {
        let shown = convert::node_with_hostname(&state, &node.id, "");
        let result = results.remove(&node.id).unwrap_or_else(|| Err("the node did not respond in time".to_owned()));
        match require_available(node).and(result) {
            Err(error) => list.unsearched.push(UnsearchedNode { node: shown, error }),
            Ok(volumes) => {
                for (name, is_plain) in volumes {
                    let may_be_shared = || "it has a driver or driver options, so its data may be shared".to_owned();
                    let reason = stack_volumes::keep_reason(&state, stack, node, &name);
                    let keep_reason = reason.or_else(|| (!is_plain).then(may_be_shared)).unwrap_or_default();
                    list.volumes.push(StackVolume { name: name.to_string(), node: shown.clone(), keep_reason });
                }
            }
        }
    }
    Ok(json(&list))
}

/// Returns the results of the available nodes that respond in time.
async fn search(
    api: &Api,
    state: &Snapshot,
    stack: &str,
) -> BTreeMap<NodeId, Result<BTreeMap<VolumeName, bool>, String>> {
    let nodes: Vec<NodeId> =
        state.nodes().filter(|node| require_available(node).is_ok()).map(|node| node.id.clone()).collect();
    let calls = nodes.into_iter().map(|node| async move {
        let request = VolumeRequest::ListOfStack { stack: stack.to_owned() };
        let result = match node_queries::call(api, state, &node, request, SEARCH_TIMEOUT).await {
            Ok(VolumeResponse::OfStack(volumes)) => Ok(volumes),
            Ok(_) => Err("the node sent an unexpected response".to_owned()),
            Err(reason) => Err(reason),
        };
        Some((node, result))
    });
    collect_within(SEARCH_TIMEOUT, calls.collect()).await.into_iter().collect()
}

/// `DELETE /swarmlite/stacks/{id}/volumes`
pub(crate) async fn remove(api: &Api, request: Request, stack: &str) -> Result<Reply, Failure> {
    let started = Instant::now();
    loop {
        let (_, state) = api.read_for_write().await?;
        let name = lookup::volume_name(&state, request.query.get("name"))?;
        let node = lookup::node(&state, request.query.get("node"))?;
        let host = node_queries::hostname(&state, &node.id);
        let detail = format!("on node {host}");
        api.set_audit_subject(Subject { object: name.to_string(), stack: stack.to_owned(), detail });
        let failure = |status: u16, reason: &str| {
            Failure::new(status, format_args!("cannot delete volume {name} on node {host}: {reason}"))
        };
        if let Some(user) = stack_volumes::user(&state, node, &name) {
            return Err(failure(409, &format!("service {user} mounts it; remove the service first")));
        }
        if let Some(reason) = stack_volumes::keep_reason(&state, stack, node, &name) {
            return Err(failure(409, &reason));
        }
        require_available(node).map_err(|reason| failure(409, &reason))?;
        let call = VolumeRequest::RemoveOfStack { stack: stack.to_owned(), volume: name.clone() };
        match timeout(REMOVE_TIMEOUT, api.deps().swarm.call_volume(&node.id, call)).await {
            Ok(Ok(_)) => return Ok(empty()),
            Ok(Err(error)) if error.retryable && started.elapsed() < RETRY_PERIOD => {}
            Ok(Err(error)) => return Err(failure(502, &error.message)),
            Err(_) => return Err(failure(502, "the node did not finish in time; check its engine")),
        }
        sleep(RETRY_DELAY).await;
    }
}

fn require_available(node: &Node) -> Result<(), String> {
    if node.status.state == NodeState::Ready { Ok(()) } else { Err("the node is not ready".to_owned()) }
}
