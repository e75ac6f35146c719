//! What the engine is answered: a function of what the driver remembers and of the request, without I/O.

use super::protocol::{AddressWish, NewEndpoint};
use super::{DRIVER, Endpoint, Request, State};
use crate::ingress::{Container, GATEWAY};
use crate::step::Plug;
use crate::{FabricError, Mac, PlugName};
use ipnet::IpNet;
use model::{NetworkId, Vni};
use serde_json::{Value, json};
use std::net::IpAddr;

/// The protocol's word for a route without a next hop.
const CONNECTED: u8 = 1;

/// What the engine is told: the protocol's JSON, or why not.
pub type Answer = Result<Value, Refusal>;

/// A container's end that has to be there before the engine may have its answer: there is no plug without a container, so it does not
/// follow from what is remembered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Join {
    /// To the bridge of a network.
    Network(Vni, Plug),
    /// To the machine itself, for published ports.
    Ingress(PlugName, Container),
}

/// Why the engine is refused something.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The engine has a network that the driver was not told of.
    #[error(
        "the engine's network {0} is not known here: remove it with `docker network rm`, and the swarm makes it again when a task \
         needs it"
    )]
    NoNetwork(String),
    /// This machine cannot have networks.
    #[error("containers on this node cannot be on networks of the swarm: {0}")]
    None(String),
    /// Another node of this machine was quicker.
    #[error("this machine's engine has the network {0} already")]
    Twin(NetworkId),
    /// The engine has an endpoint that the driver was not told of.
    #[error("the engine's endpoint {0} is not known here: start the container again")]
    NoEndpoint(String),
    /// Addresses are the managers' to give.
    #[error("the swarm gives the addresses on its networks, and this node is in none: say one with `--ip`")]
    NoAddress,
    /// They did not give any.
    #[error("{0}")]
    NotGiven(String),
    /// Other nodes know a container's link-layer address from its address.
    #[error(
        "a container with the address {0} has the MAC address {1} on networks of the swarm: leave out `--mac-address`"
    )]
    OtherMac(IpAddr, Mac),
    /// Two would answer for it.
    #[error("Address already in use: another container on this node has {0}; leave out `--ip`, or say another one")]
    Taken(IpAddr),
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
    AnyPort(u16),
    /// Something on the machine would not be reached any more. In the engine's own words.
    #[error("Bind for 0.0.0.0:{0} failed: port is already allocated")]
    PortTaken(u16),
    /// What has to be remembered cannot be.
    #[error("cannot write {0}: {1}")]
    Disk(String, String),
}

/// The answer, what is remembered then, and who has to be plugged in before the engine may have the answer.
pub fn answer(mut state: State, request: Request) -> (State, Answer, Option<Join>) {
    let mut joins = None;
    let answer = match request {
        Request::Activate => Ok(json!({ "Implements": ["NetworkDriver", "IpamDriver"] })),
        // A driver whose scope is wider is for the engine's own swarm mode alone.
        Request::DriverCapabilities => Ok(json!({ "Scope": "local", "ConnectivityScope": "global" })),
        Request::IpamCapabilities => Ok(json!({ "RequiresMACAddress": false, "RequiresRequestReplay": false })),
        // A space of our own, so that no subnet is refused because the engine's own networks have it.
        Request::AddressSpaces => {
            Ok(json!({ "LocalDefaultAddressSpace": DRIVER, "GlobalDefaultAddressSpace": DRIVER }))
        }
        Request::RequestPool(pool) => Ok(json!({ "PoolID": pool.to_string(), "Pool": pool.subnet, "Data": {} })),
        Request::RequestAddress(pool, wish) => address(pool.subnet, wish),
        Request::Release | Request::Discovered => Ok(json!({})),
        Request::CreateNetwork(id, network) => {
            state.networks.insert(id, network);
            Ok(json!({}))
        }
        Request::DeleteNetwork(id) => {
            state.networks.remove(&id);
            state.endpoints.retain(|_, endpoint| endpoint.network != id);
            Ok(json!({}))
        }
        Request::CreateEndpoint(new) => create_endpoint(&mut state, new),
        Request::EndpointInfo(_) => Ok(json!({ "Value": {} })),
        Request::Join(id, sandbox) => join(&mut state, &id, sandbox).map(|(said, who)| {
            joins = Some(who);
            said
        }),
        // Both are asked again after a failure, and for what was lost with a crash: what is not there is gone.
        Request::Leave(id) => {
            if let Some(endpoint) = state.endpoints.get_mut(&id) {
                (endpoint.sandbox, endpoint.host_ports) = (None, Vec::new());
            }
            Ok(json!({}))
        }
        Request::HostPorts(id, ports) => match ports.iter().find(|port| port.published == 0) {
            Some(any) => Err(Refusal::AnyPort(any.target)),
            None => {
                if let Some(endpoint) = state.endpoints.get_mut(&id) {
                    endpoint.host_ports = ports;
                }
                Ok(json!({}))
            }
        },
        Request::DeleteEndpoint(id) => {
            state.endpoints.remove(&id);
            Ok(json!({}))
        }
    };
    (state, answer, joins)
}

/// Whoever asks for a certain address has it from a manager. It is never refused here for being taken: a release that was missed
/// would keep a container from starting again.
fn address(pool: IpNet, wish: AddressWish) -> Answer {
    let address = match wish {
        AddressWish::This(address) if !pool.contains(&address) => return Err(Refusal::OutOfPool(address, pool)),
        AddressWish::This(address) => address,
        AddressWish::Gateway => pool.hosts().next().ok_or(Refusal::NoAddress)?,
        AddressWish::Any => return Err(Refusal::NoAddress),
    };
    Ok(json!({ "Address": format!("{address}/{}", pool.prefix_len()), "Data": {} }))
}

fn create_endpoint(state: &mut State, new: NewEndpoint) -> Answer {
    if !state.networks.contains_key(&new.network) {
        return Err(Refusal::NoNetwork(new.network));
    }
    let addresses = || new.addresses.iter().map(IpNet::addr);
    let (address, mac) = addresses().next().zip(Mac::of(addresses())).ok_or(Refusal::NoAddress)?;
    if new.mac.is_some_and(|asked| asked != mac) {
        return Err(Refusal::OtherMac(address, mac));
    }
    if PlugName::of_endpoint(&new.id).is_none() {
        return Err(Refusal::NoEndpoint(new.id));
    }
    // The engine refuses an answer that says again what it said itself.
    let interface = if new.mac.is_some() { json!({}) } else { json!({ "MacAddress": mac }) };
    let NewEndpoint { network, id, addresses, has_resolvers, .. } = new;
    state
        .endpoints
        .insert(id, Endpoint { network, addresses, mac, sandbox: None, has_resolvers, host_ports: Vec::new() });
    Ok(json!({ "Interface": interface }))
}

fn join(state: &mut State, id: &str, sandbox: String) -> Result<(Value, Join), Refusal> {
    let no_endpoint = || Refusal::NoEndpoint(id.into());
    let name = PlugName::of_endpoint(id).ok_or_else(no_endpoint)?;
    let endpoint = state.endpoints.get_mut(id).ok_or_else(no_endpoint)?;
    let network = state.networks.get(&endpoint.network).ok_or_else(|| Refusal::NoNetwork(endpoint.network.clone()))?;
    let interface = json!({ "SrcName": name.container_end(), "DstPrefix": "eth" });
    if network.ingress {
        // With the way out through the same link, answers leave the way that questions came.
        let container = endpoint.published().ok_or(Refusal::NoAddress)?;
        let there = json!({ "Destination": format!("{GATEWAY}/32"), "RouteType": CONNECTED });
        let said = json!({ "InterfaceName": interface, "Gateway": GATEWAY, "StaticRoutes": [there] });
        endpoint.sandbox = Some(sandbox);
        return Ok((said, Join::Ingress(name, container)));
    }
    endpoint.sandbox = Some(sandbox);
    // Without a gateway in the answer the engine gives the container a second link, to a bridge of its own: the way out, and the
    // way in for published ports. An internal network has neither.
    let said = json!({ "InterfaceName": interface, "DisableGatewayService": network.internal });
    Ok((said, Join::Network(network.vni, Plug { name, mac: endpoint.mac })))
}

#[cfg(test)]
mod tests;
