//! Requests and reports of the connectivity check between nodes. All nodes are probed concurrently: each sends packets
//! to its peers and reports which peers it received packets from. These types are never stored. They are sent as
//! MessagePack, the same encoding as the stored state.

use crate::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// A request for a node to probe its peers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ProbeRequest {
    /// The probe ID. Every packet carries it, so that unrelated packets are ignored.
    pub id: String,
    /// The UDP port of the data path, which carries overlay network traffic.
    pub data_path_port: u16,
    /// Whether to also probe the port of encrypted networks.
    #[serde(default)]
    pub encrypted: bool,
    /// Whether to check the paths of the encrypted tunnel, instead of sending probes to the two ports of the data path.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub checks_paths: bool,
    /// The address from which the managers see the node connect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_at: Option<IpAddr>,
    /// The nodes to send packets to.
    pub peers: Vec<ProbePeer>,
    /// Connections to test instead of the paths to peers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub traffic: Vec<TrafficProbe>,
}

/// A TCP connection that tests a part of the path from clients to tasks. It carries no data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TrafficProbe {
    /// From outside the host to one of its published ports. `0.0.0.0` stands for the host's main address.
    Port(SocketAddr),
    /// From the host to a published port of another node. The application does not see the connection.
    PeerPort(SocketAddr),
    /// To the node's proxy.
    Proxy {
        /// Whether to use the HTTPS port.
        is_tls: bool,
        /// Whether the connection comes from outside the host.
        is_external: bool,
    },
    /// To a task on the ingress network, as the proxy connects.
    Task(SocketAddr),
    /// Like [`TrafficProbe::Task`], but the application does not see the connection.
    Listener(SocketAddr),
}

/// The result of a [`TrafficProbe`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrafficOutcome {
    /// Packets passed in both directions.
    Answered,
    /// Nothing listens on the port, or a firewall rejected the connection.
    Refused,
    /// The connection failed with this error.
    Failed(String),
    /// The port is bound to an address that this host does not have.
    Elsewhere,
    /// The node sent nothing, for this reason.
    NotSent(String),
}

/// A node to probe, with the addresses that the swarm has recorded for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbePeer {
    /// The node ID.
    pub node: NodeId,
    /// The peer's IP address for gossip. It has no port, because the probing node assumes that all nodes use the same
    /// gossip port.
    pub addr: Option<IpAddr>,
    /// The control address, if the node is a manager.
    pub control: Option<SocketAddr>,
    /// The data path address.
    pub data_path: Option<IpAddr>,
}

/// The result of one node's probe.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeReport {
    /// The node's clock at the end of the probe, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The result of connecting to each manager: `None` on success, and otherwise the error.
    pub control: BTreeMap<NodeId, Option<String>>,
    /// The peers whose gossip the node receives. `None` if it does not gossip.
    pub gossip: Option<BTreeSet<NodeId>>,
    /// The node's UDP gossip port.
    pub gossip_port: u16,
    /// The result for the data path.
    pub data_path: DataPathReport,
    /// The peers whose packets arrived on the port of encrypted networks, if it was probed.
    #[serde(default)]
    pub encrypted: Option<BTreeSet<NodeId>>,
    /// The peers that replied through the encrypted tunnel. `None` if the node did not check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paths: Option<BTreeMap<NodeId, PeerPath>>,
    /// Whether [`ProbeRequest::seen_at`] is an address that the node neither has nor advertises.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub is_behind_nat: bool,
    /// The results of [`ProbeRequest::traffic`], in the same order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub traffic: Vec<TrafficOutcome>,
}

/// The result of probing a node's data path.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DataPathReport {
    /// The node's containers and networks are simulated.
    #[default]
    #[serde(rename = "Pretended")]
    Simulated,
    /// The node cannot use swarm networks, for the given reason.
    Unavailable(String),
    /// The node listened for probe packets.
    #[serde(rename = "Heard")]
    Probed {
        /// The MTU of the node's own interface, in bytes.
        mtu: u32,
        /// The peers whose packets arrived, each with the size in bytes of the largest intact packet.
        from: BTreeMap<NodeId, u32>,
        /// The error, if the node failed to configure its networks in the kernel.
        #[serde(default)]
        #[serde(rename = "trouble")]
        error: Option<String>,
    },
}

/// The path of encrypted packets to a peer, which the peer has confirmed with an authenticated reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPath {
    /// The destination of the packets. It differs from the peer's data path address if the peer is behind NAT.
    pub address: SocketAddr,
    /// The size of the largest IP packet that reaches the peer, in bytes, or 0 if it was not measured.
    pub mtu: u32,
}

impl ProbeRequest {
    /// The maximum number of peers in one request.
    pub const PEERS_MAX: usize = 100;
    /// The maximum number of connections that a node tests for one request.
    pub const TRAFFIC_MAX: usize = 128;
}
