//! Keeps the image of a service with data whose tag has moved, because a later release could convert the data.

use super::image_of;
use super::pull_policy::tagged;
use crate::deployment::Deployment;
use crate::error::CommandError;
use crate::resolve;
use docker_api::ServiceSpec;
use model::MountKind;
use stack::{PullPolicy, Stack, StackService, pre_start_owner};

/// Returns whether a service mounts a writable volume, or a host path with data.
pub(super) fn mounts_data(spec: &ServiceSpec) -> bool {
    let mounts = spec.task_template.container_spec.iter().flat_map(|container| &container.mounts);
    let mounts = mounts.filter_map(|mount| {
        let kind = match mount.kind.as_str() {
            "volume" => MountKind::Volume,
            "bind" => MountKind::Bind,
            _ => return None,
        };
        Some(model::Mount { kind, source: mount.source.clone(), read_only: mount.read_only, ..Default::default() })
    });
    let mut task = model::TaskSpec::default();
    task.container_mut().expect("the default task runs a container").mounts = mounts.collect();
    task.writes_data()
}

/// Returns whether Swarmlite's proxy or the project's own Traefik serves the service.
fn has_route(spec: &ServiceSpec) -> bool {
    let of_container = spec.task_template.container_spec.iter().flat_map(|container| container.labels.keys());
    let is_route = |label: &String| label == labels::ROUTE || label.starts_with("traefik.") && label.ends_with(".rule");
    spec.labels.keys().chain(of_container).any(is_route)
}

impl Deployment<'_> {
    /// Keeps the running image of each service with data and without a policy. The images must have been looked up.
    ///
    /// # Errors
    /// Fails if such a service looks like the user's own application, whose release must not succeed on old code.
    pub(super) async fn keep_images_with_data(&mut self, stack: &Stack) -> Result<(), CommandError> {
        let mut moved = self.moved_with_data(stack).await;
        if !moved.is_empty() {
            let pushed = resolve::pushed_tags(self.ctx).await?;
            moved.retain(|(_, tag)| !pushed.contains(tag));
        }
        for (StackService { spec, .. }, tag) in moved {
            let name = &spec.name;
            let users = tagged(stack).filter(|(_, other)| *other == tag).map(|(user, _)| &user.spec);
            let (own, others): (Vec<_>, Vec<_>) =
                users.partition(|user| user.name == *name || pre_start_owner(user).is_some_and(|owner| owner == name));
            let shares = others.first().map(|other| format!("shares that tag with service {}", other.name));
            if let Some(sign) = has_route(spec).then(|| "has a route".to_owned()).or(shares) {
                return Err(CommandError::text(format!(
                    "cannot tell which image service {name} should run: the tag {tag} has moved, and the service has \
                     data but {sign}. To deploy the new image, set `pull_policy: always` or add `--pull always`. To \
                     keep the one that runs, use `missing` instead.\nNothing was changed."
                )));
            }
            self.ctx.warn(&format!(
                "Note: service {name} has data, so it keeps its image although {tag} is now {}. To upgrade it, add \
                 `--pull always`.",
                self.known.found[&tag].digest
            ));
            let running = &self.existing[name].spec;
            self.known.kept.extend(own.into_iter().map(|user| (user.name.clone(), running.clone())));
        }
        Ok(())
    }

    /// Returns the services with data and without a policy whose tags have moved, each with its tag.
    async fn moved_with_data<'s>(&self, stack: &'s Stack) -> Vec<(&'s StackService, String)> {
        let mut moved = Vec::new();
        for (service, image) in tagged(stack).filter(|_| self.options.policy.follows_compose) {
            let name = &service.spec.name;
            let (Some(old), Some(found)) = (self.existing.get(name), self.known.found.get(&image)) else { continue };
            let digest = resolve::digest_of_tag(image_of(&old.spec), &image);
            let has_moved = !found.digest.is_empty() && digest.is_some_and(|digest| digest != found.digest);
            let follows_tag = service.pull_policy == PullPolicy::Unset
                && self.should_resolve(&service.spec, image_of(&service.spec))
                && !self.known.kept.contains_key(name);
            if has_moved && follows_tag && pre_start_owner(&old.spec).is_none() && self.has_data(&old.spec).await {
                moved.push((service, image));
            }
        }
        moved
    }

    /// The `VOLUME` instructions of an image count only if the manager has that image.
    async fn has_data(&self, spec: &ServiceSpec) -> bool {
        let has_volumes =
            |image: serde_json::Value| image["Config"]["Volumes"].as_object().is_some_and(|all| !all.is_empty());
        mounts_data(spec) || self.inspect_on_manager(image_of(spec)).await.is_some_and(has_volumes)
    }
}
