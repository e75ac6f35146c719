//! The `stack rm` command.

mod copy;

use super::stack_name;
use crate::client::escape;
use crate::commands::service::lifecycle;
use crate::commands::volume;
use crate::context::{Context, each};
use crate::error::{CliError, EXIT_INTERRUPTED};
use clap::Args;
use deploy::removal::{self, Removal, Scope, StackObject, wait_for_tasks};
use docker_api::{GoDuration, StackVolume, StopRequest};
use std::collections::BTreeSet;
use std::time::Duration;

/// Slightly longer than the time that the daemon gives a node to delete a volume.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3700);

/// The default of `--timeout`.
const DEFAULT_TIMEOUT: &str = "10m";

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
    #[arg(long, default_value = DEFAULT_TIMEOUT, value_parser = crate::opts::duration, value_name = "duration")]
    timeout: GoDuration,
    /// Also delete the volumes that the stack created, after its tasks have stopped; their backups are kept
    #[arg(long)]
    volumes: bool,
    /// Stack names
    #[arg(required = true, value_name = "STACK", value_parser = stack_name)]
    stacks: Vec<String>,
    /// The volumes that `down -v` may delete.
    #[arg(skip)]
    scope: Option<Scope>,
    /// The stop with which `down` begins, so that the services end in the reverse order of their dependencies.
    #[arg(skip)]
    pub(crate) first_stop: Option<StopRequest>,
}

impl RmArgs {
    /// Returns the arguments that remove one stack, and wait for its tasks.
    pub(crate) fn waiting(stack: String, scope: Option<Scope>, force: bool) -> RmArgs {
        let timeout = crate::opts::duration(DEFAULT_TIMEOUT).expect("the default is a valid duration");
        RmArgs { detach: false, force, timeout, volumes: scope.is_some(), stacks: vec![stack], scope, first_stop: None }
    }

    /// Returns the steps of the removal, and fails if the daemon would refuse any of them.
    pub(crate) async fn plan(&self, ctx: &Context) -> Result<Vec<Removal<'_>>, CliError> {
        removal::plan(ctx, &self.stacks, self.volumes.then(|| self.scope.as_ref().unwrap_or(&Scope::Stack))).await
    }
}

/// Checks all steps for all stacks before it removes anything.
pub(crate) async fn run(ctx: &Context, args: &RmArgs) -> Result<(), CliError> {
    apply(ctx, &args.plan(ctx).await?, args).await
}

/// Carries out the result of [`RmArgs::plan`].
pub(crate) async fn apply(ctx: &Context, removals: &[Removal<'_>], args: &RmArgs) -> Result<(), CliError> {
    for removal in removals {
        confirm(ctx, removal.stack, removal.volume_names(), args).await?;
    }
    for (stack, request) in args.stacks.iter().zip(&args.first_stop) {
        // The removal needs no stop, and ends whatever prevents one, such as a restore.
        if let Err(error) = lifecycle::stop(ctx, stack, request, args.timeout).await {
            if matches!(error, CliError::Silent(EXIT_INTERRUPTED)) {
                return Err(error);
            }
            ctx.note(format_args!("Note: the services of stack {stack} may stop in any order: {error}"));
        }
    }
    let objects = removal::objects(removals);
    let is_removed = removal::commit(ctx, &objects).await?;
    let mut remaining: BTreeSet<String> = objects.iter().map(|object| object.id.clone()).collect();
    let mut result = each!(ctx, objects, async |StackObject { kind, name, id }: &StackObject| {
        ctx.line(format!("Removing {kind} {name}"))?;
        let failed = |error| CliError::text(format!("failed to remove {kind} {name}: {error}"));
        if !is_removed {
            ctx.client.delete(&format!("/{kind}s/{id}"), &[]).await.map_err(failed)?;
        }
        remaining.remove(id);
        Ok::<_, CliError>(())
    });
    for removal in removals {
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

/// Waits for the stack's tasks and deletes its volumes, as far as requested. `remaining` has the IDs of the objects
/// that could not be removed.
async fn finish(
    ctx: &Context,
    removal @ Removal { stack, objects, volumes, copy }: &Removal<'_>,
    remaining: &BTreeSet<String>,
    args: &RmArgs,
) -> Result<(), CliError> {
    if let Some(found) = copy {
        return volume::retiring(ctx, &removal.volume_names(), copy::remove(ctx, stack, found, args.timeout)).await;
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
    let delete = async {
        volume::delete_all(ctx, &volumes.recorded).await?;
        // Only `stack rm` deletes volumes that appear after the check, because no file limits it.
        let is_forced = args.force && args.scope.is_none();
        delete_unrecorded(ctx, stack, &removal.unrecorded_volumes(ctx, is_forced).await?).await
    };
    volume::retiring(ctx, &removal.volume_names(), delete).await?;
    if volumes.has_unknown_owner { Err(CliError::Silent(1)) } else { Ok(()) }
}

/// Deletes each volume, or says why it stays.
async fn delete_unrecorded(ctx: &Context, stack: &str, volumes: &[StackVolume]) -> Result<(), CliError> {
    each!(ctx, volumes, async |StackVolume { name, node, keep_reason }: &StackVolume| {
        let volume = format!("volume {name} on node {}", node.hostname);
        if !keep_reason.is_empty() {
            ctx.note(format_args!("Keeping {volume}: {keep_reason}"));
            return Ok(());
        }
        let path =
            format!("/swarmlite/stacks/{}/volumes?name={}&node={}", escape(stack), escape(name), escape(&node.id));
        ctx.client.send_slow("DELETE", &path, Default::default(), REMOVE_TIMEOUT).await?;
        ctx.line(format!("Deleted {volume}."))
    })
}

/// Asks the user before volumes are deleted, and fails unless the answer is yes.
async fn confirm(ctx: &Context, stack: &str, volumes: Vec<&str>, args: &RmArgs) -> Result<(), CliError> {
    let question = format!(
        "WARNING! This will remove stack {stack}, and delete these volumes. Their data can be brought back for up \
         to 7 days, and backups are kept.\n  {}\n\
         Are you sure you want to continue?",
        volumes.join("\n  ")
    );
    if args.force || volumes.is_empty() || ctx.confirm(&question).await? {
        return Ok(());
    }
    Err(CliError::text(format!("stack {stack} was not removed: answer y or use --force to delete its volumes")))
}
