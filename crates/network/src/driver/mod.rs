//! Swarmlite's network driver and IP address management (IPAM) plugin for the Docker engine.
//!
//! The engine sends HTTP requests over a Unix socket, for addresses, networks and endpoints. The responses depend on a
//! small [`DriverState`] that records the engine's networks and endpoints. This state is stored on disk, because the
//! engine does not repeat its requests after the driver restarts. A response must never wait for the engine's API: the
//! engine calls the driver while it holds locks that the API needs.

mod allocator;
mod pool;
mod protocol;
mod response;
mod state;

pub use allocator::AddressAllocator;
pub use pool::{InvalidPool, Pool};
pub(crate) use protocol::parse_mtu;
pub use protocol::{DriverRequest, InvalidRequest, NewEndpoint, RequestedAddress};
pub use response::{DriverError, DriverResponse, Join, handle_request};
pub use state::{DriverNetwork, DriverState, DriverSubnet, Endpoint, HostPort};

use model::Network;
use std::collections::BTreeMap;

/// The driver's name. It names the plugin socket, and selects this driver in requests to create a network.
pub const DRIVER: &str = "swarmlite";
/// The option with the swarm's network ID.
const NETWORK: &str = "swarmlite.network";
/// The option with the network's VXLAN network identifier (VNI).
const VNI: &str = "swarmlite.vni";
/// The option that marks the ingress network.
const INGRESS: &str = "swarmlite.ingress";
/// The endpoint option that marks a container with custom DNS servers. The engine queries those servers if Swarmlite's
/// DNS server fails.
pub const CUSTOM_DNS_OPTION: &str = "swarmlite.own-resolvers";
/// The endpoint option with the only IPv4 address to which the container's host name is to resolve.
pub const HOST_ADDRESS_OPTION: &str = "swarmlite.host-address";
/// Docker's MTU option.
pub(crate) const MTU: &str = "com.docker.network.driver.mtu";

/// The error for a container that starts while the daemon is down. The daemon later searches for it, and for its
/// released wordings, to recover such containers.
pub const NO_DAEMON: &str =
    "cannot allocate an address on the swarm network, because the Swarmlite daemon is not running on this node";

/// Returns the network and IPAM driver options for the engine's `POST /networks/create`.
pub fn options(network: &Network) -> BTreeMap<String, String> {
    let mut options = network.spec.options.clone();
    options.insert(NETWORK.into(), network.id.to_string());
    options.insert(VNI.into(), network.vni.to_string());
    if network.spec.ingress {
        options.insert(INGRESS.into(), "true".into());
    }
    options
}
