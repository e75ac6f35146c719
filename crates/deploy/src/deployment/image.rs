//! Images in a deployment: resolves each tag once, chooses the logins to send, and detects local rebuilds.

mod moved_tags;
mod pull_policy;
mod takeover;
mod unresolved;

use super::{Deployment, ResolveImage};
use crate::error::CommandError;
use crate::lookup::Capability;
use crate::{grant, resolve};
use docker_api::client::filters_query;
use docker_api::{ImageLookup, ResolvedImage, Secret, Service, ServiceSpec};
use logins::{is_login, registry_of};
use model::{ImageReference, familiar_name};
use serde_json::Value;
use stack::{IMAGE_LABEL, PullPolicy, Stack, StackService};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the manager's engine may take to describe an image, or to tell whether it was rebuilt.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// The lookup results and logins of a deployment, by familiar image name. They are reused if it starts over.
#[derive(Default)]
pub(super) struct KnownImages {
    found: BTreeMap<String, ResolvedImage>,
    /// The `X-Registry-Auth` values that the services receive, by [`tag_of`] their images.
    logins: BTreeMap<String, String>,
    /// The services whose image does not come from a lookup, by name. Each has a spec with the image that it gets.
    kept: BTreeMap<String, ServiceSpec>,
}

pub(super) fn image_of(spec: &ServiceSpec) -> &str {
    spec.task_template.container_spec.as_ref().map_or("", |container| &container.image)
}

/// Returns the familiar name of an image, without its digest.
fn tag_of(image: &str) -> String {
    ImageReference::new(image).short_tagged()
}

impl KnownImages {
    /// Returns the headers with the login for an image.
    pub(super) fn auth(&self, image: &str) -> Vec<(&'static str, String)> {
        Vec::from_iter(self.logins.get(&tag_of(image)).map(|login| ("X-Registry-Auth", login.clone())))
    }
}

impl Deployment<'_> {
    /// Looks up the stack's images, and fails if the services cannot all get the release.
    pub(super) async fn look_up_images(&mut self, stack: &Stack) -> Result<(), CommandError> {
        let specs = || stack.services.iter().map(|service| &service.spec);
        for name in specs().map(|spec| tag_of(image_of(spec))).collect::<BTreeSet<_>>() {
            if let Some(images) = self.images.filter(|_| self.options.sends_logins == Some(true)) {
                self.known.logins.insert(name.clone(), images.registry_auth(&name).await?);
            }
        }
        let built =
            stack.services.iter().filter(|s| s.build.is_some()).map(|s| image_of(&s.spec)).collect::<BTreeSet<_>>();
        let pushed = self.apply_pull_policies(stack).await?;
        self.keep_unbuilt_images(stack).await?;
        let pulled = stack.services.iter().filter(|service| !built.contains(image_of(&service.spec)));
        let mut names = pulled.filter_map(|service| self.name_to_look_up(service)).collect::<BTreeSet<_>>();
        names.retain(|name| !self.known.found.contains_key(name));
        let with_login = |name: String| ImageLookup {
            auth: Secret(self.known.logins.get(&tag_of(&name)).cloned().unwrap_or_default()),
            name,
        };
        self.find_images(names.into_iter().map(with_login).collect()).await?;
        self.check_release()?;
        self.prefer_copies_of_manager(stack, &pushed).await;
        self.keep_images_with_data(stack).await
    }

    /// Drops the builds of the images that a registry has, as `docker compose up` does. A service that runs the registry's
    /// image is not built during an outage of that registry either.
    pub(super) async fn prefer_published_images(&mut self, stack: &mut Stack) -> Result<(), CommandError> {
        let bases = stack
            .services
            .iter()
            .flat_map(|own| &own.build)
            .flat_map(|own| own.service_contexts.values().cloned())
            .collect::<BTreeSet<_>>();
        let is_candidate =
            |own: &StackService| own.is_published && own.build.is_some() && !bases.contains(&own.spec.name);
        let name_of = |own: &StackService| familiar_name(image_of(&own.spec));
        let mut names = stack.services.iter().filter(|own| is_candidate(own)).map(name_of).collect::<BTreeSet<_>>();
        if !self.options.prefers_published || names.is_empty() {
            return Ok(());
        }
        let pushed = resolve::pushed_tags(self.ctx).await?;
        names.retain(|name| !pushed.contains(&tag_of(name)));
        let lookups = names.iter().map(|name| ImageLookup { name: name.clone(), auth: Secret::default() });
        self.find_images(lookups.collect()).await?;
        let deployed = self.ctx.lookup().services(self.stack).await?;
        let is_pulled = |name: &String| {
            self.known.found.get(name).is_some_and(|found| !found.digest.is_empty())
                || deployed.iter().any(|own| resolve::digest_of_tag(image_of(&own.spec), name).is_some())
        };
        names.retain(is_pulled);
        stack
            .services
            .iter_mut()
            .filter(|own| is_candidate(own) && names.contains(&name_of(own)))
            .for_each(|own| own.build = None);
        self.known.found.retain(|name, _| names.contains(name));
        Ok(())
    }

    async fn find_images(&mut self, images: Vec<ImageLookup>) -> Result<(), CommandError> {
        let found = self.look_up(images).await?;
        let private = Vec::from_iter(found.iter().filter(|image| image.needs_login).map(|image| image.name.clone()));
        self.known.found.extend(found.into_iter().map(|image| (image.name.clone(), image)));
        self.try_logins(private).await
    }

    /// Keeps the images of the services that only a build gives one. The latest push may be a release that has failed,
    /// so only a new service gets that. Services that name the same image, such as `pre_start` steps, follow.
    async fn keep_unbuilt_images(&mut self, stack: &Stack) -> Result<(), CommandError> {
        for StackService { spec, .. } in stack.services.iter().filter(|service| service.is_unbuilt) {
            let tag = tag_of(image_of(spec));
            if let Some(current) = self.existing.get(&spec.name) {
                let users = pull_policy::tagged(stack).filter(|(_, other)| *other == tag);
                self.known.kept.extend(users.map(|(user, _)| (user.spec.name.clone(), current.spec.clone())));
            } else if !resolve::pushed_tags(self.ctx).await?.contains(&tag) {
                return Err(CommandError::text(format!(
                    "cannot create service {} without a build, because the swarm has no image {tag}: deploy with \
                     --build, or send the image with `swarmlite image push`\nNothing was changed.",
                    spec.name
                )));
            }
        }
        Ok(())
    }

    fn name_to_look_up(&self, service: &StackService) -> Option<String> {
        let (spec, image) = (&service.spec, image_of(&service.spec));
        let kept = self.known.kept.get(&spec.name).map(image_of);
        if service.pull_policy == PullPolicy::Never && (kept.is_some() || ImageReference::new(image).is_pinned()) {
            return None;
        }
        // A kept image needs no resolution, but the nodes may need a newer login for it.
        let is_needed = self.needs_lookup(spec) && (kept.is_none() || self.options.sends_logins.is_none());
        is_needed.then(|| familiar_name(kept.unwrap_or(image)))
    }

    fn needs_lookup(&self, spec: &ServiceSpec) -> bool {
        let image = image_of(spec);
        if !ImageReference::new(image).is_pinned() {
            return self.should_resolve(spec, image);
        }
        // A digest needs no resolution, but its image may be gone or private.
        let is_new = self.existing.get(&spec.name).is_none_or(|old| image_of(&old.spec) != familiar_name(image));
        let may_need_login = self.options.sends_logins.is_none() && self.options.resolve_image != ResolveImage::Never;
        may_need_login || is_new && self.is_rollback() && self.supports(Capability::Commits)
    }

    async fn look_up(&self, images: Vec<ImageLookup>) -> Result<Vec<ResolvedImage>, CommandError> {
        self.session.backend().look_up_images(self.ctx, self.stack, &self.registry_timeouts, images).await
    }

    /// Tries the user's logins for images that the nodes cannot pull without one, and keeps those that work.
    async fn try_logins(&mut self, private: Vec<String>) -> Result<(), CommandError> {
        let Some(images) = self.images.filter(|_| self.options.sends_logins.is_none()) else { return Ok(()) };
        let mut lookups = Vec::new();
        for name in private {
            match images.registry_auth(&name).await {
                Ok(login) if is_login(&login) => lookups.push(ImageLookup { name, auth: Secret(login) }),
                Ok(_) => {}
                Err(error) => self.ctx.warn(&format!("Note: cannot read your login for image {name}: {error}")),
            }
        }
        for (found, ImageLookup { name, auth }) in self.look_up(lookups.clone()).await?.into_iter().zip(lookups) {
            let registry = registry_of(&name);
            if found.is_login_accepted {
                self.ctx
                    .warn(&format!("Sending your login for {registry} to the swarm, because image {name} needs it"));
                self.known.logins.insert(tag_of(&name), auth.0);
                self.known.found.insert(name, found);
            } else {
                self.ctx.warn(&format!("Note: the swarm tried your login for {registry}, which gives no access to {name}, and did not store it"));
            }
        }
        Ok(())
    }

    /// Returns a service that runs a digest of this tag, with that digest.
    fn pinned(&self, tag: &str) -> Option<(&ServiceSpec, &str)> {
        self.existing.values().find_map(|old| Some((&old.spec, resolve::digest_of_tag(image_of(&old.spec), tag)?)))
    }

    /// Fails if an image is gone, or if a service would stay on an old digest although its tag may have moved.
    fn check_release(&self) -> Result<(), CommandError> {
        let all = || self.known.found.values();
        if let Some((number, gone)) = self.restores.zip(all().find(|image| image.is_gone)) {
            return Err(CommandError::text(format!(
                "cannot roll back stack {} to version {number}: its image {} no longer exists, neither on a manager nor \
                 in a registry; deploy the files of that version instead\nNothing was changed.",
                self.stack, gone.name
            )));
        }
        let deployed = || all().filter_map(|image| Some((image, self.pinned(&image.name)?.1)));
        let moved = deployed().filter(|(image, digest)| !image.digest.is_empty() && image.digest != *digest);
        let moved = moved.map(|(image, _)| registry_of(&image.name)).collect::<BTreeSet<_>>();
        let is_fatal =
            |image: &ResolvedImage| self.options.policy.requires_digests || moved.contains(&registry_of(&image.name));
        let Some((image, _)) = deployed().find(|(image, _)| image.digest.is_empty() && is_fatal(image)) else {
            return Ok(());
        };
        let remedy = match (image.is_denied, image.needs_login) {
            (true, _) => "Run `docker login`",
            (false, true) => "Run `docker login` for a higher rate limit, try again later",
            (false, false) if image.is_not_found => "Name another tag",
            (false, false) => "Try again later",
        };
        let reason = if image.is_not_found { "the registry has no such tag" } else { &image.error };
        Err(CommandError::text(format!(
            "cannot tell whether image {} has a new version: {reason}\n{remedy}, or keep the running version of each \
             tag with `--resolve-image changed`.\nNothing was changed.",
            image.name
        )))
    }

    /// Returns the service as it runs, if its file named the same image.
    fn with_same_image(&self, spec: &ServiceSpec, image: &str) -> Option<&ServiceSpec> {
        let existing = self.existing.get(&spec.name).map(|existing| &existing.spec);
        let same = existing.filter(|existing| existing.labels.get(IMAGE_LABEL).is_some_and(|before| before == image));
        // `service update --image` does not change the label, and a rollback must replace such an image.
        same.filter(|existing| !self.is_rollback() || ImageReference::new(image_of(existing)).without_digest() == image)
    }

    fn should_resolve(&self, spec: &ServiceSpec, image: &str) -> bool {
        match self.options.resolve_image {
            ResolveImage::Always => true,
            ResolveImage::Changed => self.with_same_image(spec, image).is_none(),
            ResolveImage::Never => false,
        }
    }

    /// Pins a service's image according to its pull policy and `--resolve-image`, and returns any warning.
    pub(super) fn pin(&self, spec: &mut ServiceSpec, image: &str, auth: &[(&'static str, String)]) -> Option<String> {
        if let Some(kept) = self.known.kept.get(&spec.name) {
            resolve::keep_image(spec, kept);
            return None;
        }
        let same = self.with_same_image(spec, image);
        if !self.should_resolve(spec, image) {
            resolve::keep_image(spec, same?);
            return None;
        }
        let found = self.known.found.get(&familiar_name(image))?;
        let platforms = spec.task_template.placement.as_ref().map(|at| at.platforms.clone()).unwrap_or_default();
        let pinned = resolve::pin_to(found, self.supports(Capability::Commits), spec);
        if !platforms.is_empty() {
            spec.task_template.placement.get_or_insert_default().platforms = platforms;
        }
        let unpinned = pinned.err()?;
        let ResolvedImage { name, error, .. } = found;
        if self.options.policy.requires_digests {
            return Some(unresolved::note(found, self.options.sends_logins));
        }
        let running = same.or(self.pinned(name).map(|(spec, _)| spec));
        if let Some(kept) = running.and_then(|existing| unpinned.keep_digest(auth, spec, existing)) {
            return Some(format!("{kept} ({error})"));
        }
        let retry = if auth.is_empty() { "deploy with --with-registry-auth" } else { "deploy again" };
        let advice = format!("The registry denied access: for a private image, run `docker login` and {retry}.\n");
        Some(format!("{unpinned}Reason: {error}\n{}", if unpinned.is_unauthorized { &advice } else { "" }))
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
            || ImageReference::new(image).is_pinned()
            || old?.image != *image
        {
            return Some(false);
        }
        // Limited users cannot inspect the engine's images.
        if self.has_engine_timed_out.get() || grant::is_limited(self.ctx).await {
            return None;
        }
        let checked = match self.known.found.get(image).filter(|_| self.supports(Capability::Commits)) {
            Some(found) => (!found.is_rebuild_unknown).then(|| Some(found.rebuilt_for.contains(&existing.id))),
            None => tokio::time::timeout(ENGINE_TIMEOUT, self.runs_earlier_build(existing, image)).await.ok(),
        };
        checked.unwrap_or_else(|| {
            self.has_engine_timed_out.set(true);
            self.ctx.warn(&format!(
                "Note: cannot check whether images were rebuilt on the manager, because its container engine did not \
                 respond within {ENGINE_TIMEOUT:?}: to run a new build of the same tag, use `swarmlite service \
                 update --force`"
            ));
            None
        })
    }

    /// Returns the description of an image on the manager's engine, if the user can get it in time.
    async fn inspect_on_manager(&self, image: &str) -> Option<Value> {
        if self.has_engine_timed_out.get() || grant::is_limited(self.ctx).await {
            return None;
        }
        self.ctx.client().get_with_timeout(&format!("/images/{image}/json"), &[], ENGINE_TIMEOUT).await.ok()
    }

    /// Asks the manager's engine whether a container of the service runs an earlier build of `image`.
    async fn runs_earlier_build(&self, existing: &Service, image: &str) -> Option<bool> {
        let current: Value =
            self.ctx.client().get(&format!("/images/{image}/json"), &[("manifests", "1".into())]).await.ok()?;
        let filter = filters_query(&[("label".into(), format!("com.docker.swarm.service.id={}", existing.id))]);
        let running: Vec<Value> = self.ctx.client().get("/containers/json", &filter).await.ok()?;
        Some(docker_api::is_earlier_build(&current, &running))
    }
}
