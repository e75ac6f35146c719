//! Finds the tasks that the task history has dropped, but whose logs a node has saved.
//!
//! The managers do not record where such tasks ran, so every node is asked. Services are identified by ID, so a service
//! never gets the logs of an earlier one with the same name.

use super::format::Origin;
use crate::Api;
use futures::StreamExt as _;
use model::{NodeId, NodeState, SavedLog, SavedLogsQuery};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;
use tokio::time::{Instant, timeout, timeout_at};

/// The number of nodes that are asked at once.
const MAX_CONCURRENT_NODES: usize = 32;
/// How long to wait for one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for all nodes.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the newest removed tasks that the query selects, oldest first, and the nodes that did not list theirs. Nodes
/// that are down are not asked.
pub(super) async fn find(api: &Api, snapshot: &Snapshot, query: &SavedLogsQuery) -> (Vec<Origin>, BTreeSet<NodeId>) {
    let mut skipped: BTreeSet<NodeId> =
        snapshot.nodes().filter(|node| node.status.state != NodeState::Down).map(|node| node.id.clone()).collect();
    let nodes = skipped.clone();
    let mut responses =
        futures::stream::iter(nodes).map(|node| ask(api, node, query)).buffer_unordered(MAX_CONCURRENT_NODES);
    let deadline = Instant::now() + TOTAL_TIMEOUT;
    let mut newest = BTreeMap::new();
    while let Ok(Some((node, logs))) = timeout_at(deadline, responses.next()).await {
        let Some(logs) = logs else { continue };
        skipped.remove(&node);
        // A task that still exists is read like any other.
        for log in logs.into_iter().filter(|log| query.selects(log) && snapshot.task(&log.task).is_none()) {
            let key = (log.last_unix_ns, log.task.clone());
            let origin =
                Origin { task: log.task, service: log.service, node: Some(node.clone()), removed_slot: Some(log.slot) };
            newest.insert(key, origin);
            if newest.len() > SavedLogsQuery::LOGS_MAX {
                newest.pop_first();
            }
        }
    }
    (newest.into_values().collect(), skipped)
}

async fn ask(api: &Api, node: NodeId, query: &SavedLogsQuery) -> (NodeId, Option<Vec<SavedLog>>) {
    let response = timeout(NODE_TIMEOUT, api.deps().swarm.saved_logs(node.clone(), query.clone())).await;
    (node, response.ok().and_then(Result::ok))
}
