//! The steps that `backup restore` and `rollback --with-data` share.

use crate::client::escape;
use crate::commands::volume;
use crate::commands::volume::operation::{Output, Started};
use crate::context::Context;
use crate::error::{CliError, until_interrupted};
use crate::terminal;
use deploy::Context as _;
use docker_api::{DryRunReport, PlanEnd, Service, StopRequest, VolumeRestoreRequest};

/// Restores, each with the volume to which it is addressed.
type Requests = [(String, VolumeRestoreRequest)];

fn path(volume: &str) -> String {
    format!("{}/restore", volume::path(volume))
}

pub(crate) async fn request_plan(
    ctx: &Context,
    volume: &str,
    request: &VolumeRestoreRequest,
) -> Result<DryRunReport, CliError> {
    deploy::plan::request(ctx, &path(volume), &[], request, &[]).await
}

/// Prints what the restores replace. Fails if one of them would, so that no part of the data returns alone.
pub(crate) async fn show_plans(ctx: &Context, requests: &Requests, output: &mut Output) -> Result<(), CliError> {
    for (volume, request) in requests {
        let report = plan_restore(ctx, volume, request).await?;
        report.objects.iter().try_for_each(|line| ctx.line(format_args!("  {line}")))?;
        output.warn(ctx, &report.warnings);
    }
    Ok(())
}

/// Returns the plan of a restore. Fails if the restore would.
pub(crate) async fn plan_restore(
    ctx: &Context,
    volume: &str,
    request: &VolumeRestoreRequest,
) -> Result<DryRunReport, CliError> {
    let report = request_plan(ctx, volume, request).await?;
    if report.end() != PlanEnd::Settled {
        let causes = report.warnings.join("\n");
        return Err(CliError::text(format!("cannot restore volume {volume}:\n{causes}\nNothing was changed.")));
    }
    Ok(report)
}

/// Like [`restore_all`], but keeps the stack stopped until all its data is back. Each restore on its own restarts its
/// services, which would then write to data of two different times.
pub(crate) async fn restore_together(
    ctx: &Context,
    stack: &str,
    requests: &Requests,
    output: &mut Output,
) -> Result<(), CliError> {
    if requests.len() == 1 {
        return restore_all(ctx, requests, output).await;
    }
    let services: Vec<Service> = deploy::list_in_stack(ctx, "/services", stack).await?;
    let (stopped, running): (Vec<_>, Vec<_>) =
        services.iter().filter(|service| service.one_off_of.is_empty()).partition(|service| service.is_stopped);
    // A stack starts in the order of its dependencies, but would also start the services that the user has stopped.
    let targets = match stopped.is_empty() {
        true => vec![format!("stacks/{}", escape(stack))],
        false => running.iter().map(|service| format!("services/{}", service.id)).collect(),
    };
    let post = async |verb: &str| {
        for target in &targets {
            ctx.client.post(&format!("/swarmlite/{target}/{verb}"), &[], &StopRequest::default()).await?;
        }
        Ok::<_, CliError>(())
    };
    let steps = async {
        ctx.line(format_args!("Stopping stack {stack}"))?;
        post("stop").await?;
        restore_all(ctx, requests, &mut output.for_stopped_services()).await?;
        if running.is_empty() {
            return ctx.line(format_args!("The stack stays stopped until you run `swarmlite stack start {stack}`."));
        }
        ctx.line(format_args!("Starting stack {stack}"))?;
        post("start").await
    };
    until_interrupted(steps).await.inspect_err(|_| {
        ctx.note(format_args!(
            "The restore has not finished, and stack {stack} may be stopped. Run the same command again, and then \
             `swarmlite stack start {stack}`."
        ));
    })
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
