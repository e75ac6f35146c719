//! The `--plan` flag, which asks the daemon for a dry run of a change. The exit code indicates whether anything would
//! change.

use crate::client::Query;
use crate::context::Context;
use crate::error::CliError;
use crate::format::short_digests;
use clap::Args;
use deploy::plan::{request, request_delete};
use deploy::report::format_plan_with;
use docker_api::DryRunReport;
use serde::Serialize;

/// The exit code of a plan that contains changes, as in Terraform. A plan without changes exits with 0.
pub(crate) const EXIT_CHANGES: u8 = 2;

/// The `--plan` flag of commands that change the swarm.
#[derive(Args, Debug, Clone, Copy, Default)]
pub(crate) struct PlanFlag {
    /// Show what would happen without changing anything (exit code 0: no changes, 2: changes)
    #[arg(long)]
    pub(crate) plan: bool,
}

/// Requests and prints the plan for a `POST`.
pub(crate) async fn post(
    ctx: &Context,
    path: &str,
    query: Query<'_>,
    body: &impl Serialize,
    headers: &[(&str, String)],
) -> Result<(), CliError> {
    show(ctx, &request(ctx, path, query, body, headers).await?)
}

/// Requests and prints the plan for a `DELETE`.
pub(crate) async fn delete(ctx: &Context, path: &str, query: Query<'_>) -> Result<(), CliError> {
    show(ctx, &request_delete(ctx, path, query).await?)
}

/// Prints a plan, and returns [`EXIT_CHANGES`] as an error if it contains changes.
pub(crate) fn show(ctx: &Context, dry_run: &DryRunReport) -> Result<(), CliError> {
    let screen = ctx.screen();
    let align = |rows: &str| if ctx.is_terminal() { screen.table(&short_digests(rows)) } else { screen.table(rows) };
    ctx.out(&format_plan_with(dry_run, &align))?;
    if dry_run.changes { Err(CliError::Silent(EXIT_CHANGES)) } else { Ok(()) }
}
