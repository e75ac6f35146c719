//! The `swarmlite config` command.

use super::LsArgs;
use super::plan::PlanFlag;
use super::secret_or_config::{self as both, CreateOptions, InspectArgs, ObjectType, RmArgs, UpdateArgs};
use crate::context::Context;
use crate::error::CliError;
use crate::format::view::TableView;
use crate::opts;
use clap::{Arg, Args, Subcommand};

/// Subcommands of `config`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum ConfigCommand {
    /// Create a config from a file or STDIN
    Create(CreateArgs),
    /// Display detailed information on one or more configs
    #[command(mut_args(describe))]
    Inspect(InspectArgs),
    /// List configs
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Remove one or more configs
    #[command(visible_alias = "remove")]
    #[command(mut_args(describe))]
    Rm(RmArgs),
    /// Update a config's labels, or its content from a file or STDIN
    #[command(mut_args(describe))]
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

fn describe(arg: Arg) -> Arg {
    both::describe(arg, "Config", "CONFIG")
}

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, command: ConfigCommand) -> Result<(), CliError> {
    match command {
        ConfigCommand::Create(CreateArgs { plan, label, template_driver, config, file }) => {
            let create =
                CreateOptions { name: config, labels: label, plan, file: Some(file), template_driver, driver: None };
            both::create(ctx, &CONFIG, create).await
        }
        ConfigCommand::Inspect(args) => both::inspect(ctx, &CONFIG, &args).await,
        ConfigCommand::Ls(args) => both::ls(ctx, &CONFIG, &args).await,
        ConfigCommand::Rm(args) => both::rm(ctx, &CONFIG, &args).await,
        ConfigCommand::Update(args) => both::update(ctx, &CONFIG, args).await,
    }
}
