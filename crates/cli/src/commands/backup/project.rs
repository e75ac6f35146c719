//! The `backup run`, `ls`, `restore` and `undo` commands, which act on all data of a stack.

use crate::commands::ShowArgs;
use crate::commands::project_files::{project_name, required_project_name};
use crate::commands::volume::backups::{parse_time, selecting_time};
use crate::commands::volume::operation::Output;
use crate::commands::volume::operation::running_tasks;
use crate::commands::volume::stack_backup::back_up;
use crate::commands::volume::stack_restore::{confirm, follow};
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::{ago, lowercase_first, whole_seconds};
use crate::format::view::{Row, TableView, row};
use crate::format::{short_id, size};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use deploy::backup::request;
use deploy::project::short_name;
use deploy::stack_name;
use docker_api::client::escape;
use docker_api::{BackupPoint, StackRestore, StackRestoreRequest};

/// Arguments of `backup run`.
#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Stack name (default: the Compose project in this directory, or else all services)
    #[arg(value_parser = stack_name)]
    stack: Option<String>,
}

/// Arguments of `backup ls`.
#[derive(Args, Debug)]
#[command(mut_arg("quiet", |arg| arg.help("Only display times, for use with `backup restore --at`")))]
pub(crate) struct ListArgs {
    #[command(flatten)]
    flags: ShowArgs,
    /// Stack name (default: the Compose project in this directory)
    #[arg(value_parser = stack_name)]
    stack: Option<String>,
}

/// Arguments of `backup restore`.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Restore the newest backup taken at or before this time: a time from `backup ls`, a local time such as
    /// "2026-01-02 15:04", or a relative time such as 2h (default: the newest backup)
    #[arg(long, value_name = "time", value_parser = NonEmptyStringValueParser::new())]
    at: Option<String>,
    /// Do not prompt before replacing data
    #[arg(short, long, alias = "yes", short_alias = 'y')]
    force: bool,
    /// Stack name (default: the Compose project in this directory)
    #[arg(value_parser = stack_name)]
    stack: Option<String>,
}

/// Arguments of `backup undo`.
#[derive(Args, Debug)]
pub(crate) struct UndoArgs {
    /// Do not prompt before replacing data
    #[arg(short, long, alias = "yes", short_alias = 'y')]
    force: bool,
    /// Stack name (default: the Compose project in this directory)
    #[arg(value_parser = stack_name)]
    stack: Option<String>,
}

const VIEW: TableView = TableView {
    table: "{{.Time}}\t{{.Created}}\t{{.Size}}\t{{.Volumes}}\t{{.Swarm}}\t{{.Version}}\t{{.Missing}}",
    quiet: "{{.Time}}",
    headers: &[
        ("Time", "TIME"),
        ("Created", "CREATED"),
        ("Size", "SIZE"),
        ("Volumes", "VOLUMES"),
        ("Swarm", "SWARM"),
        ("Version", "VERSION"),
        ("Missing", "MISSING"),
    ],
};

pub(super) async fn run(ctx: &Context, args: &RunArgs) -> Result<(), CliError> {
    back_up(ctx, project_name(ctx, args.stack.as_deref()).await?.as_deref(), &mut Output::new(args.quiet))
        .await
        .map(drop)
}

/// Lists the points to which the stack's data can return, oldest first.
pub(super) async fn list(ctx: &Context, args: &ListArgs) -> Result<(), CliError> {
    let stack = required_project_name(ctx, args.stack.as_deref()).await?;
    let path = format!("/swarmlite/stacks/{}/backups", escape(&stack));
    let points: Vec<BackupPoint> = request(ctx, "GET", &path, &[], None::<&()>).await?;
    let times = Vec::from_iter(points.iter().map(|point| point.backup.time));
    let rows = points.iter().enumerate().map(|(index, BackupPoint { backup, volumes, version, missing, .. })| {
        row! {
            "Time": selecting_time(&times, index),
            "Created": ago(backup.time, ctx.now()),
            "Size": backup.size.map_or("N/A".to_owned(), size::unsigned),
            "Volumes": Vec::from_iter(volumes.iter().map(|name| short_name(&stack, name))).join(", "),
            "Swarm": if backup.foreign { format!("other ({})", short_id(&backup.swarm_id)) } else { "this swarm".to_owned() },
            "Version": if *version == 0 { String::new() } else { version.to_string() },
            "Missing": missing.join(", "),
        }
    });
    ctx.list(&VIEW, &rows.collect::<Vec<Row>>(), args.flags.format.as_deref(), args.flags.quiet)?;
    if points.is_empty() {
        ctx.note(format_args!("The repository has no backups of stack {stack}: run `swarmlite backup run {stack}`."));
    }
    Ok(())
}

pub(super) async fn restore(ctx: &Context, args: &RestoreArgs) -> Result<(), CliError> {
    let at = args.at.as_ref().map(|text| parse_time(text, ctx.now())).transpose().map_err(CliError::Text)?;
    let stack = required_project_name(ctx, args.stack.as_deref()).await?;
    replace_data(ctx, &stack, StackRestoreRequest { at, ..StackRestoreRequest::default() }, args.force).await
}

pub(super) async fn undo(ctx: &Context, args: &UndoArgs) -> Result<(), CliError> {
    let stack = required_project_name(ctx, args.stack.as_deref()).await?;
    let sent = StackRestoreRequest { is_undo: true, ..StackRestoreRequest::default() };
    let plan = send(ctx, &stack, &StackRestoreRequest { is_dry_run: true, ..sent.clone() }).await?;
    let Some(version) = plan.version else { return replace_data(ctx, &stack, sent, args.force).await };
    ctx.line(format_args!(
        "Returning stack {stack} to version {version}, and to its data of {}.",
        whole_seconds(plan.time)
    ))?;
    if !args.force {
        confirm(ctx, &consequence(&stack), "--force").await?;
    }
    crate::commands::stack::deploy::undo_rollback(ctx, &stack, version).await
}

async fn send(ctx: &Context, stack: &str, sent: &StackRestoreRequest) -> Result<StackRestore, CliError> {
    request(ctx, "POST", &format!("/swarmlite/stacks/{}/restore", escape(stack)), &[], Some(sent)).await
}

fn consequence(stack: &str) -> String {
    format!("This replaces the data of stack {stack}. The current data is kept.")
}

/// Shows a restore, asks unless `is_confirmed`, and follows it.
async fn replace_data(
    ctx: &Context,
    stack: &str,
    mut sent: StackRestoreRequest,
    is_confirmed: bool,
) -> Result<(), CliError> {
    let output = &mut Output::new(false);
    output.before = running_tasks(ctx).await;
    let mut restore = send(ctx, stack, &StackRestoreRequest { is_dry_run: !is_confirmed, ..sent.clone() }).await?;
    let (time, age) = (whole_seconds(restore.time), lowercase_first(&ago(restore.time, ctx.now())));
    ctx.line(format_args!("Restoring the data of stack {stack} to {time} ({age}):"))?;
    restore.changes.iter().try_for_each(|line| ctx.line(format_args!("  {line}")))?;
    output.warn(ctx, &restore.warnings);
    if !is_confirmed {
        confirm(ctx, &consequence(stack), "--force").await?;
        // Another backup may have been taken meanwhile.
        sent.at = sent.at.or(Some(restore.time));
        restore = send(ctx, stack, &sent).await?;
    }
    follow(ctx, stack, restore.operations, output).await
}
