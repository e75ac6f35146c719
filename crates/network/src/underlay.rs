//! The way between nodes that carries the swarm's networks, for whoever wants to know whether it is open. The tunnels themselves do not
//! say: they are the kernel's, and what is lost on the way is lost in silence.

use crate::FabricError;
use async_trait::async_trait;
use ipnet::IpNet;
use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};

/// The links that the swarm's networks go over.
#[async_trait]
pub trait Underlay: Debug + Send + Sync + 'static {
    /// The longest packet on the link that has this address, or that leads to another node.
    async fn mtu(&self, data_path: IpAddr, peer: Option<IpAddr>) -> Result<u32, FabricError>;
    /// The IPv4 subnets that this machine has routes to, but for the way to everywhere else and what is the swarm's.
    async fn routes(&self) -> Result<Vec<IpNet>, FabricError>;
    /// Opens the data path's port for probes, beside the tunnels that have it; on the way to another node.
    async fn probes(&self, data_path: SocketAddr, peer: Option<IpAddr>) -> io::Result<Box<dyn Probes>>;
}

/// Packets that look like those of the tunnels, and belong to none.
#[async_trait]
pub trait Probes: Send + Sync + 'static {
    /// Sends a packet of so many bytes in all, with this in it. It arrives whole or not at all.
    async fn send(&self, to: IpAddr, payload: &[u8], bytes: u32) -> io::Result<()>;
    /// What is in the next packet that has come past this machine's firewall, and how many bytes that has in all.
    async fn receive(&self) -> io::Result<(Vec<u8>, u32)>;
}
