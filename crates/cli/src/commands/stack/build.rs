//! Builds the images for `stack deploy --build`.

use crate::commands::image::docker::ImageBuilder;
use crate::commands::image::export::{ExportedImage, export};
use crate::commands::image::platform::NodePlatforms;
use crate::commands::service::resolve::{self, familiar_name};
use crate::context::Context;
use crate::error::CliError;
use docker_api::Service;
use stack::{ImageBuild, Stack};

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
        let built = builder.build(&name, &build, quiet).await;
        built
            .map_err(|error| CliError::text(format!("failed to build image {name}: {error}. Nothing was deployed.")))?;
        let image = export(ctx, &name, &build.platform, &images).await?;
        nodes.warn_about_mismatch(ctx, &name, &image.config.architecture);
        pin(stack, &image);
        images.push(image);
    }
    Ok(images)
}

/// Returns the name and build instructions of each image. A service's dependencies (`depends_on`) come first, because
/// its build may use a dependency's image as the base image.
fn distinct_builds(stack: &Stack) -> Result<Vec<(String, ImageBuild)>, CliError> {
    let mut builds: Vec<(String, ImageBuild)> = Vec::new();
    for service in &stack.services {
        let (Some(build), Some(container)) = (&service.build, &service.spec.task_template.container_spec) else {
            continue;
        };
        let name = familiar_name(&container.image);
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
