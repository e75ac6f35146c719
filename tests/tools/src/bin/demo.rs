//! `cargo xtask demo`: starts a five-node swarm with a published web service, then kills the leader and a worker while
//! an external client keeps sending requests. A bad release is rolled back, and an application with data survives the death
//! of its server.
//!
//! The demo uses only the `swarmlite` binary and its API, as a user would.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods)] // uses real processes and time

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use swarmlite_tests::checks::{RunningTasks, wait_running_tasks};
use swarmlite_tests::external_client::RequestStats;
use swarmlite_tests::node::binary;
use swarmlite_tests::{ApiClient, Cluster, ClusterOptions, Outcome, history, image, volumes, wait};
use tokio::time::Instant;

/// Replicas of the web service.
const REPLICAS: usize = 6;
/// The published port.
const PORT: u16 = 8080;
/// How long the replicas may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long writes and requests are observed after a failure.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> ExitCode {
    let keep = std::env::args().any(|arg| arg == "--keep");
    let demo = async {
        let cluster = start_cluster().await?;
        cluster
            .run_scenario(async |cluster| {
                run_demo(cluster).await?;
                if keep {
                    println!(
                        "\nThe swarm keeps running until you press Ctrl-C. To use it, run:\n  {} -H {} …",
                        binary().display(),
                        cluster.nodes[0].host()
                    );
                    let _ = tokio::signal::ctrl_c().await;
                }
                headline("Removing the swarm");
                Ok(())
            })
            .await
    };
    let outcome = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c(), if !keep => Err("interrupted".to_string()),
        outcome = demo => outcome,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("\nThe demo failed: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Starts five hosts with a Docker Engine each. If that fails, starts five processes with the embedded engine, which
/// only simulates containers.
async fn start_cluster() -> Outcome<Cluster> {
    headline("Starting a swarm with three managers and two workers");
    let options = ClusterOptions { managers: 3, workers: 2, ..ClusterOptions::default() };
    let reason = match std::env::var(swarmlite_tests::engine::ENV_DOCKER_HOST) {
        Ok(_) => match Cluster::start(ClusterOptions { private_engines: true, ..options.clone() }).await {
            Ok(cluster) => return Ok(cluster),
            Err(error) => error,
        },
        Err(_) => "Docker Engine is not available.".into(),
    };
    println!(
        "{reason}\nFalling back to the EMBEDDED engine. It only simulates containers, so the service will not respond to requests."
    );
    let network = swarmlite_tests::network::NetworkKind::Loopback;
    Cluster::start(ClusterOptions { embedded: true, network, ..options }).await
}

async fn run_demo(cluster: &mut Cluster) -> Outcome<()> {
    swarmlite(cluster, &["node", "ls"])?;
    headline(&format!("Creating a web service with {REPLICAS} replicas, published on port {PORT}"));
    let (replicas, ports, started) = (REPLICAS.to_string(), format!("{PORT}:80"), Instant::now());
    let create = [
        "service",
        "create",
        "-d",
        "--no-resolve-image",
        "--name",
        "web",
        "--replicas",
        &replicas,
        "--publish",
        &ports,
        image::WEB_1,
    ];
    swarmlite(cluster, &create)?;
    let before = wait_running(&cluster.nodes[0].api(), |_| true).await?;
    println!("All {REPLICAS} tasks are running after {:.2} s.\n", started.elapsed().as_secs_f64());
    swarmlite(cluster, &["service", "ps", "web"])?;
    println!();
    for node in 0..cluster.nodes.len() {
        show_response(cluster, node).await?;
    }
    let leader = kill_leader(cluster, &before).await?;
    fail_worker(cluster, leader).await?;
    headline("Restarting both nodes");
    cluster.restart(leader).await?;
    if cluster.private_engines.is_empty() {
        cluster.restart(WORKER).await?;
    } else {
        cluster.power_up(WORKER).await?;
    }
    cluster.wait_all_ready().await?;
    swarmlite(cluster, &["node", "ls"])?;
    ship_bad_release(cluster)?;
    lose_the_server_with_the_data(cluster).await
}

/// An application that keeps its orders in a volume.
const ORDERS: &str = "name: orders
services:
  db:
    image: localhost/swarmlite-app:1
    ports: [8081:80]
    volumes: [rows:/data]
    labels:
      swarmlite.volume.on-node-loss: failover
volumes:
  rows:
";
const ORDERS_PORT: u16 = 8081;

async fn lose_the_server_with_the_data(cluster: &mut Cluster) -> Outcome<()> {
    headline("Deploying an application with data, and one label for a standby");
    for engine in &cluster.private_engines {
        image::import_app(&engine.api()).await?;
    }
    deploy(cluster, ORDERS)?;
    let (source, has_containers) = (
        volumes::current_node(cluster, &cluster.nodes[0].api(), "orders_rows").await?,
        !cluster.private_engines.is_empty(),
    );
    let api = cluster.nodes[(source + 1) % 3].api();
    let mut loss = wait::until("the standby is ready", START_TIMEOUT, || async {
        let loss = volumes::node_loss(&api, "orders").await?;
        if loss["Automatic"] == true { Ok(loss) } else { Err(loss.to_string()) }
    })
    .await?;
    if has_containers {
        println!("\nA client places an order every two seconds, and the standby follows.");
        let order = async {
            for number in 1.. {
                cluster.fetch(cluster.nodes[source].socket_addr(ORDERS_PORT), &format!("/add/order-{number}")).await?;
                tokio::time::sleep(Duration::from_secs(2)).await;
            }
            Err("the client has stopped".to_owned())
        };
        loss = tokio::select! {
            biased;
            ended = order => ended,
            round = volumes::next_round(&api, "orders", START_TIMEOUT) => round,
        }?;
    }
    swarmlite(cluster, &["status", "orders"])?;

    headline(&format!("Cutting the power of {}, which has the data", cluster.nodes[source].name()));
    let standby =
        cluster.nodes.iter().position(|node| loss["StandbyNode"] == node.name()).ok_or("the standby is on no node")?;
    let (cut, node) = (Instant::now(), &cluster.nodes[standby]);
    let (id, name, address) = (node.id.clone(), node.name(), node.socket_addr(ORDERS_PORT));
    lose_host(cluster, source)?;
    wait_running_tasks(&api, "orders_db", 1, START_TIMEOUT, |node| node == id).await?;
    println!("Without a command, the application runs on {name} after {:.1} s.", cut.elapsed().as_secs_f64());
    if has_containers {
        let rows = wait::until("the application responds", START_TIMEOUT, || cluster.fetch(address, "/rows")).await?;
        println!("GET http://{address}/rows  →  {}", Vec::from_iter(rows.split_whitespace()).join(" "));
        if !rows.contains("order-3") {
            return Err("the standby lacks an order".into());
        }
    }
    Ok(())
}

/// Cuts a host's power. With the embedded engine, the simulated containers end with the daemon.
fn lose_host(cluster: &mut Cluster, node: usize) -> Outcome<()> {
    if cluster.private_engines.is_empty() {
        return cluster.nodes[node].kill();
    }
    cluster.cut_power(node);
    Ok(())
}

/// Shows and deploys a Compose file.
fn deploy(cluster: &mut Cluster, text: &str) -> Outcome<()> {
    // All versions of a project must come from one path.
    let directory = std::env::temp_dir().join(format!("swarmlite-demo-{}", std::process::id()));
    let file = directory.join("compose.yaml").display().to_string();
    print!("$ cat compose.yaml\n{text}");
    let written = std::fs::create_dir_all(&directory).and_then(|()| std::fs::write(&file, text));
    written.map_err(|error| format!("failed to write {file}: {error}"))?;
    let deployed = swarmlite(cluster, &["deploy", "-f", &file, "--resolve-image", "never"]);
    std::fs::remove_dir_all(&directory).map_err(|error| format!("failed to remove {file}: {error}")).and(deployed)
}

fn ship_bad_release(cluster: &mut Cluster) -> Outcome<()> {
    let deploy = |cluster: &mut Cluster, service: &str| {
        deploy(cluster, &format!("name: shop\nservices:\n  app:\n    {service}\n"))
    };
    headline("Deploying a Compose file");
    let good = format!("image: {}", image::WEB_1);
    deploy(cluster, &good)?;
    headline("Deploying a release that crashes");
    let bad = match cluster.private_engines.is_empty() {
        true => "image: exit:1".to_owned(),
        false => format!("{good}\n    command: fail"),
    };
    if deploy(cluster, &bad).is_ok() {
        return Err("the deployment of a release that crashes has succeeded".into());
    }
    println!();
    swarmlite(cluster, &["stack", "history", "shop"])?;
    swarmlite(cluster, &["-p", "shop", "ps"])
}

/// The index of the worker that loses power.
const WORKER: usize = 4;

async fn kill_leader(cluster: &mut Cluster, before: &RunningTasks) -> Outcome<usize> {
    let leader = cluster.leader().await?;
    headline(&format!(
        "Killing the leader ({}) with SIGKILL while clients send API writes and web requests",
        cluster.nodes[leader].name()
    ));
    let writers = history::start_writers(cluster.apis(), 4);
    let client = start_client(cluster, &[])?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let killed = Instant::now();
    cluster.nodes[leader].kill()?;
    tokio::time::sleep(OBSERVATION_PERIOD).await;
    let history = writers.stop().await?;
    let pause = history.longest_pause(killed).as_secs_f64();
    println!("Writes paused for at most {pause:.2} s, and {} writes were acknowledged.", history.acknowledged());
    let survivor = cluster.nodes[(leader + 1) % 3].api();
    history.check(&survivor).await?;
    println!("No acknowledged write was lost.");
    if let Some(client) = client {
        let stats = client.stop().await?;
        stats.check_no_failures("during leader failover")?;
        println!("All {} web requests succeeded, including those sent to the killed leader's host.", stats.succeeded());
    }
    let after = wait_running(&survivor, |_| true).await?;
    if *before != after {
        return Err(format!("tasks were restarted:\nbefore {before:#?}\nafter {after:#?}"));
    }
    println!("The same {} tasks are still running. None was restarted.", after.len());
    Ok(leader)
}

async fn fail_worker(cluster: &mut Cluster, leader: usize) -> Outcome<()> {
    let id = cluster.nodes[WORKER].id.clone();
    headline(&format!("Cutting the power of {} and its containers", cluster.nodes[WORKER].name()));
    let client = start_client(cluster, &[WORKER])?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let cut = Instant::now();
    lose_host(cluster, WORKER)?;
    wait_running(&cluster.nodes[(leader + 1) % 3].api(), |node| node != id).await?;
    println!("Its tasks are running on other nodes after {:.2} s.", cut.elapsed().as_secs_f64());
    if let Some(client) = client {
        let RequestStats { failed, .. } = &client.stop().await?;
        println!(
            "{failed} web requests to the other nodes failed, because they were forwarded to the worker before its failure was detected."
        );
    }
    Ok(())
}

/// Starts a client that sends requests to all nodes except `excluded`. Returns `None` with the embedded engine.
fn start_client(
    cluster: &Cluster,
    excluded: &[usize],
) -> Outcome<Option<swarmlite_tests::external_client::ExternalClient>> {
    if cluster.private_engines.is_empty() {
        return Ok(None);
    }
    let nodes = (0..cluster.nodes.len()).filter(|node| !excluded.contains(node));
    cluster.start_client(nodes.map(|node| cluster.nodes[node].socket_addr(PORT)).collect()).map(Some)
}

async fn show_response(cluster: &Cluster, node: usize) -> Outcome<()> {
    if cluster.private_engines.is_empty() {
        return Ok(());
    }
    let (address, name) = (cluster.nodes[node].socket_addr(PORT), cluster.nodes[node].name());
    let response = wait::until(&format!("{name} responds"), START_TIMEOUT, || cluster.fetch(address, "/")).await?;
    println!("GET http://{address}/ ({name})  →  {response}");
    Ok(())
}

/// Waits until all replicas run on nodes that match `node_filter`.
async fn wait_running(api: &ApiClient, node_filter: impl Fn(&str) -> bool) -> Outcome<RunningTasks> {
    wait_running_tasks(api, "web", REPLICAS, START_TIMEOUT, node_filter).await
}

/// Runs a `swarmlite` command on the first running node, and shows its output.
fn swarmlite(cluster: &mut Cluster, args: &[&str]) -> Outcome<()> {
    println!("$ swarmlite {}", args.join(" "));
    let node =
        cluster.nodes.iter_mut().find_map(|node| node.is_running().then(|| node.host())).ok_or("no node is running")?;
    let status = Command::new(binary()).arg("-H").arg(node).args(args).stdin(Stdio::null()).status();
    let status = status.map_err(|error| format!("failed to run {}: {error}", Path::new(&binary()).display()))?;
    if status.success() { Ok(()) } else { Err(format!("`swarmlite {}` failed: {status}", args.join(" "))) }
}

fn headline(text: &str) {
    println!("\n── {text} ──");
}
