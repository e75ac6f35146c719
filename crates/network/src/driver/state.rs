//! What the driver remembers.

use super::HostPort;
use crate::ingress::IngressContainer;
use crate::{Mac, VethName};
use ipnet::IpNet;
use model::{NetworkId, PortConfig, PublishMode, Vni};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

/// The engine's networks of our driver and the ends of containers on them, by the engine's own ids.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DriverState {
    /// Its networks.
    #[serde(default)]
    pub networks: BTreeMap<String, DriverNetwork>,
    /// Its endpoints.
    #[serde(default)]
    pub endpoints: BTreeMap<String, Endpoint>,
    /// The data path's address, once a link of the machine has had it: it is no router's then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_address: Option<IpAddr>,
}

/// A network that the engine has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriverNetwork {
    /// Which network of the swarm it is.
    pub id: NetworkId,
    /// What tells its packets from those of others.
    pub vni: Vni,
    /// Its subnets.
    pub subnets: Vec<DriverSubnet>,
    /// No way leads out of it.
    #[serde(default)]
    pub internal: bool,
    /// The longest packet, where somebody said one.
    #[serde(default)]
    pub mtu: Option<u32>,
    /// It is the one that published ports are reached through.
    #[serde(default)]
    pub ingress: bool,
    /// Nobody between the nodes can read its packets.
    #[serde(default)]
    pub is_encrypted: bool,
}

/// A subnet of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriverSubnet {
    /// All of its addresses.
    pub subnet: IpNet,
    /// The gateway's address.
    pub gateway: Option<IpAddr>,
}

/// A container's end on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The engine's id of the network.
    pub network: String,
    /// Its addresses.
    pub addresses: Vec<IpNet>,
    /// Its link-layer address.
    pub mac: Mac,
    /// The container's network namespace, as the engine names it; `None` while the container is not plugged in. With an older
    /// engine nothing is at that path yet when the container is.
    #[serde(default)]
    pub sandbox: Option<String>,
    /// The container has name servers of its own.
    #[serde(default)]
    pub has_resolvers: bool,
    /// The machine's ports that lead to it, beside those that are published on every node.
    #[serde(default)]
    pub host_ports: Vec<HostPort>,
}

// === impl Endpoint ===

impl Endpoint {
    /// The container, as the ingress network needs it; `None` without IPv4.
    pub(crate) fn ingress_container(&self) -> Option<IngressContainer> {
        let v4 = |address: &IpNet| if let IpNet::V4(v4) = address { Some(v4.addr()) } else { None };
        Some(IngressContainer { address: self.addresses.iter().find_map(v4)?, mac: self.mac })
    }

    /// Its host-mode ports. The engine lists a port once for each address that it is bound to.
    fn port_configs(&self) -> Vec<PortConfig> {
        let mut ports = BTreeMap::new();
        for HostPort { protocol, target, published: ingress_container, host_ip } in self.host_ports.iter().copied() {
            let new = || PortConfig {
                name: String::new(),
                protocol,
                target_port: target,
                published_port: ingress_container,
                mode: PublishMode::Host,
                host_ips: Vec::new(),
            };
            ports.entry((protocol, ingress_container)).or_insert_with(new).host_ips.extend(host_ip);
        }
        ports.into_values().collect()
    }
}

// === impl DriverState ===

impl DriverState {
    /// The containers that are plugged into a network of the swarm.
    pub fn attached(&self, network: Vni) -> impl Iterator<Item = (VethName, &Endpoint)> {
        let on = move |endpoint: &Endpoint| self.networks.get(&endpoint.network).is_some_and(|n| n.vni == network);
        let endpoints = self
            .endpoints
            .iter()
            .filter(move |(_, endpoint_state)| endpoint_state.sandbox.is_some() && on(endpoint_state));
        endpoints.filter_map(|(id, endpoint_state)| Some((VethName::from_endpoint_id(id)?, endpoint_state)))
    }

    /// The addresses of an end that other containers have on its network, each with the other one's namespace.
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

    /// Where containers are that have name servers of their own.
    pub(crate) fn custom_dns_clients(&self) -> BTreeSet<(NetworkId, IpAddr)> {
        let mut found = BTreeSet::new();
        for endpoint in self.endpoints.values().filter(|endpoint| endpoint.has_resolvers) {
            if let Some(network) = self.networks.get(&endpoint.network) {
                found.extend(endpoint.addresses.iter().map(|address| (network.id.clone(), address.addr())));
            }
        }
        found
    }

    /// The containers' namespaces, each with the networks that the container reaches services on.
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

    /// Where the machine's own ports lead, which are published on this node alone.
    pub(crate) fn host_ports(&self) -> impl Iterator<Item = (Ipv4Addr, Vec<PortConfig>)> {
        let publishing = self
            .endpoints
            .values()
            .filter(|endpoint_state| endpoint_state.sandbox.is_some() && !endpoint_state.host_ports.is_empty());
        publishing.filter_map(|endpoint| Some((endpoint.ingress_container()?.address, endpoint.port_configs())))
    }

    /// Whether any container is plugged in.
    pub fn is_used(&self) -> bool {
        self.endpoints.values().any(|endpoint| endpoint.sandbox.is_some())
    }
}
