//! Tests that a published port keeps serving requests during planned operations, and recovers quickly from failures.

use serde_json::json;
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::checks::wait_running_tasks;
use swarmlite_tests::cluster::{log_step, service_spec, update_image, update_service};
use swarmlite_tests::external_client::{ExternalClient, RequestStats};
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, image, wait};

const PORT: u16 = 8080;
const REPLICAS: u64 = 4;
/// The timeout for each operation.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// How long requests are sent before and after each operation.
pub(super) const MARGIN: Duration = Duration::from_secs(1);
/// The time within which the routing mesh must stop forwarding requests to a failed node.
const AVOIDED_AFTER: Duration = Duration::from_millis(2500);
/// The time within which a node must restore its nftables rules after a firewall reload.
const REPAIRED_AFTER: Duration = Duration::from_millis(1000);

// Promise: network-planned, network-lost
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn published_port_survives_maintenance_and_faults() -> Outcome<()> {
    let options = ClusterOptions { managers: 3, workers: 2, private_engines: true, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(scenario).await
}

async fn scenario(cluster: &mut Cluster) -> Outcome<()> {
    let mut spec = service_spec("web", image::WEB_1, REPLICAS);
    spec["EndpointSpec"]["Ports"] = json!([{ "TargetPort": 80, "PublishedPort": PORT, "Protocol": "tcp" }]);
    spec["UpdateConfig"] = json!({ "Parallelism": 1, "Monitor": 500_000_000u64 });
    cluster.nodes[0].api().post("/services/create", &spec).await?;
    for node in 0..cluster.nodes.len() {
        let address = cluster.nodes[node].socket_addr(PORT);
        wait::until("every node responds", TIMEOUT, || cluster.fetch(address, "/")).await?;
    }

    let client_run = start_client(cluster, &[]).await?;
    let api = cluster.nodes[0].api();
    update_image(&api, "web", image::WEB_2, TIMEOUT).await?;
    check_no_failures(client_run, "rolling update").await?;

    let client_run = start_client(cluster, &[]).await?;
    for replicas in [2, REPLICAS] {
        update_service(&api, "web", |spec| spec["Mode"]["Replicated"]["Replicas"] = replicas.into()).await?;
        wait_tasks(cluster, replicas, |_| true).await?;
    }
    check_no_failures(client_run, "scaling down and up").await?;

    let client_run = start_client(cluster, &[]).await?;
    let drained = cluster.nodes[3].id.clone();
    set_availability(cluster, &drained, "drain").await?;
    wait_tasks(cluster, REPLICAS, |node| node != drained).await?;
    set_availability(cluster, &drained, "active").await?;
    check_no_failures(client_run, "node drain").await?;

    let client_run = start_client(cluster, &[]).await?;
    for node in 0..cluster.nodes.len() {
        cluster.nodes[node].kill()?;
        tokio::time::sleep(MARGIN).await;
        cluster.restart(node).await?;
        cluster.wait_all_ready().await?;
    }
    check_no_failures(client_run, "crash of every daemon in turn, including the leader").await?;

    // A firewall reload removes all nftables rules. Requests may fail until Swarmlite restores its rules.
    let client_run = start_client(cluster, &[]).await?;
    let reloaded = client_run.elapsed();
    let flush = cluster.private_engines[3].command(Path::new("nft"))?.args(["flush", "ruleset"]).status();
    flush.map_err(|error| error.to_string()).and_then(|s| s.success().then_some(()).ok_or("nft failed".into()))?;
    tokio::time::sleep(MARGIN).await;
    check_failures_within(client_run, "firewall reload", reloaded, REPAIRED_AFTER).await?;

    let client_run = start_client(cluster, &[3]).await?;
    let cut = client_run.elapsed();
    cluster.disconnect(3)?;
    tokio::time::sleep(AVOIDED_AFTER + MARGIN).await;
    cluster.heal(3)?;
    cluster.wait_all_ready().await?;
    wait_tasks(cluster, REPLICAS, |_| true).await?;
    tokio::time::sleep(MARGIN).await;
    check_failures_within(client_run, "network partition", cut, AVOIDED_AFTER).await?;
    let address = cluster.nodes[3].socket_addr(PORT);
    wait::until("the partitioned node responds again", TIMEOUT, || cluster.fetch(address, "/")).await?;

    let lost = 4;
    let client_run = start_client(cluster, &[lost]).await?;
    let cut = client_run.elapsed();
    cluster.cut_power(lost);
    let id = cluster.nodes[lost].id.clone();
    wait_tasks(cluster, REPLICAS, |node| node != id).await?;
    tokio::time::sleep(MARGIN).await;
    check_failures_within(client_run, "node failure", cut, AVOIDED_AFTER).await
}

/// Checks that every failed request overlaps the period from `since` to `since + within`. `since` is the time of the
/// fault, measured from the client's start.
async fn check_failures_within(client: ExternalClient, phase: &str, since: Duration, within: Duration) -> Outcome<()> {
    let stats = client.stop().await?;
    log_stats(phase, &stats);
    match stats.failed_at.iter().find(|(sent_at, failed)| *failed < since || *sent_at >= since + within) {
        None => Ok(()),
        Some((sent_at, _)) => {
            Err(format!("{phase} at {since:?}: a request sent at {sent_at:?} failed:\n{}", stats.failures.join("\n")))
        }
    }
}

async fn start_client(cluster: &Cluster, excluded: &[usize]) -> Outcome<ExternalClient> {
    let nodes = (0..cluster.nodes.len()).filter(|node| !excluded.contains(node));
    let client = cluster.start_client(nodes.map(|node| cluster.nodes[node].socket_addr(PORT)).collect())?;
    tokio::time::sleep(MARGIN).await;
    Ok(client)
}

pub(super) async fn check_no_failures(client: ExternalClient, during: &str) -> Outcome<()> {
    tokio::time::sleep(MARGIN).await;
    let stats = client.stop().await?;
    log_stats(during, &stats);
    stats.check_no_failures(during)
}

fn log_stats(during: &str, stats: &RequestStats) {
    let (requests, (slowest, at)) = (stats.succeeded() + stats.failed, stats.slowest);
    log_step(&format!(
        "{during}: {requests} requests, {} failed, the slowest took {slowest:?} (after {at:?})",
        stats.failed
    ));
}

/// Waits until exactly `replicas` tasks run on nodes that match `node_filter`.
pub(super) async fn wait_tasks(cluster: &Cluster, replicas: u64, node_filter: impl Fn(&str) -> bool) -> Outcome<()> {
    wait_running_tasks(&cluster.nodes[0].api(), "web", replicas as usize, TIMEOUT, node_filter).await.map(drop)
}

async fn set_availability(cluster: &Cluster, node: &str, availability: &str) -> Outcome<()> {
    let api = cluster.nodes[0].api();
    let node = api.get(&format!("/nodes/{node}")).await?;
    let mut spec = node["Spec"].clone();
    spec["Availability"] = availability.into();
    let path =
        format!("/nodes/{}/update?version={}", node["ID"].as_str().unwrap_or_default(), node["Version"]["Index"]);
    api.post(&path, &spec).await.map(drop).map_err(|error| error.to_string())
}
