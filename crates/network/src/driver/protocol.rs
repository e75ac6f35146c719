//! The engine's requests, typed. Only what the answers depend on is read.

use super::{CUSTOM_DNS_OPTION, DriverNetwork, DriverSubnet, INGRESS, MTU, NETWORK, Pool, VNI};
use crate::{Mac, balance};
use ipnet::IpNet;
use model::{NetworkSpec, Protocol, Vni};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Shorter packets are no longer Ethernet's business; IPv6 wants 1280 and says so itself.
const MIN_MTU: u32 = 576;

/// What the engine asks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DriverRequest {
    /// What the plugin is.
    Activate,
    /// How far its networks reach.
    DriverCapabilities,
    /// What it wants to be told of addresses.
    IpamCapabilities,
    /// What its address spaces are called.
    AddressSpaces,
    /// A subnet for a network.
    RequestPool(Pool),
    /// An address in a subnet.
    RequestAddress(Pool, RequestedAddress),
    /// A subnet or an address is no longer needed. Nobody counts them here.
    Release,
    /// A network is made; its id.
    CreateNetwork(String, DriverNetwork),
    /// A network is removed.
    DeleteNetwork(String),
    /// A container gets an end on a network.
    CreateEndpoint(NewEndpoint),
    /// An end is removed.
    DeleteEndpoint(String),
    /// What there is to say of an end beside its addresses.
    EndpointInfo(String),
    /// A container is plugged in: the endpoint, and where the container's network namespace is.
    Join(String, String),
    /// A container is unplugged.
    Leave(String),
    /// Ports of the machine are to lead to a container whose way out is the endpoint, or no longer are.
    HostPorts(String, Vec<HostPort>),
    /// Something happened to other nodes of a swarm of the engine's own.
    Discovered,
}

/// Which address is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedAddress {
    /// This one.
    Specific(IpAddr),
    /// Any for the gateway.
    Gateway,
    /// Any for a container.
    Any,
}

/// An end that a container gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEndpoint {
    /// The engine's id of the network.
    pub network: String,
    /// The engine's id of the endpoint.
    pub id: String,
    /// Its addresses.
    pub addresses: Vec<IpNet>,
    /// Its link-layer address, where somebody said one.
    pub mac: Option<Mac>,
    /// The container has name servers of its own.
    pub has_custom_dns: bool,
}

/// A port of the machine that leads to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostPort {
    /// Its protocol.
    pub protocol: Protocol,
    /// The container's port.
    pub target: u16,
    /// The machine's port; 0 for any.
    pub published: u16,
    /// The host address that the port is bound to; `None` for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<IpAddr>,
}

#[derive(Deserialize)]
struct PortBody {
    #[serde(rename = "Proto")]
    protocol: u8,
    #[serde(rename = "Port")]
    target: u16,
    #[serde(rename = "HostPort", default)]
    published: u16,
    #[serde(rename = "HostIP", default)]
    host_ip: Option<String>,
}

/// A request that cannot be answered as it stands.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    /// The engine takes that for "this driver has no use for it".
    #[error("Swarmlite's network driver has no method `{0}`")]
    UnknownMethod(String),
    /// Not the protocol's JSON.
    #[error("cannot read `{0}`: {1}")]
    Malformed(String, String),
    /// Somebody else made the network.
    #[error(
        "networks with the driver `swarmlite` are made by the swarm: `swarmlite network create -d overlay` on a manager makes one \
         on every node that needs it"
    )]
    NotSwarmNetwork,
    /// An option that means nothing.
    #[error("option `{0}` of the network cannot be `{1}`")]
    Option(&'static str, String),
}

#[derive(Deserialize)]
struct PoolBody {
    #[serde(rename = "Pool", default)]
    pool: String,
    #[serde(rename = "Options", default)]
    options: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct AddressBody {
    #[serde(rename = "PoolID")]
    pool: String,
    #[serde(rename = "Address", default)]
    address: String,
    #[serde(rename = "Options", default)]
    options: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct NetworkBody {
    #[serde(rename = "NetworkID")]
    network: String,
    #[serde(rename = "Options", default)]
    options: Option<Map<String, Value>>,
    #[serde(rename = "IPv4Data", default)]
    v4: Option<Vec<SubnetBody>>,
    #[serde(rename = "IPv6Data", default)]
    v6: Option<Vec<SubnetBody>>,
}

#[derive(Deserialize)]
struct SubnetBody {
    #[serde(rename = "Pool", default)]
    pool: String,
    #[serde(rename = "Gateway", default)]
    gateway: String,
}

#[derive(Deserialize)]
struct EndpointBody {
    #[serde(rename = "NetworkID")]
    network: String,
    #[serde(rename = "EndpointID", default)]
    endpoint: String,
    #[serde(rename = "Interface", default)]
    interface: Option<InterfaceBody>,
    #[serde(rename = "SandboxKey", default)]
    sandbox: String,
    #[serde(rename = "Options", default)]
    options: Option<Map<String, Value>>,
}

#[derive(Deserialize, Default)]
struct InterfaceBody {
    #[serde(rename = "Address", default)]
    v4: String,
    #[serde(rename = "AddressIPv6", default)]
    v6: String,
    #[serde(rename = "MacAddress", default)]
    mac: String,
}

// === impl DriverRequest ===

impl DriverRequest {
    /// Whether it changes what the driver remembers, or the answer follows from that.
    pub fn uses_state(&self) -> bool {
        use DriverRequest::{CreateEndpoint, CreateNetwork, DeleteEndpoint, DeleteNetwork, HostPorts, Join, Leave};
        match self {
            CreateNetwork(..) | DeleteNetwork(_) | CreateEndpoint(_) | DeleteEndpoint(_) => true,
            Join(..) | Leave(_) | HostPorts(..) => true,
            DriverRequest::Activate
            | DriverRequest::DriverCapabilities
            | DriverRequest::IpamCapabilities
            | DriverRequest::AddressSpaces => false,
            DriverRequest::RequestPool(_) | DriverRequest::RequestAddress(..) | DriverRequest::Release => false,
            DriverRequest::EndpointInfo(_) | DriverRequest::Discovered => false,
        }
    }

    /// Reads a request: the path that it came on, and its body.
    pub fn parse(path: &str, body: &[u8]) -> Result<DriverRequest, InvalidRequest> {
        let method = path.trim_start_matches('/');
        let endpoint = || read::<EndpointBody>(method, body);
        Ok(match method {
            "Plugin.Activate" => DriverRequest::Activate,
            "NetworkDriver.GetCapabilities" => DriverRequest::DriverCapabilities,
            "IpamDriver.GetCapabilities" => DriverRequest::IpamCapabilities,
            "IpamDriver.GetDefaultAddressSpaces" => DriverRequest::AddressSpaces,
            "IpamDriver.RequestPool" => {
                let parsed: PoolBody = read(method, body)?;
                if parsed.pool.is_empty() {
                    return Err(InvalidRequest::NotSwarmNetwork);
                }
                let subnet: IpNet = value(method, &parsed.pool)?;
                let network = parsed.options.iter().flatten().find(|(option, _)| *option == NETWORK);
                let network = network.map(|(_, network)| value(method, network)).transpose()?;
                DriverRequest::RequestPool(Pool { subnet: subnet.trunc(), network })
            }
            "IpamDriver.RequestAddress" => {
                let parsed: AddressBody = read(method, body)?;
                let is_gateway = parsed.options.iter().flatten().any(|(_, kind)| kind == "com.docker.network.gateway");
                let address_request = match parsed.address.as_str() {
                    "" if is_gateway => RequestedAddress::Gateway,
                    "" => RequestedAddress::Any,
                    address => RequestedAddress::Specific(value(method, address)?),
                };
                DriverRequest::RequestAddress(value(method, &parsed.pool)?, address_request)
            }
            "IpamDriver.ReleasePool" | "IpamDriver.ReleaseAddress" => DriverRequest::Release,
            "NetworkDriver.CreateNetwork" => {
                let parsed: NetworkBody = read(method, body)?;
                DriverRequest::CreateNetwork(parsed.network.clone(), parsed.to_network(method)?)
            }
            "NetworkDriver.DeleteNetwork" => DriverRequest::DeleteNetwork(endpoint()?.network),
            "NetworkDriver.CreateEndpoint" => DriverRequest::CreateEndpoint(endpoint()?.new_endpoint(method)?),
            "NetworkDriver.DeleteEndpoint" => DriverRequest::DeleteEndpoint(endpoint()?.endpoint),
            "NetworkDriver.EndpointOperInfo" => DriverRequest::EndpointInfo(endpoint()?.endpoint),
            "NetworkDriver.Join" => endpoint().map(|parsed| DriverRequest::Join(parsed.endpoint, parsed.sandbox))?,
            "NetworkDriver.Leave" => DriverRequest::Leave(endpoint()?.endpoint),
            "NetworkDriver.ProgramExternalConnectivity" => {
                let parsed = endpoint()?;
                let ports = parsed.host_ports(method)?;
                DriverRequest::HostPorts(parsed.endpoint, ports)
            }
            "NetworkDriver.RevokeExternalConnectivity" => DriverRequest::HostPorts(endpoint()?.endpoint, Vec::new()),
            "NetworkDriver.DiscoverNew" | "NetworkDriver.DiscoverDelete" => DriverRequest::Discovered,
            _ => return Err(InvalidRequest::UnknownMethod(method.chars().take(64).collect())),
        })
    }
}

fn read<T: DeserializeOwned>(method: &str, body: &[u8]) -> Result<T, InvalidRequest> {
    serde_json::from_slice(body).map_err(|error| InvalidRequest::Malformed(method.into(), error.to_string()))
}

fn value<T: std::str::FromStr<Err: std::fmt::Display>>(method: &str, text: &str) -> Result<T, InvalidRequest> {
    let malformed = |error| InvalidRequest::Malformed(method.into(), format!("`{text:.64}`: {error}"));
    text.parse().map_err(malformed)
}

// === impl NetworkBody ===

impl NetworkBody {
    fn to_network(&self, method: &str) -> Result<DriverNetwork, InvalidRequest> {
        let options = self.options.as_ref();
        let driver_options =
            options.and_then(|options| options.get("com.docker.network.generic")).and_then(Value::as_object);
        let option = |name: &str| driver_options.and_then(|options| options.get(name)).and_then(Value::as_str);
        let id = option(NETWORK).and_then(|id| id.parse().ok()).ok_or(InvalidRequest::NotSwarmNetwork)?;
        let vni: u32 = option(VNI).and_then(|vni| vni.parse().ok()).ok_or(InvalidRequest::NotSwarmNetwork)?;
        if vni == 0 || vni > Vni::LAST.0 {
            return Err(InvalidRequest::Option(VNI, vni.to_string()));
        }
        let mtu = option(MTU).map(|text| parse_mtu(text).ok_or_else(|| InvalidRequest::Option(MTU, text.into())));
        let subnets = self.v4.iter().chain(&self.v6).flatten().map(|subnet| subnet.to_subnet(method));
        let internal = options.and_then(|options| options.get("com.docker.network.internal"));
        Ok(DriverNetwork {
            id,
            vni: Vni(vni),
            subnets: subnets.collect::<Result<_, _>>()?,
            internal: internal.and_then(Value::as_bool).unwrap_or_default(),
            mtu: mtu.transpose()?,
            ingress: option(INGRESS).is_some(),
            is_encrypted: option(NetworkSpec::ENCRYPTED).is_some(),
        })
    }
}

/// The longest packet, as Docker's option says it.
pub(crate) fn parse_mtu(text: &str) -> Option<u32> {
    text.parse().ok().filter(|mtu| (MIN_MTU..=u32::from(u16::MAX)).contains(mtu))
}

// === impl SubnetBody ===

impl SubnetBody {
    fn to_subnet(&self, method: &str) -> Result<DriverSubnet, InvalidRequest> {
        let gateway = match self.gateway.split('/').next() {
            None | Some("") => None,
            Some(gateway) => Some(value(method, gateway)?),
        };
        Ok(DriverSubnet { subnet: value(method, &self.pool)?, gateway })
    }
}

// === impl EndpointBody ===

impl EndpointBody {
    fn host_ports(&self, method: &str) -> Result<Vec<HostPort>, InvalidRequest> {
        let malformed = |reason: &dyn std::fmt::Display| InvalidRequest::Malformed(method.into(), reason.to_string());
        let Some(ports) = self.options.as_ref().and_then(|options| options.get("com.docker.network.portmap")) else {
            return Ok(Vec::new());
        };
        let ports = Option::<Vec<PortBody>>::deserialize(ports).map_err(|error| malformed(&error))?;
        let port = |port: PortBody| {
            let number = port.protocol;
            let known = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp]
                .into_iter()
                .find(|p| balance::protocol_number(*p) == number);
            let protocol =
                known.ok_or_else(|| malformed(&format_args!("no ports are published over protocol {number}")))?;
            let host_ip = port.host_ip.filter(|ip| !ip.is_empty()).map(|ip| value(method, &ip)).transpose()?;
            Ok(HostPort { protocol, target: port.target, published: port.published, host_ip })
        };
        ports.into_iter().flatten().map(port).collect()
    }

    fn new_endpoint(self, method: &str) -> Result<NewEndpoint, InvalidRequest> {
        let InterfaceBody { v4, v6, mac } = self.interface.unwrap_or_default();
        let addresses = [v4, v6].into_iter().filter(|address| !address.is_empty());
        Ok(NewEndpoint {
            network: self.network,
            id: self.endpoint,
            addresses: addresses.map(|address| value(method, &address)).collect::<Result<_, _>>()?,
            mac: if mac.is_empty() { None } else { Some(value(method, &mac)?) },
            has_custom_dns: self.options.is_some_and(|options| options.contains_key(CUSTOM_DNS_OPTION)),
        })
    }
}
