//! The `stack rm` command.

mod copy;
mod unrecorded;
mod volumes;

use super::{list_in_stack, stack_name, with_stack};
use crate::client::{ClientError, decode};
use crate::commands::tasks::is_alive;
use crate::commands::volume;
use crate::context::{Context, each};
use crate::error::{CliError, EXIT_INTERRUPTED};
use clap::Args;
use compact::{Collect, Sort};
use docker_api::client::{filters_query, without_rpc_prefix};
use docker_api::{
    CommitResponse, GoDuration, Network, Node, SecretOrConfig, Service, StackChanges, StackCopy, Task, ValidationError,
};
use std::collections::{BTreeMap, BTreeSet};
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
    /// Do not prompt before deleting volumes
    #[arg(short, long, requires = "volumes")]
    force: bool,
    /// Maximum time to wait for the tasks of each stack, with --detach=false or --volumes
    #[arg(long, default_value = "10m", value_parser = crate::opts::duration, value_name = "duration")]
    timeout: GoDuration,
    /// Also delete the volumes that the stack created, after its tasks have stopped; their backups are kept
    #[arg(long)]
    volumes: bool,
    /// Stack names
    #[arg(required = true, value_name = "STACK", value_parser = stack_name)]
    stacks: Vec<String>,
}

/// An object of a stack.
struct StackObject {
    kind: &'static str,
    name: String,
    id: String,
}

/// The steps that remove one stack.
struct Removal<'a> {
    stack: &'a str,
    objects: Vec<StackObject>,
    volumes: volumes::StackVolumes,
    /// Present if the leader removes the stack, as a copy with its volumes.
    copy: Option<StackCopy>,
}

/// Checks all steps for all stacks before it removes anything.
pub(super) async fn run(ctx: &Context, args: &RmArgs) -> Result<(), CliError> {
    let mut removals: Vec<Removal<'_>> = Vec::new();
    for stack in &args.stacks {
        if removals.iter().all(|removal| removal.stack != stack) {
            removals.push(find(ctx, stack, args).await?);
        }
    }
    let mut objects: Vec<&StackObject> = removals.iter().flat_map(|removal| &removal.objects).collect();
    // A service may use an object of another of the stacks.
    objects.sort_compact_by_key(|object| object.kind != "service");
    send(ctx, "/swarmlite/validate", &objects).await?;
    for Removal { stack, volumes, copy, .. } in &removals {
        let of_copy = copy.iter().flat_map(|copy| &copy.volumes).map(|volume| volume.name.as_str());
        let names = volumes.names.iter().map(String::as_str).chain(of_copy);
        confirm(ctx, stack, names.collect(), args).await?;
    }

    let is_removed = send(ctx, "/swarmlite/commit", &objects).await?;
    let mut remaining: BTreeSet<String> = objects.iter().map(|object| object.id.clone()).collect_set();
    let mut result = each!(ctx, objects, async |StackObject { kind, name, id }: &StackObject| {
        ctx.line(format!("Removing {kind} {name}"))?;
        let failed = |error| CliError::text(format!("failed to remove {kind} {name}: {error}"));
        if !is_removed {
            ctx.client.delete(&format!("/{kind}s/{id}"), &[]).await.map_err(failed)?;
        }
        remaining.remove(id);
        Ok::<_, CliError>(())
    });
    for removal in &removals {
        match finish(ctx, removal, &remaining, args).await {
            Ok(()) => {}
            // Ctrl-C also keeps the volumes of the remaining stacks.
            Err(interrupted @ CliError::Silent(0 | EXIT_INTERRUPTED)) => return Err(interrupted),
            Err(error) => {
                if !matches!(error, CliError::Silent(_)) {
                    ctx.note(error);
                }
                result = Err(CliError::Silent(1));
            }
        }
    }
    result
}

async fn find<'a>(ctx: &Context, stack: &'a str, args: &RmArgs) -> Result<Removal<'a>, CliError> {
    let volumes = volumes::StackVolumes::default();
    let mut removal = Removal { stack, objects: Vec::new(), volumes, copy: None };
    if args.volumes {
        removal.copy = copy::find(ctx, stack).await?;
        if removal.copy.is_some() {
            return Ok(removal);
        }
        removal.volumes = volumes::find(ctx, stack).await?;
    }
    let mut add = |kind, name, id| removal.objects.push(StackObject { kind, name, id });
    let mut services: Vec<Service> = list_in_stack(ctx, "/services", stack).await?;
    services.sort_compact_by(|one, other| one.spec.name.cmp(&other.spec.name));
    services.into_iter().for_each(|service| add("service", service.spec.name, service.id));
    for kind in ["secret", "config"] {
        let found: Vec<SecretOrConfig> = list_in_stack(ctx, &format!("/{kind}s"), stack).await?;
        found.into_iter().for_each(|object| add(kind, object.spec.name, object.id));
    }
    let in_swarm = filters_query(&with_stack(stack, &[("scope".to_owned(), "swarm".to_owned())]));
    let networks: Vec<Network> = ctx.client.get("/networks", &in_swarm).await?;
    networks.into_iter().for_each(|network| add("network", network.name, network.id));
    Ok(removal)
}

/// Asks the daemon to validate or to commit the removal of the objects, and fails if it refuses one. Returns false if
/// the daemon cannot handle them in one request.
async fn send(ctx: &Context, path: &str, objects: &[&StackObject]) -> Result<bool, CliError> {
    if objects.is_empty() {
        return Ok(true);
    }
    let names = |kind: &str| objects.iter().filter(|object| object.kind == kind).map(|o| o.name.clone()).collect();
    let request = StackChanges {
        removed_services: names("service"),
        removed_secrets: names("secret"),
        removed_configs: names("config"),
        removed_networks: names("network"),
        ..StackChanges::default()
    };
    let CommitResponse { errors, is_too_large, .. } = match ctx.client.post(path, &[], &request).await {
        // Docker has neither endpoint, and releases up to 0.4.0 cannot commit.
        Err(ClientError::Daemon { status: 404, .. }) => return Ok(false),
        response => decode(&format!("POST {path}"), &response?)?,
    };
    if errors.is_empty() {
        return Ok(!is_too_large);
    }
    let line = |ValidationError { kind, name, message }: ValidationError| {
        format!("failed to remove {kind} {name}: {}\n", without_rpc_prefix(&message))
    };
    Err(CliError::text(format!(
        "{}Nothing was removed. To remove only some services, use `swarmlite service rm`.",
        errors.into_iter().map(line).collect::<String>()
    )))
}

/// Waits for the stack's tasks and deletes its volumes, as far as requested. `remaining` has the IDs of the objects
/// that could not be removed.
async fn finish(
    ctx: &Context,
    Removal { stack, objects, volumes, copy }: &Removal<'_>,
    remaining: &BTreeSet<String>,
    args: &RmArgs,
) -> Result<(), CliError> {
    if let Some(found) = copy {
        return copy::remove(ctx, stack, found, args.timeout).await;
    }
    if objects.is_empty() && volumes.names.is_empty() {
        // As in Docker, this is not an error.
        ctx.note(format_args!("Nothing found in stack: {stack}"));
    } else if !args.detach || args.volumes {
        let limit = args.timeout.to_std().unwrap_or_default();
        tokio::time::timeout(limit, wait_for_tasks(ctx, stack, remaining)).await.map_err(|_| {
            CliError::text(format!(
                "some tasks of stack {stack} did not stop within {}: see `swarmlite stack ps {stack}`",
                args.timeout
            ))
        })??;
    }
    if objects.iter().any(|object| remaining.contains(&object.id)) {
        return Err(CliError::Silent(1));
    }
    if !args.volumes {
        copy::note_remaining_volumes(ctx, stack).await;
    }
    volume::delete_all(ctx, &volumes.recorded).await?;
    if let Some(kept) = &volumes.kept {
        unrecorded::delete(ctx, stack, kept.clone(), (!args.force).then_some(&volumes.names)).await?;
    }
    if volumes.has_unknown_owner { Err(CliError::Silent(1)) } else { Ok(()) }
}

/// Asks the user before volumes are deleted, and fails unless the answer is yes.
async fn confirm(ctx: &Context, stack: &str, volumes: Vec<&str>, args: &RmArgs) -> Result<(), CliError> {
    let question = format!(
        "WARNING! This will remove stack {stack}, and permanently delete the data of these volumes. Backups are \
         kept.\n  {}\n\
         Are you sure you want to continue?",
        volumes.join("\n  ")
    );
    if args.force || volumes.is_empty() || ctx.confirm(&question).await? {
        return Ok(());
    }
    Err(CliError::text(format!("stack {stack} was not removed: answer y or use --force to delete its volumes")))
}

/// Waits until the stack's tasks have stopped. Skips the tasks of `remaining_services`, which could not be removed, and
/// those on nodes that are down, which report nothing until they return.
async fn wait_for_tasks(ctx: &Context, stack: &str, remaining_services: &BTreeSet<String>) -> Result<(), CliError> {
    loop {
        let mut tasks: Vec<Task> = list_in_stack(ctx, "/tasks", stack).await?;
        tasks.retain(|task| is_alive(task) && !remaining_services.contains(&task.service_id));
        if tasks.is_empty() {
            return Ok(());
        }
        let nodes: Vec<Node> = ctx.client.get("/nodes", &[]).await?;
        let down = nodes.iter().filter(|node| node.status.state == "down");
        let down: BTreeMap<&String, &str> =
            down.map(|node| (&node.id, node.description.hostname.as_str())).collect_map();
        let hosts: Option<BTreeSet<&str>> = tasks.iter().map(|task| down.get(&task.node_id).copied()).collect();
        if let Some(hosts) = hosts {
            ctx.note(format_args!(
                "Note: tasks of stack {stack} may still be running on nodes that are down, and stop when those nodes \
                 return: {}",
                Vec::from_iter(hosts).join(", ")
            ));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
