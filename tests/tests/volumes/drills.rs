//! Runs restore drills with real backups: one that is usable, one in a damaged repository, and one of an empty volume.

use crate::inventory::{self, Inventory};
use crate::support::{
    WEB_STACK, database_in, deploy, ensure, hosts, items, process_dir, run, running_container, text,
    use_directory_repository, volume_file,
};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::process::Command;
use swarmlite_tests::cluster::{READY_TIMEOUT, log_step};
use swarmlite_tests::{Cli, Cluster, Node, Outcome, postgres, programs, volumes, wait};

const VOLUME: &str = "shop_data";
const VERIFY: [&str; 3] = ["volume", "verify", VOLUME];
/// The command cannot succeed until the test has inspected the drill's container.
const DATABASE_STACK: &str = "services:
  db:
    image: localhost/swarmlite-postgres:1
    volumes: ['data:/data']
    deploy:
      labels:
        swarmlite.backup.verify-command: >-
          test -e /tmp/inspected && pg_dump -U postgres -t numbers | busybox grep -qx 4242
        swarmlite.backup.verify-timeout: 60s
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 200ms}
volumes:
  data:
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn drill_queries_the_backup_without_a_network() -> Outcome<()> {
    let repository = tempfile::tempdir().map_err(|error| error.to_string())?;
    let cluster = Cluster::start(hosts(1, 1)).await?;
    cluster
        .run_scenario(async |cluster| {
            let manager = &cluster.nodes[0];
            postgres::import_image(cluster).await?;
            set_up(manager, repository.path(), DATABASE_STACK).await?;
            let (node, container) = running_container(cluster, "shop_db").await?;
            let database = database_in(cluster, node, &container).await?;
            database.query("CREATE TABLE numbers AS SELECT 4242 AS number").await?;
            back_up(cluster).await?;
            // Only the backup has the row from now on.
            let (node, container) = running_container(cluster, "shop_db").await?;
            database_in(cluster, node, &container).await?.query("DELETE FROM numbers").await?;
            let before = Inventory::take(cluster).await?;

            log_step("running a drill that passes");
            let verify = VERIFY.join(" ");
            let (_, drill) = tokio::try_join!(run(manager, &verify), inspect_drill(cluster))?;
            let listed = run(manager, "volume ls").await?;
            ensure(listed.contains("(took "), format!("`volume ls` does not show the drill:\n{listed}"))?;
            before.wait_for_no_additions(cluster, None).await?;
            inventory::wait_for_no_files(cluster, &drill).await?;

            log_step("running a drill whose command never succeeds");
            run(manager, "service update --detach --label-add swarmlite.backup.verify-timeout=2s shop_db").await?;
            expect_failed_drill(cluster, &before, "verify command").await?;
            ensure(running_container(cluster, "shop_db").await?.1 == container, "a drill restarted the database")
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn drill_and_check_fail_for_a_damaged_repository() -> Outcome<()> {
    let repository = tempfile::tempdir().map_err(|error| error.to_string())?;
    let cluster = Cluster::start(hosts(1, 0)).await?;
    cluster
        .run_scenario(async |cluster| {
            let manager = &cluster.nodes[0];
            set_up(manager, repository.path(), WEB_STACK).await?;
            let file = volume_file(cluster, VOLUME, "random").await?;
            write_random(&file).map_err(|error| error.to_string())?;
            back_up(cluster).await?;
            let before = Inventory::take(cluster).await?;
            run(manager, &VERIFY.join(" ")).await?;
            run(manager, "backup check").await?;

            log_step("damaging the repository");
            // Only the pack with the random data is this large.
            let mut find = Command::new("find");
            find.arg(repository.path().join("data")).args(["-type", "f", "-size", "+100k"]);
            let packs = programs::output(find.args(["-print", "-exec", "truncate", "--size=1000", "{}", ";"]))?;
            ensure(!packs.is_empty(), "the repository has no pack with the data")?;
            expect_failed_drill(cluster, &before, "damaged").await?;
            Cli::swarmlite().fails(manager, &["backup", "check"], 1, "damaged").await?;
            wait_for_alert(manager, "repository-check-failing").await
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn drill_fails_for_a_backup_of_an_empty_volume() -> Outcome<()> {
    let repository = tempfile::tempdir().map_err(|error| error.to_string())?;
    let cluster = Cluster::start(hosts(1, 0)).await?;
    cluster
        .run_scenario(async |cluster| {
            // The service's health check would pass, because it does not read the volume.
            set_up(&cluster.nodes[0], repository.path(), WEB_STACK).await?;
            back_up(cluster).await?;
            let before = Inventory::take(cluster).await?;
            expect_failed_drill(cluster, &before, "is empty").await
        })
        .await
}

async fn set_up(manager: &Node, repository: &Path, stack: &str) -> Outcome<()> {
    use_directory_repository(manager, repository).await?;
    run(manager, "swarm update --alert-delay=3s").await?;
    deploy(manager, "shop", stack).await
}

async fn back_up(cluster: &Cluster) -> Outcome<()> {
    volumes::current_node(cluster, &cluster.nodes[0].api(), VOLUME).await?;
    run(&cluster.nodes[0], &format!("volume backup {VOLUME}")).await.map(drop)
}

fn write_random(path: &Path) -> io::Result<u64> {
    io::copy(&mut File::open("/dev/urandom")?.take(300_000), &mut File::create(path)?)
}

/// Checks that the drill's container has no network and does not mount the live volume, and then lets its command
/// succeed. Returns the identifiers of the drill's stack.
async fn inspect_drill(cluster: &Cluster) -> Outcome<BTreeSet<String>> {
    let api = cluster.nodes[0].api();
    let stack = wait::until("the drill starts", READY_TIMEOUT, || async {
        let copies = api.get("/swarmlite/stack-copies").await?;
        ensure(copies[0]["Drill"] == true, copies.to_string()).map(|()| text(&copies[0]["Name"]))
    })
    .await?;
    let (node, container) = running_container(cluster, &format!("{stack}_check")).await?;
    let inspected = cluster.private_engines[node].api().get(&format!("/containers/{container}/json")).await?;
    let process = process_dir(cluster, node, &container).await?;
    // The first line of the routing table is its header.
    let routes = fs::read_to_string(process.join("net/route")).map_err(|error| error.to_string())?;
    let is_isolated = inspected["HostConfig"]["NetworkMode"] == "none" && routes.lines().count() <= 1;
    ensure(is_isolated, format!("the drill's container has a network: {inspected}\n{routes}"))?;
    let mounts = &inspected["Mounts"];
    ensure(items(mounts).all(|mount| mount["Name"] != VOLUME), format!("the drill mounts the live volume: {mounts}"))?;
    let identifiers = inventory::identifiers(cluster, &stack).await?;
    fs::write(process.join("root/tmp/inspected"), "").map_err(|error| error.to_string())?;
    Ok(identifiers)
}

/// Runs a drill that must fail for `reason`, raise an alert, and add nothing to `before`.
async fn expect_failed_drill(cluster: &Cluster, before: &Inventory, reason: &str) -> Outcome<()> {
    let manager = &cluster.nodes[0];
    Cli::swarmlite().fails(manager, &VERIFY, 1, reason).await?;
    wait_for_alert(manager, "drill-failing").await?;
    before.wait_for_no_additions(cluster, None).await
}

async fn wait_for_alert(manager: &Node, kind: &str) -> Outcome<()> {
    wait::until(&format!("the alert {kind} fires"), READY_TIMEOUT, || async {
        let list = manager.api().get("/swarmlite/alerts").await?;
        let is_firing = |alert: &Value| alert["Kind"] == kind && alert["State"] == "firing";
        ensure(items(&list["Alerts"]).any(is_firing), list.to_string())
    })
    .await
}
