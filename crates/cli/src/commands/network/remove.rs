//! The `network rm` and `network prune` commands.

use super::path;
use crate::client::{ClientError, decode};
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use clap::Args;
use docker_api::{Network, NetworkPruneResponse};

const INGRESS_WARNING: &str = "WARNING! Before removing the routing-mesh network, make sure all the nodes in your \
     swarm run the same docker engine version. Otherwise, removal may not be effective and functionality of newly \
     create ingress networks will be impaired.\nAre you sure you want to continue?";
const PRUNE_WARNING: &str = "WARNING! This will remove all custom networks not used by at least one container.\n\
     Are you sure you want to continue?";

/// Arguments of `network rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Do not error if the network does not exist
    #[arg(short, long)]
    force: bool,
    /// Network names or IDs
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
}

/// Arguments of `network prune`.
#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    /// Provide filter values (e.g. "until=<timestamp>")
    #[arg(long, value_parser = opts::filter, value_name = "filter")]
    filter: Vec<(String, String)>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

/// Removes networks, continuing after a failure.
pub(super) async fn rm(ctx: &Context, args: &RmArgs) -> Result<(), CliError> {
    let mut result = Ok(());
    for name in &args.networks {
        let network = ctx.client.get::<Network>(&path(name), &[]).await;
        if network.is_ok_and(|n| n.ingress) && !ctx.confirm(INGRESS_WARNING).await? {
            continue;
        }
        match ctx.client.delete(&path(name), &[]).await {
            Ok(()) => ctx.line(name)?,
            Err(ClientError::Daemon { status: 404, .. }) if args.force => {}
            Err(error) => {
                ctx.note(error);
                result = Err(CliError::Silent(1));
            }
        }
    }
    result
}

/// Removes unused networks.
pub(super) async fn prune(ctx: &Context, args: &PruneArgs) -> Result<(), CliError> {
    if !args.force && !ctx.confirm(PRUNE_WARNING).await? {
        return Ok(());
    }
    let reply = ctx.client.post("/networks/prune", &opts::filters_query(&args.filter), &serde_json::json!({})).await?;
    let pruned: NetworkPruneResponse = decode("POST /networks/prune", &reply)?;
    match pruned.networks_deleted.unwrap_or_default() {
        none if none.is_empty() => Ok(()),
        names => ctx.line(format!("Deleted Networks:\n{}\n", names.join("\n"))),
    }
}
