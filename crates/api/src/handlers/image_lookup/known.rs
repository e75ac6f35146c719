//! The digests of a repository that services already have, with their platforms.
//!
//! Registries count a request for a manifest as a pull, but not one for its digest. The manifest is needed only for the
//! platforms, and those of a deployed digest are in the placement of its service.

use features::access::image_name;
use model::{Digest, ImageReference, Platform, RegistryAnswer, Service};
use std::collections::BTreeMap;
use store::Snapshot;

/// The platforms of images, by their digests.
pub(super) struct KnownImages(BTreeMap<Digest, Vec<Platform>>);

impl KnownImages {
    /// Finds the images of `services` that are in the same repository as `name`.
    pub(super) fn of(view: &Snapshot, services: &[&Service], name: &str) -> KnownImages {
        let (repository, mut known) = (image_name(name), BTreeMap::<Digest, Vec<Platform>>::new());
        let is_pinned = ImageReference::new(name).is_pinned();
        let suits_all_nodes = |platform: &Platform| {
            view.nodes().filter_map(|node| node.description.as_ref()).all(|node| platform.allows(&node.platform))
        };
        for task in services.iter().flat_map(|service| service.specs()).map(|spec| &spec.task) {
            let pulled = task.container().filter(|used| !used.is_image_pushed && image_name(&used.image) == repository);
            let Some(digest) = pulled.and_then(|used| ImageReference::new(&used.image).digest()?.parse().ok()) else {
                continue;
            };
            // A single platform may come from the `platform` key of a Compose file, and not from the image. It is used
            // only if no service has another list, and if it excludes no node.
            match task.placement.as_ref().map_or(&[][..], |placement| &placement.platforms) {
                [only] if known.contains_key(&digest) || !(is_pinned || suits_all_nodes(only)) => {}
                [] if known.get(&digest).is_some_and(|other| other.len() > 1) => {}
                platforms => _ = known.insert(digest, platforms.to_vec()),
            }
        }
        KnownImages(known)
    }

    pub(super) fn digests(&self) -> impl Iterator<Item = &Digest> {
        self.0.keys()
    }

    /// Returns the registry's answer for an image with this digest, if it is known.
    pub(super) fn answer(&self, digest: &Digest) -> Option<RegistryAnswer> {
        Some(RegistryAnswer::Found { digest: digest.clone(), platforms: self.0.get(digest)?.clone() })
    }
}
