//! Raft: replicates opaque commands to a majority of managers and applies them in the same order everywhere.
//!
//! **Owns** all use of openraft. This covers the durable log and vote on sled, snapshot files, the gRPC transport
//! between managers, group membership, leadership and its transfer, and linearizable reads.
//!
//! **Must never** interpret what it replicates. A command is bytes, and only the caller's [`StateMachine`] reads it.
//!
//! # Components
//!
//! * [`Raft`] is the handle for proposing, reading, watching and changing membership. It is generic over openraft's
//!   runtime, so the same code runs on tokio and on a simulated executor.
//! * `adaptive_clock` is the virtual clock that measures openraft's timeouts, and `runtime` exposes it to openraft.
//! * `check_quorum` pauses a leader's AppendEntries requests when the leader has lost its majority.
//! * `peer_checks` and `disk_monitor` find members that have lost state ([`StateLoss`]) or cannot store any.
//! * [`StateMachine`] applies the commands.
//! * [`LogStore`] stores the log: [`SledLog`] in production and [`MemoryLog`] in tests. The simulation provides a model
//!   with latency and loss of unsynced data. [`EncryptedLog`] adds encryption to any of them.
//! * [`OfflineStorage`] operates on the disk of a stopped member, for disaster recovery.
//! * [`Dial`] provides the channels of the gRPC transport. [`PeerTransport`] replaces gRPC entirely in the simulation.
//!
//! # Acknowledgments
//!
//! [`Raft::propose`] returns `Ok` once a majority has synced the command to disk and this member has applied it. Any
//! `Err` other than [`ProposeError::Unknown`] means that the command was not appended and never will be. If the command
//! might still be applied, the error is always `Unknown`.
#![forbid(unsafe_code)]

mod acknowledgments;
mod adaptive_clock;
mod check_quorum;
mod compact;
mod config;
mod disk_full;
mod disk_monitor;
mod encrypted_log;
mod entry_cache;
mod error;
mod follower_reads;
mod grpc;
mod handle;
mod log;
mod membership;
mod memory_log;
mod offline;
mod panics;
mod peer;
mod peer_checks;
mod proposals;
mod runtime;
mod sled_log;
mod snapshot_file;
mod state_loss;
mod state_machine;
#[cfg(test)]
mod suite;
mod types;
mod view;
mod wire;

pub use config::RaftConfig;
pub use disk_full::DiskFull;
pub use disk_monitor::DiskHealth;
pub use encrypted_log::EncryptedLog;
pub use error::{
    ApplyError, InitializeError, MembershipError, OpenLogError, ProposeError, ReadError, StartError, WaitError,
};
pub use follower_reads::Witness;
pub use grpc::{Dial, RaftService};
pub use handle::{Applied, Raft, RaftParts};
pub use log::{LogStore, MetaKey, SyncCallback};
pub use memory_log::MemoryLog;
pub use offline::{LogPosition, OfflineError, OfflineStorage};
pub use openraft_rt::AsyncRuntime;
pub use openraft_rt_tokio::TokioRuntime;
pub use peer::{PeerCall, PeerError, PeerTransport};
pub use peer_checks::MemberHealth;
pub use sled_log::SledLog;
pub use snapshot_file::old_snapshots;
pub use state_loss::{StateLoss, StoredState, verify_storage};
pub use state_machine::{SnapshotFn, StateMachine};
pub use types::Member;
pub use view::{Follower, RaftView, Role};

/// The maximum size of a command. It is larger than the largest store transaction (1.5 MiB, SwarmKit's
/// `MaxTransactionBytes`), and small enough for an AppendEntries request to fit in one gRPC message.
pub const COMMAND_BYTES_MAX: usize = 1600 * 1024;
/// The maximum size of a gRPC message between managers (SwarmKit's `GRPCMaxMsgSize`).
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
