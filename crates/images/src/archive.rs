//! Assembles a pushed image into the tar archive that `docker load` reads.
//!
//! The archive is valid in two formats. The classic image store reads `manifest.json`, and the containerd image store
//! reads the OCI layout (`oci-layout` and `index.json`). Neither opens a layer that it already has, so the archive can
//! omit such layers.

use crate::error::ImageError;
use crate::manifest::{Compression, Layer, Manifest, digest_of};
use crate::peer::Downloader;
use crate::unpacked::{Meter, UnpackedSizes};
use bytes::Bytes;
use futures::SinkExt as _;
use futures::channel::mpsc::Sender;
use model::Digest;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The size of a tar block.
const BLOCK_BYTES: u64 = 512;
/// The number of chunks of a layer after which the free space is checked again.
const CHUNKS_PER_CHECK: usize = 16;
const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// Downloads an image and sends it to `out` as an archive that tags the image as `name`. The first `omitted_layers`
/// layers are left out. Stops without an error if the receiver is dropped.
///
/// An engine stores the whole archive before it unpacks a layer. `check_space` is called before, during and after the
/// download with the number of bytes that the engine has yet to write for both steps. If it fails, the archive ends
/// without its metadata, and the engine unpacks nothing.
pub async fn write_archive<F: Future<Output = Result<(), ImageError>>>(
    downloader: &mut Downloader,
    manifest: &Manifest,
    name: &str,
    omitted_layers: usize,
    sizes: &mut UnpackedSizes,
    check_space: impl Fn(u64) -> F,
    mut out: Sender<Bytes>,
) -> Result<(), ImageError> {
    let layers = manifest.layers.get(omitted_layers..).unwrap_or_default();
    let mut seen = BTreeSet::new();
    // A repeated layer is sent once, but unpacked each time.
    let distinct: Vec<&Layer> = layers.iter().filter(|layer| seen.insert(&layer.blob.digest)).collect();
    let mut unsent: u64 = distinct.iter().map(|layer| layer.blob.size).sum();
    check_space(unsent.saturating_add(sizes.total(layers))).await?;
    for layer in distinct {
        let _ = out.send(header(&blob_path(&layer.blob.digest), layer.blob.size)).await;
        let (mut remaining, mut meter) = (layer.blob.size, Meter::new(layer.compression));
        for (index, digest) in layer.blob.chunks.iter().enumerate() {
            let data = downloader.chunk(digest).await?;
            remaining = remaining.checked_sub(data.len() as u64).ok_or_else(|| layer.wrong_size())?;
            unsent -= data.len() as u64;
            if out.send(data.clone()).await.is_err() {
                return Ok(());
            }
            sizes.raise(layer, meter.add(&data).await);
            if remaining == 0 || (index + 1).is_multiple_of(CHUNKS_PER_CHECK) {
                check_space(unsent.saturating_add(sizes.total(layers))).await?;
            }
        }
        if remaining > 0 {
            return Err(layer.wrong_size());
        }
        let _ = out.send(padding(layer.blob.size).into()).await;
    }
    // The metadata comes last, so that an engine cannot create an image from a truncated archive.
    let config = downloader.chunk(&manifest.config).await?;
    let _ = out.send(metadata(manifest, &config, name).into()).await;
    Ok(())
}

/// Returns the end of the archive, which has all files other than the layers.
fn metadata(manifest: &Manifest, config: &[u8], name: &str) -> Vec<u8> {
    let oci_manifest = json!({
        "schemaVersion": 2,
        "mediaType": OCI_MANIFEST,
        "config": descriptor("application/vnd.oci.image.config.v1+json", &manifest.config, config.len() as u64),
        "layers": manifest.layers.iter().map(layer_descriptor).collect::<Vec<_>>(),
    })
    .to_string();
    let oci_digest = digest_of(oci_manifest.as_bytes());
    let mut entry = descriptor(OCI_MANIFEST, &oci_digest, oci_manifest.len() as u64);
    entry["annotations"] = json!({ "io.containerd.image.name": name });
    let index = json!({ "schemaVersion": 2, "manifests": [entry] }).to_string();
    let layer_paths: Vec<String> = manifest.layers.iter().map(|layer| blob_path(&layer.blob.digest)).collect();
    let classic = json!([{ "Config": blob_path(&manifest.config), "RepoTags": [name], "Layers": layer_paths }]);
    let mut archive = Vec::new();
    for (path, data) in [
        (blob_path(&manifest.config).as_str(), config),
        (&blob_path(&oci_digest), oci_manifest.as_bytes()),
        ("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#),
        ("index.json", index.as_bytes()),
        ("manifest.json", classic.to_string().as_bytes()),
    ] {
        archive.extend_from_slice(&header(path, data.len() as u64));
        archive.extend_from_slice(data);
        archive.extend(padding(data.len() as u64));
    }
    archive.extend([0; 2 * BLOCK_BYTES as usize]);
    archive
}

fn layer_descriptor(layer: &Layer) -> Value {
    let media_type = match layer.compression {
        Compression::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
        Compression::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
    };
    descriptor(media_type, &layer.blob.digest, layer.blob.size)
}

fn descriptor(media_type: &str, digest: &Digest, size: u64) -> Value {
    json!({ "mediaType": media_type, "digest": digest, "size": size })
}

fn blob_path(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

fn header(path: &str, size: u64) -> Bytes {
    let mut header = tar::Header::new_gnu();
    header.set_path(path).expect("the paths are relative and shorter than 100 bytes");
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_size(size);
    header.set_cksum();
    Bytes::copy_from_slice(header.as_bytes())
}

/// Returns the zeros that fill the last block of a file.
fn padding(size: u64) -> Vec<u8> {
    vec![0; (size.next_multiple_of(BLOCK_BYTES) - size) as usize]
}
