//! The interface to a manager's images, and a downloader that fails over between managers.

use crate::error::ImageError;
use crate::manifest::{ImageConfig, Manifest, digest_of};
use async_trait::async_trait;
use bytes::Bytes;
use model::{Digest, Platform};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for copying one image to another manager.
pub const REPLICATION_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a node waits for a manager to come back before it gives up a download.
const RESUME_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between two rounds of attempts to resume a download.
const RESUME_INTERVAL: Duration = Duration::from_secs(2);

/// Returns clients for the managers that are currently known, in order of preference.
type PeerSource = Box<dyn Fn() -> Vec<Arc<dyn ImagePeer>> + Send + Sync>;

/// A manager's promise to keep an image until its push has ended.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hold {
    /// The digest of the image's manifest.
    pub manifest: Digest,
    /// A random number that distinguishes concurrent pushes of the same image.
    pub push: u64,
}

/// The image operations that a manager offers to other nodes.
#[async_trait]
pub trait ImagePeer: Send + Sync + 'static {
    /// Returns the digest of the manifest of the image with this ID.
    async fn resolve(&self, image: &Digest) -> Result<Digest, ImageError>;
    /// Returns a chunk.
    async fn chunk(&self, digest: &Digest) -> Result<Bytes, ImageError>;
    /// Makes the manager copy an image from the other managers, and returns once the copy is durable and held.
    async fn replicate(&self, hold: &Hold) -> Result<(), ImageError>;
    /// Ends a hold, because the image is now recorded, or because this push will never record it.
    async fn release(&self, hold: &Hold, is_recorded: bool) -> Result<(), ImageError>;
    /// Returns the IDs of the images of which the manager has a complete copy.
    async fn complete_images(&self) -> Result<BTreeSet<Digest>, ImageError>;
}

/// Downloads and verifies image data. It uses one manager until a request fails, and then continues with the next.
pub struct Downloader {
    /// The managers, starting with the one in use.
    peers: Vec<Arc<dyn ImagePeer>>,
    /// Set if the downloader waits for unreachable managers.
    source: Option<PeerSource>,
}

// === impl Downloader ===

impl Downloader {
    /// Creates a downloader that tries each manager once for a request, in the given order.
    pub fn new(peers: Vec<Arc<dyn ImagePeer>>) -> Downloader {
        Downloader { peers, source: None }
    }

    /// Creates a downloader that also waits for a manager that restarts, and finds managers that join meanwhile.
    pub fn resuming(source: impl Fn() -> Vec<Arc<dyn ImagePeer>> + Send + Sync + 'static) -> Downloader {
        Downloader { peers: source(), source: Some(Box::new(source)) }
    }

    /// Returns the manifest of the image with this ID.
    pub async fn manifest(&mut self, image: &Digest) -> Result<Manifest, ImageError> {
        self.with_failover(|peer| async move {
            let manifest = Manifest::decode(&verified_chunk(&*peer, &peer.resolve(image).await?).await?)?;
            if manifest.config != *image {
                return Err(ImageError::Invalid(format!("a manager sent the wrong manifest for image {image}")));
            }
            Ok(manifest)
        })
        .await
    }

    /// Returns the variant of a multi-platform image that runs on a node with this platform. The node's own
    /// architecture is preferred.
    pub async fn variant(&mut self, manifest: &Manifest, node: &Platform) -> Result<Manifest, ImageError> {
        let mut compatible = None;
        for variant in manifest.per_platform() {
            let platform = ImageConfig::decode(&self.chunk(&variant.config).await?)?.platform();
            if platform.allows(node) {
                return Ok(variant.clone());
            }
            if platform.runs_on(node) {
                compatible = Some(variant);
            }
        }
        let platform = node.image_platform();
        let message = format!("it has no variant for {platform}: build it for that platform too");
        compatible.cloned().ok_or(ImageError::Invalid(message))
    }

    /// Returns a chunk.
    pub async fn chunk(&mut self, digest: &Digest) -> Result<Bytes, ImageError> {
        self.with_failover(|peer| async move { verified_chunk(&*peer, digest).await }).await
    }

    async fn with_failover<T, F: Future<Output = Result<T, ImageError>>>(
        &mut self,
        request: impl Fn(Arc<dyn ImagePeer>) -> F,
    ) -> Result<T, ImageError> {
        let deadline = Instant::now() + RESUME_TIMEOUT;
        loop {
            let (mut errors, mut may_recover, mut is_recovering) = (Vec::new(), false, false);
            for _ in 0..self.peers.len() {
                match request(Arc::clone(&self.peers[0])).await {
                    Ok(value) => return Ok(value),
                    Err(error) => {
                        may_recover |= matches!(error, ImageError::Unreachable(_));
                        is_recovering |= error == ImageError::Recovering;
                        errors.push(error.to_string());
                    }
                }
                self.peers.rotate_left(1);
            }
            // The caller waits, so that it can load other images meanwhile.
            if is_recovering {
                return Err(ImageError::Recovering);
            }
            let Some(source) = self.source.as_ref().filter(|_| may_recover && Instant::now() < deadline) else {
                return Err(ImageError::Unavailable(errors.join("; ")));
            };
            tokio::time::sleep(RESUME_INTERVAL).await;
            self.peers = source();
        }
    }
}

async fn verified_chunk(peer: &dyn ImagePeer, digest: &Digest) -> Result<Bytes, ImageError> {
    let data = peer.chunk(digest).await?;
    if digest_of(&data) != *digest {
        return Err(ImageError::Peer(format!("a manager sent corrupt data for part {digest} of the image")));
    }
    Ok(data)
}
