//! Transfers leadership if the leader cannot reach the DNS provider and another manager can. [`acme::route_dns`]
//! decides when.

use super::proxy_probes::ask;
use acme::route_dns::{failing_provider, reaches_provider, wait_for_successors};
use dispatcher::{ExecCalls, Relay};
use futures::future::join_all;
use model::{NodeId, ProxyProbe};
use raft::Raft;
use seams::Net;
use std::collections::BTreeSet;
use std::time::Duration;
use store::StoreClient;

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed transfer, which may have interrupted writes.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Runs until the future is dropped at the end of the leader's term.
pub(super) async fn run(store: &dyn StoreClient, raft: &Raft, calls: &Relay<ExecCalls>, net: &dyn Net) {
    loop {
        let successors = wait_for_successors(|| compare_managers(store, calls, net)).await;
        tracing::warn!("this manager cannot reach the DNS provider; transferring leadership to one that can");
        if let Err(error) = raft.transfer_leadership_among(&successors, TRANSFER_TIMEOUT).await {
            tracing::warn!(%error, "failed to transfer leadership for DNS failover; retrying");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns the Raft IDs of the managers that reach the provider although this one does not, or `None` while DNS
/// failover works.
async fn compare_managers(store: &dyn StoreClient, calls: &Relay<ExecCalls>, net: &dyn Net) -> Option<BTreeSet<u64>> {
    let provider = failing_provider(&store.local())?;
    if reaches_provider(net, &provider).await {
        return Some(BTreeSet::new());
    }
    let managers: Vec<(NodeId, u64)> =
        store.local().managers().map(|(node, status)| (node.id.clone(), status.raft_id)).collect();
    let request = ProxyProbe { provider: Some(provider), ..ProxyProbe::default() };
    let reports = join_all(managers.iter().map(|(node, _)| ask(calls, node, &request))).await;
    let results = managers.iter().zip(reports);
    Some(
        results
            .filter_map(|((_, raft_id), report)| report?.1.reaches_provider.then_some(*raft_id))
            .collect::<BTreeSet<_>>(),
    )
}
