//! Removes a node from the swarm, and its address from the user's contexts, so that later commands do not wait for it.

use super::machine::SSH_LABEL;
use crate::client::Host;
use crate::context::Context;
use crate::contexts::Store;
use crate::error::CliError;
use crate::ssh::Destination;
use docker_api::client::Query;
use docker_api::{ClusterInfo, Node, NodeRemoval};

/// Removes the node at the API's `path`.
pub(super) async fn remove(ctx: &Context, path: &str, query: Query<'_>) -> Result<(), CliError> {
    // If the node cannot be read, its removal reports the reason.
    let node = match ctx.client.host() {
        Host::Ssh(_) => ctx.client.get::<Node>(path, &[]).await.ok(),
        _ => None,
    };
    warn_about_data(ctx, &ctx.client.delete_raw(path, query).await?);
    if let Some(address) = node.as_ref().and_then(ssh_address)
        && let Err(error) = forget(ctx, &address).await
    {
        ctx.note(format_args!("Warning: the node was removed, but your context may still list {address}: {error}"));
    }
    Ok(())
}

/// Prints the warnings in the response to `leave` or `node rm`. It is empty if the node has no data.
pub(crate) fn warn_about_data(ctx: &Context, response: &[u8]) {
    for warning in serde_json::from_slice::<NodeRemoval>(response).unwrap_or_default().warnings {
        ctx.note(format_args!("Warning: {warning}"));
    }
}

async fn forget(ctx: &Context, address: &Destination) -> Result<(), CliError> {
    // A reinstalled machine may have joined again as a new node.
    let nodes: Vec<Node> = ctx.client.get("/nodes", &[]).await?;
    if nodes.iter().filter_map(ssh_address).any(|other| other == *address) {
        return Ok(());
    }
    let swarm: ClusterInfo = ctx.client.get("/swarm", &[]).await?;
    for name in Store::of_user().remove_manager(&swarm.id, address).await? {
        ctx.note(format_args!("Removed {address} from context {name}."));
    }
    Ok(())
}

fn ssh_address(node: &Node) -> Option<Destination> {
    node.spec.labels.get(SSH_LABEL)?.parse().ok()
}
