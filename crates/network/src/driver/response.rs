//! What the engine is answered: a function of what the driver remembers and of the request, without I/O.

use super::protocol::{NewEndpoint, RequestedAddress};
use super::{DRIVER, DriverRequest, DriverState, Endpoint};
use crate::ingress::{GATEWAY, IngressContainer};
use crate::overlay::Veth;
use crate::{FabricError, Mac, VethName};
use ipnet::IpNet;
use model::{NetworkId, Vni};
use serde_json::{Value, json};
use std::net::IpAddr;

/// The protocol's word for a route without a next hop.
const CONNECTED: u8 = 1;

/// What the engine is told: the protocol's JSON, or why not.
pub type DriverResponse = Result<Value, DriverError>;

/// A container's end that has to be there before the engine may have its answer: there is no plug without a container, so it does not
/// follow from what is remembered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Join {
    /// To the bridge of a network.
    Network(Vni, Veth),
    /// To the machine itself, for published ports.
    Ingress(VethName, IngressContainer),
}

/// Why the engine is refused something.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    /// The engine has a network that the driver was not told of.
    #[error(
        "the engine's network {0} is not known here: remove it with `docker network rm`, and the swarm makes it again when a task \
         needs it"
    )]
    UnknownNetwork(String),
    /// This machine cannot have networks.
    #[error("containers on this node cannot be on networks of the swarm: {0}")]
    Unavailable(String),
    /// Another node of this machine was quicker.
    #[error("this machine's engine has the network {0} already")]
    DuplicateNetwork(NetworkId),
    /// The engine has an endpoint that the driver was not told of.
    #[error("the engine's endpoint {0} is not known here: start the container again")]
    UnknownEndpoint(String),
    /// Addresses are the managers' to give.
    #[error("the swarm gives the addresses on its networks, and this node is in none: say one with `--ip`")]
    NoAddress,
    /// They did not give any.
    #[error("{0}")]
    AllocationFailed(String),
    /// Other nodes know a container's link-layer address from its address.
    #[error(
        "a container with the address {0} has the MAC address {1} on networks of the swarm: leave out `--mac-address`"
    )]
    MacMismatch(IpAddr, Mac),
    /// Two would answer for it.
    #[error("Address already in use: another container on this node has {0}; leave out `--ip`, or say another one")]
    AddressInUse(IpAddr),
    /// An address of another subnet.
    #[error("{0} is not in {1}")]
    OutOfPool(IpAddr, IpNet),
    /// The kernel did not do it.
    #[error(transparent)]
    Fabric(#[from] FabricError),
    /// Nobody would learn which port it is.
    #[error(
        "port {0} of the container is to be published on this node by a number that the engine chooses, which it cannot beside ports \
         that are published on every node: give it a number"
    )]
    EphemeralPort(u16),
    /// Something on the machine would not be reached any more. In the engine's own words.
    #[error("Bind for 0.0.0.0:{0} failed: port is already allocated")]
    PortInUse(u16),
    /// What has to be remembered cannot be.
    #[error("cannot write {0}: {1}")]
    Disk(String, String),
}

/// The answer, what is remembered then, and who has to be plugged in before the engine may have the answer.
pub fn handle_request(mut state: DriverState, request: DriverRequest) -> (DriverState, DriverResponse, Option<Join>) {
    let mut joins = None;
    let response = match request {
        DriverRequest::Activate => Ok(json!({ "Implements": ["NetworkDriver", "IpamDriver"] })),
        // A driver whose scope is wider is for the engine's own swarm mode alone.
        DriverRequest::DriverCapabilities => Ok(json!({ "Scope": "local", "ConnectivityScope": "global" })),
        DriverRequest::IpamCapabilities => Ok(json!({ "RequiresMACAddress": false, "RequiresRequestReplay": false })),
        // A space of our own, so that no subnet is refused because the engine's own networks have it.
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
        // Both are asked again after a failure, and for what was lost with a crash: what is not there is gone.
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

/// Whoever asks for a certain address has it from a manager. It is never refused here for being taken: a release that was missed
/// would keep a container from starting again.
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
    // The engine refuses an answer that says again what it said itself.
    let interface = if new.mac.is_some() { json!({}) } else { json!({ "MacAddress": mac }) };
    let NewEndpoint { network, id, addresses, has_custom_dns: has_resolvers, .. } = new;
    state
        .endpoints
        .insert(id, Endpoint { network, addresses, mac, sandbox: None, has_resolvers, host_ports: Vec::new() });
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
        // With the way out through the same link, answers leave the way that questions came.
        let container = endpoint.ingress_container().ok_or(DriverError::NoAddress)?;
        let route = json!({ "Destination": format!("{GATEWAY}/32"), "RouteType": CONNECTED });
        let body = json!({ "InterfaceName": interface, "Gateway": GATEWAY, "StaticRoutes": [route] });
        endpoint.sandbox = Some(sandbox);
        return Ok((body, Join::Ingress(name, container)));
    }
    endpoint.sandbox = Some(sandbox);
    // Without a gateway in the answer the engine gives the container a second link, to a bridge of its own: the way out, and the
    // way in for published ports. An internal network has neither.
    let body = json!({ "InterfaceName": interface, "DisableGatewayService": network.internal });
    Ok((body, Join::Network(network.vni, Veth { name, mac: endpoint.mac })))
}

#[cfg(test)]
mod tests;
