//! The engine's remote network and IPAM driver.
//!
//! The engine sends HTTP requests over a Unix socket, for addresses, networks and endpoints. The responses depend on a
//! small [`DriverState`] that is stored on disk, because the engine does not repeat its requests after the driver
//! restarts. A response must never wait for the engine's API: the engine calls the driver while it holds locks that the
//! API needs.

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

/// The driver's name, for its plugin socket and as the network and IPAM driver in create requests.
pub const DRIVER: &str = "swarmlite";
/// The option with the swarm's network ID.
const NETWORK: &str = "swarmlite.network";
/// The option with the network's VNI.
const VNI: &str = "swarmlite.vni";
/// The option that marks the ingress network.
const INGRESS: &str = "swarmlite.ingress";
/// The endpoint option that marks a container with custom DNS servers, which the engine queries if Swarmlite's server
/// fails.
pub const CUSTOM_DNS_OPTION: &str = "swarmlite.own-resolvers";
/// Docker's MTU option.
pub(crate) const MTU: &str = "com.docker.network.driver.mtu";

/// The error for a container that starts while the daemon is down. The daemon recognizes this exact text later and
/// recovers the container, so it must not change.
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
