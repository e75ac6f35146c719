//! Stores the chunks of pushed images on one manager's disk. Each chunk is a file that is named after its digest.
//!
//! A push stores its chunks before the swarm has a record of the image. In the meantime, they are protected from
//! garbage collection by [claims](crate::claims), and from the start of the commit also by a [`Hold`]. A hold is a
//! promise to another manager, so it is an empty file that survives a restart, and it never gives way.

use crate::claims::{Claims, Kind};
use crate::error::ImageError;
use crate::manifest::{CHUNK_BYTES, digest_of};
use crate::peer::{Hold, REPLICATION_TIMEOUT};
use bytes::Bytes;
use model::Digest;
use parking_lot::Mutex;
use seams::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;

/// How long a hold lasts if it is not released. This leaves time to copy the image and to commit its record.
const HOLD_TIMEOUT: Duration = REPLICATION_TIMEOUT.saturating_add(Duration::from_secs(300));
/// The disk space that is kept free for everything else on the manager.
const RESERVE_BYTES: u64 = 512 << 20;
/// The maximum number of chunks that are read at once. Each read takes a thread and an open file.
const MAX_READS: usize = 8;

/// What is on the disk, and who needs it.
#[derive(Default)]
pub(crate) struct Index {
    /// The size of each stored chunk. Chunks that were found at startup count as full.
    pub(crate) sizes: BTreeMap<Digest, u64>,
    pub(crate) claims: Claims,
    /// When each hold began.
    pub(crate) holds: BTreeMap<Hold, Instant>,
    /// Whether a chunk may have become garbage, or may have to be copied again.
    pub(crate) needs_maintenance: bool,
    /// The holds that may have a file.
    saved_holds: BTreeSet<Hold>,
    /// The chunks whose write has not completed. A canceled write may still leave a file.
    unconfirmed: BTreeSet<Digest>,
    /// The chunks that the running garbage collection may delete. Any use of a chunk takes it off this list.
    condemned: BTreeSet<Digest>,
}

/// A directory of chunks.
pub(crate) struct ChunkStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    index: OnceCell<Mutex<Index>>,
    /// Locked while a file is written or deleted, so that the index never lists a chunk whose file is gone.
    writing: tokio::sync::Mutex<()>,
    reading: Semaphore,
}

// === impl Index ===

impl Index {
    /// Returns the digests that are not stored. The running garbage collection spares the others.
    pub(crate) fn missing<'a>(&mut self, digests: impl IntoIterator<Item = &'a Digest>) -> BTreeSet<Digest> {
        let mut missing = BTreeSet::new();
        for digest in digests {
            self.condemned.remove(digest);
            if !self.sizes.contains_key(digest) {
                missing.insert(digest.clone());
            }
        }
        missing
    }

    /// Returns the chunks that the active uploads have yet to send.
    pub(crate) fn expected(&self) -> impl Iterator<Item = &Digest> {
        let uploads = self.claims.iter(Instant::now()).filter(|(_, c, is_active)| *is_active && c.kind == Kind::Upload);
        uploads.flat_map(|(_, claim, _)| &claim.chunks).filter(|digest| !self.sizes.contains_key(*digest))
    }

    /// Drops the claims and holds whose time is up.
    pub(crate) fn expire(&mut self) {
        let holds = self.holds.len();
        self.holds.retain(|_, since| since.elapsed() < HOLD_TIMEOUT);
        self.needs_maintenance |= self.claims.expire(Instant::now()) || self.holds.len() < holds;
    }

    /// Starts a garbage collection with all chunks that have no claim. Returns the manifests that are held.
    pub(crate) fn condemn_unclaimed(&mut self) -> Vec<Digest> {
        self.condemned = self.sizes.keys().chain(&self.unconfirmed).cloned().collect();
        for digest in self.claims.iter(Instant::now()).flat_map(|(_, claim, _)| &claim.chunks) {
            self.condemned.remove(digest);
        }
        self.holds.keys().map(|hold| hold.manifest.clone()).collect()
    }
}

// === impl ChunkStore ===

impl ChunkStore {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> ChunkStore {
        let (index, writing) = Default::default();
        ChunkStore { disk, dir, index, writing, reading: Semaphore::new(MAX_READS) }
    }

    /// Returns the file of a chunk.
    pub(crate) fn path(&self, digest: &Digest) -> PathBuf {
        self.dir.join(digest.hex())
    }

    /// Returns the index. The first call lists the directory.
    pub(crate) async fn index(&self) -> Result<&Mutex<Index>, ImageError> {
        self.index.get_or_try_init(|| self.scan()).await
    }

    /// Verifies a chunk and stores it durably. `claim` runs before the write, because a canceled write may still leave
    /// the file.
    pub(crate) async fn put(
        &self,
        digest: &Digest,
        data: Bytes,
        claim: impl FnOnce(&mut Claims),
    ) -> Result<(), ImageError> {
        let size = data.len() as u64;
        if data.len() > CHUNK_BYTES {
            return Err(ImageError::Invalid(format!("chunk {digest} is larger than {} MiB", CHUNK_BYTES >> 20)));
        }
        if digest_of(&data) != *digest {
            return Err(ImageError::Invalid(format!("the data of chunk {digest} does not match its digest")));
        }
        let (index, _writing) = (self.index().await?, self.writing.lock().await);
        self.check_space(1).await?;
        {
            let mut index = index.lock();
            index.unconfirmed.insert(digest.clone());
            index.condemned.remove(digest);
            claim(&mut index.claims);
        }
        self.disk.write_atomic(&self.path(digest), data, 0o600).await.map_err(|e| self.failed("write", e))?;
        let mut index = index.lock();
        index.unconfirmed.remove(digest);
        index.condemned.remove(digest);
        index.sizes.insert(digest.clone(), size);
        Ok(())
    }

    /// Fails with [`ImageError::NoSpace`] unless `chunks` more chunks fit on the disk.
    pub(crate) async fn check_space(&self, chunks: usize) -> Result<(), ImageError> {
        if chunks == 0 {
            return Ok(());
        }
        self.disk.create_dir(&self.dir).await.map_err(|e| self.failed("write", e))?;
        let required = RESERVE_BYTES + chunks as u64 * CHUNK_BYTES as u64;
        let Some(free) = self.disk.free_bytes(&self.dir).await.filter(|free| *free < required) else { return Ok(()) };
        Err(ImageError::NoSpace(format!(
            "the manager failed to write image data in {}: the disk is nearly full ({} MiB free, {} MiB required for \
             the pushes in progress and a reserve); free some space, for example with `swarmlite image ls` and \
             `swarmlite image rm`",
            self.dir.display(),
            free >> 20,
            required >> 20
        )))
    }

    /// Reads and verifies a chunk. A corrupt chunk is deleted, so that replication or the next push replaces it.
    pub(crate) async fn get(&self, digest: &Digest) -> Result<Bytes, ImageError> {
        if let Some(data) = self.read_verified(digest).await? {
            return Ok(data);
        }
        let (index, _writing) = (self.index().await?, self.writing.lock().await);
        // Read again under the lock, because the chunk may have been written since the first read.
        if let Some(data) = self.read_verified(digest).await? {
            return Ok(data);
        }
        if index.lock().sizes.remove(digest).is_some() {
            tracing::warn!(
                %digest,
                "a file of a pushed image is corrupt or missing; it will be restored if another manager has a copy"
            );
            index.lock().needs_maintenance = true;
            self.delete(digest.hex()).await?;
        }
        Err(ImageError::Missing(digest.clone()))
    }

    /// Ends a garbage collection. Deletes the chunks that are neither `needed` nor were used since it started.
    pub(crate) async fn delete_condemned(&self, needed: &BTreeSet<Digest>) -> Result<(), ImageError> {
        let index = self.index().await?;
        index.lock().condemned.retain(|digest| !needed.contains(digest));
        loop {
            let _writing = self.writing.lock().await;
            let digest = {
                let mut index = index.lock();
                let Some(digest) = index.condemned.pop_first() else { return Ok(()) };
                index.sizes.remove(&digest);
                index.unconfirmed.insert(digest.clone());
                // A push that did not involve this manager may just have recorded an image with this chunk.
                index.needs_maintenance = true;
                digest
            };
            self.delete(digest.hex()).await?;
            index.lock().unconfirmed.remove(&digest);
        }
    }

    /// Makes a hold survive a restart.
    pub(crate) async fn save_hold(&self, hold: &Hold) -> Result<(), ImageError> {
        let (index, _writing) = (self.index().await?, self.writing.lock().await);
        index.lock().saved_holds.insert(hold.clone());
        let path = self.dir.join(hold_file(hold));
        self.disk.write_atomic(&path, Bytes::new(), 0o600).await.map_err(|e| self.failed("write", e))
    }

    /// Deletes the files of the holds that have ended.
    pub(crate) async fn delete_ended_holds(&self) -> Result<(), ImageError> {
        let (index, _writing) = (self.index().await?, self.writing.lock().await);
        let ended: Vec<Hold> = {
            let index = index.lock();
            index.saved_holds.iter().filter(|hold| !index.holds.contains_key(*hold)).cloned().collect()
        };
        for hold in ended {
            self.delete(&hold_file(&hold)).await?;
            index.lock().saved_holds.remove(&hold);
        }
        Ok(())
    }

    async fn read_verified(&self, digest: &Digest) -> Result<Option<Bytes>, ImageError> {
        let _reading = self.reading.acquire().await;
        let data = self.disk.read(&self.path(digest)).await.map_err(|e| self.failed("read", e))?;
        Ok(data.filter(|data| digest_of(data) == *digest))
    }

    async fn delete(&self, name: &str) -> Result<(), ImageError> {
        self.disk.remove(&self.dir.join(name)).await.map_err(|e| self.failed("delete", e))
    }

    /// Lists the directory, and deletes the temporary files of interrupted writes.
    async fn scan(&self) -> Result<Mutex<Index>, ImageError> {
        let mut index = Index { needs_maintenance: true, ..Index::default() };
        for path in self.disk.list(&self.dir).await.map_err(|e| self.failed("list", e))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if let Ok(digest) = format!("sha256:{name}").parse() {
                index.sizes.insert(digest, CHUNK_BYTES as u64);
            } else if let Some(hold) = parse_hold_file(&name) {
                index.holds.insert(hold.clone(), Instant::now());
                index.saved_holds.insert(hold);
            } else if name.ends_with(".tmp") {
                self.delete(&name).await?;
            }
        }
        // These may belong to a push that the restart interrupted.
        index.claims.add(&digest_of(b"startup"), Kind::Unannounced, index.sizes.keys().cloned(), Instant::now());
        Ok(Mutex::new(index))
    }

    fn failed(&self, verb: &str, reason: impl std::fmt::Display) -> ImageError {
        ImageError::Disk(format!("the manager failed to {verb} image data in {}: {reason}", self.dir.display()))
    }
}

fn hold_file(hold: &Hold) -> String {
    format!("{}-{}.hold", hold.push, hold.manifest.hex())
}

fn parse_hold_file(name: &str) -> Option<Hold> {
    let (push, manifest) = name.strip_suffix(".hold")?.split_once('-')?;
    Some(Hold { manifest: format!("sha256:{manifest}").parse().ok()?, push: push.parse().ok()? })
}
