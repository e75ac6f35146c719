//! A log wrapper that encrypts entries and metadata records before they reach the disk. The underlying store works
//! unchanged and simply holds ciphertext.

use crate::error::{DamagedLog, OpenLogError, damaged};
use crate::log::{LogStore, MetaKey, SyncCallback};
use async_trait::async_trait;
use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use seal::{DecryptError, KeyId, Keyring, key_id_of};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// An encrypting [`LogStore`]. Each entry is authenticated with its index and each metadata record with its name, so
/// ciphertext that is moved to another position fails to decrypt.
pub struct EncryptedLog {
    inner: Arc<dyn LogStore>,
    keyring: Arc<Keyring>,
    /// For each encryption key, the index of the last entry that might use it.
    last_index_by_key: Mutex<BTreeMap<KeyId, u64>>,
    /// One write lock per record, so that re-encrypting an old value never overwrites a newer one.
    record_locks: [tokio::sync::Mutex<()>; MetaKey::ALL.len()],
}

/// The number of bytes per read when the log is verified.
const VERIFY_BYTES: usize = 1 << 20;

// === impl EncryptedLog ===

impl EncryptedLog {
    /// Opens the log and decrypts all of `inner` once, so that tampering is detected before the member votes. `dir` is
    /// used only in error messages.
    ///
    /// # Errors
    /// [`OpenLogError::Damaged`] if anything fails to decrypt.
    pub async fn open(
        inner: Arc<dyn LogStore>,
        keyring: Arc<Keyring>,
        dir: &Path,
    ) -> Result<EncryptedLog, OpenLogError> {
        let log =
            EncryptedLog { inner, keyring, last_index_by_key: Mutex::default(), record_locks: Default::default() };
        match log.verify().await {
            Ok(()) => Ok(log),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => {
                let reason = e.downcast::<DamagedLog>().map_or_else(|other| other.to_string(), |damage| damage.0);
                Err(OpenLogError::Damaged { dir: dir.to_owned(), reason })
            }
            Err(source) => Err(OpenLogError::Io { dir: dir.to_owned(), source }),
        }
    }

    async fn verify(&self) -> io::Result<()> {
        for key in MetaKey::ALL {
            self.read_record(key).await?;
        }
        let Some((first, last)) = self.inner.bounds().await? else { return Ok(()) };
        let mut next = first;
        while next <= last {
            let rows = self.inner.read(next..last.saturating_add(1), VERIFY_BYTES).await?;
            if rows.is_empty() {
                return Err(damaged(format_args!("log entry {next} is missing")));
            }
            for row in rows {
                if let Some(key) = key_id_of(&row) {
                    self.last_index_by_key.lock().insert(key, next);
                }
                self.decrypt_entry(next, row)?;
                next += 1;
            }
        }
        Ok(())
    }

    fn decrypt_entry(&self, index: u64, row: Bytes) -> io::Result<Bytes> {
        self.keyring.open(&entry_context(index), row).map_err(|e| damaged(format_args!("log entry {index}: {e}")))
    }

    /// Reads and decrypts a record. The plaintext of the `Purged` record starts with the last purged index (8 bytes).
    async fn read_record(&self, key: MetaKey) -> io::Result<Option<(KeyId, Bytes)>> {
        let Some(row) = self.inner.read_meta(key).await? else { return Ok(None) };
        let to_error = |e: DecryptError| damaged(format_args!("the record {key:?}: {e}"));
        let id = key_id_of(&row)
            .ok_or_else(|| damaged(format_args!("its metadata record {key:?} should be encrypted but is not")))?;
        self.keyring.open(record_context(key), row).map(|plain| Some((id, plain))).map_err(to_error)
    }

    fn encrypt_record(&self, key: MetaKey, plain: &[u8]) -> Bytes {
        self.keyring.seal(record_context(key), plain).1
    }

    fn encrypt_purged(&self, up_to: u64, purged: &[u8]) -> Bytes {
        self.encrypt_record(MetaKey::Purged, &[up_to.to_be_bytes().as_slice(), purged].concat())
    }

    /// Returns the index of the last entry that is encrypted with an old key, if any. Once the log is purged through
    /// that index, all remaining entries use the current key.
    pub fn last_entry_with_old_key(&self) -> Option<u64> {
        let last_index_by_key = self.last_index_by_key.lock();
        let current = self.keyring.current();
        last_index_by_key.range(..current).map(|(_, index)| *index).max()
    }

    /// Durably re-encrypts the records that use a key older than the current one.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn reencrypt_records(&self) -> io::Result<()> {
        for key in MetaKey::ALL {
            let _guard = self.record_locks[key as usize].lock().await;
            let Some((id, mut plain)) = self.read_record(key).await? else { continue };
            // Always rewrite the `Committed` record. It is written lazily, so the copy in memory may use the new key
            // while the copy on disk still uses the old key.
            if id == self.keyring.current() && key != MetaKey::Committed {
                continue;
            }
            match key {
                MetaKey::Purged => {
                    let up_to = plain.try_get_u64().map_err(io::Error::other)?;
                    self.inner.purge(up_to, self.encrypt_purged(up_to, &plain)).await?;
                }
                MetaKey::Vote | MetaKey::Committed | MetaKey::Floors => {
                    self.inner.write_meta(key, self.encrypt_record(key, &plain)).await?
                }
            }
        }
        Ok(())
    }
}

fn entry_context(index: u64) -> [u8; 18] {
    let mut context = *b"raft entry\0\0\0\0\0\0\0\0";
    context[10..].copy_from_slice(&index.to_be_bytes());
    context
}

fn record_context(key: MetaKey) -> &'static [u8] {
    match key {
        MetaKey::Vote => b"raft vote",
        MetaKey::Committed => b"raft committed",
        MetaKey::Purged => b"raft purged",
        MetaKey::Floors => b"raft floors",
    }
}

#[async_trait]
impl LogStore for EncryptedLog {
    fn disk_full(&self) -> crate::DiskFull {
        self.inner.disk_full()
    }

    async fn close(&self) {
        self.inner.close().await;
    }

    async fn bounds(&self) -> io::Result<Option<(u64, u64)>> {
        self.inner.bounds().await
    }

    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Bytes>> {
        let first = range.start;
        let rows = self.inner.read(range, bytes_max).await?;
        rows.into_iter().zip(first..).map(|(row, index)| self.decrypt_entry(index, row)).collect()
    }

    async fn append(&self, first: u64, entries: Vec<Bytes>, synced: SyncCallback) -> io::Result<()> {
        let rows = {
            // Record each entry's key before the entry can reach the disk, so that a key rotation knows that the key is
            // still in use.
            let mut last_index_by_key = self.last_index_by_key.lock();
            let seal = |(entry, index): (&Bytes, u64)| {
                let (key, row) = self.keyring.seal(&entry_context(index), entry);
                last_index_by_key.insert(key, index);
                row
            };
            entries.iter().zip(first..).map(seal).collect()
        };
        self.inner.append(first, rows, synced).await
    }

    async fn truncate(&self, from: u64) -> io::Result<()> {
        self.inner.truncate(from).await?;
        let mut last_index_by_key = self.last_index_by_key.lock();
        match from.checked_sub(1) {
            Some(last) => last_index_by_key.values_mut().for_each(|index| *index = last.min(*index)),
            None => last_index_by_key.clear(),
        }
        Ok(())
    }

    async fn purge(&self, up_to: u64, purged: Bytes) -> io::Result<()> {
        let _guard = self.record_locks[MetaKey::Purged as usize].lock().await;
        self.inner.purge(up_to, self.encrypt_purged(up_to, &purged)).await?;
        self.last_index_by_key.lock().retain(|_, index| *index > up_to);
        Ok(())
    }

    async fn read_meta(&self, key: MetaKey) -> io::Result<Option<Bytes>> {
        let Some((_, mut plain)) = self.read_record(key).await? else { return Ok(None) };
        if key == MetaKey::Purged {
            plain.try_get_u64().map_err(io::Error::other)?;
        }
        Ok(Some(plain))
    }

    async fn write_meta(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        let _guard = self.record_locks[key as usize].lock().await;
        self.inner.write_meta(key, self.encrypt_record(key, &value)).await
    }

    async fn write_meta_lazily(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        let _guard = self.record_locks[key as usize].lock().await;
        self.inner.write_meta_lazily(key, self.encrypt_record(key, &value)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryLog, SledLog};
    use seal::KeyStore;
    use seams::real::{FileDisk, OsRand};
    use std::time::Duration;

    async fn append(log: &EncryptedLog, first: u64, entries: &[&'static [u8]]) {
        let (done, synced) = tokio::sync::oneshot::channel();
        let entries = entries.iter().map(|e| Bytes::from_static(e)).collect();
        log.append(first, entries, Box::new(move |r| drop(done.send(r)))).await.unwrap();
        synced.await.unwrap().unwrap();
    }

    async fn all(log: &EncryptedLog) -> Vec<Bytes> {
        let Some((first, last)) = log.bounds().await.unwrap() else { return Vec::new() };
        log.read(first..last + 1, usize::MAX).await.unwrap()
    }

    async fn keys(dir: &Path) -> Arc<KeyStore> {
        KeyStore::create(Arc::new(FileDisk), Arc::new(OsRand), dir.join("keys"), None, Duration::ZERO).await.unwrap()
    }

    async fn open(inner: &MemoryLog, keys: &KeyStore) -> Result<EncryptedLog, OpenLogError> {
        EncryptedLog::open(Arc::new(inner.clone()), keys.keyring(), Path::new("here")).await
    }

    #[tokio::test]
    async fn data_survives_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let keys = keys(dir.path()).await;
        let reopen = async || {
            let inner = Arc::new(SledLog::open(&dir.path().join("raft")).await.unwrap());
            EncryptedLog::open(inner, keys.keyring(), dir.path()).await.unwrap()
        };
        {
            let log = reopen().await;
            append(&log, 1, &[b"one", b"", b"three"]).await;
            log.write_meta(MetaKey::Vote, Bytes::from("vote")).await.unwrap();
            log.write_meta_lazily(MetaKey::Committed, Bytes::from("2")).await.unwrap();
            log.purge(1, Bytes::from("purged")).await.unwrap();
        }
        let log = reopen().await;
        assert_eq!(all(&log).await, [Bytes::new(), Bytes::from("three")]);
        for (key, value) in [(MetaKey::Vote, "vote"), (MetaKey::Committed, "2"), (MetaKey::Purged, "purged")] {
            assert_eq!(log.read_meta(key).await.unwrap().unwrap(), value, "{key:?}");
        }
    }

    // Promise: rest-sealed
    #[tokio::test]
    async fn attack_25_store_holds_no_plaintext() {
        let dir = tempfile::tempdir().unwrap();
        let inner = MemoryLog::new();
        let log = open(&inner, &*keys(dir.path()).await).await.unwrap();
        append(&log, 1, &[b"a known marker"]).await;
        log.write_meta(MetaKey::Vote, Bytes::from("a known marker")).await.unwrap();
        log.purge(0, Bytes::from("a known marker")).await.unwrap();
        let mut stored = inner.read(1..2, usize::MAX).await.unwrap();
        for key in [MetaKey::Vote, MetaKey::Purged] {
            stored.push(inner.read_meta(key).await.unwrap().unwrap());
        }
        assert_eq!(stored.len(), 3);
        for bytes in stored {
            assert!(!bytes.windows(8).any(|w| w == b"a known "), "{bytes:?}");
        }
    }

    // Promise: rest-moved
    #[tokio::test]
    async fn attack_25_moved_data_fails_to_decrypt() {
        let dir = tempfile::tempdir().unwrap();
        let keys = keys(dir.path()).await;
        let inner = MemoryLog::new();
        let log = open(&inner, &keys).await.unwrap();
        append(&log, 1, &[b"one", b"two"]).await;
        let rows = inner.read(1..3, usize::MAX).await.unwrap();

        let swapped = MemoryLog::new();
        swapped.append(1, vec![rows[1].clone(), rows[0].clone()], Box::new(|_| ())).await.unwrap();
        let message = open(&swapped, &keys).await.err().unwrap().to_string();
        assert!(message.contains("log entry 1: it failed authentication"), "{message}");

        log.write_meta(MetaKey::Vote, Bytes::from("vote")).await.unwrap();
        let vote = inner.read_meta(MetaKey::Vote).await.unwrap().unwrap();
        inner.write_meta(MetaKey::Committed, vote).await.unwrap();
        let message = open(&inner, &keys).await.err().unwrap().to_string();
        assert!(
            message.contains("is damaged or unusable: the record Committed: it failed authentication"),
            "{message}"
        );

        let unencrypted = MemoryLog::new();
        unencrypted.append(1, vec![Bytes::from(vec![0x82; 100])], Box::new(|_| ())).await.unwrap();
        let message = open(&unencrypted, &keys).await.err().unwrap().to_string();
        assert!(message.contains("unsupported encryption format"), "{message}");
    }

    /// Copies the files in their current state, as they would be after `kill -9`.
    #[allow(clippy::disallowed_methods)] // accesses the files directly
    fn copy(from: &Path, to: &Path) {
        std::fs::create_dir_all(to).unwrap();
        for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
            let to = to.join(entry.file_name());
            match entry.path().is_dir() {
                true => copy(&entry.path(), &to),
                false => _ = std::fs::copy(entry.path(), to).unwrap(),
            }
        }
    }

    // Promise: rest-data-keys
    #[tokio::test]
    async fn lazily_written_record_is_reencrypted_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let keys = keys(dir.path()).await;
        let (raft, found) = (dir.path().join("raft"), dir.path().join("found"));
        let log =
            EncryptedLog::open(Arc::new(SledLog::open(&raft).await.unwrap()), keys.keyring(), &raft).await.unwrap();
        append(&log, 1, &[b"one"]).await;
        log.write_meta(MetaKey::Vote, Bytes::from("vote")).await.unwrap();
        log.write_meta(MetaKey::Committed, Bytes::from("1")).await.unwrap();

        let new = keys.rotate(Duration::from_secs(5)).await.unwrap();
        log.write_meta(MetaKey::Vote, Bytes::from("vote")).await.unwrap();
        log.purge(1, Bytes::from("one")).await.unwrap();
        log.write_meta_lazily(MetaKey::Committed, Bytes::from("1")).await.unwrap();
        log.reencrypt_records().await.unwrap();
        assert_eq!(log.last_entry_with_old_key(), None);
        keys.retire_older(new).await.unwrap();
        copy(&raft, &found);
        let inner = Arc::new(SledLog::open(&found).await.unwrap());
        let log = EncryptedLog::open(inner, keys.keyring(), &found).await.unwrap();
        assert_eq!(log.read_meta(MetaKey::Committed).await.unwrap().unwrap(), "1");
    }

    // Promise: rest-data-keys
    #[tokio::test]
    async fn old_key_is_needed_until_its_entries_are_purged() {
        let dir = tempfile::tempdir().unwrap();
        let keys = keys(dir.path()).await;
        let inner = MemoryLog::new();
        let log = open(&inner, &keys).await.unwrap();
        append(&log, 1, &[b"1", b"2", b"3", b"4"]).await;
        log.write_meta(MetaKey::Vote, Bytes::from("vote")).await.unwrap();
        log.purge(1, Bytes::from("one")).await.unwrap();
        assert_eq!(log.last_entry_with_old_key(), None);

        let new = keys.rotate(Duration::from_secs(5)).await.unwrap();
        assert_eq!(log.last_entry_with_old_key(), Some(4));
        append(&log, 5, &[b"5"]).await;
        assert_eq!(log.last_entry_with_old_key(), Some(4), "the new entry has the new key");
        log.truncate(4).await.unwrap();
        assert_eq!(log.last_entry_with_old_key(), Some(3));
        append(&log, 4, &[b"four"]).await;
        // The result is the same after a restart.
        let log = open(&inner, &keys).await.unwrap();
        assert_eq!(log.last_entry_with_old_key(), Some(3));

        log.reencrypt_records().await.unwrap();
        log.purge(3, Bytes::from("three")).await.unwrap();
        assert_eq!(log.last_entry_with_old_key(), None);
        keys.retire_older(new).await.unwrap();
        let log = open(&inner, &keys).await.unwrap();
        assert_eq!(all(&log).await, [Bytes::from("four")]);
        assert_eq!(log.read_meta(MetaKey::Vote).await.unwrap().unwrap(), "vote");
        assert_eq!(log.read_meta(MetaKey::Purged).await.unwrap().unwrap(), "three");
    }
}
