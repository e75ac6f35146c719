//! What nodes are asked when somebody wants to know which ways between them are open. All are asked at once: each sends to the others,
//! and says whom it has heard. Nothing of it is stored; it travels in the form of what is.

use crate::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// A question to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeRequest {
    /// In every packet, so that nobody is heard who was not asked.
    pub id: String,
    /// The UDP port of the data path.
    pub data_path_port: u16,
    /// The swarm has encrypted networks, whose port is to be tried, too.
    #[serde(default)]
    pub encrypted: bool,
    /// To whom it sends.
    pub peers: Vec<ProbePeer>,
}

/// A node that others try to reach, at the addresses that the swarm's state has for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbePeer {
    /// Which.
    pub node: NodeId,
    /// Where its gossip listens, on the port that this node has for its own.
    pub addr: Option<IpAddr>,
    /// The control port, of a manager.
    pub control: Option<SocketAddr>,
    /// Where it takes packets of the swarm's networks.
    pub data_path: Option<IpAddr>,
}

/// What a node found out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeReport {
    /// What its clock showed at the end: milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The managers that it tried, and why one did not answer.
    pub control: BTreeMap<NodeId, Option<String>>,
    /// Whose gossip it can hear; `None` from a node that takes no part in gossip.
    pub gossip: Option<BTreeSet<NodeId>>,
    /// The UDP port that it gossips on.
    pub gossip_port: u16,
    /// What it heard on the data path.
    pub data_path: DataPathReport,
    /// Whom it heard on the port of encrypted networks, if that was tried.
    #[serde(default)]
    pub encrypted: Option<BTreeSet<NodeId>>,
}

/// What a node heard on its data path.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DataPathReport {
    /// Its containers are pretended, and so are their networks.
    #[default]
    #[serde(rename = "Pretended")]
    Simulated,
    /// Its containers cannot be on networks of the swarm, and why.
    Unavailable(String),
    /// It listened.
    #[serde(rename = "Heard")]
    Probed {
        /// The longest packet on its own link, in bytes.
        mtu: u32,
        /// Whom it heard, and the longest packet that arrived whole, in bytes.
        from: BTreeMap<NodeId, u32>,
        /// Why its kernel does not have its networks as it should, if that is so.
        #[serde(default)]
        #[serde(rename = "trouble")]
        error: Option<String>,
    },
}

impl ProbeRequest {
    /// Nodes in one question.
    pub const PEERS_MAX: usize = 100;
}
