//! Runs the commands from a public talk ("Container Orchestration with Docker Swarm and Traefik", J. Hajek, 2019)
//! unchanged, as a Docker Swarm user would type them.

use super::check_contains;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::cluster::{ClusterOptions, log_step};
use swarmlite_tests::engine::TASK_LABEL;
use swarmlite_tests::{Cli, Cluster, Engine, Node, Outcome, image, wait};

/// The talk's `docker service create` command, line by line.
const CREATE: &[&[&str]] = &[
    &["service", "create"],
    &["--name", "web"],
    &["--replicas", "3"],
    &["--update-delay", "10s"],
    &["--update-parallelism", "1"],
    &["--constraint", "node.role == manager"],
    &["--publish", "8080:80"],
    &["--env", "MY_ENV=my-value"],
    &["--secret", "source=SSL_KEY,target=ssl-key"],
    &["nginx:1.17"],
];
/// The secret's data.
const KEY: &str = "the key";
const START_TIMEOUT: Duration = Duration::from_secs(60);

// Promise: cli-orchestration, cli-talk
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn by_docker() -> Outcome<()> {
    run_with(Cli::docker()).await
}

// Promise: cli-talk
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn by_swarmlite() -> Outcome<()> {
    run_with(Cli::swarmlite()).await
}

async fn run_with(cli: Cli) -> Outcome<()> {
    let options = ClusterOptions { managers: 3, workers: 1, private_engines: true, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).await?;
    for host_engine in &cluster.private_engines {
        // There is no registry, so tag the test image as nginx.
        let tag = format!("/images/{}/tag?repo=nginx&tag=1.17", image::WEB_1);
        host_engine.api().post(&tag, &Value::Null).await?;
    }
    cluster.run_scenario(async |cluster| scenario(&cli, cluster).await).await
}

async fn scenario(cli: &Cli, cluster: &Cluster) -> Outcome<()> {
    let manager = &cluster.nodes[0];
    log_step("printf \"This is a secret\" | docker secret create my_secret_data -");
    run_with_input(cli, manager, &["secret", "create", "my_secret_data", "-"], "This is a secret").await?;
    run_with_input(cli, manager, &["secret", "create", "SSL_KEY", "-"], KEY).await?;
    log_step("cat nginx.conf | docker config create nginx.conf -");
    run_with_input(cli, manager, &["config", "create", "nginx.conf", "-"], "events {}").await?;
    log_step("docker service create …, as written");
    check_contains(&cli.ok(manager, &CREATE.concat()).await?, "converged")?;
    log_step("docker service ls");
    let listed = cli.ok(manager, &["service", "ls"]).await?;
    let [head, row] = listed.lines().collect::<Vec<_>>()[..] else {
        return Err(format!("expected two lines:\n{listed}"));
    };
    let columns = |line: &str| line.split_whitespace().map(String::from).collect::<Vec<_>>();
    if columns(head) != ["ID", "NAME", "MODE", "REPLICAS", "IMAGE", "PORTS"]
        || columns(row)[1..] != ["web", "replicated", "3/3", "nginx:1.17", "*:8080->80/tcp"]
    {
        return Err(format!("the table differs from the one in the talk:\n{listed}"));
    }
    let nodes = cli.ok(manager, &["service", "ps", "web", "--format", "{{.Node}}"]).await?;
    let mut nodes: Vec<&str> = nodes.lines().collect();
    nodes.sort_unstable();
    if nodes != ["manager1", "manager2", "manager3"] {
        return Err(format!("one task should run on each manager: {nodes:?}"));
    }
    log_step("every node serves the port, including the worker, which runs no task");
    for node in &cluster.nodes {
        let address = format!("{}:8080", node.address).parse().expect("valid address");
        wait::until(&format!("{} responds", node.name()), START_TIMEOUT, || cluster.fetch(address, "/")).await?;
    }
    wait::until("the containers match the spec", START_TIMEOUT, || check_containers(cluster)).await?;
    cli.ok(manager, &["service", "rm", "web"]).await.map(drop)
}

async fn run_with_input(cli: &Cli, manager: &Node, args: &[&str], input: &str) -> Outcome<()> {
    let done = cli.run_with(manager, args, input).await?;
    if done.code == 0 { Ok(()) } else { Err(done.report("expected success")) }
}

/// Checks that every container has the environment variable and the secret.
async fn check_containers(cluster: &Cluster) -> Outcome<()> {
    for host_engine in &cluster.private_engines[..3] {
        let engine = Engine::at(&host_engine.address()).await?;
        let containers = engine.containers(TASK_LABEL).await?;
        let running =
            containers.iter().find(|container| container.state == "running").ok_or("no container is running")?;
        let inspected = engine.api.get(&format!("/containers/{}/json", running.id)).await?;
        let env = inspected["Config"]["Env"].as_array().into_iter().flatten().any(|set| set == "MY_ENV=my-value");
        let mut mounts = inspected["Mounts"].as_array().into_iter().flatten();
        let secrets = mounts.find(|mount| mount["Destination"] == "/run/secrets");
        let file = Path::new(secrets.and_then(|mount| mount["Source"].as_str()).unwrap_or_default()).join("ssl-key");
        // Read the file in the host's mount namespace.
        let file = format!("/proc/{}/root{}", host_engine.dockerd_pid()?, file.display());
        let secret = std::fs::read_to_string(&file).map_err(|error| format!("{file}: {error}"))?;
        if !env || secret != KEY {
            return Err(format!("the variable or the secret is wrong: {} {secret}", inspected["Config"]["Env"]));
        }
    }
    Ok(())
}
