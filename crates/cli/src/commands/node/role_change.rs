//! Confirms that a promotion or a demotion is complete.
//!
//! A manager delays its response to a role change until then. That does not cover a repeated command, which changes
//! nothing.

use crate::client::escape;
use crate::commands::swarm::Info;
use crate::context::Context;
use crate::error::CliError;
use docker_api::Node;
use docker_api::client::ClientError;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the quorum reflects the role in the node's spec.
pub(super) async fn confirm(ctx: &Context, node: &Node) -> Result<(), CliError> {
    let (name, is_promotion) = (&node.description.hostname, node.spec.role == "manager");
    if is_promotion && matches!(node.status.state.as_str(), "down" | "disconnected") {
        let state = &node.status.state;
        if node.manager_status.is_none() {
            return Err(CliError::text(format!(
                "the promotion of node {name} is not complete: the node is {state}, and becomes a manager only when it \
                 returns; start it and repeat the command, or cancel the promotion with `swarmlite node demote {name}`"
            )));
        }
        ctx.note(format_args!("Warning: node {name} is {state}, and cannot replace another manager until it returns."));
        return Ok(());
    }
    if !is_promotion && node.manager_status.is_none() {
        return Ok(());
    }
    let pending = if is_promotion { "it is not a reachable manager" } else { "it still counts toward the quorum" };
    let mut reason = pending.to_owned();
    let poll = async {
        loop {
            let result = if is_promotion { is_promoted(ctx, &node.id).await } else { is_demoted(ctx, &node.id).await };
            reason = match result {
                Ok(true) => return,
                Ok(false) => pending.to_owned(),
                // The change can cause an election.
                Err(error) => format!("its state is unknown ({error})"),
            };
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let outcome = tokio::time::timeout(TIMEOUT, poll).await;
    outcome.map_err(|_| {
        let change = if is_promotion { "promotion" } else { "demotion" };
        CliError::text(format!(
            "the {change} of node {name} is not complete: after {TIMEOUT:?}, {reason}; run `swarmlite doctor`, and stop \
             no manager until `swarmlite node ls` shows the new number of reachable managers"
        ))
    })
}

async fn is_promoted(ctx: &Context, id: &str) -> Result<bool, ClientError> {
    let node: Node = ctx.client.get(&format!("/nodes/{}", escape(id)), &[]).await?;
    Ok(node.manager_status.is_some_and(|manager| manager.reachability == "reachable"))
}

async fn is_demoted(ctx: &Context, id: &str) -> Result<bool, ClientError> {
    let Info { swarm } = ctx.client.get("/info", &[]).await?;
    if swarm.node_id == id {
        return Ok(!swarm.control_available);
    }
    match ctx.client.get::<Node>(&format!("/nodes/{}", escape(id)), &[]).await {
        Err(ClientError::Daemon { status: 404, .. }) => Ok(true),
        node => Ok(node?.manager_status.is_none()),
    }
}

/// Moves the connected manager to the end of the nodes to demote, because it accepts no change after its own.
pub(super) async fn put_own_node_last(ctx: &Context, names: &mut [String]) -> Result<(), CliError> {
    let Info { swarm } = ctx.client.get("/info", &[]).await?;
    for at in 0..names.len() {
        let path = format!("/nodes/{}", escape(&names[at]));
        if names[at] == "self" || ctx.client.get::<Node>(&path, &[]).await.is_ok_and(|node| node.id == swarm.node_id) {
            names[at..].rotate_left(1);
            break;
        }
    }
    Ok(())
}
