//! `POST /swarmlite/networks/check`: finds blocked network paths between nodes. The nodes probe each other
//! concurrently. Users select nodes, never addresses, so only the addresses recorded for the swarm's own nodes are
//! probed.

use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use convert::lookup;
use diagnostics::why::ConnectionTrace;
use diagnostics::why::connectivity::{
    self, ConnectivityReport, NodeConnectivity, PathCount, ProbeFailure, ProbePlan, ProbeResponse,
};
use docker_api::{CheckedNode, Failure, NetworkCheck, NetworkCheckRequest, PathCounts};
use futures::future::join_all;
use model::{NodeId, ProbeRequest};
use seams::RandExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// The maximum number of concurrent checks per manager. Each check makes every node send probes to every other node.
pub(crate) const MAX_CONCURRENT_CHECKS: usize = 1;
/// How long to wait for a node's report. The probes take three seconds. The remaining time is for finding the manager
/// that the node is connected to.
const PROBE_TIMEOUT: Duration = Duration::from_secs(12);
/// How long `network why` waits for another check to end. After that, it leaves the paths untested.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// `POST /swarmlite/networks/check`
pub(crate) async fn check(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: NetworkCheckRequest = request.json().await?;
    let state = api.read(&request).await?;
    let selected = sent.nodes.iter().map(|target| Ok(lookup::node(&state, target)?.id.clone()));
    let selected: BTreeSet<NodeId> = selected.collect::<Result<_, Failure>>()?;
    let _permit = api
        .shared
        .network_checks
        .clone()
        .try_acquire_owned()
        .map_err(|_| Failure::new(503, "a network check is already running: wait a few seconds and try again"))?;
    let plan = if sent.encryption { connectivity::plan_encryption_probes } else { connectivity::plan_probes };
    let check = plan(&state, &selected, &api.deps().env.rand.id25());
    let results = probe_all(api, &check).await;
    let mut found = response(connectivity::diagnose(&state, &check, &results), check.skipped);
    if sent.encryption {
        found.encryption_faults = connectivity::encryption_faults(&state, &check, &results);
    }
    Ok(json(&found))
}

/// Tests the paths between the nodes of a trace, if it needs that and the client may run a check.
pub(super) async fn complete_trace(api: &Api, state: &Snapshot, mut trace: ConnectionTrace) -> ConnectionTrace {
    if api.is_admin()
        && let Some(plan) = trace.plan_probes(state, &api.deps().env.rand.id25())
        && let Ok(Ok(_permit)) =
            tokio::time::timeout(QUEUE_TIMEOUT, api.shared.network_checks.clone().acquire_owned()).await
    {
        let responses = probe_all(api, &plan).await;
        trace.apply_probes(state, &plan, &responses);
    }
    trace
}

/// Runs the planned probes concurrently.
pub(super) async fn probe_all(api: &Api, plan: &ProbePlan) -> BTreeMap<NodeId, ProbeResponse> {
    let probes = plan.requests.iter().map(|(node, probe)| probe_node(api, node, probe));
    join_all(probes).await.into_iter().collect()
}

/// Converts the result of a check that left out `skipped` nodes.
pub(super) fn response(found: ConnectivityReport, skipped: usize) -> NetworkCheck {
    NetworkCheck {
        nodes: found.nodes.into_iter().map(node).collect(),
        faults: found.faults,
        encryption_faults: Vec::new(),
        left_out: skipped as u64,
    }
}

async fn probe_node(api: &Api, node: &NodeId, probe: &ProbeRequest) -> (NodeId, ProbeResponse) {
    let result = tokio::time::timeout(PROBE_TIMEOUT, api.deps().swarm.probe(node.clone(), probe.clone())).await;
    let report = match result {
        Ok(Ok(report)) => Ok(report),
        Ok(Err(error)) if error.status == 503 => Err(ProbeFailure::NoAnswer(error.to_string())),
        Ok(Err(error)) => Err(ProbeFailure::Failed(error.to_string())),
        Err(_elapsed) => Err(ProbeFailure::NoAnswer(format!("timed out after {} s", PROBE_TIMEOUT.as_secs()))),
    };
    // Estimate how far the node's clock is ahead. The report's transit time is ignored, because it is much smaller than
    // the threshold for reporting clock skew.
    let now = i64::try_from(api.deps().env.clock.unix_now().as_millis()).unwrap_or(i64::MAX);
    let node_time = report.as_ref().ok().and_then(|r| i64::try_from(r.unix_ms).ok());
    (node.clone(), ProbeResponse { report, ahead_ms: node_time.map_or(0, |node_time| node_time.saturating_sub(now)) })
}

fn node(n: NodeConnectivity) -> CheckedNode {
    let counts = |counts: Option<PathCount>| counts.map(|w| PathCounts { open: w.open as u64, tried: w.tried as u64 });
    CheckedNode {
        id: n.node.to_string(),
        hostname: n.name,
        control: counts(n.control),
        gossip: counts(n.gossip),
        data_path: counts(n.data_path),
        mtu: n.mtu,
        path_mtu: n.path_mtu,
        behind_nat: n.is_behind_nat,
        clock_ahead_ms: n.ahead_ms,
        ok: !n.is_at_fault,
    }
}
