//! A running node, assembled from all components.
//!
//! **Owns** how a node is assembled: which components it has, the order in which they start and stop, and how it joins
//! and leaves a swarm. This includes the daemon that runs the node, and the daemon's child processes. The crate also
//! owns the data directory, backups and recovery from quorum loss, because each of these involves several components:
//! the store, Raft, the keys and the node's identity.
//!
//! **Must never** contain logic that a single component could own, such as a decision about tasks.

#![forbid(unsafe_code)]

mod addr;
mod agent_calls;
pub mod backup;
mod context;
pub mod daemon;
mod history;
mod image_rpc;
mod keys;
mod leader;
mod manager;
mod member;
mod node;
mod recovery;
mod storage;
#[cfg(test)]
mod testing;
mod threads;

pub use addr::{AddrError, CONTROL_PORT, DATA_PATH_PORT, GOSSIP_PORT, Interfaces};
pub use context::{
    HistoryBugs, InjectedBugs, NodeConfig, NodeContext, RaftLogOpener, ReservingLogOpener, SledLogOpener, StoreBugs,
};
pub use daemon::api_listener::{ApiAccess, ApiTcp, DashboardTcp};
pub use daemon::data_path::{
    DataPathConfig, DataPathExit, DataPathOptions, retire_data_path, run_data_path, start_data_path,
};
pub use daemon::error::DaemonError;
pub use daemon::health_port::HealthPort;
pub use daemon::proxy::{BoundProxy, ProxyConfig, ProxyOptions, drop_privileges, open_proxy, retire_proxy};
pub use daemon::supervision::FaultFile;
pub use daemon::{DaemonConfig, EngineChoice, Stop};
pub use engine::run_watchdog;
pub use manager::ManagerError;
pub use member::{Member, MemberError};
pub use model::{GenericResource, InvalidGenericResource};
pub use node::observe::ManagerWatch;
pub use node::{HANDOVER_TIMEOUT, Node, OpenError};
pub use recovery::force_new::ForceNewError;
pub use storage::disk_keys::{DiskKeys, FoundKeys, RetireError};
pub use storage::state::{KnownManager, Layout, Membership, StateError};
pub use storage::store_machine::{StoreMachine, decode_conflict};
pub use threads::ManagerThreads;
