//! The `volume backups` and `volume restore` commands.

use super::operation::{self, WaitFlags};
use super::path;
use crate::client::ClientError;
use crate::commands::ShowArgs;
use crate::commands::plan::{self, PlanFlag};
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::{ago, whole_seconds};
use crate::format::view::{Row, TableView, row};
use crate::format::{short_id, size};
use crate::{opts, terminal};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use docker_api::{DryRunReport, GoDuration, GoTime, SwarmVolume, VolumeBackup, VolumeRestoreRequest};
use std::time::Duration;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Arguments of `volume backups`.
#[derive(Args, Debug)]
#[command(mut_arg("quiet", |arg| arg.help("Only display backup times, for use with `volume restore --at`")))]
pub(crate) struct ListArgs {
    #[command(flatten)]
    flags: ShowArgs,
    /// Volume name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) volume: String,
}

/// Arguments of `volume restore`.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Restore the newest backup taken at or before this time: a time from `volume backups`, a local time such as
    /// "2026-01-02 15:04", a date (meaning 00:00 on that day), or a relative time such as 2h (default: the newest
    /// backup)
    #[arg(long, value_name = "time", value_parser = NonEmptyStringValueParser::new())]
    at: Option<String>,
    /// Restore the backup with this ID, or with this unique prefix of an ID, from `volume backups`
    #[arg(long, value_name = "id", conflicts_with = "at", value_parser = NonEmptyStringValueParser::new())]
    backup: Option<String>,
    /// Do not prompt before replacing data
    #[arg(short, long)]
    force: bool,
    /// Restore the backups of another volume into VOLUME, which may be new
    #[arg(long, value_name = "volume", value_parser = NonEmptyStringValueParser::new())]
    pub(super) from: Option<String>,
    /// Node to restore the volume on; by default, the swarm selects one
    #[arg(long, value_name = "node", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    #[command(flatten)]
    plan: PlanFlag,
    #[command(flatten)]
    wait: WaitFlags,
    /// Volume name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) volume: String,
}

const VIEW: TableView = TableView {
    table: "{{.ID}}\t{{.Time}}\t{{.Created}}\t{{.Size}}\t{{.Swarm}}",
    quiet: "{{.Time}}",
    headers: &[("ID", "ID"), ("Time", "TIME"), ("Created", "CREATED"), ("Size", "SIZE"), ("Swarm", "SWARM")],
};

/// Lists the backups of a volume, oldest first.
pub(super) async fn list(ctx: &Context, args: &ListArgs) -> Result<(), CliError> {
    let backups: Vec<VolumeBackup> = ctx.client.get(&format!("{}/backups", path(&args.volume)), &[]).await?;
    let times: Vec<GoTime> = backups.iter().map(|backup| backup.time).collect();
    let rows = backups.iter().enumerate().map(|(index, backup)| {
        row! {
            "ID": short_id(&backup.id),
            "Time": selecting_time(&times, index),
            "Created": ago(backup.time, ctx.now()),
            "Size": backup.size.map_or("N/A".to_owned(), size::unsigned),
            "Swarm": short_id(&backup.swarm_id),
        }
    });
    ctx.list(&VIEW, &rows.collect::<Vec<Row>>(), args.flags.format.as_deref(), args.flags.quiet)?;
    if backups.is_empty() {
        ctx.note(format_args!(
            "The repository has no backups of volume {0}. Check the name with `swarmlite volume ls`, or run `swarmlite volume backup {0}`.",
            args.volume
        ));
    }
    Ok(())
}

/// Restores a volume.
pub(super) async fn restore(ctx: &Context, args: RestoreArgs) -> Result<(), CliError> {
    let at = args.at.map(|text| parse_time(&text, ctx.now())).transpose().map_err(CliError::Text)?;
    let request = VolumeRestoreRequest {
        at,
        backup: args.backup.unwrap_or_default(),
        from: args.from.unwrap_or_default(),
        node: args.node.unwrap_or_default(),
    };
    let (name, path) = (&args.volume, format!("{}/restore", path(&args.volume)));
    if args.plan.plan {
        return plan::show(ctx, &deploy::plan::request(ctx, &path, &[], &request, &[]).await?);
    }
    if !args.force && ctx.is_terminal() && terminal::stdin_is_terminal() && has_current_data(ctx, name).await? {
        // The restore itself reports any error, and retries if the repository does not respond.
        let report = deploy::plan::request(ctx, &path, &[], &request, &[]).await.unwrap_or_default();
        confirm(ctx, name, report).await?;
    }
    operation::start(ctx, &path, &request, args.wait).await
}

async fn has_current_data(ctx: &Context, name: &str) -> Result<bool, ClientError> {
    match ctx.client.get::<SwarmVolume>(&path(name), &[]).await {
        Err(ClientError::Daemon { status: 404, .. }) => Ok(false),
        found => Ok(!found?.copies.is_empty()),
    }
}

/// Shows the plan, and fails unless the user agrees.
async fn confirm(ctx: &Context, name: &str, report: DryRunReport) -> Result<(), CliError> {
    report.objects.iter().try_for_each(|line| ctx.line(line))?;
    report.warnings.iter().try_for_each(|warning| ctx.line(format_args!("Warning: {warning}")))?;
    let question = format!(
        "WARNING! This will replace the data of volume {name}, and of the volumes that the same tasks mount. The \
         previous data stays as a stale copy.\n\
         Are you sure you want to continue?"
    );
    if ctx.confirm(&question).await? {
        return Ok(());
    }
    Err(CliError::text(format!("volume {name} was not restored: answer y or use --force to replace its data")))
}

/// Formats one of the sorted `times` so that `--at` selects its backup and no other backup of the same second.
pub(crate) fn selecting_time(times: &[GoTime], index: usize) -> String {
    let time = times[index];
    let mut neighbors = [index.checked_sub(1), Some(index + 1)].into_iter().filter_map(|other| times.get(other?));
    let is_ambiguous = neighbors.any(|other| whole_seconds(*other) == whole_seconds(time));
    if is_ambiguous { format!("{:.9}", time.timestamp()) } else { whole_seconds(time) }
}

/// Parses the value of `--at`. A time without fractional seconds means the end of that second. This lets the user
/// select a backup by the time that `volume backups` prints, which is usually truncated to whole seconds.
pub(crate) fn parse_time(text: &str, now: Duration) -> Result<GoTime, String> {
    let seconds = opts::timestamp("at", text, now)?;
    let since_epoch = format!("{seconds}s").parse::<GoDuration>().ok().and_then(|time| u64::try_from(time.0).ok());
    let nanos = since_epoch
        .ok_or_else(|| format!("invalid value for --at: {text:?} is not between the years 1970 and 2261"))?;
    let is_whole_second = nanos % NANOS_PER_SECOND == 0 && !text.contains('.');
    Ok(GoTime::from_unix_ns(if is_whole_second { nanos + NANOS_PER_SECOND - 1 } else { nanos }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::new(1_767_323_045, 5);

    #[test]
    fn each_listed_time_selects_its_backup() {
        let times = ["05", "05.000000001", "05.987654321", "06.5", "08"]
            .map(|second| format!("2026-01-02T03:04:{second}Z").parse::<GoTime>().unwrap());
        for (index, time) in times.iter().enumerate() {
            let listed = selecting_time(&times, index);
            let at = parse_time(&listed, NOW).unwrap();
            assert_eq!(times.iter().rfind(|time| **time <= at), Some(time), "{listed}");
        }
        assert_eq!(parse_time(&selecting_time(&times, 2), NOW), Ok(times[2]));
        assert_eq!(selecting_time(&times, 3), "2026-01-02T03:04:06Z");
    }

    #[test]
    fn time_can_be_a_date_or_relative() {
        for (text, want) in [
            ("2h", "2026-01-02T01:04:05.000000005Z"),
            ("1d", "2026-01-01T03:04:05.000000005Z"),
            ("2026-01-02Z", "2026-01-02T00:00:00.999999999Z"),
            ("2026-01-02 03:04+01:00", "2026-01-02T02:04:00.999999999Z"),
        ] {
            assert_eq!(parse_time(text, NOW).unwrap().to_string(), want);
        }
        for bad in ["yesterday", "1969-01-01", "9999-01-01", "99999999999999999999999"] {
            assert!(parse_time(bad, NOW).unwrap_err().starts_with("invalid value for --at"), "{bad}");
        }
    }
}
