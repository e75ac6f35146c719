//! The engine's networks and their containers.

use crate::{ContainerState, EngineError, NetworkEndpoint};
use async_trait::async_trait;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A network to create.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewNetwork {
    /// Its name.
    pub name: String,
    /// The network driver, which is also used as the IPAM driver.
    pub driver: String,
    /// Options for the driver.
    pub options: BTreeMap<String, String>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Its subnets, each with the gateway's address.
    pub subnets: Vec<(IpNet, IpAddr)>,
    /// Whether the network has no external connectivity.
    pub internal: bool,
}

/// An existing network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkState {
    /// The ID that the engine assigned to the network.
    pub id: String,
    /// Its name, which is not necessarily unique on an engine.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Whether the network has no external connectivity.
    pub internal: bool,
}

/// A container attached to a network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkMember {
    /// The engine's endpoint ID.
    pub endpoint: String,
    /// The container's id.
    pub container: String,
    /// The container's name.
    pub name: String,
    /// The container's other DNS names on this network.
    pub aliases: Vec<String>,
    /// The IDs of all networks that the container has joined or is joining. A network whose ID is not known yet is
    /// listed by name.
    pub networks: Vec<String>,
    /// The container's labels.
    pub labels: BTreeMap<String, String>,
}

/// Socket information about a running container, as seen from the host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sockets {
    /// Whether it has a listening TCP or UDP socket.
    pub listens: bool,
    /// The number of connections that it has accepted.
    pub accepted: u64,
    /// The addresses of the IPv4 clients whose connections to it are still open.
    pub clients: std::collections::BTreeSet<std::net::Ipv4Addr>,
}

/// The engine's network operations.
#[async_trait]
pub trait Networks: Send + Sync + 'static {
    /// Lists all networks.
    async fn networks(&self) -> Result<Vec<NetworkState>, EngineError>;
    /// Creates a network. The engine may allow duplicate names, so check first if the name must be unique.
    async fn network_create(&self, network: &NewNetwork) -> Result<(), EngineError>;
    /// Removes a network by ID. Succeeds if it does not exist, and fails with [`EngineError::Busy`] while containers
    /// are attached.
    async fn network_remove(&self, id: &str) -> Result<(), EngineError>;
    /// Connects a container that has not started yet to an additional network. Succeeds if it is already connected.
    async fn network_connect(&self, container: &str, to: &NetworkEndpoint) -> Result<(), EngineError>;
    /// Disconnects a container from the network with this ID. Succeeds if either does not exist or they are not
    /// connected.
    async fn network_disconnect(&self, container: &str, id: &str) -> Result<(), EngineError>;
    /// Lists the running containers on the network with this ID. Empty if the network does not exist.
    async fn network_members(&self, id: &str) -> Result<Vec<NetworkMember>, EngineError>;
    /// Lists the containers that use the named network and failed to start. A container is included only if it has a
    /// restart policy and its error message contains one of `reasons`.
    async fn network_failed_starts(&self, network: &str, reasons: &[&str]) -> Result<Vec<String>, EngineError>;
    /// Returns the sockets of a container that has its own network namespace, or `None` if this process cannot see
    /// them.
    async fn sockets(&self, container: &ContainerState) -> Option<Sockets>;
    /// Returns the listening TCP ports of a container that has its own network namespace, or `None` if this process
    /// cannot see them.
    async fn listeners(&self, container: &ContainerState) -> Option<model::Listeners>;
    /// Returns the directory with the containers' hosts files. Returns `None` for a remote engine, and before the first
    /// call to `Engine::describe`.
    fn hosts_dir(&self) -> Option<std::path::PathBuf> {
        None
    }
}
