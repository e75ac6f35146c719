//! Parses the requests that the Docker engine sends to the network and IPAM driver. Only the fields that affect the
//! response are parsed.

use super::{
    CUSTOM_DNS_OPTION, DriverNetwork, DriverSubnet, HOST_ADDRESS_OPTION, HostPort, INGRESS, MTU, NETWORK, Pool, VNI,
};
use crate::{Mac, balance};
use ipnet::IpNet;
use model::{NetworkSpec, Protocol, Vni};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

/// The minimum MTU for IPv4. IPv6 needs 1280, which the kernel enforces.
const MIN_MTU: u32 = 576;

/// A request from the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DriverRequest {
    /// Asks which interfaces the plugin implements.
    Activate,
    /// Asks for the scope of the driver's networks.
    DriverCapabilities,
    /// Asks for the IPAM driver's requirements.
    IpamCapabilities,
    /// Asks for the names of the default address spaces.
    AddressSpaces,
    /// Requests a subnet for a network.
    RequestPool(Pool),
    /// Requests an address in a subnet.
    RequestAddress(Pool, RequestedAddress),
    /// Releases a subnet or an address. The driver does not track either.
    Release,
    /// Creates the network with this engine ID.
    CreateNetwork(String, DriverNetwork),
    /// Removes a network.
    DeleteNetwork(String),
    /// Creates an endpoint.
    CreateEndpoint(NewEndpoint),
    /// Removes an endpoint.
    DeleteEndpoint(String),
    /// Asks for an endpoint's operational data.
    EndpointInfo(String),
    /// Attaches a container: the endpoint ID and the path of the container's network namespace.
    Join(String, String),
    /// Detaches a container.
    Leave(String),
    /// Sets a container's host-mode ports. The string is the ID of the endpoint that provides the container's default
    /// gateway. An empty list removes the ports.
    HostPorts(String, Vec<HostPort>),
    /// A node discovery event from the engine's own swarm mode.
    Discovered,
}

/// The address that the engine requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedAddress {
    /// This address.
    Specific(IpAddr),
    /// Any address for the gateway.
    Gateway,
    /// Any address for a container.
    Any,
}

/// The parameters of a new endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEndpoint {
    /// The engine's id of the network.
    pub network: String,
    /// The engine's id of the endpoint.
    pub id: String,
    /// The endpoint's addresses.
    pub addresses: Vec<IpNet>,
    /// The MAC address, if the request specifies one.
    pub mac: Option<Mac>,
    /// Whether the container has custom DNS servers.
    pub has_custom_dns: bool,
    /// The value of [`HOST_ADDRESS_OPTION`].
    pub host_address: Option<Ipv4Addr>,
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

/// An error from parsing a driver request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    /// The method is not implemented. The engine treats unimplemented methods as optional.
    #[error("Swarmlite's network driver does not implement `{0}`")]
    UnknownMethod(String),
    /// The body is not valid for the method.
    #[error("invalid `{0}` request: {1}")]
    Malformed(String, String),
    /// The swarm did not create the network.
    #[error(
        "only the swarm can create networks with the `swarmlite` driver: run `swarmlite network create -d overlay` on a manager"
    )]
    NotSwarmNetwork,
    /// An option has an invalid value.
    #[error("network option `{0}` has the invalid value `{1}`")]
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
    /// Returns true if the request reads or changes the driver's state.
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

    /// Parses a request from its URL path and body.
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

/// Parses the value of Docker's MTU option.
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
            let protocol = known.ok_or_else(|| {
                malformed(&format_args!(
                    "cannot publish port {} of endpoint {} with IP protocol {number}: use tcp, udp or sctp",
                    port.target, self.endpoint
                ))
            })?;
            let host_ip = port.host_ip.filter(|ip| !ip.is_empty()).map(|ip| value(method, &ip)).transpose()?;
            Ok(HostPort { protocol, target: port.target, published: port.published, host_ip })
        };
        ports.into_iter().flatten().map(port).collect()
    }

    fn new_endpoint(self, method: &str) -> Result<NewEndpoint, InvalidRequest> {
        let InterfaceBody { v4, v6, mac } = self.interface.unwrap_or_default();
        let addresses = [v4, v6].into_iter().filter(|address| !address.is_empty());
        let host_address = self.options.as_ref().and_then(|options| options.get(HOST_ADDRESS_OPTION)?.as_str());
        Ok(NewEndpoint {
            host_address: host_address.and_then(|address| address.parse().ok()),
            network: self.network,
            id: self.endpoint,
            addresses: addresses.map(|address| value(method, &address)).collect::<Result<_, _>>()?,
            mac: if mac.is_empty() { None } else { Some(value(method, &mac)?) },
            has_custom_dns: self.options.is_some_and(|options| options.contains_key(CUSTOM_DNS_OPTION)),
        })
    }
}
