//! Checks the rules for data on real Docker Engines: replicas and commands use it, a prune keeps it, a deletion can be
//! undone, a restored disk is noticed, and Compose cannot start a second instance.

use crate::support::{ensure, hosts, run};
use std::fs;
use swarmlite_tests::cluster::{READY_TIMEOUT, log_step};
use swarmlite_tests::{Cli, Cluster, Engine, Outcome, image, volumes, wait};

const VOLUME: &str = "shop_rows";
const FILE: &str = "
services:
  db:
    image: localhost/swarmlite-web:1
    volumes: ['rows:/data', 'empty:/empty']
    stop_grace_period: 1s
    deploy:
      replicas: REPLICAS
      update_config: {monitor: 200ms}
volumes:
  rows:
  empty:
";
/// The labels of a container that Docker Compose has created for the service.
const COMPOSE_LABELS: &str = "-l com.docker.compose.project=shop -l com.docker.compose.service=db \
    -l com.docker.compose.container-number=1 -l com.docker.compose.oneoff=False";

async fn deploy(cluster: &Cluster, replicas: u8) -> Outcome<()> {
    let (args, file) =
        (["deploy", "--resolve-image", "never", "-c", "-", "shop"], FILE.replace("REPLICAS", &replicas.to_string()));
    let output = Cli::swarmlite().run_with(&cluster.nodes[0], &args, &file).await?;
    ensure(output.code == 0, output.report("expected success"))
}

/// Runs `docker` on a node's own engine. Returns the output, or the error if the command fails.
async fn docker(cluster: &Cluster, node: usize, line: &str) -> Outcome<String> {
    let args = Vec::from_iter(line.split_whitespace());
    let output = Cli::docker().run_at(&cluster.private_engines[node].address(), &args, "").await?;
    ensure(output.code == 0, output.report("expected success")).map(|()| output.stdout)
}

async fn expect_rows(cluster: &Cluster, node: usize, expected: &str) -> Outcome<()> {
    let file = volumes::directory(cluster, node, VOLUME).await?.join("rows");
    let content = fs::read_to_string(file).map_err(|error| error.to_string())?;
    ensure(content == expected, format!("the volume has {content:?} instead of {expected:?}"))
}

async fn expect_tasks(cluster: &Cluster, node: usize, count: usize) -> Outcome<()> {
    let engine = Engine::at(&cluster.private_engines[node].address()).await?;
    wait::until("the tasks run on the volume's node", READY_TIMEOUT, || async {
        let containers = engine.containers("com.docker.swarm.service.name=shop_db").await?;
        let running = containers.iter().filter(|container| container.state == "running").count();
        ensure(running == count, format!("{running} containers run instead of {count}"))
    })
    .await
}

async fn prune(cluster: &Cluster, node: usize) -> Outcome<()> {
    docker(cluster, node, "container prune --force").await?;
    for dangling in docker(cluster, node, "volume ls --quiet --filter dangling=true").await?.lines() {
        docker(cluster, node, &format!("volume rm {dangling}")).await?;
    }
    // Engines before release 23 have no `--all`, and always delete named volumes.
    _ = docker(cluster, node, "volume prune --force --all").await;
    docker(cluster, node, "volume prune --force").await.map(drop)
}

// Promise: data-replicas, data-prune, data-retired, data-marks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn data_survives_replicas_prunes_deletions_and_a_restored_disk() -> Outcome<()> {
    let cluster = Cluster::start(hosts(1, 1)).await?;
    cluster
        .run_scenario(async |cluster| {
            let manager = &cluster.nodes[0];
            for engine in &cluster.private_engines {
                image::ensure(&engine.api()).await?;
            }
            deploy(cluster, 2).await?;
            let home = volumes::current_node(cluster, &manager.api(), VOLUME).await?;
            let directory = volumes::directory(cluster, home, VOLUME).await?;
            fs::write(directory.join("rows"), "monday").map_err(|error| error.to_string())?;
            let mark = directory.with_file_name("swarmlite-mark");
            let old_mark = fs::read(&mark).map_err(|error| format!("the volume has no mark: {error}"))?;

            log_step("replicas and a command use the same data");
            expect_tasks(cluster, home, 2).await?;
            deploy(cluster, 3).await?;
            expect_tasks(cluster, home, 3).await?;
            let seen = run(manager, "service run shop_db look /data/rows").await?;
            ensure(seen.contains("monday"), format!("the command does not see the data: {seen}"))?;
            Cli::swarmlite().fails(manager, &["service", "run", "shop_db"], 1, "beside its running task").await?;

            log_step("a prune keeps the data of a removed stack");
            run(manager, "stack rm --detach=false shop").await?;
            prune(cluster, home).await?;
            expect_rows(cluster, home, "monday").await?;

            log_step("a disk that has gone back in time waits for the user's choice");
            fs::write(&mark, old_mark).map_err(|error| error.to_string())?;
            let args = ["deploy", "--detach", "--resolve-image", "never", "-c", "-", "shop"];
            Cli::swarmlite().run_with(manager, &args, &FILE.replace("REPLICAS", "1")).await?;
            let remedy = wait::until("the task waits", READY_TIMEOUT, || async {
                let status = run(manager, "service ps --no-trunc shop_db").await?;
                let remedy = status.split("older data, `swarmlite ").nth(1).and_then(|rest| rest.split('`').next());
                remedy.map(str::to_owned).ok_or(status)
            })
            .await?;
            Cli::swarmlite()
                .fails(manager, &["volume", "move", VOLUME, &cluster.nodes[1 - home].name()], 1, "back in time")
                .await?;
            run(manager, &remedy).await?;
            expect_tasks(cluster, home, 1).await?;

            log_step("a deleted volume survives a prune, and comes back in place of the new one");
            let removal = Cli::swarmlite().run(manager, &["stack", "rm", "--volumes", "--force", "shop"]).await?;
            let undo = removal.stderr.lines().find_map(|line| line.split_once("To bring it back: swarmlite "));
            let (_, undo) = undo.ok_or_else(|| removal.report("expected a command that undoes the deletion"))?;
            prune(cluster, home).await?;
            deploy(cluster, 1).await?;
            run(manager, undo).await?;
            expect_rows(cluster, home, "monday").await?;
            expect_tasks(cluster, home, 1).await?;

            log_step("Docker's API still deletes a volume, and ends its record");
            run(manager, "stack rm --detach=false shop").await?;
            let (node, api) = (&cluster.nodes[home], manager.api());
            wait::until("the volume is deleted", READY_TIMEOUT, || async {
                Cli::docker().ok(node, &["volume", "rm", VOLUME]).await
            })
            .await?;
            wait::until("its record ends", READY_TIMEOUT, || async {
                let record = volumes::inspect(&api, VOLUME).await.unwrap_or_default();
                ensure(record["Copies"].as_array().is_none_or(Vec::is_empty), format!("the record is {record}"))
            })
            .await
        })
        .await
}

// Promise: takeover-guard
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn compose_cannot_start_a_service_until_the_swarm_gives_it_back() -> Outcome<()> {
    let cluster = Cluster::start(hosts(1, 0)).await?;
    cluster
        .run_scenario(async |cluster| {
            image::ensure(&cluster.private_engines[0].api()).await?;
            let create = format!("create --name shop-db-1 {COMPOSE_LABELS} -v {VOLUME}:/data {}", image::WEB_1);
            let id = docker(cluster, 0, &create).await?;
            deploy(cluster, 1).await?;
            wait::until("the name is held", READY_TIMEOUT, || docker(cluster, 0, "top shop-db-1")).await?;
            let start = docker(cluster, 0, &format!("start {id}")).await;
            ensure(
                start.as_ref().is_err_and(|error| error.contains("taken-over")),
                format!("the start gave {start:?}"),
            )?;
            let again = docker(cluster, 0, &create).await;
            ensure(
                again.as_ref().is_err_and(|error| error.contains("already in use")),
                format!("creating gave {again:?}"),
            )?;

            let one_off = COMPOSE_LABELS.replace("oneoff=False", "oneoff=True");
            docker(cluster, 0, &format!("create --name shop-db-run-1 {one_off} {}", image::WEB_1)).await?;
            let start = docker(cluster, 0, "start shop-db-run-1").await;
            let code = docker(cluster, 0, "wait shop-db-run-1").await?;
            ensure(start.is_err() || code.trim() == "137", format!("the one-off container has ended with {code}"))?;

            run(&cluster.nodes[0], "stack rm --detach=false shop").await?;
            docker(cluster, 0, "start shop-db-1").await?;
            let started = docker(cluster, 0, "inspect --format {{.Id}} shop-db-1").await?;
            ensure(started == id, format!("the name belongs to {started} instead of {id}"))
        })
        .await
}

// Promise: data-marks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn host_directory_from_an_older_snapshot_waits_for_the_user() -> Outcome<()> {
    let cluster = Cluster::start(hosts(1, 0)).await?;
    cluster
        .run_scenario(async |cluster| {
            let (manager, disk) = (&cluster.nodes[0], tempfile::tempdir().map_err(|error| error.to_string())?);
            let (live, snapshot) = (disk.path().join("live"), disk.path().join("snapshot"));
            image::ensure(&cluster.private_engines[0].api()).await?;
            let file = FILE.replace("REPLICAS", "1").replace("'rows:", &format!("'{}:", live.display()));
            let args = ["deploy", "--resolve-image", "never", "-c", "-", "shop"];
            let output = Cli::swarmlite().run_with(manager, &args, &file).await?;
            ensure(output.code == 0, output.report("expected success"))?;
            let copied = std::process::Command::new("cp").arg("-a").args([&live, &snapshot]).status();
            ensure(copied.is_ok_and(|status| status.success()), "the snapshot has failed")?;
            run(manager, "service update --force shop_db").await?;

            run(manager, "service stop shop_db").await?;
            fs::rename(&snapshot, &live).map_err(|error| error.to_string())?;
            run(manager, "service start --detach shop_db").await?;
            let remedy = wait::until("the task waits", READY_TIMEOUT, || async {
                let status = run(manager, "service ps --no-trunc shop_db").await?;
                let remedy = status.split("and then run `swarmlite ").nth(1).and_then(|rest| rest.split('`').next());
                remedy.map(|line| line.replace('\'', "")).ok_or(status)
            })
            .await?;
            run(manager, &remedy).await?;
            expect_tasks(cluster, 0, 1).await
        })
        .await
}
