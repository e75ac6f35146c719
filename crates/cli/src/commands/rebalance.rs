//! The `node rebalance` command, which moves tasks to less loaded nodes. Without this command, the swarm rebalances
//! only if automatic rebalancing is enabled.

use crate::client::decode;
use crate::commands::plan::{self, PlanFlag};
use crate::commands::service::names;
use crate::context::Context;
use crate::error::CliError;
use clap::Args;
use docker_api::RebalanceRequest;

const PATH: &str = "/swarmlite/rebalance";

/// Arguments of `node rebalance`.
#[derive(Args, Debug)]
pub(crate) struct RebalanceArgs {
    #[command(flatten)]
    plan: PlanFlag,
    /// Services to rebalance (default: all replicated services)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// Starts rebalancing, which continues in the background, one task per service at a time.
pub(crate) async fn run(ctx: &Context, mut args: RebalanceArgs) -> Result<(), CliError> {
    names::expand(ctx, &mut args.services).await?;
    let request = RebalanceRequest { services: args.services };
    if args.plan.plan {
        return plan::post(ctx, PATH, &[], &request, &[]).await;
    }
    let response = ctx.client.post(PATH, &[], &request).await?;
    let names: String = request.services.iter().flat_map(|name| [" ", name.as_str()]).collect();
    let started: RebalanceRequest =
        if response.is_empty() { request } else { decode(&format!("POST {PATH}"), &response)? };
    match started.services.as_slice() {
        [] if !response.is_empty() => ctx.line("There are no replicated services to rebalance.")?,
        [] => ctx.line("Rebalancing all services, one task per service at a time.")?,
        some => ctx.line(format!("Rebalancing {}, one task per service at a time.", some.join(", ")))?,
    }
    ctx.line(format!("Use `swarmlite node rebalance --plan{names}` to see the remaining moves."))
}
