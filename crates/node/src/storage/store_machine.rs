//! Implements Raft's state machine on top of the store. Also encodes each transaction's outcome for the manager that
//! proposed it.

use crate::context::StoreBugs;
use bytes::Bytes;
use model::limits::OLD_SNAPSHOTS_MAX;
use raft::{ApplyError, SnapshotFn, StateMachine};
use seams::DedicatedRuntime;
use std::sync::Arc;
use store::{Conflict, Store, Transaction};

/// Applies transactions from the log to the store.
pub struct StoreMachine {
    store: Arc<Store>,
    injected_bugs: StoreBugs,
    threads: DedicatedRuntime,
}

// === impl StoreMachine ===

impl StoreMachine {
    /// Creates a state machine over `store`.
    pub fn new(store: Arc<Store>, injected_bugs: StoreBugs) -> StoreMachine {
        StoreMachine { store, injected_bugs, threads: DedicatedRuntime::default() }
    }

    /// Sets the runtime that creates snapshots.
    pub(crate) fn with_threads(self, threads: DedicatedRuntime) -> StoreMachine {
        StoreMachine { threads, ..self }
    }
}

impl StateMachine for StoreMachine {
    fn apply(&self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        let mut transaction = Transaction::decode(command).map_err(|e| ApplyError { index, reason: e.to_string() })?;
        if self.injected_bugs.drop_checks.is_on() {
            transaction.checks.clear();
        }
        Ok(encode_outcome(&self.store.apply(index, &transaction)))
    }

    fn advance(&self, index: u64) {
        self.store.advance(index);
    }

    fn snapshot(&self) -> SnapshotFn {
        let snapshot = self.store.snapshot();
        Box::new(move || Store::encode(&snapshot))
    }

    fn restore(&self, bytes: &[u8]) -> Result<(), String> {
        self.store.restore(bytes).map_err(|e| e.to_string())
    }

    fn has_forked_from(&self, bytes: &[u8]) -> bool {
        self.store.has_forked_from(bytes)
    }

    fn digest_at(&self, index: u64) -> Option<u64> {
        self.store.checkpoint(index).map(|checkpoint| checkpoint.digest)
    }

    fn old_snapshots_kept(&self) -> usize {
        let configured = self.store.snapshot().cluster().map_or(0, |c| c.spec.raft.keep_old_snapshots);
        // Cap the setting, so that a corrupt value cannot fill the disk with snapshots.
        usize::try_from(configured.min(OLD_SNAPSHOTS_MAX)).unwrap_or_default()
    }

    fn snapshot_threads(&self) -> DedicatedRuntime {
        self.threads.clone()
    }
}

fn encode_outcome(outcome: &Result<(), Conflict>) -> Bytes {
    match outcome {
        Ok(()) => Bytes::new(),
        Err(conflict) => encode_conflict(conflict),
    }
}

/// Encodes a conflict for another manager.
pub(crate) fn encode_conflict(conflict: &Conflict) -> Bytes {
    model::persisted::encode(conflict).expect("a conflict is plain data, which always encodes").into()
}

/// Decodes a [`StoreMachine`]'s response to a rejected transaction. Returns `None` if the bytes are invalid.
pub fn decode_conflict(bytes: &[u8]) -> Option<Conflict> {
    model::persisted::decode(bytes).ok()
}
