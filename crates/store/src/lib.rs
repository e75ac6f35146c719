//! The Raft state machine: a small versioned object store, driven by transactions from the Raft log.
//!
//! **Owns** [`Transaction`]s (checks and changes), their deterministic application, immutable [`Snapshot`]s with
//! indexes, the change stream, and the persisted form of all of these.
//!
//! **Must never** know the semantics of a service. Other components make the decisions: they read a snapshot and
//! propose a transaction. If one of its checks fails, the store returns a [`Conflict`] and changes nothing. Every
//! release must apply the same log entry in the same way, or managers of different releases would diverge.

#![forbid(unsafe_code)]

mod audit;
mod changes;
mod checkpoints;
mod client;
mod draft;
mod object;
mod size;
mod snapshot;
mod store;
mod table;
mod transaction;
mod upgrade;

pub use changes::{Changes, Commit, Delta, Event};
pub use checkpoints::Checkpoint;
pub use client::{LocalStore, ProposeError, ReadError, StoreClient};
pub use draft::Draft;
pub use object::{Kind, Object, ObjectId};
pub use size::{bytes_of, bytes_of_task};
pub use snapshot::Snapshot;
pub use store::{RestoreError, Store};
pub use transaction::{Change, Check, Conflict, DecodeError, Transaction, TransactionTooLarge};
