//! Tests with unmodified third-party clients: stack files, Traefik with certificates, and tools that watch a swarm
//! through its API.

mod examples;
mod https;
mod manual;
mod registry;
mod route_commands;
mod routes;
mod shop;
mod stacks;
mod traefik;
mod traefik_oracle;
mod watchers;
mod wildcard;

use std::path::PathBuf;
use std::time::Duration;
use swarmlite_tests::external_client::{command_in, curl};
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::{ApiClient, Cli, Cluster, ClusterOptions, Outcome, acme_server, image, wait};

/// How long to wait for a service to start or for a client to detect a change.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the options for a manager and a worker on separate hosts.
fn two_hosts() -> ClusterOptions {
    ClusterOptions { managers: 1, workers: 1, private_engines: true, ..ClusterOptions::default() }
}

/// Starts a standalone container on the first host, attached to a swarm network. Returns the path of its network
/// namespace, in which tests can run programs.
async fn attach_sandbox(cluster: &Cluster, network: &str) -> Outcome<PathBuf> {
    let (docker, manager, host_engine) = (Cli::docker(), &cluster.nodes[0], &cluster.private_engines[0]);
    docker.ok(manager, &["run", "--detach", "--name", "beside", "--network", network, image::WEB_1, "sleep"]).await?;
    let sandbox = ["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", "beside"];
    host_path(host_engine, docker.ok(manager, &sandbox).await?.trim())
}

/// Converts a path in a test host's mount namespace to a path that this process can open.
fn host_path(host_engine: &PrivateEngine, path: &str) -> Outcome<PathBuf> {
    Ok(PathBuf::from(format!("/proc/{}/root{path}", host_engine.dockerd_pid()?)))
}

/// Tags the test image with another name, so that a stack file can use it unchanged.
async fn tag_test_image(engine: &ApiClient, name: &str) -> Outcome<()> {
    let (repository, tag) = name.rsplit_once(':').unwrap_or((name, "latest"));
    let path = format!("/images/{}/tag?repo={repository}&tag={tag}", image::WEB_1);
    engine.post(&path, &serde_json::Value::Null).await?;
    Ok(())
}

/// Waits until all services of a stack are running.
async fn wait_stack_running(cluster: &Cluster, stack: &str) -> Outcome<()> {
    let services = ["stack", "services", "--format", "{{.Name}} {{.Replicas}}", stack];
    wait::until(&format!("{stack} is running"), TIMEOUT, || async {
        let listed = Cli::docker().ok(&cluster.nodes[0], &services).await?;
        let is_converged = |line: &str| {
            let counts = line.split_whitespace().nth(1).and_then(|counts| counts.split_once('/'));
            counts.is_some_and(|(running, desired)| running == desired && desired != "0")
        };
        if !listed.is_empty() && listed.lines().all(is_converged) { Ok(()) } else { Err(listed) }
    })
    .await
}
