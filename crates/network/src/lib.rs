//! A node's part of the swarm's networks: bridges and tunnels, DNS, virtual IPs (VIPs), published ports and the
//! engine's network driver.
//!
//! **Owns** the kernel's configuration for these networks. The managers send the desired state ([`DesiredNetworks`]).
//! Pure functions compare it with the observed state and compute the changes.
//!
//! **Must never** query a manager, or depend on a service's mode (such as replicated or global). While no manager is
//! reachable, the crate keeps using the last state that it received.

#![forbid(unsafe_code)]

pub mod balance;
pub mod dns;
pub mod driver;
pub mod driver_server;
pub mod frames;
pub mod ingress;
pub mod ipc;
pub mod linux;
pub mod overlay;
mod tcp_port;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

mod data_path;
mod desired;
mod endpoints;
mod fabric;
mod mac;
mod namespace;
mod paged_map;
mod topology;
mod tunnel;
mod underlay;

pub use data_path::DataPath;
pub use desired::DesiredNetworks;
pub use endpoints::EndpointTable;
pub use fabric::{DnsSockets, Fabric, FabricError, MemoryFabric, PortBinding, Uplink};
pub use mac::{InvalidMac, Mac};
pub use overlay::VethName;
pub use paged_map::PagedMap;
pub use tcp_port::TcpPort;
pub use underlay::{Probes, Underlay};
