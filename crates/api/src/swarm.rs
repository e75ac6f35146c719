//! The interface between the API and the node that it runs on. The node implements [`Swarm`], and tests use a fake.

pub(crate) mod exec;
pub(crate) mod networks;

use async_trait::async_trait;
use bytes::Bytes;
use control::change::cluster::NewRoot;
use convert::RaftView;
use docker_api::{Failure, errors};
use exec::{ExecError, ExecRequest, ExecResponse};
use futures::stream::BoxStream;
use model::{
    Availability, ClusterId, NodeId, ProbeReport, ProbeRequest, TaskId, VolumeFailure, VolumeRequest, VolumeResponse,
};
use networks::NetworkView;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::StoreClient;

/// The node's swarm operations that the API depends on.
#[async_trait]
pub trait Swarm: Send + Sync + 'static {
    /// Returns this node's current membership. It must be cheap, because every `/_ping` and `/info` calls it.
    fn local(&self) -> LocalView;
    /// Describes a fork of the swarm's history that awaits an administrator's choice.
    fn fork(&self) -> Option<String> {
        None
    }
    /// Returns this node's hostname if it overrides the engine's.
    fn hostname(&self) -> Option<String> {
        None
    }
    /// Returns the replicated store if this node is a ready manager.
    fn store(&self) -> Result<Arc<dyn StoreClient>, NotManager>;
    /// Returns this manager's view of the Raft group, or `None` if the node is not a manager.
    fn raft(&self) -> Option<RaftView>;
    /// Waits until the quorum reflects a node's stored role: a manager counts toward it, and a worker does not.
    ///
    /// # Errors
    /// Fails after a time limit, or if the role changes again. The text has the reason and a remedy.
    async fn wait_for_role(&self, _node: &NodeId, _role: model::Role) -> Result<(), String> {
        Ok(())
    }
    /// If this node has been demoted, waits until it has become a worker. Returns without a change for a real manager.
    ///
    /// # Errors
    /// Fails after a time limit.
    async fn wait_for_own_demotion(&self) -> Result<(), SwarmError> {
        Ok(())
    }
    /// Returns the cluster's CA information, or `None` outside a swarm.
    fn tls_info(&self) -> Option<TlsInfo>;
    /// Prepares a root CA rotation to `new_root` and returns the updated cluster object, which the caller must write to
    /// the store. The leader completes the rotation once every node uses the new root. If `new_root` is already the
    /// current root, the update instead ends any rotation in progress.
    ///
    /// # Errors
    /// [`SwarmError::Invalid`] if the new root is unusable, or a required external CA does not respond.
    async fn begin_rotation(
        &self,
        _cluster: &model::Cluster,
        _new_root: NewRoot,
    ) -> Result<model::Cluster, SwarmError> {
        Err(SwarmError::NotInSwarm)
    }
    /// Checks that the cluster's external CAs can sign certificates. If the swarm lacks the private key of a root CA,
    /// at least one external CA for that root must respond.
    ///
    /// # Errors
    /// [`SwarmError::Invalid`] if none responds.
    async fn check_external_cas(&self, _cluster: &model::Cluster) -> Result<(), SwarmError> {
        Ok(())
    }
    /// Creates a single-node cluster and returns the node's ID.
    async fn init(&self, options: InitOptions) -> Result<NodeId, SwarmError>;
    /// Joins a cluster. Returns when the node has its certificate and, for a manager, is in the Raft group. After at
    /// most 20 s it returns [`SwarmError::JoinTimeout`], and the attempt continues in the background.
    async fn join(&self, options: JoinOptions) -> Result<(), SwarmError>;
    /// Leaves the cluster and deletes its local state. On a manager, the API calls this only if `force` is set.
    async fn leave(&self, force: bool) -> Result<(), SwarmError>;

    /// Returns a line for each volume and host path whose data only this node has.
    async fn own_data(&self) -> Vec<String> {
        Vec::new()
    }
    /// Decrypts a locked manager's data and starts the manager, which rejoins the Raft group shortly afterward.
    async fn unlock(&self, _key: seal::Key) -> Result<(), SwarmError> {
        Err(SwarmError::NotLocked)
    }
    /// Returns a backup of the whole state, encrypted with the key.
    async fn backup(&self, _key: seal::Key) -> Result<Bytes, SwarmError> {
        Err(SwarmError::NotInSwarm)
    }
    /// Sends a test alert from this node. The error never contains the webhook's URL.
    async fn send_test_alert(&self, _webhook: &diagnostics::alerts::Webhook) -> Result<(), String> {
        Err("this node does not support sending test alerts".to_owned())
    }

    /// Sends a heartbeat to the outside monitor from this node. The error never contains the URL.
    async fn send_heartbeat(&self, _url: &str) -> Result<(), String> {
        Err("this node does not support sending heartbeats".to_owned())
    }
    /// Returns this manager's copy of the pushed images, or `None` if the node is not a manager.
    fn images(&self) -> Option<Arc<images::Repository>> {
        None
    }
    /// Asks the managers for the ID and platforms of the pushed image with this name. For nodes that have no store.
    async fn find_pushed_image(&self, name: &str) -> Result<Option<(model::Digest, Vec<model::Platform>)>, String>;
    /// Returns the measured load of the swarm, or `None` if the node is not a manager.
    fn load(&self) -> Option<control::load::SharedLoad> {
        None
    }
    /// Returns this node's gossip status, or `None` outside a swarm.
    fn gossip(&self) -> Option<GossipView> {
        None
    }
    /// Returns the swarm networks that this node's containers use or can join. These are the only swarm networks that a
    /// worker knows.
    fn networks(&self) -> Vec<NetworkView> {
        Vec::new()
    }
    /// Streams a task's logs from the node that runs it. The stream ends when it is dropped or, without `follow`, after
    /// the last line.
    async fn logs(&self, request: LogRequest) -> Result<BoxStream<'static, Result<LogLine, LogError>>, LogError>;
    /// Asks a node for the removed tasks whose logs it has saved. [`Swarm::logs`] reads such a log.
    async fn saved_logs(&self, node: NodeId, _query: model::SavedLogsQuery) -> Result<Vec<model::SavedLog>, ExecError> {
        Err(ExecError { status: 503, message: format!("node {node} is not available") })
    }
    /// Asks a node to probe its network paths to other nodes and report the results. This takes several seconds.
    async fn probe(&self, node: NodeId, _request: ProbeRequest) -> Result<ProbeReport, ExecError> {
        Err(ExecError { status: 503, message: format!("node {node} is not available") })
    }
    /// Asks a node for the facts about its host.
    async fn host_facts(&self, node: NodeId) -> Result<model::HostFacts, ExecError> {
        Err(ExecError { status: 503, message: format!("node {node} is not available") })
    }
    /// Asks the nodes to probe the routes of a stack.
    async fn probe_routes(&self, _plan: rollouts::ProbePlan) -> rollouts::ProbeRound {
        rollouts::ProbeRound::default()
    }
    /// Returns false only if the node confirms that the data is unchanged.
    async fn has_data_changed(&self, _node: &NodeId, _query: &model::DataChangeQuery) -> bool {
        true
    }
    /// Asks a node to look up images with its own logins.
    async fn image_access(
        &self,
        node: &NodeId,
        _query: &model::ImageQuery,
    ) -> Result<Vec<model::ImageAccess>, ExecError> {
        Err(ExecError { status: 503, message: format!("node {node} is not available") })
    }
    /// Reads one page of the access log of a node's proxy.
    async fn access_log(&self, node: NodeId, _query: proxy::AccessLogQuery) -> Result<proxy::AccessLogPage, ExecError> {
        Err(ExecError { status: 503, message: format!("node {node} is not available") })
    }
    /// Performs an exec or inspect call on a task container on any node. The agent on that node serves the call only if
    /// the container belongs to one of its tasks.
    async fn exec(&self, request: ExecRequest) -> Result<ExecResponse, ExecError> {
        Err(ExecError { status: 503, message: format!("node {} is not available", request.node) })
    }
    /// Runs `delete`, which asks this node's engine to delete the volume and returns whether it has. The node does not
    /// protect the volume meanwhile, and then ends its record.
    async fn let_delete(&self, _volume: model::VolumeName, delete: futures::future::BoxFuture<'_, bool>) {
        delete.await;
    }

    /// Sends a single volume request to a node. The request is not part of a volume operation such as a move or a
    /// backup. The caller must apply its own timeout. Dropping the future abandons the request.
    async fn call_volume(&self, _node: &NodeId, _request: VolumeRequest) -> Result<VolumeResponse, VolumeFailure> {
        Err(VolumeFailure::transient("the node is not available"))
    }
}

/// This node's swarm membership.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LocalView {
    /// The membership state.
    pub state: LocalState,
    /// The node ID, or `None` outside a swarm.
    pub node_id: Option<NodeId>,
    /// The advertised address without a port, or empty outside a swarm.
    pub node_addr: String,
    /// The cluster ID.
    pub cluster_id: Option<ClusterId>,
    /// The node ID and `host:port` of each known manager, including this node if it is one.
    pub remote_managers: Vec<(NodeId, String)>,
}

/// The state of this node's membership.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum LocalState {
    /// Not in a swarm.
    #[default]
    Inactive,
    /// Joining a swarm.
    Pending,
    /// A worker.
    Worker,
    /// A manager.
    Manager,
    /// A manager that needs the unlock key to read its data.
    Locked,
    /// In a swarm, but failing. The message states the cause and the remedy.
    Error(String),
}

/// The reason why this node cannot serve the store. The messages are Docker's, except for the last two.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotManager {
    /// The node is not in a swarm.
    #[error("{}", errors::NO_SWARM)]
    NoSwarm,
    /// A worker.
    #[error("{}", errors::WORKER)]
    Worker,
    /// A manager that is not ready.
    #[error("{}", errors::MANAGER_NOT_READY)]
    NotReady,
    /// The node is leaving the swarm.
    #[error("{}", errors::LEAVING)]
    Leaving,
    /// A manager that needs the unlock key.
    #[error("{}", errors::LOCKED)]
    Locked,
    /// The node's certificate has expired.
    #[error("{}", errors::CERTIFICATES_EXPIRED)]
    CertificatesExpired,
    /// A manager that is stopped until its disk has space.
    #[error(
        "this manager has stopped because the disk of its data directory is full: free some space, and it will \
         restart automatically; this stops no container"
    )]
    DiskFull,
    /// A node that must not answer, with the cause and the remedy.
    #[error("{0}")]
    Stopped(String),
}

/// This node's gossip status.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct GossipView {
    /// The IDs of the decryption keys. The first is also the encryption key.
    pub keys: Vec<u32>,
    /// The number of datagrams encrypted with the first key.
    pub sealed_datagrams: u64,
    /// The number of bytes encrypted with the first key.
    pub sealed_bytes: u64,
    /// The nodes from which gossip is being received.
    pub live: Vec<NodeId>,
    /// Counters of sent, received and dropped datagrams since the daemon started. Drops are counted by reason.
    pub counters: BTreeMap<&'static str, u64>,
}

/// The CA information that Docker reports.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TlsInfo {
    /// The root certificate, PEM.
    pub trust_root_pem: String,
    /// The root's subject, DER.
    pub issuer_subject_der: Vec<u8>,
    /// The root's public key (SubjectPublicKeyInfo), DER.
    pub issuer_public_key_der: Vec<u8>,
}

/// The options for creating a cluster. Addresses are as the user typed them, or empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InitOptions {
    /// `ip[:port]` or `interface[:port]` to listen on.
    pub listen_addr: String,
    /// `ip[:port]` or `interface[:port]` that other nodes use.
    pub advertise_addr: String,
    /// Address or interface of the data path.
    pub data_path_addr: String,
    /// UDP port of the data path; 0 for the default.
    pub data_path_port: u16,
    /// Whether to recreate the cluster from this manager's data, with it as the only manager.
    pub force_new_cluster: bool,
    /// Whether this node accepts tasks.
    pub availability: Availability,
    /// Address pools for overlay networks, CIDR; empty for the default.
    pub default_addr_pool: Vec<String>,
    /// The prefix length of subnets allocated from the pools, or 0 for the default.
    pub subnet_size: u32,
    /// Docker's `CAConfig.ForceRotate` counter. The value is stored but starts no rotation, because a new cluster
    /// already has a new root CA.
    pub force_rotate: u64,
    /// The requested cluster settings, with defaults filled in.
    pub spec: model::ClusterSpec,
}

/// The options for joining a cluster. Addresses are as the user typed them, or empty.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct JoinOptions {
    /// `ip[:port]` or `interface[:port]` to listen on.
    pub listen_addr: String,
    /// `ip[:port]` or `interface[:port]` that other nodes use.
    pub advertise_addr: String,
    /// Address or interface of the data path.
    pub data_path_addr: String,
    /// The managers to contact, as `host:port`. Never empty.
    pub remote_addrs: Vec<String>,
    /// `SWMTKN-…`; a secret.
    pub join_token: String,
    /// Whether this node accepts tasks.
    pub availability: Availability,
}

/// The error of a swarm membership operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SwarmError {
    /// The node is already in a swarm (503).
    #[error("{}", errors::ALREADY_IN_SWARM)]
    AlreadyInSwarm,
    /// The node is not in a swarm (503).
    #[error("{}", errors::NOT_IN_SWARM)]
    NotInSwarm,
    /// The join timed out and continues in the background (503).
    #[error("{}", errors::JOIN_TIMEOUT)]
    JoinTimeout,
    /// The node is not locked (409).
    #[error("{}", docker_api::Failure::not_locked())]
    NotLocked,
    /// The unlock key is wrong (401).
    #[error("{}", errors::WRONG_UNLOCK_KEY)]
    WrongUnlockKey,
    /// The request is invalid. The message states why, and what is valid (400).
    #[error("{0}")]
    Invalid(String),
    /// The operation is temporarily unavailable. The message states the cause and the remedy (503).
    #[error("{0}")]
    Unavailable(String),
    /// The outcome is unknown (500).
    #[error("{0}")]
    Unknown(String),
    /// An internal error on this node (500).
    #[error("{0}")]
    Internal(String),
}

/// A request for a task's logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRequest {
    /// The task.
    pub task: TaskId,
    /// The node that runs it.
    pub node: NodeId,
    /// The streams and range to read.
    pub options: engine::LogOptions,
    /// Whether to include the attributes selected by the container's log options.
    pub details: bool,
    /// Selects the lines up to this time.
    pub until_unix_ns: Option<u64>,
    /// Selects the lines that match this regular expression, unless it is empty.
    pub pattern: String,
    /// The number of selected lines to return from the end. The node may return more.
    pub filtered_tail: Option<u64>,
}

/// A line of a task's output.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogLine {
    /// Whether the line is from stderr instead of stdout.
    pub stderr: bool,
    /// The timestamp, in nanoseconds since the Unix epoch.
    pub at_unix_ns: u64,
    /// The line as the engine returned it, including its newline.
    pub data: Bytes,
    /// The attributes selected by the container's log options. Empty unless requested.
    pub details: Arc<BTreeMap<String, String>>,
}

/// A failure to retrieve logs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// The node that runs the task has no session with any manager.
    #[error("node {0} is not available")]
    NodeUnavailable(NodeId),
    /// The node's engine failed with this message.
    #[error("{0}")]
    Failed(String),
}

// === impl SwarmError ===

impl From<SwarmError> for Failure {
    fn from(e: SwarmError) -> Failure {
        let status = match &e {
            SwarmError::AlreadyInSwarm
            | SwarmError::NotInSwarm
            | SwarmError::JoinTimeout
            | SwarmError::Unavailable(_) => 503,
            SwarmError::Invalid(_) => 400,
            SwarmError::NotLocked => 409,
            SwarmError::WrongUnlockKey => 401,
            SwarmError::Unknown(_) | SwarmError::Internal(_) => 500,
        };
        Failure::new(status, e)
    }
}

// === impl LocalState ===

impl LocalState {
    /// Returns the value of `LocalNodeState` in `/info`.
    pub fn as_str(&self) -> &'static str {
        match self {
            LocalState::Inactive => "inactive",
            LocalState::Pending => "pending",
            LocalState::Worker | LocalState::Manager => "active",
            LocalState::Locked => "locked",
            LocalState::Error(_) => "error",
        }
    }

    /// The value of `/_ping`'s `Swarm` header.
    pub fn ping_header(&self) -> &'static str {
        match self {
            LocalState::Worker => "active/worker",
            LocalState::Manager => "active/manager",
            other => other.as_str(),
        }
    }
}

// === impl JoinOptions ===

impl std::fmt::Debug for JoinOptions {
    // The token is a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinOptions")
            .field("listen_addr", &self.listen_addr)
            .field("advertise_addr", &self.advertise_addr)
            .field("data_path_addr", &self.data_path_addr)
            .field("remote_addrs", &self.remote_addrs)
            .field("availability", &self.availability)
            .finish_non_exhaustive()
    }
}
