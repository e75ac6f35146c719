//! A running node, assembled from all components.
//!
//! **Owns** the composition: a node's parts, their start and stop order, joining and leaving a swarm, and the
//! surrounding daemon.
//!
//! **Must never** contain logic that belongs to a component. It only connects them.

#![forbid(unsafe_code)]

mod accept_removed;
mod addr;
mod api_listener;
pub mod backup;
mod cluster_service;
mod compaction;
mod context;
pub mod daemon;
mod dashboard_port;
mod data_dir;
mod data_path;
mod disk_keys;
mod error;
mod exec;
mod force_new;
mod gossip_keys;
mod health_port;
mod join;
mod leader;
mod leader_tasks;
mod locked;
mod manager;
mod manager_link;
mod member;
mod node;
mod observe;
mod probe;
mod proxy;
mod raft_store;
mod state;
mod store_machine;
mod swarm_api;
mod task_runner;
mod tcp_port;
#[cfg(test)]
mod testing;
mod threads;
mod tunnel_keys;

pub use addr::{AddrError, CONTROL_PORT, DATA_PATH_PORT, GOSSIP_PORT, Interfaces};
pub use api_listener::{ApiAccess, ApiTcp, DashboardTcp};
pub use context::{InjectedBugs, NodeConfig, NodeContext, SledLogOpener};
pub use daemon::{DaemonConfig, EngineChoice};
pub use data_path::{DataPathConfig, DataPathExit, DataPathOptions, retire_data_path, run_data_path, start_data_path};
pub use disk_keys::{DiskKeys, FoundKeys, RetireError};
pub use error::DaemonError;
pub use force_new::ForceNewError;
pub use health_port::HealthPort;
pub use manager::{ManagerError, RaftLogOpener};
pub use member::{Member, MemberError};
pub use model::{GenericResource, InvalidGenericResource};
pub use node::{Node, OpenError};
pub use observe::ManagerWatch;
pub use proxy::{BoundProxy, ProxyConfig, ProxyOptions, drop_privileges, open_proxy, retire_proxy};
pub use state::{KnownManager, Layout, Membership, StateError};
pub use store_machine::{StoreBugs, StoreMachine, decode_conflict};
pub use threads::ManagerThreads;
