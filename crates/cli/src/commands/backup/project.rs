//! The `backup run`, `backup ls` and `backup restore` commands, which act on all data of a stack.

use crate::client::ClientError;
use crate::commands::ShowArgs;
use crate::commands::project_files::{project_name, required_project_name};
use crate::commands::volume::backups::{parse_time, selecting_time};
use crate::commands::volume::operation::Output;
use crate::commands::volume::stack_backup::back_up_all;
use crate::commands::volume::stack_restore::{confirm, request_plan, restore_together, show_plans};
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::{ago, lowercase_first, whole_seconds};
use crate::format::view::{Row, TableView, row};
use crate::format::{short_id, size};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use deploy::backup::points::{self, Point, Restore};
use deploy::project::short_name;
use deploy::stack_name;
use docker_api::{BackupScope, VolumeRestoreRequest};
use std::collections::BTreeSet;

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
    #[arg(short, long)]
    force: bool,
    /// Stack name (default: the Compose project in this directory)
    #[arg(value_parser = stack_name)]
    stack: Option<String>,
}

const VIEW: TableView = TableView {
    table: "{{.Time}}\t{{.Created}}\t{{.Size}}\t{{.Volumes}}\t{{.Swarm}}",
    quiet: "{{.Time}}",
    headers: &[("Time", "TIME"), ("Created", "CREATED"), ("Size", "SIZE"), ("Volumes", "VOLUMES"), ("Swarm", "SWARM")],
};

pub(super) async fn run(ctx: &Context, args: &RunArgs) -> Result<(), CliError> {
    back_up_all(ctx, project_name(ctx, args.stack.as_deref()).await?.as_deref(), &mut Output::new(args.quiet)).await
}

/// Lists the points in time to which the stack's data can return, oldest first.
pub(super) async fn list(ctx: &Context, args: &ListArgs) -> Result<(), CliError> {
    let stack = required_project_name(ctx, args.stack.as_deref()).await?;
    let scope = deploy::backup::scope(ctx, Some(&stack)).await?;
    let backups = deploy::backup::list(ctx, &scope).await?;
    let points = points::points(&backups);
    let times = Vec::from_iter(points.iter().map(Point::time));
    let rows = points.iter().enumerate().map(|(index, point)| {
        let volumes = BTreeSet::from_iter(point.backups.iter().map(|b| short_name(&stack, &b.volume)));
        row! {
            "Time": selecting_time(&times, index),
            "Created": ago(point.time(), ctx.now()),
            "Size": point.size().map_or("N/A".to_owned(), size::unsigned),
            "Volumes": Vec::from_iter(volumes).join(", "),
            "Swarm": point.other_swarm().map_or("this swarm".to_owned(), |id| format!("other ({})", short_id(id))),
        }
    });
    ctx.list(&VIEW, &rows.collect::<Vec<Row>>(), args.flags.format.as_deref(), args.flags.quiet)?;
    if points.is_empty() {
        ctx.note(no_backups(&stack, &scope));
    }
    Ok(())
}

pub(super) async fn restore(ctx: &Context, args: &RestoreArgs) -> Result<(), CliError> {
    let at = args.at.as_ref().map(|text| parse_time(text, ctx.now())).transpose().map_err(CliError::Text)?;
    let stack = required_project_name(ctx, args.stack.as_deref()).await?;
    let scope = deploy::backup::scope(ctx, Some(&stack)).await?;
    let backups = deploy::backup::list(ctx, &scope).await?;
    let points = points::points(&backups);
    let point = points::select(&points, at).ok_or_else(|| match points.first() {
        None => CliError::Text(no_backups(&stack, &scope)),
        Some(oldest) => CliError::text(format!(
            "stack {stack} has no backup from that time or earlier: the oldest is from {}; see `swarmlite backup ls`",
            whole_seconds(oldest.time())
        )),
    })?;
    let plan = point.restore(&scope, &backups);
    if at.is_none() && point.other_swarm().is_none() {
        require_no_hidden_backups(ctx, &stack, &points, &plan).await?;
    }
    let (time, age) = (whole_seconds(point.time()), lowercase_first(&ago(point.time(), ctx.now())));
    ctx.line(format_args!("Restoring the data of stack {stack} to {time} ({age}):"))?;
    let output = &mut Output::new(false);
    show_plans(ctx, &plan.requests, output).await?;
    for name in &plan.without_backup {
        ctx.line(format_args!("  volume {name}: stays as it is, because it has no backup from that time or earlier"))?;
    }
    scope.omitted.iter().try_for_each(|mount| ctx.line(format_args!("  {}: stays as it is", mount.name)))?;
    if let Some(swarm) = point.other_swarm() {
        ctx.note(format_args!("Warning: another swarm ({}) took these backups", short_id(swarm)));
    }
    if plan.requests.len() > 1 && scope.restore_node.is_empty() {
        ctx.note("Warning: no single node can run all services with these volumes, so they stay on several");
    }
    if !args.force {
        let question = format!("This replaces the data of stack {stack}. The current data stays as stale copies.");
        confirm(ctx, &question, "--force").await?;
    }
    restore_together(ctx, &stack, &plan.requests, output).await
}

/// Fails if the manager finds that this swarm's newest backups may be those of volumes that started empty.
async fn require_no_hidden_backups(
    ctx: &Context,
    stack: &str,
    points: &[Point<'_>],
    plan: &Restore,
) -> Result<(), CliError> {
    let Some(other) = points.iter().rfind(|point| point.other_swarm().is_some()) else { return Ok(()) };
    for (volume, request) in &plan.requests {
        let newest = VolumeRestoreRequest { backup: String::new(), ..request.clone() };
        if let Err(CliError::Client(ClientError::Daemon { status: 404, .. })) = request_plan(ctx, volume, &newest).await
        {
            return Err(CliError::text(format!(
                "this swarm's backups of volume {volume} may lack the data of an earlier swarm: choose a time from \
                 `swarmlite backup ls {stack}`, such as the other swarm's last with --at {}\nNothing was changed.",
                whole_seconds(other.time())
            )));
        }
    }
    Ok(())
}

fn no_backups(stack: &str, scope: &BackupScope) -> String {
    match scope.groups.is_empty() {
        true => format!("Stack {stack} has no volumes that backups cover: see `swarmlite status {stack}`."),
        false => format!("The repository has no backups of stack {stack}: run `swarmlite backup run {stack}`."),
    }
}
