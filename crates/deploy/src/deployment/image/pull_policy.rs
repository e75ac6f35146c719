//! Decides which services keep their images because of a `pull_policy`.
//!
//! A policy concerns only registries. An image that the user builds or pushes to the swarm is always deployed.

use super::{image_of, tag_of};
use crate::deployment::Deployment;
use crate::error::CommandError;
use crate::record::{DeploymentRecord, VersionKind};
use crate::resolve;
use docker_api::{ResolvedImage, ServiceSpec};
use model::ImageReference;
use stack::{PullPolicy, Stack, StackService};
use std::collections::BTreeSet;
use std::time::Duration;

/// Returns whether two Unix times are in the same period.
fn is_same_period(period: Duration, [first, second]: [Duration; 2]) -> bool {
    first.as_secs().checked_div(period.as_secs()) == second.as_secs().checked_div(period.as_secs())
}

/// Returns the services whose images have a tag and no digest, each with that tag.
pub(super) fn tagged(stack: &Stack) -> impl Iterator<Item = (&StackService, String)> {
    let services = stack.services.iter().filter(|service| !ImageReference::new(image_of(&service.spec)).is_pinned());
    services.map(|service| (service, tag_of(image_of(&service.spec))))
}

fn with_tag(spec: &ServiceSpec, tag: &str) -> ServiceSpec {
    let mut spec = spec.clone();
    tag.clone_into(&mut spec.task_template.container_spec.get_or_insert_default().image);
    spec
}

impl Deployment<'_> {
    /// Selects the services that keep their images. Returns the tags of the pushed images, if a policy needs them.
    pub(super) async fn apply_pull_policies(&mut self, stack: &Stack) -> Result<BTreeSet<String>, CommandError> {
        self.known.kept.clear();
        let mut pushed = BTreeSet::new();
        if tagged(stack).any(|(service, _)| !matches!(service.pull_policy, PullPolicy::Unset | PullPolicy::Always)) {
            pushed = resolve::pushed_tags(self.ctx).await?;
        }
        for (service, tag) in tagged(stack).filter(|(_, tag)| !pushed.contains(tag)) {
            let running = || self.running(&service.spec, &tag).cloned();
            let kept = match service.pull_policy {
                PullPolicy::Every(period) if self.was_deployed_in(period).await? => running(),
                PullPolicy::Unset | PullPolicy::Always | PullPolicy::Every(_) => None,
                PullPolicy::Missing => running(),
                PullPolicy::Never => running().or_else(|| Some(with_tag(&service.spec, &tag))),
            };
            self.known.kept.extend(kept.map(|kept| (service.spec.name.clone(), kept)));
        }
        Ok(pushed)
    }

    /// Returns the service as it runs, if it has this tag. Otherwise returns another one with a digest of the tag.
    fn running(&self, spec: &ServiceSpec, tag: &str) -> Option<&ServiceSpec> {
        let own = self.existing.get(&spec.name).map(|old| &old.spec).filter(|old| tag_of(image_of(old)) == tag);
        own.or_else(|| Some(self.pinned(tag)?.0))
    }

    /// Returns whether the stack has a deployment from the current period.
    async fn was_deployed_in(&self, period: Duration) -> Result<bool, CommandError> {
        let record = DeploymentRecord::read(self.ctx, self.stack).await?.unwrap_or_default();
        let at = record
            .versions
            .iter()
            .find(|version| version.stamp.kind == VersionKind::Deploy)
            .and_then(|version| u64::try_from(version.stamp.at?.unix_ns()).ok());
        Ok(at.is_some_and(|at| is_same_period(period, [Duration::from_nanos(at), self.ctx.unix_now()])))
    }

    /// With `missing`, a tag that the stack does not run yet names the manager's copy, if there is one. Docker Compose
    /// may have run the database with that copy.
    pub(super) async fn prefer_copies_of_manager(&mut self, stack: &Stack, pushed: &BTreeSet<String>) {
        for (service, tag) in tagged(stack).filter(|(service, _)| service.pull_policy == PullPolicy::Missing) {
            let is_open = !self.known.kept.contains_key(&service.spec.name) && !pushed.contains(&tag);
            let Some(found) = self.known.found.get(&tag).filter(|found| is_open && !found.digest.is_empty()) else {
                continue;
            };
            let Some(copy) = self.inspect_on_manager(&tag).await else { continue };
            let references = copy["RepoDigests"].as_array().into_iter().flatten().filter_map(|name| name.as_str());
            let repository = ImageReference::new(&tag).name();
            let digests = Vec::from_iter(references.filter_map(|name| resolve::digest_of_tag(name, repository)));
            if !digests.contains(&found.digest.as_str()) {
                let digest = digests.first().copied().unwrap_or_default().to_owned();
                let mut kept = with_tag(&service.spec, &tag);
                // A copy that was built or loaded there has no digest, and stays unpinned.
                _ = resolve::pin_to(&ResolvedImage { digest, ..found.clone() }, false, &mut kept);
                self.known.kept.insert(service.spec.name.clone(), kept);
            }
        }
    }
}
