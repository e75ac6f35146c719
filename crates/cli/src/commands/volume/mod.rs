//! The `swarmlite volume` commands, for the named local volumes of the whole swarm.

pub(super) mod backups;
mod describe;
mod list;
pub(super) mod operation;
mod progress;
mod remove;
mod retired;
pub(super) mod stack_backup;
pub(super) mod stack_restore;
mod verify;

pub(crate) use operation::WaitFlags;
pub(crate) use operation::get_with_retries;
pub(crate) use remove::delete_all;
pub(crate) use retired::retiring;

use super::inspect;
use super::plan::{self, PlanFlag};
use super::project_files::optional_project;
use crate::client::{ClientError, escape};
use crate::context::Context;
use crate::error::CliError;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use docker_api::{VolumeMoveRequest, VolumeRevertRequest};
use serde_json::json;

/// Subcommands of `volume`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum VolumeCommand {
    /// Back up a volume to the backup repository now
    Backup(BackupArgs),
    /// List the backups of a volume
    Backups(backups::ListArgs),
    /// Cancel the move, backup or restore of a volume
    Cancel(CancelArgs),
    /// Display detailed information on one or more volumes
    Inspect(InspectArgs),
    /// List the volumes that services have used, across all nodes
    #[command(visible_alias = "list")]
    #[command(mut_arg("quiet", |arg| arg.help("Only display volume names")))]
    Ls(list::LsArgs),
    /// Move a volume and its tasks to another node; the tasks stop only while the last changes are copied
    Move(MoveArgs),
    /// Free the data of deleted volumes permanently
    Purge(retired::RetiredArgs),
    /// Restore a volume from a backup; the previous data stays as a stale copy
    Restore(backups::RestoreArgs),
    /// Continue from a stale copy of a volume; the current data stays as a stale copy
    Revert(RevertArgs),
    /// Delete the data of one or more volumes, or only their stale copies
    #[command(visible_alias = "remove")]
    Rm(remove::RmArgs),
    /// Bring back deleted volumes; the data that has taken their place is kept as a stale copy
    Undelete(retired::RetiredArgs),
    /// Run a restore drill: start the volume's service on a temporary copy of the newest backup, and test it
    Verify(verify::VerifyArgs),
}

/// Arguments of `volume backup`.
#[derive(Args, Debug)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    wait: WaitFlags,
    /// Volume name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    volume: String,
}

/// Arguments of `volume cancel`.
#[derive(Args, Debug)]
pub(crate) struct CancelArgs {
    /// Volume name, or the ID of an operation
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    volume: String,
}

/// Arguments of `volume inspect`.
#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    /// Format output using a custom template: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Volume names
    #[arg(required = true, value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    volumes: Vec<String>,
}

/// Arguments of `volume move`.
#[derive(Args, Debug)]
pub(crate) struct MoveArgs {
    /// Node to move the volume from, if the volume has current copies on several nodes
    #[arg(long, value_name = "node", value_parser = NonEmptyStringValueParser::new())]
    from: Option<String>,
    #[command(flatten)]
    plan: PlanFlag,
    #[command(flatten)]
    wait: WaitFlags,
    /// Volume name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    volume: String,
    /// Hostname or ID of the node that receives the volume; by default, the suitable node with the fewest tasks
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
}

/// Arguments of `volume revert`.
#[derive(Args, Debug)]
pub(crate) struct RevertArgs {
    /// Name of the stale copy, if it differs from the volume's name
    #[arg(long, value_name = "name", value_parser = NonEmptyStringValueParser::new())]
    copy: Option<String>,
    /// Node of the stale copy, if several nodes have one
    #[arg(long, value_name = "node", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    #[command(flatten)]
    wait: WaitFlags,
    /// Volume name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    volume: String,
}

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, mut command: VolumeCommand) -> Result<(), CliError> {
    expand_names(ctx, &mut command).await?;
    match command {
        VolumeCommand::Backup(args) => {
            operation::start(ctx, &format!("{}/backup", path(&args.volume)), &json!({}), args.wait).await
        }
        VolumeCommand::Backups(args) => backups::list(ctx, &args).await,
        VolumeCommand::Cancel(args) => operation::cancel(ctx, &args.volume).await,
        VolumeCommand::Inspect(args) => {
            let paths: Vec<_> = args.volumes.iter().map(|name| (name.clone(), path(name) + "?size=1")).collect();
            inspect::show(ctx, "volume", &paths, args.format.as_deref(), None).await
        }
        VolumeCommand::Ls(args) if args.retired => retired::ls(ctx, &args.show).await,
        VolumeCommand::Ls(args) => list::ls(ctx, &args.show).await,
        VolumeCommand::Move(args) => move_volume(ctx, args).await,
        VolumeCommand::Restore(args) => backups::restore(ctx, args).await,
        VolumeCommand::Revert(args) => {
            let request =
                VolumeRevertRequest { node: args.node.unwrap_or_default(), copy: args.copy.unwrap_or_default() };
            operation::start(ctx, &format!("{}/revert", path(&args.volume)), &request, args.wait).await
        }
        VolumeCommand::Rm(args) => remove::rm(ctx, &args).await,
        VolumeCommand::Purge(args) => retired::purge(ctx, &args).await,
        VolumeCommand::Undelete(args) => retired::undelete(ctx, &args).await,
        VolumeCommand::Verify(args) => verify::verify(ctx, &args).await,
    }
}

/// Replaces the names from the project's Compose file by the volumes' names in the swarm.
async fn expand_names(ctx: &Context, command: &mut VolumeCommand) -> Result<(), CliError> {
    // A volume that the swarm has lost still has its name in the repository.
    let reads_backups = matches!(command, VolumeCommand::Backups(_) | VolumeCommand::Restore(_));
    let names: Vec<&mut String> = match command {
        VolumeCommand::Backup(BackupArgs { volume, .. })
        | VolumeCommand::Backups(backups::ListArgs { volume, .. })
        | VolumeCommand::Cancel(CancelArgs { volume })
        | VolumeCommand::Move(MoveArgs { volume, .. })
        | VolumeCommand::Revert(RevertArgs { volume, .. })
        | VolumeCommand::Verify(verify::VerifyArgs { volume, .. }) => vec![volume],
        VolumeCommand::Inspect(args) => args.volumes.iter_mut().collect(),
        // With `--from`, the target may be new, so its name must not select a volume that has data.
        VolumeCommand::Restore(args) => vec![args.from.as_mut().unwrap_or(&mut args.volume)],
        VolumeCommand::Ls(_) | VolumeCommand::Rm(_) | VolumeCommand::Purge(_) | VolumeCommand::Undelete(_) => {
            return Ok(());
        }
    };
    let Some(stack) = optional_project(ctx).await? else { return Ok(()) };
    let exists = async |name: &str| match ctx.client.get::<serde_json::Value>(&path(name), &[]).await {
        Err(ClientError::Daemon { status: 404, .. }) => Ok(false),
        found => found.map(|_| true),
    };
    let has_backups = async |name: &str| {
        let listed = ctx.client.get::<Vec<serde_json::Value>>(&format!("{}/backups", path(name)), &[]).await;
        listed.is_ok_and(|backups| !backups.is_empty())
    };
    for name in names {
        let in_project = format!("{stack}_{name}");
        if exists(&in_project).await? && !exists(name).await? && !(reads_backups && has_backups(name).await) {
            *name = in_project;
        }
    }
    Ok(())
}

/// Runs `backup check`. The daemon runs the check as a volume operation.
pub(crate) async fn check_repository(ctx: &Context, flags: WaitFlags) -> Result<(), CliError> {
    operation::start_without_volumes(ctx, "/swarmlite/backup/check", flags).await
}

/// Runs `backup upload`, which backs up the swarm's state. The daemon runs this backup as a volume operation.
pub(crate) async fn upload_state(ctx: &Context, flags: WaitFlags) -> Result<(), CliError> {
    operation::start_without_volumes(ctx, "/swarmlite/backup/upload", flags).await
}

async fn move_volume(ctx: &Context, args: MoveArgs) -> Result<(), CliError> {
    let path = format!("{}/move", path(&args.volume));
    let request = VolumeMoveRequest { node: args.node.unwrap_or_default(), from: args.from.unwrap_or_default() };
    if args.plan.plan {
        return plan::post(ctx, &path, &[], &request, &[]).await;
    }
    operation::start(ctx, &path, &request, args.wait).await
}

/// Returns the API path of a volume.
pub(super) fn path(name: &str) -> String {
    format!("/swarmlite/volumes/{}", escape(name))
}
