//! The manifest of a pushed image, and the parts of an OCI image configuration that Swarmlite reads.

use crate::error::ImageError;
use model::{Digest, Platform};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

/// The size of every chunk of a blob except the last. A manifest and a configuration must each fit in one chunk.
pub const CHUNK_BYTES: usize = 2 << 20;
/// The maximum compressed size of an image, chosen so that its manifest fits in one chunk.
const MAX_IMAGE_BYTES: u64 = 50 << 30;
/// The maximum number of platforms of an image.
const MAX_PLATFORMS: usize = 16;

/// The list of an image's data. Managers store it as JSON, so the field names must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Manifest {
    /// The digest of the chunk with the OCI image configuration. This is also the image's ID. A multi-platform
    /// image has no configuration of its own, so its ID names no chunk.
    pub config: Digest,
    /// The layers, starting with the base layer.
    pub layers: Vec<Layer>,
    /// The manifests of a multi-platform image, one for each platform. Such an image has no layers of its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub variants: Vec<Manifest>,
}

/// A layer of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Layer {
    /// The digest of the uncompressed tar archive, as listed in the configuration.
    #[serde(rename = "DiffID")]
    pub diff_id: Digest,
    /// The compression of `blob`.
    pub compression: Compression,
    /// The compressed tar archive.
    pub blob: Blob,
}

/// The compression format of a layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// gzip.
    Gzip,
    /// Zstandard, which requires Docker Engine 23 or later.
    Zstd,
}

/// A file that is stored as chunks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Blob {
    /// The digest of the whole file.
    pub digest: Digest,
    /// The size in bytes.
    pub size: u64,
    /// The digests of the chunks, in order.
    pub chunks: Vec<Digest>,
}

/// Computes a [`Blob`] from the chunks of a file.
pub struct BlobHasher {
    whole: Context,
    size: u64,
    chunks: Vec<Digest>,
}

/// The fields of an OCI image configuration that Swarmlite needs.
#[derive(Debug, Clone, Deserialize)]
pub struct ImageConfig {
    /// The operating system, such as `linux`.
    pub os: String,
    /// The CPU architecture, such as `amd64`.
    pub architecture: String,
    rootfs: RootFs,
}

#[derive(Debug, Clone, Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<Digest>>,
}

/// Returns the SHA-256 digest of `data`.
pub fn digest_of(data: &[u8]) -> Digest {
    format_digest(ring::digest::digest(&SHA256, data))
}

pub(crate) fn format_digest(digest: ring::digest::Digest) -> Digest {
    let hex = hex::encode(digest.as_ref());
    format!("sha256:{hex}").parse().expect("a SHA-256 digest has 64 digits")
}

/// Returns the ID of a multi-platform image. The hashed text is not JSON, so no configuration has the same digest.
fn combined_id(variants: &[Manifest]) -> Digest {
    let ids: Vec<&str> = variants.iter().map(|variant| variant.config.as_str()).collect();
    digest_of(ids.join("\n").as_bytes())
}

// === impl Manifest ===

impl Manifest {
    /// Returns the manifest of an image with these variants. A single variant is returned unchanged.
    pub fn combine(mut variants: Vec<Manifest>) -> Manifest {
        if variants.len() == 1 {
            return variants.remove(0);
        }
        Manifest { config: combined_id(&variants), layers: Vec::new(), variants }
    }

    /// Returns the manifest of each platform: the variants, or else this manifest itself.
    pub fn per_platform(&self) -> &[Manifest] {
        if self.variants.is_empty() { std::slice::from_ref(self) } else { &self.variants }
    }

    fn all_layers(&self) -> impl Iterator<Item = &Layer> {
        self.per_platform().iter().flat_map(|variant| &variant.layers)
    }

    /// Parses and validates a manifest.
    pub fn decode(json: &[u8]) -> Result<Manifest, ImageError> {
        let manifest: Manifest =
            serde_json::from_slice(json).map_err(|e| ImageError::Invalid(format!("malformed manifest: {e}")))?;
        manifest.validate()?;
        Ok(manifest)
    }

    /// Validates the manifest and returns its JSON.
    pub fn encode(&self) -> Result<Vec<u8>, ImageError> {
        self.validate()?;
        Ok(serde_json::to_vec(self).expect("plain data encodes"))
    }

    fn validate(&self) -> Result<(), ImageError> {
        if self.variants.len() > MAX_PLATFORMS {
            return Err(ImageError::Invalid(format!("it has more than {MAX_PLATFORMS} platforms")));
        }
        let is_consistent = || {
            let is_flat = self.layers.is_empty() && self.variants.iter().all(|variant| variant.variants.is_empty());
            is_flat && self.variants.len() > 1 && self.config == combined_id(&self.variants)
        };
        if !self.variants.is_empty() && !is_consistent() {
            return Err(ImageError::Invalid("its variants do not match its manifest".into()));
        }
        if self.size() > MAX_IMAGE_BYTES {
            return Err(ImageError::Invalid(format!("its size exceeds the limit of {} GiB", MAX_IMAGE_BYTES >> 30)));
        }
        let has_wrong_count = |blob: &Blob| blob.size.div_ceil(CHUNK_BYTES as u64) != blob.chunks.len() as u64;
        match self.all_layers().find(|layer| has_wrong_count(&layer.blob)) {
            Some(layer) => Err(layer.wrong_size()),
            None => Ok(()),
        }
    }

    /// Returns the total compressed size of the layers of all platforms.
    pub fn size(&self) -> u64 {
        self.all_layers().fold(0, |total, layer| total.saturating_add(layer.blob.size))
    }

    /// Returns the digests of the chunks of all configurations and layers.
    pub fn chunks(&self) -> impl Iterator<Item = &Digest> {
        let configs = self.per_platform().iter().map(|variant| &variant.config);
        configs.chain(self.all_layers().flat_map(|layer| &layer.blob.chunks))
    }
}

// === impl Layer ===

impl Layer {
    pub(crate) fn wrong_size(&self) -> ImageError {
        ImageError::Invalid(format!("the chunks of layer {} do not add up to its size", self.diff_id))
    }
}

// === impl Compression ===

impl Compression {
    /// Detects the format from the first bytes of a file. Returns `None` for an uncompressed file.
    pub fn detect(start: &[u8]) -> Option<Compression> {
        match start {
            [0x1f, 0x8b, ..] => Some(Compression::Gzip),
            // A Zstandard file starts with a regular frame or a skippable one (RFC 8878).
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Compression::Zstd),
            _ => None,
        }
    }
}

// === impl BlobHasher ===

impl Default for BlobHasher {
    fn default() -> BlobHasher {
        BlobHasher { whole: Context::new(&SHA256), size: 0, chunks: Vec::new() }
    }
}

impl BlobHasher {
    /// Adds the next chunk. Only the last chunk may be shorter than [`CHUNK_BYTES`].
    pub fn add(&mut self, chunk: &[u8]) {
        self.whole.update(chunk);
        self.size += chunk.len() as u64;
        self.chunks.push(digest_of(chunk));
    }

    /// Returns the blob.
    pub fn finish(self) -> Blob {
        Blob { digest: format_digest(self.whole.finish()), size: self.size, chunks: self.chunks }
    }
}

// === impl ImageConfig ===

impl ImageConfig {
    /// Parses a configuration.
    pub fn decode(json: &[u8]) -> Result<ImageConfig, ImageError> {
        serde_json::from_slice(json).map_err(|e| ImageError::Invalid(format!("malformed configuration: {e}")))
    }

    /// Returns the platform that the image was built for.
    pub fn platform(&self) -> Platform {
        Platform { os: self.os.clone(), architecture: self.architecture.clone() }
    }

    /// Returns the digests of the uncompressed layers, starting with the base layer.
    pub fn diff_ids(&self) -> &[Digest] {
        self.rootfs.diff_ids.as_deref().unwrap_or_default()
    }
}
