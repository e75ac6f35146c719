//! Tests that the built-in HTTP proxy loses no requests during a rolling update, daemon restarts and a replacement of
//! the proxy process. The proxy runs on the managers and serves one route, which maps a hostname to a service.

use super::networks::{MARGIN, TIMEOUT, check_no_failures, wait_tasks};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::path::Path;
use swarmlite_tests::cluster::{service_spec, update_image};
use swarmlite_tests::external_client::{self, ExternalClient};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Outcome, image, node, wait};

const HOST: &str = "shop.example.org";
const HTTP_PORT: u16 = 80;
const MANAGERS: usize = 3;
const REPLICAS: u64 = 2;

// Promise: proxy-planned, proxy-update
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn route_loses_no_requests_during_maintenance() -> Outcome<()> {
    let options = ClusterOptions { managers: MANAGERS, workers: 2, private_engines: true, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(scenario).await
}

// Promise: internal-errors
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn hung_proxy_and_data_path_are_replaced_and_reported() -> Outcome<()> {
    let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(stop_processes).await
}

async fn run_proxy_on_managers(cluster: &Cluster) -> Outcome<()> {
    let api = cluster.nodes[0].api();
    let swarm = api.get("/swarm").await?;
    let mut spec = swarm["Spec"].clone();
    spec["Labels"] = json!({ "swarmlite.route.nodes": "managers" });
    api.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await?;
    Ok(())
}

async fn stop_processes(cluster: &mut Cluster) -> Outcome<()> {
    run_proxy_on_managers(cluster).await?;
    let manager = &cluster.nodes[0];
    let mut spec = service_spec("web", image::WEB_1, 1);
    spec["Labels"] = json!({ "swarmlite.route": HOST });
    manager.api().post("/services/create", &spec).await?;
    let (from, address) = (cluster.network().namespace_path(1), manager.socket_addr(HTTP_PORT));
    let page = || external_client::fetch_with_host(from.clone(), address, Some(HOST), "/");
    wait::until("the route responds", TIMEOUT, page).await?;
    let listener = async |socket: &str| -> Outcome<Pid> {
        let stream = tokio::net::UnixStream::connect(manager.data_dir().join(socket)).await;
        let peer = stream.and_then(|stream| stream.peer_cred()).map_err(|error| format!("{socket}: {error}"))?;
        peer.pid().and_then(Pid::from_raw).ok_or_else(|| format!("{socket}: unknown process"))
    };
    let hung = [("proxy.sock", listener("proxy.sock").await?), ("networks.sock", listener("networks.sock").await?)];
    for (_, pid) in hung {
        kill_process(pid, Signal::STOP).map_err(|error| error.to_string())?;
    }
    for (socket, pid) in hung {
        let is_replaced = || async { (listener(socket).await? != pid).then_some(()).ok_or(format!("{socket} hangs")) };
        wait::until("the process is replaced", 2 * TIMEOUT, is_replaced).await?;
    }
    wait::until("the route responds again", TIMEOUT, page).await?;
    wait::until("the alert is listed", TIMEOUT, || async {
        let alerts = Cli::swarmlite().run_at(&manager.host(), &["alert", "ls"], "").await?.stdout;
        if alerts.contains("node-failing") { Ok(()) } else { Err(alerts) }
    })
    .await
}

async fn scenario(cluster: &mut Cluster) -> Outcome<()> {
    run_proxy_on_managers(cluster).await?;
    let api = cluster.nodes[0].api();
    let mut spec = service_spec("web", image::WEB_1, REPLICAS);
    spec["Labels"] = json!({ "swarmlite.route": HOST });
    spec["TaskTemplate"]["Placement"] = json!({ "Constraints": ["node.role==worker"] });
    spec["UpdateConfig"] = json!({ "Parallelism": 1, "Monitor": 500_000_000u64 });
    api.post("/services/create", &spec).await?;
    wait_tasks(cluster, REPLICAS, |_| true).await?;
    for manager in 0..MANAGERS {
        let (from, address) =
            (cluster.network().namespace_path(cluster.nodes.len()), cluster.nodes[manager].socket_addr(HTTP_PORT));
        let page = || external_client::fetch_with_host(from.clone(), address, Some(HOST), "/");
        wait::until("every manager responds", TIMEOUT, page).await?;
    }
    if cluster.fetch(cluster.nodes[MANAGERS].socket_addr(HTTP_PORT), "/").await.is_ok() {
        return Err("a worker accepts requests, but only managers should".into());
    }

    let client = start_client(cluster, &[0, 1, 2])?;
    update_image(&api, "web", image::WEB_2, TIMEOUT).await?;
    check_no_failures(client, "rolling update").await?;

    let client = start_client(cluster, &[0, 1, 2])?;
    for manager in 0..MANAGERS {
        cluster.nodes[manager].kill()?;
        tokio::time::sleep(MARGIN).await;
        cluster.restart(manager).await?;
        cluster.wait_all_ready().await?;
    }
    check_no_failures(client, "crash of every manager's daemon in turn").await?;

    // After an upgrade, the proxy and the daemon run different binaries. To simulate this, start a proxy from a copy of
    // the binary. The daemon then replaces that proxy with one started from its own binary.
    let client = start_client(cluster, &[0, 1, 2])?;
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let other = directory.path().join("another-swarmlite");
    std::fs::copy(node::binary(), &other).map_err(|error| error.to_string())?;
    let data = cluster.nodes[0].data_dir();
    let mut proxy = cluster.private_engines[0].command(Path::new(&other))?;
    let status = proxy.args(["proxy", "--data-dir"]).arg(data).status().map_err(|error| error.to_string())?;
    if !status.success() {
        return Err(format!("the other binary's proxy exited with {status}"));
    }
    check_no_failures(client, "proxy handover").await
}

/// Starts an external client that keeps sending requests for `HOST` to the given managers.
fn start_client(cluster: &Cluster, managers: &[usize]) -> Outcome<ExternalClient> {
    let addresses = managers.iter().map(|manager| cluster.nodes[*manager].socket_addr(HTTP_PORT)).collect();
    ExternalClient::start_with_host(cluster.network().namespace_path(cluster.nodes.len()), addresses, Some(HOST.into()))
}
