//! The store interface that other components use. On a manager it is backed by Raft, and in tests by a bare [`Store`].

use crate::{Changes, Conflict, Snapshot, Store, Transaction, TransactionTooLarge};
use async_trait::async_trait;
use std::sync::Mutex;
use std::time::Duration;

/// Reads snapshots and proposes transactions.
#[async_trait]
pub trait StoreClient: Send + Sync + 'static {
    /// Returns the state that this manager has applied, which may be stale.
    fn local(&self) -> Snapshot;
    /// Performs a linearizable read on any manager: the result includes every write acknowledged before the call.
    async fn current(&self) -> Result<Snapshot, ReadError>;
    /// Proposes a transaction to the current leader and waits for the outcome. On success, returns the transaction's
    /// log index. The change is then already visible in [`StoreClient::local`].
    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError>;
    /// Subscribes to all future changes, as this manager applies them.
    fn changes(&self) -> Changes;

    /// See [`Store::checkpoint`].
    fn checkpoint(&self, _index: u64) -> Option<crate::Checkpoint> {
        None
    }
}

/// The reason why a proposal was not applied, or is not known to have been applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// A check failed; nothing was changed.
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// The transaction is too large for a log entry; nothing was changed.
    #[error(transparent)]
    TooLarge(#[from] TransactionTooLarge),
    /// No leader was elected in time; nothing was changed. The message is SwarmKit's.
    #[error(
        "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online."
    )]
    NoLeader {
        /// How long the proposal waited.
        waited: Duration,
    },
    /// The leader was lost or did not respond in time. The proposal may have been applied, or may still be applied
    /// later.
    #[error(
        "the outcome of the change is unknown: {reason}; it may have been applied or may still be applied, so check before you retry"
    )]
    Unknown {
        /// The cause of the failure.
        reason: String,
    },
    /// This node is not, or is no longer, a manager; nothing was changed.
    #[error("this node is not a manager")]
    NotManager,
    /// This manager prepared the transaction in its role as leader, but its Raft term has since ended. Nothing was
    /// changed. The new leader decides whether the change is still needed.
    #[error("this manager lost leadership (Raft term {term}) before it could commit the change; nothing was changed")]
    Deposed {
        /// The term in which this manager prepared the transaction.
        term: u64,
    },
}

/// A linearizable read that could not be served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader was elected in time. The message is SwarmKit's.
    #[error(
        "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online."
    )]
    NoLeader {
        /// How long the read waited.
        waited: Duration,
    },
    /// This node is not, or is no longer, a manager.
    #[error("this node is not a manager")]
    NotManager,
}

/// A store without Raft, for tests of the layers above it. Every proposal becomes the next log entry.
#[derive(Debug, Default)]
pub struct LocalStore {
    store: Store,
    proposing: Mutex<()>,
}

// === impl LocalStore ===

#[async_trait]
impl StoreClient for LocalStore {
    fn local(&self) -> Snapshot {
        self.store.snapshot()
    }

    async fn current(&self) -> Result<Snapshot, ReadError> {
        Ok(self.store.snapshot())
    }

    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        // Round-trip through the encoding, as a real log does, so that tests notice data that does not survive it.
        let transaction = Transaction::decode(&transaction.encode()?).expect("an encoded transaction decodes");
        let _guard = self.proposing.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let index = self.store.snapshot().index() + 1;
        self.store.apply(index, &transaction)?;
        Ok(index)
    }

    fn changes(&self) -> Changes {
        self.store.changes()
    }
}
