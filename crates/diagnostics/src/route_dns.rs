//! The status of DNS failover, which `route ls`, the dashboard, the alerts and `doctor` share.

use crate::why::format::{format_duration, join_list};
use control::volume_location::node_name;
use features::route_dns::{NodeDnsState, PUBLIC_ADDR_LABEL, node_states, public_addresses};
use model::{Cluster, FaultEffect, Node, NodeId, NodeState, ProxyFault, PublishedName, Timestamp, is_private_address};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use store::Snapshot;

/// The maximum number of addresses or names in one message.
const NAMED_MAX: usize = 3;

/// The status of DNS failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsStatus {
    /// The time to live of the records.
    pub ttl: Duration,
    /// The records of each name.
    pub names: BTreeMap<String, PublishedName>,
    /// The proxy nodes, and the former ones that clients may still use.
    pub nodes: Vec<ProxyNode>,
    /// The problems. Those of one name are in the order of their importance.
    pub problems: Vec<DnsProblem>,
    /// For each name that has some, a description of its foreign records with the address of a working proxy node.
    pub risks: BTreeMap<String, String>,
    /// The warning about private addresses that are published, or are about to be.
    pub private: Option<String>,
    /// The warning about addresses that no probe has ever reached.
    pub unverified: Option<String>,
}

/// A node that runs the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyNode {
    /// The node's ID.
    pub id: NodeId,
    /// The node's hostname.
    pub name: String,
    /// The public addresses.
    pub addresses: Vec<IpAddr>,
    /// The name of the node's state in the API.
    pub state: &'static str,
    /// The reason why the node is not published. Empty if it is.
    pub reason: String,
}

/// A reason why visitors cannot reach the swarm, or could not after the next failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsProblem {
    /// The affected name or node. Empty if the problem affects all of them.
    pub subject: String,
    /// The description.
    pub message: String,
    /// Whether visitors are affected now.
    pub is_critical: bool,
    /// The start of the problem, if it is known.
    pub since: Option<Timestamp>,
}

/// The hostname of the node that has each address.
type Owners<'a> = BTreeMap<IpAddr, &'a str>;

/// Returns the status, or `None` if DNS failover is off.
pub fn status(snapshot: &Snapshot, now: Timestamp) -> Option<DnsStatus> {
    let cluster = snapshot.cluster()?;
    let policy = cluster.spec.policy.route_dns.as_ref()?;
    let (mut nodes, mut working, mut failed) = (Vec::new(), Owners::new(), Owners::new());
    let (mut candidates, mut unverified, mut problems) = (Owners::new(), BTreeSet::new(), Vec::new());
    for (id, state) in node_states(snapshot, now) {
        let Some(node) = snapshot.node(&id) else { continue };
        let (name, addresses) = (node_name(snapshot, &node.id), public_addresses(node));
        let has_failed = node.status.state == NodeState::Down
            || matches!(state, NodeDnsState::ProxyError | NodeDnsState::Unreachable);
        let owners = if has_failed { &mut failed } else { &mut working };
        owners.extend(addresses.iter().map(|address| (*address, name)));
        if matches!(state, NodeDnsState::Published | NodeDnsState::Publishing | NodeDnsState::Waiting { .. }) {
            candidates.extend(addresses.iter().map(|address| (*address, name)));
        }
        match cluster.route_dns.faults.get(&id) {
            Some(ProxyFault::Unverified(address)) => _ = unverified.insert(*address),
            Some(fault) => problems.extend(fault_problem(snapshot, name, fault)),
            None => {}
        }
        let (state, reason) = describe(cluster, node, state, now);
        nodes.push(ProxyNode { id, name: name.to_owned(), addresses, state, reason });
    }
    // Nodes can share an address, for example behind a load balancer.
    failed.retain(|address, _| !working.contains_key(address));
    let (mut names, mut risks, has_candidate) = (BTreeMap::new(), BTreeMap::new(), !candidates.is_empty());
    if !has_candidate {
        let message = "no proxy node can be published, so the DNS records stay as they are".to_owned();
        problems.push(DnsProblem { subject: String::new(), message, is_critical: true, since: None });
    }
    for name in &policy.names {
        let records = cluster.route_dns.names.get(name).cloned().unwrap_or_default();
        problems.extend(problems_of(name, &records, &failed, has_candidate));
        if let Some(listed) = owned_by(&records.foreign, &working) {
            let message =
                format!("{name} has no failover for {listed}, because the swarm did not create those records");
            risks.insert(name.clone(), message);
        }
        names.insert(name.clone(), records);
    }
    let private = candidates.keys().copied().filter(|address| is_private_address(*address)).collect::<BTreeSet<_>>();
    let private = owned_by(&private, &candidates).map(|listed| {
        format!(
            "DNS failover publishes private addresses, which visitors on the internet cannot reach: {listed}; set \
             public ones with `swarmlite node update --public-addr`"
        )
    });
    let unverified = owned_by(&unverified, &candidates).map(|listed| {
        format!(
            "no other node has ever reached {listed} on port 80 or 443, so DNS failover cannot tell whether visitors do"
        )
    });
    Some(DnsStatus { ttl: policy.ttl, names, nodes, problems, risks, private, unverified })
}

/// Describes what the probes have found out about the node `name`, unless that is only a warning.
fn fault_problem(snapshot: &Snapshot, name: &str, fault: &ProxyFault) -> Option<DnsProblem> {
    const CHECK_PATH: &str = "check the firewalls of the host and of your provider";
    let message = match fault {
        ProxyFault::LinkDown(address) => {
            format!("the interface for the public address {address} of {name} is down or has lost that address")
        }
        ProxyFault::Unreachable(port) => format!("the other nodes cannot reach {name} at {port}; {CHECK_PATH}"),
        ProxyFault::Doubtful(port) => format!(
            "the other nodes no longer reach {name} at {port}, but the fault may be theirs, so it stays in DNS; test \
             the address from outside, and drain the node if it does not answer"
        ),
        ProxyFault::MissesTasks { services, .. } => {
            let names = services.iter().filter_map(|id| snapshot.service(id)).map(|own| own.spec.name.to_string());
            let names: Vec<String> = names.collect();
            let names = if names.is_empty() { "a removed service".into() } else { join_list(&names, "or", NAMED_MAX) };
            format!("the proxy on {name} reaches no task of {names}, unlike other nodes; run `swarmlite network check`")
        }
        ProxyFault::Unverified(_) => return None,
    };
    // The problems of the names cover an excluded node that still has records.
    let is_critical = matches!(fault, ProxyFault::MissesTasks { .. }) && fault.effect() < FaultEffect::Exclusion;
    Some(DnsProblem { subject: name.to_owned(), message, is_critical, since: None })
}

fn problems_of(name: &str, records: &PublishedName, failed: &Owners<'_>, has_candidate: bool) -> Vec<DnsProblem> {
    let problem = |message, is_critical, since| DnsProblem { subject: name.to_owned(), message, is_critical, since };
    let (mut all, outdated) = (Vec::new(), owned_by(&records.addresses, failed));
    if let Some((since, error)) = &records.failure {
        all.push(problem(error.clone(), outdated.is_some(), Some(*since)));
    }
    if let Some(listed) = owned_by(&records.foreign, failed) {
        let message = format!(
            "{name} points to a failed node at {listed}, and the swarm did not create the record: delete it at the DNS \
             provider"
        );
        all.push(problem(message, true, None));
    }
    if let Some(listed) = outdated.filter(|_| has_candidate) {
        all.push(problem(format!("{name} still points to a failed node at {listed}"), true, None));
    }
    all
}

/// Lists the addresses that belong to one of the nodes, or returns `None` if none does.
fn owned_by(addresses: &BTreeSet<IpAddr>, owners: &Owners<'_>) -> Option<String> {
    let owned = addresses.iter().filter_map(|address| Some(format!("{address} ({})", owners.get(address)?)));
    let owned: Vec<String> = owned.collect();
    (!owned.is_empty()).then(|| join_list(&owned, "and", NAMED_MAX))
}

/// Lists the names that lack a confirmed record for one of a selected node's addresses.
fn unconfirmed_names(cluster: &Cluster, node: &NodeId) -> String {
    let state = &cluster.route_dns;
    let Some(entry) = state.nodes.get(node) else { return String::new() };
    let names = cluster.spec.policy.route_dns.iter().flat_map(|policy| &policy.names);
    let missing: Vec<String> = names.filter(|name| !state.is_published(name, entry)).cloned().collect();
    join_list(&missing, "and", NAMED_MAX)
}

/// Returns the name of a state, and the reason why the node is not published.
fn describe(cluster: &Cluster, node: &Node, state: NodeDnsState, now: Timestamp) -> (&'static str, String) {
    const SET_ADDRESS: &str = "set one with `swarmlite node update --public-addr`";
    let left = |until: Timestamp| format_duration(until.since(now).max(Duration::from_secs(1)));
    match state {
        NodeDnsState::Published => ("published", String::new()),
        NodeDnsState::Publishing => {
            let names = unconfirmed_names(cluster, &node.id);
            ("publishing", format!("the DNS provider has not confirmed its records for {names}"))
        }
        NodeDnsState::Waiting { until } => ("waiting", format!("it must stay healthy for another {}", left(until))),
        NodeDnsState::Spare => ("spare", "the maximum number of nodes is already published".into()),
        NodeDnsState::Leaving => {
            ("leaving", "it is leaving DNS, but a record still has its address; keep it running".into())
        }
        NodeDnsState::Cached { until } => {
            ("cached", format!("clients may have cached its address; keep it running for another {}", left(until)))
        }
        NodeDnsState::Drained => ("drained", "it is drained, and the swarm's records send it no more visitors".into()),
        NodeDnsState::Down => ("down", "it is down".into()),
        NodeDnsState::Disconnected => ("disconnected", "its daemon is not connected".into()),
        NodeDnsState::ProxyError => {
            let error = node.description.as_ref().and_then(|d| d.proxy_error.as_deref().or(d.no_networks.as_deref()));
            ("proxy-error", format!("its proxy cannot serve requests: {}", error.unwrap_or_default()))
        }
        NodeDnsState::Unreachable => ("unreachable", "probes show that it cannot serve visitors".into()),
        NodeDnsState::NoAddress
            if node.spec.labels.get(PUBLIC_ADDR_LABEL).is_some_and(|text| text.trim() == "none") =>
        {
            ("no-address", "its public address is set to none".into())
        }
        NodeDnsState::NoAddress => ("no-address", format!("it has no public address; {SET_ADDRESS}")),
        NodeDnsState::PrivateAddress => {
            ("private-address", format!("unlike other proxy nodes, it has no public address; {SET_ADDRESS}"))
        }
    }
}
