//! The status of DNS failover, which `route ls`, the dashboard, the alerts and `doctor` share.

use crate::why::format::{format_duration, join_list};
use control::route_dns::{NodeDnsState, PUBLIC_ADDR_LABEL, node_states, public_addresses};
use control::volume_location::node_name;
use model::{Cluster, Node, NodeId, NodeState, PublishedName, Timestamp};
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
    /// The affected name. Empty if the problem affects all names.
    pub name: String,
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
    let mut has_candidate = false;
    for (id, state) in node_states(snapshot, now) {
        let Some(node) = snapshot.node(&id) else { continue };
        let (name, addresses) = (node_name(snapshot, &node.id), public_addresses(node));
        let has_failed = node.status.state == NodeState::Down || state == NodeDnsState::ProxyError;
        let owners = if has_failed { &mut failed } else { &mut working };
        owners.extend(addresses.iter().map(|address| (*address, name)));
        has_candidate |=
            matches!(state, NodeDnsState::Published | NodeDnsState::Publishing | NodeDnsState::Waiting { .. });
        let (state, reason) = describe(cluster, node, state, now);
        nodes.push(ProxyNode { id, name: name.to_owned(), addresses, state, reason });
    }
    // Nodes can share an address, for example behind a load balancer.
    failed.retain(|address, _| !working.contains_key(address));
    let (mut names, mut problems, mut risks) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
    if !has_candidate {
        let message = "no proxy node can be published, so the DNS records stay as they are".to_owned();
        problems.push(DnsProblem { name: String::new(), message, is_critical: true, since: None });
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
    Some(DnsStatus { ttl: policy.ttl, names, nodes, problems, risks })
}

fn problems_of(name: &str, records: &PublishedName, failed: &Owners<'_>, has_candidate: bool) -> Vec<DnsProblem> {
    let problem = |message, is_critical, since| DnsProblem { name: name.to_owned(), message, is_critical, since };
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
