//! One manager's copy of the pushed images: uploads, replication and garbage collection.
//!
//! Image data is stored on disk in chunks. An image is *recorded* once its metadata is committed to the Raft store.
//! Until then, a *lease* (an expiry time) protects each of its chunks from garbage collection.

use crate::chunk_store::ChunkStore;
use crate::error::ImageError;
use crate::manifest::{ImageConfig, Layer, Manifest};
use crate::peer::{Downloader, ImagePeer};
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use model::{Digest, NodeId};
use parking_lot::Mutex;
use seams::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, StoreClient};
use tokio::time::Instant;

/// The timeout for copying one image to another manager.
pub const REPLICATION_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the chunks of an unfinished push are kept, so that the client can resume it.
const UPLOAD_LEASE: Duration = Duration::from_secs(24 * 3600);
/// How long the chunks of a fully uploaded image are kept while the image is not yet recorded. This leaves time to copy
/// the image to the other managers and to commit the record.
const COMMIT_LEASE: Duration = REPLICATION_TIMEOUT.saturating_add(Duration::from_secs(300));
/// How often a manager checks whether it has images to copy or chunks to delete.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);

/// Returns clients for the managers that count toward the quorum, which normally include this manager.
type VoterSource = Box<dyn Fn() -> BTreeMap<NodeId, Arc<dyn ImagePeer>> + Send + Sync>;

/// The pushed images on one manager.
pub struct Repository {
    chunks: ChunkStore,
    store: Arc<dyn StoreClient>,
    own_id: NodeId,
    voters: VoterSource,
    /// A cache of parsed manifests, by their digests.
    manifests: Mutex<BTreeMap<Digest, Arc<Manifest>>>,
}

// === impl Repository ===

impl Repository {
    /// Creates a repository in `dir`. `voters` returns clients for the voting managers.
    pub fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        store: Arc<dyn StoreClient>,
        own_id: NodeId,
        voters: VoterSource,
    ) -> Repository {
        Repository { chunks: ChunkStore::new(disk, dir), store, own_id, voters, manifests: Mutex::default() }
    }

    // --- pushes ---

    /// Looks up layers by their uncompressed digests. Returns only the layers for which this manager has every chunk.
    pub async fn known_layers(&self, diff_ids: &[Digest]) -> Result<Vec<Layer>, ImageError> {
        let (mut wanted, mut known) = (BTreeSet::from_iter(diff_ids), Vec::new());
        for (_, digest) in recorded(&self.store.local()) {
            let Ok(manifest) = self.manifest(&digest).await else { continue };
            for layer in &manifest.layers {
                if wanted.contains(&layer.diff_id)
                    && self.chunks.missing(&layer.blob.chunks, Some(UPLOAD_LEASE)).await?.is_empty()
                {
                    wanted.remove(&layer.diff_id);
                    known.push(layer.clone());
                }
            }
        }
        Ok(known)
    }

    /// Returns the chunks that the client must upload, and protects the others from garbage collection. Fails if the
    /// upload would not fit, so that an oversized image does not fill the disk.
    pub async fn missing_chunks(&self, digests: &[Digest]) -> Result<Vec<Digest>, ImageError> {
        let missing = self.chunks.missing(digests, Some(UPLOAD_LEASE)).await?;
        self.chunks.check_space(missing.len()).await?;
        Ok(missing)
    }

    /// Verifies and stores an uploaded chunk.
    pub async fn upload(&self, digest: &Digest, data: Bytes) -> Result<(), ImageError> {
        self.chunks.put(digest, data, UPLOAD_LEASE).await
    }

    /// Validates an uploaded image, and waits until a majority of the managers have it on disk. The caller then commits
    /// the image's record.
    pub async fn finish_upload(&self, digest: &Digest) -> Result<(Arc<Manifest>, ImageConfig), ImageError> {
        let manifest = self.manifest(digest).await?;
        let config = ImageConfig::decode(&self.chunks.get(&manifest.config).await?)?;
        if !config.diff_ids().iter().eq(manifest.layers.iter().map(|layer| &layer.diff_id)) {
            return Err(ImageError::Invalid("the manifest and the configuration list different layers".into()));
        }
        if let Some(missing) = self.missing_of(digest, Some(COMMIT_LEASE)).await?.pop() {
            return Err(ImageError::Missing(missing));
        }
        let mut voters = (self.voters)();
        let (mut needed, mut errors) = (voters.len() / 2, Vec::new());
        // This manager must be a voter: its own copy counts toward the majority, and the other managers download only
        // from voters.
        if voters.remove(&self.own_id).is_none() {
            return Err(ImageError::NotReplicated("the manager you pushed to is being promoted or demoted".into()));
        }
        let mut copies: FuturesUnordered<_> = voters.values().map(|peer| peer.replicate(digest)).collect();
        while needed > 0 {
            match copies.next().await {
                Some(Ok(())) => needed -= 1,
                Some(Err(error)) => errors.push(error.to_string()),
                None => return Err(ImageError::NotReplicated(errors.join("; "))),
            }
        }
        Ok((manifest, config))
    }

    /// Returns, for each manager, the IDs of its complete images. The set of an unreachable manager is empty.
    pub async fn copies(&self) -> BTreeMap<NodeId, BTreeSet<Digest>> {
        let (voters, mut requests) = ((self.voters)(), Vec::new());
        for (id, peer) in &voters {
            requests.push(if *id == self.own_id { self.complete_images() } else { peer.complete_images() });
        }
        let responses = futures::future::join_all(requests).await;
        voters.into_keys().zip(responses.into_iter().map(Result::unwrap_or_default)).collect()
    }

    /// Returns an image that is complete on `manager` but on no other reachable manager. Returns `None` if there is no
    /// such image, or if the swarm has no other manager.
    pub async fn only_copy_on(&self, manager: &NodeId) -> Option<Digest> {
        let mut others = self.copies().await;
        let own = others.remove(manager).filter(|_| !others.is_empty())?;
        own.into_iter().find(|id| !others.values().any(|complete| complete.contains(id)))
    }

    fn downloader(&self) -> Downloader {
        let mut voters = (self.voters)();
        voters.remove(&self.own_id);
        Downloader::new(voters.into_values().collect())
    }

    // --- maintenance ---

    /// Copies missing images from the other managers and deletes unused chunks, until the future is dropped.
    pub async fn maintain(&self) {
        let (mut reported, mut checked_images) = (BTreeSet::new(), None);
        loop {
            tokio::time::sleep(MAINTENANCE_INTERVAL).await;
            let images = recorded(&self.store.local());
            // A pass visits every chunk, so skip it unless something has changed or the last pass failed.
            if !self.chunks.take_due_check() && checked_images.as_ref() == Some(&images) {
                continue;
            }
            let (mut failures, mut downloader) = (BTreeMap::new(), None);
            for (id, manifest) in &images {
                if let Err(error) = self.fetch(manifest, None, &mut downloader).await {
                    failures.insert(format!("failed to copy pushed image {id} to this manager"), error);
                }
            }
            if let Err(error) = self.collect_garbage().await {
                failures.insert("failed to clean up unused pushed images".to_owned(), error);
            }
            for (failure, error) in failures.iter().filter(|(failure, _)| !reported.contains(*failure)) {
                tracing::warn!("{failure}: {error}");
            }
            checked_images = failures.is_empty().then_some(images);
            reported = failures.into_keys().collect();
        }
    }

    /// Downloads the chunks of an image that this manager lacks. `lease` applies to all of the image's chunks.
    /// `downloader` is created on first use, because a complete image needs no connections.
    async fn fetch(
        &self,
        manifest: &Digest,
        lease: Option<Duration>,
        downloader: &mut Option<Downloader>,
    ) -> Result<(), ImageError> {
        // If the manifest itself is missing, the first iteration downloads it, and the second downloads its chunks.
        for _ in 0..2 {
            let missing = self.missing_of(manifest, lease).await?;
            self.chunks.check_space(missing.len()).await?;
            for digest in missing {
                let data = downloader.get_or_insert_with(|| self.downloader()).chunk(&digest).await?;
                self.chunks.put(&digest, data, lease.unwrap_or_default()).await?;
            }
        }
        Ok(())
    }

    /// Deletes the chunks that have no lease and belong to no recorded image.
    async fn collect_garbage(&self) -> Result<(), ImageError> {
        let started = Instant::now();
        let mut garbage = self.chunks.expired(started).await?;
        self.exclude_recorded(&mut garbage, self.store.local()).await?;
        if garbage.is_empty() {
            return Ok(());
        }
        // The local state may lag, so the chunks of a newly recorded image can look like garbage. Check them again with
        // a linearizable read. That read fails without a leader, and then nothing is deleted. Schedule the next
        // maintenance pass before the read, so that collection is retried until no garbage remains.
        self.chunks.schedule_check(started);
        let Ok(state) = self.store.current().await else { return Ok(()) };
        self.exclude_recorded(&mut garbage, state).await?;
        for digest in &garbage {
            self.chunks.delete_expired(digest, started).await?;
            self.manifests.lock().remove(digest);
        }
        Ok(())
    }

    async fn exclude_recorded(&self, garbage: &mut BTreeSet<Digest>, state: Snapshot) -> Result<(), ImageError> {
        for (_, manifest) in recorded(&state) {
            for digest in self.chunks_of(&manifest).await? {
                garbage.remove(&digest);
            }
        }
        Ok(())
    }

    // --- manifests ---

    async fn missing_of(&self, manifest: &Digest, lease: Option<Duration>) -> Result<Vec<Digest>, ImageError> {
        self.chunks.missing(&self.chunks_of(manifest).await?, lease).await
    }

    /// Returns the manifest's digest, followed by the digests of the chunks that it lists. If this manager lacks the
    /// manifest, only the manifest's digest is returned.
    async fn chunks_of(&self, digest: &Digest) -> Result<Vec<Digest>, ImageError> {
        match self.manifest(digest).await {
            Ok(manifest) => Ok(std::iter::once(digest).chain(manifest.chunks()).cloned().collect()),
            Err(ImageError::Missing(_)) => Ok(vec![digest.clone()]),
            Err(error) => Err(error),
        }
    }

    async fn manifest(&self, digest: &Digest) -> Result<Arc<Manifest>, ImageError> {
        if let Some(cached) = self.manifests.lock().get(digest) {
            return Ok(Arc::clone(cached));
        }
        let manifest = Arc::new(Manifest::decode(&self.chunks.get(digest).await?)?);
        self.manifests.lock().insert(digest.clone(), Arc::clone(&manifest));
        Ok(manifest)
    }
}

#[async_trait]
impl ImagePeer for Repository {
    async fn resolve(&self, image: &Digest) -> Result<Digest, ImageError> {
        let manifest = self.store.local().image(image).map(|image| image.manifest.clone());
        manifest.ok_or_else(|| ImageError::Missing(image.clone()))
    }

    async fn chunk(&self, digest: &Digest) -> Result<Bytes, ImageError> {
        self.chunks.get(digest).await
    }

    async fn replicate(&self, manifest: &Digest) -> Result<(), ImageError> {
        self.fetch(manifest, Some(COMMIT_LEASE), &mut None).await
    }

    async fn complete_images(&self) -> Result<BTreeSet<Digest>, ImageError> {
        let mut complete = BTreeSet::new();
        for (id, manifest) in recorded(&self.store.local()) {
            if self.missing_of(&manifest, None).await?.is_empty() {
                complete.insert(id);
            }
        }
        Ok(complete)
    }
}

/// Returns the ID and the manifest digest of every recorded image.
fn recorded(state: &Snapshot) -> Vec<(Digest, Digest)> {
    state.images().map(|image| (image.id.clone(), image.manifest.clone())).collect()
}
