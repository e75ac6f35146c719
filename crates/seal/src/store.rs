//! Stores and rotates the data keys, which encrypt a node's data on disk. The keys are kept in the key file.

use crate::key_file::{self, DataKey, KEYS_MAX, KeyFile, KeyFileError, LockedKeys};
use crate::{Key, KeyId, Keyring};
use bytes::Bytes;
use seams::{Disk, Rand};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// The cluster's unlock key and its generation, used to encrypt (lock) a key file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFileLock {
    /// The key's generation, which increases with every rotation.
    pub generation: u64,
    /// The key.
    pub key: Key,
}

/// The data keys of an unlocked node, and their file.
///
/// Every change is written before it takes effect, and a key is removed from the file only when nothing needs it. After
/// a crash at any point, the file therefore has every key that the data on disk needs.
pub struct KeyStore {
    file: KeyFileLocation,
    keyring: Arc<Keyring>,
    /// Held while the file is written.
    state: Mutex<State>,
    /// Counts key changes.
    changes: watch::Sender<u64>,
}

/// A key file that needs the unlock key.
pub struct LockedStore {
    file: KeyFileLocation,
    keys: LockedKeys,
}

/// The result of [`KeyStore::load`].
pub enum LoadedKeyStore {
    /// The keys are unencrypted and ready for use.
    Unlocked(Arc<KeyStore>),
    /// The keys need the unlock key.
    Locked(Arc<LockedStore>),
}

#[derive(Clone)]
struct KeyFileLocation {
    disk: Arc<dyn Disk>,
    rand: Arc<dyn Rand>,
    path: PathBuf,
}

#[derive(Clone)]
struct State {
    keys: Vec<DataKey>,
    lock: Option<KeyFileLock>,
    /// Whether a write failed or was canceled. If so, the file holds either this state or the one that was being
    /// written.
    in_doubt: bool,
}

/// The error for an incorrect unlock key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("wrong unlock key: this manager was locked with version {generation} of the swarm's unlock key")]
pub struct WrongKey {
    /// The generation of the correct key.
    pub generation: u64,
}

/// An error from reading, writing or changing the key file.
#[derive(Debug, thiserror::Error)]
pub enum KeyStoreError {
    /// An I/O error.
    #[error("cannot {verb} the key file {}: {source}", path.display())]
    Io {
        /// `read` or `write`.
        verb: &'static str,
        /// The path of the key file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The file is corrupt or was written by a newer release.
    #[error("the key file {} cannot be used: {reason}. {}", path.display(), reason.advice())]
    Unusable {
        /// The path of the key file.
        path: PathBuf,
        /// The parse error.
        reason: KeyFileError,
    },
    /// Too many keys are waiting to be retired.
    #[error("cannot rotate this node's data encryption key: the key file {} is full ({KEYS_MAX} keys) because the \
             daemon has not removed the old keys; check its log for earlier errors", .0.display())]
    TooMany(PathBuf),
}

// === impl KeyStore ===

impl KeyStore {
    /// Generates the first data key and writes the file. If `lock` is set, the file is never written unencrypted.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub async fn create(
        disk: Arc<dyn Disk>,
        rand: Arc<dyn Rand>,
        path: PathBuf,
        lock: Option<KeyFileLock>,
        now: Duration,
    ) -> Result<Arc<KeyStore>, KeyStoreError> {
        let file = KeyFileLocation { disk, rand, path };
        let first = DataKey { id: KeyId(1), created_unix_s: now.as_secs(), key: Key::generate(&*file.rand) };
        let state = State { keys: vec![first], lock, in_doubt: false };
        file.write(&state).await?;
        Ok(KeyStore::new(file, state))
    }

    /// Reads the key file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is corrupt, or has a newer format.
    pub async fn load(
        disk: Arc<dyn Disk>,
        rand: Arc<dyn Rand>,
        path: PathBuf,
    ) -> Result<Option<LoadedKeyStore>, KeyStoreError> {
        let file = KeyFileLocation { disk, rand, path };
        let read = file.disk.read(&file.path).await;
        let bytes = read.map_err(|source| KeyStoreError::Io { verb: "read", path: file.path.clone(), source })?;
        let Some(bytes) = bytes else { return Ok(None) };
        Ok(Some(match key_file::parse(&bytes).map_err(|reason| file.unusable(reason))? {
            KeyFile::Unlocked(keys) => {
                LoadedKeyStore::Unlocked(KeyStore::new(file, State { keys, lock: None, in_doubt: false }))
            }
            KeyFile::Locked(keys) => LoadedKeyStore::Locked(Arc::new(LockedStore { file, keys })),
        }))
    }

    fn new(file: KeyFileLocation, state: State) -> Arc<KeyStore> {
        let keyring = Keyring::from_keys(&state.keys, file.rand.clone());
        let (changes, _) = watch::channel(0);
        Arc::new(KeyStore { file, keyring, state: Mutex::new(state), changes })
    }

    /// Returns the keyring, which reflects all later key changes.
    pub fn keyring(&self) -> Arc<Keyring> {
        self.keyring.clone()
    }

    /// Returns the path of the key file.
    pub fn path(&self) -> &Path {
        &self.file.path
    }

    /// Subscribes to key changes, so that the caller can re-encrypt the disk with the newest key.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns true if a restart needs the unlock key.
    pub async fn is_locked(&self) -> bool {
        self.state.lock().await.lock.is_some()
    }

    /// Returns true if the file is known to be locked with exactly `lock`. If `lock` is `None`, returns true if the
    /// file is known to be unlocked.
    pub async fn is_locked_with(&self, lock: Option<&KeyFileLock>) -> bool {
        let state = self.state.lock().await;
        !state.in_doubt && state.lock.as_ref() == lock
    }

    /// Returns the creation time of the current data key, since the Unix epoch.
    pub async fn current_since(&self) -> Duration {
        let state = self.state.lock().await;
        Duration::from_secs(state.keys.last().map_or(0, |k| k.created_unix_s))
    }

    /// Locks the file with `lock`, or unlocks it if `lock` is `None`. Returns true if anything changed.
    ///
    /// Anyone who could read the file until now may know the current data key. Setting a new lock therefore also adds a
    /// new data key, in the same write. The new key encrypts from now on. Older keys only decrypt, until
    /// [`KeyStore::retire_older`] removes them.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The write may still have reached the disk, in which case the change takes
    /// effect after a restart.
    pub async fn relock(&self, lock: Option<KeyFileLock>, now: Duration) -> Result<bool, KeyStoreError> {
        let mut state = self.state.lock().await;
        if state.lock == lock && !state.in_doubt {
            return Ok(false);
        }
        let mut next = State { lock, ..state.clone() };
        // Locking must succeed even if the file already holds `KEYS_MAX` keys, so add no data key in that case. The
        // daemon removes the old keys separately, with `retire_older`.
        if next.lock.is_some() && next.keys.len() < KEYS_MAX {
            next.keys.push(next.new_key(&*self.file.rand, now));
        }
        self.commit(&mut state, next).await.map(|()| true)
    }

    /// Generates a new data key, which encrypts from now on. Older keys only decrypt, until [`KeyStore::retire_older`]
    /// removes them.
    ///
    /// # Errors
    /// Fails if the file cannot be written or already holds [`KEYS_MAX`] keys.
    pub async fn rotate(&self, now: Duration) -> Result<KeyId, KeyStoreError> {
        let mut state = self.state.lock().await;
        if state.keys.len() >= KEYS_MAX {
            return Err(KeyStoreError::TooMany(self.file.path.clone()));
        }
        let mut next = state.clone();
        next.keys.push(next.new_key(&*self.file.rand, now));
        self.commit(&mut state, next).await?;
        Ok(self.keyring.current())
    }

    /// Removes every data key older than `keep`. Any data that is still encrypted with such a key becomes permanently
    /// unreadable.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub async fn retire_older(&self, keep: KeyId) -> Result<(), KeyStoreError> {
        let mut state = self.state.lock().await;
        let mut next = state.clone();
        next.keys.retain(|k| k.id >= keep);
        if next.keys.is_empty() || (next.keys.len() == state.keys.len() && !state.in_doubt) {
            return Ok(());
        }
        self.commit(&mut state, next).await
    }

    /// Writes the file, then updates the keyring. In the reverse order, a crash could lose a key that is already in
    /// use.
    async fn commit(&self, state: &mut State, next: State) -> Result<(), KeyStoreError> {
        state.in_doubt = true;
        self.file.write(&next).await?;
        self.keyring.replace(&next.keys);
        *state = State { in_doubt: false, ..next };
        self.changes.send_modify(|n| *n += 1);
        Ok(())
    }
}

impl fmt::Debug for KeyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyStore")
            .field("path", &self.file.path)
            .field("keyring", &self.keyring)
            .finish_non_exhaustive()
    }
}

// === impl LockedStore ===

impl LockedStore {
    /// Returns the generation of the required unlock key.
    pub fn generation(&self) -> u64 {
        self.keys.generation
    }

    /// Decrypts the keys. The file stays locked.
    ///
    /// # Errors
    /// The inner error means that the key is wrong. The outer error means that the key is correct but the content is
    /// corrupt.
    pub fn unlock(&self, key: &Key) -> Result<Result<Arc<KeyStore>, WrongKey>, KeyStoreError> {
        let generation = self.keys.generation;
        match self.keys.unlock(key) {
            None => Ok(Err(WrongKey { generation })),
            Some(Err(reason)) => Err(self.file.unusable(reason)),
            Some(Ok(keys)) => {
                let lock = Some(KeyFileLock { generation, key: key.clone() });
                Ok(Ok(KeyStore::new(self.file.clone(), State { keys, lock, in_doubt: false })))
            }
        }
    }
}

impl fmt::Debug for LockedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockedStore").field("path", &self.file.path).field("generation", &self.generation()).finish()
    }
}

// === impl State ===

impl State {
    fn new_key(&self, rand: &dyn Rand, now: Duration) -> DataKey {
        let id = KeyId(self.keys.last().map_or(1, |k| k.id.0.saturating_add(1)));
        DataKey { id, created_unix_s: now.as_secs(), key: Key::generate(rand) }
    }
}

// === impl KeyFileLocation ===

impl KeyFileLocation {
    async fn write(&self, state: &State) -> Result<(), KeyStoreError> {
        let lock = state.lock.as_ref().map(|l| (l.generation, &l.key));
        let bytes = key_file::encode(&state.keys, lock, &*self.rand);
        let written = self.disk.write_atomic(&self.path, Bytes::copy_from_slice(&bytes), 0o600).await;
        written.map_err(|source| KeyStoreError::Io { verb: "write", path: self.path.clone(), source })
    }

    fn unusable(&self, reason: KeyFileError) -> KeyStoreError {
        KeyStoreError::Unusable { path: self.path.clone(), reason }
    }
}
