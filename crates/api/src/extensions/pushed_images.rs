//! `/swarmlite/images`: endpoints for pushed images, which the managers store so that the swarm needs no registry.
//! Clients can push, list and remove such images, and resolve their names to digests.

use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use crate::{Api, convert, state::lookup};
use control::change::image::{self, ImageRejection};
use docker_api::{DigestList, Failure, ImageCommitRequest, PushedImage, errors};
use images::{ImageError, Repository};
use model::{Digest, Image, Meta, Platform, image_key};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a client may take to send one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(600);

/// `GET /swarmlite/images`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let state = api.read(request).await?;
    let copies = if state.images().len() == 0 { BTreeMap::new() } else { repository(api)?.copies().await };
    let mut services: BTreeMap<Digest, Vec<String>> = BTreeMap::new();
    for service in state.services() {
        if let Some((id, _)) = service.spec.task.container().and_then(|container| container.pushed_image()) {
            services.entry(id).or_default().push(service.spec.name.to_string());
        }
    }
    services.values_mut().for_each(|names| names.sort());
    let images = state.images().map(|image| PushedImage {
        id: image.id.to_string(),
        tags: image.tags.iter().cloned().collect(),
        platform: format!("{}/{}", image.platform.os, image.platform.architecture),
        size: image.size,
        pushed_at: convert::time(image.pushed_at),
        services: services.remove(&image.id).unwrap_or_default(),
        copies: copies.values().filter(|complete| complete.contains(&image.id)).count() as u64,
        managers: copies.len() as u64,
    });
    Ok(json(&images.collect::<Vec<_>>()))
}

/// `POST /swarmlite/images/known-layers`. This is the first request of a push, so it also checks that the swarm
/// supports pushed images.
pub(crate) async fn known_layers(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let diff_ids = digests(&mut request).await?;
    image::check_supported(&api.read(&request).await?).map_err(rejected)?;
    Ok(json(&repository(api)?.known_layers(&diff_ids).await.map_err(failed)?))
}

/// `POST /swarmlite/images/missing-chunks`
pub(crate) async fn missing_chunks(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let chunks = digests(&mut request).await?;
    Ok(json(&repository(api)?.missing_chunks(&chunks).await.map_err(failed)?))
}

/// `PUT /swarmlite/images/chunks/{digest}`
pub(crate) async fn upload(api: &Api, mut request: Request, digest: &str) -> Result<Reply, Failure> {
    let digest = digest.parse().map_err(Failure::bad_request)?;
    let data = request.bytes_within(CHUNK_TIMEOUT).await?;
    repository(api)?.upload(&digest, data).await.map_err(failed)?;
    Ok(empty())
}

/// `POST /swarmlite/images`: copies an uploaded image to a majority of the managers, and then records it in the swarm's
/// state.
pub(crate) async fn commit(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: ImageCommitRequest = request.json().await?;
    let tag = image_key(&sent.name);
    if !docker_api::is_reference(&sent.name) || sent.name.contains('@') || tag.starts_with("sha256:") {
        return Err(Failure::bad_request("invalid image name: expected NAME or NAME:TAG, without a digest"));
    }
    let digest: Digest = sent.manifest.parse().map_err(Failure::bad_request)?;
    let (manifest, config) = repository(api)?.finish_upload(&digest).await.map_err(failed)?;
    let pushed = Image {
        id: manifest.config.clone(),
        meta: Meta::default(),
        tags: [tag].into(),
        manifest: digest,
        platform: Platform { os: config.os, architecture: config.architecture },
        size: manifest.size(),
        pushed_at: api.now(),
    };
    api.change(|state, now| Ok(image::push(state, pushed.clone(), now).map_err(rejected)?)).await?;
    Ok(empty())
}

/// `DELETE /swarmlite/images/{name}`
pub(crate) async fn remove(api: &Api, request: Request, name: &str) -> Result<Reply, Failure> {
    let force = request.query.is_on("force");
    api.change(|state, now| Ok(image::remove(state, name, force, now).map_err(rejected)?)).await?;
    Ok(empty())
}

/// `GET /distribution/{name}/json`, with which clients pin a tag to a digest. A pushed image takes precedence over a
/// registry's image of the same name.
pub(crate) async fn resolve(api: &Api, mut request: Request, name: &str) -> Result<Reply, Failure> {
    let Ok(store) = api.store() else { return api.proxy(&mut request).await };
    let state = api.current_fail_fast().await.unwrap_or_else(|_| store.local());
    let Some(image) = image::find(&state, name) else { return api.proxy(&mut request).await };
    Ok(json(&serde_json::json!({
        "Descriptor": { "mediaType": "application/vnd.oci.image.config.v1+json", "digest": image.id, "size": 0 },
        "Platforms": [{ "os": image.platform.os, "architecture": image.platform.architecture }],
    })))
}

/// Fails if demoting the node would make a pushed image unavailable.
pub(crate) async fn check_demotion(api: &Api, node: &str) -> Result<(), Failure> {
    let state = api.store()?.local();
    let manager = lookup::node(&state, node).ok().filter(|node| node.manager.is_some() && state.images().len() > 0);
    let Some(manager) = manager else { return Ok(()) };
    let Some(id) = repository(api)?.only_copy_on(&manager.id).await else { return Ok(()) };
    let node = convert::node_with_hostname(&state, &manager.id, "").hostname;
    let advice = "wait until `swarmlite image ls` shows more copies";
    Err(Failure::new(409, format_args!("cannot demote node {node}: it has the only copy of image {id}; {advice}")))
}

fn repository(api: &Api) -> Result<Arc<Repository>, Failure> {
    // If this node is not a manager, return the error of `store()`, which explains why.
    api.store()?;
    api.deps().swarm.images().ok_or_else(|| Failure::new(503, errors::MANAGER_NOT_READY))
}

async fn digests(request: &mut Request) -> Result<Vec<Digest>, Failure> {
    let list: DigestList = request.json().await?;
    list.digests.iter().map(|digest| digest.parse().map_err(Failure::bad_request)).collect()
}

fn rejected(rejection: ImageRejection) -> Failure {
    Failure::new(if matches!(rejection, ImageRejection::NotFound(_)) { 404 } else { 409 }, rejection)
}

fn failed(error: ImageError) -> Failure {
    match error {
        ImageError::Invalid(_) => Failure::bad_request(error),
        ImageError::Missing(_) => Failure::new(409, format_args!("{error}: push the image again")),
        ImageError::Disk(_) => Failure::new(507, error),
        ImageError::Peer(_) | ImageError::Unavailable(_) | ImageError::NotReplicated(_) => Failure::new(503, error),
    }
}
