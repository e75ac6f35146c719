//! Standalone containers on attachable networks.

use crate::{Attachment, AttachmentId, Meta, NetworkId, NodeId};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The attachment of a standalone container to a swarm network. Docker represents this as a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAttachment {
    /// The attachment ID.
    pub id: AttachmentId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The container's node.
    pub node: NodeId,
    /// The network, with the container's addresses and aliases on it.
    #[serde(rename = "place")]
    pub attachment: Attachment,
    /// The container. `None` until the node reports which container received the address.
    pub container: Option<StandaloneContainer>,
}

/// A container that is not a swarm task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandaloneContainer {
    /// The container ID in the engine.
    pub id: String,
    /// The container name.
    pub name: String,
}

/// A standalone container's attachment, as reported by its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedAttachment {
    /// The network.
    pub network: NetworkId,
    /// The container's addresses on the network.
    pub addresses: Vec<IpAddr>,
    /// The container's DNS aliases on the network.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// The container, once it is known.
    #[serde(default)]
    pub container: Option<StandaloneContainer>,
}

/// A node's request for an address for a standalone container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressRequest {
    /// The network to allocate from.
    pub network: NetworkId,
    /// The requested address, or `None` for any free one.
    pub address: Option<IpAddr>,
    /// Whether to allocate an IPv6 address when `address` is `None`.
    pub is_ipv6: bool,
}
