//! Downloads a pushed image from the managers and loads it into the engine. A pushed image is one that a user uploaded
//! to the swarm instead of a registry.

use super::loads::{Load, Loads, Turn};
use crate::disk;
use engine::{Engine, EngineError};
use futures::future::{Either, select, try_join_all};
use images::{Downloader, ImageError, Manifest, UnpackedSizes};
use model::{Digest, ImageReference, PUSHED_IMAGE_PREFIX};
use std::pin::pin;
use std::time::Duration;

/// The maximum number of local images that are searched for reusable layers.
const MAX_CANDIDATES: usize = 32;
/// The number of chunks that are downloaded ahead of the engine.
const READ_AHEAD_CHUNKS: usize = 2;
/// How long the engine gets to discard a truncated archive.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// A failure to load a pushed image.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error("failed to download the pushed image: {0}")]
    Download(#[from] ImageError),
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl From<LoadError> for EngineError {
    fn from(error: LoadError) -> EngineError {
        match error {
            LoadError::Engine(error) => error,
            // The task then waits for up to an hour, instead of using up its restart attempts.
            LoadError::Download(waiting @ ImageError::Recovering) => EngineError::Busy(waiting.to_string()),
            LoadError::Download(_) => EngineError::Failed(error.to_string()),
        }
    }
}

/// Loads the image `id` under `name`, and downloads only the layers that the engine lacks. Of a multi-platform
/// image, it loads the variant for the engine's platform.
pub(super) async fn load(
    engine: &dyn Engine,
    mut downloader: Downloader,
    loads: &Loads,
    id: &Digest,
    name: &str,
) -> Result<(), LoadError> {
    let mut manifest = downloader.manifest(id).await?;
    if !manifest.variants.is_empty() {
        let platform = engine.describe().await?.platform;
        manifest = downloader.variant(&manifest, &platform).await?;
    }
    match load_in_turn(engine, &mut downloader, loads, &manifest, name, false).await {
        // Other loads need much of their space only until they end.
        Err(LoadError::Download(ImageError::NoSpace(_))) => {
            load_in_turn(engine, &mut downloader, loads, &manifest, name, true).await
        }
        result => result,
    }
}

/// Waits until [`Loads`] admits the load, and then runs it.
async fn load_in_turn(
    engine: &dyn Engine,
    downloader: &mut Downloader,
    loads: &Loads,
    manifest: &Manifest,
    name: &str,
    is_exclusive: bool,
) -> Result<(), LoadError> {
    let (turn, reusable) = loop {
        let mut ended = loads.subscribe();
        let reusable = reusable_layers(engine, manifest, name).await?;
        // A load that ended during the search may have added layers.
        if !ended.has_changed().unwrap_or_default()
            && let Some(turn) = loads.try_start(name, Load::new(&manifest.layers[reusable..], is_exclusive))
        {
            break (turn, reusable);
        }
        let _never_closed = ended.changed().await;
    };
    let mut sizes = loads.sizes();
    let result = match load_archive(engine, downloader, &turn, &mut sizes, manifest, name, reusable).await {
        // Retry with all layers. The omitted layers may have been pruned meanwhile, or the engine's containerd image
        // store may hold them with a different compression.
        Err(LoadError::Engine(error)) if reusable > 0 && !error.is_unavailable() => {
            tracing::info!(
                image = name,
                "failed to load only the new layers of a pushed image ({error}); retrying with all layers"
            );
            load_archive(engine, downloader, &turn, &mut sizes, manifest, name, 0).await
        }
        result => result,
    };
    loads.remember(sizes);
    result
}

async fn load_archive(
    engine: &dyn Engine,
    downloader: &mut Downloader,
    turn: &Turn<'_>,
    sizes: &mut UnpackedSizes,
    manifest: &Manifest,
    name: &str,
    omitted_layers: usize,
) -> Result<(), LoadError> {
    let (sender, receiver) = futures::channel::mpsc::channel(READ_AHEAD_CHUNKS);
    let check = |bytes| check_space(engine, turn.reserve(bytes));
    let download = pin!(images::write_archive(downloader, manifest, name, omitted_layers, sizes, check, sender));
    match select(download, engine.image_load(name, receiver)).await {
        Either::Left((Ok(()), loading)) => loading.await?,
        Either::Left((Err(error), loading)) => {
            turn.reserve(0);
            // Let the engine reach the end of the archive and delete what it has received. The next load can then use
            // that space.
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, loading).await;
            return Err(error.into());
        }
        Either::Right((loaded, _)) => loaded?,
    }
    Ok(())
}

/// Fails unless the engine can write `bytes` more. Its disks may be one file system or several, so each must have room
/// for everything. An engine whose disks cannot be measured passes.
async fn check_space(engine: &dyn Engine, bytes: u64) -> Result<(), ImageError> {
    for disk in engine.disk_space().await.unwrap_or_default() {
        let margin = disk::margin_for_loads(disk);
        if bytes > disk.free_bytes.saturating_sub(margin) {
            return Err(ImageError::NoSpace(format!(
                "not enough disk space on this node: the engine needs at least {} MiB to store and unpack the image, \
                 and has {} MiB free, of which {} MiB must stay free; run `docker system df` on the node to see what \
                 uses the space",
                bytes.div_ceil(1 << 20),
                disk.free_bytes >> 20,
                margin >> 20
            )));
        }
    }
    Ok(())
}

/// Returns the number of consecutive layers that the engine already has, starting at the image's base layer.
async fn reusable_layers(engine: &dyn Engine, manifest: &Manifest, name: &str) -> Result<usize, EngineError> {
    let references = engine.images().await?.into_values().flatten();
    let mut candidates: Vec<String> = references
        .filter(|other| other.starts_with(PUSHED_IMAGE_PREFIX) && !ImageReference::new(other).is_pinned())
        .collect();
    // Earlier versions of the same image are the most likely to share layers, so they come first.
    candidates.sort_by_key(|other| ImageReference::new(other).name() != ImageReference::new(name).name());
    candidates.truncate(MAX_CANDIDATES);
    // If the image was built on this node, Docker's classic image store already has it, with the digest of its config
    // as the image ID.
    candidates.push(manifest.config.to_string());
    let requests: Vec<_> = candidates.iter().map(|candidate| engine.image_layers(candidate)).collect();
    let mut most = 0;
    for layers in try_join_all(requests).await?.into_iter().flatten() {
        let shared = layers.iter().zip(&manifest.layers).take_while(|(local, layer)| *local == layer.diff_id.as_str());
        most = most.max(shared.count());
    }
    Ok(most)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use engine::Images as _;
    use engine::embedded::{EmbeddedEngine, EmbeddedOptions};
    use images::{BlobHasher, Compression, Hold, ImagePeer, Layer, digest_of};
    use std::collections::BTreeSet;
    use std::sync::Arc;

    /// A manager with one image. The first chunk is its manifest, and the second is its layer, which takes a second for
    /// each KiB.
    struct Manager(Vec<Vec<u8>>);

    #[async_trait::async_trait]
    impl ImagePeer for Manager {
        async fn resolve(&self, _: &Digest) -> Result<Digest, ImageError> {
            Ok(digest_of(&self.0[0]))
        }
        async fn chunk(&self, digest: &Digest) -> Result<Bytes, ImageError> {
            let index = self.0.iter().position(|chunk| digest_of(chunk) == *digest).unwrap();
            if index == 1 {
                tokio::time::sleep(Duration::from_secs(self.0[1].len() as u64 >> 10)).await;
            }
            Ok(self.0[index].clone().into())
        }
        async fn replicate(&self, _: &Hold) -> Result<(), ImageError> {
            unreachable!("a node only downloads")
        }
        async fn release(&self, _: &Hold, _: bool) -> Result<(), ImageError> {
            unreachable!("a node only downloads")
        }
        async fn complete_images(&self) -> Result<BTreeSet<Digest>, ImageError> {
            unreachable!("a node only downloads")
        }
    }

    #[test]
    fn task_waits_for_an_image_from_the_backup_repository() {
        assert!(matches!(EngineError::from(LoadError::Download(ImageError::Recovering)), EngineError::Busy(_)));
    }

    fn engine() -> EmbeddedEngine {
        let env = seams::real::env();
        EmbeddedEngine::new(EmbeddedOptions::default(), env.clock.clone(), env.rand.clone())
    }

    /// Loads an image with one layer of `kib` KiB, and returns the number of seconds that this took.
    async fn load_image(engine: &EmbeddedEngine, loads: &Loads, name: &str, kib: usize) -> Result<u64, LoadError> {
        let (data, mut hasher, id) = (vec![1; kib << 10], BlobHasher::default(), digest_of(b"{}"));
        hasher.add(&data);
        let layer = Layer { diff_id: digest_of(&data), compression: Compression::Gzip, blob: hasher.finish() };
        let manifest = Manifest { config: id.clone(), layers: vec![layer], variants: Vec::new() }.encode().unwrap();
        let manager: Arc<dyn ImagePeer> = Arc::new(Manager(vec![manifest, data, b"{}".to_vec()]));
        let start = tokio::time::Instant::now();
        load(engine, Downloader::new(vec![manager]), loads, &id, name).await?;
        Ok(start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn small_image_waits_for_a_large_one_only_if_both_do_not_fit() {
        for (free_mib, seconds) in [(259, 2), (258, 1026)] {
            let (engine, loads) = (engine(), Loads::default());
            engine.set_disk_free_bytes(free_mib << 20);
            let large = load_image(&engine, &loads, "large:1", 1024);
            let small = load_image(&engine, &loads, "small:1", 2);
            let both = Box::pin(futures::future::try_join(large, small)).await;
            assert_eq!(both.unwrap(), (1024, seconds), "{free_mib} MiB");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn image_is_loaded_only_if_its_archive_and_its_layers_fit() {
        let engine = engine();
        for (free_mib, fits) in [(0, false), (257, false), (258, true)] {
            engine.set_disk_free_bytes(free_mib << 20);
            let loaded = load_image(&engine, &Loads::default(), "web:1", 1024).await;
            assert_eq!(matches!(loaded, Err(LoadError::Download(ImageError::NoSpace(_)))), !fits, "{loaded:?}");
            assert_eq!(engine.image("web:1").await.unwrap().is_some(), fits);
        }
    }
}
