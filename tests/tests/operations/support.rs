//! Helpers shared by the operations tests.

use std::time::Duration;
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Node, Outcome, external_client, wait};

/// How long a test waits for a condition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the options for a cluster in which every node has its own host.
pub(crate) fn hosts(managers: usize, workers: usize) -> ClusterOptions {
    ClusterOptions { managers, workers, private_engines: true, ..ClusterOptions::default() }
}

/// Runs a `swarmlite` command that must succeed, and returns its output.
pub(crate) async fn swarmlite(node: &Node, args: &[&str]) -> Outcome<String> {
    Cli::swarmlite().ok(node, args).await
}

/// Fails with `message` unless `condition` holds.
pub(crate) fn ensure(condition: bool, message: impl Into<String>) -> Outcome<()> {
    if condition { Ok(()) } else { Err(message.into()) }
}

/// Enables the built-in HTTP proxy on the managers.
pub(crate) async fn enable_routes(cluster: &Cluster) -> Outcome<()> {
    let api = cluster.nodes[0].api();
    let swarm = api.get("/swarm").await?;
    let mut spec = swarm["Spec"].clone();
    spec["Labels"]["swarmlite.route.nodes"] = "managers".into();
    api.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await?;
    Ok(())
}

/// Waits until a node's proxy serves the route for `host`, and returns the response body.
pub(crate) async fn wait_route(cluster: &Cluster, node: usize, host: &str) -> Outcome<String> {
    let (from, address) = (cluster.network().namespace_path(cluster.nodes.len()), cluster.nodes[node].socket_addr(80));
    let page = || external_client::fetch_with_host(from.clone(), address, Some(host), "/");
    wait::until("the route responds", TIMEOUT, page).await
}

/// Kills the leader's daemon, waits for a new leader, and restarts the daemon. Returns the new leader's index.
pub(crate) async fn kill_leader(cluster: &mut Cluster) -> Outcome<usize> {
    let old = cluster.leader().await?;
    cluster.nodes[old].kill()?;
    let others: Vec<usize> = (0..cluster.managers().len()).filter(|index| *index != old).collect();
    let new = cluster.leader_among(&others).await?;
    cluster.restart(old).await?;
    Ok(new)
}
