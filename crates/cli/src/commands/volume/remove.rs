//! The `volume rm` command.
//!
//! The swarm keeps a record of each volume, which lists the volume's copies on the nodes. A current copy holds the data
//! that tasks use. A stale copy holds old data that a move, a restore or a failover left behind.

use super::describe::{all_copies, node_with_state, place};
use super::operation::{self, WaitFlags};
use super::path;
use crate::client::{ClientError, Query, decode, escape};
use crate::context::Context;
use crate::error::CliError;
use crate::format::stale_copy::{last_use, listed};
use crate::terminal;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use docker_api::{Node, SwarmVolume, VolumeCopy, VolumeOperation};
use std::collections::BTreeSet;

/// Arguments of `volume rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Do not prompt before deleting current data, delete stale copies even if they are the only data, and stop
    /// tracking copies on unreachable nodes (their data is not deleted)
    #[arg(short, long)]
    force: bool,
    /// Delete only the copies on the given node
    #[arg(long, value_name = "node", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Delete only the stale copies, which a move, a restore or a failover left behind
    #[arg(long)]
    stale: bool,
    /// Volume names
    #[arg(required = true, value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    volumes: Vec<String>,
}

/// The question after a warning.
const QUESTION: &str = "Are you sure you want to continue?";

/// The copies that a name and `--node` select.
struct Selection<'a> {
    volume: &'a SwarmVolume,
    /// The name of the volume, or of one of its replaced copies.
    name: &'a str,
    /// The node as the user named it, and its ID.
    node: Option<(&'a str, String)>,
}

impl<'a> Selection<'a> {
    async fn new(ctx: &Context, name: &'a str, volume: &'a SwarmVolume, node: Option<&'a str>) -> Selection<'a> {
        let Some(node) = node else { return Selection { volume, name, node: None } };
        // A removed node cannot be looked up, but the volume's record still has its ID and hostname.
        let found = ctx.client.get::<Node>(&format!("/nodes/{}", escape(node)), &[]).await;
        Selection { volume, name, node: Some((node, found.map_or(node.to_owned(), |found| found.id))) }
    }

    /// Returns true if the selection is narrow enough to delete an original.
    fn names_original(&self) -> bool {
        self.node.is_some() || self.name != self.volume.name
    }

    fn includes(&self, copy: &VolumeCopy) -> bool {
        (self.name == self.volume.name || self.name == copy.name)
            && self.node.as_ref().is_none_or(|(named, id)| copy.node.id.starts_with(id) || copy.node.hostname == *named)
    }
}

/// Removes volumes. Continues after a failure, but not after Ctrl-C.
pub(super) async fn rm(ctx: &Context, args: &RmArgs) -> Result<(), CliError> {
    let mut result = Ok(());
    for name in &args.volumes {
        match remove(ctx, name, args).await {
            Ok(()) => {}
            Err(interrupted @ CliError::Silent(_)) => return Err(interrupted),
            Err(error) => {
                ctx.note(error);
                result = Err(CliError::Silent(1));
            }
        }
    }
    result
}

async fn remove(ctx: &Context, name: &str, args: &RmArgs) -> Result<(), CliError> {
    let before = find(ctx, name).await?;
    let selection = Selection::new(ctx, name, &before, args.node.as_deref()).await;
    let has_unique_writes = warn_of_unique_writes(ctx, &selection);
    let is_confirmed = !args.stale && (args.force || confirm(ctx, &selection).await?);
    // Scripts remove stale copies without a prompt.
    let is_interactive = ctx.is_terminal() && terminal::stdin_is_terminal();
    if has_unique_writes && !is_confirmed && !args.force && is_interactive && !ctx.confirm(QUESTION).await? {
        return Err(CliError::text(format!("no copy of volume {name} was removed: answer y or use --force")));
    }
    let has_foreign = all_copies(&before).any(|copy| copy.foreign);
    let flags = [("stale", !is_confirmed), ("force", args.force), ("foreign", is_confirmed && has_foreign)];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| (flag, "1".to_owned()));
    let query: Vec<_> = flags.chain(args.node.clone().map(|node| ("node", node))).collect();
    super::retiring(ctx, &[&before.name], delete(ctx, name, &before, &query)).await
}

/// Returns the record of a volume, or of the volume that has a replaced copy of this name.
async fn find(ctx: &Context, name: &str) -> Result<SwarmVolume, ClientError> {
    match ctx.client.get(&path(name), &[]).await {
        Err(error @ ClientError::Daemon { status: 404, .. }) if name.contains('.') => {
            let all: Vec<SwarmVolume> = ctx.client.get("/swarmlite/volumes", &[]).await?;
            all.into_iter().find(|volume| all_copies(volume).any(|copy| copy.name == name)).ok_or(error)
        }
        result => result,
    }
}

/// Deletes all copies that the swarm created, without asking. Continues after a failure, but not after Ctrl-C.
pub(crate) async fn delete_all(ctx: &Context, volumes: &[SwarmVolume]) -> Result<(), CliError> {
    let mut result = Ok(());
    for volume in volumes {
        match delete(ctx, &volume.name, volume, &[]).await {
            Ok(()) => {}
            Err(interrupted @ CliError::Silent(_)) => return Err(interrupted),
            Err(error) => {
                ctx.note(error);
                result = Err(CliError::Silent(1));
            }
        }
    }
    result
}

async fn delete(ctx: &Context, name: &str, before: &SwarmVolume, query: Query<'_>) -> Result<(), CliError> {
    let path = path(name);
    let response = ctx.client.delete_raw(&path, query).await?;
    let removal: VolumeOperation = decode(&format!("DELETE {path}"), &response)?;
    let removal = operation::wait(ctx, removal, WaitFlags { detach: false, quiet: true }).await?;
    report_dropped_records(ctx, before, &removal).await
}

/// Prints the copies that were dropped from the volume's record while their data was left in place. This happens if a
/// copy's node has been removed or is unreachable.
async fn report_dropped_records(
    ctx: &Context,
    before: &SwarmVolume,
    removal: &VolumeOperation,
) -> Result<(), CliError> {
    let after: SwarmVolume = match ctx.client.get(&path(&before.name), &[]).await {
        Err(ClientError::Daemon { status: 404, .. }) => SwarmVolume::default(),
        result => result?,
    };
    let is_deleted =
        |copy: &VolumeCopy| removal.removes.iter().any(|r| r.node.id == copy.node.id && r.name == copy.name);
    let earlier = all_copies(before).filter(|copy| !copy.directory.is_empty() || !is_deleted(copy));
    for place in earlier.chain(all_copies(&after)).filter(|copy| copy.foreign).map(place).collect::<BTreeSet<_>>() {
        ctx.line(format_args!("Keeping {place}: the swarm did not create it."))?;
    }
    let kept = all_copies(&after).map(|copy| (&copy.node.id, &copy.name));
    let kept_or_deleted: BTreeSet<_> =
        kept.chain(removal.removes.iter().map(|copy| (&copy.node.id, &copy.name))).collect();
    for VolumeCopy { node, name, .. } in before.copies.iter().chain(&before.stale_copies) {
        if !kept_or_deleted.contains(&(&node.id, name)) {
            // Do not suggest a command that deletes the data. The user might run it on a new node that has the same
            // host name and holds the current copy.
            ctx.line(format_args!(
                "The swarm no longer tracks volume {name} on node {}, node ID {}. No data was deleted on that node.",
                node_with_state(node),
                node.id
            ))?;
        }
    }
    if all_copies(before).next().is_none() {
        ctx.line(format_args!("Removed volume {}, which had no known data on any node.", before.name))?;
    }
    Ok(())
}

/// Names the selected stale copies that have writes of their own. Returns true if there are any.
fn warn_of_unique_writes(ctx: &Context, selection: &Selection<'_>) -> bool {
    let selected = listed(selection.volume)
        .filter(|copy| selection.includes(copy) && (!copy.foreign || selection.names_original()));
    let unique: Vec<&VolumeCopy> = selected.filter(|copy| copy.has_unique_writes == Some(true)).collect();
    for copy in &unique {
        ctx.note(format_args!(
            "Warning: the {} {} on node {}, last used {}, has writes that exist nowhere else.",
            if copy.foreign { "original" } else { "stale copy" },
            copy.name,
            node_with_state(&copy.node),
            last_use(copy, ctx.now())
        ));
    }
    !unique.is_empty()
}

/// Asks the user before a current copy or an original is deleted, and fails unless the answer is yes. Returns false,
/// without asking, if only stale copies are selected.
async fn confirm(ctx: &Context, selection: &Selection<'_>) -> Result<bool, CliError> {
    let Selection { volume, name, node } = selection;
    let is_whole = *name == volume.name && node.is_none();
    let others = if is_whole { &volume.stale_copies } else { &volume.originals };
    let selected: Vec<&VolumeCopy> =
        volume.copies.iter().chain(others).filter(|copy| selection.includes(copy)).collect();
    if selected.is_empty() && !is_whole {
        return Ok(false);
    }
    let describe = |copy: &&VolumeCopy| match (&copy.node.hostname, copy.directory.as_str()) {
        (host, "") if copy.foreign => format!(" on node {host} (which the swarm did not create)"),
        (host, "") => format!(" on node {host}"),
        (host, directory) => format!(" on node {host} (except the files in {directory})"),
    };
    let places: BTreeSet<String> = selected.iter().map(describe).collect();
    let question = format!(
        "WARNING! This will delete volume {name}{}. Its data can be brought back for up to 7 days, and backups are \
         kept.\n{QUESTION}",
        Vec::from_iter(places).join(" and")
    );
    if ctx.confirm(&question).await? {
        return Ok(true);
    }
    Err(CliError::text(format!(
        "volume {name} was not removed: answer y or use --force to delete its data, or use --stale to delete only its stale copies"
    )))
}
