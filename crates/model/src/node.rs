//! Nodes.

use crate::{GenericResource, Meta, NodeId, Timestamp, persisted};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its id; the common name of its certificate.
    pub id: NodeId,
    /// Version and times.
    pub meta: Meta,
    /// What a user can change.
    pub spec: NodeSpec,
    /// What the node says of itself; `None` until its first session.
    pub description: Option<NodeDescription>,
    /// What the leader thinks of it.
    pub status: NodeStatus,
    /// Set once the node has joined the Raft group.
    pub manager: Option<ManagerStatus>,
}

/// What a user can change about a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeSpec {
    /// An optional name.
    pub name: String,
    /// User labels.
    pub labels: BTreeMap<String, String>,
    /// The role it should have. The role it *has* is in its certificate.
    pub role: Role,
    /// Whether it takes tasks.
    pub availability: Availability,
}

/// What a node does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Role {
    /// Runs tasks.
    #[default]
    Worker,
    /// Runs tasks and keeps the cluster's state.
    Manager,
}

/// Whether a node takes tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Availability {
    /// It does.
    #[default]
    Active,
    /// No new ones.
    Pause,
    /// None; those it has move elsewhere.
    Drain,
}

/// What a node says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeDescription {
    /// Host name.
    pub hostname: String,
    /// Architecture and operating system.
    pub platform: Platform,
    /// What it has.
    pub resources: Resources,
    /// What else it has.
    pub generic: Vec<GenericResource>,
    /// Its container engine.
    pub engine: EngineDescription,
    /// The certificate that it has and the root that it trusts, by its own word; `None` from a node that did not say.
    pub tls: Option<NodeTls>,
    /// The newest format of what managers store that its release reads; 0 from one that does not say.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub reads_format: u32,
    /// Where it takes packets from other nodes, on the swarm's networks; `None` from one that does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_path: Option<IpAddr>,
    /// Why its containers cannot be on networks of the swarm; `None` where they can, as far as it knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_networks: Option<String>,
    /// The reason why the node's HTTP proxy does not start, if it is a route node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_error: Option<String>,
    /// The subnets that its machine reaches in other ways, which networks of the swarm had better not have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<IpNet>,
}

/// What a node says of its certificate.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeTls {
    /// The root certificates that it trusts, PEM.
    pub trust_root_pem: String,
    /// Subject of the root that signed its certificate, DER.
    pub issuer_subject_der: Vec<u8>,
    /// Public key of that root, DER (SubjectPublicKeyInfo).
    pub issuer_public_key_der: Vec<u8>,
    /// Whether its certificate has a mark of the managers that granted it.
    #[serde(rename = "granted")]
    pub attested: bool,
    /// When its certificate was issued, and when it ends; `None` from a node that does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid: Option<(Timestamp, Timestamp)>,
}

/// Architecture and operating system, in the engine's words (`x86_64`, `linux`).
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
    /// Its version; the embedded engine says `embedded` here, so that nobody takes it for Docker.
    pub version: String,
    /// Labels of the engine.
    pub labels: BTreeMap<String, String>,
    /// Plugins as (type, name): `("Network", "bridge")`.
    pub plugins: Vec<(String, String)>,
    /// The id that the engine generated when it was installed. Empty if the node reports none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
}

/// What the leader thinks of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its state.
    pub state: NodeState,
    /// Why, for people.
    pub message: String,
    /// The address its session came from.
    pub addr: String,
    /// Since when it is in this state, by the clock of the leader that wrote it; zero when nobody noted it.
    pub since: Timestamp,
    /// When it came to take tasks last: it became ready, or active again. Zero when nobody noted it.
    pub takes_tasks_since: Timestamp,
    /// The lost manager in whose place autopilot made this node one; `None` again once that one is a manager no more.
    pub stands_in_for: Option<NodeId>,
}

/// A node's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum NodeState {
    /// Not heard of yet.
    #[default]
    Unknown,
    /// Its session lapsed; its tasks run elsewhere.
    Down,
    /// It has a session.
    Ready,
    /// Its daemon was stopped in good order; its tasks go on.
    Disconnected,
}

/// A node's part in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerStatus {
    /// Its Raft member id. Never used again after the node is removed.
    pub raft_id: u64,
    /// `host:port` at which other managers reach it.
    pub addr: String,
}

// === impl Role, Availability, NodeState ===

impl Role {
    /// Docker's word.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Worker => "worker",
            Role::Manager => "manager",
        }
    }

    /// The role with Docker's word.
    pub fn parse(name: &str) -> Option<Role> {
        [Role::Worker, Role::Manager].into_iter().find(|r| r.as_str() == name)
    }
}

impl Availability {
    /// Docker's word.
    pub fn as_str(self) -> &'static str {
        match self {
            Availability::Active => "active",
            Availability::Pause => "pause",
            Availability::Drain => "drain",
        }
    }

    /// The availability with Docker's word.
    pub fn parse(name: &str) -> Option<Availability> {
        [Availability::Active, Availability::Pause, Availability::Drain].into_iter().find(|a| a.as_str() == name)
    }
}

impl NodeState {
    /// Docker's word.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeState::Unknown => "unknown",
            NodeState::Down => "down",
            NodeState::Ready => "ready",
            NodeState::Disconnected => "disconnected",
        }
    }
}

// === impl Node ===

impl Node {
    /// True when its release can read what is stored of networks.
    pub fn supports_networks(&self) -> bool {
        self.description.as_ref().is_some_and(|d| d.reads_format >= persisted::FORMAT_WITH_NETWORKS)
    }

    /// True when its release, as the leader, keeps a standby task from starting while the task that it replaces runs.
    pub fn supports_standby_tasks(&self) -> bool {
        self.description.as_ref().is_some_and(|d| d.reads_format >= persisted::FORMAT_WITH_STANDBY_TASKS)
    }

    /// Returns true if the node's release can read volume records.
    pub fn supports_volumes(&self) -> bool {
        self.description.as_ref().is_some_and(|d| d.reads_format >= persisted::FORMAT_WITH_VOLUMES)
    }

    /// Where it takes packets from other nodes. A manager of the release before does not keep what the node says of it: then it is the
    /// address of its session, as for most.
    pub fn data_path(&self) -> Option<IpAddr> {
        let reported = self.description.as_ref().and_then(|d| d.data_path);
        reported.or_else(|| self.status.addr.parse().ok())
    }

    /// True when new tasks may come to it: it is ready and active.
    pub fn is_schedulable(&self) -> bool {
        self.status.state == NodeState::Ready && self.spec.availability == Availability::Active
    }
}
