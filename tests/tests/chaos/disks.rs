//! Restores, clones and damages the disk of each of three managers, while a service answers and clients write.

use rustix::process::Signal;
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use swarmlite_tests::checks::{verify_cluster, wait_replicas};
use swarmlite_tests::cluster::{log_step, service_spec};
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, history, image, wait};
use tokio::time::Instant;

const PORT: u16 = 8080;
const TIMEOUT: Duration = Duration::from_secs(90);
/// The host on which the clones start.
const SPARE: usize = 3;
/// The age from which the other managers recognize an older copy of a disk (ADR 24).
const WITNESSED_AFTER: Duration = Duration::from_secs(8);

// Promise: chaos-disks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn managers_survive_restored_cloned_and_damaged_disks() -> Outcome<()> {
    let options = ClusterOptions { managers: 3, workers: 1, private_engines: true, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(scenario).await
}

async fn scenario(cluster: &mut Cluster) -> Outcome<()> {
    let api = cluster.nodes[0].api();
    cluster.nodes[SPARE].api().post("/swarm/leave", &json!({})).await?;
    api.delete(&format!("/nodes/{}?force=true", cluster.nodes[SPARE].id)).await?;
    let mut spec = service_spec("web", image::WEB_1, 3);
    spec["EndpointSpec"]["Ports"] = json!([{ "TargetPort": 80, "PublishedPort": PORT, "Protocol": "tcp" }]);
    api.post("/services/create", &spec).await?;
    wait_replicas(cluster, 0, "web", 3, TIMEOUT).await?;
    let writers = history::start_writers(cluster.apis(), 2);
    for victim in 0..3 {
        let others: Vec<_> = (1..3).map(|step| cluster.nodes[(victim + step) % 3].socket_addr(PORT)).collect();
        for address in &others {
            wait::until("the service responds", TIMEOUT, || cluster.fetch(*address, "/")).await?;
        }
        let client = cluster.start_client(others)?;
        disturb(cluster, victim).await?;
        client.stop().await?.check_no_failures("the disk faults")?;
    }
    let ((_, token), manager) = (cluster.tokens().await?, cluster.nodes[0].control_addr());
    cluster.nodes[SPARE].join(&manager, &token).await?;
    verify_cluster(cluster, &writers.stop().await?).await
}

async fn disturb(cluster: &mut Cluster, victim: usize) -> Outcome<()> {
    let (name, data) = (cluster.nodes[victim].name(), cluster.nodes[victim].data_dir());
    let snapshot = data.with_extension("snapshot");
    cluster.signal(victim, Signal::STOP)?;
    copy_state(&data, &snapshot)?;
    cluster.signal(victim, Signal::CONT)?;
    let copied_at = Instant::now();

    log_step(&format!("clone {name}"));
    cluster.nodes[SPARE].terminate().await?;
    copy_state(&snapshot, &cluster.nodes[SPARE].data_dir())?;
    cluster.restart(SPARE).await?;
    let clone = cluster.nodes[SPARE].api();
    wait::until("the clone has stopped itself", TIMEOUT, || async {
        let swarm = clone.get("/info").await?["Swarm"].to_string();
        if swarm.contains("is a clone") { Ok(()) } else { Err(swarm) }
    })
    .await?;
    let containers = clone.get("/containers/json?all=true").await?.to_string();
    if containers.contains("com.docker.swarm.task") {
        return Err(format!("the clone has started tasks: {containers}"));
    }
    clone.post("/swarm/leave?force=true", &json!({})).await?;

    log_step(&format!("restore {name}"));
    tokio::time::sleep_until(copied_at + WITNESSED_AFTER).await;
    cluster.nodes[victim].kill()?;
    copy_state(&snapshot, &data)?;
    restart_and_heal(cluster, victim, "older copy").await?;

    log_step(&format!("damage {name}"));
    cluster.nodes[victim].terminate().await?;
    let db = data.join("raft/log/log/db");
    let mut bytes = std::fs::read(&db).map_err(|error| error.to_string())?;
    bytes.iter_mut().step_by(4099).for_each(|byte| *byte ^= 4);
    std::fs::write(&db, bytes).map_err(|error| error.to_string())?;
    restart_and_heal(cluster, victim, "damaged").await
}

/// Replaces the swarm's files. The other files belong to the data path, which keeps running.
fn copy_state(from: &Path, to: &Path) -> Outcome<()> {
    let script = r#"mkdir -p "$2" && for f in node.json data-keys certificates raft agent; do
        rm -rf "$2/$f" && cp -a "$1/$f" "$2/" || exit; done"#;
    let status =
        Command::new("sh").args(["-c", script, "sh"]).args([from, to]).status().map_err(|error| error.to_string())?;
    if status.success() { Ok(()) } else { Err(format!("failed to copy {}", from.display())) }
}

async fn restart_and_heal(cluster: &mut Cluster, victim: usize, cause: &str) -> Outcome<()> {
    cluster.restart(victim).await?;
    let (api, name) = (cluster.nodes[victim].poll_api(), cluster.nodes[victim].name());
    wait::until("the manager votes again, and an alert names the cause", TIMEOUT, || async {
        let (alerts, info) = (api.get("/swarmlite/alerts").await?.to_string(), api.get("/info").await?);
        let is_reported = alerts.split('"').any(|text| text.contains(&name) && text.contains(cause));
        if is_reported && info["Swarm"]["ManagersMayFail"] == 1 { Ok(()) } else { Err(alerts) }
    })
    .await?;
    wait_replicas(cluster, victim, "web", 3, TIMEOUT).await.map(drop)
}
