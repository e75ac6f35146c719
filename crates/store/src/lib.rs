//! The Raft state machine: a small versioned object store, driven by transactions from the Raft log.
//!
//! **Owns** [`Transaction`]s (checks and changes), their deterministic application, immutable [`Snapshot`]s with
//! indexes, the change stream, and the persisted form of all of these.
//!
//! **Must never** know the semantics of a service. Applying a transaction makes no decisions: other components read a
//! snapshot and propose a transaction, and a failed check is a [`Conflict`] with no effect. The result of applying
//! given bytes must never change between releases, or managers of different releases would diverge.

#![forbid(unsafe_code)]

mod changes;
mod client;
mod object;
mod size;
mod snapshot;
mod store;
mod table;
mod transaction;

pub use changes::{Changes, Commit, Delta, Event};
pub use client::{LocalStore, ProposeError, ReadError, StoreClient};
pub use object::{Kind, Object, ObjectId};
pub use size::{bytes_of, bytes_of_task};
pub use snapshot::Snapshot;
pub use store::{RestoreError, Store};
pub use transaction::{Change, Check, Conflict, DecodeError, Transaction, TransactionTooLarge};
