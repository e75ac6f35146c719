//! The `down` command.

use super::project::DeployedProject;
use crate::commands::access::check_grant;
use crate::commands::stack::remove;
use crate::context::Context;
use crate::error::{CliError, EXIT_INTERRUPTED};
use crate::opts;
use clap::Args;
use docker_api::{GoDuration, StopRequest};

/// Arguments of `down`.
#[derive(Args, Debug)]
pub(crate) struct DownArgs {
    /// Remove the stack even if it has services or volumes that the files of -f do not define
    #[arg(long)]
    remove_orphans: bool,
    /// Seconds that a container has to stop (default: its stop_grace_period)
    #[arg(short, long, value_name = "seconds", value_parser = opts::seconds)]
    timeout: Option<GoDuration>,
    /// Also delete the volumes that the stack created; their backups are kept
    #[arg(short, long)]
    volumes: bool,
    /// Ask no question, not even before deleting volumes
    #[arg(short, long, visible_alias = "force")]
    yes: bool,
}

/// Removes the stack, and waits until its tasks have stopped.
pub(crate) async fn down(ctx: &Context, args: &DownArgs) -> Result<(), CliError> {
    let project = DeployedProject::find(ctx).await?;
    let stack = &project.stack;
    check_grant(ctx, stack, true).await?;
    let chosen = if args.remove_orphans { None } else { project.chosen()? };
    let orphans = project.orphans(chosen.as_ref());
    if !orphans.is_empty() {
        return Err(CliError::text(format!(
            "cannot remove stack {stack}, because it has services that the given files do not define: {}; add \
             --remove-orphans to remove them too, or remove single services with `swarmlite service rm`",
            orphans.join(", ")
        )));
    }
    let scope = args.volumes.then(|| deploy::removal::Scope::of_project(&project.files, stack)).transpose()?;
    let mut rm_args = remove::RmArgs::waiting(stack.clone(), scope, args.yes);
    let has_order = project.services.iter().any(|service| deploy::dependencies(&service.spec).next().is_some());
    let needs_stop = has_order || args.timeout.is_some() && !project.services.is_empty();
    rm_args.first_stop = needs_stop.then(|| StopRequest { timeout: args.timeout, ..StopRequest::default() });
    let removals = rm_args.plan(ctx).await?;
    if !args.yes && ctx.has_user() {
        // The removal lists the volumes in a question of its own, even without a terminal.
        let (host, volumes) = (ctx.client.host(), if args.volumes { "" } else { " Its volumes are kept." });
        let question = format!(
            "This takes stack {stack} at {host} offline, and removes its secrets and its history.{volumes}\n\
             Are you sure you want to continue?"
        );
        if ctx.choose(&question).await? != Some(true) {
            return Err(CliError::text(format!(
                "stack {stack} was not removed: to only pause it, run `swarmlite stop`"
            )));
        }
    }
    // After Ctrl-C at its question, `stack rm` exits with 0, like Docker's commands.
    match remove::apply(ctx, &removals, &rm_args).await {
        Err(CliError::Silent(0)) => Err(CliError::Silent(EXIT_INTERRUPTED)),
        result => result,
    }
}
