//! One running node: all the parts, wired.
//!
//! **Owns** the composition: what a node is made of, in which order it starts and stops, how it becomes a member of a swarm
//! and ceases to be one, and the daemon around it.
//!
//! **Must never** hold logic that belongs to a part: it hands things to each other.

#![forbid(unsafe_code)]

mod addr;
mod api_listener;
pub mod backup;
mod cluster_service;
pub mod daemon;
mod daemon_error;
mod dashboard;
mod data_dir;
mod duties;
mod duty;
mod exec;
mod force_new;
mod forgiving;
mod gossip_keys;
mod health_port;
mod join;
mod keys;
mod leader;
mod link;
mod locked;
mod machine;
mod manager;
mod member;
mod networks;
mod node;
mod observe;
mod probe;
mod proxy;
mod raft_store;
mod snapshots;
mod state;
mod swarm;
mod tcp_port;
#[cfg(test)]
mod testing;
mod threads;
mod tunnel_keys;
mod world;

pub use addr::{AddrError, CONTROL_PORT, DATA_PATH_PORT, GOSSIP_PORT, Interfaces};
pub use api_listener::{ApiAccess, ApiTcp, DashboardTcp};
pub use daemon::{DaemonConfig, EngineChoice};
pub use daemon_error::DaemonError;
pub use force_new::ForceNewError;
pub use health_port::HealthPort;
pub use keys::{DiskKeys, FoundKeys, RetireError};
pub use machine::{StoreCanary, StoreMachine, decode_conflict};
pub use manager::{ManagerError, RaftLogs};
pub use member::{Member, MemberError};
pub use model::{GenericResource, InvalidGenericResource};
pub use networks::{DataPathConfig, Ended, KeepDataPath, keep_data_path, retire_data_path, start_data_path};
pub use node::{Node, OpenError};
pub use observe::ManagerWatch;
pub use proxy::{KeepProxy, OpenProxy, ProxyConfig, drop_privileges, open_proxy, retire_proxy};
pub use state::{KnownManager, Layout, Membership, StateError};
pub use threads::ManagerThreads;
pub use world::{Canaries, NodeConfig, SledLogs, World};
