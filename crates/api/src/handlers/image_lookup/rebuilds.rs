//! Detects images that were rebuilt under the same tag on this manager's engine. Comparing specs cannot detect that,
//! because a locally built image has no digest.

use crate::Api;
use docker_api::{ResolvedImage, is_earlier_build};
use http::HeaderMap;
use model::{ImageReference, Service, familiar_name};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

/// How long the engine may take for the whole check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const SERVICE_LABEL: &str = "com.docker.swarm.service.id";

/// Sets `rebuilt_for` or `is_rebuild_unknown` for each unresolved tag that one of the services uses.
pub(super) async fn detect(api: &Api, services: &[&Service], images: &mut [ResolvedImage]) {
    let users = |image: &ResolvedImage| -> Vec<&Service> {
        let tag = familiar_name(&image.name);
        let users = services.iter().filter(|service| familiar_name(service.spec.task.image_reference()) == tag);
        users.copied().collect()
    };
    let is_tag = |name: ImageReference<'_>| name.is_valid() && !name.is_pinned();
    let tags = images.iter_mut().filter(|image| image.digest.is_empty() && is_tag(ImageReference::new(&image.name)));
    let used: Vec<(Vec<&Service>, &mut ResolvedImage)> =
        tags.map(|image| (users(image), image)).filter(|(users, _)| !users.is_empty()).collect();
    if used.is_empty() {
        return;
    }
    let (deadline, filters) = (Instant::now() + CHECK_TIMEOUT, json!({ "label": [SERVICE_LABEL] }).to_string());
    let path = format!("/containers/json?all=1&filters={}", utf8_percent_encode(&filters, NON_ALPHANUMERIC));
    let (containers, mut has_timed_out) = match fetch(api, &path, deadline).await {
        Ok(Some(Value::Array(containers))) => (containers, false),
        Ok(_) => return,
        Err(_elapsed) => (Vec::new(), true),
    };
    for (mut users, image) in used {
        if !has_timed_out {
            let current = fetch(api, &format!("/images/{}/json?manifests=1", image.name), deadline).await;
            has_timed_out = current.is_err();
            if let Ok(Some(current)) = current {
                users.retain(|service| is_earlier_build(&current, &in_use(service, &containers)));
                image.rebuilt_for = users.iter().map(|service| service.id.to_string()).collect();
            }
        }
        image.is_rebuild_unknown = has_timed_out;
    }
}

/// Returns the service's running containers, or else the newest one, which its next task would resume.
fn in_use(service: &Service, containers: &[Value]) -> Vec<Value> {
    let own = containers.iter().filter(|container| container["Labels"][SERVICE_LABEL] == service.id.as_str());
    let (running, ended): (Vec<Value>, Vec<Value>) =
        own.cloned().partition(|container| container["State"] == "running");
    let resumes = running.is_empty() && service.progress.data.is_compose && !service.spec.mode.is_job();
    // The engine lists the newest container first.
    running.into_iter().chain(ended.into_iter().take(resumes.into())).collect()
}

/// Returns `None` if the engine responds with an error or is unreachable.
async fn fetch(api: &Api, path: &str, deadline: Instant) -> Result<Option<Value>, Elapsed> {
    let response = timeout_at(deadline, api.fetch_from_engine(path, &HeaderMap::new())).await?;
    Ok(response.ok().filter(|(status, _)| status.is_success()).and_then(|(_, body)| serde_json::from_slice(&body).ok()))
}
