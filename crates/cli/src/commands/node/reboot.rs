//! The `node reboot` command.

use crate::context::Context;
use crate::error::CliError;
use clap::Args;
use std::collections::BTreeSet;

/// Arguments of `node reboot`.
#[derive(Args, Debug)]
pub(crate) struct RebootArgs {
    /// Reboot all nodes
    #[arg(long, conflicts_with = "nodes")]
    all: bool,
    /// SSH user for nodes that `node add` did not set up; the command connects to USER@HOSTNAME
    #[arg(long, value_name = "USER")]
    ssh_user: Option<String>,
    /// Node hostnames or IDs
    #[arg(required_unless_present = "all", value_name = "NODE")]
    nodes: Vec<String>,
}

/// Runs the command.
pub(super) async fn run(ctx: &Context, args: &RebootArgs) -> Result<(), CliError> {
    let mut ids = BTreeSet::new();
    for name in &args.nodes {
        ids.insert(super::node_id(ctx, name).await?);
    }
    provision::reboot::run(ctx, (!args.all).then_some(&ids), args.ssh_user.as_deref()).await
}
