//! Helpers shared by the tests that move and back up a PostgreSQL volume.

use std::path::PathBuf;
use swarmlite_tests::postgres::{SERVICE, VOLUME};
use swarmlite_tests::{ApiClient, Cli, Cluster, ClusterOptions, Engine, Node, Outcome, volumes};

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

/// Checks that exactly one database container is running, and that it is on the node `expected`. Returns the
/// container's ID. This queries every host's engine, so all hosts must be up.
pub(crate) async fn only_container(cluster: &Cluster, expected: usize) -> Outcome<String> {
    let mut running = Vec::new();
    for (index, engine) in cluster.private_engines.iter().enumerate() {
        let engine = Engine::at(&engine.address()).await?;
        let containers = engine.containers(&format!("com.docker.swarm.service.name={SERVICE}")).await?;
        running.extend(containers.into_iter().filter(|found| found.state == "running").map(|found| (index, found.id)));
    }
    match running.as_slice() {
        [(index, id)] if *index == expected => Ok(id.clone()),
        _ => Err(format!("expected one container, on the node with index {expected}, but found {running:?}")),
    }
}

/// Checks that a node's copy of the volume is recorded as stale (superseded by a move or restore) and still holds the
/// database files. Returns the copy's directory.
pub(crate) async fn stale_copy(cluster: &Cluster, api: &ApiClient, node: usize) -> Outcome<PathBuf> {
    let (record, name) = (volumes::inspect(api, VOLUME).await?, cluster.nodes[node].name());
    let mut stale = record["StaleCopies"].as_array().into_iter().flatten();
    let is_listed = stale.any(|copy| copy["Node"]["ID"] == cluster.nodes[node].id.as_str() && copy["Name"] == VOLUME);
    ensure(is_listed, format!("{name} has no stale copy: {record}"))?;
    let dir = volumes::directory(cluster, node, VOLUME).await?;
    ensure(dir.join("pg/global/pg_control").is_file(), format!("the stale copy on {name} lost its data"))?;
    Ok(dir)
}
