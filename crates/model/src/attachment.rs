//! Containers that are no tasks, on networks that such containers may join.

use crate::{Attachment, AttachmentId, Meta, NetworkId, NodeId};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The place of a container that is no task on a network of the swarm. Docker makes a task of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAttachment {
    /// Its id.
    pub id: AttachmentId,
    /// Version and times.
    pub meta: Meta,
    /// The container's node.
    pub node: NodeId,
    /// The network, the addresses there, and the names beside the container's own.
    #[serde(rename = "place")]
    pub attachment: Attachment,
    /// The container; `None` until its node has said which one got the address.
    pub container: Option<StandaloneContainer>,
}

/// A container that is no task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandaloneContainer {
    /// The engine's id.
    pub id: String,
    /// Its name.
    pub name: String,
}

/// What a node says of such a place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedAttachment {
    /// The network.
    pub network: NetworkId,
    /// The addresses there.
    pub addresses: Vec<IpAddr>,
    /// Names that the container answers to there, beside its own.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// The container, once it is known.
    #[serde(default)]
    pub container: Option<StandaloneContainer>,
}

/// An address that a node wants for a container which is no task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressRequest {
    /// On which network.
    pub network: NetworkId,
    /// This one, or any.
    pub address: Option<IpAddr>,
    /// Of IPv6, where it is any.
    pub is_ipv6: bool,
}
