//! Moves, backs up and restores a small volume between two real Docker Engines. This test is short enough for CI.

use crate::support::{ensure, hosts, swarmlite};
use serde_json::json;
use std::fs;
use swarmlite_tests::cluster::{READY_TIMEOUT, log_step, service_spec};
use swarmlite_tests::{Cli, Cluster, Engine, Outcome, image, volumes, wait};

const SERVICE: &str = "web";
const VOLUME: &str = "files";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn volume_is_moved_backed_up_and_restored() -> Outcome<()> {
    let repository = tempfile::tempdir().map_err(|error| error.to_string())?;
    let cluster = Cluster::start(hosts(1, 1)).await?;
    cluster
        .run_scenario(async |cluster| {
            let manager = &cluster.nodes[0];
            for engine in &cluster.private_engines {
                image::ensure(&engine.api()).await?;
            }
            let mut spec = service_spec(SERVICE, image::WEB_1, 1);
            let container = &mut spec["TaskTemplate"]["ContainerSpec"];
            container["Mounts"] = json!([{ "Type": "volume", "Source": VOLUME, "Target": "/data" }]);
            container["StopGracePeriod"] = json!(1_000_000_000);
            manager.api().post("/services/create", &spec).await?;
            let source = volumes::current_node(cluster, &manager.api(), VOLUME).await?;
            wait_for_container(cluster, source).await?;
            write(cluster, source, "saved").await?;

            log_step("moving the volume");
            let target = 1 - source;
            swarmlite(manager, &["volume", "move", VOLUME, &cluster.nodes[target].name()]).await?;
            expect_content(cluster, target, "saved").await?;

            log_step("backing up the volume");
            let create = ["secret", "create", "backup", "-"];
            let output = Cli::swarmlite().run_with(manager, &create, "RESTIC_PASSWORD=password").await?;
            ensure(output.code == 0, output.report("expected success"))?;
            let location = format!("backup-repository={}", repository.path().display());
            swarmlite(manager, &["swarm", "update", "--policy", &location, "--policy", "backup-secret=backup"]).await?;
            swarmlite(manager, &["volume", "backup", VOLUME]).await?;
            expect_content(cluster, target, "saved").await?;
            let record = volumes::inspect(&manager.api(), VOLUME).await?;
            ensure(record["Backup"]["Health"] == "ok", format!("the backup is not healthy: {record}"))?;

            log_step("restoring the volume");
            write(cluster, target, "overwritten").await?;
            swarmlite(manager, &["volume", "restore", VOLUME]).await?;
            expect_content(cluster, target, "saved").await
        })
        .await
}

async fn write(cluster: &Cluster, node: usize, content: &str) -> Outcome<()> {
    fs::write(volumes::directory(cluster, node, VOLUME).await?.join("file"), content).map_err(|error| error.to_string())
}

/// Checks that the node has the current copy with this content, and runs the task.
async fn expect_content(cluster: &Cluster, node: usize, expected: &str) -> Outcome<()> {
    let current = volumes::current_node(cluster, &cluster.nodes[0].api(), VOLUME).await?;
    ensure(current == node, format!("the volume is on the node with index {current} instead of {node}"))?;
    wait_for_container(cluster, node).await?;
    let file = volumes::directory(cluster, node, VOLUME).await?.join("file");
    let content = fs::read_to_string(file).map_err(|error| error.to_string())?;
    ensure(content == expected, format!("the file contains {content:?} instead of {expected:?}"))
}

async fn wait_for_container(cluster: &Cluster, node: usize) -> Outcome<()> {
    let engine = Engine::at(&cluster.private_engines[node].address()).await?;
    wait::until("the task runs on the volume's node", READY_TIMEOUT, || async {
        let containers = engine.containers(&format!("com.docker.swarm.service.name={SERVICE}")).await?;
        ensure(containers.iter().any(|container| container.state == "running"), "no container runs")
    })
    .await
}
