//! Computes the network driver's responses to the Docker engine, as a pure function of the driver's state and the
//! request.

use super::protocol::{NewEndpoint, RequestedAddress};
use super::{DRIVER, DriverRequest, DriverState, Endpoint};
use crate::ingress::{GATEWAY, IngressContainer};
use crate::overlay::Veth;
use crate::{FabricError, Mac, VethName};
use ipnet::IpNet;
use model::{NetworkId, Vni};
use serde_json::{Value, json};
use std::net::IpAddr;

/// The protocol's route type for a route without a next hop.
const CONNECTED: u8 = 1;

/// The JSON response for the engine, or an error.
pub type DriverResponse = Result<Value, DriverError>;

/// A veth pair that the caller must create to attach a container, before it responds to the engine. Updating the state
/// is not enough, because the reconciliation loop never creates veth pairs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Join {
    /// Attaches a container to a network's bridge.
    Network(Vni, Veth),
    /// Attaches a container to the host, for published ports.
    Ingress(VethName, IngressContainer),
}

/// An error response to the engine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    /// The driver does not know the engine's network.
    #[error(
        "the network driver does not know network {0}: remove it with `docker network rm`; the swarm recreates it when a task needs it"
    )]
    UnknownNetwork(String),
    /// This host does not support overlay networks.
    #[error("containers on this node cannot join swarm networks: {0}")]
    Unavailable(String),
    /// Another node on this host has already created the network.
    #[error("no need to create network {0}: another node on this host has already created it in their shared engine")]
    DuplicateNetwork(NetworkId),
    /// The driver does not know the engine's endpoint.
    #[error("the network driver does not know endpoint {0}: restart the container")]
    UnknownEndpoint(String),
    /// The engine requested an arbitrary address on an unknown network, or a pool or endpoint has no usable address.
    #[error("cannot allocate an address: the network is unknown to Swarmlite on this node, or has no usable subnet")]
    NoAddress,
    /// The address allocation failed.
    #[error("{0}")]
    AllocationFailed(String),
    /// A custom MAC address cannot work, because other nodes derive a container's MAC address from its IP address.
    #[error("on swarm networks, a container with address {0} must have MAC address {1}: remove `--mac-address`")]
    MacMismatch(IpAddr, Mac),
    /// Another local container has the address.
    #[error(
        "Address already in use: another container on this node has {0}; remove `--ip`, or specify another address"
    )]
    AddressInUse(IpAddr),
    /// The address is outside the subnet.
    #[error("address {0} is not in the network's subnet {1}")]
    OutOfPool(IpAddr, IpNet),
    /// A kernel change failed.
    #[error(transparent)]
    Fabric(#[from] FabricError),
    /// A host-mode port has no published port. The driver cannot choose one, because it has no way to report its choice
    /// to the engine.
    #[error(
        "container port {0} needs an explicit published port, because the engine cannot choose a host-mode port for a container that also publishes ingress ports"
    )]
    EphemeralPort(u16),
    /// Another process on the host uses the port. The message matches the engine's.
    #[error("Bind for 0.0.0.0:{0} failed: port is already allocated")]
    PortInUse(u16),
    /// The state cannot be saved.
    #[error("cannot write {0}: {1}")]
    Disk(String, String),
}

/// Returns the new state, the response, and the attachment to make before responding.
pub fn handle_request(mut state: DriverState, request: DriverRequest) -> (DriverState, DriverResponse, Option<Join>) {
    let mut joins = None;
    let response = match request {
        DriverRequest::Activate => Ok(json!({ "Implements": ["NetworkDriver", "IpamDriver"] })),
        // Report local scope, because the engine allows global scope only when Docker's swarm mode is active.
        DriverRequest::DriverCapabilities => Ok(json!({ "Scope": "local", "ConnectivityScope": "global" })),
        DriverRequest::IpamCapabilities => Ok(json!({ "RequiresMACAddress": false, "RequiresRequestReplay": false })),
        // A separate address space avoids conflicts with the subnets of the engine's own networks.
        DriverRequest::AddressSpaces => {
            Ok(json!({ "LocalDefaultAddressSpace": DRIVER, "GlobalDefaultAddressSpace": DRIVER }))
        }
        DriverRequest::RequestPool(pool) => Ok(json!({ "PoolID": pool.to_string(), "Pool": pool.subnet, "Data": {} })),
        DriverRequest::RequestAddress(pool, address_request) => request_address(pool.subnet, address_request),
        DriverRequest::Release | DriverRequest::Discovered => Ok(json!({})),
        DriverRequest::CreateNetwork(id, network) => {
            state.networks.insert(id, network);
            Ok(json!({}))
        }
        DriverRequest::DeleteNetwork(id) => {
            state.networks.remove(&id);
            state.endpoints.retain(|_, endpoint| endpoint.network != id);
            Ok(json!({}))
        }
        DriverRequest::CreateEndpoint(new) => create_endpoint(&mut state, new),
        DriverRequest::EndpointInfo(_) => Ok(json!({ "Value": {} })),
        DriverRequest::Join(id, sandbox) => join(&mut state, &id, sandbox).map(|(body, attachment)| {
            joins = Some(attachment);
            body
        }),
        // `Leave` and `DeleteEndpoint` are idempotent, because the engine repeats them after a failure or crash.
        DriverRequest::Leave(id) => {
            if let Some(endpoint) = state.endpoints.get_mut(&id) {
                (endpoint.sandbox, endpoint.host_ports) = (None, Vec::new());
            }
            Ok(json!({}))
        }
        DriverRequest::HostPorts(id, ports) => match ports.iter().find(|port| port.published == 0) {
            Some(any) => Err(DriverError::EphemeralPort(any.target)),
            None => {
                if let Some(endpoint) = state.endpoints.get_mut(&id) {
                    endpoint.host_ports = ports;
                }
                Ok(json!({}))
            }
        },
        DriverRequest::DeleteEndpoint(id) => {
            state.endpoints.remove(&id);
            Ok(json!({}))
        }
    };
    (state, response, joins)
}

/// Grants an address. If the engine asks for a specific address, a manager has already allocated it. The driver
/// therefore does not track which addresses are in use. If the driver tracked addresses, a missed release request would
/// prevent a container from restarting.
fn request_address(pool: IpNet, address_request: RequestedAddress) -> DriverResponse {
    let address = match address_request {
        RequestedAddress::Specific(address) if !pool.contains(&address) => {
            return Err(DriverError::OutOfPool(address, pool));
        }
        RequestedAddress::Specific(address) => address,
        RequestedAddress::Gateway => pool.hosts().next().ok_or(DriverError::NoAddress)?,
        RequestedAddress::Any => return Err(DriverError::NoAddress),
    };
    Ok(json!({ "Address": format!("{address}/{}", pool.prefix_len()), "Data": {} }))
}

fn create_endpoint(state: &mut DriverState, new: NewEndpoint) -> DriverResponse {
    if !state.networks.contains_key(&new.network) {
        return Err(DriverError::UnknownNetwork(new.network));
    }
    let addresses = || new.addresses.iter().map(IpNet::addr);
    let (address, mac) = addresses().next().zip(Mac::derive(addresses())).ok_or(DriverError::NoAddress)?;
    if new.mac.is_some_and(|requested| requested != mac) {
        return Err(DriverError::MacMismatch(address, mac));
    }
    if VethName::from_endpoint_id(&new.id).is_none() {
        return Err(DriverError::UnknownEndpoint(new.id));
    }
    // If the request specified a MAC address, leave it out of the response. The engine rejects a response that repeats
    // it.
    let interface = if new.mac.is_some() { json!({}) } else { json!({ "MacAddress": mac }) };
    let NewEndpoint { network, id, addresses, has_custom_dns: has_resolvers, host_address, .. } = new;
    state.endpoints.insert(
        id,
        Endpoint { network, addresses, mac, sandbox: None, has_resolvers, host_address, host_ports: Vec::new() },
    );
    Ok(json!({ "Interface": interface }))
}

fn join(state: &mut DriverState, id: &str, sandbox: String) -> Result<(Value, Join), DriverError> {
    let no_endpoint = || DriverError::UnknownEndpoint(id.into());
    let name = VethName::from_endpoint_id(id).ok_or_else(no_endpoint)?;
    let endpoint = state.endpoints.get_mut(id).ok_or_else(no_endpoint)?;
    let network =
        state.networks.get(&endpoint.network).ok_or_else(|| DriverError::UnknownNetwork(endpoint.network.clone()))?;
    let interface = json!({ "SrcName": name.container_end(), "DstPrefix": "eth" });
    if network.ingress {
        // The default route uses this interface, so that replies take the same path as requests.
        let container = endpoint.ingress_container().ok_or(DriverError::NoAddress)?;
        let route = json!({ "Destination": format!("{GATEWAY}/32"), "RouteType": CONNECTED });
        let body = json!({ "InterfaceName": interface, "Gateway": GATEWAY, "StaticRoutes": [route] });
        endpoint.sandbox = Some(sandbox);
        return Ok((body, Join::Ingress(name, container)));
    }
    endpoint.sandbox = Some(sandbox);
    // The response names no gateway, so the engine also connects the container to `docker_gwbridge` for outbound
    // traffic and published ports. `DisableGatewayService` prevents this on internal networks.
    let body = json!({ "InterfaceName": interface, "DisableGatewayService": network.internal });
    Ok((body, Join::Network(network.vni, Veth { name, mac: endpoint.mac })))
}

#[cfg(test)]
mod tests;
