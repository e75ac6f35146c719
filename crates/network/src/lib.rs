//! A node's part of the swarm's networks: bridges and tunnels, names, virtual addresses, and what the engine asks of a driver.
//!
//! **Owns** the way from [`DesiredNetworks`], all that the managers have told this node, to what the kernel has. What is to be done follows
//! from what is wanted and what is there, and is decided by functions without I/O.
//!
//! **Must never** ask a manager, or know a service's mode. It goes on with what it was told last while nobody can be reached.

#![forbid(unsafe_code)]

pub mod balance;
pub mod dns;
pub mod driver;
pub mod frames;
pub mod ingress;
pub mod ipc;
pub mod linux;
pub mod overlay;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

mod data_path;
mod desired;
mod fabric;
mod mac;
mod namespace;
mod topology;
mod tunnel;
mod underlay;

pub use data_path::DataPath;
pub use desired::DesiredNetworks;
pub use fabric::{DnsSockets, Fabric, FabricError, MemoryFabric, PortBinding, Uplink};
pub use mac::{InvalidMac, Mac};
pub use overlay::VethName;
pub use underlay::{Probes, Underlay};
