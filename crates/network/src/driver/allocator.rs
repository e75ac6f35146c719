//! Address allocation for standalone containers. Unlike tasks, they have no address assigned in advance, so the Docker
//! engine requests one from the network driver when they start.

use async_trait::async_trait;
use ipnet::IpNet;
use model::AddressRequest;

/// Allocates addresses on the swarm's networks.
#[async_trait]
pub trait AddressAllocator: Send + Sync + 'static {
    /// Allocates an address for a starting container. The engine waits up to 30 seconds.
    ///
    /// # Errors
    /// Returns a message for the user who started the container.
    async fn allocate(&self, address_request: AddressRequest) -> Result<IpNet, String>;
}
