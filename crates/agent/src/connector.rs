//! The agent's interface for connecting to a manager.

use async_trait::async_trait;
use images::ImagePeer;
use model::{
    Availability, DataChannel, HostFacts, NodeTls, ProbeReport, ProbeRequest, ProxyProbe, ProxyProbeReport, RaftTicks,
    Role, SharedKey, VolumeFailure,
};
use seams::BoxStream;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;

/// Selects a manager and connects to it. The `node` crate implements this trait, because it holds the managers'
/// addresses and the node's TLS certificate.
///
/// The channel should use HTTP/2 keep-alive, even while idle, with an interval and a timeout of about a second. The
/// agent relies on that to detect a manager whose host disappeared without closing the connection.
#[async_trait]
pub trait ManagerConnector: Send + Sync + 'static {
    /// Connects to a manager. Chooses a different one if the last one [`failed`](ManagerConnector::failed).
    async fn channel(&self) -> Result<Channel, ManagerUnreachable>;
    /// Reports that the session on the last channel ended. `reason` is human-readable.
    fn failed(&self, reason: &str);
    /// Called when a manager sends cluster information. The connector can use it to store the managers' addresses, for
    /// example.
    fn on_session_info(&self, _info: &SessionInfo) {}
    /// Called before each connection, with the end of the history that the agent has seen.
    fn on_history(&self, _mark: Option<model::HistoryMark>) {}
    /// Subscribes to this node's TLS information, if it has any. Changes are reported to the managers immediately.
    fn tls(&self) -> Option<watch::Receiver<Option<NodeTls>>> {
        None
    }
    /// Returns the node's advertised address without a port, or an empty string if there is none.
    fn addr(&self) -> String {
        String::new()
    }
    /// Returns this daemon's claim to its node ID.
    fn claim(&self) -> model::IdentityClaim {
        model::IdentityClaim::default()
    }
    /// Resolves when the agent may run its saved tasks.
    async fn cleared(&self) {}

    /// Probes the connectivity to other nodes and listens for their probes, for a few seconds. Returns `None` if
    /// probing is unsupported.
    async fn probe(&self, _request: ProbeRequest) -> Option<ProbeReport> {
        None
    }
    /// Probes the proxies of other nodes, and tasks. Returns `None` if that is unsupported.
    async fn probe_proxies(&self, _probe: ProxyProbe) -> Option<ProxyProbeReport> {
        None
    }
    /// Collects the facts about this node's host. Returns `None` if that is unsupported.
    async fn host_facts(&self) -> Option<HostFacts> {
        None
    }
    /// Opens a stream for transferring volume data to or from another node. The `DataChannel` names the manager that
    /// relays the data, and each call opens a new connection to that manager. Shutting down the stream must deliver all
    /// data already written.
    async fn connect_volume_data(&self, _channel: &DataChannel) -> Result<BoxStream, VolumeFailure> {
        Err(VolumeFailure::permanent("this node does not support transferring volume data"))
    }
    /// Returns the managers that serve the images pushed to the swarm, in order of preference.
    fn image_peers(&self) -> Vec<Arc<dyn ImagePeer>> {
        Vec::new()
    }
    /// Resolves when the last channel still works but should be replaced, because its certificate is about to become
    /// invalid or a better manager is available. The agent then immediately opens a session on a new channel.
    async fn outdated(&self) {
        std::future::pending().await
    }
}

/// No manager can be reached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot reach a manager: {0}")]
pub struct ManagerUnreachable(pub String);

/// The cluster information from the current or most recent session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SessionInfo {
    /// True while there is a session.
    pub connected: bool,
    /// The session ID; empty before the first session.
    pub session_id: String,
    /// The managers as (node id, `host:port`).
    pub managers: Vec<(String, String)>,
    /// The heartbeat interval that the manager requests.
    pub heartbeat_period: Duration,
    /// The role the node should have; `None` before the first session.
    pub desired_role: Option<Role>,
    /// The gossip encryption keys, primary key first.
    pub gossip_keys: Vec<SharedKey>,
    /// The trusted root CA certificates in PEM format. The last one is the signing CA. Empty if the manager sent none.
    pub root_certificate_pem: String,
    /// The validity period of node certificates; zero if the manager did not send it.
    pub node_cert_expiry: Duration,
    /// Certificates issued at or before this log index should be renewed.
    pub certificate_after: u64,
    /// The log index of the cluster object's last change. Information with a lower index is stale.
    pub cluster_version: u64,
    /// Whether new certificates include an attestation, which proves that a manager requested the certificate. If so, a
    /// certificate without one should be renewed.
    pub certificate_attested: bool,
    /// The Raft timeouts to use if this node becomes a manager; `None` if the manager did not send them.
    pub raft_ticks: Option<RaftTicks>,
    /// Whether the node takes part in gossip; false before the first session.
    pub gossips: bool,
    /// The node's availability; active if the manager did not send it.
    pub availability: Availability,
    /// Whether probes have shown that visitors cannot reach the tasks through this node.
    pub is_unreachable: bool,
    /// When the last session ended; `None` during a session and before the first session.
    pub ended: Option<Instant>,
    /// The manager's message if it refused the last session because another node has this node's address.
    pub address_conflict: Option<String>,
    /// The message of a manager whose state is older than this node's assignments, until a session opens.
    pub outdated_state: Option<String>,
    /// Whether the node has come from a history that the swarm has given up, so that older settings are not stale.
    pub is_from_other_history: bool,
}

// === impl SessionInfo ===

impl SessionInfo {
    /// Marks the session as ended. Returns `false` if there was none.
    pub(crate) fn end(&mut self) -> bool {
        let was_connected = std::mem::take(&mut self.connected);
        if was_connected {
            self.ended = Some(Instant::now());
        }
        was_connected
    }

    /// Returns how long the agent has been without a session, or `None` before the first session. A manager closes its
    /// sessions when it loses contact with the leader, so the result also includes time in which the swarm had no
    /// leader.
    pub fn disconnected_for(&self) -> Option<Duration> {
        if self.connected { Some(Duration::ZERO) } else { self.ended.map(|at| at.elapsed()) }
    }
}
