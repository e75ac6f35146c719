//! Simulated images and disk space for the embedded engine. The [`Images`] calls take no time, and fail only while the
//! engine is stopped.

use super::behavior::Behavior;
use super::{EmbeddedEngine, State, engine_stopped};
use crate::{DiskSpace, EngineError, ImageState, Images};
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::mpsc::Receiver;
use model::{Digest, ImageAccess, image_key};
use std::collections::{BTreeMap, BTreeSet};

/// The size of the disk.
const DISK_BYTES: u64 = 100 << 30;
/// The size of every image.
const IMAGE_BYTES: u64 = 1 << 20;

/// The images, and the state of the disk.
#[derive(Default)]
pub(super) struct ImageTable {
    /// The references of each image, by its ID.
    by_id: BTreeMap<String, BTreeSet<String>>,
    /// The free space that a test has set. Removing an image increases it.
    free_bytes: Option<u64>,
    /// The digests that a test has given to references in a registry.
    in_registry: BTreeMap<String, Digest>,
}

/// Returns the ID that an image gets when it is pulled with this reference.
fn id_of(reference: &str) -> String {
    format!("embedded-{}", image_key(reference))
}

impl ImageTable {
    pub(super) fn pull(&mut self, reference: &str) {
        self.by_id.entry(id_of(reference)).or_default().insert(reference.to_owned());
    }
}

impl EmbeddedEngine {
    /// Adds a name to an image, as `docker tag` does. The image is created if it is missing.
    pub fn tag_image(&self, reference: &str, name: &str) {
        self.inner.with(|s, _| s.images.by_id.entry(id_of(reference)).or_default().insert(name.to_owned()));
    }

    /// Sets the result of [`Images::registry_digest`] for a reference.
    pub fn set_registry_digest(&self, reference: &str, digest: Digest) {
        self.inner.with(|s, _| s.images.in_registry.insert(reference.to_owned(), digest));
    }

    /// Returns the references of all images, sorted.
    pub fn image_references(&self) -> Vec<String> {
        let all: BTreeSet<String> =
            self.inner.with(|s, _| s.images.by_id.values().flatten().cloned().collect::<BTreeSet<_>>());
        all.into_iter().collect()
    }

    /// Sets the free space on the disk for images and containers. The disk has 100 GiB, and each image takes 1 MiB.
    pub fn set_disk_free_bytes(&self, bytes: u64) {
        self.inner.with(|s, _| s.images.free_bytes = Some(bytes));
    }

    fn image_call<T>(&self, work: impl FnOnce(&mut State) -> T) -> Result<T, EngineError> {
        self.inner.with(|s, _| if s.faults.is_down() { Err(engine_stopped()) } else { Ok(work(s)) })
    }
}

#[async_trait]
impl Images for EmbeddedEngine {
    async fn image(&self, reference: &str) -> Result<Option<ImageState>, EngineError> {
        self.image_call(|s| {
            let images = &s.images.by_id;
            let (id, references) =
                images.get_key_value(reference).or_else(|| images.get_key_value(&id_of(reference)))?;
            Some(ImageState { id: id.clone(), references: references.clone() })
        })
    }

    /// A simulated pull needs no registry, so no image counts as missing.
    async fn image_access(&self, _reference: &str, _known: &[Digest]) -> Result<ImageAccess, EngineError> {
        self.image_call(|_| ImageAccess::default())
    }

    async fn registry_digest(&self, reference: &str, _auth: Option<&str>) -> Option<Digest> {
        self.inner.with(|s, _| s.images.in_registry.get(reference).cloned())
    }

    async fn images(&self) -> Result<BTreeMap<String, BTreeSet<String>>, EngineError> {
        self.image_call(|s| s.images.by_id.clone())
    }

    /// A simulated image has no layers.
    async fn image_layers(&self, reference: &str) -> Result<Option<Vec<String>>, EngineError> {
        Ok(self.image(reference).await?.map(|_| Vec::new()))
    }

    async fn image_volumes(&self, reference: &str) -> Result<Vec<String>, EngineError> {
        self.image_call(|_| Behavior::for_image(reference).volume.map(str::to_owned).into_iter().collect())
    }

    async fn image_load(&self, name: &str, archive: Receiver<Bytes>) -> Result<(), EngineError> {
        let last = archive.fold(Bytes::new(), |_, data| std::future::ready(data)).await;
        // A tar archive ends with two blocks of zeros.
        if !last.ends_with(&[0; 1024]) {
            return Err(EngineError::Failed("the image archive is truncated".into()));
        }
        self.image_call(|s| s.images.pull(name))
    }

    async fn image_remove(&self, image: &ImageState) -> Result<(), EngineError> {
        let mut created = self.containers().into_iter().filter_map(|container| self.created(&container.id));
        if created.any(|container| id_of(&container.spec.image) == image.id) {
            return Err(EngineError::Conflict("a running or stopped container uses the image".into()));
        }
        self.image_call(|s| {
            let Some(references) = s.images.by_id.get_mut(&image.id) else { return };
            references.retain(|name| !image.references.contains(name));
            if references.is_empty() {
                s.images.by_id.remove(&image.id);
                s.images.free_bytes = s.images.free_bytes.map(|free| free.saturating_add(IMAGE_BYTES));
            }
        })
    }

    async fn disk_space(&self) -> Result<Vec<DiskSpace>, EngineError> {
        self.image_call(|s| {
            vec![DiskSpace { total_bytes: DISK_BYTES, free_bytes: s.images.free_bytes.unwrap_or(DISK_BYTES) }]
        })
    }
}
