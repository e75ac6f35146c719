//! Derives each proxy node's [`ProxyFault`] from the reports of a round of probes.
//!
//! A failed probe alone blames nobody, because either end or the service may be at fault, or the path may never have
//! existed. A node is excluded only if its own link is down, or if another node demonstrably does better.

use super::addresses::public_addresses;
use super::probes::ProbeRound;
use super::store_state;
use control::routing::WEB_PORTS;
use model::{FaultEffect, NodeId, ProxyFault, ProxyProbeReport, RouteDnsState, ServiceId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use store::{Snapshot, Transaction};

/// The number of consecutive rounds that must agree before a node's fault changes.
pub(super) const CONFIRMATIONS: u32 = 4;
/// The number of rounds for which a fault stays although the probes neither confirm nor refute it.
pub(super) const UNCONFIRMED_MAX: u32 = 60;
/// The maximum number of stored witnesses of a port.
const WITNESSES_MAX: usize = 8;
/// The maximum number of services in a fault.
const SERVICES_MAX: usize = 32;

/// The reports of the nodes that answered.
pub type ProbeReports = BTreeMap<NodeId, ProxyProbeReport>;

/// Counts the rounds that precede a change of a fault. A new leader starts to count again.
#[derive(Debug, Default)]
pub struct ProbeJudge {
    /// The effect that the latest rounds call for, and the number of those rounds.
    pending: BTreeMap<NodeId, (Option<FaultEffect>, u32)>,
    /// The number of consecutive rounds that have neither confirmed nor refuted a stored fault.
    unconfirmed: BTreeMap<NodeId, u32>,
}

/// The results of a round.
struct Evidence<'a> {
    round: &'a ProbeRound,
    reports: &'a ProbeReports,
    state: &'a RouteDnsState,
    /// The results for each probed port.
    ports: BTreeMap<SocketAddr, PortResults<'a>>,
    /// For each proxy that reported, the services of which it reaches a task.
    served: BTreeMap<&'a NodeId, BTreeSet<&'a ServiceId>>,
    /// The same as `served`, but without [`ProbeRound::nonvoting`].
    votes: BTreeMap<&'a NodeId, BTreeSet<&'a ServiceId>>,
    /// The services of which any node reaches a task.
    working: BTreeSet<&'a ServiceId>,
}

#[derive(Default)]
struct PortResults<'a> {
    reached_by: BTreeSet<&'a NodeId>,
    missed_by: BTreeSet<&'a NodeId>,
}

// === impl ProbeJudge ===

impl ProbeJudge {
    /// Returns the transaction that stores the conclusions from a round, or `None` if nothing changes.
    pub fn judge(
        &mut self,
        snapshot: &Snapshot,
        round: &ProbeRound,
        reports: &ProbeReports,
        now: Timestamp,
    ) -> Option<Transaction> {
        let cluster = snapshot.cluster()?;
        let evidence = Evidence::new(round, reports, &cluster.route_dns);
        let (mut state, mut found) = (cluster.route_dns.clone(), evidence.faults());
        let before = std::mem::take(self);
        state.faults.retain(|id, _| round.proxies.contains_key(id));
        let has_alternative = round.proxies.keys().any(|id| !state.is_excluded(id));
        for id in round.proxies.keys() {
            let (stored, fault) = (state.faults.get(id), found.remove(id));
            if stored == fault.as_ref() {
                continue;
            }
            let effect = fault.as_ref().map(ProxyFault::effect);
            // Missing evidence is no recovery. But a node that may have recovered is better than none.
            if stored.is_some_and(|stored| effect < Some(stored.effect()) && !evidence.refutes(snapshot, id, stored)) {
                let rounds = before.unconfirmed.get(id).map_or(1, |rounds| rounds.saturating_add(1));
                self.unconfirmed.insert(id.clone(), rounds);
                if rounds <= UNCONFIRMED_MAX && has_alternative {
                    continue;
                }
            }
            let earlier = before.pending.get(id).filter(|(earlier, _)| *earlier == effect);
            let rounds = earlier.map_or(1, |(_, rounds)| rounds.saturating_add(1));
            // The count outlives the change, so that the next round repeats a proposal that has failed.
            self.pending.insert(id.clone(), (effect, rounds));
            if rounds >= CONFIRMATIONS {
                state.faults.remove(id);
                state.faults.extend(fault.map(|fault| (id.clone(), fault)));
            }
        }
        evidence.remember(snapshot, &mut state);
        store_state(cluster, state, now)
    }

    /// Returns true if a change awaits confirmation, so that the next round should follow soon.
    pub fn is_undecided(&self) -> bool {
        !self.pending.is_empty()
    }
}

// === impl Evidence ===

impl<'a> Evidence<'a> {
    fn new(round: &'a ProbeRound, reports: &'a ProbeReports, state: &'a RouteDnsState) -> Evidence<'a> {
        let (mut ports, mut served) = (BTreeMap::<SocketAddr, PortResults<'a>>::new(), BTreeMap::new());
        let (mut votes, mut working) = (BTreeMap::new(), BTreeSet::new());
        for (id, request) in &round.requests {
            let Some(report) = reports.get(id) else { continue };
            for port in &request.proxies {
                let results = ports.entry(*port).or_default();
                let nodes =
                    if report.proxies.contains(port) { &mut results.reached_by } else { &mut results.missed_by };
                nodes.insert(id);
            }
            if !request.tasks.is_empty() {
                let answers = |host| round.hosts.get(host).is_some_and(|tasks| !tasks.is_disjoint(&report.tasks));
                let services = round.services.iter().filter(|(_, hosts)| hosts.iter().any(answers));
                let services: BTreeSet<&ServiceId> = services.map(|(service, _)| service).collect();
                working.extend(services.iter().copied());
                if round.proxies.contains_key(id) {
                    let voting = services.iter().copied().filter(|service| !round.nonvoting.contains(*service));
                    votes.insert(id, voting.collect::<BTreeSet<_>>());
                    served.insert(id, services);
                }
            }
        }
        Evidence { round, reports, state, ports, served, votes, working }
    }

    /// Returns the gravest fault of each proxy that has one.
    fn faults(&self) -> BTreeMap<&'a NodeId, ProxyFault> {
        let of_addresses = |(id, addresses): (&'a NodeId, &BTreeSet<IpAddr>)| {
            let faults = addresses.iter().flat_map(|address| self.address_faults(*address));
            Some((id, faults.max_by_key(ProxyFault::effect)?))
        };
        let mut faults: BTreeMap<_, _> = self.round.proxies.iter().filter_map(of_addresses).collect();
        // If every proxy has lost an address, those that have another one must keep the names alive.
        if self.round.proxies.keys().all(|id| faults.get(id).is_some_and(ProxyFault::is_address_lost)) {
            for (id, fault) in &mut faults {
                let has_other = self.round.proxies[*id].iter().any(|address| !self.is_link_down(*address));
                match *fault {
                    ProxyFault::LinkDown(address) if has_other => {
                        *fault = ProxyFault::Doubtful(SocketAddr::new(address, WEB_PORTS[0]));
                    }
                    ProxyFault::Unreachable(port) => *fault = ProxyFault::Doubtful(port),
                    _ => {}
                }
            }
        }
        let gets_visitors = |id: &NodeId| !faults.get(id).is_some_and(ProxyFault::is_address_lost) && !self.is_lost(id);
        let rivals: BTreeSet<_> = self.votes.iter().filter(|(id, _)| gets_visitors(id)).map(|(_, own)| own).collect();
        for (id, own) in &self.served {
            let (nonvoting, voting): (Vec<&ServiceId>, Vec<&ServiceId>) =
                self.working.difference(own).partition(|service| self.round.nonvoting.contains(**service));
            let services: BTreeSet<_> = voting.into_iter().chain(nonvoting).take(SERVICES_MAX).cloned().collect();
            if !services.is_empty() {
                let is_outdone = rivals.iter().any(|rival| self.outdoes(rival, &self.votes[id]));
                let fault = ProxyFault::MissesTasks { services, is_outdone };
                if faults.get(id).is_none_or(|other| other.effect() < fault.effect()) {
                    faults.insert(*id, fault);
                }
            }
        }
        faults
    }

    /// Compares the services that two proxies serve. A node that is cut off may run most services itself, so a smaller
    /// group of proxies wins only if visitors lose no service.
    fn outdoes(&self, rival: &BTreeSet<&'a ServiceId>, own: &BTreeSet<&'a ServiceId>) -> bool {
        let [rival_group, own_group] = [rival, own].map(|set| self.votes.values().filter(|of| *of == set).count());
        (rival.len(), rival_group) > (own.len(), own_group) && (rival_group >= own_group || rival.is_superset(own))
    }

    fn address_faults(&self, address: IpAddr) -> Vec<ProxyFault> {
        if self.is_link_down(address) {
            return vec![ProxyFault::LinkDown(address)];
        }
        let (history, is_local) = (self.state.history.get(&address), self.link(address).is_some());
        let fault = |(port, results): (&SocketAddr, &PortResults<'a>)| {
            let witnesses = history.and_then(|history| history.witnesses.get(&port.port()));
            let is_witness = |id: &NodeId| witnesses.is_some_and(|nodes| nodes.contains(id));
            let missed_by = || results.missed_by.iter().copied().filter(|id| !self.is_lost(id));
            // No router has to turn packets around for an address that the node has itself. But without a certificate,
            // a firewall may close the HTTPS port on purpose.
            let must_answer = is_local && (port.port() == WEB_PORTS[0] || self.round.has_certificate);
            if missed_by().any(|id| (must_answer || is_witness(id)) && self.is_connected(id, *port)) {
                Some(ProxyFault::Unreachable(*port))
            } else if missed_by().any(is_witness) {
                Some(ProxyFault::Doubtful(*port))
            } else {
                let is_new = history.is_none_or(|history| history.witnesses.is_empty()) && !self.is_reached(address);
                (is_new && missed_by().next().is_some()).then_some(ProxyFault::Unverified(address))
            }
        };
        self.ports_of(address).filter(|(_, results)| results.reached_by.is_empty()).filter_map(fault).collect()
    }

    /// Returns true if the round shows that the cause of a node's stored fault is gone.
    fn refutes(&self, snapshot: &Snapshot, id: &NodeId, fault: &ProxyFault) -> bool {
        let is_former = |address: IpAddr| self.round.proxies.get(id).is_none_or(|own| !own.contains(&address));
        match fault {
            ProxyFault::LinkDown(address) => {
                let is_sound = |fault: &ProxyFault| fault.effect() == FaultEffect::Warning;
                let is_back = self.link(*address) == Some(true) && self.address_faults(*address).iter().all(is_sound);
                is_former(*address) || self.is_reached(*address) || is_back
            }
            ProxyFault::Unverified(address) => is_former(*address) || self.is_reached(*address),
            ProxyFault::Unreachable(port) | ProxyFault::Doubtful(port) => {
                is_former(port.ip()) || self.ports.get(port).is_some_and(|results| !results.reached_by.is_empty())
            }
            ProxyFault::MissesTasks { services, .. } => services.iter().all(|service| {
                snapshot.service(service).is_none_or(|service| !service.spec.has_routes())
                    || self.round.nonvoting.contains(service)
                    || self.served.get(id).is_some_and(|own| own.contains(service))
            }),
        }
    }

    /// Adds the round's successes to the history, and forgets the addresses that DNS failover no longer follows.
    fn remember(&self, snapshot: &Snapshot, state: &mut RouteDnsState) {
        let current: BTreeSet<IpAddr> = self.round.proxies.values().flatten().copied().collect();
        let followed = state.nodes.keys().filter_map(|id| snapshot.node(id)).flat_map(|node| public_addresses(node));
        let followed: BTreeSet<IpAddr> = followed.collect();
        state.history.retain(|address, _| current.contains(address) || followed.contains(address));
        for address in current {
            let mut history = state.history.remove(&address).unwrap_or_default();
            if self.link(address).is_some() {
                history.is_local = true;
            } else if self.is_reached(address) && self.have_owners_reported(address) {
                history.is_local = false;
            }
            for (port, results) in self.ports_of(address).filter(|(_, results)| !results.reached_by.is_empty()) {
                let witnesses = history.witnesses.entry(port.port()).or_default();
                witnesses.extend(results.reached_by.iter().map(|id| (*id).clone()));
                if witnesses.len() > WITNESSES_MAX {
                    witnesses.retain(|id| results.reached_by.contains(id));
                }
            }
            if history != Default::default() {
                state.history.insert(address, history);
            }
        }
    }

    fn ports_of(&self, address: IpAddr) -> impl Iterator<Item = (&SocketAddr, &PortResults<'a>)> {
        self.ports.iter().filter(move |(port, _)| port.ip() == address)
    }

    fn is_reached(&self, address: IpAddr) -> bool {
        self.ports_of(address).any(|(_, results)| !results.reached_by.is_empty())
    }

    /// Returns the report of each node that has this public address. Nodes can share a floating address.
    fn owners(&self, address: IpAddr) -> impl Iterator<Item = Option<&ProxyProbeReport>> {
        self.round.proxies.iter().filter(move |(_, own)| own.contains(&address)).map(|(id, _)| self.reports.get(id))
    }

    fn have_owners_reported(&self, address: IpAddr) -> bool {
        self.owners(address).all(|report| report.is_some())
    }

    /// Returns whether the link of an address works, or `None` if no interface is known to have the address.
    fn link(&self, address: IpAddr) -> Option<bool> {
        self.owners(address).filter_map(|report| report?.links.get(&address).copied()).max()
    }

    fn is_link_down(&self, address: IpAddr) -> bool {
        // Network managers remove the addresses of an interface that loses its carrier.
        let was_local = self.state.history.get(&address).is_some_and(|history| history.is_local);
        let is_down = self.link(address).map_or(was_local, |is_up| !is_up);
        is_down && self.have_owners_reported(address) && !self.is_reached(address)
    }

    /// Returns true if the node's own public connection is known to be broken, so that its failed probes mean nothing.
    fn is_lost(&self, id: &NodeId) -> bool {
        self.state.faults.get(id).is_some_and(ProxyFault::is_address_lost)
            || self.round.proxies.get(id).is_some_and(|own| own.iter().any(|address| self.is_link_down(*address)))
    }

    /// Returns true if a probe from or to the node has succeeded, with the address family and the port of `like`.
    fn is_connected(&self, id: &NodeId, like: SocketAddr) -> bool {
        let is_own = |address: IpAddr| self.round.proxies.get(id).is_some_and(|own| own.contains(&address));
        let mut alike =
            self.ports.iter().filter(|(port, _)| (port.is_ipv4(), port.port()) == (like.is_ipv4(), like.port()));
        alike.any(|(port, results)| {
            results.reached_by.contains(id) || is_own(port.ip()) && !results.reached_by.is_empty()
        })
    }
}
