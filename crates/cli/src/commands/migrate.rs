//! The `swarmlite migrate` command, which turns a Docker swarm into a Swarmlite swarm.

use super::plan::{EXIT_CHANGES, PlanFlag};
use super::provisioning::{CONTEXT_NAME, SourceFlags, context_name};
use crate::context::Context;
use crate::error::CliError;
use clap::{Args, Subcommand};
use provision::migrate::file::{self, ImportOptions};
use provision::migrate::{self, Options, Outcome};
use seams::Tasks;
use std::path::PathBuf;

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
    Export(ExportArgs),
    /// Create the contents of an exported Docker swarm in this swarm
    Import(ImportArgs),
    /// Write an encrypted copy of a Docker node's task database (run by `migrate`)
    #[command(hide = true)]
    SaveTasks(TaskDatabaseArgs),
    /// Restore a Docker node's task database from its encrypted copy (run by `migrate --undo`)
    #[command(hide = true)]
    RestoreTasks(TaskDatabaseArgs),
}

/// Arguments of `migrate export`.
#[derive(Args, Debug)]
struct ExportArgs {
    /// File with the encryption key (SWMBAK-1-…); by default, a new key is generated and shown once
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// File to write; must not exist yet
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Arguments of `migrate import`.
#[derive(Args, Debug)]
struct ImportArgs {
    /// Confirm that Docker's tasks have stopped, and that their volumes and bind mounts are on this swarm's nodes
    #[arg(long)]
    data_ready: bool,
    /// File with the encryption key; by default, the key is read from standard input
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Node of this swarm that replaces a node of the Docker swarm, if their hostnames differ
    #[arg(long, value_name = "OLD=NEW", value_parser = node_mapping)]
    node: Vec<(String, String)>,
    #[command(flatten)]
    plan: PlanFlag,
    /// File that `migrate export` wrote
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Arguments of `migrate save-tasks` and `migrate restore-tasks`, which read their key from standard input.
#[derive(Args, Debug)]
struct TaskDatabaseArgs {
    /// File to read
    source: PathBuf,
    /// File to write
    target: PathBuf,
}

fn node_mapping(text: &str) -> Result<(String, String), &'static str> {
    pair(text).ok_or("expected OLD=NEW: the hostnames or IDs of a Docker node and its replacement in this swarm")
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
        Some(MigrateCommand::Export(args)) => file::export(ctx, &args.file, args.key_file.as_deref()).await,
        Some(MigrateCommand::Import(args)) => import(ctx, args).await,
        Some(MigrateCommand::SaveTasks(args)) => file::save_tasks(ctx, &args.source, &args.target).await,
        Some(MigrateCommand::RestoreTasks(args)) => file::restore_tasks(ctx, &args.source, &args.target).await,
        None => {
            let tasks = Tasks::new();
            let result = Box::pin(over_ssh(ctx, args, &tasks)).await;
            tasks.stop();
            result
        }
    }
}

async fn import(ctx: &Context, args: &ImportArgs) -> Result<(), CliError> {
    let options = ImportOptions {
        file: &args.file,
        key_file: args.key_file.as_deref(),
        nodes: &args.node,
        data_ready: args.data_ready,
        plan: args.plan.plan,
    };
    if file::import(ctx, &options).await? == Outcome::Planned { Err(CliError::Silent(EXIT_CHANGES)) } else { Ok(()) }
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
    let options = Options {
        source: args.source.options(),
        new_swarm: &args.new_swarm,
        ssh: &args.ssh,
        ignore_anonymous_volumes: args.ignore_anonymous_volumes,
        ignore_firewall_rules: args.ignore_firewall_rules,
        plan: args.plan.plan,
        undo: args.undo,
        force: args.force,
        skip_node: &args.skip_node,
    };
    let manager = migrate::destination(args.manager.as_deref().unwrap_or_default())?;
    let remote = &ctx.over_ssh(&manager, tasks);
    match migrate::run(remote, &manager, &options).await? {
        Outcome::Planned => Err(CliError::Silent(EXIT_CHANGES)),
        Outcome::Migrated => super::network::check::run(remote, Default::default()).await,
        Outcome::Unchanged | Outcome::Undone => Ok(()),
    }
}

// === impl MigrateArgs ===

impl MigrateArgs {
    /// Returns whether the command is `migrate export`, which reads this machine's Docker swarm.
    pub(crate) fn is_export(&self) -> bool {
        matches!(self.command, Some(MigrateCommand::Export(_)))
    }
}
