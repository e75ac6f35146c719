//! `/swarmlite/images`: endpoints for pushed images, which the managers store so that the swarm needs no registry.
//! Clients can push, list and remove such images, and resolve their names to digests.

use crate::Api;
use crate::handlers::{image_lookup, services::registry_auth};
use crate::state::repository::repository;
use crate::swarm::NotManager;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use control::change::image::{self, ImageRejection};
use docker_api::{DigestList, Failure, ImageCommitRequest, PushedImage};
use images::{Hold, ImageError, PushStage};
use model::{Digest, Image, ImageReference, Meta, Platform, Timestamp, image_key};
use seams::RandExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a client may take to send one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(600);

/// `GET /swarmlite/images`. With `unfinished`, it also lists the unfinished pushes on this manager.
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let state = api.read(request).await?;
    // Counting the copies waits for every manager.
    let skips_copies = state.images().len() == 0 || request.query.get("copies") == "0";
    let copies = if skips_copies { BTreeMap::new() } else { repository(api)?.copies().await };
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
        platform: image.platforms().map(|p| format!("{}/{}", p.os, p.architecture)).collect::<Vec<_>>().join(","),
        size: image.size,
        pushed_at: convert::time(image.pushed_at),
        services: services.remove(&image.id).unwrap_or_default(),
        copies: copies.values().filter(|complete| complete.contains(&image.id)).count() as u64,
        managers: copies.len() as u64,
        unfinished: String::new(),
    });
    let mut images: Vec<PushedImage> = images.collect();
    if request.query.is_on("unfinished")
        && api.grant().is_none()
        && let Ok(repository) = repository(api)
    {
        let pushes = repository.unfinished_pushes().await.map_err(failed)?;
        let now = api.now().since(Timestamp(0));
        images.extend(pushes.into_iter().map(|push| PushedImage {
            id: push.id.to_string(),
            size: push.size,
            pushed_at: convert::time(Timestamp::from_unix(now.saturating_sub(push.idle_for))),
            unfinished: match push.stage {
                PushStage::Uploading => "uploading".into(),
                PushStage::Interrupted => "interrupted".into(),
                PushStage::Committing => "committing".into(),
            },
            ..PushedImage::default()
        }));
    }
    Ok(json(&images))
}

/// `POST /swarmlite/images/known-layers`
pub(crate) async fn known_layers(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let diff_ids = digests(&mut request).await?;
    // The response must cover every image that the swarm has recorded.
    api.read(&request).await?;
    Ok(json(&repository(api)?.known_layers(&diff_ids).await.map_err(failed)?))
}

/// `GET /swarmlite/images/multi-platform`: succeeds, because the swarm accepts images with several platforms. The CLI
/// of release 0.6.0 asks before it builds.
pub(crate) async fn multi_platform(api: &Api, request: &Request) -> Result<Reply, Failure> {
    api.read(request).await?;
    Ok(json(&serde_json::json!({})))
}

/// `POST /swarmlite/images/missing-chunks`
pub(crate) async fn missing_chunks(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let chunks = digests(&mut request).await?;
    Ok(json(&repository(api)?.missing_chunks(&chunks).await.map_err(failed)?))
}

/// `PUT /swarmlite/images/chunks/{digest}`
pub(crate) async fn upload(api: &Api, mut request: Request, digest: &str) -> Result<Reply, Failure> {
    let digest = digest.parse().map_err(Failure::bad_request)?;
    let repository = repository(api)?;
    let _receiving = repository.receiving(&digest).await.map_err(failed)?;
    let data = request.bytes_within(CHUNK_TIMEOUT).await?;
    repository.upload(&digest, data).await.map_err(failed)?;
    Ok(empty())
}

/// `POST /swarmlite/images`: copies an uploaded image to a majority of the managers, and then records it in the swarm's
/// state.
pub(crate) async fn commit(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: ImageCommitRequest = request.json().await?;
    let tag = image_key(&sent.name);
    api.name_requested_object(&tag, &BTreeMap::new());
    let name = ImageReference::new(&sent.name);
    if !name.is_valid() || name.is_pinned() || tag.starts_with("sha256:") {
        return Err(Failure::bad_request("invalid image name: expected NAME or NAME:TAG, without a digest"));
    }
    let digest: Digest = sent.manifest.parse().map_err(Failure::bad_request)?;
    let (repository, hold) =
        (repository(api)?, Hold { manifest: digest.clone(), push: api.deps().env.rand.next_u64() });
    if !api.is_admin() {
        repository.verify_layers(&digest).await.map_err(failed)?;
    }
    let (manifest, platforms) = repository.finish_upload(&hold).await.map_err(failed)?;
    let mut platforms = platforms.into_iter();
    let pushed = Image {
        id: manifest.config.clone(),
        meta: Meta::default(),
        tags: BTreeSet::from([tag]),
        manifest: digest,
        platform: platforms.next().unwrap_or_default(),
        other_platforms: platforms.collect(),
        size: manifest.size(),
        pushed_at: api.now(),
    };
    api.change(|state, now| Ok(image::push(state, pushed.clone(), now).map_err(rejected)?)).await?;
    repository.confirm(&hold).await;
    Ok(empty())
}

/// `DELETE /swarmlite/images/{name}`: removes a tag, an image or an unfinished push, and frees this manager's space.
/// The other managers free theirs in their next round of maintenance, or as soon as a push needs it.
pub(crate) async fn remove(api: &Api, request: Request, name: &str) -> Result<Reply, Failure> {
    let force = request.query.is_on("force");
    // An unfinished push belongs to no stack.
    if api.grant().is_some() || !abandon_push(api, name, force).await? {
        api.change(|state, now| Ok(image::remove(state, name, force, now).map_err(rejected)?)).await?;
    }
    if let Ok(repository) = repository(api)
        && let Err(error) = repository.collect_garbage().await
    {
        return Err(Failure::new(500, format_args!("removed image {name}, but failed to free its space: {error}")));
    }
    Ok(empty())
}

/// Gives up the unfinished push whose ID starts with `name`. Returns false if there is none.
async fn abandon_push(api: &Api, name: &str, force: bool) -> Result<bool, Failure> {
    let digits = name.trim_start_matches("sha256:");
    let is_id = digits.len() >= image::MIN_ID_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let Some(repository) = repository(api).ok().filter(|_| is_id) else { return Ok(false) };
    let pushes = repository.unfinished_pushes().await.map_err(failed)?;
    let Some(push) = pushes.iter().find(|push| push.id.hex().starts_with(digits)) else { return Ok(false) };
    let reason = match push.stage {
        PushStage::Committing => "the managers are storing its image; wait until the push has ended",
        PushStage::Uploading if !force => "its client was active recently; wait, or use --force to make the push fail",
        PushStage::Uploading | PushStage::Interrupted => {
            return repository.abandon(&push.id).await.map(|()| true).map_err(failed);
        }
    };
    Err(Failure::new(409, format_args!("cannot remove unfinished push {name}: {reason}")))
}

/// `GET /distribution/{name}/json`, with which clients pin a tag to a digest. A pushed image takes precedence over a
/// registry's image of the same name, on every node.
pub(crate) async fn resolve(api: &Api, mut request: Request, name: &str) -> Result<Reply, Failure> {
    let Some((id, platforms)) = find(api, name).await? else {
        return resolve_in_registry(api, &mut request, name).await;
    };
    let platforms = platforms.iter().map(|p| (&p.os, &p.architecture));
    Ok(distribution("application/vnd.oci.image.config.v1+json", &id.to_string(), platforms))
}

/// Asks the engine. If the client has no login and the registry refuses, tries those of the swarm. The client would
/// otherwise remove the digest from its services, which replaces their tasks.
async fn resolve_in_registry(api: &Api, request: &mut Request, name: &str) -> Result<Reply, Failure> {
    let reply = api.proxy_for_anyone(request).await?;
    if reply.status().is_success() || !matches!(registry_auth(request), Ok(None)) {
        return Ok(reply);
    }
    let found = image_lookup::resolve_deployed(api, name, None).await.filter(|found| !found.digest.is_empty());
    Ok(found.map_or(reply, |found| {
        distribution("", &found.digest, found.platforms.iter().map(|p| (&p.os, &p.architecture)))
    }))
}

fn distribution<'a>(
    media_type: &str,
    digest: &str,
    platforms: impl Iterator<Item = (&'a String, &'a String)>,
) -> Reply {
    let platforms: Vec<serde_json::Value> =
        platforms.map(|(os, architecture)| serde_json::json!({ "os": os, "architecture": architecture })).collect();
    json(&serde_json::json!({
        "Descriptor": { "mediaType": media_type, "digest": digest, "size": 0 },
        "Platforms": platforms,
    }))
}

/// Returns the ID and platforms of the pushed image with this name. Fails if the swarm's current state is unavailable,
/// because a stale answer or a registry's answer would make the client deploy another image.
async fn find(api: &Api, name: &str) -> Result<Option<(Digest, Vec<Platform>)>, Failure> {
    match api.deps().swarm.store() {
        Ok(_) => {
            let state = api.current_fail_fast().await?;
            Ok(image::find(&state, name).map(|image| (image.id.clone(), image.platforms().cloned().collect())))
        }
        Err(NotManager::NoSwarm) => Ok(None),
        Err(_) if !ImageReference::new(name).is_valid() => Ok(None),
        Err(_) => api.deps().swarm.find_pushed_image(name).await.map_err(|reason| {
            let advice = "try again, or send the request to a manager";
            Failure::new(
                503,
                format_args!("cannot check whether image {name} was pushed to the swarm: {reason}; {advice}"),
            )
        }),
    }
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
        ImageError::Disk(_) | ImageError::NoSpace(_) => Failure::new(507, error),
        ImageError::Peer(_)
        | ImageError::Unreachable(_)
        | ImageError::Recovering
        | ImageError::Unavailable(_)
        | ImageError::NotReplicated(_) => Failure::new(503, error),
    }
}
