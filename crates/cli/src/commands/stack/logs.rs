//! The `stack logs` and `logs` commands, which stream the output of a stack's services.

use super::status;
use crate::client::escape;
use crate::commands::project_files::required_project_name;
use crate::commands::service::logs::{LogFlags, LogSource, print};
use crate::context::Context;
use crate::error::CliError;
use ::deploy::project::find_service;
use ::deploy::{compat, stack_name};
use clap::Args;
use std::io::IsTerminal as _;

/// Arguments of `logs`.
#[derive(Args, Debug)]
pub(crate) struct ProjectLogsArgs {
    #[command(flatten)]
    flags: LogFlags,
    /// Stack name (default: the name of the Compose project)
    #[arg(long, value_name = "string", value_parser = stack_name)]
    stack: Option<String>,
    /// Services, by their names in the Compose file (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// Prints the output of the stack's tasks.
pub(super) async fn run(ctx: &Context, stack: &str, flags: &LogFlags) -> Result<(), CliError> {
    print_stack(ctx, flags, stack, LogSource::default()).await
}

/// Prints the output of the project's services.
pub(crate) async fn run_project(ctx: &Context, args: &ProjectLogsArgs) -> Result<(), CliError> {
    let stack = required_project_name(ctx, args.stack.as_deref()).await?;
    let mut services = Vec::new();
    if !args.services.is_empty() {
        let report = status::request(ctx, Some(&stack)).await?;
        let known = Vec::from_iter(report.stacks.iter().flat_map(|stack| &stack.services).map(|s| s.name.as_str()));
        for name in &args.services {
            services.push(find_service(&stack, &known, name)?.to_owned());
        }
    }
    print_stack(
        ctx,
        &args.flags,
        &stack,
        LogSource { services, hidden_prefix: format!("{stack}_"), ..LogSource::default() },
    )
    .await
}

async fn print_stack(ctx: &Context, flags: &LogFlags, stack: &str, source: LogSource) -> Result<(), CliError> {
    // The lines go to both streams.
    let marks_ended = ctx.is_terminal() && std::io::stderr().is_terminal();
    let source = LogSource { path: format!("/swarmlite/stacks/{}/logs", escape(stack)), marks_ended, ..source };
    match print(ctx, flags, flags.times(ctx)?, &source).await {
        Err(CliError::Client(error)) if compat::is_unknown_route(&error) => {
            Err(compat::unsupported("the logs of a stack", Some("run `swarmlite service logs` for each service")))
        }
        printed => printed,
    }
}
