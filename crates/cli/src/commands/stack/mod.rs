//! The `swarmlite stack` command, and the top-level commands that act on the stack of a project.

mod build;
pub(crate) mod deploy;
mod git;
mod history;
mod list;
pub(crate) mod logs;
mod relative_mounts;
pub(super) mod remove;
mod secret_commands;
pub(crate) mod status;

use crate::client::ClientError;
use crate::commands::LsArgs;
use crate::commands::project_files as files;
use crate::commands::service::logs::LogFlags;
use crate::commands::service::stop::{self, Scope};
use crate::commands::tasks::{self, PsFlags};
use crate::commands::volume::operation::{self, WaitFlags};
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use ::deploy::stack_name;
use clap::{Args, Subcommand};

/// Subcommands of `stack`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum StackCommand {
    /// Print the final configuration, after merging files and interpolating variables
    Config(files::ConfigArgs),
    /// Deploy a new stack or update an existing stack
    #[command(visible_alias = "up")]
    Deploy(deploy::StackDeployArgs),
    /// Continue a stack from its standby, if that does not happen automatically; the lost node must be off
    Failover(StackArgs<WaitFlags>),
    /// List the last versions of a stack, or show what one of them changed
    History(StackArgs<history::HistoryFlags>),
    /// Fetch the logs of all services in the stack
    Logs(StackArgs<LogFlags>),
    /// List stacks
    #[command(visible_alias = "list")]
    Ls(list::LsArgs),
    /// List the tasks in the stack
    Ps(StackArgs<PsFlags>),
    /// Remove one or more stacks
    #[command(visible_aliases = ["remove", "down"])]
    Rm(remove::RmArgs),
    /// Roll back a stack to its previous version, or to an earlier one
    Rollback(StackArgs<deploy::RollbackArgs>),
    /// List the services in the stack
    Services(StackArgs<LsArgs>),
    /// Start a stopped stack, in the order of its dependencies
    Start(StackArgs<stop::StartFlags>),
    /// Stop a stack, and keep its settings, data and ports
    Stop(StackArgs<stop::StopFlags>),
}

/// The arguments of a command for one stack.
#[derive(Args, Debug)]
pub(crate) struct StackArgs<T: Args> {
    #[command(flatten)]
    flags: T,
    /// Stack name (default: the name of the Compose project)
    #[arg(value_parser = stack_name)]
    stack: Option<String>,
}

impl<T: Args> StackArgs<T> {
    async fn name(&self, ctx: &Context) -> Result<String, CliError> {
        files::required_project_name(ctx, self.stack.as_deref()).await
    }
}

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, command: StackCommand) -> Result<(), CliError> {
    match command {
        StackCommand::Config(args) => files::config(ctx, &args).await,
        StackCommand::Deploy(args) => deploy::stack_deploy(ctx, &args).await,
        StackCommand::Failover(args) => {
            let path = format!("/swarmlite/stacks/{}/failover", crate::client::escape(&args.name(ctx).await?));
            operation::start(ctx, &path, &serde_json::json!({}), args.flags).await
        }
        StackCommand::History(args) => history::run(ctx, &args.name(ctx).await?, &args.flags).await,
        StackCommand::Logs(args) => logs::run(ctx, &args.name(ctx).await?, &args.flags).await,
        StackCommand::Ls(args) => list::run(ctx, &args).await,
        StackCommand::Ps(args) => {
            let stack = args.name(ctx).await?;
            let filters = with_stack(&stack, &args.flags.filter);
            if is_empty(ctx, "/tasks", &filters).await? {
                return Err(CliError::text(format!("nothing found in stack: {stack}")));
            }
            tasks::list(ctx, &args.flags, &opts::filters_query(&filters)).await
        }
        StackCommand::Rm(args) => remove::run(ctx, &args).await,
        StackCommand::Rollback(args) => deploy::stack_rollback(ctx, args.stack.as_deref(), &args.flags).await,
        StackCommand::Start(args) => stop::start(ctx, Scope::Stack, &args.name(ctx).await?, &args.flags).await,
        StackCommand::Stop(args) => stop::stop(ctx, Scope::Stack, &args.name(ctx).await?, &args.flags).await,
        StackCommand::Services(args) => {
            let stack = args.name(ctx).await?;
            let filter = with_stack(&stack, &args.flags.filter);
            if is_empty(ctx, "/services", &filter).await? {
                // As in Docker, an empty stack is an error for `stack ps` but not for `stack services`.
                ctx.note(format_args!("Nothing found in stack: {stack}"));
                return Ok(());
            }
            crate::commands::service::ls(ctx, LsArgs { filter, ..args.flags }).await
        }
    }
}

/// Adds the stack's label filter to the user's filters.
fn with_stack(stack: &str, filters: &[(String, String)]) -> Vec<(String, String)> {
    let stack_filter = ("label".to_owned(), format!("{}={stack}", stack::STACK_LABEL));
    filters.iter().cloned().chain([stack_filter]).collect()
}

async fn is_empty(ctx: &Context, path: &str, filters: &[(String, String)]) -> Result<bool, ClientError> {
    let found: Vec<serde_json::Value> = ctx.client.get(path, &opts::filters_query(filters)).await?;
    Ok(found.is_empty())
}
