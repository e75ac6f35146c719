//! The steps that `backup restore` and `rollback --with-data` share.

use crate::commands::volume;
use crate::commands::volume::operation::{Output, Started};
use crate::context::Context;
use crate::error::CliError;
use crate::terminal;
use deploy::Context as _;
use docker_api::{DryRunReport, VolumeRestoreRequest};

/// Restores, each with the volume to which it is addressed.
type Requests = [(String, VolumeRestoreRequest)];

/// The way in which the plan of a restore that can work ends.
const PLAN_SETTLED: &str = "settled";

fn path(volume: &str) -> String {
    format!("{}/restore", volume::path(volume))
}

pub(super) async fn request_plan(
    ctx: &Context,
    volume: &str,
    request: &VolumeRestoreRequest,
) -> Result<DryRunReport, CliError> {
    deploy::plan::request(ctx, &path(volume), &[], request, &[]).await
}

/// Prints what the restores replace. Fails if one of them would, so that no part of the data returns alone.
pub(super) async fn show_plans(ctx: &Context, requests: &Requests, output: &mut Output) -> Result<(), CliError> {
    for (volume, request) in requests {
        let report = request_plan(ctx, volume, request).await?;
        report.objects.iter().try_for_each(|line| ctx.line(format_args!("  {line}")))?;
        output.warn(ctx, &report.warnings);
        if report.ends != PLAN_SETTLED {
            return Err(CliError::text(format!("cannot restore volume {volume}: see above\nNothing was changed.")));
        }
    }
    Ok(())
}

/// Fails unless the user agrees in a terminal. `flag` skips the question.
pub(crate) async fn confirm(ctx: &Context, consequence: &str, flag: &str) -> Result<(), CliError> {
    if !terminal::stdin_is_terminal() {
        return Err(CliError::text(format!(
            "replacing data needs a confirmation, but there is no terminal: add {flag}\nNothing was changed."
        )));
    }
    match ctx.ask(&format!("{consequence}\nContinue? [y/N] ")).await?.as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::text("not confirmed\nNothing was changed.")),
    }
}

/// Starts all restores, so that they finish even if this command does not, and waits for them.
pub(crate) async fn restore_all(ctx: &Context, requests: &Requests, output: &mut Output) -> Result<(), CliError> {
    let mut started = Vec::new();
    for (volume, request) in requests {
        started.push((volume, Started::post(ctx, &path(volume), request).await));
    }
    let mut failed = Vec::new();
    for (volume, started) in started {
        match async { started?.wait(ctx, output).await }.await {
            Ok(_) => {}
            Err(error @ CliError::Silent(_)) => return Err(error),
            Err(error) => {
                ctx.note(error);
                failed.push(volume.as_str());
            }
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(CliError::text(format!("the restore is incomplete: see the errors above for {}", failed.join(", "))))
}
