//! Stores the chunks of pushed images on one manager's disk. Each chunk is a file that is named after its digest.
//!
//! A push stores its chunks before the swarm has a record of the image. To protect them from garbage collection in the
//! meantime, each chunk has a *lease*: a time before which it is not deleted.

use crate::error::ImageError;
use crate::manifest::{CHUNK_BYTES, digest_of};
use bytes::Bytes;
use model::Digest;
use seams::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, OnceCell};
use tokio::time::Instant;

/// The lease of the chunks that are found at startup, which may belong to a push that is still in progress.
const STARTUP_LEASE: Duration = Duration::from_secs(2 * 3600);
/// The disk space that is kept free, because a manager fails if it cannot write its Raft log.
const RESERVE_BYTES: u64 = 512 << 20;

/// The end of each stored chunk's lease.
type Leases = BTreeMap<Digest, Instant>;

/// A directory of chunks.
pub(crate) struct ChunkStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Locked while a file is written or deleted, so that the map never lists a chunk whose file is gone.
    leases: OnceCell<Mutex<Leases>>,
    /// When the chunks next need maintenance, because a lease ends or a chunk was lost.
    next_check: parking_lot::Mutex<Option<Instant>>,
}

// === impl ChunkStore ===

impl ChunkStore {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> ChunkStore {
        ChunkStore { disk, dir, leases: OnceCell::new(), next_check: parking_lot::Mutex::default() }
    }

    /// Requests maintenance no later than `time`.
    pub(crate) fn schedule_check(&self, time: Instant) {
        let mut next = self.next_check.lock();
        *next = Some(next.map_or(time, |next| next.min(time)));
    }

    /// Returns whether the scheduled maintenance check is due, and if so, clears it. [`ChunkStore::expired`] schedules
    /// the next check.
    pub(crate) fn take_due_check(&self) -> bool {
        self.next_check.lock().take_if(|time| *time <= Instant::now()).is_some()
    }

    /// Verifies a chunk and stores it durably.
    pub(crate) async fn put(&self, digest: &Digest, data: Bytes, lease: Duration) -> Result<(), ImageError> {
        if data.len() > CHUNK_BYTES {
            return Err(ImageError::Invalid(format!("chunk {digest} is larger than {} MiB", CHUNK_BYTES >> 20)));
        }
        if digest_of(&data) != *digest {
            return Err(ImageError::Invalid(format!("the data of chunk {digest} does not match its digest")));
        }
        let mut leases = self.leases().await?;
        self.check_space(1).await?;
        self.disk.write_atomic(&self.dir.join(digest.hex()), data, 0o600).await.map_err(|e| self.failed("write", e))?;
        // Never shorten an existing lease. Background replication stores chunks without a lease, and a concurrent push
        // may have stored the same chunk with a lease.
        let end = Instant::now() + lease;
        leases.entry(digest.clone()).and_modify(|known| *known = end.max(*known)).or_insert(end);
        self.schedule_check(end);
        Ok(())
    }

    /// Fails unless `chunks` more chunks fit on the disk.
    pub(crate) async fn check_space(&self, chunks: usize) -> Result<(), ImageError> {
        if chunks == 0 {
            return Ok(());
        }
        self.disk.create_dir(&self.dir).await.map_err(|e| self.failed("write", e))?;
        let required = RESERVE_BYTES + chunks as u64 * CHUNK_BYTES as u64;
        let Some(free) = self.disk.free_bytes(&self.dir).await.filter(|free| *free < required) else { return Ok(()) };
        let (free, required) = (free >> 20, required >> 20);
        let reason = format!(
            "the disk is nearly full ({free} MiB free, {required} MiB required); free some space, for example with \
             `swarmlite image rm`"
        );
        Err(self.failed("write", reason))
    }

    /// Reads and verifies a chunk. A corrupt chunk is deleted, so that replication or the next push replaces it.
    pub(crate) async fn get(&self, digest: &Digest) -> Result<Bytes, ImageError> {
        if let Some(data) = self.read_verified(digest).await? {
            return Ok(data);
        }
        let mut leases = self.leases().await?;
        // Read again under the lock, because the chunk may have been written since the first read.
        if let Some(data) = self.read_verified(digest).await? {
            return Ok(data);
        }
        if leases.contains_key(digest) {
            tracing::warn!(
                %digest,
                "a file of a pushed image is corrupt or missing; it will be restored if another manager has a copy"
            );
            self.schedule_check(Instant::now());
            self.delete(&mut leases, digest).await?;
        }
        Err(ImageError::Missing(digest.clone()))
    }

    /// Returns the digests that are not stored. If `lease` is set, each listed chunk that is already stored gets this
    /// lease in place of its current one.
    pub(crate) async fn missing(&self, digests: &[Digest], lease: Option<Duration>) -> Result<Vec<Digest>, ImageError> {
        let (mut leases, mut missing) = (self.leases().await?, Vec::new());
        for digest in digests {
            match (leases.get_mut(digest), lease) {
                (None, _) => missing.push(digest.clone()),
                (Some(end), Some(lease)) => {
                    *end = Instant::now() + lease;
                    self.schedule_check(*end);
                }
                (Some(_), None) => {}
            }
        }
        Ok(missing)
    }

    /// Returns the chunks whose lease had ended at `time`, and schedules a check for the next lease that ends.
    pub(crate) async fn expired(&self, time: Instant) -> Result<BTreeSet<Digest>, ImageError> {
        let leases = self.leases().await?;
        if let Some(end) = leases.values().filter(|end| **end > time).min() {
            self.schedule_check(*end);
        }
        Ok(leases.iter().filter(|(_, end)| **end <= time).map(|(digest, _)| digest.clone()).collect())
    }

    /// Deletes a chunk, unless its lease has been extended beyond `time`.
    pub(crate) async fn delete_expired(&self, digest: &Digest, time: Instant) -> Result<(), ImageError> {
        let mut leases = self.leases().await?;
        if leases.get(digest).is_some_and(|end| *end <= time) {
            self.delete(&mut leases, digest).await?;
        }
        Ok(())
    }

    async fn read_verified(&self, digest: &Digest) -> Result<Option<Bytes>, ImageError> {
        let data = self.disk.read(&self.dir.join(digest.hex())).await.map_err(|e| self.failed("read", e))?;
        Ok(data.filter(|data| digest_of(data) == *digest))
    }

    async fn delete(&self, leases: &mut Leases, digest: &Digest) -> Result<(), ImageError> {
        leases.remove(digest);
        self.disk.remove(&self.dir.join(digest.hex())).await.map_err(|e| self.failed("delete", e))
    }

    async fn leases(&self) -> Result<MutexGuard<'_, Leases>, ImageError> {
        Ok(self.leases.get_or_try_init(|| self.scan()).await?.lock().await)
    }

    /// Lists the directory, and deletes the temporary files of interrupted writes.
    async fn scan(&self) -> Result<Mutex<Leases>, ImageError> {
        let mut leases = Leases::new();
        for path in self.disk.list(&self.dir).await.map_err(|e| self.failed("list", e))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if let Ok(digest) = format!("sha256:{name}").parse() {
                leases.insert(digest, Instant::now() + STARTUP_LEASE);
            } else if name.ends_with(".tmp") {
                self.disk.remove(&path).await.map_err(|e| self.failed("delete", e))?;
            }
        }
        Ok(Mutex::new(leases))
    }

    fn failed(&self, verb: &str, reason: impl std::fmt::Display) -> ImageError {
        ImageError::Disk(format!("the manager failed to {verb} image data in {}: {reason}", self.dir.display()))
    }
}
