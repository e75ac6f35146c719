//! A node's part of the swarm's networks: bridges and tunnels, names, virtual addresses, and what the engine asks of a driver.
//!
//! **Owns** the way from [`Wanted`], all that the managers have told this node, to what the kernel has. What is to be done follows
//! from what is wanted and what is there, and is decided by functions without I/O.
//!
//! **Must never** ask a manager, or know a service's mode. It goes on with what it was told last while nobody can be reached.

#![forbid(unsafe_code)]

pub mod balance;
pub mod driver;
pub mod frames;
pub mod ingress;
pub mod keeper;
pub mod linux;
pub mod names;
pub mod step;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

mod data_path;
mod fabric;
mod mac;
mod namespace;
mod segments;
mod tunnel;
mod underlay;
mod wanted;

pub use data_path::DataPath;
pub use fabric::{Fabric, FabricError, MemoryFabric, NameSockets, PortBinding, Uplink};
pub use mac::{InvalidMac, Mac};
pub use step::PlugName;
pub use underlay::{Probes, Underlay};
pub use wanted::Wanted;
