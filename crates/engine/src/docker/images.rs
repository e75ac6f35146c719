//! Inspects, loads and removes Docker images.
//!
//! Both of Docker's image stores (classic and containerd) apply these rules when an image is removed without force
//! (moby daemon/images/image_delete.go and daemon/containerd/image_delete.go):
//!
//! - Removal by ID fails if the image has several tags or is in several repositories.
//! - Removing a repository's last tag also removes the image's digests in that repository.
//! - Removing the last reference deletes the image, and fails if a container uses it.
//! - Removing any other reference succeeds even if a container uses the image.
//!
//! To avoid untagging an image that is in use, `image_remove` first checks that no container uses it.

use super::pull::{PULL_TIMEOUT, check_reference};
use super::raw::{self, RawResponse};
use super::{DockerEngine, READ_TIMEOUT, WRITE_TIMEOUT};
use crate::{DiskSpace, EngineError, ImageState, Images};
use async_trait::async_trait;
use bollard::query_parameters as query;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::mpsc::Receiver;
use http_body_util::StreamBody;
use hyper::body::Frame;
use model::{ImageAccess, ImageReference};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Size limit for a response, such as the list of images.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

impl DockerEngine {
    async fn image_config(&self, reference: &str) -> Result<serde_json::Value, EngineError> {
        let image = self.inspect_image(&ImageReference::new(reference).with_default_tag(), "").await?;
        Ok(image.ok_or_else(|| EngineError::NotFound(format!("No such image: {reference}")))?["Config"].take())
    }

    pub(super) async fn inspect_image(&self, reference: &str, query: &str) -> Result<Option<Value>, EngineError> {
        check_reference(reference)?;
        let path = format!("{reference}/json{query}");
        self.image_request(("inspect an image", READ_TIMEOUT), http::Method::GET, &path).await
    }

    /// Loads an archive, and checks that the engine then has the complete image.
    async fn load_and_verify(&self, name: &str, archive: Receiver<Bytes>) -> Result<(), EngineError> {
        let version = self.client().await?.client_version();
        let request = http::Request::post(format!("/v{version}/images/load?quiet=1"))
            .header(http::header::HOST, "docker")
            .header(http::header::CONTENT_TYPE, "application/x-tar")
            .body(StreamBody::new(archive.map(|data| Ok(Frame::data(data)))))
            .expect("the request is valid");
        // The engine reports no progress while it receives the archive, so only the total time is limited.
        self.send_with_progress("load an image", PULL_TIMEOUT, PULL_TIMEOUT, request).await?;
        // The containerd image store reports a successful load even if layers are missing.
        match self.image_layers(name).await? {
            Some(_) => Ok(()),
            None => Err(EngineError::Failed(format!(
                "the engine loaded image {name} but cannot use it: check that the image was built for this node's \
                 platform"
            ))),
        }
    }

    /// Sends a request to `/images/PATH`, and returns `None` for status 404. The request bypasses bollard, which cannot
    /// parse the inspect response for an image built for another platform.
    async fn image_request(
        &self,
        (call, timeout): (&'static str, Duration),
        method: http::Method,
        path: &str,
    ) -> Result<Option<Value>, EngineError> {
        let version = self.client().await?.client_version();
        let request = http::Request::builder().method(method).uri(format!("/v{version}/images/{path}"));
        match self.raw_request(call, timeout, request, Vec::new(), MAX_RESPONSE_BYTES).await? {
            RawResponse::Complete(http::StatusCode::NOT_FOUND, _) => Ok(None),
            RawResponse::Complete(status, body) if status.is_success() => serde_json::from_slice(&body)
                .map(Some)
                .map_err(|error| EngineError::Failed(format!("failed to {call}: invalid JSON from Docker: {error}"))),
            RawResponse::Complete(status, body) => Err(raw::response_error(status, &body)),
            RawResponse::Upgraded(..) => {
                Err(EngineError::Failed(format!("failed to {call}: unexpected HTTP 101 from the Docker Engine")))
            }
        }
    }
}

/// Converts an image inspect response, or an entry of the image list.
fn image_state(image: &Value) -> Option<ImageState> {
    let names = ["RepoTags", "RepoDigests"].into_iter().filter_map(|field| image[field].as_array()).flatten();
    let references = names.filter_map(Value::as_str).filter(|name| !name.starts_with("<none>"));
    let references = references.map(ImageState::normalize_reference).collect::<BTreeSet<_>>();
    Some(ImageState { id: image["Id"].as_str()?.to_owned(), references })
}

/// Returns whether an inspect response describes an image whose layers are all present.
///
/// Until Engine 29.1.1, an incomplete image has no `RootFS`. Later engines describe it like any other image, and only
/// `Manifests` tells the difference. The classic image store has neither that field nor incomplete images.
fn is_complete(image: &Value) -> bool {
    let is_usable = |manifest: &Value| {
        manifest["Available"] == true && manifest["ImageData"]["Platform"]["architecture"] == image["Architecture"]
    };
    let manifests = image["Manifests"].as_array().filter(|manifests| !manifests.is_empty());
    image["RootFS"]["Type"] == "layers" && manifests.is_none_or(|manifests| manifests.iter().any(is_usable))
}

#[async_trait]
impl Images for DockerEngine {
    async fn image(&self, reference: &str) -> Result<Option<ImageState>, EngineError> {
        Ok(self.inspect_image(reference, "").await?.as_ref().and_then(image_state))
    }

    async fn image_access(&self, reference: &str, known: &[model::Digest]) -> Result<ImageAccess, EngineError> {
        let registry = self.look_up_with_node_login(reference, known).await?;
        let is_missing =
            ImageReference::new(reference).is_pinned() && self.inspect_image(reference, "").await == Ok(None);
        Ok(ImageAccess { registry, is_missing })
    }

    async fn registry_digest(&self, reference: &str, auth: Option<&str>) -> Option<model::Digest> {
        self.head_manifest(reference, auth).await
    }

    async fn image_layers(&self, reference: &str) -> Result<Option<Vec<String>>, EngineError> {
        let found = self.inspect_image(reference, "?manifests=1").await?.filter(is_complete);
        Ok(found.map(|mut image| serde_json::from_value(image["RootFS"]["Layers"].take()).unwrap_or_default()))
    }

    async fn image_volumes(&self, reference: &str) -> Result<Vec<String>, EngineError> {
        let config = self.image_config(reference).await?;
        Ok(config["Volumes"].as_object().into_iter().flat_map(|paths| paths.keys().cloned()).collect())
    }

    async fn image_command(&self, reference: &str) -> Result<Vec<String>, EngineError> {
        Ok(serde_json::from_value(self.image_config(reference).await?["Cmd"].take()).unwrap_or_default())
    }

    async fn image_load(&self, name: &str, archive: Receiver<Bytes>) -> Result<(), EngineError> {
        check_reference(name)?;
        let loaded = self.load_and_verify(name, archive).await;
        if loaded.as_ref().is_err_and(|error| !error.is_unavailable()) {
            // The containerd image store keeps an image that it failed to unpack. The removal is not forced, so an
            // image that has a container or another name stays.
            let path = format!("{name}?noprune=1");
            if let Err(error) =
                self.image_request(("remove an image", WRITE_TIMEOUT), http::Method::DELETE, &path).await
            {
                tracing::warn!(image = name, "cannot remove an image that failed to load: {error}");
            }
        }
        loaded
    }

    async fn images(&self) -> Result<BTreeMap<String, BTreeSet<String>>, EngineError> {
        let found = self.image_request(("list images", READ_TIMEOUT), http::Method::GET, "json?all=1").await?;
        let Some(Value::Array(images)) = found else {
            return Err(EngineError::Failed("failed to list images: the Docker Engine did not return a list".into()));
        };
        Ok(images.iter().filter_map(image_state).map(|image| (image.id, image.references)).collect::<BTreeMap<_, _>>())
    }

    async fn image_remove(&self, image: &ImageState) -> Result<(), EngineError> {
        let client = self.client().await?;
        let options = query::ListContainersOptionsBuilder::new().all(true).build();
        let containers =
            self.call_with_timeout("list containers", READ_TIMEOUT, client.list_containers(Some(options))).await?;
        if containers.iter().any(|container| container.image_id.as_ref() == Some(&image.id)) {
            return Err(EngineError::Conflict("a running or stopped container uses the image".into()));
        }
        // Remove tags before digests. In the containerd image store, removing `repository@digest` also removes all of
        // the image's tags in that repository.
        let (digests, tags): (Vec<_>, Vec<_>) =
            image.references.iter().partition(|name| ImageReference::new(name).is_pinned());
        let id = image.references.is_empty().then_some(&image.id);
        for name in tags.into_iter().chain(digests).chain(id) {
            check_reference(name)?;
            // `noprune` keeps parent images, which the caller did not ask to remove.
            let path = format!("{name}?noprune=1");
            self.image_request(("remove an image", WRITE_TIMEOUT), http::Method::DELETE, &path).await?;
        }
        Ok(())
    }

    async fn disk_space(&self) -> Result<Vec<DiskSpace>, EngineError> {
        tokio::time::timeout(READ_TIMEOUT, self.measure_disks())
            .await
            .map_err(|_| EngineError::Timeout { call: "report its disk space", after: READ_TIMEOUT })?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_image_stores_yield_the_same_references() {
        let references = |tags: &[&str], digests: &[&str]| {
            let image = serde_json::json!({ "Id": "sha256:1", "RepoTags": tags, "RepoDigests": digests });
            Vec::from_iter(image_state(&image).unwrap().references)
        };
        let (pinned, bare) = ("hub:5000/app:v1@sha256:1", "hub:5000/app@sha256:1");
        assert_eq!(references(&[], &[bare]), [bare]);
        assert_eq!(references(&[pinned], &[pinned]), [bare]);
        assert_eq!(references(&["app:v1", pinned], &[bare, pinned]), ["app:v1", bare]);
    }
}
