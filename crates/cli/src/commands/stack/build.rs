//! Builds the images for `stack deploy --build`.

use crate::commands::image::docker::{self, ImageBuilder};
use crate::commands::image::export::{ExportedImage, checked_name, export};
use crate::commands::image::platform::NodePlatforms;
use crate::context::Context;
use crate::error::CliError;
use deploy::resolve;
use docker_api::Service;
use images::familiar_name;
use serde_json::Value;
use stack::{ImageBuild, Stack};
use std::path::Path;

/// Builds the stack's images and pins each service to the digest of its image. Returns the images. Push them in order,
/// because a later image may reuse the layers of an earlier one.
pub(super) async fn build_images(
    ctx: &Context,
    stack: &mut Stack,
    quiet: bool,
) -> Result<Vec<ExportedImage>, CliError> {
    let (builds, mut images) = (distinct_builds(stack)?, Vec::new());
    if builds.is_empty() {
        return Ok(images);
    }
    let nodes = NodePlatforms::read(ctx).await?;
    let services: Vec<Service> = ctx.client.get("/services", &[]).await?;
    let builder = ImageBuilder::detect().await.map_err(|error| CliError::text(error.to_string()))?;
    let mut earlier: Vec<(String, Value)> = Vec::new();
    for (name, mut build) in builds {
        if build.platform.is_empty() {
            // Prefer the platform that the image is already deployed for. Otherwise, adding nodes of another
            // architecture could change the platform of a running service.
            let deployed = services.iter().find_map(|service| nodes.find(deployed_architecture(service, &name)?));
            build.platform = deployed.unwrap_or(nodes.most_common()).to_owned();
        }
        if !quiet {
            ctx.note(format_args!("Building {name} for {}", build.platform));
        }
        let failed = |error: std::io::Error| {
            CliError::text(format!("failed to build image {name}: {error}. Nothing was deployed."))
        };
        let tag = builder.build(&build, quiet).await.map_err(failed)?;
        check_base_images(ctx, &build, &earlier).await.map_err(failed)?;
        let inspected = docker::inspect(tag.as_str()).await.map_err(failed)?;
        // The name serves the user and later builds. The export does not depend on it.
        if let Err(error) = docker::output(&["tag", tag.as_str(), &name]).await {
            ctx.note(format_args!("Warning: the new image does not have the name {name} on your engine: {error}"));
        }
        let image = export(ctx, &name, tag, &inspected, &build.platform, &images).await?;
        nodes.warn_about_mismatch(ctx, &name, &image.config.architecture);
        pin(stack, &image);
        images.push(image);
        earlier.push((name, inspected));
    }
    Ok(images)
}

/// Fails if a finished build may have used another command's image in place of one that this command built. A
/// Dockerfile can refer to such an image only by its name, which all users of the engine share. `earlier` has the name
/// and the [`docker::inspect`] result of each image that this command built before.
async fn check_base_images(ctx: &Context, build: &ImageBuild, earlier: &[(String, Value)]) -> std::io::Result<()> {
    if earlier.is_empty() {
        return Ok(());
    }
    // The Dockerfile of a remote context cannot be read, and may refer to any image.
    let dockerfile = ctx.read_text(Path::new(&build.dockerfile())).await.ok();
    for (name, built) in earlier {
        if dockerfile.as_ref().is_some_and(|text| !may_refer_to(text, &build.flags, name)) {
            continue;
        }
        // Compare the content, because the containerd image store gives even a fully cached build a new ID.
        let current = docker::inspect(name).await?;
        if ["RootFS", "Config"].into_iter().any(|field| current[field] != built[field]) {
            return Err(std::io::Error::other(format!(
                "it may be based on the wrong image, because another command gave the name {name} to a different image \
                 in the meantime; deploy again, or use different image names for deployments that run at the same time"
            )));
        }
    }
    Ok(())
}

/// Returns whether a build may use the image `name`. Any part of a reference can come from a variable, so this looks
/// only for the last component of the repository, in all places where an image can be named.
fn may_refer_to(dockerfile: &str, flags: &[String], name: &str) -> bool {
    let component = name.rsplit('/').next().and_then(|last| last.split(':').next()).unwrap_or(name);
    let dockerfile = dockerfile.to_lowercase().replace("\\\r\n", " ").replace("\\\n", " ");
    let can_name_image =
        |line: &&str| matches!(line.split_whitespace().next(), Some("from" | "arg")) || line.contains("from=");
    let arguments = flags.iter().filter_map(|flag| flag.strip_prefix("--build-arg="));
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c);
    let mut words =
        dockerfile.lines().filter(can_name_image).chain(arguments).flat_map(|text| text.split(is_separator));
    words.any(|word| word.trim_start_matches('-') == component)
}

/// Returns the name and build instructions of each image. A service's dependencies (`depends_on`) come first, because
/// its build may use a dependency's image as the base image.
fn distinct_builds(stack: &Stack) -> Result<Vec<(String, ImageBuild)>, CliError> {
    let mut builds: Vec<(String, ImageBuild)> = Vec::new();
    for service in &stack.services {
        let (Some(build), Some(container)) = (&service.build, &service.spec.task_template.container_spec) else {
            continue;
        };
        let name = checked_name(&container.image)?;
        match builds.iter().find(|(other, _)| *other == name) {
            None => builds.push((name, build.clone())),
            Some((_, other)) if other == build => {}
            Some(_) => {
                return Err(CliError::text(format!(
                    "service {} builds image {name} differently from another service: give each build its own `image`",
                    service.spec.name
                )));
            }
        }
    }
    Ok(builds)
}

/// Returns the architecture of a deployed service. Returns `None` unless the service's image is `name@<digest>` and its
/// placement lists exactly one platform.
fn deployed_architecture<'a>(service: &'a Service, name: &str) -> Option<&'a str> {
    let task = &service.spec.task_template;
    let [platform] = task.placement.as_ref()?.platforms.as_slice() else { return None };
    (task.container_spec.as_ref()?.image.split_once('@')?.0 == name).then_some(&platform.architecture)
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
            platforms.push(resolve::platform(image.config.os.clone(), image.config.architecture.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::may_refer_to;

    #[test]
    fn references_to_an_image_are_found() {
        for (dockerfile, flag, expected) in [
            ("FROM team/base", "", true),
            ("from \\\n  $REGISTRY/base:$TAG as build", "", true),
            ("ARG BASE=team/base:1\nFROM $BASE", "", true),
            ("FROM ${BASE:-base}", "", true),
            ("ARG BASE\nFROM $BASE", "--build-arg=BASE=team/base:1", true),
            ("FROM scratch\nCOPY --from=team/base:1 /a /a", "", true),
            ("FROM database\nWORKDIR /base", "--target=base", false),
        ] {
            assert_eq!(may_refer_to(dockerfile, &[flag.to_owned()], "team/base:1"), expected, "{dockerfile}");
        }
    }
}
