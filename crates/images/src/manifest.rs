//! The manifest of a pushed image, and the parts of an OCI image configuration that Swarmlite reads.

use crate::error::ImageError;
use model::Digest;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

/// The size of every chunk of a blob except the last. A manifest and a configuration must each fit in one chunk.
pub const CHUNK_BYTES: usize = 2 << 20;
/// The maximum compressed size of an image, chosen so that its manifest fits in one chunk.
const MAX_IMAGE_BYTES: u64 = 50 << 30;

/// The list of an image's data. Managers store it as JSON, so the field names must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Manifest {
    /// The digest of the chunk with the OCI image configuration. This is also the image's ID.
    pub config: Digest,
    /// The layers, starting with the base layer.
    pub layers: Vec<Layer>,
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

fn format_digest(digest: ring::digest::Digest) -> Digest {
    let hex = text::hex(digest.as_ref());
    format!("sha256:{hex}").parse().expect("a SHA-256 digest has 64 digits")
}

// === impl Manifest ===

impl Manifest {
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
        if self.size() > MAX_IMAGE_BYTES {
            return Err(ImageError::Invalid(format!("its size exceeds the limit of {} GiB", MAX_IMAGE_BYTES >> 30)));
        }
        let has_wrong_count = |blob: &Blob| blob.size.div_ceil(CHUNK_BYTES as u64) != blob.chunks.len() as u64;
        match self.layers.iter().find(|layer| has_wrong_count(&layer.blob)) {
            Some(layer) => Err(layer.wrong_size()),
            None => Ok(()),
        }
    }

    /// Returns the total compressed size of the layers.
    pub fn size(&self) -> u64 {
        self.layers.iter().fold(0, |total, layer| total.saturating_add(layer.blob.size))
    }

    /// Returns the digests of the chunks of the configuration and of all layers.
    pub fn chunks(&self) -> impl Iterator<Item = &Digest> {
        std::iter::once(&self.config).chain(self.layers.iter().flat_map(|layer| &layer.blob.chunks))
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

    /// Returns the digests of the uncompressed layers, starting with the base layer.
    pub fn diff_ids(&self) -> &[Digest] {
        self.rootfs.diff_ids.as_deref().unwrap_or_default()
    }
}
