//! The node's data keys, and transparent encryption at rest. Data keys encrypt the files in the data directory and are
//! stored in the key file. With autolock, the key file is locked: it is encrypted with the swarm's unlock key.

use crate::context::NodeContext;
use crate::context::RaftLogOpener;
use crate::storage::state::Layout;
use async_trait::async_trait;
use parking_lot::Mutex;
use raft::{EncryptedLog, LogStore, OpenLogError, Raft};
use seal::{EncryptedDisk, Key, KeyFileLock, KeyStore, KeyStoreError, Keyring, LoadedKeyStore, LockedStore};
use seams::{Disk, Env, Tasks};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The files that stay unencrypted. Certificates are public anyway, and a locked node must know its own identity. The
/// key file is also exempt, because it has its own format.
const PLAINTEXT_FILES: &[&str] = &[ca::ROOT_CERT_FILE, ca::NODE_CERT_FILE];
/// The timeout for the snapshot and purge that complete a data key rotation.
const COMPACT_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which the log is asked whether it has purged the entries with an old key.
const PURGE_INTERVAL: Duration = Duration::from_millis(50);

/// The data keys of an unlocked node. Clones share the keys.
#[derive(Clone)]
pub struct DiskKeys {
    store: Arc<KeyStore>,
    disk: Arc<EncryptedDisk>,
    plain_disk: Arc<dyn Disk>,
    logs: Arc<EncryptedLogs>,
    layout: Layout,
}

/// The result of [`DiskKeys::find`].
pub enum FoundKeys {
    /// There is no key file.
    None,
    /// The key file needs the unlock key.
    Locked(Arc<LockedStore>),
    /// The keys are usable.
    Open(DiskKeys),
}

/// An error that postpones the end of a data key rotation. Nothing is lost, because the older keys are kept.
#[derive(Debug, thiserror::Error)]
pub enum RetireError {
    /// A file could not be re-encrypted.
    #[error("failed to re-encrypt a file with the new data encryption key: {0}")]
    Disk(#[from] std::io::Error),
    /// The log still has entries encrypted with an older key.
    #[error("the Raft log still has entries encrypted with an old key: {0}")]
    Log(#[from] raft::WaitError),
    /// The manager that owns the log is not running.
    #[error("this manager has not started yet, or is stopping")]
    NoManager,
    /// A worker has an open Raft log, so it is being promoted or demoted.
    #[error("this node is being promoted or demoted")]
    RoleChanging,
    /// The node is stopping.
    #[error("the node is stopping, so the retry waits until its next start")]
    Stopped,
    /// The key file could not be updated.
    #[error(transparent)]
    Keys(#[from] KeyStoreError),
}

/// Opens encrypted Raft logs and remembers the open one.
struct EncryptedLogs {
    inner: Arc<dyn RaftLogOpener>,
    keyring: Arc<Keyring>,
    /// Weak, because the log's file must be released when the manager stops.
    open: Mutex<Weak<EncryptedLog>>,
}

// === impl DiskKeys ===

impl DiskKeys {
    /// Creates the first data key and writes the key file. If `unlock_key` is given, the file is locked from its first
    /// write. `context` must provide the raw disk, without encryption.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub async fn create(
        layout: &Layout,
        context: &NodeContext,
        unlock_key: Option<&model::UnlockKey>,
    ) -> Result<DiskKeys, KeyStoreError> {
        let Env { disk, rand, clock, .. } = context.env.clone();
        let store = KeyStore::create(disk, rand, layout.key_file(), unlock_key.map(to_lock), clock.unix_now()).await?;
        Ok(DiskKeys::from_store(store, layout, context))
    }

    /// Reads the key file. `context` must provide the raw disk, without encryption.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid.
    pub async fn find(layout: &Layout, context: &NodeContext) -> Result<FoundKeys, KeyStoreError> {
        let Env { disk, rand, .. } = context.env.clone();
        Ok(match KeyStore::load(disk, rand, layout.key_file()).await? {
            None => FoundKeys::None,
            Some(LoadedKeyStore::Locked(locked)) => FoundKeys::Locked(locked),
            Some(LoadedKeyStore::Unlocked(store)) => FoundKeys::Open(DiskKeys::from_store(store, layout, context)),
        })
    }

    /// Creates the keys from a key store and the unencrypted context.
    pub fn from_store(store: Arc<KeyStore>, layout: &Layout, context: &NodeContext) -> DiskKeys {
        let keyring = store.keyring();
        let disk = EncryptedDisk::new(context.env.disk.clone(), layout.root(), PLAINTEXT_FILES, keyring.clone());
        let logs = EncryptedLogs { inner: context.raft_logs.clone(), keyring, open: Mutex::default() };
        let plain_disk = context.env.disk.clone();
        DiskKeys { store, disk: Arc::new(disk), plain_disk, logs: Arc::new(logs), layout: layout.clone() }
    }

    /// Returns the disk without encryption. Pushed images are stored unencrypted, as they are in every engine.
    pub(crate) fn plain_disk(&self) -> Arc<dyn Disk> {
        self.plain_disk.clone()
    }

    /// Returns a context whose disk and Raft logs are encrypted.
    pub fn encrypted_context(&self, unencrypted: &NodeContext) -> NodeContext {
        if cfg!(feature = "unsealed") {
            tracing::error!("this build is for benchmarks only: it writes unencrypted data to disk");
            return unencrypted.clone();
        }
        NodeContext {
            env: Env { disk: self.disk.clone(), ..unencrypted.env.clone() },
            raft_logs: self.logs.clone(),
            ..unencrypted.clone()
        }
    }

    /// Returns the key store.
    pub fn store(&self) -> &Arc<KeyStore> {
        &self.store
    }

    /// Returns whether the key file is locked with `unlock_key`. For `None`, returns whether it is unlocked.
    pub(crate) async fn matches_lock(&self, unlock_key: Option<&model::UnlockKey>) -> bool {
        self.store.is_locked_with(unlock_key.map(to_lock).as_ref()).await
    }

    /// Locks the key file with `unlock_key`, or unlocks the file for `None`. Returns true if the file changed.
    pub(crate) async fn set_lock(
        &self,
        unlock_key: Option<&model::UnlockKey>,
        now: Duration,
    ) -> Result<bool, KeyStoreError> {
        // Files that were set aside include a key file, which the new unlock key would not protect.
        if unlock_key.is_some()
            && !self.matches_lock(unlock_key).await
            && let Err(error) = self.plain_disk.remove_dir(&self.layout.set_aside()).await
        {
            tracing::warn!(%error, "failed to delete {}, which autolock does not protect", self.layout.set_aside().display());
        }
        self.store.relock(unlock_key.map(to_lock), now).await
    }

    /// Unlocks the key file after a demotion. An unlocked file stores the data keys in plaintext. It must never contain
    /// the keys that encrypted the Raft log, because the deleted log may still be recoverable from the disk. This
    /// function therefore first switches to a new data key and deletes the older keys.
    pub(crate) async fn unlock_worker(&self, now: Duration, tasks: &Tasks) -> Result<(), RetireError> {
        // The key file holds a limited number of keys, and each retry of this function may add one. Retire the older
        // keys first, so that there is always room for the new key.
        self.retire_older(false, None, tasks).await?;
        self.store.rotate(now).await?;
        self.retire_older(false, None, tasks).await?;
        Ok(self.store.relock(None, now).await.map(drop)?)
    }

    /// Re-encrypts everything on disk with the current data key, and deletes the older keys. A manager must pass
    /// `raft`, because old log entries are not re-encrypted: Raft takes a snapshot and purges them. That is the only
    /// slow step, and it is canceled when `tasks` stops.
    pub(crate) async fn retire_older(
        &self,
        is_manager: bool,
        raft: Option<&Raft>,
        tasks: &Tasks,
    ) -> Result<(), RetireError> {
        let keyring = self.store.keyring();
        if !keyring.has_older() {
            return Ok(());
        }
        // Anything written from now on uses this key or a newer one.
        let keep = keyring.current();
        // The Raft log is skipped because it is compacted below instead. A worker skips the whole Raft directory: if
        // the directory exists, the node was demoted and is about to remove it.
        let skip = if is_manager { self.layout.raft_log() } else { self.layout.raft() };
        let mut expendable = raft::old_snapshots(self.disk.clone(), self.layout.snapshots()).await?;
        expendable.push(agent::saved_logs_directory(&self.layout.agent_state()));
        let files = self.disk.reencrypt(&[skip, self.layout.images(), self.layout.set_aside()], &expendable).await?;
        if is_manager {
            let log = self.logs.open.lock().upgrade().ok_or(RetireError::NoManager)?;
            let raft = raft.ok_or(RetireError::NoManager)?;
            log.reencrypt_records().await?;
            while let Some(through) = log.last_entry_with_old_key() {
                tokio::select! {
                    biased;
                    () = tasks.stopped() => return Err(RetireError::Stopped),
                    compacted = raft.compact_through(through, COMPACT_TIMEOUT) => compacted?,
                }
                // Raft reports a purge before the log has carried it out, so another call would return without waiting.
                if log.last_entry_with_old_key().is_some() {
                    tokio::time::sleep(PURGE_INTERVAL).await;
                }
            }
        } else if self.logs.open.lock().strong_count() > 0 {
            // Keep the older keys, because the open log may have entries that are encrypted with them. A log that is
            // opened after this check has no such entries.
            return Err(RetireError::RoleChanging);
        }
        self.store.retire_older(keep).await?;
        tracing::info!(key = %keep, files, "re-encrypted this node's swarm data with its new data encryption key");
        Ok(())
    }
}

fn to_lock(unlock_key: &model::UnlockKey) -> KeyFileLock {
    KeyFileLock { generation: unlock_key.generation, key: Key::from_bytes(unlock_key.key) }
}

// === impl EncryptedLogs ===

#[async_trait]
impl RaftLogOpener for EncryptedLogs {
    async fn open(&self, dir: &Path) -> Result<Arc<dyn LogStore>, OpenLogError> {
        let inner = self.inner.open(dir).await?;
        let log = Arc::new(EncryptedLog::open(inner, self.keyring.clone(), dir).await?);
        *self.open.lock() = Arc::downgrade(&log);
        Ok(log)
    }

    async fn inspect(&self, dir: &Path) -> Result<Arc<dyn LogStore>, OpenLogError> {
        Ok(Arc::new(EncryptedLog::open(self.inner.inspect(dir).await?, self.keyring.clone(), dir).await?))
    }

    fn is_deleted(&self, dir: &Path) -> bool {
        self.inner.is_deleted(dir)
    }

    async fn move_dir(&self, from: &Path, to: &Path) -> std::io::Result<()> {
        self.inner.move_dir(from, to).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn ids(key_file: &[u8]) -> Vec<u64> {
        let json: serde_json::Value = serde_json::from_slice(key_file).unwrap();
        let keys = json["Keys"].as_array().map(|keys| keys.iter().filter_map(|k| k["Id"].as_u64()).collect());
        keys.unwrap_or_default()
    }

    // Promise: rest-old-keys
    #[tokio::test]
    async fn corrupt_saved_log_does_not_block_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, context) = (Layout::new(dir.path()), testing::test_context());
        let keys = DiskKeys::create(&layout, &context, None).await.unwrap();
        let path = agent::saved_logs_directory(&layout.agent_state()).join("task.zst");
        keys.disk.write_atomic(&path, "lines".into(), 0o600).await.unwrap();
        let mut file = keys.plain_disk.read(&path).await.unwrap().unwrap().to_vec();
        *file.last_mut().unwrap() ^= 1;
        keys.plain_disk.write_atomic(&path, file.into(), 0o600).await.unwrap();
        keys.store.rotate(Duration::ZERO).await.unwrap();
        keys.retire_older(false, None, &Tasks::new()).await.unwrap();
        assert!(!keys.store.keyring().has_older());
    }

    // Promise: rest-demoted
    #[tokio::test]
    async fn attack_25_demotion_never_exposes_the_log_key() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, context, tasks) = (Layout::new(dir.path()), testing::test_context(), Tasks::new());
        let unlock_key = model::UnlockKey { generation: 1, key: [5; 32] };
        let keys = DiskKeys::create(&layout, &context, Some(&unlock_key)).await.unwrap();
        let encrypted = keys.encrypted_context(&context);
        let (disk, agent) = (encrypted.env.disk.clone(), layout.agent().join("assignments"));
        disk.write_atomic(&agent, "mine".into(), 0o600).await.unwrap();
        let log = encrypted.raft_logs.open(&layout.raft()).await.unwrap();
        assert!(
            matches!(keys.unlock_worker(Duration::ZERO, &tasks).await, Err(RetireError::RoleChanging)),
            "the log is still open"
        );
        assert!(keys.store().is_locked().await);
        drop(log);

        keys.unlock_worker(Duration::ZERO, &tasks).await.unwrap();
        assert!(keys.matches_lock(None).await);
        let file = context.env.disk.read(&layout.key_file()).await.unwrap().unwrap();
        let ids = ids(&file);
        assert!(
            ids.len() == 1 && ids[0] > 1,
            "the first key, which encrypted the log, is stored in plaintext: {ids:?}"
        );
        let Ok(FoundKeys::Open(keys)) = DiskKeys::find(&layout, &context).await else { panic!("not unlocked") };
        let read = keys.encrypted_context(&context).env.disk.read(&agent).await.unwrap();
        assert_eq!(read.as_deref(), Some(&b"mine"[..]));
    }
}
