//! A project of real databases continues from its standby after power cuts under writes, and after a drain. A node that
//! only seems dead gives it no second writer.

use crate::databases::{Databases, PROJECT, Writer};
use crate::support::{ensure, hosts, items, process_dir, run, running_container};
use rustix::process::Signal;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_tests::checks::wait_running_tasks;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{Cli, Cluster, Outcome, image, node, volumes, wait};

const NAMES: [&str; 6] = ["sqlite", "file", "mapped", "redis", "mariadb", "postgres"];
/// The rows that each database writes between a round and the power cut. They spread the cuts over the next round.
const ROWS_BEFORE_CUT: [u64; 10] = [1, 250, 600, 420, 90, 700, 510, 330, 660, 170];
const TIMEOUT: Duration = Duration::from_secs(180);

const LABELS: [(&str, &str); 1] = [("swarmlite.volume.on-node-loss", "failover")];
/// The rows that take longer to write than a lease lasts.
const ROWS_BEYOND_LEASE: u64 = 1500;

async fn next_round(cluster: &Cluster, via: usize) -> Outcome<Value> {
    volumes::next_round(&cluster.nodes[via].api(), PROJECT, TIMEOUT).await
}

/// Returns the node with the current data. A node that has just returned can still have its suspended container.
async fn data_node(cluster: &Cluster) -> Outcome<usize> {
    volumes::current_node(cluster, &cluster.nodes[0].api(), "shop_sqlite").await
}

async fn start_writers(databases: &Databases, rows: &[u64]) -> Outcome<Vec<Writer>> {
    futures::future::try_join_all(NAMES.iter().zip(rows).map(|(name, rows)| databases.start_writer_after(name, *rows)))
        .await
}

async fn more_rows(writers: &[Writer], count: u64) -> Outcome<Vec<u64>> {
    futures::future::try_join_all(writers.iter().map(|writer| writer.wait_for_rows(count))).await
}

/// Checks that each database is intact, and has at least the `required` rows. Returns their numbers of rows.
async fn check(databases: &Databases, required: &[u64], writers: &[Writer]) -> Outcome<Vec<u64>> {
    let mut all = Vec::new();
    for ((name, required), writer) in NAMES.iter().zip(required).zip(writers) {
        let (acknowledged, rows) = (writer.wait_for_end().await?, databases.count_rows(name).await?);
        log_step(&format!(
            "{name} has {rows} of {acknowledged} rows; its slowest request took {:?}",
            writer.take_slowest()
        ));
        ensure(
            (*required..=acknowledged + 1).contains(&rows),
            format!("{name} has {rows} rows, but needs {required}"),
        )?;
        all.push(rows);
    }
    Ok(all)
}

// Promise: standby-complete, standby-failover, standby-move
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn databases_continue_from_their_standby() -> Outcome<()> {
    let scenario = async |cluster: &mut Cluster| {
        let (databases, mut rows) = (Databases::deploy_with(cluster, &NAMES, &LABELS).await?, vec![0; NAMES.len()]);
        for count in ROWS_BEFORE_CUT {
            let source = data_node(cluster).await?;
            let (via, writers) = ((source + 1) % 3, start_writers(&databases, &rows).await?);
            let required = more_rows(&writers, 10).await?;
            log_step(&next_round(cluster, via).await?.to_string());
            more_rows(&writers, count).await?;

            let cut_at = Instant::now();
            cluster.cut_power(source);
            rows = check(&databases, &required, &writers).await?;
            log_step(&format!("all databases answered {:?} after the power cut", cut_at.elapsed()));
            cluster.boot(source).await?;
            cluster.wait_all_ready().await?;
        }

        log_step("draining the node");
        let (source, writers) = (data_node(cluster).await?, start_writers(&databases, &rows).await?);
        let standby = next_round(cluster, source).await?["StandbyNode"].take();
        run(&cluster.nodes[source], &format!("node update --availability drain {}", cluster.nodes[source].id)).await?;
        let acknowledged = futures::future::try_join_all(writers.iter().map(Writer::wait_for_end)).await?;
        check(&databases, &acknowledged, &writers).await?;
        let now = volumes::node_loss(&cluster.nodes[source].api(), PROJECT).await?;
        ensure(now["Node"] == standby, format!("the project is not on {standby}: {now}"))
    };
    Cluster::start(hosts(3, 0)).await?.run_scenario(scenario).await
}

/// The ways in which a node seems dead while its containers run.
#[derive(Debug, Clone, Copy)]
enum Silence {
    Partition,
    SuspendedDaemon,
    KilledDaemon,
}

/// Silences the database's node until the standby has taken over. The writer's socket reaches the old instance throughout.
/// Returns the rows of the old instance and of the new one.
async fn fail_over(cluster: &mut Cluster, databases: &Databases, rows: u64, silence: Silence) -> Outcome<(u64, u64)> {
    let source = data_node(cluster).await?;
    let (via, writer) = ((source + 1) % 3, databases.start_writer_after("sqlite", rows).await?);
    let required = writer.wait_for_rows(10).await?;
    next_round(cluster, via).await?;
    let began = Instant::now();
    match silence {
        Silence::Partition => cluster.disconnect(source),
        Silence::SuspendedDaemon => cluster.signal(source, Signal::STOP),
        Silence::KilledDaemon => cluster.nodes[source].kill(),
    }?;
    let (api, old) = (cluster.nodes[via].api(), cluster.nodes[source].id.clone());
    let has_begun = || async {
        let operations = api.get("/swarmlite/volume-operations").await?;
        let is_new =
            |own: &&Value| own["Method"] == "standby" && own["Source"]["ID"] == *old && own["Phase"] != "finished";
        items(&operations).find(is_new).map(|_| writer.acknowledged()).ok_or(operations.to_string())
    };
    let last = wait::until("the failover begins", TIMEOUT, has_begun).await?;
    wait_running_tasks(&api, "shop_sqlite", 1, TIMEOUT, |node| node != old).await?;
    let kept = databases.count_rows("sqlite").await?;
    log_step(&format!("{silence:?}: the standby has {kept} of {last} rows, and answers after {:?}", began.elapsed()));
    match silence {
        Silence::Partition => cluster.heal(source),
        Silence::SuspendedDaemon => cluster.signal(source, Signal::CONT),
        Silence::KilledDaemon => cluster.restart(source).await,
    }?;
    let acknowledged = writer.wait_for_end().await?;
    ensure(acknowledged == last, format!("the old instance has continued from row {last} to row {acknowledged}"))?;
    ensure((required..last).contains(&kept), format!("the standby needs {required} rows"))?;
    cluster.wait_all_ready().await.map(|()| (last, kept))
}

/// Starts a stack copy from the old instance's data, and returns its number of rows.
async fn rows_of_lost_writes(cluster: &Cluster) -> Outcome<u64> {
    let file =
        format!("services: {{db: {{image: '{}', volumes: ['sqlite:/data']}}}}\nvolumes: {{sqlite: }}", image::WEB_1);
    let line = ["stack", "deploy", "--wait", "-c", "-", "--data-from", PROJECT, "--lost-writes", "lost"];
    let output = Cli::swarmlite().with_timeout(TIMEOUT).run_with(&cluster.nodes[0], &line, &file).await?;
    ensure(output.code == 0, output.report("expected success"))?;
    let node = volumes::current_node(cluster, &cluster.nodes[0].api(), "lost_sqlite").await?;
    let script = "import glob, sqlite3; print(*sqlite3.connect(*glob.glob('*.db')).execute('SELECT count(*) FROM numbers').fetchone())";
    let mut count = Command::new("python3");
    count.args(["-c", script]).current_dir(volumes::directory(cluster, node, "lost_sqlite").await?);
    let output = count.output().map_err(|error| error.to_string())?;
    String::from_utf8_lossy(&output.stdout).trim().parse().map_err(|_| format!("{output:?}"))
}

/// Restarts a node's daemon on a host whose service manager reports a shutdown.
async fn start_on_stopping_host(cluster: &mut Cluster, node: usize, programs: &std::path::Path) -> Outcome<()> {
    let (program, engine) = (programs.join("systemctl"), &cluster.private_engines[node]);
    let written = std::fs::write(&program, "#!/bin/sh\necho stopping\n");
    written
        .and_then(|()| std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)))
        .map_err(|error| error.to_string())?;
    let mut command = engine.command(&node::binary())?;
    command.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default()));
    cluster.nodes[node].start(command, &["--docker-host".into(), engine.address()])?;
    cluster.nodes[node].wait_responsive().await
}

// Promise: standby-one-writer, standby-no-outage, standby-lost-writes, standby-move
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn silent_node_is_no_second_writer() -> Outcome<()> {
    let scenario = async |cluster: &mut Cluster| {
        let (databases, mut rows, mut written) = (Databases::deploy_with(cluster, &["sqlite"], &LABELS).await?, 0, 0);
        for silence in [Silence::Partition, Silence::SuspendedDaemon, Silence::KilledDaemon] {
            (written, rows) = fail_over(cluster, &databases, rows, silence).await?;
        }
        let rescued = rows_of_lost_writes(cluster).await?;
        ensure((written..=written + 1).contains(&rescued), format!("the copy has {rescued} of {written} rows"))?;

        log_step("without a lease, a failover takes one command");
        let source = data_node(cluster).await?;
        let (via, writer) = ((source + 1) % 3, databases.start_writer_after("sqlite", rows).await?);
        let required = writer.wait_for_rows(10).await?;
        next_round(cluster, via).await?;
        cluster.nodes[source].terminate().await?;
        cluster.cut_power(source);
        let (api, path) = (cluster.nodes[via].api(), format!("/nodes/{}", cluster.nodes[source].id));
        let is_down = || async { ensure(api.get(&path).await?["Status"]["State"] == "down", "it is up") };
        wait::until("the node is down", TIMEOUT, is_down).await?;
        run(&cluster.nodes[via], &format!("stack failover {PROJECT}")).await?;
        let rows = databases.count_rows("sqlite").await?;
        ensure((required..=writer.wait_for_end().await? + 1).contains(&rows), format!("the standby has {rows} rows"))?;
        cluster.boot(source).await?;
        cluster.wait_all_ready().await?;

        log_step("a daemon that stops cleanly leaves the database running");
        let source = data_node(cluster).await?;
        let (via, writer) = ((source + 1) % 3, databases.start_writer_after("sqlite", rows).await?);
        next_round(cluster, via).await?;
        cluster.nodes[source].terminate().await?;
        writer.wait_for_rows(ROWS_BEYOND_LEASE).await?;
        let programs = tempfile::tempdir().map_err(|error| error.to_string())?;
        start_on_stopping_host(cluster, source, programs.path()).await?;

        log_step("a lost quorum suspends the database until it returns");
        next_round(cluster, via).await?;
        let (others, (_, container)) = ([via, (source + 2) % 3], running_container(cluster, "shop_sqlite").await?);
        others.iter().try_for_each(|node| cluster.disconnect(*node))?;
        let status = process_dir(cluster, source, &container).await?.join("status");
        let is_stopped =
            || ensure(std::fs::read_to_string(&status).is_ok_and(|text| text.contains("T (stopped)")), "it runs");
        wait::until_sync("the database is suspended", TIMEOUT, is_stopped).await?;
        others.iter().try_for_each(|node| cluster.heal(*node))?;
        writer.wait_for_rows(10).await?;

        log_step("a host that shuts down hands the database over");
        let standby = next_round(cluster, via).await?["StandbyNode"].take();
        cluster.nodes[source].terminate().await?;
        let (acknowledged, rows) = (writer.wait_for_end().await?, databases.count_rows("sqlite").await?);
        let now = volumes::node_loss(&cluster.nodes[via].api(), PROJECT).await?;
        ensure(rows >= acknowledged && now["Node"] == standby, format!("{rows} of {acknowledged} rows are left: {now}"))
    };
    Cluster::start(hosts(3, 0)).await?.run_scenario(scenario).await
}
