//! Networks of the swarm, and what nodes are told of who is on them.

use crate::{
    EndpointMode, InvalidServiceName, Meta, NetworkId, NodeId, PortConfig, ServiceId, ServiceName, SharedKey, TaskId,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

/// A network that containers on any node can be on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Its id.
    pub id: NetworkId,
    /// Version and times.
    pub meta: Meta,
    /// What the user said.
    pub spec: NetworkSpec,
    /// What tells its packets from those of others on the way between nodes.
    pub vni: Vni,
    /// Its subnets: those that the user gave, or one from the cluster's pools.
    pub subnets: Vec<Subnet>,
}

/// What a user says of a network. Never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// Its name, unique among the swarm's networks.
    pub name: NetworkName,
    /// User labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Options of the driver.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
    /// Its containers have IPv6 addresses too.
    #[serde(default)]
    pub ipv6: bool,
    /// No way leads out of it.
    #[serde(default)]
    pub internal: bool,
    /// Containers that are no tasks may join it.
    #[serde(default)]
    pub attachable: bool,
    /// The one that published ports are reached through.
    #[serde(default)]
    pub ingress: bool,
    /// The subnets that it asks for; none for one from the cluster's pools.
    #[serde(default)]
    pub subnets: Vec<SubnetSpec>,
}

/// What a user says of a subnet.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SubnetSpec {
    /// The subnet; `None` for one from the cluster's pools.
    pub subnet: Option<IpNet>,
    /// The part of it that addresses are given from; `None` for all of it.
    pub range: Option<IpNet>,
    /// The gateway's address; `None` for the first.
    pub gateway: Option<IpAddr>,
    /// Addresses that others have, by name: they are given to nobody.
    #[serde(default)]
    pub reserved: BTreeMap<String, IpAddr>,
}

/// A subnet that a network has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    /// All of its addresses.
    pub subnet: IpNet,
    /// The part of it that addresses are given from; `None` for all of it.
    #[serde(default)]
    pub range: Option<IpNet>,
    /// The gateway's address: the same on each node, where it is the node itself.
    pub gateway: IpAddr,
    /// Addresses that are given to nobody.
    #[serde(default)]
    pub reserved: Vec<IpAddr>,
}

/// A VXLAN network identifier: 24 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Vni(pub u32);

/// A network's name: what [`ServiceName`] allows, and a type of its own, so that one is never taken for the other.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NetworkName(ServiceName);

/// A network that a task's container is to be on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRequest {
    /// Which.
    pub network: NetworkTarget,
    /// Names that the service answers to there, beside its own.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// Options for the network's driver.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
}

/// A network of the swarm, or one that every engine has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NetworkTarget {
    /// The swarm's.
    Swarm(NetworkId),
    /// The node's own interfaces.
    Host,
    /// The engine's default bridge.
    Bridge,
    /// None at all.
    None,
}

/// What a service was given to be reached by.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// Its virtual addresses, one or one of each family on each of its networks.
    pub addresses: Vec<VirtualIp>,
    /// The ports that are published on every node, each with its number.
    pub ports: Vec<PortConfig>,
}

/// An address of a service, behind which its tasks are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualIp {
    /// The network.
    pub network: NetworkId,
    /// The address there.
    pub address: IpNet,
}

/// A task's place on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// Which network.
    pub network: NetworkId,
    /// Its addresses there: one, or one of each family.
    pub addresses: Vec<IpNet>,
    /// Names that it answers to there, beside its service's and its own.
    #[serde(default)]
    pub aliases: Vec<String>,
}

/// What nodes are told of a service on a network that they have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    /// Which network.
    pub network: NetworkId,
    /// Which service.
    pub service: ServiceId,
    /// Its name.
    pub name: ServiceName,
    /// Other names that it answers to there.
    pub aliases: Vec<String>,
    /// What its name resolves to.
    pub mode: EndpointMode,
    /// Its virtual addresses there; none with [`EndpointMode::DnsRr`].
    pub addresses: Vec<IpAddr>,
    /// The ports that it publishes on every node, where the network is the ingress network.
    #[serde(default)]
    pub ports: Vec<PortConfig>,
    /// Its own [`ServiceSpec::prefer_local`](crate::ServiceSpec::prefer_local).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefer_local: bool,
    /// Its own [`ServiceSpec::shutdown_delay`](crate::ServiceSpec::shutdown_delay).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_delay: Option<Duration>,
    /// HTTP requests are for it, where the network is the ingress network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_routes: bool,
    /// The stack that it belongs to. Containers prefer the names of their own stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
}

/// What nodes are told of a container on a network that they have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointRecord {
    /// Which network.
    pub network: NetworkId,
    /// Which task; of a container that is none, the id of its place.
    pub task: TaskId,
    /// The task's service; of a container that is none, what stands for it on all its networks.
    pub service: ServiceId,
    /// It is no task: somebody has put the container on the network by hand.
    #[serde(default)]
    #[serde(rename = "is_plain")]
    pub is_standalone: bool,
    /// The container's name.
    pub name: String,
    /// Other names that it answers to there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Its addresses there.
    pub addresses: Vec<IpAddr>,
    /// The task's port for routes without an explicit or published port, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_route_port: Option<u16>,
    /// Its node.
    pub node: NodeId,
    /// Where the node takes packets from other nodes.
    pub data_path: IpAddr,
    /// Whether it takes new connections: it runs, is healthy, and is not about to stop.
    pub is_ready: bool,
    /// Nobody is at its addresses yet: the image is being pulled, or a pause between two attempts has to pass.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_yet_to_start: bool,
    /// The container was started, is not healthy yet, and is not about to stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
    /// The position of the network in the task's spec, which is the order in which names are looked up.
    #[serde(default, skip_serializing_if = "is_first")]
    pub network_order: usize,
}

/// What nodes are told of each other on the ingress network: a client can speak to any of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Which network.
    pub network: NetworkId,
    /// Which node.
    pub node: NodeId,
    /// Where it takes packets from other nodes.
    pub data_path: IpAddr,
}

/// What nodes are told of an encrypted network that they have: the keys for what goes between them, the one to seal with first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysRecord {
    /// Which network.
    pub network: NetworkId,
    /// Its keys, which open nothing of other networks.
    pub keys: Vec<SharedKey>,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference
fn is_first(position: &usize) -> bool {
    *position == 0
}

// === impl Network ===

impl Network {
    /// Whether the swarm adds subnets as the network fills up: true for an ingress network without a configured subnet.
    pub fn is_growable(&self) -> bool {
        self.spec.ingress && self.spec.subnets.iter().all(|s| s.subnet.is_none_or(|net| net.addr().is_ipv6()))
    }
}

// === impl NetworkTarget ===

impl NetworkTarget {
    /// Whether a container has interfaces of its own there: with `Host` it has its node's, and with `None` it has none.
    pub fn has_own_interface(&self) -> bool {
        !matches!(self, NetworkTarget::Host | NetworkTarget::None)
    }
}

// === impl NetworkSpec ===

impl NetworkSpec {
    /// A network of which nothing is said but its name.
    pub fn named(name: NetworkName) -> NetworkSpec {
        NetworkSpec {
            name,
            labels: BTreeMap::new(),
            options: BTreeMap::new(),
            ipv6: false,
            internal: false,
            attachable: false,
            ingress: false,
            subnets: Vec::new(),
        }
    }

    /// Docker's option for [`NetworkSpec::is_encrypted`]. What it says does not matter, only that it is there.
    pub const ENCRYPTED: &str = "encrypted";

    /// Nobody between the nodes may read its packets.
    pub fn is_encrypted(&self) -> bool {
        self.options.contains_key(NetworkSpec::ENCRYPTED)
    }
}

/// The port for packets of encrypted networks: the kernel has the data path's own.
pub fn encrypted_port(data_path_port: u16) -> u16 {
    data_path_port.saturating_add(1)
}

// === impl NetworkName ===

impl NetworkName {
    /// The name's characters.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

impl std::str::FromStr for NetworkName {
    type Err = InvalidServiceName;
    fn from_str(s: &str) -> Result<Self, InvalidServiceName> {
        s.parse().map(NetworkName)
    }
}

impl fmt::Display for NetworkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for NetworkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

// === impl Vni ===

impl Vni {
    /// The first that networks are given, as Docker's: smaller ones are left to what else there is in a data centre.
    pub const FIRST: Vni = Vni(4096);
    /// The last that there is.
    pub const LAST: Vni = Vni((1 << 24) - 1);
}

impl fmt::Display for Vni {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
