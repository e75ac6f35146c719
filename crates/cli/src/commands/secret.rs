//! The `swarmlite secret` command.

use super::LsArgs;
use super::inspect::InspectFlags;
use super::plan::PlanFlag;
use super::secret_or_config::{self as both, CreateOptions, ObjectType, UpdateOptions};
use crate::context::Context;
use crate::error::CliError;
use crate::format::view::TableView;
use crate::opts;
use clap::{Args, Subcommand};

/// Subcommands of `secret`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum SecretCommand {
    /// Create a secret from a file or STDIN as content
    Create(CreateArgs),
    /// Display detailed information on one or more secrets
    Inspect(InspectArgs),
    /// List secrets
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Remove one or more secrets
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
    /// Update a secret's labels, or its content from a file or STDIN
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

/// Arguments of `secret inspect`.
#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    #[command(flatten)]
    flags: InspectFlags,
    /// Secret names or IDs
    #[arg(required = true, value_name = "SECRET")]
    secrets: Vec<String>,
}

/// Arguments of `secret rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    #[command(flatten)]
    plan: PlanFlag,
    /// Secret names or IDs
    #[arg(required = true, value_name = "SECRET")]
    secrets: Vec<String>,
}

/// Arguments of `secret update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Add or update a label ("key=value")
    #[arg(long, value_parser = opts::label, value_name = "list")]
    label_add: Vec<(String, String)>,
    /// Remove a label if it exists
    #[arg(long, value_name = "list")]
    label_rm: Vec<String>,
    #[command(flatten)]
    plan: PlanFlag,
    /// Secret name or ID
    #[arg(value_name = "SECRET")]
    secret: String,
    /// File with the new content, or `-` to read from STDIN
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
        SecretCommand::Inspect(args) => both::inspect(ctx, &SECRET, &args.secrets, &args.flags).await,
        SecretCommand::Ls(args) => both::ls(ctx, &SECRET, &args).await,
        SecretCommand::Rm(args) => both::rm(ctx, &SECRET, &args.secrets, args.plan).await,
        SecretCommand::Update(UpdateArgs { label_add, label_rm, plan, secret, file }) => {
            both::update(ctx, &SECRET, UpdateOptions { name: secret, label_add, label_rm, plan, file }).await
        }
    }
}
