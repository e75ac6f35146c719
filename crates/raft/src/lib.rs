//! Raft: replicates opaque commands to a majority of managers and applies them in one order.
//!
//! **Owns** openraft (no other crate names it): the durable log and vote on sled, snapshot files, the gRPC transport
//! between managers, membership of the Raft group, leadership and its transfer, linearizable reads.
//!
//! **Must never** know what it replicates: a command is bytes, and only the [`StateMachine`] that is handed in reads it.
//!
//! # Parts
//!
//! * [`Raft`] is the handle that everybody else holds: propose, read, watch, change membership. It is generic over
//!   openraft's runtime, so that the same code runs on tokio and on a simulated executor.
//! * `patience` is a member's own time, which openraft's waits are measured with, and `life` the runtime that shows it to openraft.
//! * `check_quorum` pauses the appends of a leader that has lost its majority.
//! * [`StateMachine`] is what commands are applied to.
//! * [`LogStore`] is the disk under the log: [`SledLog`] in production, [`MemoryLog`] in tests; a simulation brings a model
//!   with latency and loss of what was not synced. [`EncryptedLog`] seals what goes to any of them.
//! * [`OfflineStorage`] works on the disk of a member that does not run: disaster recovery.
//! * [`Dial`] gives the gRPC transport its channels; [`PeerTransport`] replaces gRPC altogether (simulation).
//!
//! # What an acknowledgement means
//!
//! [`Raft::propose`] returns `Ok` when the command is on the synced disks of a majority and applied here. An `Err` other
//! than [`ProposeError::Unknown`] means that the command was not appended and never will be. Everything in between is
//! `Unknown`, and is never reported as a failure.
#![forbid(unsafe_code)]

mod adaptive_clock;
mod check_quorum;
mod compact;
mod config;
mod encrypted_log;
mod entry_cache;
mod error;
mod grpc;
mod handle;
mod log;
mod membership;
mod memory_log;
mod offline;
mod panics;
mod peer;
mod runtime;
mod sled_log;
mod snapshot_file;
mod state_machine;
#[cfg(test)]
mod suite;
mod types;
mod view;

pub use config::RaftConfig;
pub use encrypted_log::EncryptedLog;
pub use error::{
    ApplyError, InitializeError, MembershipError, OpenLogError, ProposeError, ReadError, StartError, WaitError,
};
pub use grpc::{Dial, RaftService};
pub use handle::{Applied, Raft, RaftParts};
pub use log::{LogStore, MetaKey, SyncCallback};
pub use memory_log::MemoryLog;
pub use offline::{LogPosition, OfflineError, OfflineStorage};
pub use openraft_rt::AsyncRuntime;
pub use openraft_rt_tokio::TokioRuntime;
pub use peer::{PeerCall, PeerError, PeerTransport};
pub use sled_log::SledLog;
pub use snapshot_file::old_snapshots;
pub use state_machine::{SnapshotFn, StateMachine};
pub use types::Member;
pub use view::{Follower, RaftView, Role};

/// Largest command, in bytes. Larger than any transaction (1.5 MiB, SwarmKit's `MaxTransactionBytes`), and small enough for
/// an append with its bookkeeping to fit one gRPC message.
pub const COMMAND_BYTES_MAX: usize = 1600 * 1024;
/// Largest gRPC message between managers, in bytes (SwarmKit's `GRPCMaxMsgSize`).
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
