//! Tests that planned maintenance fails no request that arrives at another node, through a route or a published port.

use crate::support::{TIMEOUT, enable_routes, ensure, hosts, swarmlite, wait_route};
use serde_json::json;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::external_client::ExternalClient;
use swarmlite_tests::{Cli, Cluster, Outcome, image, node, wait};

const HOST: &str = "shop.example.org";
const PORT: u16 = 8080;

// Promise: node-drained
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn drain_of_a_slow_single_replica_fails_no_request() -> Outcome<()> {
    let scenario = async |cluster: &mut Cluster| {
        deploy(cluster, 1, 8).await?;
        let name = wait_running(cluster, 1, "").await?.remove(0);
        let other = usize::from(cluster.nodes[0].name() == name);
        under_traffic(cluster, other, async |cluster| {
            swarmlite(&cluster.nodes[0], &["node", "update", "--availability", "drain", &name]).await?;
            wait_running(cluster, 1, &name).await.map(drop)
        })
        .await
    };
    Cluster::start(hosts(2, 0)).await?.run_scenario(scenario).await
}

// Promise: node-rebooted
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn reboot_of_each_manager_fails_no_request() -> Outcome<()> {
    let scenario = async |cluster: &mut Cluster| {
        deploy(cluster, 2, 1).await?;
        for index in 0..3 {
            log_step(&format!("rebooting {} …", cluster.nodes[index].name()));
            under_traffic(cluster, (index + 1) % 3, async |cluster| reboot(cluster, index).await).await?;
        }
        Ok(())
    };
    Cluster::start(hosts(3, 0)).await?.run_scenario(scenario).await
}

/// Deploys a plain Compose file, without a health check or an update order.
async fn deploy(cluster: &Cluster, replicas: u64, load_seconds: u64) -> Outcome<()> {
    for engine in &cluster.private_engines {
        image::import_app(&engine.api()).await?;
    }
    enable_routes(cluster).await?;
    let web = json!({
        "image": image::APP,
        "environment": { "LOAD_SECONDS": load_seconds.to_string() },
        "ports": [format!("{PORT}:80")],
        "deploy": { "replicas": replicas, "labels": { "swarmlite.route": format!("{HOST}=80") } },
    });
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let file = format!("name: shop\nservices:\n  web: {web}\n");
    std::fs::write(dir.path().join("compose.yml"), file).map_err(|error| error.to_string())?;
    let cli = Cli::swarmlite().in_dir(dir.path().to_owned()).with_timeout(TIMEOUT);
    cli.ok(&cluster.nodes[0], &["deploy"]).await.map(drop)
}

/// Waits until `count` tasks run, none of them on the node `avoided`. Returns the names of their nodes.
async fn wait_running(cluster: &Cluster, count: usize, avoided: &str) -> Outcome<Vec<String>> {
    wait::until_command("the replicas run", TIMEOUT, || async {
        let args = ["service", "ps", "shop_web", "--no-trunc", "--format", "{{.ID}} {{.Node}} {{.CurrentState}}"];
        let (tasks, mut nodes) = (swarmlite(&cluster.nodes[0], &args).await?, Vec::new());
        for (engine, node) in cluster.private_engines.iter().zip(&cluster.nodes) {
            // The status of a task is outdated until its node has reported the reboot.
            let containers = engine.api().get("/containers/json").await?.to_string();
            let ids = tasks.lines().filter_map(|line| line.split_once(&format!(" {} Running", node.name())));
            nodes.extend(ids.filter(|(id, _)| containers.contains(id)).map(|_| node.name()));
        }
        ensure(nodes.len() == count && nodes.iter().all(|name| name != avoided), tasks).map(|()| nodes)
    })
    .await
}

/// Takes the steps of the systemd units, and waits until the swarm has recovered.
async fn reboot(cluster: &mut Cluster, index: usize) -> Outcome<()> {
    cluster.nodes[index].terminate().await?;
    let engine = &cluster.private_engines[index];
    let mut stop = tokio::process::Command::from(engine.command(&node::binary())?);
    stop.args(["stop-tasks", "--docker-host", &engine.address()]);
    let output = stop.output().await.map_err(|error| error.to_string())?;
    ensure(output.status.success(), String::from_utf8_lossy(&output.stderr))?;
    cluster.cut_power(index);
    cluster.boot(index).await?;
    cluster.wait_all_ready().await?;
    wait_running(cluster, 2, "").await.map(drop)
}

/// Checks that no request to the node `entry` fails during `action`.
async fn under_traffic(
    cluster: &mut Cluster,
    entry: usize,
    action: impl AsyncFnOnce(&mut Cluster) -> Outcome<()>,
) -> Outcome<()> {
    wait_route(cluster, entry, HOST).await?;
    wait::until("the port responds", TIMEOUT, || cluster.fetch(cluster.nodes[entry].socket_addr(PORT), "/")).await?;
    let start = |port: u16| {
        let from = cluster.network().namespace_path(cluster.nodes.len());
        ExternalClient::start_with_host(from, vec![cluster.nodes[entry].socket_addr(port)], Some(HOST.into()))
    };
    let (routed, published) = (start(80)?, start(PORT)?);
    let outcome = action(cluster).await;
    let (routed, published) = (routed.stop().await?, published.stop().await?);
    log_step(&format!("  {} responses", routed.succeeded() + published.succeeded()));
    outcome.and(routed.check_no_failures("the route")).and(published.check_no_failures("the published port"))
}
