//! The node object: its spec, description and status.

use crate::{GenericResource, Meta, NodeId, StartFailures, Timestamp};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node ID, which is the common name of its certificate.
    pub id: NodeId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The user-editable settings.
    pub spec: NodeSpec,
    /// The information that the node reports. `None` until its first session.
    pub description: Option<NodeDescription>,
    /// The status, as determined by the leader.
    pub status: NodeStatus,
    /// Set once the node has joined the Raft group.
    pub manager: Option<ManagerStatus>,
}

/// The user-editable settings of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeSpec {
    /// An optional name.
    pub name: String,
    /// User labels.
    pub labels: BTreeMap<String, String>,
    /// The desired role. The actual role is in the node's certificate.
    pub role: Role,
    /// Whether the node accepts tasks.
    pub availability: Availability,
}

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Role {
    /// Runs tasks.
    #[default]
    Worker,
    /// Runs tasks and keeps the cluster's state.
    Manager,
}

/// Whether a node accepts tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Availability {
    /// The node accepts new tasks.
    #[default]
    Active,
    /// The node keeps its tasks but accepts no new ones.
    Pause,
    /// The node's tasks move to other nodes.
    Drain,
}

/// The information that a node reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeDescription {
    /// Host name.
    pub hostname: String,
    /// Architecture and operating system.
    pub platform: Platform,
    /// CPU and memory capacity.
    pub resources: Resources,
    /// Generic resources, such as GPUs.
    pub generic: Vec<GenericResource>,
    /// The container engine.
    pub engine: EngineDescription,
    /// The node's certificate and trusted roots, as it reports them. `None` if not reported.
    pub tls: Option<NodeTls>,
    /// The newest store format that the node's release can read. 0 if not reported.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub reads_format: u32,
    /// The address at which the node receives overlay traffic. `None` if not reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_path: Option<IpAddr>,
    /// The encryption stage that the node's data path has applied.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub encryption: crate::EncryptionStage,
    /// The reason why the node cannot use swarm networks. `None` if the node has detected no problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_networks: Option<String>,
    /// The reason why the node's HTTP proxy fails to start, if the node is supposed to run one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_error: Option<String>,
    /// Whether `proxy_error` means that the proxy is running, but a service publishes its port.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_proxy_port_published: bool,
    /// Subnets that the host already has routes to, which swarm networks should avoid.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<IpNet>,
    /// Whether the engine's disk is nearly full. The exact free space is not reported, because every change to the
    /// description is a write to the Raft log.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_disk_full: bool,
    /// Whether that disk has so little space that writes fail.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_disk_exhausted: bool,
    /// Set while containers fail to start for a reason that may be the node's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_failures: Option<StartFailures>,
    /// Describes the last panic or hang of the node's daemon, data path or proxy, if it is recent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_fault: Option<String>,
    /// The Compose projects that have containers or volumes on the node, sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compose_projects: Vec<String>,
    /// The services of each Compose project that has or had containers on the node, and that no stack has taken over.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub compose_services: BTreeMap<String, std::collections::BTreeSet<String>>,
    /// The ports that running containers outside the swarm publish.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign_ports: Vec<crate::ForeignPort>,
    /// The addresses and TCP ports on which the host's SSH server listens.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ssh_listeners: Vec<(IpAddr, u16)>,
    /// The HTTP port and the HTTPS port of the node's proxy. `None` if not reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_ports: Option<[u16; 2]>,
    /// The containers of Docker Compose that write to the data of the node's running tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub second_writers: Vec<crate::SecondWriter>,
}

/// The information that a node reports about its certificate.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeTls {
    /// The root certificates that it trusts, PEM.
    pub trust_root_pem: String,
    /// Subject of the root that signed its certificate, DER.
    pub issuer_subject_der: Vec<u8>,
    /// Public key of that root, DER (SubjectPublicKeyInfo).
    pub issuer_public_key_der: Vec<u8>,
    /// Whether the certificate has an attestation: proof that the swarm's managers authorized the certificate.
    #[serde(rename = "granted")]
    pub attested: bool,
    /// The certificate's issue and expiry times. `None` if not reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid: Option<(Timestamp, Timestamp)>,
}

/// Architecture and operating system, as the engine names them (`x86_64`, `linux`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Platform {
    /// CPU architecture.
    pub architecture: String,
    /// Operating system.
    pub os: String,
}

/// CPU and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Resources {
    /// Billionths of a CPU.
    pub nano_cpus: i64,
    /// Bytes.
    pub memory_bytes: i64,
}

/// A node's container engine.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EngineDescription {
    /// The engine version. The embedded engine reports `embedded`, so that it is not mistaken for Docker.
    pub version: String,
    /// Labels of the engine.
    pub labels: BTreeMap<String, String>,
    /// Plugins as (type, name): `("Network", "bridge")`.
    pub plugins: Vec<(String, String)>,
    /// The id that the engine generated when it was installed. Empty if the node reports none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
}

impl EngineDescription {
    /// The version that the embedded engine reports.
    pub const EMBEDDED_VERSION: &str = "embedded";
}

/// The status of a node, as determined by the leader.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The state.
    pub state: NodeState,
    /// A human-readable reason for the state.
    pub message: String,
    /// The address its session came from.
    pub addr: String,
    /// When the node entered this state, by the leader's clock. Zero if not recorded.
    pub since: Timestamp,
    /// When the node last became schedulable, by becoming ready or active. Zero if not recorded.
    pub takes_tasks_since: Timestamp,
    /// The ID of the lost manager that this node replaces. Set when autopilot promotes this node, and cleared once the
    /// lost node is no longer a manager.
    pub stands_in_for: Option<NodeId>,
    /// The newest store format that the node could read when it joined. It applies until the node has a description.
    /// 0 if not recorded.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub admitted_format: u32,
    /// The last incident with the node's disk, and its time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_incident: Option<(crate::DiskIncident, Timestamp)>,
    /// The claim of the daemon that last carried on at a new address. It keeps the old host from taking the node back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_claim: Option<Box<crate::IdentityClaim>>,
    /// Set while the node's assignments are newer than the swarm's state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newer_state: Option<Box<crate::NewerState>>,
    /// The lease on the node's volumes that have a standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Box<crate::Lease>>,
}

/// A node's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum NodeState {
    /// The node has not connected yet.
    #[default]
    Unknown,
    /// The node's session expired, and its tasks are rescheduled.
    Down,
    /// The node has a session.
    Ready,
    /// The daemon shut down cleanly, and its tasks keep running.
    Disconnected,
}

/// A node's membership in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerStatus {
    /// The Raft member ID. It is never reused after the node is removed.
    pub raft_id: u64,
    /// `host:port` at which other managers reach it.
    pub addr: String,
}

// === impl Role, Availability, NodeState ===

impl Role {
    /// Returns Docker's name for the role.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Worker => "worker",
            Role::Manager => "manager",
        }
    }

    /// Parses Docker's name for a role.
    pub fn parse(name: &str) -> Option<Role> {
        [Role::Worker, Role::Manager].into_iter().find(|r| r.as_str() == name)
    }
}

impl Availability {
    /// Returns Docker's name for the availability.
    pub fn as_str(self) -> &'static str {
        match self {
            Availability::Active => "active",
            Availability::Pause => "pause",
            Availability::Drain => "drain",
        }
    }

    /// Parses Docker's name for an availability.
    pub fn parse(name: &str) -> Option<Availability> {
        [Availability::Active, Availability::Pause, Availability::Drain].into_iter().find(|a| a.as_str() == name)
    }
}

impl NodeState {
    /// Returns Docker's name for the state.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeState::Unknown => "unknown",
            NodeState::Down => "down",
            NodeState::Ready => "ready",
            NodeState::Disconnected => "disconnected",
        }
    }
}

// === impl NodeStatus ===

impl NodeStatus {
    /// Returns the status of a new node that reads store formats up to `format`.
    pub fn admitted(format: u32) -> NodeStatus {
        NodeStatus { admitted_format: format, ..NodeStatus::default() }
    }
}

// === impl Node ===

impl Node {
    /// Returns true if the node is marked as a spare manager. Any value of the label other than `true` means no.
    pub fn is_spare_manager(&self) -> bool {
        self.spec.labels.get(crate::SPARE_MANAGER_LABEL).is_some_and(|value| value == "true")
    }

    /// Returns true if the node is in the Raft group, or is being promoted.
    pub fn is_or_becomes_manager(&self) -> bool {
        self.manager.is_some() || self.spec.role == Role::Manager
    }

    /// Returns the address at which the node receives overlay traffic. If the node has not reported it, returns
    /// the source address of the node's session instead. The two addresses are usually the same.
    pub fn data_path(&self) -> Option<IpAddr> {
        let reported = self.description.as_ref().and_then(|d| d.data_path);
        reported.or_else(|| self.status.addr.parse().ok())
    }

    /// Returns true if the node is ready and active, and therefore accepts new tasks.
    pub fn is_schedulable(&self) -> bool {
        self.status.state == NodeState::Ready && self.spec.availability == Availability::Active
    }
}
