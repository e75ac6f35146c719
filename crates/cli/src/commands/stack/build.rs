//! Runs the builds that `deploy::build` plans, with the user's `docker` program.

use crate::commands::image::docker::{self, ImageBuilder, PrivateTag};
use crate::commands::image::export::{ExportedImage, KnownLayers, Variant, export};
use crate::context::Context;
use crate::error::CliError;
use deploy::build::{self, PlannedImage};
use deploy::platform::{Nodes, is_same, parse};
use serde_json::Value;
use stack::Stack;
use std::io;
use std::path::Path;

/// The builds of one image.
struct BuiltImage {
    name: String,
    /// The positions in [`Builds::results`].
    builds: Vec<usize>,
    /// The platforms whose builds failed.
    skipped: Vec<String>,
}

/// The result of one `docker build`.
struct Built {
    platform: String,
    tag: PrivateTag,
    /// The result of [`docker::inspect`].
    inspected: Value,
    /// The result of [`export`], once an image has needed it.
    exported: Option<Vec<Variant>>,
}

/// Everything that this command has built so far.
#[derive(Default)]
struct Builds {
    /// The images, in the order of the plan.
    images: Vec<BuiltImage>,
    /// The results, which images with the same instructions share.
    results: Vec<Built>,
    layers: KnownLayers,
}

impl Builds {
    /// Returns an image's build for a platform, or else its latest build.
    fn build_for(&self, image: &BuiltImage, platform: &str) -> Option<&Built> {
        let mut own = image.builds.iter().map(|at| &self.results[*at]);
        own.clone().find(|built| is_same(&built.platform, platform)).or(own.next_back())
    }
}

/// Builds the stack's images and pins each service to the digest of its image. Returns the images.
///
/// Each platform has its own `docker build`, because the classic image store cannot hold a multi-platform image.
pub(super) async fn build_images(
    ctx: &Context,
    stack: &mut Stack,
    quiet: bool,
) -> Result<Vec<ExportedImage>, CliError> {
    let (mut planned, mut images) = (build::distinct_builds(stack)?, Vec::new());
    if planned.is_empty() {
        return Ok(images);
    }
    for plan in &mut planned {
        plan.dockerfile = match &plan.build.inline_dockerfile {
            Some(text) => Some(text.clone()),
            None => ctx.read_text(Path::new(&plan.build.dockerfile())).await.ok(),
        };
    }
    let nodes = Nodes::read(ctx).await?;
    build::complete(ctx, stack, &nodes, &mut planned).await?;
    let builder = ImageBuilder::detect().await.map_err(|error| CliError::text(error.to_string()))?;
    let mut builds = Builds::default();
    for plan in planned {
        let variants = build_variants(ctx, &builder, &plan, &mut builds, quiet).await?;
        let image = ExportedImage::new(&plan.name, variants);
        plan.accept(ctx, stack, &nodes, &image.reference(), &image.platforms)?;
        images.push(image);
    }
    Ok(images)
}

/// Builds an image for each of its platforms, and returns the variants to push.
async fn build_variants(
    ctx: &Context,
    builder: &ImageBuilder,
    plan: &PlannedImage,
    builds: &mut Builds,
    quiet: bool,
) -> Result<Vec<Variant>, CliError> {
    let mut image = BuiltImage { name: plan.name.clone(), builds: Vec::new(), skipped: Vec::new() };
    let (mut variants, mut unexpected) = (Vec::new(), Vec::new());
    for platform in &plan.build_order(|platform| builder.is_foreign(platform)) {
        let name = &plan.name;
        let at = match build_once(ctx, builder, plan, platform, builds, quiet).await {
            Ok(at) => at,
            Err(error) if plan.may_skip(platform, builder.is_foreign(platform)) => {
                ctx.note(format_args!("Warning: skipping the platform {platform} of image {name}: {error}"));
                image.skipped.push(platform.clone());
                continue;
            }
            Err(error) => {
                return Err(CliError::text(format!("failed to build image {name}: {error}. Nothing was deployed.")));
            }
        };
        let built = &mut builds.results[at];
        name_image(ctx, plan, &mut built.tag).await;
        plan.warn_about_final_stage(ctx, platform, builder.is_foreign(platform));
        if plan.platforms.contains(platform) {
            if built.exported.is_none() {
                let (wanted, layers) = (std::slice::from_ref(platform), &mut builds.layers);
                built.exported = Some(export(ctx, name, &mut built.tag, &built.inspected, wanted, layers).await?);
            }
            for variant in built.exported.iter().flatten().cloned() {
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
        image.builds.push(at);
    }
    variants.extend(unexpected);
    builds.images.push(image);
    Ok(variants)
}

/// Builds an image for one platform, unless a twin was built for it. Returns the position in [`Builds::results`].
async fn build_once(
    ctx: &Context,
    builder: &ImageBuilder,
    plan: &PlannedImage,
    platform: &str,
    builds: &mut Builds,
    quiet: bool,
) -> io::Result<usize> {
    for twin in plan.twins.iter().map(|at| &builds.images[*at]) {
        if twin.skipped.iter().any(|skipped| skipped == platform) {
            return Err(io::Error::other(format!("the same build of {} for {platform} failed", twin.name)));
        }
        if let Some(at) = twin.builds.iter().find(|at| builds.results[**at].platform == platform) {
            return Ok(*at);
        }
    }
    if !quiet {
        ctx.note(format_args!("Building {} for {platform}", plan.name));
    }
    let built = build_one(builder, plan, platform, builds, quiet).await?;
    builds.results.push(built);
    Ok(builds.results.len() - 1)
}

/// Builds an image for one platform. `earlier` has the images that this command built before.
async fn build_one(
    builder: &ImageBuilder,
    plan: &PlannedImage,
    platform: &str,
    earlier: &Builds,
    quiet: bool,
) -> io::Result<Built> {
    for base in plan.contexts.values().chain(&plan.named_bases).map(|at| &earlier.images[*at]) {
        if base.skipped.iter().any(|skipped| is_same(skipped, platform)) {
            return Err(io::Error::other(format!("the build of its base {} for {platform} failed", base.name)));
        }
    }
    let mut contexts = Vec::new();
    for (name, at) in &plan.contexts {
        let base = earlier.build_for(&earlier.images[*at], platform);
        contexts.extend(base.map(|base| format!("--build-context={name}=docker-image://{}", base.tag.as_str())));
    }
    let mut bases = Vec::new();
    for base in plan.named_bases.iter().map(|at| &earlier.images[*at]) {
        let Some(built) = earlier.build_for(base, platform) else { continue };
        // On the engine, a name refers to one platform at a time.
        if base.builds.len() > 1 {
            docker::output(&["tag", built.tag.as_str(), &base.name]).await?;
        }
        bases.push((base.name.as_str(), &built.inspected));
    }
    let tag = builder.build(&plan.build, platform, &contexts, quiet).await?;
    check_base_images(&bases).await?;
    let inspected = docker::inspect(tag.as_str()).await?;
    Ok(Built { platform: platform.to_owned(), tag, inspected, exported: None })
}

/// Gives a build the name of an image. The name serves the user and later builds. The export does not depend on it.
async fn name_image(ctx: &Context, plan: &PlannedImage, tag: &mut PrivateTag) {
    let name = &plan.name;
    let named = match (plan.build.is_temporary, plan.is_named_base) {
        (false, _) => docker::output(&["tag", tag.as_str(), name.as_str()]).await.map(drop),
        (true, true) => tag.add_alias(name).await,
        (true, false) => Ok(()),
    };
    if let Err(error) = named {
        ctx.note(format_args!("Warning: the new image does not have the name {name} on your engine: {error}"));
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
