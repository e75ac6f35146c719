//! Reads an image from the user's Docker Engine, without the layers that the swarm already has.
//!
//! The fast method is `docker push` to a temporary registry in this process, because the engine then skips known
//! layers. Docker Desktop, rootless engines and remote engines cannot reach that registry. For them, the fallback is
//! `docker save`, which always writes the whole image.

use super::docker::{self, PrivateTag};
use super::loopback_registry::{LoopbackRegistry, REPOSITORY};
use super::platform;
use super::spool::{Spool, SpooledBlob, temporary_file};
use crate::client::{ClientError, decode};
use crate::context::Context;
use crate::error::CliError;
use docker_api::DigestList;
use images::{Compression, Digest, ImageConfig, Layer, Manifest, familiar_name};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::net::Ipv4Addr;

/// An image that is ready to be uploaded.
pub(crate) struct ExportedImage {
    /// The name with its tag.
    pub(crate) name: String,
    pub(crate) config: ImageConfig,
    pub(super) manifest: Manifest,
    /// The configuration, and the layers that the swarm lacks.
    pub(super) files: Vec<SpooledBlob>,
}

/// The layers that the swarm has, by their uncompressed digests.
type KnownLayers = BTreeMap<Digest, Layer>;

impl ExportedImage {
    /// Returns the reference that pins this image.
    pub(crate) fn reference(&self) -> String {
        format!("{}@{}", self.name, self.manifest.config)
    }

    /// Assembles an image from its configuration. `read_layer` is called with the index of each layer that is not in
    /// `known`.
    fn assemble(
        name: &str,
        config_file: SpooledBlob,
        known: &KnownLayers,
        read_layer: impl Fn(usize) -> io::Result<SpooledBlob>,
    ) -> io::Result<ExportedImage> {
        let config: ImageConfig = config_file.json()?;
        let mut manifest = Manifest { config: config_file.blob.digest.clone(), layers: Vec::new() };
        let (mut files, mut known) = (vec![config_file], known.clone());
        for (index, diff_id) in config.diff_ids().iter().enumerate() {
            if !known.contains_key(diff_id) {
                let file = read_layer(index)?;
                let compression = Compression::detect(&file.chunk(0)?).ok_or_else(|| missing("a compressed layer"))?;
                known.insert(diff_id.clone(), Layer { diff_id: diff_id.clone(), compression, blob: file.blob.clone() });
                files.push(file);
            }
            manifest.layers.push(known[diff_id].clone());
        }
        Ok(ExportedImage { name: name.to_owned(), config, manifest, files })
    }
}

/// Returns an image name in its short form, or an error if it is not a name that an image can be pushed as.
pub(crate) fn checked_name(name: &str) -> Result<String, CliError> {
    if !docker_api::is_reference(name) || name.contains('@') {
        return Err(CliError::text(format!(
            "invalid image name {name:?}: expected NAME[:TAG], with NAME in lowercase"
        )));
    }
    if name.starts_with("sha256:") { Err(unnamed(name)) } else { Ok(familiar_name(name)) }
}

fn unnamed(id: &str) -> CliError {
    CliError::text(format!("cannot push image {id} by its ID: give it a name with `docker tag`"))
}

fn cannot_prepare(name: &str, error: &io::Error) -> CliError {
    CliError::text(format!("cannot prepare image {name} for pushing: {error}"))
}

/// Exports the image that has the name `given` now, even if the name moves to another image during the export.
pub(super) async fn export_named(ctx: &Context, given: &str, platform: &str) -> Result<ExportedImage, CliError> {
    let name = checked_name(given)?;
    let failed = |error: io::Error| cannot_prepare(&name, &error);
    let inspected = docker::inspect(given).await.map_err(failed)?;
    let id = inspected["Id"].as_str().unwrap_or_default();
    let has_name = strings(&inspected["RepoTags"]).iter().any(|tag| familiar_name(tag) == name);
    if !has_name && id.trim_start_matches("sha256:").starts_with(given) {
        return Err(unnamed(given));
    }
    let tag = PrivateTag::new().map_err(failed)?;
    docker::output(&["tag", id, tag.as_str()]).await.map_err(failed)?;
    export(ctx, &name, tag, &inspected, platform, &[]).await
}

/// Exports the image with the tag `source` under the name `name`. `inspected` is its [`docker::inspect`] result. If the
/// image has several platforms, `platform` is preferred.
///
/// The layers of the `earlier` images are not read again, so the caller must push those images first.
pub(crate) async fn export(
    ctx: &Context,
    name: &str,
    mut source: PrivateTag,
    inspected: &Value,
    platform: &str,
    earlier: &[ExportedImage],
) -> Result<ExportedImage, CliError> {
    let mut known = known_layers(ctx, strings(&inspected["RootFS"]["Layers"])).await?;
    for layer in earlier.iter().flat_map(|image| &image.manifest.layers) {
        known.insert(layer.diff_id.clone(), layer.clone());
    }
    if let Ok(image) = export_with_push(name, &mut source, platform, &known).await {
        return Ok(image);
    }
    ctx.note(format_args!("Reading all layers of {name} with `docker save`"));
    export_with_save(name, source.as_str(), platform, &known).await.map_err(|error| cannot_prepare(name, &error))
}

async fn known_layers(ctx: &Context, digests: Vec<String>) -> Result<KnownLayers, CliError> {
    let path = "/swarmlite/images/known-layers";
    let layers: Vec<Layer> = match ctx.client.post(path, &[], &DigestList { digests }).await {
        Err(ClientError::Daemon { status: 404, .. }) => {
            return Err(CliError::text("the manager does not support pushed images: upgrade the swarm first"));
        }
        response => decode(path, &response?)?,
    };
    Ok(layers.into_iter().map(|layer| (layer.diff_id.clone(), layer)).collect())
}

/// Exports an image with `docker push`.
async fn export_with_push(
    name: &str,
    source: &mut PrivateTag,
    platform: &str,
    known: &KnownLayers,
) -> io::Result<ExportedImage> {
    let listener = seams::real::env().net.listen((Ipv4Addr::LOCALHOST, 0).into()).await?;
    let sizes = known.values().map(|layer| (layer.blob.digest.clone(), layer.blob.size)).collect();
    let registry = LoopbackRegistry::new(Spool::new()?, sizes);
    let target = source.add_alias(&format!("{}/{REPOSITORY}", listener.local_addr()?)).await?;
    let push = ["push", &target];
    let pushed = tokio::select! {
        biased;
        output = docker::output(&push) => output?,
        error = registry.serve(&*listener) => return Err(error),
    };
    let digest = pushed.split_once(": digest: ").and_then(|(_, rest)| rest.split(' ').next());
    let received = |digest: Option<&str>| digest.and_then(|d| registry.get(d)).ok_or_else(|| missing("a blob"));
    let mut manifest: Value = received(digest)?.json()?;
    if let Some(index) = manifest["manifests"].as_array() {
        // The entries for attestations have the operating system "unknown".
        let images = index.iter().filter(|entry| entry["platform"]["os"] != "unknown");
        let best = images.min_by_key(|entry| entry["platform"]["architecture"] != platform::architecture(platform));
        manifest = received(best.and_then(|entry| entry["digest"].as_str()))?.json()?;
    }
    let config = received(manifest["config"]["digest"].as_str())?;
    ExportedImage::assemble(name, config, known, |index| received(manifest["layers"][index]["digest"].as_str()))
}

/// Exports an image with `docker save`.
async fn export_with_save(name: &str, source: &str, platform: &str, known: &KnownLayers) -> io::Result<ExportedImage> {
    let mut archive = temporary_file()?;
    // `--platform` fails if Docker is older than version 28 or the image lacks that platform. Then retry without it.
    if docker::run(&["save", "--platform", platform, source], archive.try_clone()?.into()).await.is_err() {
        archive = temporary_file()?;
        docker::run(&["save", source], archive.try_clone()?.into()).await?;
    }
    let (name, known) = (name.to_owned(), known.clone());
    // Compress on a separate thread. This can take minutes, and the main thread must keep the connection to the swarm
    // alive.
    seams::DedicatedRuntime::new("compression", 1).run(async move { read_archive(&archive, &name, &known) }).await
}

fn read_archive(mut archive: &File, name: &str, known: &KnownLayers) -> io::Result<ExportedImage> {
    archive.rewind()?;
    // Skip symbolic links. Docker 20.10 writes a link only when a layer repeats an earlier one, and `assemble` reads
    // only the first occurrence of each layer.
    let mut extents = BTreeMap::new();
    for entry in tar::Archive::new(archive).entries_with_seek()? {
        let entry = entry?;
        if entry.header().entry_type().is_file() {
            extents.insert(entry.path()?.display().to_string(), (entry.raw_file_position(), entry.size()));
        }
    }
    let open = |path: Option<&str>| {
        let path = path.unwrap_or("a complete manifest");
        let ((offset, size), mut archive) = (extents.get(path).ok_or_else(|| missing(path))?, archive);
        archive.seek(SeekFrom::Start(*offset)).map(|_| BufReader::new(archive.take(*size)))
    };
    let spool = Spool::new()?;
    let manifest: Value = spool.copy_from(open(Some("manifest.json"))?)?.json()?;
    let config = spool.copy_from(open(manifest[0]["Config"].as_str())?)?;
    ExportedImage::assemble(name, config, known, |index| {
        let mut layer = open(manifest[0]["Layers"][index].as_str())?;
        match Compression::detect(layer.fill_buf()?) {
            Some(_) => spool.copy_from(layer),
            None => spool.copy_from(flate2::bufread::GzEncoder::new(layer, flate2::Compression::default())),
        }
    })
}

fn strings(list: &Value) -> Vec<String> {
    serde_json::from_value(list.clone()).unwrap_or_default()
}

fn missing(part: &str) -> io::Error {
    io::Error::other(format!("the archive from `docker save` does not contain {part}"))
}
