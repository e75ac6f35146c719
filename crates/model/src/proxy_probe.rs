//! The probes that find out whether the proxy nodes can serve visitors, and the conclusions that the leader stores.

use crate::{NodeId, ServiceId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// A request for a node to probe other proxies and tasks. It is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyProbe {
    /// The public addresses of other proxy nodes, with the ports that visitors use.
    pub proxies: BTreeSet<SocketAddr>,
    /// The addresses of tasks on the ingress network.
    pub tasks: BTreeSet<IpAddr>,
    /// The node's own public addresses, which it looks for on its interfaces.
    pub own: BTreeSet<IpAddr>,
    /// The host and port of the DNS provider. If present, the node only tries to connect to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider: Option<(String, u16)>,
}

/// The response to a [`ProxyProbe`]. It is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyProbeReport {
    /// The proxies that answered.
    pub proxies: BTreeSet<SocketAddr>,
    /// The tasks that answered.
    pub tasks: BTreeSet<IpAddr>,
    /// The node's public addresses that one of its interfaces has, each with whether the link works.
    pub links: BTreeMap<IpAddr, bool>,
    /// Whether the DNS provider accepted a connection.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reaches_provider: bool,
}

/// The earlier probe results of a public address. They distinguish an outage from an address that was never reachable.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressHistory {
    /// Whether the address belongs on an interface of its node, and not to a NAT router or load balancer.
    pub is_local: bool,
    /// For each port, some nodes that have reached it.
    pub witnesses: BTreeMap<u16, BTreeSet<NodeId>>,
}

/// The reason why a proxy node cannot serve visitors, or may be unable to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyFault {
    /// The interface of this public address is down, or has lost the address.
    LinkDown(IpAddr),
    /// Nodes whose own public connection works cannot reach this port.
    Unreachable(SocketAddr),
    /// The proxy reaches no task of some services, although another node does.
    MissesTasks {
        /// The services. The set may be incomplete.
        services: BTreeSet<ServiceId>,
        /// Whether visitors are better off with another proxy.
        is_outdone: bool,
    },
    /// No node reaches this port any longer, but the fault may be at their end.
    Doubtful(SocketAddr),
    /// No node has ever reached this address, as in a network without hairpin routing.
    Unverified(IpAddr),
}

/// The consequence of a [`ProxyFault`], in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultEffect {
    /// The user gets a warning.
    Warning,
    /// An alert fires.
    Alert,
    /// An alert fires, the node leaves DNS, and its health check fails.
    Exclusion,
}

impl ProxyProbe {
    /// The maximum number of connections for one request.
    pub const TARGETS_MAX: usize = 128;
}

impl ProxyFault {
    /// Returns the consequence.
    pub fn effect(&self) -> FaultEffect {
        match self {
            ProxyFault::LinkDown(_) | ProxyFault::Unreachable(_) | ProxyFault::MissesTasks { is_outdone: true, .. } => {
                FaultEffect::Exclusion
            }
            ProxyFault::MissesTasks { .. } | ProxyFault::Doubtful(_) => FaultEffect::Alert,
            ProxyFault::Unverified(_) => FaultEffect::Warning,
        }
    }

    /// Returns true if it is certain that visitors cannot reach a public address of the node.
    pub fn is_address_lost(&self) -> bool {
        matches!(self, ProxyFault::LinkDown(_) | ProxyFault::Unreachable(_))
    }
}
