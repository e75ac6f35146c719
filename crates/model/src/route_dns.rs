//! DNS failover: the names whose A and AAAA records follow the healthy proxy nodes.

use crate::{AddressHistory, FaultEffect, NodeId, ProxyFault, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// The settings of DNS failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteDnsPolicy {
    /// The names, in lowercase and without a trailing dot. A wildcard starts with `*.`.
    pub names: BTreeSet<String>,
    /// The time to live of the records.
    pub ttl: Duration,
}

/// The progress of DNS failover, and the results of probing the proxy nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteDnsState {
    /// The records of each name. A name that was turned off stays here, so that the swarm still owns its records when
    /// it is turned on again. Only the names in [`RouteDnsPolicy::names`] are up to date.
    pub names: BTreeMap<String, PublishedName>,
    /// The nodes that are in DNS, are about to enter it, or have recently left it.
    pub nodes: BTreeMap<NodeId, DnsNode>,
    /// The confirmed faults of proxy nodes. Those that concern tasks are also found while DNS failover is off.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub faults: BTreeMap<NodeId, ProxyFault>,
    /// The earlier probe results of each public address.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub history: BTreeMap<IpAddr, AddressHistory>,
}

/// The address records of one name, as the DNS provider last confirmed them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PublishedName {
    /// The addresses that the swarm has published.
    pub addresses: BTreeSet<IpAddr>,
    /// The addresses of records that the swarm did not create. It never changes those.
    pub foreign: BTreeSet<IpAddr>,
    /// The time of the last change of `addresses`.
    pub changed_at: Option<Timestamp>,
    /// The start and a recent error of a series of failed attempts. `None` after a success.
    pub failure: Option<(Timestamp, String)>,
    /// The addresses whose records belong to the swarm. A claim is stored before its record is created.
    pub claims: BTreeMap<IpAddr, AddressClaim>,
    /// The time to live of the last successful change.
    pub ttl: Option<Duration>,
    /// The time at which `ttl` was last lowered, and the period for which clients could still use earlier responses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier_ttl: Option<(Timestamp, Duration)>,
}

/// The swarm's intent for one of its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressClaim {
    /// The record should exist.
    Wanted,
    /// The record exists and should be removed.
    Removing,
    /// The record has been absent since this time. A delayed request could still create it.
    Removed(Timestamp),
}

/// A node's progress into or out of DNS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsNode {
    /// The current phase.
    pub phase: DnsPhase,
    /// The start of the phase.
    pub since: Timestamp,
    /// The number of recent failures, which determines the length of [`DnsPhase::Waiting`].
    pub failures: u32,
    /// The node's public addresses when it was last healthy.
    pub addresses: BTreeSet<IpAddr>,
}

/// A phase of a [`DnsNode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DnsPhase {
    /// The node is healthy, but has not been for long enough.
    Waiting,
    /// The node's addresses belong in the records.
    Selected,
    /// The node is no longer selected, but a record still has one of its addresses.
    Leaving,
    /// The records are gone, but clients may have cached them.
    Cached,
    /// No client uses the node's addresses. The entry only preserves the number of failures.
    Absent,
}

// === impl RouteDnsState ===

impl RouteDnsState {
    /// Returns whether the provider has confirmed a record of `name` for each of the node's addresses.
    pub fn is_published(&self, name: &str, node: &DnsNode) -> bool {
        self.names.get(name).is_some_and(|records| {
            node.addresses
                .iter()
                .all(|address| records.addresses.contains(address) || records.foreign.contains(address))
        })
    }

    /// Returns true if probes have shown that the node should get no visitors.
    pub fn is_excluded(&self, node: &NodeId) -> bool {
        self.faults.get(node).is_some_and(|fault| fault.effect() == FaultEffect::Exclusion)
    }

    /// Returns the nodes to which DNS may send clients. They run the proxy even if they are no longer route nodes.
    pub fn nodes_in_use(&self) -> impl Iterator<Item = &NodeId> {
        let is_in_use = |phase| matches!(phase, DnsPhase::Selected | DnsPhase::Leaving | DnsPhase::Cached);
        self.nodes.iter().filter(move |(_, node)| is_in_use(node.phase)).map(|(id, _)| id)
    }
}
