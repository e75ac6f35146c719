//! The `swarmlite simulate` command, which previews task placement after losing or draining nodes or scaling services.

use crate::client::decode;
use crate::commands::plan;
use crate::commands::service::names;
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use clap::Args;
use docker_api::SimulateRequest;

const PATH: &str = "/swarmlite/simulate";

/// Arguments of `simulate`.
#[derive(Args, Debug)]
pub(crate) struct SimulateArgs {
    /// Simulate the sudden loss of a node (repeatable)
    #[arg(long, value_name = "NODE")]
    kill: Vec<String>,
    /// Simulate draining a node (repeatable)
    #[arg(long, value_name = "NODE")]
    drain: Vec<String>,
    /// Simulate scaling a service to N replicas (repeatable)
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    scale: Vec<(String, u64)>,
    /// Format output: 'json'
    #[arg(long, value_name = "string", value_parser = ["json"], hide_possible_values = true)]
    format: Option<String>,
}

fn parse_scale(text: &str) -> Result<(String, u64), String> {
    let parts = text.rsplit_once('=').filter(|(service, _)| !service.is_empty());
    let (service, replicas) = parts.ok_or("expected SERVICE=REPLICAS, such as web=5")?;
    Ok((service.to_owned(), opts::uint(replicas)?))
}

/// Requests and prints the simulation, without changing anything. As with `--plan`, the exit code is 2 if the result
/// contains changes, and 0 if it does not.
pub(crate) async fn run(ctx: &Context, mut args: SimulateArgs) -> Result<(), CliError> {
    names::expand(ctx, args.scale.iter_mut().map(|(service, _)| service)).await?;
    if args.kill.is_empty() && args.drain.is_empty() && args.scale.is_empty() {
        return Err(CliError::text("nothing to simulate: specify at least one of --kill, --drain or --scale"));
    }
    let request = SimulateRequest { kill: args.kill, drain: args.drain, scale: args.scale.into_iter().collect() };
    let response = ctx.client.post(PATH, &[], &request).await?;
    let operation = format!("POST {PATH}");
    if args.format.is_none() {
        return plan::show(ctx, &decode(&operation, &response)?);
    }
    let raw: serde_json::Value = decode(&operation, &response)?;
    ctx.line(crate::format::json::compact(&raw))?;
    if raw["Changes"] == true { Err(CliError::Silent(plan::EXIT_CHANGES)) } else { Ok(()) }
}
