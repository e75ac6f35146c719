//! Asks the nodes for the host paths that they are not known to have. Only the times of the questions are in memory, so
//! a new leader asks again.

use crate::volume_operations::VolumeExecutor;
use features::existing_data::Findings;
use features::host_paths::{learn, questions};
use futures::future::join_all;
use model::{DataFindings, DataQuery, NodeId, ServiceId, Timestamp, VolumeCall, VolumeRequest, VolumeResponse};
use seams::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Event, StoreClient, Transaction};
use tokio::time::{Instant, sleep, timeout};

/// The time until a node is asked again, because a user may have created or mounted a path there.
const ASK_INTERVAL: Duration = Duration::from_secs(10);
/// The number of nodes that one pass asks. Those that have waited longest come first.
const NODES_MAX: usize = 32;
/// The time that a node has to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest pause between two passes.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// A pause is at least this many times as long as the decision before it, which shares a thread with the control loops.
const PAUSE_FACTOR: u32 = 10;
/// How often the answers of one pass are proposed for a service that keeps changing.
const ATTEMPTS_MAX: usize = 3;

/// Runs until the future is dropped. `store` must accept proposals only in the leader's current term.
pub async fn run(store: Arc<dyn StoreClient>, clock: Arc<dyn Clock>, executor: Arc<dyn VolumeExecutor>) {
    let mut changes = store.changes();
    let mut asked_at: BTreeMap<NodeId, Instant> = BTreeMap::new();
    loop {
        // This pass reads a state that includes the queued commits.
        while let Some(Event::Commit(_) | Event::Resync) = changes.try_next() {}
        let began = Instant::now();
        let open = questions(&store.local());
        let (pause, is_idle) = (MIN_PAUSE.max(began.elapsed() * PAUSE_FACTOR), open.is_empty());
        asked_at.retain(|node, _| open.contains_key(node));
        let is_due = |node: &NodeId| asked_at.get(node).is_none_or(|at| at.elapsed() >= ASK_INTERVAL);
        let mut due = Vec::from_iter(open.into_iter().filter(|(node, _)| is_due(node)));
        due.sort_by_key(|(node, _)| asked_at.get(node).copied());
        let mut calls = Vec::new();
        for (node, paths) in due.into_iter().take(NODES_MAX) {
            asked_at.insert(node.clone(), began);
            calls.push(ask(&*executor, node, paths));
        }
        let findings = join_all(calls).await.into_iter().flatten().collect::<BTreeMap<_, _>>();
        record(&*store, &*clock, &findings).await;
        if is_idle {
            changes.next_non_task_change().await;
        }
        sleep(pause).await;
    }
}

/// Returns the node's answer if it has any of the paths.
async fn ask(executor: &dyn VolumeExecutor, node: NodeId, paths: BTreeSet<String>) -> Option<(NodeId, DataFindings)> {
    let request = VolumeRequest::FindData(DataQuery { paths, ..DataQuery::default() });
    match timeout(CALL_TIMEOUT, executor.call(&node, VolumeCall { fence: None, request })).await {
        Ok(Ok(VolumeResponse::Data(found))) if !found.paths.is_empty() => Some((node, found)),
        _ => None,
    }
}

async fn record(store: &dyn StoreClient, clock: &dyn Clock, findings: &Findings) {
    if findings.is_empty() {
        return;
    }
    let services: Vec<ServiceId> = store.local().services().map(|service| service.id.clone()).collect();
    for id in &services {
        for _ in 0..ATTEMPTS_MAX {
            let changed = {
                let state = store.local();
                state.service(id).and_then(|service| learn(&state, service, findings))
            };
            let Some(service) = changed else { break };
            let mut transaction = Transaction::new(Timestamp::from_unix(clock.unix_now()));
            transaction.update(service);
            let Err(error) = store.propose(transaction).await else { break };
            tracing::debug!(service = %id, %error, "failed to store the nodes that have a host path; retrying");
        }
    }
}
