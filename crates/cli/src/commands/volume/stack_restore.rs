//! Shows the progress of a stack's restore, for `backup restore`, `backup undo` and `rollback --with-data`.

use super::operation::{self, Output};
use crate::context::Context;
use crate::error::CliError;
use crate::terminal;
use deploy::Context as _;
use docker_api::{GoDuration, Service, VolumeOperation};
use tokio::time::Instant;

/// Waits for the operations of a restore, and until the stack runs again. Prints the outage and the way back.
pub(crate) async fn follow(
    ctx: &Context,
    stack: &str,
    operations: Vec<VolumeOperation>,
    output: &mut Output,
) -> Result<(), CliError> {
    let mut ended = Vec::new();
    for operation in operations {
        ended.push(operation::wait_for_outcome(ctx, operation, output).await?);
    }
    let released_at = Instant::now();
    for operation in &ended {
        super::describe::success(operation, &[], ctx.now()).iter().try_for_each(|line| ctx.line(line))?;
    }
    ctx.line(format_args!("The replaced data is kept. To return to it, run `swarmlite backup undo {stack}`."))?;
    let services: Vec<Service> = deploy::list_in_stack(ctx, "/services", stack).await?;
    let (stopped, started): (Vec<_>, Vec<_>) =
        services.iter().filter(|own| own.one_off_of.is_empty()).partition(|own| own.is_stopped);
    if started.is_empty() && !stopped.is_empty() {
        return ctx.line(format_args!("The stack stays stopped until you run `swarmlite stack start {stack}`."));
    }
    let Some(lead) = ended.first() else { return Ok(()) };
    operation::wait_for_services(ctx, started.iter().map(|service| &service.spec.name), lead, output).await?;
    let held = ended.iter().filter_map(|operation| operation.hold_duration?.to_std()).max().unwrap_or_default();
    let tenths = (held + released_at.elapsed()).as_millis().div_ceil(100);
    let outage = GoDuration(i64::try_from(tenths * 100_000_000).unwrap_or(i64::MAX));
    ctx.line(format_args!("The restore interrupted stack {stack} for {outage}."))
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
