//! Decides which nodes belong in DNS, and delays the return of a node that has failed.

use super::addresses::{label, public_addresses};
use super::store_state;
use model::{
    AddressClaim, Availability, ClusterPolicy, DnsNode, DnsPhase, Node, NodeId, NodeState, PublishedName,
    RouteDnsPolicy, RouteDnsState, Timestamp, is_private_address,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// The maximum number of nodes that are selected or waiting. It keeps DNS responses small.
pub(super) const SELECTED_MAX: usize = 16;
/// The maximum number of absent nodes whose failures are remembered.
const ABSENT_MAX: usize = 128;
/// The maximum number of names that are turned off and keep their claims.
pub(super) const INACTIVE_NAMES_MAX: usize = 32;
/// The shortest wait of a healthy node. Within this time, its proxy starts or the node reports an error.
const START_DELAY: Duration = Duration::from_secs(3);
/// The wait after a node's first failure. It doubles with each further failure.
const RETURN_DELAY: Duration = Duration::from_secs(30);
const RETURN_DELAY_MAX: Duration = Duration::from_secs(10 * 60);
/// The time after which the failures of a selected or absent node no longer count.
const FAILURE_MEMORY: Duration = Duration::from_secs(3600);
/// An allowance for the time that a change takes to reach all name servers of the provider.
const PROPAGATION_DELAY: Duration = Duration::from_secs(10);

/// The reason why a node's addresses are in DNS or are not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeDnsState {
    /// Every name has the node's addresses.
    Published,
    /// The node is selected, but the provider has not confirmed all of its records.
    Publishing,
    /// The node is healthy, but is new or has recently failed.
    Waiting {
        /// The time of its selection, if it stays healthy.
        until: Timestamp,
    },
    /// The node is healthy, but the maximum number of nodes is already published.
    Spare,
    /// The node is drained or otherwise no longer selected, but a record still has its address. The provider has not
    /// removed the record yet, the record is the last one, or the swarm did not create it.
    Leaving,
    /// The node has left DNS, but clients may have cached its address.
    Cached {
        /// The time from which the node can be shut down.
        until: Timestamp,
    },
    /// The node is drained, and no client should have its address.
    Drained,
    /// The node is down.
    Down,
    /// The node has not connected yet, or its daemon is stopped.
    Disconnected,
    /// The node's proxy does not run, or cannot reach tasks because the node cannot use swarm networks.
    ProxyError,
    /// Probes have shown that visitors cannot reach the tasks through the node.
    Unreachable,
    /// The node has no public address.
    NoAddress,
    /// The node advertises a private address and has no label, while other route nodes have public addresses.
    PrivateAddress,
}

/// The evidence about a node's proxy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    /// The proxy serves.
    Serving,
    /// The daemon is not connected. The proxy outlives its daemon, so a published node stays until it is down.
    Unconfirmed,
    /// The proxy has failed.
    Failed(NodeDnsState),
    /// The user's settings keep the node out of DNS.
    Excluded(NodeDnsState),
}

/// Returns the state of every route node, and of every former route node that clients may still use. The result is empty
/// if DNS failover is off.
pub fn node_states(snapshot: &Snapshot, now: Timestamp) -> Vec<(NodeId, NodeDnsState)> {
    let Some(cluster) = snapshot.cluster() else { return Vec::new() };
    let Some(policy) = &cluster.spec.policy.route_dns else { return Vec::new() };
    let (state, assessed) = (&cluster.route_dns, assess(snapshot, &cluster.spec.policy, &BTreeSet::new()));
    let is_full = state.nodes.values().filter(|entry| has_slot(entry)).count() >= SELECTED_MAX;
    let cached_until = cache_expiry(state, policy);
    let is_published = |entry: &DnsNode| policy.names.iter().all(|name| state.is_published(name, entry));
    let state_of =
        |id: &NodeId| {
            let entry = state.nodes.get(id).map(|entry| (entry.phase, entry));
            Some(match (assessed.get(id).map(|(health, _)| *health), entry) {
                (Some(Health::Failed(reason)), _) => reason,
                (Some(Health::Serving | Health::Unconfirmed), Some((DnsPhase::Selected, entry))) => {
                    if is_published(entry) { NodeDnsState::Published } else { NodeDnsState::Publishing }
                }
                (_, Some((DnsPhase::Selected | DnsPhase::Leaving, _))) => NodeDnsState::Leaving,
                (_, Some((DnsPhase::Cached, entry))) => NodeDnsState::Cached { until: cached_until(entry.since) },
                (None, _) => return None,
                (Some(Health::Excluded(reason)), _) => reason,
                (Some(Health::Unconfirmed), _) => NodeDnsState::Disconnected,
                (Some(Health::Serving), Some((DnsPhase::Waiting, entry))) => {
                    NodeDnsState::Waiting { until: entry.since.plus(delay(entry.failures)) }
                }
                (Some(Health::Serving), _) if is_full => NodeDnsState::Spare,
                (Some(Health::Serving), _) => {
                    NodeDnsState::Waiting { until: now.plus(delay(entry.map_or(0, |(_, entry)| entry.failures))) }
                }
            })
        };
    snapshot.nodes().filter_map(|node| Some((node.id.clone(), state_of(&node.id)?))).collect()
}

/// Advances every node's phase, and prunes the names that are turned off. Returns `None` if nothing changes.
///
/// `lost` has the managers that neither Raft nor gossip can reach. They leave DNS before they are marked down, because a
/// new leader waits twice as long as usual before it marks its predecessor down.
pub fn select_nodes(snapshot: &Snapshot, lost: &BTreeSet<NodeId>, now: Timestamp) -> Option<Transaction> {
    let cluster = snapshot.cluster()?;
    let mut state = cluster.route_dns.clone();
    let policy = cluster.spec.policy.route_dns.as_ref();
    prune_names(&mut state, policy);
    match policy {
        Some(policy) => {
            state.nodes.retain(|id, _| snapshot.node(id).is_some());
            let assessed = assess(snapshot, &cluster.spec.policy, lost);
            deselect(&mut state, &assessed, now);
            admit(&mut state, policy, &assessed, now);
            select(&mut state, &assessed, now);
            expire(&mut state, policy, now);
        }
        None => state.nodes.clear(),
    }
    store_state(cluster, state, now)
}

/// Returns the route nodes that get visitors unless they fail the probes, with their public addresses.
pub(super) fn candidates<'a>(snapshot: &'a Snapshot, policy: &ClusterPolicy) -> Vec<(&'a NodeId, Vec<IpAddr>)> {
    let mut assessed = assess(snapshot, policy, &BTreeSet::new());
    assessed.retain(|_, (health, _)| {
        matches!(health, Health::Serving | Health::Unconfirmed | Health::Failed(NodeDnsState::Unreachable))
    });
    assessed.into_iter().map(|(id, (_, addresses))| (id, addresses)).collect()
}

/// The health and the public addresses of each route node.
type Assessments<'a> = BTreeMap<&'a NodeId, (Health, Vec<IpAddr>)>;

fn assess<'a>(snapshot: &'a Snapshot, policy: &ClusterPolicy, lost: &BTreeSet<NodeId>) -> Assessments<'a> {
    let route_nodes = snapshot.nodes().filter(|node| policy.is_route_node(node));
    let route_nodes: Vec<(&Node, Vec<IpAddr>)> = route_nodes.map(|node| (&**node, public_addresses(node))).collect();
    let is_public = |address: &IpAddr| !is_private_address(*address);
    let has_public = route_nodes.iter().any(|(_, addresses)| addresses.iter().any(is_public));
    let is_excluded = |id: &NodeId| snapshot.cluster().is_some_and(|cluster| cluster.route_dns.is_excluded(id));
    let needs_address = policy.route_dns.is_some();
    let health = |node: &Node, addresses: &[IpAddr]| {
        if node.spec.availability == Availability::Drain {
            return Health::Excluded(NodeDnsState::Drained);
        }
        if needs_address && addresses.is_empty() {
            return Health::Excluded(NodeDnsState::NoAddress);
        }
        if needs_address && has_public && label(node).is_none() && !addresses.iter().any(is_public) {
            return Health::Excluded(NodeDnsState::PrivateAddress);
        }
        let has_error = node.description.as_ref().is_some_and(|d| d.proxy_error.is_some() || d.no_networks.is_some());
        match node.status.state {
            NodeState::Down => Health::Failed(NodeDnsState::Down),
            NodeState::Ready if lost.contains(&node.id) => Health::Failed(NodeDnsState::Down),
            _ if has_error => Health::Failed(NodeDnsState::ProxyError),
            _ if is_excluded(&node.id) => Health::Failed(NodeDnsState::Unreachable),
            NodeState::Ready if node.description.is_some() => Health::Serving,
            NodeState::Ready | NodeState::Unknown | NodeState::Disconnected => Health::Unconfirmed,
        }
    };
    route_nodes.into_iter().map(|(node, addresses)| (&node.id, (health(node, &addresses), addresses))).collect()
}

/// Ends the selection or the wait of the nodes that are no longer healthy.
fn deselect(state: &mut RouteDnsState, assessed: &Assessments<'_>, now: Timestamp) {
    for (id, entry) in &mut state.nodes {
        // A time from a clock that was ahead must not prolong the phase.
        entry.since = entry.since.min(now);
        let health = assessed.get(id).map(|(health, _)| *health);
        let next = match (entry.phase, health) {
            (_, Some(Health::Serving)) | (DnsPhase::Selected, Some(Health::Unconfirmed)) => continue,
            (DnsPhase::Selected, _) => DnsPhase::Leaving,
            (DnsPhase::Waiting, _) => DnsPhase::Absent,
            (DnsPhase::Leaving | DnsPhase::Cached | DnsPhase::Absent, _) => continue,
        };
        (entry.phase, entry.since) = (next, now);
        if matches!(health, Some(Health::Failed(_))) {
            entry.failures = entry.failures.saturating_add(1);
        }
    }
}

/// Starts the wait of healthy nodes while there is room, and updates their addresses.
fn admit(state: &mut RouteDnsState, policy: &RouteDnsPolicy, assessed: &Assessments<'_>, now: Timestamp) {
    let claims = active_names(state, policy).flat_map(|name| &name.claims);
    let kept: BTreeSet<IpAddr> =
        claims.filter(|(_, claim)| **claim == AddressClaim::Wanted).map(|(address, _)| *address).collect();
    let mut free = SELECTED_MAX.saturating_sub(state.nodes.values().filter(|entry| has_slot(entry)).count());
    for (&id, (_, addresses)) in assessed.iter().filter(|(_, (health, _))| *health == Health::Serving) {
        if free > 0 && !state.nodes.get(id).is_some_and(has_slot) {
            free -= 1;
            let failures = state.nodes.get(id).map_or(0, |entry| entry.failures);
            // A wait would remove a healthy node whose records were never removed.
            let is_kept = addresses.iter().any(|address| kept.contains(address));
            let phase = if is_kept { DnsPhase::Selected } else { DnsPhase::Waiting };
            state.nodes.insert(id.clone(), DnsNode { phase, since: now, failures, addresses: BTreeSet::new() });
        }
        if let Some(entry) = state.nodes.get_mut(id).filter(|entry| has_slot(entry)) {
            entry.addresses = addresses.iter().copied().collect();
        }
    }
}

/// Selects the nodes whose wait is over. Failures do not delay a node if no selected node serves its address family.
fn select(state: &mut RouteDnsState, assessed: &Assessments<'_>, now: Timestamp) {
    let is_serving = |id: &NodeId| assessed.get(id).is_some_and(|(health, _)| *health == Health::Serving);
    let serving = state.nodes.iter().filter(|(id, entry)| entry.phase == DnsPhase::Selected && is_serving(id));
    let families: BTreeSet<bool> = serving.flat_map(|(_, entry)| &entry.addresses).map(IpAddr::is_ipv4).collect();
    for entry in state.nodes.values_mut().filter(|entry| entry.phase == DnsPhase::Waiting) {
        // IPv6 clients can usually fall back to IPv4, so a node's IPv6 address alone does not make it indispensable.
        let is_needed = families.is_empty() || !families.contains(&true) && entry.addresses.iter().any(IpAddr::is_ipv4);
        if now.since(entry.since) >= delay(if is_needed { 0 } else { entry.failures }) {
            (entry.phase, entry.since) = (DnsPhase::Selected, now);
        }
    }
}

/// Follows the nodes that leave DNS until no client can have their addresses, and forgets old failures.
fn expire(state: &mut RouteDnsState, policy: &RouteDnsPolicy, now: Timestamp) {
    let mut listed: BTreeSet<IpAddr> = BTreeSet::new();
    for name in active_names(state, policy) {
        let claims = name.claims.iter().filter(|(_, claim)| !matches!(claim, AddressClaim::Removed(_)));
        listed.extend(claims.map(|(address, _)| address).chain(&name.foreign));
    }
    // An address that a node shares with a selected node will not be removed.
    for entry in state.nodes.values().filter(|entry| entry.phase == DnsPhase::Selected) {
        listed.retain(|address| !entry.addresses.contains(address));
    }
    let cached_until = cache_expiry(state, policy);
    for entry in state.nodes.values_mut() {
        let age = now.since(entry.since);
        match entry.phase {
            DnsPhase::Leaving if entry.addresses.is_disjoint(&listed) => {
                (entry.phase, entry.since) = (DnsPhase::Cached, now);
            }
            DnsPhase::Cached if now >= cached_until(entry.since) => {
                (entry.phase, entry.since) = (DnsPhase::Absent, now);
            }
            DnsPhase::Selected | DnsPhase::Absent if age >= FAILURE_MEMORY => entry.failures = 0,
            _ => {}
        }
    }
    let mut absent = 0;
    state.nodes.retain(|_, entry| {
        if entry.phase != DnsPhase::Absent {
            return true;
        }
        absent += usize::from(entry.failures > 0);
        entry.failures > 0 && absent <= ABSENT_MAX
    });
}

/// Keeps only the most recently changed of the names that are turned off, and only if they have claims.
fn prune_names(state: &mut RouteDnsState, policy: Option<&RouteDnsPolicy>) {
    let is_active = |name: &String| policy.is_some_and(|policy| policy.names.contains(name));
    let (active, mut inactive): (Vec<_>, Vec<_>) =
        std::mem::take(&mut state.names).into_iter().partition(|(name, _)| is_active(name));
    for (_, name) in &mut inactive {
        name.failure = None;
        name.foreign.clear();
    }
    inactive.retain(|(_, name)| !name.claims.is_empty());
    inactive.sort_by_key(|(_, name)| Reverse(name.changed_at));
    inactive.truncate(INACTIVE_NAMES_MAX);
    state.names = active.into_iter().chain(inactive).collect();
}

fn active_names<'a>(state: &'a RouteDnsState, policy: &'a RouteDnsPolicy) -> impl Iterator<Item = &'a PublishedName> {
    policy.names.iter().filter_map(|name| state.names.get(name))
}

/// Returns true if the node counts toward [`SELECTED_MAX`].
fn has_slot(entry: &DnsNode) -> bool {
    matches!(entry.phase, DnsPhase::Waiting | DnsPhase::Selected)
}

/// Returns how long a node with this many recent failures must be healthy before it is selected.
fn delay(failures: u32) -> Duration {
    match failures.checked_sub(1) {
        Some(doublings) => RETURN_DELAY.saturating_mul(1 << doublings.min(16)).min(RETURN_DELAY_MAX),
        None => START_DELAY,
    }
}

/// Returns a function from the time of a record's removal to the time until which clients may use the record. A lowered
/// TTL does not affect the responses that clients already have.
fn cache_expiry(state: &RouteDnsState, policy: &RouteDnsPolicy) -> impl Fn(Timestamp) -> Timestamp + use<> {
    let ttl = active_names(state, policy).filter_map(|name| name.ttl).fold(policy.ttl, Duration::max);
    let earlier = active_names(state, policy).filter_map(|name| name.earlier_ttl).map(|(at, ttl)| at.plus(ttl)).max();
    move |removed_at: Timestamp| removed_at.plus(ttl).max(earlier.unwrap_or(removed_at)).plus(PROPAGATION_DELAY)
}
