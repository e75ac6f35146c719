//! The `swarmlite config` command.

use super::LsArgs;
use super::inspect::InspectFlags;
use super::plan::PlanFlag;
use super::secret_or_config::{self as both, CreateOptions, ObjectType, UpdateOptions};
use crate::context::Context;
use crate::error::CliError;
use crate::format::view::TableView;
use crate::opts;
use clap::{Args, Subcommand};

/// Subcommands of `config`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum ConfigCommand {
    /// Create a config from a file or STDIN
    Create(CreateArgs),
    /// Display detailed information on one or more configs
    Inspect(InspectArgs),
    /// List configs
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Remove one or more configs
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
    /// Update a config's labels, or its content from a file or STDIN
    Update(UpdateArgs),
}

/// Arguments of `config create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    plan: PlanFlag,
    /// Config labels
    #[arg(short, long, value_parser = opts::label, value_name = "list")]
    label: Vec<(String, String)>,
    /// Template driver
    #[arg(long, value_name = "string")]
    template_driver: Option<String>,
    /// Config name
    #[arg(value_name = "CONFIG")]
    config: String,
    /// File with the content, or `-` to read from STDIN
    #[arg(value_name = "file|-")]
    file: String,
}

/// Arguments of `config inspect`.
#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    #[command(flatten)]
    flags: InspectFlags,
    /// Config names or IDs
    #[arg(required = true, value_name = "CONFIG")]
    configs: Vec<String>,
}

/// Arguments of `config rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    #[command(flatten)]
    plan: PlanFlag,
    /// Config names or IDs
    #[arg(required = true, value_name = "CONFIG")]
    configs: Vec<String>,
}

/// Arguments of `config update`.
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
    /// Config name or ID
    #[arg(value_name = "CONFIG")]
    config: String,
    /// File with the new content, or `-` to read from STDIN
    #[arg(value_name = "file|-")]
    file: Option<String>,
}

const CONFIG: ObjectType = ObjectType {
    name: "config",
    path: "/configs",
    view: TableView {
        table: "{{.ID}}\t{{.Name}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
        quiet: "{{.ID}}",
        headers: &[
            ("ID", "ID"),
            ("Name", "NAME"),
            ("CreatedAt", "CREATED"),
            ("UpdatedAt", "UPDATED"),
            ("Labels", "LABELS"),
        ],
    },
    pretty: both::pretty_config,
};

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, command: ConfigCommand) -> Result<(), CliError> {
    match command {
        ConfigCommand::Create(CreateArgs { plan, label, template_driver, config, file }) => {
            let create =
                CreateOptions { name: config, labels: label, plan, file: Some(file), template_driver, driver: None };
            both::create(ctx, &CONFIG, create).await
        }
        ConfigCommand::Inspect(args) => both::inspect(ctx, &CONFIG, &args.configs, &args.flags).await,
        ConfigCommand::Ls(args) => both::ls(ctx, &CONFIG, &args).await,
        ConfigCommand::Rm(args) => both::rm(ctx, &CONFIG, &args.configs, args.plan).await,
        ConfigCommand::Update(UpdateArgs { label_add, label_rm, plan, config, file }) => {
            both::update(ctx, &CONFIG, UpdateOptions { name: config, label_add, label_rm, plan, file }).await
        }
    }
}
