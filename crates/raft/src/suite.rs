//! Runs openraft's storage test suite on every store.

use crate::log::{LogAdapter, LogStore};
use crate::peer::PeerAddresses;
use crate::snapshot_file::SnapshotFiles;
use crate::state_machine::{SnapshotFn, StateMachine, StateMachineAdapter};
use crate::types::TypeConfig;
use crate::{ApplyError, EncryptedLog, MemoryLog, SledLog};
use bytes::Bytes;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft_rt_tokio::TokioRuntime;
use std::sync::Arc;
use tempfile::TempDir;

type C = TypeConfig<TokioRuntime>;

/// A state machine that ignores all input. The suite tests only the log and the adapter.
struct NoopMachine;

/// Opens a store and wraps it in openraft's storage.
struct Builder<F>(F, fn(Arc<dyn LogStore>) -> LogAdapter<TokioRuntime>);

impl StateMachine for NoopMachine {
    fn apply(&self, _: u64, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
    fn advance(&self, _: u64) {}
    fn snapshot(&self) -> SnapshotFn {
        Box::new(Vec::new)
    }
    fn restore(&self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

impl<F, Fut> StoreBuilder<C, LogAdapter<TokioRuntime>, StateMachineAdapter<TokioRuntime>, TempDir> for Builder<F>
where
    F: Fn(std::path::PathBuf) -> Fut + Send + Sync,
    Fut: Future<Output = Arc<dyn LogStore>> + Send,
{
    async fn build(
        &self,
    ) -> Result<(TempDir, LogAdapter<TokioRuntime>, StateMachineAdapter<TokioRuntime>), StorageError<C>> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let log = (self.0)(dir.path().join("raft")).await;
        let files = SnapshotFiles::new(Arc::new(seams::real::FileDisk), dir.path().join("snapshots"));
        Ok((dir, (self.1)(log), StateMachineAdapter::new(Arc::new(NoopMachine), files, PeerAddresses::default())))
    }
}

// Promise: raft-storage
#[tokio::test(flavor = "multi_thread")]
async fn sled_log_passes_the_suite() {
    let open = |dir: std::path::PathBuf| async move {
        Arc::new(SledLog::open(&dir).await.expect("a fresh log opens")) as Arc<dyn LogStore>
    };
    Suite::test_all(Builder(open, LogAdapter::uncached)).await.expect("openraft's storage suite");
}

// Promise: raft-storage
#[tokio::test(flavor = "multi_thread")]
async fn memory_log_passes_the_suite() {
    let open = |_| async { Arc::new(MemoryLog::new()) as Arc<dyn LogStore> };
    Suite::test_all(Builder(open, LogAdapter::new)).await.expect("openraft's storage suite");
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_log_passes_the_suite() {
    let open = |_| async {
        let keyring = seal::Keyring::ephemeral(Arc::new(seams::real::OsRand));
        let log = EncryptedLog::open(Arc::new(MemoryLog::new()), keyring, std::path::Path::new("memory")).await;
        Arc::new(log.expect("a fresh log opens")) as Arc<dyn LogStore>
    };
    Suite::test_all(Builder(open, LogAdapter::uncached)).await.expect("openraft's storage suite");
}
