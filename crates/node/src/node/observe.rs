//! Accessors that let callers such as tests and the simulation observe a node's store, Raft state and session.

use crate::node::Node;
use raft::{RaftConfig, RaftView};
use std::sync::Arc;
use store::StoreClient;
use tokio::sync::watch;

/// A running manager's own view of its state.
#[derive(Clone)]
pub struct ManagerWatch {
    /// The replicated state, as far as this manager has applied it.
    pub store: Arc<dyn StoreClient>,
    /// This manager's view of the Raft group. The channel closes when the manager stops.
    pub raft: watch::Receiver<RaftView>,
    /// The configuration that the Raft member was started with.
    pub config: RaftConfig,
}

// === impl Node ===

impl Node {
    /// Returns the manager's state, if the node is running a manager.
    pub fn watch_manager(&self) -> Option<ManagerWatch> {
        let manager = self.member()?.manager()?;
        let config = manager.raft.config().clone();
        Some(ManagerWatch { store: manager.client.clone(), raft: manager.views.clone(), config })
    }

    /// Adds traffic as if this node's proxy had served it, for tests and the simulation.
    pub fn record_traffic(&self, sample: model::TrafficSample) {
        self.context().networks.traffic.record(sample);
    }

    /// Watches the signal that wakes the autoscaler, if the node is a manager.
    pub fn watch_wakes(&self) -> Option<watch::Receiver<()>> {
        Some(self.member()?.manager()?.wakes.subscribe())
    }

    /// Watches the node's session with a manager, if the node is in a swarm.
    pub fn watch_session(&self) -> Option<watch::Receiver<agent::SessionInfo>> {
        Some(self.member()?.session())
    }

    /// Returns the node's current certificate and key, if it is in a swarm.
    pub fn watch_identity(&self) -> Option<Arc<ca::Identity>> {
        Some(self.member()?.identity())
    }

    /// Returns the secret and config payloads in the agent's memory, if the node is in a swarm.
    pub fn watch_granted(&self) -> Option<Vec<model::PayloadId>> {
        self.member()?.cached_payloads()
    }
}
