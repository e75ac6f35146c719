//! What a node was told of the swarm's networks, as the API asks [`Swarm`](super::Swarm) for it: a worker has no store.

use model::{EndpointRecord, Network, NodeRecord, ServiceRecord};
use std::sync::Arc;

/// A network that this node needs, and who is on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkView {
    /// The network.
    pub network: Arc<Network>,
    /// The services.
    pub services: Vec<Arc<ServiceRecord>>,
    /// The containers.
    pub endpoints: Vec<Arc<EndpointRecord>>,
    /// All nodes, where it is the ingress network.
    pub nodes: Vec<Arc<NodeRecord>>,
}
