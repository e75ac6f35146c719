//! The `image ls` command.

use crate::commands::ShowArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::ago;
use crate::format::view::{TableView, row};
use crate::format::{short_id, size};
use docker_api::PushedImage;

const VIEW: TableView = TableView {
    table: "{{.Name}}\t{{.ID}}\t{{.Platform}}\t{{.Size}}\t{{.Pushed}}\t{{.Copies}}\t{{.Services}}",
    quiet: "{{.ID}}",
    headers: &[
        ("Name", "NAME"),
        ("ID", "ID"),
        ("Digest", "DIGEST"),
        ("Platform", "PLATFORM"),
        ("Size", "SIZE"),
        ("Pushed", "PUSHED"),
        ("Copies", "COPIES"),
        ("Services", "SERVICES"),
    ],
};

/// Lists the images, newest first.
pub(super) async fn ls(ctx: &Context, args: &ShowArgs) -> Result<(), CliError> {
    let mut images: Vec<PushedImage> = ctx.client.get("/swarmlite/images", &[]).await?;
    images.sort_by_key(|image| std::cmp::Reverse(image.pushed_at));
    let rows = images.iter().map(|image| {
        row! {
            "Name": if image.tags.is_empty() { "<none>".to_owned() } else { image.tags.join(", ") },
            "ID": short_id(image.id.trim_start_matches("sha256:")),
            "Digest": image.id.as_str(),
            "Platform": image.platform.as_str(),
            "Size": size::unsigned(image.size),
            "Pushed": ago(image.pushed_at, ctx.now()),
            "Copies": format!("{}/{}", image.copies, image.managers),
            "Services": image.services.join(", "),
        }
    });
    ctx.out(&VIEW.render(&rows.collect::<Vec<_>>(), args.format.as_deref(), args.quiet)?)
}
