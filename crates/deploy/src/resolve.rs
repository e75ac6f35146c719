//! Pins an image to its digest, so that all nodes run the same image even if its tag is moved.

use crate::context::Context;
use docker_api::client::ClientError;
use docker_api::{ContainerSpec, ImageLookupRequest, Platform, PushedImage, ResolvedImage, ServiceSpec};
use logins::{is_login, registry_of};
use model::{ImageReference, familiar_name};
use serde::Deserialize;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The endpoint that looks up several images. A manager that has it tries the swarm's logins in every lookup.
pub(crate) const LOOKUP_PATH: &str = "/swarmlite/images/resolve";
/// The timeout for the registry lookup. After a timeout, the service is created without a digest.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// A command stops querying a registry after this many consecutive timeouts. Otherwise, a stack deployment would wait
/// for a timeout on every service.
const MAX_TIMEOUTS: u32 = 2;

/// The consecutive timeouts of each registry during one command.
pub type RegistryTimeouts = RefCell<BTreeMap<String, u32>>;

/// The response of `GET /distribution/{image}/json`.
#[derive(Debug, Deserialize)]
struct Distribution {
    #[serde(rename = "Descriptor")]
    descriptor: Descriptor,
    /// `null` for a tag that is a single OCI manifest.
    #[serde(rename = "Platforms")]
    platforms: Option<Vec<ImagePlatform>>,
}

#[derive(Debug, Deserialize)]
struct Descriptor {
    digest: String,
}

#[derive(Debug, Deserialize)]
struct ImagePlatform {
    #[serde(default)]
    architecture: String,
    #[serde(default)]
    os: String,
}

/// The error for an image whose digest could not be resolved.
#[derive(Debug, thiserror::Error)]
#[error(
    "image {image} could not be accessed on a registry to record\nits digest. Each node will access {image} \
     independently,\npossibly leading to different nodes running different\nversions of the image.\n"
)]
pub struct UnpinnedImage {
    image: String,
    /// Whether the registry rejected the request because credentials were missing or wrong.
    pub(crate) is_unauthorized: bool,
    /// Whether the manager has also tried the logins that services and nodes have stored.
    has_tried_stored_logins: bool,
}

/// Writes the image's digest and platforms into the spec.
///
/// # Errors
/// Fails if the registry does not provide a digest.
pub async fn pin_image(
    ctx: &dyn Context,
    registry_timeouts: &RegistryTimeouts,
    auth: &[(&str, String)],
    spec: &mut ServiceSpec,
) -> Result<(), UnpinnedImage> {
    let container = spec.task_template.container_spec.as_ref().filter(|container| !is_pinned(container));
    let Some(container) = container else { return Ok(()) };
    let found = look_up(ctx, registry_timeouts, auth, &container.image).await;
    let has_tried_stored_logins =
        found.is_denied && ctx.client().post(LOOKUP_PATH, &[], &ImageLookupRequest::default()).await.is_ok();
    pin_to(&found, has_tried_stored_logins, spec)
}

/// Looks an image up with Docker's API.
pub(crate) async fn look_up(
    ctx: &dyn Context,
    registry_timeouts: &RegistryTimeouts,
    auth: &[(&str, String)],
    image: &str,
) -> ResolvedImage {
    let (registry, unresolved) =
        (registry_of(image), ResolvedImage { name: image.to_owned(), ..ResolvedImage::default() });
    let timeouts = registry_timeouts.borrow().get(&registry).copied().unwrap_or(0);
    let is_unreachable = timeouts >= MAX_TIMEOUTS;
    if is_unreachable && !is_pushed(ctx, image).await {
        return ResolvedImage { error: "the registry does not respond".to_owned(), ..unresolved };
    }
    let path = format!("/distribution/{image}/json");
    let found = ctx.client().get_with_timeout::<Distribution>(&path, auth, REGISTRY_TIMEOUT).await;
    let timed_out = matches!(found, Err(ClientError::Timeout { .. }));
    registry_timeouts.borrow_mut().insert(registry, if timed_out || is_unreachable { timeouts + 1 } else { 0 });
    match found {
        Ok(found) if found.descriptor.digest.contains(':') => {
            let platforms =
                found.platforms.into_iter().flatten().map(|p| Platform { os: p.os, architecture: p.architecture });
            let (digest, is_login_accepted) = (found.descriptor.digest, !auth.is_empty());
            ResolvedImage { digest, platforms: platforms.collect(), is_login_accepted, ..unresolved }
        }
        Ok(_) => ResolvedImage { error: "the registry returned no digest".to_owned(), ..unresolved },
        Err(ClientError::Daemon { status, message }) => {
            let is_denied = docker_api::is_registry_denial(status, &message);
            ResolvedImage {
                error: message.replace(char::is_control, " "),
                is_denied,
                is_not_found: status == 404 && !is_denied,
                needs_login: is_denied || model::is_rate_limit(status, &message),
                ..unresolved
            }
        }
        Err(error) => ResolvedImage { error: error.to_string(), ..unresolved },
    }
}

/// Writes the result of a lookup into the spec.
pub(crate) fn pin_to(
    found: &ResolvedImage,
    has_tried_stored_logins: bool,
    spec: &mut ServiceSpec,
) -> Result<(), UnpinnedImage> {
    let task = &mut spec.task_template;
    let Some(container) = task.container_spec.as_mut().filter(|container| !is_pinned(container)) else {
        return Ok(());
    };
    if found.digest.is_empty() {
        return Err(UnpinnedImage {
            image: container.image.clone(),
            is_unauthorized: found.is_denied,
            has_tried_stored_logins,
        });
    }
    container.image = format!("{}@{}", container.image, found.digest);
    let platforms = found.platforms.iter().cloned().map(|found| platform(found.os, found.architecture));
    task.placement.get_or_insert_default().platforms = platforms.collect();
    Ok(())
}

fn is_pinned(container: &ContainerSpec) -> bool {
    ImageReference::new(&container.image).is_pinned()
}

/// Returns the digest of `image`, if the rest of it is exactly `tag`.
pub(crate) fn digest_of_tag<'a>(image: &'a str, tag: &str) -> Option<&'a str> {
    let reference = ImageReference::new(image);
    reference.digest().filter(|_| reference.without_digest() == tag)
}

/// Returns whether the image was pushed to the swarm, so that resolving it needs no registry.
async fn is_pushed(ctx: &dyn Context, image: &str) -> bool {
    pushed_tags(ctx).await.is_ok_and(|tags| tags.contains(&familiar_name(image)))
}

/// Returns the tags of the images that were pushed to the swarm.
pub(crate) async fn pushed_tags(ctx: &dyn Context) -> Result<BTreeSet<String>, ClientError> {
    match ctx.client().get::<Vec<PushedImage>>("/swarmlite/images", &[("copies", "0".to_owned())]).await {
        Ok(pushed) => Ok(pushed.into_iter().flat_map(|image| image.tags).collect::<BTreeSet<_>>()),
        // Docker has no pushed images, and a proxy in front of it may deny the path.
        Err(ClientError::Daemon { status: 403 | 404, .. }) => Ok(BTreeSet::new()),
        Err(error) => Err(error),
    }
}

/// Copies the existing image into the spec, together with the platforms that were resolved with its digest.
pub(crate) fn keep_image(spec: &mut ServiceSpec, existing: &ServiceSpec) {
    let (task, existing) = (&mut spec.task_template, &existing.task_template);
    let (Some(container), Some(kept)) = (&mut task.container_spec, &existing.container_spec) else { return };
    let gains_digest = is_pinned(kept) && !is_pinned(container);
    container.image.clone_from(&kept.image);
    if let (Some(placement), Some(kept)) = (&mut task.placement, &existing.placement)
        && gains_digest
        && placement.platforms.is_empty()
    {
        placement.platforms.clone_from(&kept.platforms);
    }
}

/// Converts an image platform to a placement platform. The architecture `arm` is cleared, so that any architecture
/// matches. Comparing `arm` with a node's architecture would require the variant (such as `v7`).
pub fn platform(os: String, architecture: String) -> Platform {
    let architecture = if architecture.eq_ignore_ascii_case("arm") { String::new() } else { architecture };
    Platform { architecture, os }
}

// === impl UnpinnedImage ===

impl UnpinnedImage {
    /// Falls back to the digest that the service already has for the same tag, and returns a warning. Returns `None`
    /// and leaves the image unpinned in two cases: the service has no such digest, or the registry requires credentials
    /// and the lookup had none.
    pub fn keep_digest(
        &self,
        auth: &[(&str, String)],
        spec: &mut ServiceSpec,
        existing: &ServiceSpec,
    ) -> Option<String> {
        // Docker looks an image up with this command's credentials only. If it sent none, the
        // nodes may still pull a newer image with those of an earlier deployment.
        if self.is_unauthorized && !self.has_tried_stored_logins && !auth.iter().any(|(_, header)| is_login(header)) {
            return None;
        }
        let image = &self.image;
        let kept = existing.task_template.container_spec.as_ref()?;
        digest_of_tag(&kept.image, image)?;
        keep_image(spec, existing);
        let name = &spec.name;
        Some(match self.is_unauthorized {
            true => format!(
                "the registry denied access to image {image}: service {name} keeps its current digest; run `docker \
                 login` and try again with --with-registry-auth. Other changes to the service are not affected"
            ),
            false => format!(
                "image {image} could not be accessed on a registry to check for a newer version: service {name} keeps \
                 its current digest"
            ),
        })
    }
}
