//! Images in `stack deploy`: pins tags to digests, renews registry credentials, and detects local rebuilds.

use super::{Deployment, ResolveImage};
use crate::error::CommandError;
use crate::{grant, plan, resolve};
use docker_api::client::{ClientError, filters_query};
use docker_api::{Service, ServiceSpec};
use serde_json::Value;
use stack::IMAGE_LABEL;
use std::time::Duration;

/// How long the manager's engine may take to tell whether an image was rebuilt.
const REBUILD_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl Deployment<'_> {
    /// Pins a service's image according to `--resolve-image`, and returns any warning.
    pub(super) async fn pin(
        &self,
        spec: &mut ServiceSpec,
        image: &str,
        auth: &[(&'static str, String)],
    ) -> Option<String> {
        let existing = self.existing.get(&spec.name).map(|existing| &existing.spec);
        let same = existing.filter(|existing| existing.labels.get(IMAGE_LABEL).is_some_and(|before| before == image));
        // `service update --image` does not change the label, and a rollback must replace such an image.
        let has_tag = |existing: &&ServiceSpec| {
            let container = existing.task_template.container_spec.as_ref();
            container.is_some_and(|container| container.image.split('@').next() == Some(image))
        };
        let same = same.filter(|existing| !self.is_rollback() || has_tag(existing));
        let should_resolve = match self.options.resolve_image {
            ResolveImage::Always => true,
            ResolveImage::Changed => same.is_none(),
            ResolveImage::Never => false,
        };
        if !should_resolve {
            if let Some(existing) = same {
                resolve::keep_image(spec, existing);
            }
            return None;
        }
        let platforms = spec.task_template.placement.as_ref().map(|at| at.platforms.clone()).unwrap_or_default();
        let pinned = resolve::pin_image(self.ctx, &self.registry_timeouts, auth, spec).await;
        if !platforms.is_empty() {
            spec.task_template.placement.get_or_insert_default().platforms = platforms;
        }
        let unpinned = pinned.err()?;
        if let Some(kept) = same.and_then(|existing| unpinned.keep_digest(auth, spec, existing)) {
            return Some(kept);
        }
        let retry = if auth.is_empty() { "deploy with --with-registry-auth" } else { "deploy again" };
        Some(match unpinned.is_unauthorized {
            true => {
                format!("{unpinned}The registry denied access: for a private image, run `docker login` and {retry}.\n")
            }
            false => unpinned.to_string(),
        })
    }

    /// Sends the credentials of `--with-registry-auth` to a service that needs no update. With `--plan`, only
    /// describes the change, and returns that description.
    pub(super) async fn renew_registry_auth(
        &self,
        service: &Service,
        auth: &[(&'static str, String)],
    ) -> Result<Vec<String>, CommandError> {
        if auth.is_empty() {
            return Ok(Vec::new());
        }
        let (name, path) = (&service.spec.name, format!("/swarmlite/services/{}/registry-auth", service.id));
        let (version, body) = ([("version", service.version.index.to_string())], serde_json::json!({}));
        let is_plan = self.options.plan;
        let result = if is_plan {
            plan::request(self.ctx, &path, &version, &body, auth).await.map(|report| report.objects)
        } else {
            let sent = self.ctx.client().post_with(&path, &version, &body, auth).await;
            sent.map(|_| Vec::new()).map_err(CommandError::Client)
        };
        let reason = match result {
            Err(CommandError::Client(ClientError::Daemon { status: 404, .. })) => {
                "the manager runs an earlier release".to_owned()
            }
            Err(CommandError::Client(ClientError::Daemon { status: 409, message, .. })) => message,
            // Release 0.2.0 renews credentials, but has no dry run for it.
            Err(CommandError::Client(ClientError::Daemon { status: 400, .. })) if is_plan => {
                self.ctx.warn(&format!(
                    "Note: the plan omits whether the registry credentials of service {name} would be renewed"
                ));
                return Ok(Vec::new());
            }
            result => return result,
        };
        self.ctx.warn(&format!(
            "service {name} keeps its old registry credentials: {reason}; to replace them anyway, run `swarmlite \
             service update --with-registry-auth {name}`"
        ));
        Ok(Vec::new())
    }

    /// Returns whether the service's image was rebuilt under the same tag, and a container of the service still runs
    /// the earlier build. Only the manager's Docker Engine is checked. Comparing specs cannot detect a rebuild, because
    /// a locally built image has no digest. Returns `None` if the check cannot be completed.
    pub(super) async fn is_rebuilt_locally(&self, existing: &Service, spec: &ServiceSpec) -> Option<bool> {
        let [old, new] = [&existing.spec, spec].map(|spec| spec.task_template.container_spec.as_ref());
        let image = &new?.image;
        let is_updating = existing.update_status.as_ref().is_some_and(|status| status.state == "updating");
        if self.options.resolve_image != ResolveImage::Always
            || is_updating
            || image.contains('@')
            || old?.image != *image
        {
            return Some(false);
        }
        // Limited users cannot inspect the engine's images.
        if self.has_engine_timed_out.get() || grant::is_limited(self.ctx).await {
            return None;
        }
        let checked = tokio::time::timeout(REBUILD_CHECK_TIMEOUT, self.runs_earlier_build(existing, image)).await;
        checked.unwrap_or_else(|_| {
            self.has_engine_timed_out.set(true);
            self.ctx.warn(&format!(
                "Note: cannot check whether images were rebuilt on the manager, because its container engine did not \
                 respond within {REBUILD_CHECK_TIMEOUT:?}: to run a new build of the same tag, use `swarmlite service \
                 update --force`"
            ));
            None
        })
    }

    /// Asks the manager's engine whether a container of the service runs an earlier build of `image`.
    async fn runs_earlier_build(&self, existing: &Service, image: &str) -> Option<bool> {
        let current: Value =
            self.ctx.client().get(&format!("/images/{image}/json"), &[("manifests", "1".into())]).await.ok()?;
        let filter = filters_query(&[("label".into(), format!("com.docker.swarm.service.id={}", existing.id))]);
        let running: Vec<Value> = self.ctx.client().get("/containers/json", &filter).await.ok()?;
        let Some(older) = running.iter().find(|container| container["ImageID"] != current["Id"]) else {
            return Some(false);
        };
        // Compare manifests too. With the containerd image store, even a fully cached build gets a new image ID, but
        // the manifest for its platform stays the same.
        let manifest = &older["ImageManifestDescriptor"]["digest"];
        Some(!current["Manifests"].as_array().is_some_and(|all| all.iter().any(|entry| entry["ID"] == *manifest)))
    }
}
