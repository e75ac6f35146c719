//! Frees disk space: garbage collection, and the list of unfinished pushes.

use super::{Repository, recorded};
use crate::claims::Kind;
use crate::error::ImageError;
use crate::manifest::Manifest;
use crate::peer::Downloader;
use model::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A push that takes space on this manager, but whose image is not recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedPush {
    /// Identifies the push on this manager. This is not the image's ID.
    pub id: Digest,
    /// How far the push has got.
    pub stage: PushStage,
    /// The approximate size of its chunks that no recorded image contains.
    pub size: u64,
    /// The time since its last request.
    pub idle_for: Duration,
}

/// The stage of an unfinished push.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushStage {
    /// The client was active recently.
    Uploading,
    /// The client seems to be gone. The data is deleted if space is short.
    Interrupted,
    /// The managers are copying and recording the image. The data cannot be removed.
    Committing,
}

impl Repository {
    /// Deletes the chunks that no recorded image and no push needs. Without a leader, it deletes nothing and leaves the
    /// work to a later round of maintenance.
    pub async fn collect_garbage(&self) -> Result<(), ImageError> {
        let (index, _collecting) = (self.chunks.index().await?, self.collecting.lock().await);
        // The order matters. A hold is released only after its image is recorded, so a chunk that has no hold now is
        // either unused, or belongs to an image that the following linearizable read returns.
        let held = index.lock().condemn_unclaimed();
        let Ok(state) = self.store.current().await else {
            index.lock().needs_maintenance = true;
            return Ok(());
        };
        let images = recorded(&state);
        self.load_manifests(&images).await?;
        let mut needed = self.chunks_of(images.into_values()).await?;
        index.lock().claims.account_for(&needed);
        needed.extend(self.chunks_of(held).await?);
        self.catalog.lock().retain(&needed);
        self.chunks.delete_condemned(&needed).await?;
        self.chunks.delete_ended_holds().await
    }

    /// Puts the manifests of these images into the catalog, without using disk space. If one is unknown, any chunk may
    /// belong to it.
    async fn load_manifests(&self, images: &BTreeMap<Digest, Digest>) -> Result<(), ImageError> {
        let mut downloader = Downloader::new(self.other_voters());
        for (id, digest) in images {
            if self.entry(digest).await?.is_none() {
                let data = downloader.chunk(digest).await.map_err(|error| {
                    ImageError::Disk(format!(
                        "the manager deletes no image data until image {id} is repaired or removed: {error}"
                    ))
                })?;
                self.catalog.lock().insert(digest, Manifest::decode(&data)?);
            }
        }
        Ok(())
    }

    /// Fails unless `missing` fits on the disk together with the rest of the active uploads.
    pub(super) async fn make_room_for(&self, missing: &BTreeSet<Digest>) -> Result<(), ImageError> {
        if missing.is_empty() {
            return Ok(());
        }
        let index = self.chunks.index().await?;
        let count = index.lock().expected().chain(missing).collect::<BTreeSet<_>>().len();
        self.make_room(count).await
    }

    /// Fails unless `count` more chunks fit on the disk. If necessary, it first deletes garbage, and then the data of
    /// interrupted pushes.
    pub(super) async fn make_room(&self, count: usize) -> Result<(), ImageError> {
        let is_full = |result: &Result<(), ImageError>| matches!(result, Err(ImageError::NoSpace(_)));
        let mut result = self.chunks.check_space(count).await;
        if is_full(&result) {
            self.collect_garbage().await?;
            result = self.chunks.check_space(count).await;
        }
        if is_full(&result) && self.drop_interrupted().await? {
            self.collect_garbage().await?;
            result = self.chunks.check_space(count).await;
        }
        result
    }

    /// Gives up the interrupted pushes, and returns whether there were any.
    pub(super) async fn drop_interrupted(&self) -> Result<bool, ImageError> {
        let mut index = self.chunks.index().await?.lock();
        let is_dropped = index.claims.drop_inactive(Instant::now(), |_| true);
        index.needs_maintenance |= is_dropped;
        Ok(is_dropped)
    }

    /// Lists the unfinished pushes that take space on this manager.
    pub async fn unfinished_pushes(&self) -> Result<Vec<UnfinishedPush>, ImageError> {
        let (index, mut found) = (self.chunks.index().await?, Vec::new());
        let mut counted = self.chunks_of(recorded(&self.store.local()).into_values()).await?;
        let holds: BTreeMap<Digest, Instant> =
            index.lock().holds.iter().map(|(hold, since)| (hold.manifest.clone(), *since)).collect();
        for (id, since) in holds {
            let (chunks, index) = (self.chunks_of([id.clone()]).await?, index.lock());
            let size = chunks.difference(&counted).filter_map(|digest| index.sizes.get(digest)).sum();
            found.push(UnfinishedPush { id, stage: PushStage::Committing, size, idle_for: since.elapsed() });
            counted.extend(chunks);
        }
        let index = index.lock();
        // Each chunk is counted once, and preferably for the client that announced it.
        let mut claims: Vec<_> = index.claims.iter(Instant::now()).collect();
        claims.sort_by_key(|(_, claim, is_active)| (!is_active, claim.kind != Kind::Upload));
        for (id, claim, is_active) in claims {
            let own = claim.chunks.iter().filter(|digest| counted.insert(Digest::clone(digest)));
            let size = own.filter_map(|digest| index.sizes.get(digest)).sum();
            let stage = if is_active { PushStage::Uploading } else { PushStage::Interrupted };
            found.push(UnfinishedPush { id: id.clone(), stage, size, idle_for: claim.used_at.elapsed() });
        }
        found.retain(|push| push.size > 0);
        Ok(found)
    }

    /// Gives up an unfinished push, so that the next garbage collection deletes its data. Its client, if there is one,
    /// gets an error when it tries to commit the image. This has no effect on a push that is committing.
    pub async fn abandon(&self, id: &Digest) -> Result<(), ImageError> {
        let mut index = self.chunks.index().await?.lock();
        index.claims.remove(id);
        index.needs_maintenance = true;
        Ok(())
    }
}
