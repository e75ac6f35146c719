//! The `swarmlite secret` command.

use super::LsArgs;
use super::plan::PlanFlag;
use super::secret_or_config::{self as both, CreateOptions, InspectArgs, ObjectType, RmArgs, UpdateArgs};
use crate::context::Context;
use crate::error::CliError;
use crate::format::view::TableView;
use crate::opts;
use clap::{Arg, Args, Subcommand};

/// Subcommands of `secret`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum SecretCommand {
    /// Create a secret from a file or STDIN as content
    Create(CreateArgs),
    /// Display detailed information on one or more secrets
    #[command(mut_args(describe))]
    Inspect(InspectArgs),
    /// List secrets
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Remove one or more secrets
    #[command(visible_alias = "remove")]
    #[command(mut_args(describe))]
    Rm(RmArgs),
    /// Update a secret's labels, or its content from a file or STDIN
    #[command(mut_args(describe))]
    Update(UpdateArgs),
}

/// Arguments of `secret create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    plan: PlanFlag,
    /// Secret driver (not supported)
    #[arg(short, long, value_name = "string", hide = true)]
    driver: Option<String>,
    /// Secret labels
    #[arg(short, long, value_parser = opts::label, value_name = "list")]
    label: Vec<(String, String)>,
    /// Template driver
    #[arg(long, value_name = "string")]
    template_driver: Option<String>,
    /// Secret name
    #[arg(value_name = "SECRET")]
    secret: String,
    /// File with the content, or `-` to read from STDIN
    #[arg(value_name = "file|-")]
    file: Option<String>,
}

const SECRET: ObjectType = ObjectType {
    name: "secret",
    path: "/secrets",
    view: TableView {
        table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
        quiet: "{{.ID}}",
        headers: &[
            ("ID", "ID"),
            ("Name", "NAME"),
            ("Driver", "DRIVER"),
            ("CreatedAt", "CREATED"),
            ("UpdatedAt", "UPDATED"),
            ("Labels", "LABELS"),
        ],
    },
    pretty: both::pretty_secret,
};

fn describe(arg: Arg) -> Arg {
    both::describe(arg, "Secret", "SECRET")
}

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, command: SecretCommand) -> Result<(), CliError> {
    match command {
        SecretCommand::Create(CreateArgs { plan, driver, label, template_driver, secret, file }) => {
            both::create(
                ctx,
                &SECRET,
                CreateOptions { name: secret, labels: label, plan, file, template_driver, driver },
            )
            .await
        }
        SecretCommand::Inspect(args) => both::inspect(ctx, &SECRET, &args).await,
        SecretCommand::Ls(args) => both::ls(ctx, &SECRET, &args).await,
        SecretCommand::Rm(args) => both::rm(ctx, &SECRET, &args).await,
        SecretCommand::Update(args) => both::update(ctx, &SECRET, args).await,
    }
}
