//! The backup method `freeze`: restores of real databases from backups under writes, and failures during a freeze.
//!
//! The volume of a single file needs Docker Engine 26 or later.

use crate::databases::{Databases, PROJECT, Writer};
use crate::support::{ensure, hosts, items, only_container, running_container, text, use_directory_repository};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};
use swarmlite_tests::cluster::{READY_TIMEOUT, log_step};
use swarmlite_tests::postgres::{self, Database};
use swarmlite_tests::volumes::{self, Operation};
use swarmlite_tests::{Cli, Cluster, Outcome, programs};

/// No request may take longer during a backup.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// The watchdog's last resort follows the time limit of 4 s by 2 s. The rest allows for a busy machine.
const THAW_LIMIT: Duration = Duration::from_secs(8);
/// The rows of a table of 1 GiB.
const LARGE_TABLE_ROWS: u64 = 1 << 19;
const SQLITE_VOLUME: &str = "shop_sqlite";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn large_postgres_is_backed_up_without_a_failed_request() -> Outcome<()> {
    on_one_host(async |cluster| {
        postgres::import_image(cluster).await?;
        let mut spec = postgres::spec();
        spec["Labels"] = json!({ "swarmlite.backup.method": "freeze" });
        let database = Database::deploy(cluster, &spec).await?;
        log_step("filling the database");
        let rows = format!("SELECT generate_series(1, {LARGE_TABLE_ROWS}) AS id, repeat('x', 1900) AS padding");
        database.query(&format!("CREATE TABLE large AS {rows}; ALTER TABLE large ADD PRIMARY KEY (id)")).await?;
        let (container, writer) = (only_container(cluster, 0).await?, database.start_writer());
        let (acknowledged, since) = (writer.wait_for_commit().await?, Instant::now());

        log_step("backing up");
        let backup = start(cluster, postgres::VOLUME, "backup").await?;
        // The checkpoints keep the table's files changing, so that the last pass has to read all of them.
        let some = format!("SELECT (random() * {LARGE_TABLE_ROWS})::int FROM generate_series(1, 20)");
        while backup.get().await?["Outcome"] == "" {
            database.query(&format!("UPDATE large SET padding = padding WHERE id = ANY(ARRAY({some}))")).await?;
            database.query("CHECKPOINT").await?;
        }
        backup.expect_outcome("succeeded").await?;
        let (all, slowest) = (writer.wait_for_commit().await?, writer.longest_pause(since));
        drop(writer);
        log_step(&format!("the slowest of {} requests took {slowest:?}", all.len()));
        ensure(all.last() == Some(&(all.len() as u64)), "a request failed")?;
        ensure(slowest < REQUEST_LIMIT, format!("a request took {slowest:?}"))?;
        ensure(only_container(cluster, 0).await? == container, "the task was replaced")?;

        log_step("restoring");
        database.query("DELETE FROM numbers").await?;
        start(cluster, postgres::VOLUME, "restore").await?.expect_outcome("succeeded").await?;
        database.check_contains(&acknowledged).await?;
        // The table and its index must each have every row once.
        for (scan, column) in [("indexscan", "padding"), ("seqscan", "id")] {
            let query = format!("SET enable_{scan} = off; SELECT count({column}) FROM large WHERE id > 0");
            let count = database.query(&query).await?;
            ensure(count == [LARGE_TABLE_ROWS.to_string()], format!("`{query}` returned {count:?}"))?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn databases_are_restored_from_backups_under_writes() -> Outcome<()> {
    on_one_host(async |cluster| {
        let names = ["file", "mapped", "sqlite", "redis", "mariadb"];
        let databases = Databases::deploy(cluster, &names).await?;
        for name in names {
            let service = cluster.nodes[0].api().get(&format!("/services/{PROJECT}_{name}")).await?;
            let mut mounts = items(&service["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"]);
            let volume = mounts.find(|mount| mount["Type"] == "volume").map(|mount| text(&mount["Source"]));
            let volume = volume.ok_or_else(|| format!("{name} has no volume: {service}"))?;
            let writer = databases.start_writer(name).await?;
            // The second backup must not take a changed file from the first.
            back_up_under_writes(cluster, &volume, &writer).await?;
            let acknowledged = back_up_under_writes(cluster, &volume, &writer).await?;
            restore_and_check(cluster, &databases, (name, &volume), writer, acknowledged).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn volume_without_room_for_a_copy_is_backed_up_only_between_writes() -> Outcome<()> {
    on_one_host(async |cluster| {
        let databases = Databases::deploy(cluster, &["sqlite"]).await?;
        let area = work_area(cluster).await?;
        let script = "mkdir -p \"$1\" && mount -t tmpfs -o size=256k small \"$1\"";
        programs::run(cluster.private_engines[0].command(Path::new("sh"))?.args(["-c", script, "sh"]).arg(&area))?;
        let writer = databases.start_writer("sqlite").await?;
        let acknowledged = writer.wait_for_rows(200).await?;
        let failed = start(cluster, SQLITE_VOLUME, "backup").await?.expect_outcome("failed").await?;
        ensure(text(&failed["Error"]).contains("needs room"), format!("the error does not name the cause: {failed}"))?;
        let slowest = writer.take_slowest();
        ensure(slowest < REQUEST_LIMIT, format!("a request took {slowest:?}"))?;
        drop(writer);
        start(cluster, SQLITE_VOLUME, "backup").await?.expect_outcome("succeeded").await?;
        start(cluster, SQLITE_VOLUME, "restore").await?.expect_outcome("succeeded").await?;
        let count = databases.count_rows("sqlite").await?;
        ensure(count >= acknowledged, format!("sqlite has {count} of {acknowledged} rows"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn containers_are_thawed_whatever_fails() -> Outcome<()> {
    on_one_host(async |cluster| {
        let databases = Databases::deploy(cluster, &["sqlite"]).await?;
        let (_, container) = running_container(cluster, &format!("{PROJECT}_sqlite")).await?;
        let writer = databases.start_writer("sqlite").await?;
        let large = volumes::directory(cluster, 0, SQLITE_VOLUME).await?.join("large");
        fs::write(&large, vec![1; 256 << 20]).map_err(|error| error.to_string())?;

        for (daemon, engine) in [("killed", "runs"), ("suspended", "runs"), ("killed", "is suspended")] {
            log_step(&format!("during a freeze, the daemon is {daemon}, and the engine {engine}"));
            let backup = catch_freeze(cluster, &container, &large).await?;
            if engine != "runs" {
                signal_engine(cluster, Signal::STOP)?;
            }
            if daemon == "killed" {
                cluster.nodes[0].kill()?;
            }
            writer.wait_for_rows(10).await?;
            let slowest = writer.take_slowest();
            log_step(&format!("the slowest request took {slowest:?}"));
            ensure(slowest < THAW_LIMIT, format!("a request took {slowest:?}"))?;

            signal_engine(cluster, Signal::CONT)?;
            if daemon == "killed" {
                cluster.restart(0).await?;
            } else {
                cluster.signal(0, Signal::CONT)?;
            }
            backup.expect_outcome("succeeded").await?;
            let state = container_state(cluster, &container).await?;
            ensure(state["Status"] == "running", format!("the container is not running: {state}"))?;
            let left: Vec<_> = fs::read_dir(work_area(cluster).await?).map_err(|error| error.to_string())?.collect();
            ensure(left.is_empty(), format!("temporary files remain: {left:?}"))?;
        }

        log_step("backing up while a user has paused the container");
        let engine = cluster.private_engines[0].api();
        engine.raw("POST", &format!("/containers/{container}/pause"), Vec::new()).await?;
        start(cluster, SQLITE_VOLUME, "backup").await?.expect_outcome("succeeded").await?;
        ensure(container_state(cluster, &container).await?["Paused"] == true, "the backup has thawed the container")?;
        engine.raw("POST", &format!("/containers/{container}/unpause"), Vec::new()).await?;
        writer.wait_for_rows(10).await.map(drop)
    })
    .await
}

/// Runs a scenario on a single node that has a backup repository.
async fn on_one_host(scenario: impl AsyncFnOnce(&mut Cluster) -> Outcome<()>) -> Outcome<()> {
    let repository = tempfile::tempdir().map_err(|error| error.to_string())?;
    let cluster = Cluster::start(hosts(1, 0)).await?;
    cluster
        .run_scenario(async |cluster| {
            use_directory_repository(&cluster.nodes[0], repository.path()).await?;
            scenario(cluster).await
        })
        .await
}

/// Waits until the volume is idle, and starts a `backup` or a `restore`.
async fn start(cluster: &Cluster, volume: &str, action: &str) -> Outcome<Operation> {
    let api = cluster.nodes[0].api();
    volumes::current_node(cluster, &api, volume).await?;
    let started = api.post(&format!("/swarmlite/volumes/{volume}/{action}"), &json!({})).await?;
    ensure(action != "backup" || started["Method"] == "freeze", format!("expected the method freeze: {started}"))?;
    Ok(Operation::with_id(&api, &text(&started["ID"])))
}

/// Takes a backup during which no request fails or is slow. Returns the last row that was acknowledged before it.
async fn back_up_under_writes(cluster: &Cluster, volume: &str, writer: &Writer) -> Outcome<u64> {
    let acknowledged = writer.wait_for_rows(100).await?;
    start(cluster, volume, "backup").await?.expect_outcome("succeeded").await?;
    writer.wait_for_rows(2).await?;
    let slowest = writer.take_slowest();
    log_step(&format!("the slowest request to {volume} took {slowest:?}"));
    ensure(slowest < REQUEST_LIMIT, format!("a request took {slowest:?}")).map(|()| acknowledged)
}

/// Restores the latest backup of a database's volume. It must have the row `acknowledged`, but not the writer's last.
async fn restore_and_check(
    cluster: &Cluster,
    databases: &Databases,
    (name, volume): (&str, &str),
    writer: Writer,
    acknowledged: u64,
) -> Outcome<()> {
    let last = writer.wait_for_rows(2).await?;
    drop(writer);
    start(cluster, volume, "restore").await?.expect_outcome("succeeded").await?;
    let count = match databases.count_rows(name).await {
        Ok(count) => count,
        Err(error) => {
            let args = ["service", "logs", "--tail", "60", &format!("{PROJECT}_{name}")];
            return Err(format!("{error}\n{:?}", Cli::swarmlite().run(&cluster.nodes[0], &args).await?));
        }
    };
    log_step(&format!("{name} has {count} rows after the restore"));
    ensure((acknowledged..last).contains(&count), format!("{name} has {count} rows, not {acknowledged}..{last}"))
}

/// Starts a backup, and suspends the daemon while the container is frozen. The last pass is long enough for that,
/// because this keeps changing the times of the file `large`.
async fn catch_freeze(cluster: &Cluster, container: &str, large: &Path) -> Outcome<Operation> {
    let deadline = Instant::now() + 5 * READY_TIMEOUT;
    let root = format!("/proc/{}/root/sys/fs/cgroup/", cluster.private_engines[0].dockerd_pid()?);
    let names = ["(", "-name", "freezer.state", "-o", "-name", "cgroup.freeze", ")"];
    let found = programs::output(
        std::process::Command::new("find").args([&root, "-path", &format!("*{container}*")]).args(names),
    )?;
    let freezers = String::from_utf8_lossy(&found);
    let is_frozen = || {
        freezers
            .lines()
            .filter_map(|file| fs::read_to_string(file).ok())
            .any(|state| ["FROZEN", "1"].contains(&state.trim()))
    };
    let mut backup = start(cluster, SQLITE_VOLUME, "backup").await?;
    while Instant::now() < deadline {
        let touched = fs::File::open(large).and_then(|file| file.set_modified(SystemTime::now()));
        touched.map_err(|error| error.to_string())?;
        if is_frozen() {
            cluster.signal(0, Signal::STOP)?;
            if is_frozen() {
                let state = container_state(cluster, container).await?;
                return ensure(state["Paused"] == false, "the engine knows of the freeze").map(|()| backup);
            }
            cluster.signal(0, Signal::CONT)?;
        } else if backup.get().await?["Outcome"] != "" {
            backup = start(cluster, SQLITE_VOLUME, "backup").await?;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err("the container was never seen frozen".into())
}

async fn container_state(cluster: &Cluster, container: &str) -> Outcome<Value> {
    Ok(cluster.private_engines[0].api().get(&format!("/containers/{container}/json")).await?["State"].take())
}

/// Returns the directory of the temporary files of frozen backups.
async fn work_area(cluster: &Cluster) -> Outcome<PathBuf> {
    let info = cluster.private_engines[0].api().get("/info").await?;
    Ok(Path::new(&text(&info["DockerRootDir"])).join("swarmlite-backups"))
}

fn signal_engine(cluster: &Cluster, signal: Signal) -> Outcome<()> {
    let pid = i32::try_from(cluster.private_engines[0].dockerd_pid()?).ok().and_then(Pid::from_raw);
    kill_process(pid.ok_or("the engine has no process")?, signal).map_err(|error| error.to_string())
}
