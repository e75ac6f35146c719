//! Swarm networks, and the records about their members that managers send to nodes.

use crate::{
    EndpointMode, InvalidServiceName, Meta, NetworkId, NodeId, PortConfig, ServiceId, ServiceName, SharedKey, TaskId,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

/// An overlay network that containers on any node can join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The network ID.
    pub id: NetworkId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The user-specified settings.
    pub spec: NetworkSpec,
    /// The VXLAN identifier that separates its traffic between nodes.
    pub vni: Vni,
    /// The user-specified subnets, or one allocated from the cluster's pools.
    pub subnets: Vec<Subnet>,
}

/// The user-specified settings of a network. Immutable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// The name, unique among the swarm's networks.
    pub name: NetworkName,
    /// User labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Driver options.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
    /// Whether containers also get IPv6 addresses.
    #[serde(default)]
    pub ipv6: bool,
    /// Whether external access is blocked.
    #[serde(default)]
    pub internal: bool,
    /// Whether standalone containers may join.
    #[serde(default)]
    pub attachable: bool,
    /// Whether this is the ingress network, which carries traffic to published ports.
    #[serde(default)]
    pub ingress: bool,
    /// The requested subnets. If empty, one is allocated from the cluster's pools.
    #[serde(default)]
    pub subnets: Vec<SubnetSpec>,
}

/// The user-specified settings of a subnet.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SubnetSpec {
    /// The subnet. `None` allocates one from the cluster's pools.
    pub subnet: Option<IpNet>,
    /// The range to allocate addresses from. `None` uses the whole subnet.
    pub range: Option<IpNet>,
    /// The gateway address. `None` uses the first address.
    pub gateway: Option<IpAddr>,
    /// Named auxiliary addresses, which are never allocated.
    #[serde(default)]
    pub reserved: BTreeMap<String, IpAddr>,
}

/// An allocated subnet of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    /// The subnet in CIDR form.
    pub subnet: IpNet,
    /// The range to allocate addresses from. `None` uses the whole subnet.
    #[serde(default)]
    pub range: Option<IpNet>,
    /// The gateway address. Every node uses it as its own local gateway.
    pub gateway: IpAddr,
    /// Addresses that are never allocated.
    #[serde(default)]
    pub reserved: Vec<IpAddr>,
}

impl Subnet {
    /// Returns `address` with the subnet's prefix length, if a container may request it as a static address. This
    /// excludes the gateway, the network address and the IPv4 broadcast address.
    pub fn static_address(&self, address: IpAddr) -> Option<IpNet> {
        let is_broadcast = address.is_ipv4() && address == self.subnet.broadcast();
        let is_excluded = is_broadcast || address == self.gateway || address == self.subnet.network();
        IpNet::new(address, self.subnet.prefix_len()).ok().filter(|_| self.subnet.contains(&address) && !is_excluded)
    }
}

/// A VXLAN network identifier: 24 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Vni(pub u32);

/// A network name. It follows the rules of [`ServiceName`], but is a separate type so that the two cannot be confused.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NetworkName(ServiceName);

/// A network that a task's container must join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRequest {
    /// The network.
    pub network: NetworkTarget,
    /// The service's DNS aliases on the network.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// Options for the network's driver.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
}

/// A swarm network or one of the engine's predefined networks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NetworkTarget {
    /// A swarm network.
    Swarm(NetworkId),
    /// The host's network namespace.
    Host,
    /// The engine's default bridge.
    Bridge,
    /// No network.
    None,
}

/// The VIPs and published ports allocated to a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// The VIPs: one per address family on each of the service's networks.
    pub addresses: Vec<VirtualIp>,
    /// The ports published on every node, with their allocated numbers.
    pub ports: Vec<PortConfig>,
}

/// A virtual IP (VIP) that load-balances across a service's tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualIp {
    /// The network.
    pub network: NetworkId,
    /// The address on that network.
    pub address: IpNet,
}

/// A task's attachment to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The network.
    pub network: NetworkId,
    /// The task's addresses, one per address family.
    pub addresses: Vec<IpNet>,
    /// DNS aliases, in addition to the service and container names.
    #[serde(default)]
    pub aliases: Vec<String>,
}

/// Describes a service to the nodes that are on one of its networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    /// The network.
    pub network: NetworkId,
    /// The service.
    pub service: ServiceId,
    /// The service name.
    pub name: ServiceName,
    /// The service's DNS aliases on the network.
    pub aliases: Vec<String>,
    /// Whether the name resolves to a VIP or to the task addresses.
    pub mode: EndpointMode,
    /// The VIPs on the network. Empty for [`EndpointMode::DnsRr`].
    pub addresses: Vec<IpAddr>,
    /// The ports published on every node. Set only for the ingress network.
    #[serde(default)]
    pub ports: Vec<PortConfig>,
    /// The service's [`ServiceSpec::prefer_local`](crate::ServiceSpec::prefer_local).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefer_local: bool,
    /// The published numbers of the ports that are open only on the node of the service's task.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub local_ports: BTreeSet<u16>,
    /// The service's [`ServiceSpec::shutdown_delay`](crate::ServiceSpec::shutdown_delay).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_delay: Option<Duration>,
    /// Whether the service has HTTP routes. Set only for the ingress network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_routes: bool,
    /// The service's stack. When resolving a name, containers prefer targets in their own stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The [`StackCopy::source`](crate::StackCopy::source) of that stack, if it is a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
}

/// Describes a container to the nodes that are on one of its networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointRecord {
    /// The network.
    pub network: NetworkId,
    /// The task ID, or the attachment ID of a standalone container.
    pub task: TaskId,
    /// The task's service. For a standalone container, an ID that identifies it across all its networks.
    pub service: ServiceId,
    /// Whether this is a standalone container instead of a task.
    #[serde(default)]
    #[serde(rename = "is_plain")]
    pub is_standalone: bool,
    /// The container's name.
    pub name: String,
    /// The container's DNS aliases on the network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// The container's addresses on the network.
    pub addresses: Vec<IpAddr>,
    /// The container port that an HTTP route uses if the route sets no port and the service publishes none. `None` if
    /// unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_route_port: Option<u16>,
    /// The container's node.
    pub node: NodeId,
    /// The node's data path address.
    pub data_path: IpAddr,
    /// Whether the container accepts new connections: it is running, healthy and not about to stop.
    pub is_ready: bool,
    /// Whether the container has not started yet, because the image is being pulled or a restart delay is pending.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_yet_to_start: bool,
    /// Whether the task is in the `starting` state and is not about to stop. Its container may not run yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
    /// Whether the task is in the `starting` state with a running container that is not healthy yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_health_check: bool,
    /// Whether the container may open no connection through this network. Set only for the ingress network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confined: bool,
    /// The position of the network in the task's spec. DNS lookups search the container's networks in this order.
    #[serde(default, skip_serializing_if = "is_first")]
    pub network_order: usize,
}

/// Describes a node to the other nodes on the ingress network. Every node has such a record, because clients can
/// connect to a published port on any node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The network.
    pub network: NetworkId,
    /// The node.
    pub node: NodeId,
    /// The node's data path address.
    pub data_path: IpAddr,
}

/// The keys of an encrypted network, sent to the nodes that are on it. Nodes encrypt outgoing traffic with the first
/// key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysRecord {
    /// The network.
    pub network: NetworkId,
    /// The network's keys, which cannot decrypt the traffic of other networks.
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
    /// Returns true if a container gets its own interface on this network, which is not the case for `Host` and `None`.
    pub fn has_own_interface(&self) -> bool {
        !matches!(self, NetworkTarget::Host | NetworkTarget::None)
    }
}

// === impl NetworkSpec ===

impl NetworkSpec {
    /// Returns false if no node's standalone containers can join the network. Those of a Compose project are open on the
    /// nodes that run it.
    pub fn may_have_standalone_containers(&self) -> bool {
        self.attachable || !self.ingress && self.labels.contains_key(crate::STACK_LABEL)
    }

    /// Creates a spec with the given name and default settings.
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

    /// Docker's driver option for [`NetworkSpec::is_encrypted`]. Only its presence matters, not its value.
    pub const ENCRYPTED: &str = "encrypted";

    /// Returns true if traffic between nodes is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.options.contains_key(NetworkSpec::ENCRYPTED)
    }
}

/// Returns the UDP port for encrypted networks: the data path port plus one. They cannot use the data path port,
/// because the kernel's VXLAN device is bound to it.
pub fn encrypted_port(data_path_port: u16) -> u16 {
    data_path_port.saturating_add(1)
}

// === impl NetworkName ===

impl NetworkName {
    /// Returns the name as a string.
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
    /// The first VNI that is allocated, as in Docker. Lower ones are left for other uses in the data center.
    pub const FIRST: Vni = Vni(4096);
    /// The highest valid VNI.
    pub const LAST: Vni = Vni((1 << 24) - 1);
}

impl fmt::Display for Vni {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
