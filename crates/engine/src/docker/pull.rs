//! Pulls images through the Docker Engine.
//!
//! As in Docker Swarm's executor, every task pulls its image, unless the image is referenced by digest and already
//! present. A failed pull is fatal only if the image is missing. In addition, pulls of the same image run one at a
//! time, and tasks reuse a recent result. Tasks that start together therefore do not each wait for the registry.
//!
//! The engine sends its first progress report after it has received the image's manifest. If the node already has the
//! image, the pull waits only [`MANIFEST_TIMEOUT`] for that report. On a timeout, the task uses the local image. If the
//! image is missing, the much longer [`PULL_IDLE_TIMEOUT`] applies, because the engine may send nothing while a pull is
//! queued or the registry is slow.
//!
//! A pull that the registry rejects, also because of a rate limit, is retried with the node's `docker login`
//! credentials, and then anonymously.

use super::raw::{self, RawResponse};
use super::{DockerEngine, READ_TIMEOUT};
use crate::EngineError;
use bollard::errors::Error as Bollard;
use bollard::query_parameters::CreateImageOptionsBuilder;
use futures::StreamExt as _;
use model::ImageReference;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The engine is considered hung if a pull reports no progress for this long.
pub(super) const PULL_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// No pull takes longer than this.
pub(super) const PULL_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long to wait for the registry's manifest if the image is already on the node.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Size limit for an image description.
const MAX_DESCRIPTION_BYTES: usize = 16 << 20;
/// How long a pull's result is reused by other tasks, provided that the image is present.
const RESULT_TTL: Duration = Duration::from_secs(10);
/// Maximum number of images whose last pull is tracked.
const MAX_TRACKED_IMAGES: usize = 256;

/// Recent pulls, keyed by image reference.
#[derive(Debug, Default)]
pub(super) struct RecentPulls(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<LastPull>>>>);

/// The most recent pull of an image.
#[derive(Debug, Default)]
struct LastPull {
    ended: Option<Instant>,
    /// The last time that a task finished its pull, or reused this one, with the image on the node.
    confirmed: Option<Instant>,
}

/// How much of an image the engine has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LocalImage {
    Missing,
    /// The containerd image store knows the name, but has no layers for this node's platform.
    OtherPlatform,
    Complete,
}

// === impl RecentPulls ===

impl RecentPulls {
    /// Returns the lock that serializes pulls of an image.
    fn lock_for(&self, image: &str) -> Arc<tokio::sync::Mutex<LastPull>> {
        let mut pulls = self.0.lock();
        if pulls.len() >= MAX_TRACKED_IMAGES {
            // Evict unused entries. At worst an image is pulled again.
            pulls.retain(|_, p| Arc::strong_count(p) > 1);
        }
        Arc::clone(pulls.entry(image.to_owned()).or_default())
    }
}

/// Rejects a reference with a character that could change the path or query of a request.
pub(super) fn check_reference(image: &str) -> Result<(), EngineError> {
    let is_safe = image.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-+:/@[]".contains(&b));
    if is_safe { Ok(()) } else { Err(EngineError::Rejected(format!("invalid reference format: {image:?}"))) }
}

fn is_fresh(ended: Instant) -> bool {
    ended.elapsed() < RESULT_TTL
}

// === impl DockerEngine ===

impl DockerEngine {
    pub(super) async fn pull_image(&self, image: &str, registry_auth: Option<&str>) -> Result<(), EngineError> {
        if image.is_empty() {
            return Err(EngineError::Rejected("invalid reference format: no image was given".into()));
        }
        let image = &ImageReference::new(image).with_default_tag();
        if self.can_skip_pull(image).await? {
            return Ok(());
        }
        let (pulls, waiting_since) = (self.pulls.lock_for(image), Instant::now());
        let mut last = tokio::time::timeout(PULL_TIMEOUT, pulls.lock())
            .await
            .map_err(|_| EngineError::Timeout { call: "pull an image", after: PULL_TIMEOUT })?;
        // Another task may have pulled the image while this task waited for the lock.
        if last.confirmed.is_some_and(|at| at > waiting_since) {
            return Ok(());
        }
        let local = self.local_image(image).await?;
        let present = local != LocalImage::Missing;
        if present && last.ended.is_some_and(is_fresh) {
            last.confirmed = Some(Instant::now());
            return Ok(());
        }
        let pulled = self.pull_with_fallbacks(image, registry_auth, local).await;
        if let Err(e) = &pulled
            && e.is_unavailable()
        {
            // The engine failed, so nothing is known about the registry or whether the local image is current.
            return pulled;
        }
        let now = Instant::now();
        *last = LastPull { ended: Some(now), confirmed: (pulled.is_ok() || present).then_some(now) };
        match pulled {
            Ok(()) => Ok(()),
            Err(e) if present => {
                tracing::warn!(image, "pull failed, using the local image: {e}");
                Ok(())
            }
            Err(e) => Err(EngineError::NotFound(format!("No such image: {image} (pull failed: {e})"))),
        }
    }

    async fn can_skip_pull(&self, image: &str) -> Result<bool, EngineError> {
        let reference = ImageReference::new(image);
        if reference.is_image_id() {
            // There is nothing to pull. If the image is missing, creating the container fails.
            return Ok(true);
        }
        let may_skip = reference.is_pinned() || self.prefer_offline_images;
        Ok(may_skip && self.local_image(image).await? == LocalImage::Complete)
    }

    /// Returns how much of the image the engine has. Uses a raw request, because bollard cannot parse Docker's response
    /// if the image is for another platform. That response contains `"RootFS": {}`.
    async fn local_image(&self, image: &str) -> Result<LocalImage, EngineError> {
        check_reference(image)?;
        let version = self.client().await?.client_version();
        let request = http::Request::get(format!("/v{version}/images/{image}/json"));
        match self.raw_request("inspect an image", READ_TIMEOUT, request, Vec::new(), MAX_DESCRIPTION_BYTES).await? {
            RawResponse::Complete(http::StatusCode::NOT_FOUND, _) => Ok(LocalImage::Missing),
            RawResponse::Complete(status, body) if status.is_success() => {
                let description: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
                let lacks_layers =
                    description.get("RootFS").is_some_and(|fs| fs["Type"].as_str().is_none_or(str::is_empty));
                Ok(if lacks_layers { LocalImage::OtherPlatform } else { LocalImage::Complete })
            }
            RawResponse::Complete(status, body) => Err(raw::response_error(status, &body)),
            RawResponse::Upgraded(..) => {
                Err(EngineError::Failed("failed to inspect an image: unexpected HTTP 101 from Docker".into()))
            }
        }
    }

    /// Pulls with the service's login. If the registry rejects it, retries with the node's login and then anonymously.
    /// The anonymous attempt is needed because an expired login fails even for a public image. Returns the first error
    /// if every attempt is rejected.
    async fn pull_with_fallbacks(
        &self,
        image: &str,
        registry_auth: Option<&str>,
        local: LocalImage,
    ) -> Result<(), EngineError> {
        let Some(rejection) = self.pull_once(image, registry_auth, local).await? else { return Ok(()) };
        let own = self.node_login(image).await.filter(|own| Some(own.as_str()) != registry_auth);
        let anonymous = registry_auth.map(|_| None);
        for auth in own.as_deref().map(Some).into_iter().chain(anonymous) {
            let login = if auth.is_some() { "with this node's login" } else { "without a login" };
            tracing::info!(image, "the registry rejected the pull; retrying {login}: {rejection}");
            if self.pull_once(image, auth, local).await?.is_none() {
                return Ok(());
            }
        }
        Err(EngineError::Rejected(format!(
            "{rejection}; if the image needs a login, run `docker login` and deploy with --with-registry-auth"
        )))
    }

    /// Reads the node's login for the image's registry. The login is not cached, so a new `docker login` needs no
    /// restart.
    pub(super) async fn node_login(&self, image: &str) -> Option<String> {
        match logins::header(&*seams::real::env().disk, self.docker_config.as_ref()?, image).await {
            Ok(header) => logins::is_login(&header).then_some(header),
            Err(error) => {
                tracing::warn!(image, "failed to read this node's registry login: {error}");
                None
            }
        }
    }

    /// Returns `None` if the pull succeeded, and the rejection if it may succeed with another login.
    async fn pull_once(
        &self,
        image: &str,
        registry_auth: Option<&str>,
        local: LocalImage,
    ) -> Result<Option<EngineError>, EngineError> {
        let mut client = self.client().await?;
        if let Some(auth) = registry_auth {
            let header = match sensitive_header(auth) {
                Ok(header) => header,
                Err(invalid) => return Ok(Some(invalid)),
            };
            client = client.with_request_modifier(move |mut request| {
                request.headers_mut().insert("x-registry-auth", header.clone());
                request
            });
        }
        let options = CreateImageOptionsBuilder::new().from_image(image).build();
        let mut progress = std::pin::pin!(client.create_image(Some(options), None, None).peekable());
        if local == LocalImage::Complete
            && tokio::time::timeout(MANIFEST_TIMEOUT, progress.as_mut().peek()).await.is_err()
        {
            return Err(EngineError::Failed(format!("the registry did not respond within {MANIFEST_TIMEOUT:?}")));
        }
        let deadline = Instant::now() + PULL_TIMEOUT;
        while Instant::now() < deadline {
            match tokio::time::timeout(PULL_IDLE_TIMEOUT, progress.next()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(_))) => {}
                Ok(Some(Err(e))) => {
                    let is_rejected = is_login_rejected(&e);
                    let error = self.error("pull an image", PULL_IDLE_TIMEOUT, e);
                    return if is_rejected { Ok(Some(error)) } else { Err(error) };
                }
                Err(_) => {
                    return Err(EngineError::Timeout { call: "make progress with a pull", after: PULL_IDLE_TIMEOUT });
                }
            }
        }
        Err(EngineError::Timeout { call: "finish a pull", after: PULL_TIMEOUT })
    }
}

/// Returns whether a failed pull may succeed with another login. This matches on the message, because the engine
/// forwards the registry's error text, usually with status 500 or 404.
fn is_login_rejected(error: &Bollard) -> bool {
    const PHRASES: [&str; 7] =
        ["unauthorized", "denied", "forbidden", "authenticat", "authoriz", "credentials", "docker login"];
    let (status, message) = match error {
        Bollard::DockerResponseServerError { status_code, message } => (*status_code, message),
        Bollard::DockerStreamError { error } => (200, error),
        _ => return false,
    };
    // A registry's rate limit applies to each login separately.
    model::is_rate_limit(status, message) || PHRASES.iter().any(|phrase| message.to_ascii_lowercase().contains(phrase))
}

pub(super) fn sensitive_header(auth: &str) -> Result<http::HeaderValue, EngineError> {
    let mut value = http::HeaderValue::from_str(auth).map_err(|_| {
        EngineError::Rejected("the registry credentials contain characters that are invalid in an HTTP header".into())
    })?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_credentials_are_rejected_without_leaking() {
        let error = sensitive_header("sec\nret").unwrap_err().to_string();
        assert!(!error.contains("ret\n") && !error.contains("sec\n"), "{error}");
    }

    #[test]
    fn only_the_engine_reports_a_rejected_login() {
        assert!(is_login_rejected(&Bollard::DockerStreamError { error: "Unauthorized".into() }));
        for error in ["toomanyrequests: retry later", "unexpected status code: 429 Too Many Requests"] {
            assert!(is_login_rejected(&Bollard::DockerStreamError { error: error.into() }), "{error}");
        }
        assert!(!is_login_rejected(&Bollard::DockerStreamError { error: "manifest unknown".into() }));
        assert!(!is_login_rejected(&Bollard::SocketNotFoundError("denied".into())));
    }

    #[test]
    fn recent_pulls_are_bounded() {
        let pulls = RecentPulls::default();
        for n in 0..3 * MAX_TRACKED_IMAGES {
            drop(pulls.lock_for(&format!("image:{n}")));
        }
        assert!(pulls.0.lock().len() <= MAX_TRACKED_IMAGES);
    }
}
