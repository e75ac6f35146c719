//! Diagnostics for the underlay, the network that carries the tunnels between nodes. The kernel's tunnels drop packets
//! silently, so connectivity has to be probed.

use crate::FabricError;
use async_trait::async_trait;
use ipnet::IpNet;
use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};

/// The host network over which the tunnels run.
#[async_trait]
pub trait Underlay: Debug + Send + Sync + 'static {
    /// Returns the MTU of the interface that has the address `data_path`. If no interface has that address, uses the
    /// interface that leads to `peer`.
    async fn mtu(&self, data_path: IpAddr, peer: Option<IpAddr>) -> Result<u32, FabricError>;
    /// Returns the IPv4 subnets to which this host has routes, excluding the default route and the routes that
    /// Swarmlite created.
    async fn routes(&self) -> Result<Vec<IpNet>, FabricError>;
    /// Opens the data path port for probes, alongside the tunnels that use it.
    async fn probes(&self, data_path: SocketAddr, peer: Option<IpAddr>) -> io::Result<Box<dyn Probes>>;
}

/// Sends and receives probes, which look like tunnel packets but belong to no network.
#[async_trait]
pub trait Probes: Send + Sync + 'static {
    /// Sends `payload` in one unfragmented packet, padded to a total size of `bytes`.
    async fn send(&self, to: IpAddr, payload: &[u8], bytes: u32) -> io::Result<()>;
    /// Returns the payload and total size of the next probe that passes this host's firewall.
    async fn receive(&self) -> io::Result<(Vec<u8>, u32)>;
}
