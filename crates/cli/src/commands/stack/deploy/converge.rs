//! Waits for the services of a deployment that the leader does not judge, as Docker's CLI does.

use crate::client::ClientError;
use crate::commands::service::{logs, progress};
use crate::commands::why;
use crate::context::{Context, each};
use crate::error::CliError;
use deploy::{AppliedStack, route_check};
use docker_api::GoDuration;
use stack::StackService;
use std::collections::BTreeSet;

/// Waits for each service to converge, for at most `timeout` each.
pub(super) async fn wait(
    ctx: &Context,
    stack: &AppliedStack,
    timeout: GoDuration,
    quiet: bool,
) -> Result<(), CliError> {
    let mut failed: BTreeSet<String> = BTreeSet::new();
    each!(ctx, &stack.services, async |service: &StackService| {
        let name = &service.spec.name;
        let settled = match service.depends_on.keys().find(|before| failed.contains(*before)) {
            Some(before) => Err(CliError::text(format!(
                "skipped waiting for service {name} because its dependency {before} did not converge"
            ))),
            None => wait_for_service(ctx, stack, name, timeout, quiet).await,
        };
        if settled.is_err() {
            failed.insert(name.clone());
        }
        settled
    })
}

/// Waits for a service to converge. On failure, returns the reason and prints its last log lines.
async fn wait_for_service(
    ctx: &Context,
    stack: &AppliedStack,
    name: &str,
    timeout: GoDuration,
    quiet: bool,
) -> Result<(), CliError> {
    let Some(id) = stack.ids.get(name) else { return Ok(()) };
    if !quiet {
        ctx.line(format!("{name}:"))?;
    }
    let wait = async {
        progress::wait_for_all(ctx, id, quiet).await?;
        stack.check_not_rolled_back(ctx, name, id).await?;
        route_check::wait(ctx, name, id).await
    };
    let error = match tokio::time::timeout(timeout.to_std().unwrap_or_default(), wait).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(CliError::Client(ClientError::Daemon { status: 404, .. }))) => return Err(removed(name)),
        Ok(Err(error)) => error,
        Err(_) => {
            let why = why::request_summary(&ctx.client, id)
                .await
                .unwrap_or_else(|| format!("see `swarmlite service ps {name}`"));
            CliError::text(format!("service {name} did not converge within {timeout}: {why}"))
        }
    };
    print_logs(ctx, name, name).await;
    Err(error)
}

pub(super) fn removed(name: &str) -> CliError {
    CliError::text(format!(
        "service {name} was removed before it converged, by another command or because its stack copy expired; deploy \
         the stack again, and give a copy a longer --ttl"
    ))
}

/// Prints the end of the log of `source`, which is the service `name` or one of its tasks.
pub(super) async fn print_logs(ctx: &Context, name: &str, source: &str) {
    if let Err(error) = logs::print_end(ctx, source, format!("Last log lines of {name}:")).await {
        ctx.note(format_args!("Cannot read the whole log of {name}: {error}"));
    }
}
