//! Keeps the image with which Docker Compose has written a service's data.
//!
//! Compose pulls a tag only once, so its registry may have a later release by now, which would convert the data. The
//! first matching rule decides for each new service that has data and is not built:
//!
//! | Rule | If | Result |
//! |---|---|---|
//! | [`same_digest`] | The file's image is the container's, under any name | It is deployed |
//! | [`other_name`] | The file names another image | Refused |
//! | [`wanted_pull`] | The policy is `always` | The tag is followed |
//! | [`local_image`] | No registry can supply the container's image | Refused, unless the node's tag is going to name it |
//! | Otherwise | | The service is held on the container's digest |
//!
//! The label [`TAKEOVER_IMAGE`] carries a hold to later deployments. Services with the same tag share it, so that they
//! run one release.

use super::moved_tags::mounts_data;
use super::pull_policy::tagged;
use super::{image_of, tag_of};
use crate::deployment::Deployment;
use crate::error::CommandError;
use crate::lookup::{Capability, find_host_paths};
use crate::{grant, resolve};
use docker_api::{ProjectContainer, ProjectImage, ResolvedImage, ServiceSpec};
use labels::TAKEOVER_IMAGE;
use model::{ImageReference, familiar_name};
use stack::{PullPolicy, Stack, StackService};
use std::collections::BTreeMap;

/// The images with digests that replace tags, by the tags' familiar names.
type Holds = BTreeMap<String, String>;

/// A new service, and the image of its container.
struct Case<'a> {
    /// The familiar name of the image in the file.
    planned: &'a str,
    /// The result of its lookup, which is empty if there was none.
    found: &'a ResolvedImage,
    policy: PullPolicy,
    ran: &'a ProjectImage,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Deploy,
    Hold(String),
    /// The end of a sentence about the container, with the remedy.
    Refuse(String),
}

const RULES: [fn(&Case<'_>) -> Option<Verdict>; 4] = [same_digest, other_name, wanted_pull, local_image];

fn decide(case: &Case<'_>) -> Verdict {
    let hold = || Verdict::Hold(format!("{}@{}", case.planned, case.ran.digests.first().map_or("", String::as_str)));
    RULES.iter().find_map(|rule| rule(case)).unwrap_or_else(hold)
}

fn same_digest(case: &Case<'_>) -> Option<Verdict> {
    let planned = ImageReference::new(case.planned);
    let digest = planned.digest().unwrap_or(&case.found.digest);
    let is_same_pin = planned.is_pinned() && case.planned == familiar_name(&case.ran.name);
    (is_same_pin || case.ran.digests.iter().any(|ran| ran == digest)).then_some(Verdict::Deploy)
}

fn other_name(case: &Case<'_>) -> Option<Verdict> {
    let ran = familiar_name(&case.ran.name);
    (case.planned != ran).then(|| {
        Verdict::Refuse(format!(
            "ran the image {ran}, but the file names {}, which may convert the data: deploy {ran} first and \
             change it later, or add the server's override file with -c",
            case.planned
        ))
    })
}

fn wanted_pull(case: &Case<'_>) -> Option<Verdict> {
    (case.policy == PullPolicy::Always).then_some(Verdict::Deploy)
}

fn local_image(case: &Case<'_>) -> Option<Verdict> {
    let Case { planned, ran, .. } = case;
    // The containerd store also gives a digest to an image that was built or loaded.
    if !ran.digests.is_empty() && (ran.is_replaced || !case.found.is_denied) {
        None
    } else if ran.is_replaced {
        Some(Verdict::Refuse(format!(
            "ran another image than the one that {planned} names there now, which may convert the data: run `docker tag \
             {} {planned}` there, or set `pull_policy: always` to upgrade",
            ran.id
        )))
    } else if !case.found.digest.is_empty() && case.policy != PullPolicy::Never {
        Some(Verdict::Refuse(format!(
            "ran an image that was built or loaded there, and the registry's {planned} may convert the data: set \
             `pull_policy: never` to keep the image, or `always` to upgrade"
        )))
    } else {
        Some(Verdict::Deploy)
    }
}

/// Returns the containers that a service may replace. Other servers can have a project of the same name, so only those
/// count that its host name constraints allow, and of these the ones that were stopped for the takeover.
fn predecessors<'c>(stack: &str, spec: &ServiceSpec, all: &'c [ProjectContainer]) -> Vec<&'c ProjectContainer> {
    let constraints = spec.task_template.placement.iter().flat_map(|placement| &placement.constraints);
    let constraints = Vec::from_iter(constraints.filter_map(|text| text.parse::<model::Constraint>().ok()));
    let is_own = |container: &&ProjectContainer| {
        spec.name == model::compose_service_name(stack, &container.service)
            && constraints.iter().all(|constraint| constraint.allows_hostname(&container.node))
    };
    let rank = |container: &ProjectContainer| (container.is_running, container.is_removed);
    let best = all.iter().filter(is_own).map(rank).min();
    all.iter().filter(is_own).filter(|container| Some(rank(container)) == best).collect()
}

/// Replaces the held tags with their digests, and says so.
fn apply(deployment: &Deployment<'_>, stack: &mut Stack, holds: &Holds) {
    for StackService { spec, pull_policy, build, .. } in &mut stack.services {
        let tag = familiar_name(image_of(spec));
        let Some(held) = holds.get(&tag).filter(|_| *pull_policy != PullPolicy::Always && build.is_none()) else {
            continue;
        };
        held.clone_into(&mut spec.task_template.container_spec.get_or_insert_default().image);
        // These policies keep a digest by themselves.
        if !matches!(pull_policy, PullPolicy::Missing | PullPolicy::Never) {
            spec.labels.insert(TAKEOVER_IMAGE.to_owned(), held.clone());
            deployment.ctx.warn(&format!(
                "Note: service {} keeps the image that Compose ran for {tag}, because a later release could convert its \
                 data. To upgrade, name another image, or set `pull_policy: always`.",
                spec.name
            ));
        }
    }
}

impl Deployment<'_> {
    /// Looks up the stack's images like [`Deployment::look_up_images`], with the holds of this and earlier takeovers.
    pub(in crate::deployment) async fn choose_images(&mut self, stack: &mut Stack) -> Result<(), CommandError> {
        if !self.options.policy.follows_compose || self.is_rollback() || self.copy.is_some() {
            return self.look_up_images(stack).await;
        }
        let earlier = self.earlier_holds(stack).await?;
        apply(self, stack, &earlier);
        self.look_up_images(stack).await?;
        let new = self.new_holds(stack).await?;
        if !new.is_empty() {
            apply(self, stack, &new);
            self.look_up_images(stack).await?;
        }
        Ok(())
    }

    /// Returns the holds of the services that still run their held images, and whose files still have that tag.
    async fn earlier_holds(&self, stack: &Stack) -> Result<Holds, CommandError> {
        let held = tagged(stack).filter(|(service, _)| service.pull_policy != PullPolicy::Always);
        let held = held.filter_map(|(service, tag)| {
            let old = &self.existing.get(&service.spec.name)?.spec;
            let held = old.labels.get(TAKEOVER_IMAGE).filter(|held| *held == image_of(old) && tag_of(held) == tag)?;
            Some((tag, held.clone()))
        });
        let mut holds = held.collect::<BTreeMap<_, _>>();
        if !holds.is_empty() {
            let pushed = resolve::pushed_tags(self.ctx).await?;
            holds.retain(|tag, _| !pushed.contains(tag));
        }
        Ok(holds)
    }

    /// Compares the new services with their containers.
    async fn new_holds(&self, stack: &Stack) -> Result<Holds, CommandError> {
        let is_new =
            |service: &&StackService| service.build.is_none() && !self.existing.contains_key(&service.spec.name);
        let (new, mut holds, mut refusals) =
            (Vec::from_iter(stack.services.iter().filter(is_new)), Holds::new(), Vec::new());
        let containers = if new.is_empty() { Vec::new() } else { self.project_containers().await? };
        if containers.is_empty() {
            return Ok(holds);
        }
        let mut own_images = resolve::pushed_tags(self.ctx).await?;
        own_images.extend(stack.services.iter().filter(|s| s.build.is_some()).map(|s| tag_of(image_of(&s.spec))));
        for StackService { spec, pull_policy, .. } in new {
            let own = predecessors(self.stack, spec, &containers);
            let Some(container) = own.first() else { continue };
            let (planned, none) = (familiar_name(image_of(spec)), ResolvedImage::default());
            let Some(ran) = container.image.as_ref().filter(|_| !own_images.contains(&tag_of(&planned))) else {
                continue;
            };
            let found = self.known.found.get(&planned).unwrap_or(&none);
            let has_data = mounts_data(spec) || container.has_anonymous_volumes;
            let subject =
                format!("service {}: Compose's container {} on node {}", spec.name, container.name, container.node);
            let is_rival = |other: &&&ProjectContainer| {
                other.node != container.node && other.image.as_ref().is_some_and(|image| image.id != ran.id)
            };
            if let Some(other) = own.iter().find(is_rival).filter(|_| has_data) {
                refusals.push(format!(
                    "{subject} ran another image than the one on node {}: choose one with the placement constraint \
                     `node.hostname==NAME`",
                    other.node
                ));
                continue;
            }
            match decide(&Case { planned: &planned, found, policy: *pull_policy, ran }) {
                Verdict::Hold(image) if has_data => _ = holds.insert(planned, image),
                Verdict::Refuse(text) if has_data && !container.is_removed => {
                    refusals.push(format!("{subject} {text}"))
                }
                Verdict::Refuse(text) if has_data => self.ctx.warn(&format!("Warning: {subject} {text}")),
                Verdict::Refuse(_) => self.ctx.warn(&format!("Note: {subject} ran another image: {}", ran.name)),
                Verdict::Hold(_) | Verdict::Deploy => {}
            }
        }
        if refusals.is_empty() {
            return Ok(holds);
        }
        Err(CommandError::text(format!("{}\nNothing was changed.", refusals.join("\n"))))
    }

    /// Returns the containers of the Compose project that has the stack's name.
    pub(in crate::deployment) async fn project_containers(&self) -> Result<Vec<ProjectContainer>, CommandError> {
        if !self.supports(Capability::Commits) || grant::is_limited(self.ctx).await {
            return Ok(Vec::new());
        }
        let found = find_host_paths(self.ctx.client(), Vec::new(), self.stack.to_owned()).await?;
        if let Some(node) = found.unsearched_with_project.first().filter(|_| found.containers.is_empty()) {
            self.ctx
                .warn(&format!("Note: node {node} has Compose project {}, but did not tell its images", self.stack));
        }
        Ok(found.containers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PullPolicy::{Always, Missing, Never, Unset};

    #[test]
    fn service_with_data_starts_from_the_image_of_its_container() {
        // The file's image and policy, the registry's digest, the container's digest, and whether its tag is replaced.
        for (planned, policy, registry, ran, is_replaced, expected) in [
            ("db:8", Unset, "old", "old", false, "deploy"),
            ("db:8.0", Unset, "old", "old", false, "deploy"),
            ("db:8@old", Unset, "", "old", false, "deploy"),
            ("db:8", Unset, "new", "old", false, "db:8@old"),
            ("db:8", Unset, "new", "old", true, "db:8@old"),
            ("db:8", Missing, "new", "old", true, "db:8@old"),
            ("db:8", Unset, "", "old", false, "db:8@old"),
            ("db:8", Always, "new", "old", false, "deploy"),
            ("db:9", Always, "new", "old", false, "deploy db:8 first"),
            ("db:8@new", Unset, "", "old", false, "deploy db:8 first"),
            ("db:8", Unset, "denied", "old", false, "deploy"),
            ("db:8", Unset, "", "", false, "deploy"),
            ("db:8", Unset, "", "", true, "docker tag ID db:8"),
            ("db:8", Unset, "new", "", false, "pull_policy: never"),
            ("db:8", Never, "new", "", false, "deploy"),
        ] {
            let is_denied = registry == "denied";
            let found = ResolvedImage { digest: registry.replace("denied", ""), is_denied, ..ResolvedImage::default() };
            let digests = ran.split_whitespace().map(str::to_owned).collect();
            let ran = ProjectImage { name: "docker.io/library/db:8".into(), id: "ID".into(), digests, is_replaced };
            let verdict = decide(&Case { planned, found: &found, policy, ran: &ran });
            let is_right = match &verdict {
                Verdict::Deploy => expected == "deploy",
                Verdict::Hold(image) => image == expected,
                Verdict::Refuse(text) => expected.contains(' ') && text.contains(expected),
            };
            assert!(is_right, "{planned} {policy:?} {registry} {ran:?}: {verdict:?}");
        }
    }
}
