//! Tests that a task reaches Swarmlite's API when it mounts `/var/run/docker.sock`. The usual stack files for Traefik
//! and Portainer rely on this mount. A standalone container can mount Swarmlite's socket instead.

use super::three_daemons;
use serde_json::Value;
use std::time::Duration;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::engine::NODE_LABEL;
use swarmlite_tests::http::{ApiClient, ApiError};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Node, Outcome, image, wait};

/// How long a restarted daemon may take to adopt its containers.
const TIMEOUT: Duration = Duration::from_secs(30);
const MOUNT: &str = "type=bind,source=/var/run/docker.sock,target=/var/run/docker.sock,readonly";

// Promise: docker-socket
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn mounted_socket_serves_the_swarm_api() -> Outcome<()> {
    Cluster::start(ClusterOptions { managers: 1, workers: 1, ..three_daemons() }).await?.run_scenario(scenario).await
}

async fn scenario(cluster: &mut Cluster) -> Outcome<()> {
    let docker = Cli::docker();
    let create =
        ["service", "create", "--no-resolve-image", super::SHORT_MONITOR, "--name", "agent", "--mode", "global"];
    docker.ok(&cluster.nodes[0], &[&create[..], &["--mount", MOUNT, image::WEB_1, "sleep"]].concat()).await?;
    let mut containers = Vec::new();
    for node in &cluster.nodes {
        containers.push(container_of(cluster, node).await?);
        check_mounted_socket(cluster, node, &containers[node.index]).await?;
    }
    let shown = "{{(index .Spec.TaskTemplate.ContainerSpec.Mounts 0).Source}}";
    let shown = docker.ok(&cluster.nodes[0], &["service", "inspect", "--format", shown, "agent"]).await?;
    assert_eq!(shown.trim(), "/var/run/docker.sock", "the spec keeps the source that the user specified");

    let mount = format!("type=bind,source={},target=/var/run/docker.sock", cluster.nodes[0].socket().display());
    let run = ["run", "--detach", "--rm", "--network=none", "--mount", &mount, image::WEB_1, "sleep"];
    let standalone = docker.ok(&cluster.nodes[0], &run).await?.trim().to_owned();

    log_step("restart both daemons, one gracefully and one after a crash");
    for (index, container) in containers.iter().enumerate() {
        if index == 0 {
            cluster.nodes[index].terminate().await?
        } else {
            cluster.nodes[index].kill()?
        }
        cluster.restart(index).await?;
        let node = &cluster.nodes[index];
        wait::until("the container reaches the new daemon", TIMEOUT, || check_mounted_socket(cluster, node, container))
            .await?;
        assert_eq!(container_of(cluster, node).await?, *container, "the container must survive the restart");
    }
    let check = || check_mounted_socket(cluster, &cluster.nodes[0], &standalone);
    let reached = wait::until("the standalone container reaches the new daemon", TIMEOUT, check).await;
    docker.ok(&cluster.nodes[0], &["kill", &standalone]).await?;
    reached?;
    docker.ok(&cluster.nodes[0], &["service", "rm", "agent"]).await.map(drop)
}

/// Returns the only running container on a node.
async fn container_of(cluster: &Cluster, node: &Node) -> Outcome<String> {
    let engine = cluster.engine.as_ref().ok_or("no engine")?;
    let found = engine.containers(&format!("{NODE_LABEL}={}", node.id)).await?;
    let mut running = found.into_iter().filter(|c| c.state == "running");
    match (running.next(), running.next()) {
        (Some(one), None) => Ok(one.id),
        _ => Err(format!("expected one container on {}", node.name())),
    }
}

/// Checks the API behind the socket that is mounted in a container.
async fn check_mounted_socket(cluster: &Cluster, node: &Node, container: &str) -> Outcome<()> {
    let engine = cluster.engine.as_ref().ok_or("no engine")?;
    let inspected = engine.api.get(&format!("/containers/{container}/json")).await?;
    let mounted_api = ApiClient::new(format!("/proc/{}/root/var/run/docker.sock", inspected["State"]["Pid"]));
    let info = mounted_api.get("/info").await?;
    if info["Swarm"]["NodeID"] != node.id.as_str() || info["Name"] != node.name() {
        return Err(format!("expected a response from {}, got {} {}", node.name(), info["Name"], info["Swarm"]));
    }
    match mounted_api.get("/services").await {
        Ok(Value::Array(services)) if node.manager && services.len() == 1 => Ok(()),
        Err(ApiError::Rejected { status: 503, .. }) if !node.manager => Ok(()),
        other => Err(format!("unexpected response from {} to listing services: {other:?}", node.name())),
    }
}
