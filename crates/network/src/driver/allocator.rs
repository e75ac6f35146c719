//! Who gives addresses to containers of which the engine does not say any: those that somebody starts by hand.

use async_trait::async_trait;
use ipnet::IpNet;
use model::AddressRequest;

/// The node's way to whoever gives addresses on the swarm's networks.
#[async_trait]
pub trait AddressAllocator: Send + Sync + 'static {
    /// An address for a container that is being started. The engine waits for half a minute.
    ///
    /// # Errors
    /// Why there is none, for whoever started the container.
    async fn allocate(&self, address_request: AddressRequest) -> Result<IpNet, String>;
}
