//! Carries the archive of a large directory as the only layer of a pushed image. See [`ArchiveLink`].
//!
//! The key is the archive's hash. Equal files therefore give the same image, and no key encrypts two archives, so the
//! nonce can be constant.

use crate::error::ImageError;
use crate::manifest::digest_of;
use crate::peer::Downloader;
use model::limits::ARCHIVE_BYTES_MAX;
use model::{ArchiveLink, Digest};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::digest::{Context, SHA256};
use std::io::{self, Read as _, Write};

/// The room for the authentication tag and the framing of gzip.
const OVERHEAD_BYTES: usize = 1 << 20;

/// The image of an archive.
pub struct FilesImage {
    /// The data of the config that stands for the archive.
    pub link: ArchiveLink,
    /// The OCI image configuration.
    pub config: Vec<u8>,
    sealed: Vec<u8>,
}

fn cipher(key: &[u8; 32]) -> (LessSafeKey, Nonce) {
    let key = UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has the cipher's length");
    (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
}

/// Downloads and decrypts an archive.
///
/// # Errors
/// Fails if no manager has the image, or if the link does not fit it.
#[allow(clippy::disallowed_methods)] // decrypting takes up to a second, and the simulation has no such archives
pub async fn download_files(downloader: &mut Downloader, link: &ArchiveLink) -> Result<Vec<u8>, ImageError> {
    let invalid = || ImageError::Invalid(format!("image {} does not have the config's files", link.image));
    let (manifest, limit) = (downloader.manifest(&link.image).await?, (ARCHIVE_BYTES_MAX + OVERHEAD_BYTES) as u64);
    let layer = manifest.layers.first().filter(|layer| layer.blob.size <= limit).ok_or_else(invalid)?;
    let mut blob = Vec::new();
    for digest in &layer.blob.chunks {
        blob.extend_from_slice(&downloader.chunk(digest).await?);
    }
    let key = link.key;
    seams::spawn_blocking(move || open(&blob, &key, limit)).await.ok().flatten().ok_or_else(invalid)
}

fn open(layer: &[u8], key: &[u8; 32], limit: u64) -> Option<Vec<u8>> {
    let ((key, nonce), mut data) = (cipher(key), Vec::new());
    flate2::read::GzDecoder::new(layer).take(limit).read_to_end(&mut data).ok()?;
    let length = key.open_in_place(nonce, Aad::empty(), &mut data).ok()?.len();
    data.truncate(length);
    Some(data)
}

impl FilesImage {
    /// Encrypts an archive.
    pub fn new(mut archive: Vec<u8>) -> FilesImage {
        // Config names show a part of the plain hash, so the key has a prefix.
        let mut hash = Context::new(&SHA256);
        hash.update(b"swarmlite archive key\0");
        hash.update(&archive);
        let key: [u8; 32] = hash.finish().as_ref().try_into().expect("SHA-256 has 32 bytes");
        let (sealer, nonce) = cipher(&key);
        sealer
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut archive)
            .expect("an archive is below the cipher's limit");
        // Without an architecture, the image fits every node.
        let diff_ids: [Digest; 1] = [digest_of(&archive)];
        let config = serde_json::json!({"architecture": "", "os": "linux", "rootfs": {"diff_ids": diff_ids}});
        let config = config.to_string().into_bytes();
        FilesImage { link: ArchiveLink { image: digest_of(&config), key }, config, sealed: archive }
    }

    /// Writes the layer. It has the format of gzip, which managers require, but encrypted data does not shrink.
    ///
    /// # Errors
    /// Returns the writer's error.
    pub fn write_layer(&self, writer: impl Write) -> io::Result<()> {
        let mut encoder = flate2::write::GzEncoder::new(writer, flate2::Compression::none());
        encoder.write_all(&self.sealed)?;
        encoder.try_finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layer_opens_only_with_the_key_of_its_link() {
        let (image, mut layer) = (FilesImage::new(b"password: our-own".to_vec()), Vec::new());
        image.write_layer(&mut layer).unwrap();
        let link = ArchiveLink::decode(&image.link.encode()).unwrap();
        assert!(!layer.windows(7).any(|bytes| bytes == b"our-own"));
        assert_eq!(open(&layer, &link.key, 100).unwrap(), b"password: our-own");
        assert_eq!(open(&layer, &[0; 32], 100), None);
        assert_eq!(link.image, FilesImage::new(b"password: our-own".to_vec()).link.image);
    }
}
