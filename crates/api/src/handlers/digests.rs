//! Pins images to their digest. Since API 1.30 clients resolve the digest themselves; the daemon does it for older
//! clients.

use crate::Api;
use crate::handlers::image_lookup;
use crate::transport::request::{ApiVersion, Request};
use docker_api::ServiceSpec;
use http::{HeaderName, HeaderValue};
use model::ImageReference;
use serde_json::Value;
use std::time::Duration;

/// The header with the registry credentials.
const REGISTRY_AUTH_HEADER: &str = "x-registry-auth";
/// The first API version in which clients resolve the digest.
const CLIENTS_PIN_SINCE: ApiVersion = ApiVersion(1, 30);
/// How long to wait for the registry. After a timeout the service is still created, and each node resolves the tag
/// itself.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Adds the digest to the image reference if the client is too old to do so. Returns a warning if the digest cannot be
/// resolved, as moby does (`daemon/cluster/services.go`).
pub(crate) async fn pin(api: &Api, request: &Request, spec: &mut ServiceSpec) -> Option<Vec<String>> {
    let version = request.path.version?;
    let container = spec.task_template.container_spec.as_mut()?;
    let reference = ImageReference::new(&container.image);
    if version >= CLIENTS_PIN_SINCE || reference.is_pinned() || !reference.is_valid() {
        return None;
    }
    // This manager's own state may lack a recent push. Without the current state, the tag stays unpinned.
    let Ok(state) = api.current_fail_fast().await else { return Some(vec![warning(&container.image)]) };
    if control::change::image::find(&state, &container.image).is_some() {
        // The image was pushed to the managers, not to a registry. `convert::service_spec` pins it later.
        return None;
    }
    let tagged = reference.with_default_tag();
    let lookup = resolve_digest(api, &tagged, request.headers.get(REGISTRY_AUTH_HEADER));
    let mut digest = tokio::time::timeout(REGISTRY_TIMEOUT, lookup).await.ok().flatten();
    // Newer clients get the swarm's logins in `GET /distribution/{name}/json`.
    if digest.is_none() && matches!(convert::registry_auth::parse(request.header(REGISTRY_AUTH_HEADER)), Ok(None)) {
        let found = image_lookup::resolve_deployed(api, &tagged, None).await;
        digest = found.map(|found| found.digest).filter(|digest| !digest.is_empty());
    }
    match digest {
        Some(digest) => {
            container.image = format!("{tagged}@{digest}");
            None
        }
        None => Some(vec![warning(&container.image)]),
    }
}

/// Asks the local engine to look up an image's digest in its registry.
async fn resolve_digest(api: &Api, image: &str, auth: Option<&HeaderValue>) -> Option<String> {
    let headers = auth.map(|auth| (HeaderName::from_static(REGISTRY_AUTH_HEADER), auth.clone())).into_iter().collect();
    let found = api.fetch_engine_json(&format!("/distribution/{image}/json"), &headers).await.ok()?;
    let digest = found.get("Descriptor")?.get("digest").and_then(Value::as_str)?;
    ImageReference::new(&format!("x@{digest}")).is_valid().then(|| digest.to_owned())
}

fn warning(image: &str) -> String {
    format!(
        "image {image} could not be accessed on a registry to record\nits digest. Each node will access {image} independently,\npossibly leading to different nodes running different\nversions of the image.\n"
    )
}
