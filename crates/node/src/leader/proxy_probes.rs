//! Sends the probes that [`features::route_dns`] plans to the nodes, and stores its conclusions.

use crate::agent_calls;
use dispatcher::{ExecCalls, Relay};
use features::route_dns::{ProbeJudge, ProbedProxies, plan_probes, probed_proxies};
use futures::future::join_all;
use model::{NodeId, ProxyProbe, ProxyProbeReport, Timestamp};
use seams::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient;
use tokio::time::{Instant, sleep, timeout};

/// The pause between two rounds while nothing changes.
const IDLE_PAUSE: Duration = Duration::from_secs(10);
/// The pause before a round that confirms a change, or that covers other proxies or addresses.
const SHORT_PAUSE: Duration = Duration::from_millis(2500);
/// How long to wait for a node's report. The node waits up to 4 s for its probes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Probes the proxies until the future is dropped. `store` must accept proposals only in the leader's current term.
pub(crate) async fn run(store: Arc<dyn StoreClient>, clock: Arc<dyn Clock>, calls: Relay<ExecCalls>) {
    let (mut judge, mut probed, mut due) = (ProbeJudge::default(), ProbedProxies::new(), Instant::now());
    loop {
        sleep(SHORT_PAUSE).await;
        let round = {
            let snapshot = store.local();
            let proxies = probed_proxies(&snapshot);
            if proxies == probed && !judge.is_undecided() && Instant::now() < due {
                continue;
            }
            probed.clone_from(&proxies);
            plan_probes(&snapshot, proxies)
        };
        let reports = join_all(round.requests.iter().map(|(node, request)| ask(&calls, node, request))).await;
        let (reports, now) =
            (reports.into_iter().flatten().collect::<BTreeMap<_, _>>(), Timestamp::from_unix(clock.unix_now()));
        due = Instant::now() + IDLE_PAUSE;
        let transaction = judge.judge(&store.local(), &round, &reports, now);
        if let Some(transaction) = transaction
            && let Err(error) = store.propose(transaction).await
        {
            tracing::debug!(%error, "failed to store the results of probing the proxies; retrying");
            due = Instant::now();
        }
    }
}

/// Returns a node's report. A node with the embedded engine has none.
pub(super) async fn ask(
    calls: &Relay<ExecCalls>,
    node: &NodeId,
    request: &ProxyProbe,
) -> Option<(NodeId, ProxyProbeReport)> {
    let report = timeout(REPORT_TIMEOUT, agent_calls::call(calls, node, request)).await.ok()?.ok()?;
    Some((node.clone(), report))
}
