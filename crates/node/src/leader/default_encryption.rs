//! Turns the policy `encryption=all` on in a swarm with public addresses, once its nodes reach each other at the
//! tunnel's port. Without that test, the switch would end their traffic.

use crate::agent_calls;
use control::encryption::{can_be_tested, enable_by_default};
use diagnostics::why::connectivity::{ProbeFailure, ProbeResponse, encryption_faults, plan_encryption_probes};
use dispatcher::{ExecCalls, Relay};
use futures::future::join_all;
use model::{Cluster, NodeId, ProbeRequest, Timestamp};
use seams::{Env, RandExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Snapshot, StoreClient, Transaction};
use tokio::time::{sleep, timeout};

/// The pause between two looks at the state, and the longer one after a test that has failed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// How long to wait for a node's report. The probes take three seconds.
const REPORT_TIMEOUT: Duration = Duration::from_secs(12);

/// Runs until the future is dropped. `store` must accept proposals only in the leader's current term.
pub(super) async fn run(store: &dyn StoreClient, calls: &Relay<ExecCalls>, env: &Env) {
    loop {
        sleep(POLL_INTERVAL).await;
        let tested = store.local();
        if !can_be_tested(&tested) {
            continue;
        }
        if let Some(fault) = test(&tested, calls, env).await.first() {
            tracing::warn!("traffic between nodes with public addresses stays unencrypted: {fault}");
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        let state = store.local();
        let was_tested = can_be_tested(&state) && state.nodes().all(|node| tested.node(&node.id).is_some());
        let Some(mut cluster) = state.cluster().filter(|_| was_tested).map(|own| Cluster::clone(own)) else { continue };
        enable_by_default(&mut cluster.spec);
        let mut change = Transaction::new(Timestamp::from_unix(env.clock.unix_now()));
        change.update(cluster);
        match store.propose(change).await {
            Ok(_) => tracing::info!("turned the policy encryption=all on, because a node has a public address"),
            Err(error) => tracing::debug!(%error, "failed to turn the policy encryption=all on; retrying"),
        }
    }
}

/// Returns the reasons not to switch.
async fn test(state: &Snapshot, calls: &Relay<ExecCalls>, env: &Env) -> Vec<String> {
    let plan = plan_encryption_probes(state, &BTreeSet::new(), &env.rand.id25());
    let reports = join_all(plan.requests.iter().map(|(node, request)| ask(calls, node, request))).await;
    encryption_faults(state, &plan, &reports.into_iter().collect::<BTreeMap<_, _>>())
}

async fn ask(calls: &Relay<ExecCalls>, node: &NodeId, request: &ProbeRequest) -> (NodeId, ProbeResponse) {
    let report = match timeout(REPORT_TIMEOUT, agent_calls::call(calls, node, request)).await {
        Ok(report) => report.map_err(|error| ProbeFailure::Failed(error.to_string())),
        Err(elapsed) => Err(ProbeFailure::NoAnswer(elapsed.to_string())),
    };
    (node.clone(), ProbeResponse { report, ahead_ms: 0 })
}
