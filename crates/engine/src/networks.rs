//! Networks of the engine, and containers on them.

use crate::{ContainerState, EngineError};
use async_trait::async_trait;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A network to be made.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewNetwork {
    /// Its name.
    pub name: String,
    /// The driver, which also says which addresses there are.
    pub driver: String,
    /// Options for the driver.
    pub options: BTreeMap<String, String>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Its subnets, each with the gateway's address.
    pub subnets: Vec<(IpNet, IpAddr)>,
    /// No way leads out of it.
    pub internal: bool,
}

/// A network as it is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkState {
    /// The engine's id.
    pub id: String,
    /// Its name. An engine may have several of one name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// No way leads out of it.
    pub internal: bool,
}

/// A container's place on a network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkEndpoint {
    /// The network's name: one that was made, or `host`, `bridge` or `none`, which every engine has.
    pub network: String,
    /// Its addresses there, one of each family at most; the engine's choice where there is none.
    pub addresses: Vec<IpAddr>,
    /// Options for the network's driver.
    pub options: BTreeMap<String, String>,
}

/// A container that is on a network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkMember {
    /// The engine's id of its end there.
    pub endpoint: String,
    /// The container's id.
    pub container: String,
    /// The container's name.
    pub name: String,
    /// Other names that it has there.
    pub aliases: Vec<String>,
    /// All networks that the container is on, or is to be: the engine's id of each, or the name.
    pub networks: Vec<String>,
    /// The container's labels.
    pub labels: BTreeMap<String, String>,
}

/// What can be seen of a running container's sockets from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sockets {
    /// It can be spoken to: by TCP, or by UDP.
    pub listens: bool,
    /// Connections that it has accepted so far.
    pub accepted: u64,
}

/// What an engine does with networks.
#[async_trait]
pub trait Networks: Send + Sync + 'static {
    /// All networks.
    async fn networks(&self) -> Result<Vec<NetworkState>, EngineError>;
    /// Makes a network. Whoever wants only one of its name looks before.
    async fn network_create(&self, network: &NewNetwork) -> Result<(), EngineError>;
    /// Removes the network with this id. No error when it is not there; [`EngineError::Busy`] while containers are on it.
    async fn network_remove(&self, id: &str) -> Result<(), EngineError>;
    /// Gives a container that has not started yet a place on a further network. No error when it has one.
    async fn network_connect(&self, container: &str, to: &NetworkEndpoint) -> Result<(), EngineError>;
    /// Takes a container from the network with this id. No error when either is not there, or it is not on it.
    async fn network_disconnect(&self, container: &str, id: &str) -> Result<(), EngineError>;
    /// The containers that run on the network with this id. Nobody when it is not there.
    async fn network_members(&self, id: &str) -> Result<Vec<NetworkMember>, EngineError>;
    /// The containers on a network, by its name, that the engine is to keep running, and could not start for a reason that has one of
    /// these texts in it.
    async fn network_failed_starts(&self, network: &str, reasons: &[&str]) -> Result<Vec<String>, EngineError>;
    /// The sockets of a container that has a network of its own; `None` when they cannot be seen.
    async fn sockets(&self, container: &ContainerState) -> Option<Sockets>;
    /// Returns the listening TCP ports of a container that has its own network namespace, or `None` if they cannot be seen.
    async fn listeners(&self, container: &ContainerState) -> Option<model::Listeners>;
    /// The engine's directory of containers, if it writes addresses from IPAM plugins into their hosts files as `::ffff:10.0.1.5`.
    /// Known once the engine has described itself.
    fn mapped_hosts_dir(&self) -> Option<std::path::PathBuf> {
        None
    }
}
