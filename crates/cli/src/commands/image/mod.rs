//! The `swarmlite image` commands, for images that the swarm stores itself.

pub(super) mod docker;
pub(super) mod export;
mod list;
mod loopback_registry;
pub(super) mod push;
mod spool;

use super::ShowArgs;
use crate::client::escape;
use crate::context::{Context, each};
use crate::error::CliError;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use deploy::build::checked_name;
use deploy::platform::{self, Nodes};
use export::{ExportedImage, KnownLayers, Variant, export_named};

/// Subcommands of `image`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum ImageCommand {
    /// List the pushed images
    #[command(visible_alias = "list")]
    Ls(ShowArgs),
    /// Send one or more images from your Docker Engine to the swarm; only missing layers are sent
    Push(PushArgs),
    /// Remove one or more pushed images from the swarm
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
}

/// Arguments of `image push`.
#[derive(Args, Debug)]
pub(crate) struct PushArgs {
    /// Push the images as one image with this name; each must have a different platform
    #[arg(long, value_name = "NAME")]
    combine: Option<String>,
    /// Only print each image's name and digest
    #[arg(short, long)]
    quiet: bool,
    /// Image names, as NAME or NAME:TAG
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

/// Arguments of `image rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Remove the tag even if the image is in use; the data stays for as long as it is needed
    #[arg(short, long)]
    force: bool,
    /// Image names or IDs
    #[arg(required = true, value_name = "IMAGE", value_parser = NonEmptyStringValueParser::new())]
    images: Vec<String>,
}

/// Runs an `image` subcommand.
pub(crate) async fn run(ctx: &Context, command: ImageCommand) -> Result<(), CliError> {
    match command {
        ImageCommand::Ls(args) => list::ls(ctx, &args).await,
        ImageCommand::Push(args) => {
            let nodes = Nodes::read(ctx).await?;
            if let Some(name) = &args.combine {
                let name = checked_name(name)?;
                let variants = export_all(ctx, &name, &args.images, &nodes).await?;
                return push_variants(ctx, &name, variants, &nodes, args.quiet).await;
            }
            each!(ctx, &args.images, async |given: &String| {
                let name = checked_name(given)?;
                let variants = export_named(ctx, given, &nodes.platforms(), &mut KnownLayers::default()).await?;
                push_variants(ctx, &name, variants, &nodes, args.quiet).await
            })
        }
        ImageCommand::Rm(args) => each!(ctx, &args.images, async |name: &String| {
            let query = [("force", args.force.to_string())];
            ctx.client.delete(&format!("/swarmlite/images/{}", escape(name)), &query).await?;
            ctx.line(name)
        }),
    }
}

/// Exports the images that `--combine` makes the variants of the image `name`.
async fn export_all(ctx: &Context, name: &str, images: &[String], nodes: &Nodes) -> Result<Vec<Variant>, CliError> {
    let failed = |reason: &str| CliError::text(format!("cannot combine the images into {name}: {reason}"));
    let (mut variants, mut layers) = (Vec::<Variant>::new(), KnownLayers::default());
    for image in images {
        for variant in export_named(ctx, image, &nodes.platforms(), &mut layers).await? {
            if variants.iter().any(|other| other.platform == variant.platform) {
                let platform = variant.platform.image_platform();
                return Err(failed(&format!(
                    "{image} has the platform {platform}, like an earlier image; build each with its own `--platform`"
                )));
            }
            variants.push(variant);
        }
    }
    Ok(variants)
}

/// Pushes the variants as one image, unless no node can run it, and prints its reference.
async fn push_variants(
    ctx: &Context,
    name: &str,
    variants: Vec<Variant>,
    nodes: &Nodes,
    quiet: bool,
) -> Result<(), CliError> {
    let (image, nodes) = (ExportedImage::new(name, variants), nodes.all());
    model::check_platforms(name, &image.platforms, &nodes).map_err(|error| CliError::text(error.to_string()))?;
    platform::warn_about_mismatch(ctx, name, &image.platforms, &nodes);
    push::push(ctx, &image, quiet).await?;
    ctx.line(image.reference())
}
