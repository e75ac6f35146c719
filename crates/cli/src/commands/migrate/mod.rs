//! The `swarmlite migrate` command, which turns a Docker swarm into a Swarmlite swarm.

mod file;
mod host;
mod import;
mod migration;
mod prepare;
mod report;
mod switch;
mod undo;

use super::node::add::{CONTEXT_NAME, context_name};
use super::node::machine::{Machine, with_advice};
use super::node::source::SourceFlags;
use super::plan::{EXIT_CHANGES, PlanFlag};
use crate::context::Context;
use crate::error::{CliError, EXIT_INTERRUPTED};
use crate::ssh::Destination;
use clap::{Args, Subcommand};
use migration::{Migration, Phase};
use seal::{Key, KeyFormat};
use seams::Tasks;

/// Arguments of `migrate`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct MigrateArgs {
    #[command(subcommand)]
    command: Option<MigrateCommand>,
    /// With --undo, continue even if tasks may start without their latest data
    #[arg(long)]
    force: bool,
    /// With --undo, skip a node that is permanently lost
    #[arg(long, value_name = "NODE")]
    skip_node: Vec<String>,
    /// Migrate even if tasks have data in anonymous volumes, which their new containers do not mount
    #[arg(long)]
    ignore_anonymous_volumes: bool,
    /// Migrate even if DOCKER-USER rules will match different packets, which can open a blocked port
    #[arg(long)]
    ignore_firewall_rules: bool,
    /// Name of the context to create for the new swarm
    #[arg(long, value_name = "NAME", value_parser = context_name, default_value = CONTEXT_NAME)]
    new_swarm: String,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    plan: PlanFlag,
    /// SSH destination of a node (default: the node's swarm address, with the same SSH user and port as the manager)
    #[arg(long, value_name = "NODE=DESTINATION", value_parser = ssh_mapping)]
    ssh: Vec<(String, String)>,
    /// Return to the Docker swarm as it was before the migration
    #[arg(long)]
    undo: bool,
    /// SSH destination of a manager of the Docker swarm
    #[arg(value_name = "[USER@]HOST[:PORT]", required = true)]
    manager: Option<String>,
}

#[derive(Subcommand, Debug)]
enum MigrateCommand {
    /// Write a Docker swarm, including its secrets, to an encrypted file (run as root on one of its managers)
    Export(file::ExportArgs),
    /// Create the contents of an exported Docker swarm in this swarm
    Import(file::ImportArgs),
    /// Write an encrypted copy of a Docker node's task database (run by `migrate`)
    #[command(hide = true)]
    SaveTasks(file::TaskDatabaseArgs),
    /// Restore a Docker node's task database from its encrypted copy (run by `migrate --undo`)
    #[command(hide = true)]
    RestoreTasks(file::TaskDatabaseArgs),
}

impl MigrateArgs {
    /// Returns whether the command is `migrate export`, which reads this machine's Docker swarm.
    pub(crate) fn is_export(&self) -> bool {
        matches!(self.command, Some(MigrateCommand::Export(_)))
    }
}

fn pair(text: &str) -> Option<(String, String)> {
    text.split_once('=').map(|(node, value)| (node.to_owned(), value.to_owned()))
}

fn ssh_mapping(text: &str) -> Result<(String, String), &'static str> {
    pair(text).ok_or("expected NODE=[USER@]HOST[:PORT], where NODE is a hostname or node ID")
}

/// Runs the command.
pub(crate) async fn run(ctx: &Context, args: &MigrateArgs) -> Result<(), CliError> {
    match &args.command {
        Some(MigrateCommand::Export(args)) => file::export(ctx, args).await,
        Some(MigrateCommand::Import(args)) => file::import(ctx, args).await,
        Some(MigrateCommand::SaveTasks(args)) => file::save_tasks(ctx, args).await,
        Some(MigrateCommand::RestoreTasks(args)) => file::restore_tasks(ctx, args).await,
        None => {
            let tasks = Tasks::new();
            let result = Box::pin(over_ssh(ctx, args, &tasks)).await;
            tasks.stop();
            result
        }
    }
}

async fn over_ssh(ctx: &Context, args: &MigrateArgs, tasks: &Tasks) -> Result<(), CliError> {
    if !args.skip_node.is_empty() && !args.undo {
        return Err(CliError::text(
            "--skip-node applies only to --undo: if a node was permanently lost during a migration, add --undo, \
             then remove the node from the Docker swarm, and migrate again",
        ));
    }
    if args.force && !args.undo {
        return Err(CliError::text(
            "--force applies only to --undo: to migrate, resolve the problems that --plan lists",
        ));
    }
    let manager = Machine::connect(&destination(args.manager.as_deref().unwrap_or_default())?).await?;
    let remote = &ctx.over_ssh(&manager.destination, tasks);
    let phase = Phase::read(&manager).await?;
    let migration = match (phase, args.undo) {
        (None, true) => {
            return Err(manager.error("there is no migration to undo: check that you named the right manager"));
        }
        (Some(phase), true) => return undo::run(remote, args, &Migration::load(manager, args).await?, phase).await,
        (Some(Phase::Done), false) => return manager.report(ctx, "the swarm has already been migrated"),
        (Some(Phase::Undoing | Phase::Restoring | Phase::Restored), false) => {
            return Err(manager.error("an undo was interrupted: complete it with --undo first"));
        }
        (Some(_), false) if args.plan.plan => {
            manager.report(ctx, "would continue an interrupted migration")?;
            return Err(CliError::Silent(EXIT_CHANGES));
        }
        (Some(Phase::Switching), false) => {
            let interrupted = Migration::load(manager, args).await?;
            interrupted.require_paused().await?;
            interrupted
        }
        (Some(Phase::Preparing), false) => {
            // The Docker swarm has kept running, so start over from its current state.
            let interrupted = Migration::load(manager, args).await?;
            prepare::cancel(&interrupted).await?;
            let manager = Machine::connect(&interrupted.manager().destination).await?;
            prepare::run(remote, args, manager, interrupted.unlock_key().cloned()).await?
        }
        (None, false) => prepare::run(remote, args, manager, None).await?,
    };
    let problems = switch::run(remote, args, &migration).await.map_err(with_advice(
        "Correct the problem, and run the same command again to continue. To return to Docker Swarm, add --undo.",
    ))?;
    import::require_started(&problems)?;
    super::network::check::run(remote, Default::default()).await
}

fn destination(text: &str) -> Result<Destination, CliError> {
    text.parse::<Destination>().map_err(|error| CliError::text(error.to_string()))
}

/// Prompts for a key, or reads it from standard input.
async fn ask_key(name: &str, format: KeyFormat) -> Result<Key, CliError> {
    let failed = |reason: String| CliError::text(format!("cannot read {name} from standard input: {reason}"));
    let text = super::unlock::read_key(&format!("Enter {name}: ")).await.map_err(|error| failed(error.to_string()))?;
    Key::parse(format, &text.ok_or(CliError::Silent(EXIT_INTERRUPTED))?).map_err(|error| failed(error.to_string()))
}

/// Asks the user for Docker's unlock key. The user will need this key to resume or undo the migration. The CLI could
/// fetch it from a running manager, but asking confirms that the user has a copy.
async fn ask_unlock_key() -> Result<Key, CliError> {
    ask_key("the Docker swarm's unlock key", KeyFormat::Unlock).await
}

fn find_docker_node<'a>(swarm: &'a migrate::DockerSwarm, name: &str) -> Result<&'a docker_api::Node, CliError> {
    find_node(&swarm.nodes, name, "the Docker swarm")
}

/// Returns the only node that has this ID or hostname. `swarm` names the nodes' swarm in errors.
fn find_node<'a>(nodes: &'a [docker_api::Node], name: &str, swarm: &str) -> Result<&'a docker_api::Node, CliError> {
    let found: Vec<_> = nodes.iter().filter(|node| node.id == name || node.description.hostname == name).collect();
    match found[..] {
        [node] => Ok(node),
        [] => Err(CliError::text(format!("node {name} not found in {swarm}: use a hostname or a full node ID"))),
        _ => {
            let ids = Vec::from_iter(found.iter().map(|node| format!("{} ({})", node.id, node.status.addr))).join(", ");
            Err(CliError::text(format!("several nodes in {swarm} have the hostname {name}: use one of the IDs {ids}")))
        }
    }
}
