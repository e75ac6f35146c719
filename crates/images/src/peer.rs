//! The interface to a manager's images, and a downloader that fails over between managers.

use crate::error::ImageError;
use crate::manifest::{Manifest, digest_of};
use async_trait::async_trait;
use bytes::Bytes;
use model::Digest;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The image operations that a manager offers to other nodes.
#[async_trait]
pub trait ImagePeer: Send + Sync + 'static {
    /// Returns the digest of the manifest of the image with this ID.
    async fn resolve(&self, image: &Digest) -> Result<Digest, ImageError>;
    /// Returns a chunk.
    async fn chunk(&self, digest: &Digest) -> Result<Bytes, ImageError>;
    /// Makes the manager copy an image from the other managers, and returns once the copy is durable.
    async fn replicate(&self, manifest: &Digest) -> Result<(), ImageError>;
    /// Returns the IDs of the images of which the manager has a complete copy.
    async fn complete_images(&self) -> Result<BTreeSet<Digest>, ImageError>;
}

/// Downloads and verifies image data. It uses one manager until a request fails, and then continues with the next.
pub struct Downloader {
    /// The managers, starting with the one in use.
    peers: Vec<Arc<dyn ImagePeer>>,
}

// === impl Downloader ===

impl Downloader {
    /// Creates a downloader that tries the managers in the given order.
    pub fn new(peers: Vec<Arc<dyn ImagePeer>>) -> Downloader {
        Downloader { peers }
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

    /// Returns a chunk.
    pub async fn chunk(&mut self, digest: &Digest) -> Result<Bytes, ImageError> {
        self.with_failover(|peer| async move { verified_chunk(&*peer, digest).await }).await
    }

    async fn with_failover<T, F: Future<Output = Result<T, ImageError>>>(
        &mut self,
        request: impl Fn(Arc<dyn ImagePeer>) -> F,
    ) -> Result<T, ImageError> {
        let mut errors = Vec::new();
        for _ in 0..self.peers.len() {
            match request(Arc::clone(&self.peers[0])).await {
                Ok(value) => return Ok(value),
                Err(error) => errors.push(error.to_string()),
            }
            self.peers.rotate_left(1);
        }
        Err(ImageError::Unavailable(errors.join("; ")))
    }
}

async fn verified_chunk(peer: &dyn ImagePeer, digest: &Digest) -> Result<Bytes, ImageError> {
    let data = peer.chunk(digest).await?;
    if digest_of(&data) != *digest {
        return Err(ImageError::Peer(format!("a manager sent corrupt data for part {digest} of the image")));
    }
    Ok(data)
}
