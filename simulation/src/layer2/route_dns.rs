//! DNS failover: the production decisions, with a simulated provider whose requests may be lost or may land late.

use super::runtime::sleep;
use super::world::{Phase, World};
use crate::layer3::Bug;
use crate::rng::SeededRand;
use control::InjectedBugs;
use features::route_dns::{self, ProbeJudge, RecordChange};
use model::{
    Availability, ClusterSpec, Node, NodeId, NodeState, ProxyProbe, ProxyProbeReport, RouteDnsPolicy, Timestamp,
};
use parking_lot::Mutex;
use seams::Clock;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, StoreClient};

/// One of every `DNS_SEEDS` runs has DNS failover.
const DNS_SEEDS: u64 = 13;
const NAME: &str = "edge.example.org";
const PASS_INTERVAL: Duration = Duration::from_millis(250);
/// How long the leader waits for a request. The provider may apply the request later.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The DNS provider of a run.
pub(super) struct SimDns {
    rand: SeededRand,
    /// The records that existed before the swarm.
    foreign: BTreeSet<IpAddr>,
    /// The address of a worker that is alive, but whose public link is down.
    unplugged: Option<IpAddr>,
    records: Mutex<BTreeSet<IpAddr>>,
    /// The number of requests that have not landed yet.
    pending: Mutex<usize>,
}

/// Returns the public address of the worker with this index.
fn address(worker: usize) -> IpAddr {
    IpAddr::from([203, 0, 113, u8::try_from(worker + 1).expect("a run has few workers")])
}

// === impl SimDns ===

impl SimDns {
    /// Returns the provider if the seed has DNS failover. In half of those runs, the first worker already has a record.
    /// In a third of them, the second worker is unplugged.
    pub(super) fn for_seed(seed: u64, bug: Option<Bug>) -> Option<SimDns> {
        let is_forced = bug == Some(Bug::AdoptDnsRecords);
        (is_forced || seed % DNS_SEEDS == DNS_SEEDS - 1).then(|| {
            let has_foreign = is_forced || (seed / DNS_SEEDS).is_multiple_of(2);
            let foreign: BTreeSet<IpAddr> = has_foreign.then(|| address(0)).into_iter().collect();
            let records = Mutex::new(foreign.clone());
            let unplugged = (seed / DNS_SEEDS % 3 == 1).then(|| address(1));
            SimDns { rand: SeededRand::new(seed, "dns"), foreign, unplugged, records, pending: Mutex::new(0) }
        })
    }

    /// Turns DNS failover on, with every node as a route node.
    pub(super) fn enable(spec: &mut ClusterSpec) {
        spec.policy.route_nodes = Some(Vec::new());
        spec.policy.route_dns = Some(RouteDnsPolicy { names: [NAME.to_owned()].into(), ttl: Duration::from_secs(5) });
    }

    /// Gives a worker its advertised address.
    pub(super) fn advertise(node: &mut Node, worker: usize) {
        node.description.get_or_insert_default().data_path = Some(address(worker));
    }

    /// Maintains the records during one leader's term, in the same order of steps as the driver in the `acme` crate.
    pub(super) async fn lead(
        &self,
        world: &Arc<World>,
        store: &dyn StoreClient,
        clock: &dyn Clock,
        bugs: InjectedBugs,
    ) {
        let now = || Timestamp::from_unix(clock.unix_now());
        let (mut judge, mut last_request) = (ProbeJudge::default(), world.elapsed());
        loop {
            sleep(PASS_INTERVAL).await;
            let state = store.local();
            let round = route_dns::plan_probes(&state, route_dns::probed_proxies(&state));
            let reports = round.requests.iter().map(|(node, request)| self.probe(node, request)).collect();
            if let Some(transaction) = judge.judge(&state, &round, &reports, now()) {
                let _retried_next_pass = store.propose(transaction).await;
            }
            let selection = route_dns::select_nodes(&store.local(), &BTreeSet::new(), now());
            if let Some(transaction) = selection {
                let _retried_next_pass = store.propose(transaction).await;
            }
            let records = self.records.lock().clone();
            let Ok(state) = store.current().await else { continue };
            let plan = route_dns::plan(&state, NAME, &records, now(), world.elapsed() - last_request, bugs);
            if let Some(transaction) = plan.transaction
                && store.propose(transaction).await.is_err()
            {
                continue;
            }
            let Some(change) = plan.change else { continue };
            last_request = world.elapsed();
            if self.request(world, change.clone()).await {
                let confirmation = route_dns::confirm(&store.local(), NAME, &change, now());
                if let Some(transaction) = confirmation {
                    let _retried_next_pass = store.propose(transaction).await;
                }
            }
        }
    }

    /// Returns a node's report. The unplugged worker reaches nobody, and nobody reaches it.
    fn probe(&self, node: &NodeId, request: &ProxyProbe) -> (NodeId, ProxyProbeReport) {
        let is_up = |address: &IpAddr| self.unplugged != Some(*address);
        let proxies = request.proxies.iter().copied().filter(|to| is_up(&to.ip()) && request.own.iter().all(is_up));
        let links = request.own.iter().map(|address| (*address, is_up(address))).collect();
        (node.clone(), ProxyProbeReport { proxies: proxies.collect(), links, ..ProxyProbeReport::default() })
    }

    /// Sends a request, which lands even if its sender crashes. Returns whether it was confirmed in time.
    async fn request(&self, world: &Arc<World>, change: RecordChange) -> bool {
        let is_faulty = world.phase() == Phase::Storm;
        if is_faulty && self.rand.chance(150) {
            return false;
        }
        let delay = self.rand.millis(10, if is_faulty && self.rand.chance(400) { 8000 } else { 200 });
        *self.pending.lock() += 1;
        let shared = world.clone();
        world.spawn(async move {
            sleep(delay).await;
            if let Some(dns) = &shared.dns {
                dns.apply(&shared, &change);
            }
        });
        sleep(delay.min(REQUEST_TIMEOUT)).await;
        delay < REQUEST_TIMEOUT
    }

    // Promise: dns-claims
    fn apply(&self, world: &World, change: &RecordChange) {
        *self.pending.lock() -= 1;
        let mut records = self.records.lock();
        *records = &(&*records | &change.keep) - &change.remove;
        world.event("dns", format_args!("has the records {:?}", *records));
        if records.is_empty() || !self.foreign.is_subset(&records) {
            world.report_violation("dns-claims", format!("{change:?} removed the last or a foreign record"));
        }
    }

    /// Describes the records if they have not converged: a healthy node must be published, and no other node.
    // Promise: dns-converged
    pub(super) fn divergence(&self, state: &Snapshot) -> Option<String> {
        let active = state.nodes().filter(|node| node.spec.availability != Availability::Drain);
        let ready = active.filter(|node| node.status.state == NodeState::Ready);
        let healthy: BTreeSet<IpAddr> =
            ready.filter_map(|node| node.data_path()).filter(|address| self.unplugged != Some(*address)).collect();
        let records = self.records.lock().clone();
        let is_correct = !records.is_disjoint(&healthy) && records.is_subset(&(&healthy | &self.foreign));
        let has_converged = *self.pending.lock() == 0 && (is_correct || healthy.is_empty());
        (!has_converged).then(|| format!("the records are {records:?}, but the healthy nodes are {healthy:?}"))
    }
}
