//! A cache of parsed manifests. Images often share large layers, so each layer is kept and visited only once.

use crate::claims::claim_id;
use crate::manifest::{Layer, Manifest};
use model::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The content of a manifest.
pub(crate) struct Entry {
    /// The digest of the manifest itself.
    pub(crate) digest: Digest,
    /// The configuration of each platform.
    pub(crate) configs: Vec<Digest>,
    /// For each platform, the ID of the claim that a lookup of its layers creates.
    pub(crate) lookups: Vec<Digest>,
    /// The layers of all platforms.
    pub(crate) layers: Vec<Arc<Layer>>,
}

/// The manifests, by their digests.
#[derive(Default)]
pub(crate) struct Catalog {
    entries: BTreeMap<Digest, Arc<Entry>>,
    /// The layers, by the digests of their blobs.
    layers: BTreeMap<Digest, Arc<Layer>>,
}

/// Remembers layers that need not be visited again.
#[derive(Default)]
pub(crate) struct SeenLayers(BTreeMap<Digest, Arc<Layer>>);

// === impl Catalog ===

impl Catalog {
    pub(crate) fn get(&self, digest: &Digest) -> Option<Arc<Entry>> {
        self.entries.get(digest).cloned()
    }

    pub(crate) fn insert(&mut self, digest: &Digest, manifest: Manifest) -> Arc<Entry> {
        let share = |layer: Layer| match self.layers.get(&layer.blob.digest) {
            // A manager does not verify a blob's digest, so compare the whole layer.
            Some(known) if **known == layer => Arc::clone(known),
            _ => {
                let layer = Arc::new(layer);
                self.layers.insert(layer.blob.digest.clone(), Arc::clone(&layer));
                layer
            }
        };
        let variants = manifest.per_platform();
        let layers = variants.iter().flat_map(|variant| &variant.layers).cloned().map(share).collect();
        let configs = variants.iter().map(|variant| variant.config.clone()).collect();
        let lookups = variants.iter().map(|variant| claim_id(variant.layers.iter().map(|l| &l.diff_id))).collect();
        let entry = Arc::new(Entry { digest: digest.clone(), configs, lookups, layers });
        self.entries.insert(digest.clone(), Arc::clone(&entry));
        entry
    }

    /// Forgets the manifests that are not among `chunks`.
    pub(crate) fn retain(&mut self, chunks: &BTreeSet<Digest>) {
        self.entries.retain(|digest, _| chunks.contains(digest));
        self.layers.retain(|_, layer| Arc::strong_count(layer) > 1);
    }
}

// === impl SeenLayers ===

impl SeenLayers {
    /// Returns the chunks of an image, including its manifest, but without the layers that were added.
    pub(crate) fn other_chunks<'a>(&'a self, entry: &'a Entry) -> impl Iterator<Item = &'a Digest> {
        let is_seen = |layer: &Arc<Layer>| self.0.get(&layer.blob.digest).is_some_and(|seen| Arc::ptr_eq(seen, layer));
        let layers = entry.layers.iter().filter(move |layer| !is_seen(layer));
        std::iter::once(&entry.digest).chain(&entry.configs).chain(layers.flat_map(|layer| &layer.blob.chunks))
    }

    /// Adds the layers of an image.
    pub(crate) fn add(&mut self, entry: &Entry) {
        self.0.extend(entry.layers.iter().map(|layer| (layer.blob.digest.clone(), Arc::clone(layer))));
    }
}
