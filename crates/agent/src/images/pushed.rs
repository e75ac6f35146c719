//! Downloads a pushed image from the managers and loads it into the engine. A pushed image is one that a user uploaded
//! to the swarm instead of a registry.

use engine::{Engine, EngineError};
use futures::TryFutureExt as _;
use images::{Downloader, ImageError, ImagePeer, Manifest};
use model::{Digest, PUSHED_IMAGE_PREFIX};
use std::sync::Arc;

/// The maximum number of local images that are searched for reusable layers.
const MAX_CANDIDATES: usize = 32;
/// The number of chunks that are downloaded ahead of the engine.
const READ_AHEAD_CHUNKS: usize = 2;

/// Loads the image `id` under `name`, and downloads only the layers that the engine lacks.
pub(super) async fn load(
    engine: &dyn Engine,
    peers: Vec<Arc<dyn ImagePeer>>,
    id: &Digest,
    name: &str,
) -> Result<(), EngineError> {
    let mut downloader = Downloader::new(peers);
    let manifest = downloader.manifest(id).await.map_err(download_failed)?;
    let reusable = reusable_layers(engine, &manifest, name).await?;
    match load_archive(engine, &mut downloader, &manifest, name, reusable).await {
        // Retry with all layers. The omitted layers may have been pruned meanwhile, or the engine's containerd image
        // store may hold them with a different compression.
        Err(error) if reusable > 0 && !error.is_unavailable() => {
            tracing::info!(
                image = name,
                "failed to load only the new layers of a pushed image ({error}); retrying with all layers"
            );
            load_archive(engine, &mut downloader, &manifest, name, 0).await
        }
        result => result,
    }
}

async fn load_archive(
    engine: &dyn Engine,
    downloader: &mut Downloader,
    manifest: &Manifest,
    name: &str,
    omitted_layers: usize,
) -> Result<(), EngineError> {
    let (sender, receiver) = futures::channel::mpsc::channel(READ_AHEAD_CHUNKS);
    let download = images::write_archive(downloader, manifest, name, omitted_layers, sender).map_err(download_failed);
    futures::future::try_join(download, engine.image_load(name, receiver)).await?;
    // Verify the result, because the containerd image store reports a successful load even if layers are missing.
    match engine.image_layers(name).await? {
        Some(_) => Ok(()),
        None => Err(EngineError::Failed(format!(
            "the engine loaded image {name} but cannot use it: check that the image was built for this node's platform"
        ))),
    }
}

/// Returns the number of consecutive layers that the engine already has, starting at the image's base layer.
async fn reusable_layers(engine: &dyn Engine, manifest: &Manifest, name: &str) -> Result<usize, EngineError> {
    let references = engine.images().await?.into_values().flatten();
    let mut candidates: Vec<String> =
        references.filter(|other| other.starts_with(PUSHED_IMAGE_PREFIX) && !other.contains('@')).collect();
    // Earlier versions of the same image are the most likely to share layers, so they come first.
    candidates.sort_by_key(|other| other.split(':').next() != name.split(':').next());
    candidates.truncate(MAX_CANDIDATES);
    // If the image was built on this node, Docker's classic image store already has it, with the digest of its config
    // as the image ID.
    candidates.push(manifest.config.to_string());
    let mut most = 0;
    for candidate in candidates {
        let layers = engine.image_layers(&candidate).await?.unwrap_or_default();
        let shared = layers.iter().zip(&manifest.layers).take_while(|(local, layer)| *local == layer.diff_id.as_str());
        most = most.max(shared.count());
    }
    Ok(most)
}

fn download_failed(error: ImageError) -> EngineError {
    EngineError::Failed(format!("failed to download the pushed image: {error}"))
}
