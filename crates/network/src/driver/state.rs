//! The network driver's persistent record of the networks and endpoints that the Docker engine has created.

use crate::ingress::IngressContainer;
use crate::{Mac, VethName};
use ipnet::IpNet;
use model::{NetworkId, PortConfig, Protocol, PublishMode, Vni};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

/// The engine's networks and endpoints that use this driver, by their engine IDs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DriverState {
    /// The networks.
    #[serde(default)]
    pub networks: BTreeMap<String, DriverNetwork>,
    /// The endpoints.
    #[serde(default)]
    pub endpoints: BTreeMap<String, Endpoint>,
    /// The node's data path address, recorded once it has been seen on an interface of this host. The record matters
    /// when no interface has the data path address. If the address was recorded, the host has lost it, for example
    /// because a VPN is down. Otherwise, the address is assumed to belong to a NAT router.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_address: Option<IpAddr>,
}

/// A network in the engine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriverNetwork {
    /// The swarm's network ID.
    pub id: NetworkId,
    /// The VXLAN network identifier.
    pub vni: Vni,
    /// The subnets.
    pub subnets: Vec<DriverSubnet>,
    /// Whether the network has no external connectivity.
    #[serde(default)]
    pub internal: bool,
    /// The MTU, if an option sets it.
    #[serde(default)]
    pub mtu: Option<u32>,
    /// Whether this is the ingress network.
    #[serde(default)]
    pub ingress: bool,
    /// Whether traffic between nodes is encrypted.
    #[serde(default)]
    pub is_encrypted: bool,
}

/// A subnet of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriverSubnet {
    /// The address range.
    pub subnet: IpNet,
    /// The gateway's address.
    pub gateway: Option<IpAddr>,
}

/// A container's attachment point on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The engine's id of the network.
    pub network: String,
    /// The IP addresses.
    pub addresses: Vec<IpNet>,
    /// The MAC address.
    pub mac: Mac,
    /// The path of the container's network namespace, or `None` while no container is attached. Older engines create
    /// the namespace only after they have sent the `Join` request to the driver.
    #[serde(default)]
    pub sandbox: Option<String>,
    /// Whether the container has custom DNS servers.
    #[serde(default)]
    pub has_resolvers: bool,
    /// The address of the container's host name, if the agent has chosen one. It may belong to another endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_address: Option<Ipv4Addr>,
    /// The container's host-mode ports.
    #[serde(default)]
    pub host_ports: Vec<HostPort>,
}

// === impl Endpoint ===

impl Endpoint {
    /// Returns the container's addresses for the ingress network, or `None` if it has no IPv4 address.
    pub(crate) fn ingress_container(&self) -> Option<IngressContainer> {
        let v4 = |address: &IpNet| if let IpNet::V4(v4) = address { Some(v4.addr()) } else { None };
        Some(IngressContainer { address: self.addresses.iter().find_map(v4)?, mac: self.mac })
    }

    /// Returns the host-mode ports. The engine lists a port once for each address that it is bound to; those entries
    /// are merged.
    fn port_configs(&self) -> Vec<PortConfig> {
        let mut ports = BTreeMap::new();
        for HostPort { protocol, target, published, host_ip } in self.host_ports.iter().copied() {
            let new = || PortConfig {
                name: String::new(),
                protocol,
                target_port: target,
                published_port: published,
                mode: PublishMode::Host,
                host_ips: Vec::new(),
                allow_from: Vec::new(),
            };
            ports.entry((protocol, published)).or_insert_with(new).host_ips.extend(host_ip);
        }
        ports.into_values().collect()
    }
}

// === impl DriverState ===

impl DriverState {
    /// Returns the containers that are attached to a network.
    pub fn attached(&self, network: Vni) -> impl Iterator<Item = (VethName, &Endpoint)> {
        let on = move |endpoint: &Endpoint| self.networks.get(&endpoint.network).is_some_and(|n| n.vni == network);
        let endpoints = self
            .endpoints
            .iter()
            .filter(move |(_, endpoint_state)| endpoint_state.sandbox.is_some() && on(endpoint_state));
        endpoints.filter_map(|(id, endpoint_state)| Some((VethName::from_endpoint_id(id)?, endpoint_state)))
    }

    /// Finds other containers on the endpoint's network that use one of the endpoint's addresses. Returns the network,
    /// the address and the other container's sandbox for each conflict.
    pub(crate) fn address_conflicts(&self, endpoint: &str, sandbox: &str) -> Vec<(NetworkId, IpAddr, String)> {
        let mut found = Vec::new();
        let Some(endpoint_state) = self.endpoints.get(endpoint) else { return found };
        let Some(network) = self.networks.get(&endpoint_state.network) else { return found };
        for other in self.endpoints.values().filter(|other| other.network == endpoint_state.network) {
            let Some(at) = other.sandbox.as_deref().filter(|at| *at != sandbox) else { continue };
            let common = other.addresses.iter().filter(|address| endpoint_state.addresses.contains(address));
            found.extend(common.map(|address| (network.id.clone(), address.addr(), at.to_owned())));
        }
        found
    }

    /// Returns the addresses of containers with custom DNS servers.
    pub(crate) fn custom_dns_clients(&self) -> BTreeSet<(NetworkId, IpAddr)> {
        let mut found = BTreeSet::new();
        for endpoint in self.endpoints.values().filter(|endpoint| endpoint.has_resolvers) {
            if let Some(network) = self.networks.get(&endpoint.network) {
                found.extend(endpoint.addresses.iter().map(|address| (network.id.clone(), address.addr())));
            }
        }
        found
    }

    /// Returns each container's sandbox with its networks, excluding the ingress network.
    pub fn sandboxes(&self) -> BTreeMap<&str, BTreeSet<&NetworkId>> {
        let mut found = BTreeMap::<_, BTreeSet<_>>::new();
        for endpoint in self.endpoints.values() {
            if let (Some(sandbox), Some(network)) = (&endpoint.sandbox, self.networks.get(&endpoint.network))
                && !network.ingress
            {
                found.entry(sandbox.as_str()).or_default().insert(&network.id);
            }
        }
        found
    }

    /// Returns the host-mode ports by container address.
    pub(crate) fn host_ports(&self) -> impl Iterator<Item = (Ipv4Addr, Vec<PortConfig>)> {
        let publishing = self
            .endpoints
            .values()
            .filter(|endpoint_state| endpoint_state.sandbox.is_some() && !endpoint_state.host_ports.is_empty());
        publishing.filter_map(|endpoint| Some((endpoint.ingress_container()?.address, endpoint.port_configs())))
    }

    /// Returns true if any container is attached.
    pub fn is_used(&self) -> bool {
        self.endpoints.values().any(|endpoint| endpoint.sandbox.is_some())
    }
}

/// A host port that is forwarded to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostPort {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The container's port.
    pub target: u16,
    /// The host's port; 0 for any.
    pub published: u16,
    /// The host address that the port is bound to; `None` for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<IpAddr>,
}
