//! A node's view of the swarm networks that it uses. Workers have no copy of the swarm's state, so their API gets this
//! view from [`Swarm`](super::Swarm) instead.

use model::{Network, NodeRecord, PackedEndpoint, ServiceRecord};
use std::sync::Arc;

/// A network that this node uses, with its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkView {
    /// The network.
    pub network: Arc<Network>,
    /// The services.
    pub services: Vec<Arc<ServiceRecord>>,
    /// The containers.
    pub endpoints: Vec<PackedEndpoint>,
    /// All nodes if this is the ingress network, otherwise empty.
    pub nodes: Vec<Arc<NodeRecord>>,
}
