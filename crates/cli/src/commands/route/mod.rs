//! The `swarmlite route` commands, for the routes of the built-in reverse proxy.

mod check;
pub(super) mod dns;
mod import_acme;
mod list;
mod logs;

use crate::context::Context;
use crate::error::CliError;
use clap::Subcommand;

/// Subcommands of `route`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum RouteCommand {
    /// Report what would change if the built-in proxy replaced Traefik; exits with 1 if a route would break or lose an
    /// access restriction
    Check(check::CheckArgs),
    /// Import the certificates from Traefik's acme.json
    ImportAcme(import_acme::ImportAcmeArgs),
    /// Fetch the access log of all proxy nodes
    Logs(logs::LogsArgs),
    /// List routes with their backends, certificates and problems, and the records of DNS failover
    #[command(visible_alias = "list")]
    #[command(mut_arg("quiet", |arg| arg.help("Only display route names")))]
    Ls(list::ListArgs),
}

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, command: RouteCommand) -> Result<(), CliError> {
    match command {
        RouteCommand::Check(args) => check::run(ctx, args).await,
        RouteCommand::ImportAcme(args) => import_acme::run(ctx, args).await,
        RouteCommand::Logs(args) => logs::run(ctx, args).await,
        RouteCommand::Ls(args) => list::run(ctx, args).await,
    }
}

/// Escapes control characters, so that text from a label or a client cannot add lines or control the terminal.
fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    escaped
}
