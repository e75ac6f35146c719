//! What the engine asks of a network driver, and what it is answered.
//!
//! The engine asks over HTTP on a unix socket: for addresses, and for networks and the ends of containers on them. The answers
//! follow from a small [`DriverState`] that is kept on disk, as the engine says each thing once and not again after a restart. No
//! answer may wait for the engine's own API: the engine asks while it holds the locks that its API needs.

mod allocator;
mod pool;
mod protocol;
mod response;
mod server;
mod state;

pub use allocator::AddressAllocator;
pub use pool::{InvalidPool, Pool};
pub(crate) use protocol::parse_mtu;
pub use protocol::{DriverRequest, HostPort, InvalidRequest, NewEndpoint, RequestedAddress};
pub use response::{DriverError, DriverResponse, Join, handle_request};
pub use server::{DriverBackend, serve};
pub use state::{DriverNetwork, DriverState, DriverSubnet, Endpoint};

use model::Network;
use std::collections::BTreeMap;

/// The driver's name: of the socket where the engine looks for it, and in requests to create a network (for addresses, too).
pub const DRIVER: &str = "swarmlite";
/// The option that says which network of the swarm it is.
const NETWORK: &str = "swarmlite.network";
/// The option that says what tells its packets from those of others.
const VNI: &str = "swarmlite.vni";
/// The option that says that published ports are reached through it.
const INGRESS: &str = "swarmlite.ingress";
/// The option of a container's end that says that the container has name servers of its own, which the engine asks where ours fails.
pub const CUSTOM_DNS_OPTION: &str = "swarmlite.own-resolvers";
/// Docker's option for the longest packet.
pub(crate) const MTU: &str = "com.docker.network.driver.mtu";

/// Why a container cannot start while the engine is up and the daemon is not. The daemon makes good for it.
pub const NO_DAEMON: &str = "the swarm's daemon gives the addresses on its networks, and is not running on this node";

/// The driver's options for the engine's `POST /networks/create`, for addresses, too.
pub fn options(network: &Network) -> BTreeMap<String, String> {
    let mut options = network.spec.options.clone();
    options.insert(NETWORK.into(), network.id.to_string());
    options.insert(VNI.into(), network.vni.to_string());
    if network.spec.ingress {
        options.insert(INGRESS.into(), "true".into());
    }
    options
}
