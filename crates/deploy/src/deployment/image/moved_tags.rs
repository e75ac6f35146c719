//! Finds the services with data that would get a new image although the user has changed only other services.

use super::pull_policy::tagged;
use super::{image_of, tag_of};
use crate::compare::is_equivalent;
use crate::deployment::{DeploySteps, Deployment};
use crate::error::CommandError;
use crate::{plan, resolve};
use compact::Collect;
use docker_api::ServiceSpec;
use model::MountKind;
use stack::{PullPolicy, Stack, pre_start_owner};
use std::collections::BTreeSet;

/// A service with data whose tag names another image in its registry than the one that it runs.
pub(in crate::deployment) struct MovedTag {
    /// The service's full name.
    pub(super) service: String,
    /// The familiar name of the image, without a digest.
    image: String,
}

/// Secrets and configs, by kind and name.
type Files<'s> = BTreeSet<(&'static str, &'s str)>;

impl MovedTag {
    /// Returns the line for the question on a terminal.
    pub(in crate::deployment) fn effect(&self) -> String {
        format!("give service {}, which has data, the new image of the tag {}", self.service, self.image)
    }

    pub(super) fn note(&self) -> String {
        let MovedTag { service, image } = self;
        format!(
            "Note: service {service} has data, and gets a new image only because the tag {image} has moved in its \
             registry. Set `pull_policy: missing` to keep the image that runs, or `always` to follow the tag."
        )
    }
}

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

fn uses_any(spec: &ServiceSpec, files: &Files<'_>) -> bool {
    spec.task_template.container_spec.iter().any(|container| {
        container.secrets.iter().any(|secret| files.contains(&("secret", &secret.secret_name)))
            || container.configs.iter().any(|config| files.contains(&("config", &config.config_name)))
    })
}

impl Deployment<'_> {
    /// Returns the services with data that get a new image only because their tags have moved, while the user has
    /// changed other services. The images must have been looked up.
    pub(in crate::deployment) fn moved_tags(&self) -> &[MovedTag] {
        &self.known.moved
    }

    /// Keeps the running images of the [`Self::moved_tags`]. Other services without a policy keep these tags too, so
    /// that those which share an image do not run different releases.
    pub(in crate::deployment) fn keep_running_images(&mut self, stack: &Stack) {
        self.known.held.extend(self.known.moved.drain(..).map(|moved| moved.image));
        self.keep_held_tags(stack);
    }

    pub(super) async fn find_moved_tags(&mut self, stack: &Stack) -> Result<(), CommandError> {
        self.known.moved.clear();
        let mut moved = self.moved_with_data(stack).await;
        if moved.is_empty() {
            return Ok(());
        }
        let (pushed, steps) = (resolve::pushed_tags(self.ctx).await?, self.prepare(stack).await?);
        let files = self.replaced_files(&steps).await;
        moved.retain(|tag| !pushed.contains(&tag.image) && self.changes_only_others(&steps, &files, tag));
        self.known.moved = moved;
        Ok(())
    }

    /// Returns the services with data and without a policy whose tags have moved.
    async fn moved_with_data(&self, stack: &Stack) -> Vec<MovedTag> {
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
                moved.push(MovedTag { service: name.clone(), image });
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

    /// Returns the existing secrets and configs that the deployment changes. Only a dry run can compare their data.
    async fn replaced_files<'s>(&self, steps: &DeploySteps<'s>) -> Files<'s> {
        let mut replaced = Files::new();
        for (kind, file, existing) in &steps.files {
            let Some(old) = existing else { continue };
            let (path, version) = (format!("/{kind}s/{}/update", old.id), [("version", old.version.index.to_string())]);
            // The validation reports an update that is rejected.
            if plan::request(self.ctx, &path, &version, file, &[]).await.is_ok_and(|report| report.changes) {
                replaced.insert((*kind, file.name.as_str()));
            }
        }
        replaced
    }

    /// Returns whether the deployment changes something besides this tag's image, and nothing else of its service. If
    /// the tag is the only change, the user deploys in order to get it.
    fn changes_only_others(&self, steps: &DeploySteps<'_>, files: &Files<'_>, moved: &MovedTag) -> bool {
        let is_changed = |spec: &&ServiceSpec| {
            let Some(old) = self.existing.get(&spec.name).map(|old| &old.spec) else { return true };
            let mut spec = (*spec).clone();
            // A new image can also repeat the steps of `pre_start`.
            spec.task_template.force_update = old.task_template.force_update;
            if [&spec, old].iter().all(|spec| tag_of(image_of(spec)) == moved.image) {
                spec.task_template.container_spec.get_or_insert_default().image = image_of(old).to_owned();
                if let (Some(at), Some(old)) = (&mut spec.task_template.placement, &old.task_template.placement) {
                    at.platforms.clone_from(&old.platforms);
                }
            }
            !is_equivalent(old, &spec) || uses_any(&spec, files)
        };
        let specs = steps.resolved.iter().map(|service| &service.spec);
        let changed = specs.filter(is_changed).map(|spec| &spec.name).collect_set();
        let changes_nothing = changed.is_empty() && self.to_remove.is_empty() && self.retired.is_empty();
        !(changes_nothing || changed.contains(&moved.service))
    }
}
