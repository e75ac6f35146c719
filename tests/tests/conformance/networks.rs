//! Tests service discovery and published ports across hosts, with the commands that a Docker Swarm user would run.

use super::check_contains;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Node, Outcome, image, wait};

/// How long nodes may take to apply a network change.
const TIMEOUT: Duration = Duration::from_secs(20);
const PORT: u16 = 8080;

/// Returns the options for five hosts, each with its own engine.
pub(super) fn cluster_options() -> ClusterOptions {
    ClusterOptions { managers: 3, workers: 2, private_engines: true, ..ClusterOptions::default() }
}

pub(super) async fn scenario(cli: &Cli, cluster: &mut Cluster) -> Outcome<()> {
    let manager = &cluster.nodes[0];
    log_step("a network, a web service on the workers, and a client on a manager");
    cli.ok(manager, &["network", "create", "-d", "overlay", "--attachable", "front"]).await?;
    check_contains(
        &cli.ok(manager, &["network", "ls", "--format", "{{.Name}} {{.Driver}} {{.Scope}}"]).await?,
        "front overlay swarm",
    )?;
    create(
        cli,
        manager,
        "front",
        &["--name", "web", "--replicas", "2", "--publish", "8080:80", "--constraint", "node.role==worker"],
        &[],
    )
    .await?;
    create(cli, manager, "front", &["--name", "client", "--constraint", "node.hostname==manager1"], &["sleep"]).await?;

    log_step("requests to the service name reach both tasks through the VIP");
    let host_engine = &cluster.private_engines[0];
    wait_both_respond(host_engine, "client", "web").await?;
    if distinct_responses(host_engine, "client", "tasks.web").await?.is_empty() {
        return Err("tasks.web should resolve".into());
    }

    log_step("a standalone container joins an encrypted network");
    let (docker, engine) = (Cli::docker(), host_engine.address());
    cli.ok(manager, &["network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "vault"]).await?;
    let on_workers = ["--name", "safe", "--replicas", "2", "--constraint", "node.role==worker"];
    create(cli, manager, "vault", &on_workers, &[]).await?;
    let run = ["run", "--detach", "--rm", "--name", "visitor", "--network", "vault", image::WEB_1, "sleep"];
    let run = docker.run_at(&engine, &run, "").await?;
    if run.code != 0 {
        return Err(run.report("expected the container to join the network"));
    }
    wait_both_respond(host_engine, "visitor", "safe").await?;
    docker.run_at(&engine, &["rm", "--force", "visitor"], "").await?;
    cli.ok(manager, &["service", "rm", "safe"]).await?;
    wait::until_command("the network is removed", TIMEOUT, || async {
        cli.ok(manager, &["network", "rm", "vault"]).await.map(drop)
    })
    .await?;

    check_mixed_networks(cli, manager, host_engine).await?;

    log_step("every node serves the published port, and containers see the client's address");
    for node in &cluster.nodes {
        let address: SocketAddr = format!("{}:{PORT}", node.address).parse().expect("valid address");
        wait::until(&format!("{} responds", node.name()), TIMEOUT, || cluster.fetch(address, "/")).await?;
        let client_address = cluster.fetch(address, "/client").await?;
        if client_address != cluster.external_address() {
            return Err(format!(
                "through {} the container sees {client_address}, not {}",
                node.name(),
                cluster.external_address()
            ));
        }
    }

    check_allowed_sources(cli, cluster).await?;

    log_step("a network in use cannot be removed; an unused one is removed from all nodes");
    cli.fails(manager, &["network", "rm", "front"], 1, "is in use by service").await?;
    cli.ok(manager, &["service", "rm", "web", "client"]).await?;
    cli.ok(manager, &["network", "rm", "front"]).await?;
    for (node, host_engine) in cluster.nodes.iter().zip(&cluster.private_engines) {
        wait::until(&format!("nothing is left on {}", node.name()), TIMEOUT, || async {
            let networks = host_engine.api().get("/networks").await?;
            let names: Vec<_> = networks.as_array().into_iter().flatten().filter_map(|n| n["Name"].as_str()).collect();
            if names.contains(&"front") { Err(format!("{names:?}")) } else { Ok(()) }
        })
        .await?;
    }
    Ok(())
}

/// Restricts the port of `web` to other sources than the external client, and then to that client.
async fn check_allowed_sources(cli: &Cli, cluster: &Cluster) -> Outcome<()> {
    log_step("a restricted port serves only its sources, and changing them restarts no task");
    let manager = &cluster.nodes[0];
    let list_tasks = ["service", "ps", "--quiet", "web"];
    let before = cli.ok(manager, &list_tasks).await?;
    for (source, is_open) in [("192.0.2.0/24".to_owned(), false), (cluster.external_address(), true)] {
        let label = format!("swarmlite.publish.allow-from={PORT}={source}");
        cli.ok(manager, &["service", "update", "--detach", "--label-add", label.as_str(), "web"]).await?;
        // The manager runs no task of the service, and the last node is a worker.
        for node in [manager, &cluster.nodes[cluster.nodes.len() - 1]] {
            let address: SocketAddr = format!("{}:{PORT}", node.address).parse().expect("valid address");
            wait::until(&format!("{} allows only {source}", node.name()), TIMEOUT, || async {
                let response = cluster.fetch(address, "/").await;
                if response.is_ok() == is_open { Ok(()) } else { Err(format!("{response:?}")) }
            })
            .await?;
        }
    }
    let after = cli.ok(manager, &list_tasks).await?;
    if after == before { Ok(()) } else { Err(format!("the tasks changed from {before} to {after}")) }
}

/// Checks name resolution in a container that is on both an internal swarm network and a local network. Like Compose,
/// the test connects the second network before it starts the container.
async fn check_mixed_networks(cli: &Cli, manager: &Node, host_engine: &PrivateEngine) -> Outcome<()> {
    log_step("a container on an internal swarm network and a local bridge network resolves names on both");
    let (docker, engine) = (Cli::docker(), host_engine.address());
    let run = async |args: &str| {
        let done = docker.run_at(&engine, &args.split(' ').collect::<Vec<_>>(), "").await?;
        if done.code == 0 { Ok(()) } else { Err(done.report("expected success")) }
    };
    cli.ok(manager, &["network", "create", "-d", "overlay", "--attachable", "--internal", "inner"]).await?;
    run("network create own").await?;
    run(&format!("run --detach --name neighbour --network own {}", image::WEB_1)).await?;
    run(&format!("run --detach --name member --network inner {}", image::WEB_1)).await?;
    run(&format!("create --name both --network inner {} sleep", image::WEB_1)).await?;
    run("network connect own both").await?;
    run("start both").await?;
    for name in ["member", "neighbour"] {
        wait::until_command(&format!("{name} responds"), TIMEOUT, || distinct_responses(host_engine, "both", name))
            .await?;
    }
    run("rm --force both member neighbour").await?;
    run("network rm own").await?;
    wait::until_command("the network is removed", TIMEOUT, || async {
        cli.ok(manager, &["network", "rm", "inner"]).await.map(drop)
    })
    .await
}

async fn create(cli: &Cli, manager: &Node, network: &str, flags: &[&str], command: &[&str]) -> Outcome<()> {
    let args =
        [&["service", "create", "--network", network, super::SHORT_MONITOR], flags, &[image::WEB_1], command].concat();
    check_contains(&cli.ok(manager, &args).await?, "converged")
}

async fn wait_both_respond(host_engine: &PrivateEngine, client: &str, name: &str) -> Outcome<()> {
    wait::until_command("both tasks respond", TIMEOUT, || async {
        let responses = distinct_responses(host_engine, client, name).await?;
        if responses.len() == 2 { Ok(()) } else { Err(format!("{responses:?}")) }
    })
    .await
}

/// Sends several requests to `name` from a container, and returns the distinct responses.
async fn distinct_responses(host_engine: &PrivateEngine, client: &str, name: &str) -> Outcome<BTreeSet<String>> {
    let (docker, engine) = (Cli::docker(), host_engine.address());
    let client = docker.run_at(&engine, &["ps", "--quiet", "--filter", &format!("name={client}")], "").await?;
    let command = ["exec", client.stdout.trim(), "/web", "ask", name, "80", "8"];
    let responses = docker.run_at(&engine, &command, "").await?;
    if responses.code != 0 {
        return Err(responses.report("expected a response"));
    }
    Ok(responses.stdout.lines().map(String::from).collect())
}
