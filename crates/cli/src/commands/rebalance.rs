//! The `node rebalance` command, which moves tasks to less loaded nodes. Without this command, the swarm rebalances
//! only if automatic rebalancing is enabled.

use crate::client::decode;
use crate::commands::plan::{self, PlanFlag};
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
    /// Services to rebalance (default all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// Starts rebalancing, which continues in the background, one task per service at a time.
pub(crate) async fn run(ctx: &Context, args: RebalanceArgs) -> Result<(), CliError> {
    let request = RebalanceRequest { services: args.services };
    if args.plan.plan {
        return plan::post(ctx, PATH, &[], &request, &[]).await;
    }
    let response = ctx.client.post(PATH, &[], &request).await?;
    let started: RebalanceRequest =
        if response.is_empty() { request } else { decode(&format!("POST {PATH}"), &response)? };
    match started.services.as_slice() {
        [] => ctx.line("Rebalancing all services, one task per service at a time.")?,
        some => ctx.line(format!("Rebalancing {}, one task per service at a time.", some.join(", ")))?,
    }
    ctx.line("Use `swarmlite node rebalance --plan` to see the remaining moves.")
}
