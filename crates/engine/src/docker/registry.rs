//! Looks up images in their registries through the Docker Engine.

mod head;

pub(super) use head::SettingsCache;

use super::DockerEngine;
use super::pull::{check_reference, sensitive_header};
use super::raw::{self, RawResponse};
use crate::EngineError;
use model::{Digest, ImageQuery, Platform, RegistryAnswer};
use serde_json::Value;

/// Size limit for the engine's response.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Size limit for an error message, which a registry chooses.
const MAX_MESSAGE_BYTES: usize = 2048;

/// Converts the engine's response to `GET /distribution/{name}/json`.
pub fn registry_answer(status: http::StatusCode, body: &[u8]) -> RegistryAnswer {
    if !status.is_success() {
        let mut message = raw::message(body);
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        return RegistryAnswer::Failed { status: status.as_u16(), message };
    }
    let found: Value = serde_json::from_slice(body).unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let Ok(digest) = text(&found["Descriptor"]["digest"]).parse() else {
        return RegistryAnswer::Unknown("the registry's response has no SHA-256 digest".into());
    };
    // `Platforms` is `null` for a tag that is a single OCI manifest.
    let platforms = found["Platforms"].as_array().into_iter().flatten();
    let platforms = platforms.map(|p| Platform { architecture: text(&p["architecture"]), os: text(&p["os"]) });
    RegistryAnswer::Found { digest, platforms: platforms.collect() }
}

impl DockerEngine {
    /// Looks up an image with the node's login. Returns `None` if the node has none for the image's registry.
    pub(super) async fn look_up_with_node_login(
        &self,
        image: &str,
        known: &[Digest],
    ) -> Result<Option<RegistryAnswer>, EngineError> {
        check_reference(image)?;
        let Some(login) = self.node_login(image).await else { return Ok(None) };
        if !known.is_empty()
            && let Some(digest) = self.head_manifest(image, Some(&login)).await.filter(|found| known.contains(found))
        {
            return Ok(Some(RegistryAnswer::Found { digest, platforms: Vec::new() }));
        }
        let version = self.client().await?.client_version();
        let request = http::Request::get(format!("/v{version}/distribution/{image}/json"))
            .header("x-registry-auth", sensitive_header(&login)?);
        let call = "look up an image";
        match self.raw_request(call, ImageQuery::LOOKUP_TIMEOUT, request, Vec::new(), MAX_RESPONSE_BYTES).await? {
            RawResponse::Complete(status, body) => Ok(Some(registry_answer(status, &body))),
            RawResponse::Upgraded(..) => {
                Err(EngineError::Failed(format!("failed to {call}: unexpected HTTP 101 from the Docker Engine")))
            }
        }
    }
}
