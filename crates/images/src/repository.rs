//! One manager's copy of the pushed images: uploads, replication and garbage collection.
//!
//! Image data is stored on disk in chunks. An image is *recorded* once its metadata is committed to the Raft store.
//! Until then, claims and holds protect its chunks from garbage collection (see [`crate::chunk_store`]).

mod backup;
mod cleanup;
mod verify;

pub use cleanup::{PushStage, UnfinishedPush};

use crate::catalog::{Catalog, Entry, SeenLayers};
use crate::chunk_store::{ChunkStore, Index};
use crate::claims::{Claims, Kind, claim_id};
use crate::error::ImageError;
use crate::manifest::{ImageConfig, Layer, Manifest};
use crate::peer::{Downloader, Hold, ImagePeer};
use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::StreamExt as _;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::stream::FuturesUnordered;
use model::{Digest, NodeId, Platform};
use parking_lot::Mutex;
use seams::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use store::{Snapshot, StoreClient};
use tokio::time::Instant;

/// How often a manager checks whether it has images to copy or chunks to delete.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of pushes whose end is being reported to the other managers at once.
const MAX_CONCURRENT_RELEASES: usize = 32;

/// Returns clients for the managers that count toward the quorum, which normally include this manager.
type VoterSource = Box<dyn Fn() -> BTreeMap<NodeId, Arc<dyn ImagePeer>> + Send + Sync>;
/// The hold of a push that has ended, and whether its image was recorded.
type Ended = (Hold, bool);

/// The pushed images on one manager.
pub struct Repository {
    chunks: ChunkStore,
    store: Arc<dyn StoreClient>,
    own_id: NodeId,
    voters: VoterSource,
    catalog: Mutex<Catalog>,
    /// Locked during a garbage collection.
    collecting: tokio::sync::Mutex<()>,
    /// Locked while a layer is verified, because a decoder can take 128 MiB.
    verifying: tokio::sync::Mutex<()>,
    /// The pushes that the other managers must be told about. A queue keeps a failed manager from delaying a client.
    ended: UnboundedSender<Ended>,
    to_release: tokio::sync::Mutex<UnboundedReceiver<Ended>>,
    /// Whether missing chunks may still arrive from a backup.
    is_recovering: AtomicBool,
}

/// Keeps an upload active while its client sends a chunk.
pub struct Receiving<'a> {
    index: &'a Mutex<Index>,
    digest: &'a Digest,
}

/// Runs a function if the surrounding future fails or is canceled.
struct Undo<F: FnOnce()>(Option<F>);

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        self.index.lock().claims.stop_receiving(self.digest, Instant::now());
    }
}

impl<F: FnOnce()> Undo<F> {
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for Undo<F> {
    fn drop(&mut self) {
        if let Some(undo) = self.0.take() {
            undo();
        }
    }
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
        let ((ended, receiver), (catalog, collecting, verifying)) = (unbounded(), Default::default());
        let (chunks, to_release) = (ChunkStore::new(disk, dir), tokio::sync::Mutex::new(receiver));
        let is_recovering = AtomicBool::new(false);
        Repository { chunks, store, own_id, voters, catalog, collecting, verifying, ended, to_release, is_recovering }
    }

    // --- pushes ---

    /// Looks up layers by their uncompressed digests. Returns only the layers for which this manager has every chunk,
    /// and protects them from garbage collection.
    pub async fn known_layers(&self, diff_ids: &[Digest]) -> Result<Vec<Layer>, ImageError> {
        let mut entries = Vec::new();
        for manifest in recorded(&self.store.local()).into_values() {
            entries.extend(self.entry(&manifest).await.ok().flatten());
        }
        let (mut wanted, mut known) = (diff_ids.iter().collect::<BTreeSet<_>>(), Vec::new());
        let mut index = self.chunks.index().await?.lock();
        for layer in entries.iter().flat_map(|entry| &entry.layers) {
            if wanted.contains(&layer.diff_id) && index.missing(&layer.blob.chunks).is_empty() {
                wanted.remove(&layer.diff_id);
                known.push(Layer::clone(layer));
            }
        }
        let chunks = known.iter().flat_map(|layer| &layer.blob.chunks).cloned();
        index.claims.add(&claim_id(diff_ids), Kind::Lookup, chunks, Instant::now());
        Ok(known)
    }

    /// Returns the chunks that the client must upload, and protects the others from garbage collection. Fails if the
    /// upload would not fit besides those in progress, so that concurrent pushes do not all fail halfway.
    pub async fn missing_chunks(&self, digests: &[Digest]) -> Result<BTreeSet<Digest>, ImageError> {
        let (id, index) = (claim_id(digests), self.chunks.index().await?);
        let missing = {
            let mut index = index.lock();
            index.claims.add(&id, Kind::Upload, digests.iter().cloned(), Instant::now());
            index.missing(digests)
        };
        let undo = Undo(Some(|| index.lock().claims.withdraw(&id)));
        self.make_room_for(&missing).await?;
        undo.disarm();
        Ok(missing)
    }

    /// Notes that a client has started to send a chunk. Keep the result until [`Repository::upload`] has returned.
    pub async fn receiving<'a>(&'a self, digest: &'a Digest) -> Result<Receiving<'a>, ImageError> {
        let index = self.chunks.index().await?;
        index.lock().claims.start_receiving(digest);
        Ok(Receiving { index, digest })
    }

    /// Verifies and stores an uploaded chunk.
    pub async fn upload(&self, digest: &Digest, data: Bytes) -> Result<(), ImageError> {
        self.make_room(1).await?;
        self.chunks.put(digest, data, |claims| claims.add_uploaded(digest, Instant::now())).await
    }

    /// Validates an uploaded image, and waits until a majority of the managers have it on disk and hold it. The caller
    /// then commits the image's record, and calls [`Repository::confirm`] if that succeeds. Otherwise, the record may
    /// still appear, so the holds stay until they time out.
    ///
    /// Returns the image's manifest and its platforms, of which there is at least one.
    pub async fn finish_upload(&self, hold: &Hold) -> Result<(Manifest, Vec<Platform>), ImageError> {
        let manifest = Manifest::decode(&self.chunks.get(&hold.manifest).await?)?;
        let mut platforms = Vec::new();
        for variant in manifest.per_platform() {
            let config = ImageConfig::decode(&self.chunks.get(&variant.config).await?)?;
            if !config.diff_ids().iter().eq(variant.layers.iter().map(|layer| &layer.diff_id)) {
                return Err(ImageError::Invalid("the manifest and the configuration list different layers".into()));
            }
            if platforms.contains(&config.platform()) {
                return Err(ImageError::Invalid("two of its variants have the same platform".into()));
            }
            platforms.push(config.platform());
        }
        let index = self.chunks.index().await?;
        index.lock().holds.insert(hold.clone(), Instant::now());
        let undo = Undo(Some(|| {
            drop_hold(index, hold);
            let _ = self.ended.unbounded_send((hold.clone(), false));
        }));
        if let Some(missing) = index.lock().missing(manifest.chunks().chain([&hold.manifest])).pop_first() {
            return Err(ImageError::Missing(missing));
        }
        let mut voters = (self.voters)();
        let (mut needed, mut errors) = (voters.len() / 2, Vec::new());
        // This manager must be a voter: its own copy counts toward the majority, and the other managers download only
        // from voters.
        if voters.remove(&self.own_id).is_none() {
            return Err(ImageError::NotReplicated("the manager you pushed to is being promoted or demoted".into()));
        }
        self.chunks.save_hold(hold).await?;
        let mut copies: FuturesUnordered<_> = voters.values().map(|peer| peer.replicate(hold)).collect();
        while needed > 0 {
            match copies.next().await {
                Some(Ok(())) => needed -= 1,
                Some(Err(error)) => errors.push(error.to_string()),
                None => return Err(ImageError::NotReplicated(errors.join("; "))),
            }
        }
        undo.disarm();
        Ok((manifest, platforms))
    }

    /// Ends a push whose record is committed. From now on, only the record keeps the image's data.
    pub async fn confirm(&self, hold: &Hold) {
        let _ = self.ended.unbounded_send((hold.clone(), true));
        if let (Ok(index), Ok(Some(entry))) = (self.chunks.index().await, self.entry(&hold.manifest).await) {
            let chunks = SeenLayers::default().other_chunks(&entry).cloned().collect::<BTreeSet<_>>();
            index.lock().claims.finish(&entry.lookups, &chunks, Instant::now());
        }
        if let Err(error) = self.release(hold, true).await {
            tracing::warn!("failed to clean up after a push: {error}");
        }
    }

    /// Returns, for each manager, the IDs of its complete images. The set of an unreachable manager is empty.
    pub async fn copies(&self) -> BTreeMap<NodeId, BTreeSet<Digest>> {
        self.list_copies().await.into_iter().map(|(id, images)| (id, images.unwrap_or_default())).collect()
    }

    /// Returns the IDs of the images that are complete on some manager.
    ///
    /// # Errors
    /// Fails unless all managers answer.
    pub async fn available(&self) -> Result<BTreeSet<Digest>, ImageError> {
        let mut available = BTreeSet::new();
        for (_, images) in self.list_copies().await {
            available.extend(images?);
        }
        Ok(available)
    }

    async fn list_copies(&self) -> Vec<(NodeId, Result<BTreeSet<Digest>, ImageError>)> {
        let (voters, mut requests) = ((self.voters)(), Vec::new());
        for (id, peer) in &voters {
            requests.push(if *id == self.own_id { self.complete_images() } else { peer.complete_images() });
        }
        let responses = futures::future::join_all(requests).await;
        voters.into_keys().zip(responses).collect()
    }

    /// Returns an image that is complete on `manager` but on no other reachable manager. Returns `None` if there is no
    /// such image, or if the swarm has no other manager.
    pub async fn only_copy_on(&self, manager: &NodeId) -> Option<Digest> {
        let mut others = self.copies().await;
        let own = others.remove(manager).filter(|_| !others.is_empty())?;
        own.into_iter().find(|id| !others.values().any(|complete| complete.contains(id)))
    }

    fn other_voters(&self) -> Vec<Arc<dyn ImagePeer>> {
        (self.voters)().into_iter().filter(|(id, _)| *id != self.own_id).map(|(_, peer)| peer).collect()
    }

    // --- maintenance ---

    /// Copies missing images from the other managers, deletes unused chunks and releases the holds of ended pushes,
    /// until the future is dropped.
    pub async fn maintain(&self) {
        let mut to_release = self.to_release.lock().await;
        let releases = (&mut *to_release).for_each_concurrent(MAX_CONCURRENT_RELEASES, |ended| self.announce(ended));
        // Without the boxes, the compiler cannot prove that this future is `Send`.
        futures::future::join(releases.boxed(), self.maintain_chunks().boxed()).await;
    }

    /// Tells the other managers that a push has ended. If one does not get the message, its hold times out.
    async fn announce(&self, (hold, is_recorded): Ended) {
        let peers = self.other_voters();
        let requests: Vec<_> = peers.iter().map(|peer| peer.release(&hold, is_recorded)).collect();
        for error in futures::future::join_all(requests).await.into_iter().filter_map(Result::err) {
            tracing::debug!("failed to tell a manager that a push has ended: {error}");
        }
    }

    async fn maintain_chunks(&self) {
        let (mut reported, mut checked_images, mut lacks_space) = (BTreeSet::new(), None, false);
        // Find out early which of the chunks found at startup are recorded, so that removing an image frees them. The
        // first pass repeats this and reports a failure.
        let _ = self.collect_garbage().await;
        loop {
            tokio::time::sleep(MAINTENANCE_INTERVAL).await;
            let images = recorded(&self.store.local());
            // A pass visits every chunk, so skip it unless something has changed or the last pass failed.
            if self.take_changes(lacks_space).await == Ok(false) && checked_images.as_ref() == Some(&images) {
                continue;
            }
            let mut failures = BTreeMap::new();
            if let Err(error) = self.collect_garbage().await {
                failures.insert("failed to clean up unused pushed images".to_owned(), error);
            }
            let (mut downloader, mut complete) = (Downloader::new(self.other_voters()), SeenLayers::default());
            for (id, manifest) in &images {
                if let Err(error) = self.fetch(manifest, None, &mut downloader, &mut complete).await {
                    failures.insert(format!("failed to copy pushed image {id} to this manager"), error);
                }
            }
            lacks_space = failures.values().any(|error| matches!(error, ImageError::NoSpace(_)));
            checked_images = failures.is_empty().then_some(images);
            // Missing images may still arrive from the backup repository, so it is too early to ask for another push.
            if self.is_recovering.load(Ordering::Relaxed) && !lacks_space {
                continue;
            }
            for (failure, error) in failures.iter().filter(|(failure, _)| !reported.contains(*failure)) {
                tracing::warn!("{failure}: {error}");
            }
            reported = failures.into_keys().collect::<BTreeSet<_>>();
        }
    }

    /// Ends the claims and holds that must end, and returns whether the chunks need maintenance.
    async fn take_changes(&self, lacks_space: bool) -> Result<bool, ImageError> {
        let index = self.chunks.index().await?;
        let has_interrupted = index.lock().claims.iter(Instant::now()).any(|(.., is_active)| !is_active);
        if has_interrupted && (lacks_space || matches!(self.chunks.check_space(1).await, Err(ImageError::NoSpace(_)))) {
            self.drop_interrupted().await?;
        }
        let mut index = index.lock();
        index.expire();
        Ok(std::mem::take(&mut index.needs_maintenance))
    }

    /// Downloads the chunks of an image that this manager lacks. `hold` is set if the image is still being pushed.
    /// The layers in `complete` are skipped, and the image's layers are added to it.
    async fn fetch(
        &self,
        manifest: &Digest,
        hold: Option<&Hold>,
        downloader: &mut Downloader,
        complete: &mut SeenLayers,
    ) -> Result<(), ImageError> {
        let index = self.chunks.index().await?;
        // This read notices a corrupt manifest, which then counts as missing.
        self.entry(manifest).await?;
        let missing = index.lock().missing([manifest]);
        self.fetch_chunks(missing, hold, downloader).await?;
        let entry = self.entry(manifest).await?.ok_or_else(|| ImageError::Missing(manifest.clone()))?;
        let missing = index.lock().missing(complete.other_chunks(&entry));
        self.fetch_chunks(missing, hold, downloader).await?;
        complete.add(&entry);
        Ok(())
    }

    async fn fetch_chunks(
        &self,
        missing: BTreeSet<Digest>,
        hold: Option<&Hold>,
        downloader: &mut Downloader,
    ) -> Result<(), ImageError> {
        // Maintenance makes room once for all images.
        match hold {
            Some(_) => self.make_room_for(&missing).await?,
            None => self.chunks.check_space(missing.len()).await?,
        }
        let index = self.chunks.index().await?;
        for digest in &missing {
            // A concurrent copy of an image with the same layer may have stored the chunk meanwhile.
            if index.lock().missing([digest]).is_empty() {
                continue;
            }
            // The claim outlasts the hold, so that a copy that is canceled or fails can be resumed.
            let claim = |claims: &mut Claims| {
                if let Some(hold) = hold {
                    claims.add(&hold.manifest, Kind::Unannounced, [digest.clone()], Instant::now());
                }
            };
            self.chunks.put(digest, downloader.chunk(digest).await?, claim).await?;
        }
        Ok(())
    }

    // --- manifests ---

    /// Returns whether a chunk belongs to the image with this manifest.
    pub async fn is_part_of(&self, chunk: &Digest, manifest: &Digest) -> Result<bool, ImageError> {
        let entry = self.entry(manifest).await?.ok_or_else(|| ImageError::Missing(manifest.clone()))?;
        Ok(SeenLayers::default().other_chunks(&entry).any(|other| other == chunk))
    }

    /// Returns the digests of these manifests and of their chunks. A missing manifest contributes only its own digest.
    async fn chunks_of(&self, manifests: impl IntoIterator<Item = Digest>) -> Result<BTreeSet<Digest>, ImageError> {
        let (mut chunks, mut seen) = (BTreeSet::new(), SeenLayers::default());
        for manifest in Vec::from_iter(manifests) {
            if let Some(entry) = self.entry(&manifest).await? {
                chunks.extend(seen.other_chunks(&entry).cloned());
                seen.add(&entry);
            }
            chunks.insert(manifest);
        }
        Ok(chunks)
    }

    /// Returns the content of a manifest, or `None` if this manager lacks it.
    async fn entry(&self, digest: &Digest) -> Result<Option<Arc<Entry>>, ImageError> {
        if let Some(cached) = self.catalog.lock().get(digest) {
            return Ok(Some(cached));
        }
        let manifest = match self.chunks.get(digest).await {
            Err(ImageError::Missing(_)) => return Ok(None),
            data => Manifest::decode(&data?)?,
        };
        Ok(Some(self.catalog.lock().insert(digest, manifest)))
    }
}

#[async_trait]
impl ImagePeer for Repository {
    async fn resolve(&self, image: &Digest) -> Result<Digest, ImageError> {
        let manifest = self.store.local().image(image).map(|image| image.manifest.clone());
        let manifest = manifest.ok_or_else(|| ImageError::Missing(image.clone()))?;
        if self.is_recovering.load(Ordering::Relaxed)
            && !self.lacking_chunks(std::slice::from_ref(&manifest), &[]).await?.is_empty()
        {
            return Err(ImageError::Recovering);
        }
        Ok(manifest)
    }

    async fn chunk(&self, digest: &Digest) -> Result<Bytes, ImageError> {
        self.chunks.get(digest).await
    }

    async fn replicate(&self, hold: &Hold) -> Result<(), ImageError> {
        let index = self.chunks.index().await?;
        index.lock().holds.insert(hold.clone(), Instant::now());
        // An unconfirmed copy counts toward no majority.
        let undo = Undo(Some(|| drop_hold(index, hold)));
        let mut downloader = Downloader::new(self.other_voters());
        self.fetch(&hold.manifest, Some(hold), &mut downloader, &mut SeenLayers::default()).await?;
        self.chunks.save_hold(hold).await?;
        undo.disarm();
        Ok(())
    }

    async fn release(&self, hold: &Hold, is_recorded: bool) -> Result<(), ImageError> {
        let index = self.chunks.index().await?;
        if is_recorded {
            index.lock().claims.remove(&hold.manifest);
        }
        drop_hold(index, hold);
        self.chunks.delete_ended_holds().await
    }

    async fn complete_images(&self) -> Result<BTreeSet<Digest>, ImageError> {
        let (index, mut images, mut layers) = (self.chunks.index().await?, BTreeSet::new(), SeenLayers::default());
        for (id, manifest) in recorded(&self.store.local()) {
            let Some(entry) = self.entry(&manifest).await? else { continue };
            let index = index.lock();
            if layers.other_chunks(&entry).all(|digest| index.sizes.contains_key(digest)) {
                layers.add(&entry);
                images.insert(id);
            }
        }
        Ok(images)
    }
}

fn drop_hold(index: &Mutex<Index>, hold: &Hold) {
    let mut index = index.lock();
    index.holds.remove(hold);
    index.needs_maintenance = true;
}

/// Returns the manifest digest of every recorded image, by its ID.
fn recorded(state: &Snapshot) -> BTreeMap<Digest, Digest> {
    state.images().map(|image| (image.id.clone(), image.manifest.clone())).collect()
}
