//! Reads an image from the user's Docker Engine, without the layers that the swarm already has.
//!
//! The fast method is `docker push` to a temporary registry in this process, because the engine then skips known
//! layers. Docker Desktop, rootless engines and remote engines cannot reach that registry. For them, the fallback is
//! `docker save`, which always writes the whole image.

use super::docker::{self, PrivateTag};
use super::loopback_registry::{LoopbackRegistry, REPOSITORY};
use super::spool::{Spool, SpooledBlob, temporary_file};
use crate::client::{ClientError, decode};
use crate::context::Context;
use crate::error::CliError;
use deploy::build::{checked_name, unnamed};
use deploy::platform;
use docker_api::DigestList;
use images::{Compression, Digest, FilesImage, ImageConfig, Layer, Manifest, familiar_name};
use model::Platform;
use seams::RandExt as _;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::net::Ipv4Addr;

/// An image that is ready to be uploaded.
pub(crate) struct ExportedImage {
    /// The name with its tag.
    pub(crate) name: String,
    /// The platform of each variant, in the order of the manifest.
    pub(crate) platforms: Vec<Platform>,
    pub(super) manifest: Manifest,
    /// The configurations, and the layers that the swarm lacks.
    pub(super) files: Vec<SpooledBlob>,
}

/// The part of an image for one platform.
#[derive(Clone)]
pub(crate) struct Variant {
    pub(crate) platform: Platform,
    manifest: Manifest,
    config_file: SpooledBlob,
    layers: KnownLayers,
}

/// Layers by their uncompressed digests. Those that the swarm lacks come with their data.
#[derive(Clone, Default)]
pub(crate) struct KnownLayers(BTreeMap<Digest, (Layer, Option<SpooledBlob>)>);

// === impl ExportedImage ===

impl ExportedImage {
    /// Combines variants into one image. Of several variants with the same platform, it keeps the first. Their order
    /// does not affect the image's ID.
    pub(crate) fn new(name: &str, mut variants: Vec<Variant>) -> ExportedImage {
        variants.sort_by_key(|variant| variant.platform.image_platform());
        variants.dedup_by(|later, earlier| later.platform == earlier.platform);
        let (mut platforms, mut manifests, mut files) = (Vec::new(), Vec::new(), Vec::new());
        for variant in variants {
            platforms.push(variant.platform);
            manifests.push(variant.manifest);
            files.push(variant.config_file);
            files.extend(variant.layers.0.into_values().filter_map(|(_, file)| file));
        }
        ExportedImage { name: name.to_owned(), platforms, manifest: Manifest::combine(manifests), files }
    }

    /// Prepares the image that carries the files of a large relative mount.
    pub(crate) fn of_archive(archive: &stack::LargeArchive) -> Result<ExportedImage, CliError> {
        let prepare = || {
            let (image, spool) = (FilesImage::new(archive.data.0.clone()), Spool::new()?);
            Variant::assemble(spool.copy_from(image.config.as_slice())?, &KnownLayers::default(), |_| {
                let mut layer = spool.writer();
                image.write_layer(&mut layer)?;
                layer.finish()
            })
        };
        let variant = prepare().map_err(|error| cannot_prepare(&archive.image, &error))?;
        Ok(ExportedImage::new(&archive.image, vec![variant]))
    }

    /// Returns the reference that pins this image.
    pub(crate) fn reference(&self) -> String {
        format!("{}@{}", self.name, self.manifest.config)
    }
}

// === impl Variant ===

impl Variant {
    /// Assembles a variant from its configuration. `read_layer` is called with the index of each layer that is not in
    /// `known`.
    fn assemble(
        config_file: SpooledBlob,
        known: &KnownLayers,
        read_layer: impl Fn(usize) -> io::Result<SpooledBlob>,
    ) -> io::Result<Variant> {
        let config: ImageConfig = config_file.json()?;
        let mut manifest =
            Manifest { config: config_file.blob.digest.clone(), layers: Vec::new(), variants: Vec::new() };
        let mut layers = KnownLayers::default();
        for (index, diff_id) in config.diff_ids().iter().enumerate() {
            let (layer, file) = match layers.0.get(diff_id).or(known.0.get(diff_id)) {
                Some(found) => found.clone(),
                None => {
                    let file = read_layer(index)?;
                    let compression =
                        Compression::detect(&file.chunk(0)?).ok_or_else(|| missing("a compressed layer"))?;
                    (Layer { diff_id: diff_id.clone(), compression, blob: file.blob.clone() }, Some(file))
                }
            };
            manifest.layers.push(layer.clone());
            layers.0.insert(diff_id.clone(), (layer, file));
        }
        Ok(Variant { platform: config.platform(), manifest, config_file, layers })
    }
}

fn cannot_prepare(name: &str, error: &io::Error) -> CliError {
    CliError::text(format!("cannot prepare image {name} for pushing: {error}"))
}

/// Exports the image that has the name `given` now, even if the name moves to another image during the export.
pub(super) async fn export_named(
    ctx: &Context,
    given: &str,
    platforms: &[String],
    earlier: &mut KnownLayers,
) -> Result<Vec<Variant>, CliError> {
    let name = checked_name(given)?;
    let failed = |error: io::Error| cannot_prepare(&name, &error);
    let inspected = docker::inspect(given).await.map_err(failed)?;
    let id = inspected["Id"].as_str().unwrap_or_default();
    let has_name = strings(&inspected["RepoTags"]).iter().any(|tag| familiar_name(tag) == name);
    if !has_name && id.trim_start_matches("sha256:").starts_with(given) {
        return Err(unnamed(given));
    }
    let mut tag = PrivateTag::new(false).map_err(failed)?;
    docker::output(&["tag", id, tag.as_str()]).await.map_err(failed)?;
    export(ctx, &name, &mut tag, &inspected, platforms, earlier).await
}

/// Exports the image with the tag `source` under the name `name`. `inspected` is its [`docker::inspect`] result.
/// Returns the image's variants for `platforms`, in that order. If it has none of them, returns another variant.
///
/// The layers in `earlier` are not read again, and the image's layers are added to them.
pub(crate) async fn export(
    ctx: &Context,
    name: &str,
    source: &mut PrivateTag,
    inspected: &Value,
    platforms: &[String],
    earlier: &mut KnownLayers,
) -> Result<Vec<Variant>, CliError> {
    let mut known = known_layers(ctx, strings(&inspected["RootFS"]["Layers"])).await?;
    known.0.extend(earlier.0.clone());
    let variants = match export_with_push(source, platforms, &known).await {
        Ok(variants) => variants,
        Err(_) => {
            ctx.note(format_args!("Reading all layers of {name} with `docker save`"));
            export_with_save(source.as_str(), platforms, &known).await.map_err(|error| cannot_prepare(name, &error))?
        }
    };
    earlier.0.extend(variants.iter().flat_map(|variant| variant.layers.0.clone()));
    Ok(variants)
}

async fn known_layers(ctx: &Context, digests: Vec<String>) -> Result<KnownLayers, CliError> {
    let path = "/swarmlite/images/known-layers";
    let layers: Vec<Layer> = match ctx.client.post(path, &[], &DigestList { digests }).await {
        Err(ClientError::Daemon { status: 404, .. }) => {
            return Err(deploy::compat::unsupported("pushed images", None));
        }
        response => decode(path, &response?)?,
    };
    Ok(KnownLayers(layers.into_iter().map(|layer| (layer.diff_id.clone(), (layer, None))).collect::<BTreeMap<_, _>>()))
}

/// Exports an image with `docker push`.
async fn export_with_push(
    source: &mut PrivateTag,
    platforms: &[String],
    known: &KnownLayers,
) -> io::Result<Vec<Variant>> {
    let listener = seams::real::env().net.listen((Ipv4Addr::LOCALHOST, 0).into()).await?;
    let sizes =
        known.0.values().map(|(layer, _)| (layer.blob.digest.clone(), layer.blob.size)).collect::<BTreeMap<_, _>>();
    let registry = LoopbackRegistry::new(Spool::new()?, sizes);
    let target = format!("{}/{REPOSITORY}:{}", listener.local_addr()?, seams::real::env().rand.id25());
    source.add_alias(&target).await?;
    let push = async |platform: Option<&str>| {
        let mut args = vec!["push"];
        args.extend(platform.into_iter().flat_map(|platform| ["--platform", platform]));
        args.push(&target);
        received_variants(&registry, &docker::output(&args).await?, platforms, known)
    };
    tokio::select! {
        biased;
        variants = push_each(platforms, push) => variants,
        error = registry.serve(&*listener) => Err(error),
    }
}

/// Returns the variants for `platforms`. `push` pushes the whole image, or one platform of it.
///
/// If the containerd image store lacks any platform of an image's index, it sends only one variant. Each other one then
/// needs its own push.
async fn push_each(
    platforms: &[String],
    push: impl AsyncFn(Option<&str>) -> io::Result<Vec<Variant>>,
) -> io::Result<Vec<Variant>> {
    let mut variants = push(None).await?;
    for wanted in platforms {
        if !variants.iter().any(|variant| platform::parse(wanted).allows(&variant.platform)) {
            // `--platform` fails if Docker is older than version 27 or the image lacks that platform.
            variants.extend(push(Some(wanted)).await.unwrap_or_default());
        }
    }
    Ok(select(variants, platforms, |variant| (variant.platform.clone(), String::new())))
}

/// Returns the variants for `platforms` among those that a push has sent. `output` is what `docker push` printed.
fn received_variants(
    registry: &LoopbackRegistry,
    output: &str,
    platforms: &[String],
    known: &KnownLayers,
) -> io::Result<Vec<Variant>> {
    let digest = output.split_once(": digest: ").and_then(|(_, rest)| rest.split(' ').next());
    let received = |digest: Option<&str>| digest.and_then(|d| registry.get(d)).ok_or_else(|| missing("a blob"));
    let assemble = |digest: Option<&str>| -> io::Result<Variant> {
        let manifest: Value = received(digest)?.json()?;
        let config = received(manifest["config"]["digest"].as_str())?;
        Variant::assemble(config, known, |index| received(manifest["layers"][index]["digest"].as_str()))
    };
    let top: Value = received(digest)?.json()?;
    match top["manifests"].as_array().map(|index| select_entries(index, platforms)) {
        Some(entries) if entries.is_empty() => Err(missing("an image")),
        Some(entries) => entries.into_iter().map(|entry| assemble(entry["digest"].as_str())).collect(),
        None => Ok(vec![assemble(digest)?]),
    }
}

/// Returns the entries of an OCI index for these platforms.
fn select_entries<'a>(index: &'a [Value], platforms: &[String]) -> Vec<&'a Value> {
    // The entries for attestations have the operating system "unknown".
    let images = index.iter().filter(|entry| entry["platform"]["os"] != "unknown").collect();
    select(images, platforms, |entry| {
        let field = |key: &str| entry["platform"][key].as_str().unwrap_or_default().to_owned();
        (Platform { os: field("os"), architecture: field("architecture") }, field("variant"))
    })
}

/// Returns the candidate that suits each of the platforms best, in their order and without repetition. If none suits
/// any, returns the first. `describe` returns a candidate's platform and its CPU variant, such as `v7`.
fn select<T>(candidates: Vec<T>, platforms: &[String], describe: impl Fn(&T) -> (Platform, String)) -> Vec<T> {
    let described: Vec<_> = candidates.iter().map(describe).collect();
    let best = |wanted: &String| {
        let (node, cpu) = (platform::parse(wanted), wanted.split('/').nth(2).unwrap_or_default());
        let suitable = described.iter().enumerate().filter(|(_, (own, _))| node.allows(own) || own.runs_on(&node));
        suitable.min_by_key(|(_, (own, own_cpu))| (!node.allows(own), own_cpu != cpu)).map(|(position, _)| position)
    };
    let mut positions: Vec<usize> = platforms.iter().filter_map(best).collect();
    if positions.is_empty() {
        positions.push(0);
    }
    let mut candidates: BTreeMap<usize, T> = candidates.into_iter().enumerate().collect();
    positions.iter().filter_map(|position| candidates.remove(position)).collect()
}

/// Exports an image with `docker save`.
async fn export_with_save(source: &str, platforms: &[String], known: &KnownLayers) -> io::Result<Vec<Variant>> {
    let mut variants = Vec::new();
    for platform in platforms {
        let archive = temporary_file()?;
        // `--platform` fails if Docker is older than version 28 or the image lacks that platform.
        if docker::run(&["save", "--platform", platform.as_str(), source], archive.try_clone()?.into()).await.is_ok() {
            variants.push(read_in_background(archive, known.clone()).await?);
        }
    }
    if variants.is_empty() {
        let archive = temporary_file()?;
        docker::run(&["save", source], archive.try_clone()?.into()).await?;
        variants.push(read_in_background(archive, known.clone()).await?);
    }
    Ok(variants)
}

/// Reads an archive on a separate thread. Compressing can take minutes, and the main thread must keep the connection to
/// the swarm alive.
async fn read_in_background(archive: File, known: KnownLayers) -> io::Result<Variant> {
    seams::DedicatedRuntime::new("compression", 1).run(async move { read_archive(&archive, &known) }).await
}

fn read_archive(mut archive: &File, known: &KnownLayers) -> io::Result<Variant> {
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
    Variant::assemble(config, known, |index| {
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn variant(name: &str) -> Variant {
        let Platform { os, architecture } = platform::parse(name);
        let config = json!({ "os": os, "architecture": architecture, "rootfs": {} }).to_string();
        let config = Spool::new().unwrap().copy_from(config.as_bytes()).unwrap();
        Variant::assemble(config, &KnownLayers::default(), |_| Err(missing("a layer"))).unwrap()
    }

    #[tokio::test]
    async fn incomplete_index_is_pushed_one_platform_at_a_time() {
        let push = async |platform: Option<&str>| match platform {
            None => Ok(vec![variant("linux/amd64")]),
            Some("linux/s390x") => Err(missing("the platform")),
            Some(platform) => Ok(vec![variant(platform)]),
        };
        for (wanted, expected) in [
            ("linux/arm64 linux/s390x linux/amd64", "linux/arm64 linux/amd64"),
            ("linux/arm64", "linux/arm64"),
            ("linux/s390x", "linux/amd64"),
        ] {
            let wanted: Vec<String> = wanted.split(' ').map(String::from).collect();
            let variants = push_each(&wanted, push).await.unwrap();
            let found: Vec<String> = variants.iter().map(|variant| variant.platform.image_platform()).collect();
            assert_eq!(found.join(" "), expected);
        }
    }

    #[test]
    fn index_entries_are_selected_by_platform() {
        let index =
            [("unknown", "unknown", ""), ("linux", "amd64", ""), ("linux", "arm", "v6"), ("linux", "arm", "v7")].map(
                |(os, arch, variant)| json!({ "platform": { "os": os, "architecture": arch, "variant": variant } }),
            );
        let select = |platforms: [&str; 2]| select_entries(&index, &platforms.map(String::from));
        assert_eq!(select(["linux/arm/v7", "linux/amd64"]), [&index[3], &index[1]]);
        assert_eq!(select(["linux/arm64", "linux/amd64"]), [&index[2], &index[1]]);
        assert_eq!(select(["linux/riscv64", "linux/s390x"]), [&index[1]]);
    }
}
