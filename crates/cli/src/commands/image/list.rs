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

/// Lists the images, newest first. Only the default table includes unfinished pushes, because scripts expect images.
pub(super) async fn ls(ctx: &Context, args: &ShowArgs) -> Result<(), CliError> {
    let is_default = !args.quiet && args.format.as_deref().is_none_or(|format| format == "table");
    let query = [("unfinished", is_default.to_string())];
    let mut images: Vec<PushedImage> = ctx.client.get("/swarmlite/images", &query).await?;
    images.sort_by_key(|image| std::cmp::Reverse(image.pushed_at));
    let rows = images.iter().map(|image| {
        let (name, copies) = match image.unfinished.as_str() {
            "" if image.tags.is_empty() => ("<none>".to_owned(), format!("{}/{}", image.copies, image.managers)),
            "" => (image.tags.join(", "), format!("{}/{}", image.copies, image.managers)),
            stage => (format!("<unfinished push: {stage}>"), String::new()),
        };
        row! {
            "Name": name,
            "ID": short_id(image.id.trim_start_matches("sha256:")),
            "Digest": image.id.as_str(),
            "Platform": image.platform.as_str(),
            "Size": size::unsigned(image.size),
            "Pushed": ago(image.pushed_at, ctx.now()),
            "Copies": copies,
            "Services": image.services.join(", "),
        }
    });
    ctx.out(&VIEW.render(&rows.collect::<Vec<_>>(), args.format.as_deref(), args.quiet)?)
}
