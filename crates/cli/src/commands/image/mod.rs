//! The `swarmlite image` commands, for images that the swarm stores itself.

pub(super) mod docker;
pub(super) mod export;
mod list;
mod loopback_registry;
pub(super) mod platform;
pub(super) mod push;
mod spool;

use super::ShowArgs;
use crate::client::escape;
use crate::context::{Context, each};
use crate::error::CliError;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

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
            let nodes = platform::NodePlatforms::read(ctx).await?;
            each!(ctx, &args.images, async |name: &String| {
                let image = export::export_named(ctx, name, nodes.most_common()).await?;
                nodes.warn_about_mismatch(ctx, &image.name, &image.config.architecture);
                push::push(ctx, &image, args.quiet).await?;
                ctx.line(image.reference())
            })
        }
        ImageCommand::Rm(args) => each!(ctx, &args.images, async |name: &String| {
            let query = [("force", args.force.to_string())];
            ctx.client.delete(&format!("/swarmlite/images/{}", escape(name)), &query).await?;
            ctx.line(name)
        }),
    }
}
