//! Finds paths on the nodes, so that `stack deploy` can tell which relative mounts work as bind mounts.

use super::node_queries;
use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use compact::Collect;
use docker_api::{Failure, HostPaths, HostPathsRequest};
use model::{Feature, NodeId, VolumeRequest, VolumeResponse};
use std::time::Duration;

/// The maximum number of paths in a request.
const PATHS_MAX: usize = 1000;
/// The time that all nodes together have to answer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// `POST /swarmlite/host-paths`
pub(crate) async fn find(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let HostPathsRequest { paths } = request.json().await?;
    if paths.len() > PATHS_MAX {
        return Err(Failure::bad_request(format_args!("cannot look for more than {PATHS_MAX} paths on the nodes")));
    }
    let (state, paths) = (&api.read(&request).await?, &paths);
    state.require(Feature::RelativeMounts).map_err(|error| Failure::new(501, error))?;
    let nodes: Vec<NodeId> = state.nodes().map(|node| node.id.clone()).collect();
    let calls = nodes.into_iter().map(|node| async move {
        let request = VolumeRequest::FindPaths { paths: paths.clone() };
        match node_queries::call(api, state, &node, request, SEARCH_TIMEOUT).await {
            Ok(VolumeResponse::Paths(found)) => Some((node, found)),
            _ => None,
        }
    });
    let mut answers = node_queries::collect_within(SEARCH_TIMEOUT, calls.collect()).await.into_iter().collect_map();
    let mut result = HostPaths { searched: answers.len() as u64, ..HostPaths::default() };
    for node in state.nodes() {
        let name = node_queries::hostname(state, &node.id);
        match answers.remove(&node.id) {
            Some(found) => found.into_iter().for_each(|path| result.found.entry(path).or_default().push(name.clone())),
            None => result.unsearched.push(name),
        }
    }
    Ok(json(&result))
}
