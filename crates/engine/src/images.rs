//! The engine's images, and the space on the disks that hold them.

use crate::EngineError;
use async_trait::async_trait;
use bytes::Bytes;
use futures::channel::mpsc::Receiver;
use model::{Digest, ImageAccess, ImageReference};
use std::collections::{BTreeMap, BTreeSet};

/// An image that the engine has.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImageState {
    /// The engine's ID, such as `sha256:…`.
    pub id: String,
    /// Its names: `repository:tag` and `repository@digest`.
    pub references: BTreeSet<String>,
}

impl ImageState {
    /// Returns a reference in one of the forms of [`ImageState::references`]. The containerd image store keeps the tag
    /// of `repository:tag@digest`, although only the digest selects the image.
    pub fn normalize_reference(reference: &str) -> String {
        let parsed = ImageReference::new(reference);
        parsed.digest().map_or_else(|| reference.to_owned(), |digest| format!("{}@{digest}", parsed.name()))
    }
}

/// The space on one file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The used and the free bytes together.
    pub total_bytes: u64,
    /// The bytes that are available to unprivileged users.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// Returns the free space below which the disk is nearly full: 5% of its size, from 512 MiB to 5 GiB. On a small
    /// disk, it is at most a fifth of the size.
    #[must_use]
    pub fn reserve(self) -> u64 {
        (self.total_bytes / 20).clamp((self.total_bytes / 5).min(512 << 20), 5 << 30)
    }
}

/// The operations for loading and cleaning up images.
#[async_trait]
pub trait Images {
    /// Returns the image with this reference or ID, or `None` if the engine does not have it.
    async fn image(&self, reference: &str) -> Result<Option<ImageState>, EngineError>;
    /// Looks up an image in its registry with the node's own login. Without such a login, no registry is contacted.
    /// If the image has one of the `known` digests, the answer may lack the platforms.
    async fn image_access(&self, reference: &str, known: &[Digest]) -> Result<ImageAccess, EngineError>;
    /// Asks an image's registry for its digest, in a way that does not count as a pull. `auth` is a value of
    /// `X-Registry-Auth`. Returns `None` after any failure, of which only a full lookup tells the reason.
    async fn registry_digest(&self, reference: &str, auth: Option<&str>) -> Option<Digest>;
    /// Returns the references of all images, by image ID.
    async fn images(&self) -> Result<BTreeMap<String, BTreeSet<String>>, EngineError>;
    /// Returns the digests of an image's uncompressed layers, starting with the base layer. Returns `None` unless the
    /// engine has the complete image.
    async fn image_layers(&self, reference: &str) -> Result<Option<Vec<String>>, EngineError>;

    /// Returns the paths of an image's `VOLUME` instructions. Fails with [`EngineError::NotFound`] without the image.
    async fn image_volumes(&self, reference: &str) -> Result<Vec<String>, EngineError>;

    /// Returns an image's `CMD`. Fails with [`EngineError::NotFound`] without the image. An engine that runs no programs
    /// knows none.
    async fn image_command(&self, _reference: &str) -> Result<Vec<String>, EngineError> {
        Ok(Vec::new())
    }
    /// Loads a tar archive that contains the image `name`, as `docker load` does. Drop the future to cancel it.
    /// Fails unless the image is then complete and unpacked, and in that case removes `name` again.
    async fn image_load(&self, name: &str, archive: Receiver<Bytes>) -> Result<(), EngineError>;
    /// Removes each of `image.references`, without force. The engine deletes the image only when its last reference is
    /// removed, so the image stays if it has gained a reference since `image` was read. Fails with
    /// [`EngineError::Conflict`] if a container uses the image.
    async fn image_remove(&self, image: &ImageState) -> Result<(), EngineError>;
    /// Measures the file systems that hold images and containers. Empty if this process cannot see them.
    async fn disk_space(&self) -> Result<Vec<DiskSpace>, EngineError>;
}
