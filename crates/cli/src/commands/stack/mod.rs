//! `swarmlite stack`.

mod compare;
mod deploy;
mod files;
mod host_ip;
mod list;
mod ports;
mod record;
mod remove;
mod route_check;
mod validate;
mod volume_order;

use crate::client::{ClientError, escape};
use crate::commands::LsArgs;
use crate::commands::tasks::{self, PsFlags};
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use clap::{Args, Subcommand};
use docker_api::{Network, SecretOrConfig};
use serde::de::DeserializeOwned;

/// The verbs of `stack`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum StackCommand {
    /// Show what Compose files say together, with variables filled in
    Config(files::ConfigArgs),
    /// Deploy a new stack or update an existing stack
    #[command(visible_alias = "up")]
    Deploy(deploy::DeployArgs),
    /// List stacks
    #[command(visible_alias = "list")]
    Ls(list::LsArgs),
    /// List the tasks in the stack
    Ps(PsArgs),
    /// Remove one or more stacks
    #[command(visible_aliases = ["remove", "down"])]
    Rm(remove::RmArgs),
    /// Deploy the stack again as it was before the last change
    Rollback(deploy::RollbackArgs),
    /// List the services in the stack
    Services(ServicesArgs),
}

/// `stack ps`.
#[derive(Args, Debug)]
pub(crate) struct PsArgs {
    #[command(flatten)]
    flags: PsFlags,
    /// Stack
    #[arg(value_parser = stack_name)]
    stack: String,
}

/// `stack services`.
#[derive(Args, Debug)]
pub(crate) struct ServicesArgs {
    #[command(flatten)]
    flags: LsArgs,
    /// Stack
    #[arg(value_parser = stack_name)]
    stack: String,
}

/// Runs a verb.
pub(crate) async fn run(ctx: &Context, command: StackCommand) -> Result<(), CliError> {
    match command {
        StackCommand::Config(args) => files::config(ctx, &args).await,
        StackCommand::Deploy(args) => deploy::run(ctx, &args).await,
        StackCommand::Ls(args) => list::run(ctx, &args).await,
        StackCommand::Ps(args) => {
            let filters = with_stack(&args.stack, &args.flags.filter);
            if is_empty(ctx, "/tasks", &filters).await? {
                return Err(CliError::text(format!("nothing found in stack: {}", args.stack)));
            }
            tasks::list(ctx, &args.flags, &opts::filters_query(&filters)).await
        }
        StackCommand::Rm(args) => remove::run(ctx, &args).await,
        StackCommand::Rollback(args) => deploy::rollback(ctx, &args).await,
        StackCommand::Services(args) => {
            let filter = with_stack(&args.stack, &args.flags.filter);
            if is_empty(ctx, "/services", &filter).await? {
                // With Docker this is no failure, and the same for `ps` is one.
                ctx.note(format_args!("Nothing found in stack: {}", args.stack));
                return Ok(());
            }
            crate::commands::service::ls(ctx, LsArgs { filter, ..args.flags }).await
        }
    }
}

/// A stack's name: it begins the names of its services.
fn stack_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    if text.is_empty() || !text.chars().all(is_allowed) || !text.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Err(format!(
            "invalid stack name: \"{text}\": it has letters, digits, '_', '-' and '.' alone, such as shop"
        ));
    }
    Ok(text.to_owned())
}

/// The filters that the user gave, and the one for a stack.
fn with_stack(stack: &str, filters: &[(String, String)]) -> Vec<(String, String)> {
    let stack_filter = ("label".to_owned(), format!("{}={stack}", stack::STACK_LABEL));
    filters.iter().cloned().chain([stack_filter]).collect()
}

/// The objects of a stack.
async fn list_in_stack<T: DeserializeOwned>(ctx: &Context, path: &str, stack: &str) -> Result<Vec<T>, ClientError> {
    ctx.client.get(path, &opts::filters_query(&with_stack(stack, &[]))).await
}

async fn is_empty(ctx: &Context, path: &str, filters: &[(String, String)]) -> Result<bool, ClientError> {
    let found: Vec<serde_json::Value> = ctx.client.get(path, &opts::filters_query(filters)).await?;
    Ok(found.is_empty())
}

/// A network by its name; `None` when there is none.
async fn find_network(ctx: &Context, name: &str) -> Result<Option<Network>, CliError> {
    find(ctx, "networks", name, |network: &Network| &network.name).await
}

/// A `secret` or `config` by its name; `None` when there is none.
async fn find_secret_or_config(ctx: &Context, kind: &str, name: &str) -> Result<Option<SecretOrConfig>, CliError> {
    find(ctx, &format!("{kind}s"), name, |object: &SecretOrConfig| &object.spec.name).await
}

async fn find<T: DeserializeOwned>(
    ctx: &Context,
    kind: &str,
    name: &str,
    name_of: impl Fn(&T) -> &String,
) -> Result<Option<T>, CliError> {
    match ctx.client.get(&format!("/{kind}/{}", escape(name)), &[]).await {
        // Another one's id may begin so.
        Ok(found) => Ok(Some(found).filter(|found| name_of(found) == name)),
        Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
