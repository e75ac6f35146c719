//! The `stack rm` command.

use super::{list_in_stack, stack_name};
use crate::context::{Context, each};
use crate::error::CliError;
use clap::Args;
use docker_api::{Network, SecretOrConfig, Service, Task};
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval for polling for running tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `stack rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Do not wait for the stack's tasks to stop; use --detach=false to wait
    #[arg(short, long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true",
        hide_possible_values = true, value_parser = crate::opts::go_bool, value_name = "bool")]
    detach: bool,
    /// Stack names
    #[arg(required = true, value_name = "STACK", value_parser = stack_name)]
    stacks: Vec<String>,
}

pub(super) async fn run(ctx: &Context, args: &RmArgs) -> Result<(), CliError> {
    each!(ctx, &args.stacks, async |stack: &String| remove(ctx, stack, args.detach).await)
}

async fn remove(ctx: &Context, stack: &str, detach: bool) -> Result<(), CliError> {
    let mut services: Vec<Service> = list_in_stack(ctx, "/services", stack).await?;
    services.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
    let mut remaining_services: BTreeSet<String> = services.iter().map(|service| service.id.clone()).collect();
    let mut objects: Vec<(&str, String, String)> =
        services.into_iter().map(|service| ("service", service.spec.name, service.id)).collect();
    for kind in ["secret", "config"] {
        let found: Vec<SecretOrConfig> = list_in_stack(ctx, &format!("/{kind}s"), stack).await?;
        objects.extend(found.into_iter().map(|object| (kind, object.spec.name, object.id)));
    }
    let networks: Vec<Network> = list_in_stack(ctx, "/networks", stack).await?;
    objects.extend(networks.into_iter().map(|network| ("network", network.name, network.id)));
    if objects.is_empty() {
        // As in Docker, this is not an error.
        ctx.note(format_args!("Nothing found in stack: {stack}"));
        return Ok(());
    }
    let removed = each!(ctx, &objects, async |(kind, name, id): &(&str, String, String)| {
        ctx.line(format!("Removing {kind} {name}"))?;
        let failed = |error| CliError::text(format!("failed to remove {kind} {name}: {error}"));
        ctx.client.delete(&format!("/{kind}s/{id}"), &[]).await.map_err(failed)?;
        remaining_services.remove(id);
        Ok::<_, CliError>(())
    });
    // The tasks of a service that could not be removed keep running, so do not wait for them.
    let is_stopping = |task: &Task| is_alive(&task.status.state) && !remaining_services.contains(&task.service_id);
    while !detach && list_in_stack::<Task>(ctx, "/tasks", stack).await?.iter().any(is_stopping) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    removed
}

/// Returns whether a task in this state may still have a running container.
fn is_alive(state: &str) -> bool {
    !["complete", "shutdown", "failed", "rejected", "remove", "orphaned"].contains(&state)
}
