//! Builds the images for `stack deploy --build`.

use crate::commands::image::docker::{self, ImageBuilder, PrivateTag};
use crate::commands::image::export::{ExportedImage, KnownLayers, Variant, checked_name, export};
use crate::commands::image::platform::{self, Nodes, parse};
use crate::context::Context;
use crate::error::CliError;
use compact::Sort;
use deploy::resolve;
use docker_api::{Service, ServiceSpec};
use images::familiar_name;
use model::Platform;
use serde_json::Value;
use stack::{ImageBuild, Stack};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The result of [`final_platform`] for a stage that has the builder's platform.
const BUILD_PLATFORM: &str = "$BUILDPLATFORM";

/// An image that the deployment builds. Its bases are positions in the list of images, and come before it.
#[derive(Default)]
struct PlannedImage {
    name: String,
    build: ImageBuild,
    /// The text of the Dockerfile. That of a remote context cannot be read.
    dockerfile: Option<String>,
    /// The result of [`final_platform`].
    final_platform: Option<String>,
    /// The platforms that are pushed.
    platforms: Vec<String>,
    /// The platforms without which the deployment fails. Any other is skipped if its emulated build fails.
    required: Vec<String>,
    /// The platforms that were skipped.
    skipped: Vec<String>,
    /// Further platforms, which are built only because another image is based on this one.
    base_platforms: Vec<String>,
    /// The bases that are additional contexts, by the name of the context.
    contexts: BTreeMap<String, usize>,
    /// The bases that the Dockerfile may refer to by their names.
    named_bases: Vec<usize>,
    /// Whether this image is among the `named_bases` of another one.
    is_named_base: bool,
    /// The finished builds.
    builds: Vec<Built>,
}

/// The result of one `docker build`.
struct Built {
    platform: String,
    tag: PrivateTag,
    /// The result of [`docker::inspect`].
    inspected: Value,
}

impl PlannedImage {
    fn all_platforms(&self) -> Vec<String> {
        self.platforms.iter().chain(&self.base_platforms).cloned().collect()
    }

    /// Warns if the Dockerfile's last stage has another platform than the build. BuildKit labels the result with the
    /// build's platform regardless, so the image itself does not show the mismatch.
    fn warn_about_final_stage(&self, ctx: &Context, builder: &ImageBuilder, platform: &str) {
        let Some(own) = &self.final_platform else { return };
        let differs = if own == BUILD_PLATFORM { builder.is_foreign(platform) } else { !is_same(own, platform) };
        if differs {
            ctx.note(format_args!(
                "Warning: image {} may not run on {platform}, because its last stage has `FROM --platform={own}`: \
                 remove that flag from the Dockerfile",
                self.name
            ));
        }
    }

    /// Returns the build for a platform, or else the latest build.
    fn build_for(&self, platform: &str) -> Option<&Built> {
        self.builds.iter().find(|built| is_same(&built.platform, platform)).or(self.builds.last())
    }
}

fn is_same(platform: &str, other: &str) -> bool {
    parse(platform).allows(&parse(other))
}

/// Builds the stack's images and pins each service to the digest of its image. Returns the images.
///
/// Each platform has its own `docker build`, because the classic image store cannot hold a multi-platform image.
pub(super) async fn build_images(
    ctx: &Context,
    stack: &mut Stack,
    quiet: bool,
) -> Result<Vec<ExportedImage>, CliError> {
    let (mut planned, mut images) = (distinct_builds(stack)?, Vec::new());
    if planned.is_empty() {
        return Ok(images);
    }
    for plan in &mut planned {
        plan.dockerfile = match &plan.build.inline_dockerfile {
            Some(text) => Some(text.clone()),
            None => ctx.read_text(Path::new(&plan.build.dockerfile())).await.ok(),
        };
        plan.final_platform = plan.dockerfile.as_ref().and_then(|text| final_platform(text, &plan.build.flags));
    }
    let nodes = Nodes::read(ctx).await?;
    choose_platforms(ctx, stack, &nodes, &mut planned).await?;
    find_bases(&mut planned);
    let builder = ImageBuilder::detect().await.map_err(|error| CliError::text(error.to_string()))?;
    let (mut earlier, mut layers) = (Vec::new(), KnownLayers::default());
    for mut plan in planned {
        let variants = build_variants(ctx, &builder, &mut plan, &earlier, &mut layers, quiet).await?;
        let image = ExportedImage::new(&plan.name, variants);
        check_runnable(stack, &nodes, &image.name, &image.platforms)?;
        platform::warn_about_mismatch(ctx, &image, &nodes.eligible(services_of(stack, &image.name)));
        pin(stack, &image);
        images.push(image);
        earlier.push(plan);
    }
    Ok(images)
}

/// Builds an image for each of its platforms, and returns the variants to push.
async fn build_variants(
    ctx: &Context,
    builder: &ImageBuilder,
    plan: &mut PlannedImage,
    earlier: &[PlannedImage],
    layers: &mut KnownLayers,
    quiet: bool,
) -> Result<Vec<Variant>, CliError> {
    let (mut platforms, mut variants, mut unexpected) = (plan.all_platforms(), Vec::new(), Vec::new());
    // The engine's own platform comes last, so that its build keeps the image's name on that engine.
    platforms.sort_compact_by_key(|platform| !builder.is_foreign(platform));
    for platform in &platforms {
        let name = &plan.name;
        if !quiet {
            ctx.note(format_args!("Building {name} for {platform}"));
        }
        let result = build_one(ctx, builder, plan, platform, earlier, quiet).await;
        let mut built = match result {
            Ok(built) => built,
            Err(error) if builder.is_foreign(platform) && !plan.required.contains(platform) => {
                ctx.note(format_args!("Warning: skipping the platform {platform} of image {name}: {error}"));
                plan.skipped.push(platform.clone());
                continue;
            }
            Err(error) => {
                return Err(CliError::text(format!("failed to build image {name}: {error}. Nothing was deployed.")));
            }
        };
        plan.warn_about_final_stage(ctx, builder, platform);
        if plan.platforms.contains(platform) {
            let wanted = std::slice::from_ref(platform);
            for variant in export(ctx, name, &mut built.tag, &built.inspected, wanted, layers).await? {
                if parse(platform).allows(&variant.platform) {
                    variants.push(variant);
                    continue;
                }
                ctx.note(format_args!(
                    "Warning: Docker built image {name} for {} instead of {platform}: check `FROM --platform` in the \
                     Dockerfile, and that Docker's buildx plugin is installed",
                    variant.platform.image_platform()
                ));
                unexpected.push(variant);
            }
        }
        plan.builds.push(built);
    }
    variants.extend(unexpected);
    Ok(variants)
}

/// Builds an image for one platform. `earlier` has the images that this command built before.
async fn build_one(
    ctx: &Context,
    builder: &ImageBuilder,
    plan: &PlannedImage,
    platform: &str,
    earlier: &[PlannedImage],
    quiet: bool,
) -> io::Result<Built> {
    for base in plan.contexts.values().chain(&plan.named_bases).map(|at| &earlier[*at]) {
        if base.skipped.iter().any(|skipped| is_same(skipped, platform)) {
            return Err(io::Error::other(format!("the build of its base {} for {platform} failed", base.name)));
        }
    }
    let mut contexts = Vec::new();
    for (name, at) in &plan.contexts {
        let base = earlier[*at].build_for(platform);
        contexts.extend(base.map(|base| format!("--build-context={name}=docker-image://{}", base.tag.as_str())));
    }
    let mut bases = Vec::new();
    for base in plan.named_bases.iter().map(|at| &earlier[*at]) {
        let Some(built) = base.build_for(platform) else { continue };
        // On the engine, a name refers to one platform at a time.
        if base.builds.len() > 1 {
            docker::output(&["tag", built.tag.as_str(), &base.name]).await?;
        }
        bases.push((base.name.as_str(), &built.inspected));
    }
    let mut tag = builder.build(&plan.build, platform, &contexts, quiet).await?;
    check_base_images(&bases).await?;
    let (name, inspected) = (&plan.name, docker::inspect(tag.as_str()).await?);
    // The name serves the user and later builds. The export does not depend on it.
    let named = match (plan.build.is_temporary, plan.is_named_base) {
        (false, _) => docker::output(&["tag", tag.as_str(), name.as_str()]).await.map(drop),
        (true, true) => tag.add_alias(name).await,
        (true, false) => Ok(()),
    };
    if let Err(error) = named {
        ctx.note(format_args!("Warning: the new image does not have the name {name} on your engine: {error}"));
    }
    Ok(Built { platform: platform.to_owned(), tag, inspected })
}

/// Sets each image's platforms: those that the file names, or else those of the nodes that can run its services.
async fn choose_platforms(
    ctx: &Context,
    stack: &Stack,
    nodes: &Nodes,
    planned: &mut [PlannedImage],
) -> Result<(), CliError> {
    let services: Vec<Service> = ctx.client.get("/services", &[]).await?;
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
            plan.platforms.sort_compact();
            plan.platforms.dedup_by(|later, earlier| parse(later) == parse(earlier));
        } else {
            plan.platforms = if suitable.is_empty() { of_nodes.clone() } else { suitable };
        }
        // The first platform is the one that remains if the swarm accepts only one.
        plan.platforms
            .sort_compact_by_key(|own| of_nodes.iter().position(|other| is_same(own, other)).unwrap_or(usize::MAX));
        platform::limit_to_supported(ctx, &plan.name, &mut plan.platforms).await?;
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
fn check_runnable(stack: &Stack, nodes: &Nodes, name: &str, platforms: &[Platform]) -> Result<(), CliError> {
    for service in services_of(stack, name) {
        model::check_platforms(name, platforms, &nodes.eligible([service])).map_err(|error| {
            CliError::text(format!("cannot deploy service {}: {error}. Nothing was deployed.", service.name))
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

/// Fails if a finished build may have used another command's image in place of one that this command built. A
/// Dockerfile can refer to such an image only by its name, which all users of the engine share. `bases` has the name
/// and the [`docker::inspect`] result of each image that this command built before, and that the build may refer to.
async fn check_base_images(bases: &[(&str, &Value)]) -> io::Result<()> {
    for (name, built) in bases {
        // Compare the content, because the containerd image store gives even a fully cached build a new ID.
        let current = docker::inspect(name).await?;
        if ["RootFS", "Config"].into_iter().any(|field| current[field] != built[field]) {
            return Err(io::Error::other(format!(
                "it may be based on the wrong image, because another command gave the name {name} to a different image \
                 in the meantime; deploy again, or use different image names for deployments that run at the same time"
            )));
        }
    }
    Ok(())
}

/// Returns a Dockerfile in lowercase, with its continued lines joined.
fn instructions(dockerfile: &str) -> String {
    dockerfile.to_lowercase().replace("\\\r\n", " ").replace("\\\n", " ")
}

/// Returns whether a build may use the image `name`. Any part of a reference can come from a variable, so this looks
/// only for the last component of the repository, in all places where an image can be named.
fn may_refer_to(dockerfile: &str, flags: &[String], name: &str) -> bool {
    let component = name.rsplit('/').next().and_then(|last| last.split(':').next()).unwrap_or(name);
    let dockerfile = instructions(dockerfile);
    let can_name_image =
        |line: &&str| matches!(line.split_whitespace().next(), Some("from" | "arg")) || line.contains("from=");
    let arguments = flags.iter().filter_map(|flag| {
        flag.strip_prefix("--build-arg=").or_else(|| flag.split_once("=docker-image://").map(|(_, image)| image))
    });
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c);
    let mut words =
        dockerfile.lines().filter(can_name_image).chain(arguments).flat_map(|text| text.split(is_separator));
    words.any(|word| word.trim_start_matches('-') == component)
}

/// Returns the name of the build context that stands in for the image `original`, if the Dockerfile may refer to that
/// image. A stack copy builds it under another name, and must not move the original name on the user's engine.
fn context_for(dockerfile: &str, flags: &[String], original: &str) -> Option<String> {
    let name = original.strip_suffix(":latest").unwrap_or(original);
    // A context would also replace a stage of the same name.
    let is_stage = |line: &str| line.split_whitespace().collect::<Vec<_>>().ends_with(&["as", name]);
    let has_stage = instructions(dockerfile).lines().any(is_stage);
    (!has_stage && may_refer_to(dockerfile, flags, original)).then(|| name.to_owned())
}

/// Returns the platform that `FROM --platform` gives to the base image of the last stage, or of the build's target.
/// Returns `None` if that image is empty, or if its platform depends on a variable other than [`BUILD_PLATFORM`].
fn final_platform(dockerfile: &str, flags: &[String]) -> Option<String> {
    let dockerfile = instructions(dockerfile);
    let mut stages: BTreeMap<&str, Option<&str>> = BTreeMap::new();
    let mut last = None;
    for line in dockerfile.lines() {
        let flag = line.split_whitespace().find_map(|word| word.strip_prefix("--platform="));
        let words: Vec<&str> = line.split_whitespace().filter(|word| !word.starts_with("--")).collect();
        let (image, name) = match words[..] {
            ["from", image] => (image, ""),
            ["from", image, "as", name] => (image, name),
            _ => continue,
        };
        last = stages.get(image).copied().unwrap_or(flag.filter(|_| image != "scratch"));
        stages.insert(name, last);
    }
    if let Some(target) = flags.iter().find_map(|flag| flag.strip_prefix("--target=")) {
        last = *stages.get(target.to_lowercase().as_str())?;
    }
    match last?.trim_matches(['"', '\'']) {
        "$buildplatform" | "${buildplatform}" => Some(BUILD_PLATFORM.to_owned()),
        platform if platform.contains('$') || platform == "linux" => None,
        platform if platform.contains('/') => Some(platform.to_owned()),
        architecture => Some(format!("linux/{architecture}")),
    }
}

/// Returns each image with its name, build instructions and contexts, in the order in which they must be built.
fn distinct_builds(stack: &Stack) -> Result<Vec<PlannedImage>, CliError> {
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
                    CliError::text(format!("service {base} is a context of image {name}: give it a `build` section"))
                })?;
                contexts.insert(context.clone(), *position);
            }
            planned.push(PlannedImage { name, build: build.clone(), contexts, ..PlannedImage::default() });
        } else if planned[at].build != *build {
            return Err(CliError::text(format!(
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
        let image = task.container_spec.as_ref().and_then(|container| container.image.split_once('@'));
        if image.is_some_and(|(tag, _)| tag == name) || successors.iter().any(|other| other.name == service.name) {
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
fn pin(stack: &mut Stack, image: &ExportedImage) {
    for task in stack.services.iter_mut().map(|service| &mut service.spec.task_template) {
        let Some(container) = task.container_spec.as_mut().filter(|c| familiar_name(&c.image) == image.name) else {
            continue;
        };
        container.image = image.reference();
        let platforms = &mut task.placement.get_or_insert_default().platforms;
        if platforms.is_empty() {
            platforms.extend(image.platforms.iter().map(|p| resolve::platform(p.os.clone(), p.architecture.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ServiceSpec, context_for, deployed_platforms, final_platform, may_refer_to, parse, resolve};

    #[test]
    fn platform_of_the_last_stage_is_found() {
        let stages = "FROM --platform=linux/amd64 go AS Build\nFROM alpine";
        for (dockerfile, flag, expected) in [
            ("FROM --platform=linux/amd64 node", "", Some("linux/amd64")),
            ("from --platform=\"arm64\" node as a\nFROM a\nRUN <<E\nfrom os import path\nE", "", Some("linux/arm64")),
            ("FROM --platform=${BUILDPLATFORM} node", "", Some("$BUILDPLATFORM")),
            ("FROM --platform=linux/$TARGETARCH node", "", None),
            ("FROM --platform=linux/amd64 scratch", "", None),
            (stages, "", None),
            (stages, "--target=build", Some("linux/amd64")),
            (stages, "--target=absent", None),
        ] {
            assert_eq!(final_platform(dockerfile, &[flag.to_owned()]).as_deref(), expected, "{dockerfile}");
        }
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

    #[test]
    fn renamed_base_becomes_a_context() {
        for (dockerfile, original, expected) in [
            ("FROM base", "base:latest", Some("base")),
            ("FROM team/base:1", "team/base:1", Some("team/base:1")),
            ("FROM alpine AS base\nFROM base", "base:latest", None),
            ("FROM alpine", "base:latest", None),
        ] {
            assert_eq!(context_for(dockerfile, &[], original).as_deref(), expected, "{dockerfile}");
        }
    }

    #[test]
    fn references_to_an_image_are_found() {
        for (dockerfile, flag, expected) in [
            ("FROM team/base", "", true),
            ("from \\\n  $REGISTRY/base:$TAG as build", "", true),
            ("ARG BASE=team/base:1\nFROM $BASE", "", true),
            ("FROM ${BASE:-base}", "", true),
            ("ARG BASE\nFROM $BASE", "--build-arg=BASE=team/base:1", true),
            ("FROM scratch\nCOPY --from=team/base:1 /a /a", "", true),
            ("FROM os", "--build-context=os=docker-image://team/base:1", true),
            ("FROM database\nWORKDIR /base", "--target=base", false),
        ] {
            assert_eq!(may_refer_to(dockerfile, &[flag.to_owned()], "team/base:1"), expected, "{dockerfile}");
        }
    }
}
