//! The `swarmlite network` commands, for both swarm networks and those of the local engine.

pub(super) mod check;
mod connect;
mod create;
mod ipam;
mod list;
mod remove;
mod why;

use super::inspect;
use crate::client::escape;
use crate::context::Context;
use crate::error::CliError;
use clap::{Args, Subcommand};

/// Subcommands of `network`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum NetworkCommand {
    /// Test connectivity between nodes, and report blocked ports, the usable MTU and clock skew
    Check(check::CheckArgs),
    /// Connect a container to a network
    Connect(connect::ConnectArgs),
    /// Create a network
    Create(Box<create::CreateArgs>),
    /// Disconnect a container from a network
    Disconnect(connect::DisconnectArgs),
    /// Display detailed information on one or more networks
    Inspect(InspectArgs),
    /// List networks
    #[command(visible_alias = "list")]
    Ls(list::ListArgs),
    /// Remove all unused networks
    Prune(remove::PruneArgs),
    /// Remove one or more networks
    #[command(visible_alias = "remove")]
    Rm(remove::RmArgs),
    /// Trace a connection from one service to another and show where it fails
    Why(why::WhyArgs),
}

/// Arguments of `network inspect`.
#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    /// Format output using a custom template: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Verbose output for diagnostics, including the network's services and tasks
    #[arg(short, long)]
    verbose: bool,
    /// Network names or IDs
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
}

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, command: NetworkCommand) -> Result<(), CliError> {
    match command {
        NetworkCommand::Check(args) => check::run(ctx, args).await,
        NetworkCommand::Connect(args) => connect::connect(ctx, args).await,
        NetworkCommand::Create(args) => create::create(ctx, *args).await,
        NetworkCommand::Disconnect(args) => connect::disconnect(ctx, args).await,
        NetworkCommand::Inspect(args) => {
            let query = if args.verbose { "?verbose=true" } else { "" };
            let paths: Vec<_> = args.networks.iter().map(|n| (n.clone(), path(n) + query)).collect();
            inspect::show(ctx, "network", &paths, args.format.as_deref(), None).await
        }
        NetworkCommand::Ls(args) => list::ls(ctx, &args).await,
        NetworkCommand::Prune(args) => remove::prune(ctx, &args).await,
        NetworkCommand::Rm(args) => remove::rm(ctx, &args).await,
        NetworkCommand::Why(args) => why::run(ctx, args).await,
    }
}

/// Returns the API path of a network.
fn path(name: &str) -> String {
    format!("/networks/{}", escape(name))
}
