//! The commands for the data of deleted volumes: `volume ls --retired`, `volume undelete` and `volume purge`.

use super::operation::{self, WaitFlags};
use crate::client::{ClientError, decode, escape};
use crate::commands::ShowArgs;
use crate::context::{Context, each};
use crate::error::CliError;
use crate::format::duration::{ago, whole_seconds};
use crate::format::stale_copy::node_with_state;
use crate::format::view::{Row, TableView, row};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use docker_api::{RetiredVolume, RetiredVolumeList};
use std::time::Duration;

const PATH: &str = "/swarmlite/retired-volumes";
/// Slightly longer than the time that the daemon gives a node to free data.
const PURGE_TIMEOUT: Duration = Duration::from_secs(3700);

const VIEW: TableView = TableView {
    table: "{{.Name}}\t{{.Node}}\t{{.Deleted}}\t{{.KeptUntil}}",
    quiet: "{{.Name}}",
    headers: &[
        ("Name", "NAME"),
        ("Volume", "VOLUME"),
        ("Node", "NODE"),
        ("Deleted", "DELETED"),
        ("KeptUntil", "KEPT UNTIL"),
    ],
};

/// Arguments of `volume undelete` and `volume purge`.
#[derive(Args, Debug)]
pub(crate) struct RetiredArgs {
    /// Names of deleted volumes, as listed by `volume ls --retired`
    #[arg(required = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    names: Vec<String>,
}

async fn fetch(ctx: &Context) -> Result<RetiredVolumeList, ClientError> {
    ctx.client.get(PATH, &[]).await
}

pub(super) async fn ls(ctx: &Context, args: &ShowArgs) -> Result<(), CliError> {
    let list = fetch(ctx).await?;
    let to_row = |retired: &RetiredVolume| -> Row {
        row! {
            "Name": retired.name.as_str(),
            "Volume": retired.volume.as_str(),
            "Node": node_with_state(&retired.node),
            "Deleted": ago(retired.deleted_at, ctx.now()),
            "KeptUntil": whole_seconds(retired.expires_at).to_string(),
        }
    };
    ctx.list(&VIEW, &Vec::from_iter(list.volumes.iter().map(to_row)), args.format.as_deref(), args.quiet)?;
    for unsearched in &list.unsearched {
        ctx.note(format_args!("Node {} may have more: {}.", node_with_state(&unsearched.node), unsearched.error));
    }
    Ok(())
}

pub(super) async fn undelete(ctx: &Context, args: &RetiredArgs) -> Result<(), CliError> {
    let is_listed =
        |list: &RetiredVolumeList, name: &str| list.volumes.iter().any(|own| own.name == name || own.volume == name);
    let at_start = fetch(ctx).await?;
    each!(ctx, &args.names, async |name: &String| {
        // Linked volumes come back together.
        if is_listed(&at_start, name) && !is_listed(&fetch(ctx).await?, name) {
            return Ok(());
        }
        let path = format!("{PATH}/{}/undelete", escape(name));
        let response = ctx.client.post(&path, &[], &serde_json::json!({})).await?;
        if response.is_empty() {
            return ctx.line(format_args!(
                "Brought back {name} as a stale copy, as which it was deleted. To use it, run `swarmlite volume revert`."
            ));
        }
        let started = decode(&format!("POST {path}"), &response)?;
        operation::wait(ctx, started, WaitFlags { detach: false, quiet: false }).await.map(drop)
    })
}

pub(super) async fn purge(ctx: &Context, args: &RetiredArgs) -> Result<(), CliError> {
    each!(ctx, &args.names, async |name: &String| {
        ctx.client.send_slow("DELETE", &format!("{PATH}/{}", escape(name)), Default::default(), PURGE_TIMEOUT).await?;
        ctx.line(format_args!("Freed the data of {name} for good."))
    })
}

/// Runs `delete`, and then prints the command that brings back the data of `volumes`, even after a partial failure.
pub(crate) async fn retiring(
    ctx: &Context,
    volumes: &[&str],
    delete: impl Future<Output = Result<(), CliError>>,
) -> Result<(), CliError> {
    // A limited user, who may delete a stack copy, cannot list the data.
    let before = if volumes.is_empty() { None } else { fetch(ctx).await.ok() };
    let result = delete.await;
    let Some(before) = before else { return result };
    let is_new = |own: &RetiredVolume| {
        volumes.contains(&own.volume.as_str()) && before.volumes.iter().all(|old| old.name != own.name)
    };
    let after = fetch(ctx).await.unwrap_or_default().volumes;
    let names = Vec::from_iter(after.iter().filter(|own| is_new(own)).map(|own| own.name.as_str())).join(" ");
    if !names.is_empty() {
        ctx.note(format_args!(
            "The data is kept for 7 days, or until its disk runs low.\n  \
             To bring it back: swarmlite volume undelete {names}\n  \
             To free it now:   swarmlite volume purge {names}"
        ));
    }
    result
}
