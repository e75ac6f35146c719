//! The `volume ls` command.

use super::describe::{drill_duration, node_with_state, originals};
use crate::commands::ShowArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::ago;
use crate::format::view::{Row, TableView, row};
use crate::format::{natural_cmp, size, stale_copy};
use docker_api::{BackupSummary, DrillSummary, SwarmVolume, VolumeCopy, VolumeOperation};
use std::time::Duration;

const VIEW: TableView = TableView {
    table: "{{.Name}}\t{{.Node}}\t{{.Size}}\t{{.Services}}\t{{.LastBackup}}\t{{.StaleCopies}}\t{{.Operation}}",
    quiet: "{{.Name}}",
    headers: &[
        ("Name", "NAME"),
        ("Node", "NODE"),
        ("Size", "SIZE"),
        ("Services", "SERVICES"),
        ("LastBackup", "LAST BACKUP"),
        ("BackupHealth", "BACKUP HEALTH"),
        ("StaleCopies", "STALE COPIES"),
        ("Operation", "OPERATION"),
        ("LastDrill", "LAST DRILL"),
        ("DrillHealth", "DRILL HEALTH"),
    ],
};
/// The layout for a swarm that uses restore drills.
const DRILL_VIEW: TableView = TableView {
    table: "{{.Name}}\t{{.Node}}\t{{.Size}}\t{{.Services}}\t{{.LastBackup}}\t{{.StaleCopies}}\t{{.Operation}}\t\
            {{.LastDrill}}",
    ..VIEW
};

/// Arguments of `volume ls`.
#[derive(clap::Args, Debug)]
pub(crate) struct LsArgs {
    #[command(flatten)]
    pub(super) show: ShowArgs,
    /// List the deleted volumes that can still be brought back
    #[arg(long)]
    pub(super) retired: bool,
}

/// Lists the volumes.
pub(super) async fn ls(ctx: &Context, args: &ShowArgs) -> Result<(), CliError> {
    // The nodes take a while to measure their volumes, so request sizes only if the output may show them.
    let shows_size = match args.format.as_deref().map(str::trim) {
        None | Some("" | "table") => !args.quiet,
        Some(format) => format.contains("Size") || format.contains("json"),
    };
    let query = if shows_size { vec![("size", "1".to_owned())] } else { vec![] };
    let mut volumes: Vec<SwarmVolume> = ctx.client.get("/swarmlite/volumes", &query).await?;
    volumes.sort_by(|a, b| natural_cmp(&a.name, &b.name));
    let rows: Vec<Row> = volumes.iter().map(|volume| to_row(volume, ctx.now())).collect();
    let view = if volumes.iter().any(|volume| volume.drill.is_some()) { DRILL_VIEW } else { VIEW };
    ctx.list(&view, &rows, args.format.as_deref(), args.quiet)?;
    // Printed to stderr, so that scripts that parse stdout are not affected.
    if !args.quiet && args.format.is_none() {
        for volume in volumes.iter().filter(|volume| volume.backup.health == "failed") {
            ctx.note(format_args!("The last backup of volume {} failed: {}", volume.name, volume.backup.error));
        }
        for volume in &volumes {
            if let Some(drill) = volume.drill.as_ref().filter(|drill| drill.health == "failed") {
                ctx.note(format_args!("The last restore drill of volume {} failed: {}", volume.name, drill.error));
            }
        }
        volumes.iter().flat_map(originals).for_each(|notice| ctx.note(notice));
        volumes.iter().filter_map(lost_copy_notice).for_each(|notice| ctx.note(notice));
        if let Some(table) = stale_copy::table(ctx.screen(), volumes.iter().flat_map(stale_copy::listed), ctx.now()) {
            ctx.note(format_args!("\n{}", table.trim_end()));
        }
    }
    Ok(())
}

/// Points out a stale copy that may be a volume's only remaining data.
fn lost_copy_notice(volume: &SwarmVolume) -> Option<String> {
    let is_lost = |copy: &VolumeCopy| matches!(copy.node.state.as_str(), "down" | "removed");
    if volume.operation.is_some() || !volume.copies.iter().all(is_lost) {
        return None;
    }
    let usable = volume.stale_copies.iter().filter(|copy| !is_lost(copy));
    let (name, copy) = (&volume.name, usable.max_by_key(|copy| (!copy.replaced, copy.since))?);
    let selection = if copy.replaced { format!(" --copy {}", copy.name) } else { String::new() };
    Some(format!(
        "Volume {name} has no current copy on a node that is up, so keep its stale copies. To continue from one, run \
         `swarmlite volume revert --node {}{selection} {name}`.",
        copy.node.hostname
    ))
}

fn to_row(volume: &SwarmVolume, now: Duration) -> Row {
    let nodes = |copies: &[VolumeCopy]| copies.iter().map(|copy| node_with_state(&copy.node)).collect::<Vec<_>>();
    let sizes = volume.copies.iter().map(|copy| copy.size.map_or("N/A".to_owned(), size::unsigned));
    let services = match &volume.anonymous {
        Some(mount) if volume.services.is_empty() => format!("none (was {} of {})", mount.path, mount.service),
        Some(mount) => format!("{} ({})", volume.services.join(", "), mount.path),
        None => volume.services.join(", "),
    };
    row! {
        "Name": volume.name.as_str(),
        "Node": nodes(&volume.copies).join(", "),
        "Size": sizes.collect::<Vec<_>>().join(", "),
        "Services": services,
        "LastBackup": last_backup(&volume.backup, now),
        "BackupHealth": volume.backup.health.as_str(),
        "StaleCopies": nodes(&volume.stale_copies).join(", "),
        "Operation": volume.operation.as_ref().map(operation_summary).unwrap_or_default(),
        "LastDrill": volume.drill.as_ref().map_or_else(|| "never".to_owned(), |drill| last_drill(drill, now)),
        "DrillHealth": volume.drill.as_ref().map_or("not-configured", |drill| drill.health.as_str()),
    }
}

/// Summarizes the drills of a volume, such as `2 hours ago (took 42s)`.
fn last_drill(drill: &DrillSummary, now: Duration) -> String {
    let Some(last) = &drill.last else { return drill.health.clone() };
    let caveat = match last.check.as_str() {
        _ if last.backup.size == Some(0) => ", empty",
        "start" => ", start only",
        _ => "",
    };
    match drill.health.as_str() {
        health @ ("failed" | "overdue") => format!("{health} (last success: {})", ago(last.time, now).to_lowercase()),
        _ => format!("{} (took {}{caveat})", ago(last.time, now), drill_duration(last)),
    }
}

fn last_backup(backup: &BackupSummary, now: Duration) -> String {
    let last = backup.last.as_ref().map(|last| ago(last.time, now));
    match (backup.health.as_str(), last) {
        (health @ ("failed" | "overdue"), Some(last)) => format!("{health} (last success: {})", last.to_lowercase()),
        (health @ ("failed" | "overdue" | "pending"), None) => health.to_owned(),
        (_, last) => last.unwrap_or_else(|| "never".to_owned()),
    }
}

/// Summarizes an operation, such as `move to h2: copying 40%`.
fn operation_summary(operation: &VolumeOperation) -> String {
    let target = operation.target.as_ref().map(|node| format!(" to {}", node.hostname)).unwrap_or_default();
    let bytes = operation.done_bytes.zip(operation.total_bytes);
    let percent = bytes.and_then(|(done, total)| done.saturating_mul(100).checked_div(total));
    let percent = percent.map(|percent| format!(" {}%", percent.min(100))).unwrap_or_default();
    format!("{}{target}: {}{percent}", operation.kind, operation.phase)
}
