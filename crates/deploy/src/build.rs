//! Plans the builds of a stack: its images, their order, their platforms and their bases. The caller runs the builds.

mod dockerfile;

use crate::context::Context;
use crate::error::CommandError;
use crate::platform::{self, Nodes, is_same, parse};
use crate::resolve;
use docker_api::{Service, ServiceSpec};
use dockerfile::{BUILD_PLATFORM, context_for, final_platform, may_refer_to};
use images::familiar_name;
use model::{ImageReference, Platform};
use stack::{ImageBuild, Stack};
use std::collections::BTreeMap;

/// An image that the deployment builds. Its bases are positions in the list of images, and come before it.
#[derive(Default)]
pub struct PlannedImage {
    /// The name in its short form.
    pub name: String,
    /// The instructions from the Compose file.
    pub build: ImageBuild,
    /// The text of the Dockerfile, which the caller reads. That of a remote context cannot be read.
    pub dockerfile: Option<String>,
    /// The result of [`final_platform`].
    final_platform: Option<String>,
    /// The platforms that are pushed.
    pub platforms: Vec<String>,
    /// The platforms without which the deployment fails. Any other is skipped if its emulated build fails.
    required: Vec<String>,
    /// Further platforms, which are built only because another image is based on this one.
    base_platforms: Vec<String>,
    /// The bases that are additional contexts, by the name of the context.
    pub contexts: BTreeMap<String, usize>,
    /// The bases that the Dockerfile may refer to by their names.
    pub named_bases: Vec<usize>,
    /// Whether this image is among the `named_bases` of another one.
    pub is_named_base: bool,
    /// The earlier images with the same instructions and bases. Their builds serve this image too.
    pub twins: Vec<usize>,
}

impl PlannedImage {
    fn all_platforms(&self) -> Vec<String> {
        self.platforms.iter().chain(&self.base_platforms).cloned().collect()
    }

    /// Returns the platforms to build. The builder's own comes last, so that its build keeps the image's name there.
    pub fn build_order(&self, is_emulated: impl Fn(&str) -> bool) -> Vec<String> {
        let mut platforms = self.all_platforms();
        platforms.sort_by_key(|platform| !is_emulated(platform));
        platforms
    }

    /// Returns whether the deployment continues if the build for a platform fails.
    pub fn may_skip(&self, platform: &str, is_emulated: bool) -> bool {
        is_emulated && self.required.iter().all(|required| required != platform)
    }

    /// Pins the services to the built image, whose `reference` has its digest. Fails if a service could not run it.
    pub fn accept(
        &self,
        ctx: &dyn Context,
        stack: &mut Stack,
        nodes: &Nodes,
        reference: &str,
        platforms: &[Platform],
    ) -> Result<(), CommandError> {
        check_runnable(stack, nodes, &self.name, platforms)?;
        platform::warn_about_mismatch(ctx, &self.name, platforms, &nodes.eligible(services_of(stack, &self.name)));
        pin(stack, &self.name, reference, platforms);
        Ok(())
    }

    /// Warns if the Dockerfile's last stage has another platform than the build. BuildKit labels the result with the
    /// build's platform regardless, so the image itself does not show the mismatch.
    pub fn warn_about_final_stage(&self, ctx: &dyn Context, platform: &str, is_emulated: bool) {
        let Some(own) = &self.final_platform else { return };
        let differs = if own == BUILD_PLATFORM { is_emulated } else { !is_same(own, platform) };
        if differs {
            ctx.warn(&format!(
                "Warning: image {} may not run on {platform}, because its last stage has `FROM --platform={own}`: \
                 remove that flag from the Dockerfile",
                self.name
            ));
        }
    }
}

/// Returns an image name in its short form, or an error if it is not a name that an image can be pushed as.
pub fn checked_name(name: &str) -> Result<String, CommandError> {
    let reference = ImageReference::new(name);
    if !reference.is_valid() || reference.is_pinned() {
        return Err(CommandError::text(format!(
            "invalid image name {name:?}: expected NAME[:TAG], with NAME in lowercase"
        )));
    }
    if name.starts_with("sha256:") { Err(unnamed(name)) } else { Ok(familiar_name(name)) }
}

/// Returns the error for an image that is given by its ID.
pub fn unnamed(id: &str) -> CommandError {
    CommandError::text(format!("cannot push image {id} by its ID: give it a name with `docker tag`"))
}

/// Chooses the platforms and finds the bases of the [`distinct_builds`], once they have their Dockerfiles.
pub async fn complete(
    ctx: &dyn Context,
    stack: &Stack,
    nodes: &Nodes,
    planned: &mut [PlannedImage],
) -> Result<(), CommandError> {
    for plan in planned.iter_mut() {
        plan.final_platform = plan.dockerfile.as_ref().and_then(|text| final_platform(text, &plan.build.flags));
    }
    choose_platforms(ctx, stack, nodes, planned).await?;
    find_bases(planned);
    find_twins(planned);
    Ok(())
}

/// Sets each image's platforms: those that the file names, or else those of the nodes that can run its services.
async fn choose_platforms(
    ctx: &dyn Context,
    stack: &Stack,
    nodes: &Nodes,
    planned: &mut [PlannedImage],
) -> Result<(), CommandError> {
    let services: Vec<Service> = ctx.client().get("/services", &[]).await?;
    let existing: Vec<&ServiceSpec> = services.iter().map(|service| &service.spec).collect();
    for plan in planned {
        let users = services_of(stack, &plan.name);
        let deployed = deployed_platforms(&existing, &plan.name, &[]);
        let of_nodes = nodes.platforms_for(&nodes.eligible(users.iter().copied()), &deployed);
        let suits_stage = |platform: &&String| plan.final_platform.as_ref().is_none_or(|own| is_same(own, platform));
        let suitable: Vec<String> = of_nodes.iter().filter(suits_stage).cloned().collect();
        let is_listed = !plan.build.platforms.is_empty();
        if is_listed {
            plan.platforms.clone_from(&plan.build.platforms);
            // An image has one variant for each architecture. The lowest runs on all its nodes.
            plan.platforms.sort();
            plan.platforms.dedup_by(|later, earlier| parse(later) == parse(earlier));
        } else {
            plan.platforms = if suitable.is_empty() { of_nodes.clone() } else { suitable };
        }
        // The platforms of the nodes come first.
        plan.platforms.sort_by_key(|own| of_nodes.iter().position(|other| is_same(own, other)).unwrap_or(usize::MAX));
        let parsed: Vec<Platform> = plan.platforms.iter().map(|platform| parse(platform)).collect();
        check_runnable(stack, nodes, &plan.name, &parsed)?;
        let in_use = deployed_platforms(&existing, &plan.name, &users);
        for (position, platform) in plan.platforms.iter().enumerate() {
            let is_requested = is_listed && of_nodes.iter().any(|other| is_same(platform, other));
            if position == 0 || is_requested || in_use.iter().any(|used| used.allows(&parse(platform))) {
                plan.required.push(platform.clone());
            }
        }
    }
    Ok(())
}

/// Fails if a service of the image `name` has eligible nodes, but none with one of these platforms.
fn check_runnable(stack: &Stack, nodes: &Nodes, name: &str, platforms: &[Platform]) -> Result<(), CommandError> {
    for service in services_of(stack, name) {
        model::check_platforms(name, platforms, &nodes.eligible([service])).map_err(|error| {
            CommandError::text(format!("cannot deploy service {}: {error}. Nothing was deployed.", service.name))
        })?;
    }
    Ok(())
}

/// Finds the images that each Dockerfile may name, and makes sure that every base is built for the platforms of the
/// images that are based on it.
fn find_bases(planned: &mut [PlannedImage]) {
    for at in (1..planned.len()).rev() {
        let (earlier, rest) = planned.split_at_mut(at);
        let plan = &mut rest[0];
        for (position, base) in earlier.iter_mut().enumerate() {
            if let (Some(text), Some(original)) = (&plan.dockerfile, &base.build.original_name)
                && let Some(context) = context_for(text, &plan.build.flags, original)
            {
                plan.contexts.entry(context).or_insert(position);
            }
            // A Dockerfile that cannot be read may refer to any image.
            let is_named = plan.dockerfile.as_ref().map(|text| may_refer_to(text, &plan.build.flags, &base.name));
            if is_named != Some(false) {
                plan.named_bases.push(position);
                base.is_named_base = true;
            }
            // A name is only a guess, so it does not extend the platforms that the file gives the base.
            let is_base = is_named == Some(true) && base.build.platforms.is_empty();
            if is_base || plan.contexts.values().any(|context| *context == position) {
                let (built, mut needed) = (base.all_platforms(), plan.all_platforms());
                needed.retain(|platform| !built.iter().any(|other| is_same(other, platform)));
                base.base_platforms.extend(needed);
            }
        }
    }
}

/// Finds the images that differ from earlier ones only in their names and platforms.
fn find_twins(planned: &mut [PlannedImage]) {
    let instructions =
        |plan: &PlannedImage| ImageBuild { original_name: None, platforms: Vec::new(), ..plan.build.clone() };
    for at in 1..planned.len() {
        let (earlier, rest) = planned.split_at_mut(at);
        let (plan, own) = (&rest[0], instructions(&rest[0]));
        let mut twins = Vec::from_iter((0..at).filter(|other| instructions(&earlier[*other]) == own));
        // An image that is built in between may be a base. A remote Dockerfile is not taken for its own base.
        let bases = |of: &PlannedImage| {
            let is_guess = |base: &usize| of.dockerfile.is_none() && instructions(&earlier[*base]) == own;
            Vec::from_iter(of.named_bases.iter().copied().filter(|base| !is_guess(base)))
        };
        twins.retain(|twin| earlier[*twin].contexts == plan.contexts && bases(&earlier[*twin]) == bases(plan));
        rest[0].twins = twins;
    }
}

/// Returns each image with its name, build instructions and contexts, in the order in which they must be built.
pub fn distinct_builds(stack: &Stack) -> Result<Vec<PlannedImage>, CommandError> {
    let mut planned: Vec<PlannedImage> = Vec::new();
    // The position of each service's image.
    let mut positions: BTreeMap<&String, usize> = BTreeMap::new();
    for service in stack.build_order() {
        let (Some(build), Some(container)) = (&service.build, &service.spec.task_template.container_spec) else {
            continue;
        };
        let name = checked_name(&container.image)?;
        let at = planned.iter().position(|other| other.name == name).unwrap_or(planned.len());
        if at == planned.len() {
            let mut contexts = BTreeMap::new();
            for (context, base) in &build.service_contexts {
                let position = positions.get(base).ok_or_else(|| {
                    CommandError::text(format!(
                        "service {base} is a context of image {name}: give it a `build` section"
                    ))
                })?;
                contexts.insert(context.clone(), *position);
            }
            planned.push(PlannedImage { name, build: build.clone(), contexts, ..PlannedImage::default() });
        } else if planned[at].build != *build {
            return Err(CommandError::text(format!(
                "service {} builds image {name} differently from another service: give each build its own `image`",
                service.spec.name
            )));
        }
        positions.insert(&service.spec.name, at);
    }
    Ok(planned)
}

/// Returns the services that name an image, including those that have no `build` section of their own.
fn services_of<'a>(stack: &'a Stack, name: &str) -> Vec<&'a ServiceSpec> {
    let has_image = |spec: &&ServiceSpec| {
        spec.task_template.container_spec.as_ref().is_some_and(|container| familiar_name(&container.image) == name)
    };
    stack.services.iter().map(|service| &service.spec).filter(has_image).collect()
}

/// Returns the platforms in the placements of the `existing` services whose image is `name@<digest>`, or that one of
/// the `successors` replaces. The latter matter if each deployment has a new tag.
fn deployed_platforms(existing: &[&ServiceSpec], name: &str, successors: &[&ServiceSpec]) -> Vec<Platform> {
    let mut platforms: Vec<Platform> = Vec::new();
    for service in existing {
        let task = &service.task_template;
        let image = task.container_spec.as_ref().map(|container| ImageReference::new(&container.image));
        let has_image = image.is_some_and(|image| image.is_pinned() && image.without_digest() == name);
        if has_image || successors.iter().any(|other| other.name == service.name) {
            platforms.extend(task.placement.iter().flat_map(|placement| &placement.platforms).map(platform::from_api));
        }
    }
    // `resolve::platform` clears this architecture.
    for listed in platforms.iter_mut().filter(|listed| listed.architecture.is_empty()) {
        listed.architecture.push_str("arm");
    }
    platforms
}

/// Pins every service that names the image, including services that have no `build` section of their own.
fn pin(stack: &mut Stack, name: &str, reference: &str, built: &[Platform]) {
    for task in stack.services.iter_mut().map(|service| &mut service.spec.task_template) {
        let Some(container) = task.container_spec.as_mut().filter(|c| familiar_name(&c.image) == name) else {
            continue;
        };
        container.image = reference.to_owned();
        let platforms = &mut task.placement.get_or_insert_default().platforms;
        if platforms.is_empty() {
            platforms.extend(built.iter().map(|p| resolve::platform(p.os.clone(), p.architecture.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_is_built_for_the_platforms_of_its_users() {
        let image = |name: &str, dockerfile: &str, platform: &str| PlannedImage {
            name: name.into(),
            dockerfile: Some(dockerfile.into()),
            platforms: vec![platform.into()],
            required: vec![platform.into()],
            ..PlannedImage::default()
        };
        let mut planned = [image("base", "FROM alpine", "linux/amd64"), image("web", "FROM base", "linux/arm64")];
        find_bases(&mut planned);
        let [base, web] = planned;
        assert!(base.is_named_base && web.named_bases == [0]);
        assert_eq!(base.build_order(|platform| platform != "linux/amd64"), ["linux/arm64", "linux/amd64"]);
        assert!(base.may_skip("linux/arm64", true));
        assert!(!base.may_skip("linux/arm64", false) && !web.may_skip("linux/arm64", true));
    }

    #[test]
    fn twins_have_the_same_instructions_and_bases() {
        let image = |name: &str, context: &str, dockerfile: Option<&str>| PlannedImage {
            name: name.into(),
            build: ImageBuild { context: context.into(), ..ImageBuild::default() },
            dockerfile: dockerfile.map(str::to_owned),
            ..PlannedImage::default()
        };
        let mut planned = [
            image("early", "/app", Some("FROM base")),
            image("base", "/base", Some("FROM alpine")),
            image("web", "/app", Some("FROM base")),
            image("worker", "/app", Some("FROM base")),
            image("remote", "https://git.test/app", None),
            image("again", "https://git.test/app", None),
        ];
        find_bases(&mut planned);
        find_twins(&mut planned);
        assert_eq!(planned.map(|plan| plan.twins), [vec![], vec![], vec![], vec![2], vec![], vec![4]]);
    }

    #[test]
    fn deployed_platforms_are_found_by_image_or_service() {
        let mut web = ServiceSpec::default();
        web.task_template.container_spec.get_or_insert_default().image = "web:1@sha256:0".into();
        let listed = ["amd64", "arm"].map(|name| resolve::platform("linux".into(), name.into()));
        web.task_template.placement.get_or_insert_default().platforms.extend(listed);
        let expected = ["linux/amd64", "linux/arm"].map(parse);
        assert_eq!(deployed_platforms(&[&web], "web:1", &[]), expected);
        assert_eq!(deployed_platforms(&[&web], "web:2", &[&web]), expected);
        assert!(deployed_platforms(&[&web], "web:2", &[]).is_empty());
    }
}
