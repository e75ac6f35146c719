//! Removes a node from the swarm, and its address from the user's contexts, so that later commands do not wait for it.

use crate::client::Host;
use crate::commands::swarm::warn_about_data;
use crate::context::Context;
use crate::contexts::Store;
use crate::error::CliError;
use docker_api::client::Query;
use docker_api::{ClusterInfo, Node};
use provision::SSH_LABEL;
use provision::ssh::Destination;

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
