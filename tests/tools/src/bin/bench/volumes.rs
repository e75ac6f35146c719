//! Benchmarks volume moves between two workers: the throughput compared with rsync (row 18), the downtime of a database
//! (row 19), and the daemons' extra memory during those moves (row 20). The numbers refer to the results table.
//!
//! A move copies the volume in one or more passes while the task runs. It then stops the task and makes a final pass.

use crate::plan::BenchPlan;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_tests::checks::wait_running_tasks;
use swarmlite_tests::cluster::{READY_TIMEOUT, service_spec};
use swarmlite_tests::node::memory;
use swarmlite_tests::postgres::{self, Database};
use swarmlite_tests::programs::{self, BackgroundProcess};
use swarmlite_tests::volumes::{self, Operation};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Outcome, image, wait};

const THROUGHPUT_ROW: u8 = 18;
const DOWNTIME_ROW: u8 = 19;
const MEMORY_ROW: u8 = 20;
const ROWS: &[u8] = &[THROUGHPUT_ROW, DOWNTIME_ROW, MEMORY_ROW];

/// The indexes of the nodes that the volumes move between. The node with index 0 is the manager.
const WORKERS: [usize; 2] = [1, 2];
/// The number of 8 KiB pages in the PostgreSQL table, 2 GB in total. Each page holds one record.
const DATABASE_PAGES: u64 = 250_000;
/// The bandwidth limit during a move of the database. It slows down the first copy pass, so that the benchmark has time
/// to change pages while that pass runs.
const DATABASE_MEGABITS_PER_SECOND: u32 = 1000;

/// The content of a volume for the throughput benchmark.
pub(crate) struct FileSet {
    /// The name of the volume and its service, and the prefix of the benchmark IDs.
    pub(crate) name: &'static str,
    pub(crate) files: u32,
    pub(crate) file_bytes: u64,
}

pub(crate) const LARGE_FILES: FileSet = FileSet { name: "copy-large", files: 4, file_bytes: 500_000_000 };
const FILE_SETS: [FileSet; 2] = [LARGE_FILES, FileSet { name: "copy-small", files: 100_000, file_bytes: 1024 }];

/// Measures the selected rows on one cluster. The memory row needs a workload, so selecting it alone also runs the
/// throughput benchmark.
pub(crate) async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    let rows = plan.selected(ROWS);
    if rows.is_empty() {
        return;
    }
    settle().await;
    eprintln!("{}: rows {rows:?} …", Product::Lite);
    let options = ClusterOptions { managers: 1, workers: 2, private_engines: true, ..ClusterOptions::default() };
    let measured = match Cluster::start(options).await {
        Ok(cluster) => cluster.run_scenario(async |cluster| measure_rows(cluster, &rows, plan, table).await).await,
        Err(reason) => Err(reason),
    };
    if let Err(reason) = measured {
        rows.iter().for_each(|row| table.mark_missing(Product::Lite, *row, &reason));
    }
}

async fn measure_rows(cluster: &Cluster, rows: &[u8], plan: &BenchPlan, table: &mut ResultTable) -> Outcome<()> {
    // Measure the baseline before any move, because the allocator may retain memory after a move.
    let mut baselines = Vec::new();
    for node in &cluster.nodes {
        let pid = node.pid().ok_or("a daemon is not running")?;
        // Reset the peak resident memory to the present value.
        fs::write(format!("/proc/{pid}/clear_refs"), "5").map_err(|error| error.to_string())?;
        baselines.push((node.name(), pid, memory(pid, "VmRSS:")?));
    }
    let rounds = plan.lite_rounds().creates;
    if rows.contains(&THROUGHPUT_ROW) || rows == [MEMORY_ROW] {
        let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
        let _servers = start_ssh_servers(cluster, scratch.path()).await?;
        for set in &FILE_SETS {
            measure_throughput(cluster, set, scratch.path(), rounds, table).await?;
        }
    }
    if rows.contains(&DOWNTIME_ROW) {
        measure_downtime(cluster, rounds, table).await?;
    }
    if rows.contains(&MEMORY_ROW) {
        let (mut highest, mut details) = (0.0_f64, Vec::new());
        for (name, pid, baseline) in baselines {
            let megabytes = memory(pid, "VmHWM:")?.saturating_sub(baseline) as f64 / 1e6;
            highest = highest.max(megabytes);
            details.push(format!("{name} {megabytes:.1} MB"));
        }
        table.put(Product::Lite, "move-memory", Measurement::with_detail(highest, details.join(", ")));
    }
    Ok(())
}

/// Copies the same files alternately with rsync and with a move. Both measurements include flushing the data to disk.
/// The move's measurement also includes stopping the task and the final copy pass.
async fn measure_throughput(
    cluster: &Cluster,
    set: &FileSet,
    scratch: &Path,
    rounds: usize,
    table: &mut ResultTable,
) -> Outcome<()> {
    let (api, name) = (cluster.nodes[0].api(), set.name);
    let mut spec = on_workers(service_spec(name, image::WEB_1, 1));
    spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = json!([{ "Type": "volume", "Source": name, "Target": "/data" }]);
    api.post("/services/create", &spec).await?;
    wait_running_tasks(&api, name, 1, READY_TIMEOUT, |_| true).await?;
    let (first, _) = source_and_target(cluster, name).await?;
    set.create(&volumes::directory(cluster, first, name).await?).map_err(|error| format!("{name}: {error}"))?;

    let (mut rsync_times, mut move_times) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (source, target) = source_and_target(cluster, name).await?;
        let (from, copy) = (volumes::directory(cluster, source, name).await?, scratch.join("copy"));
        let mut rsync = cluster.network().command(source, Path::new("rsync"));
        let ssh = "ssh -F none -i client -o BatchMode=yes -o UserKnownHostsFile=known_hosts";
        rsync.current_dir(scratch).args(["-a", "-e", ssh]).arg(from.join(""));
        rsync.arg(format!("root@{}:{}", cluster.nodes[target].address, copy.display()));
        rsync_times.push(time_with_flush(scratch, async || programs::run(&mut rsync)).await?);
        fs::remove_dir_all(&copy).map_err(|error| format!("{}: {error}", copy.display()))?;

        let move_volume = async || {
            let operation = Operation::start_move(&api, name, &cluster.nodes[target].id).await?;
            operation.expect_outcome("succeeded").await.map(drop)
        };
        move_times.push(time_with_flush(scratch, move_volume).await?);
        remove_stale_copies(cluster, name).await?;
    }
    let (ours, theirs) = (Measurement::median(&move_times), Measurement::median(&rsync_times));
    let ratio = Measurement::new(theirs.value / ours.value);
    table.put(Product::Lite, name, ours);
    table.put(Product::Lite, &format!("{name}-rsync"), theirs);
    table.put(Product::Lite, &format!("{name}-ratio"), ratio);
    Ok(())
}

/// Measures the longest pause between a client's commits, alternately during a restart and during a move.
async fn measure_downtime(cluster: &Cluster, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
    let manager = &cluster.nodes[0];
    postgres::import_image(cluster).await?;
    let database = Database::deploy(cluster, &on_workers(postgres::spec())).await?;
    // Create and fill the table in one transaction, so that PostgreSQL can skip the write-ahead log. The fill factor
    // gives each row its own page, with room for an update.
    let load = format!(
        "CREATE TABLE pages (id int PRIMARY KEY, data text) WITH (fillfactor = 50, autovacuum_enabled = off); \
         ALTER TABLE pages ALTER data SET STORAGE PLAIN; \
         INSERT INTO pages SELECT id, repeat(md5(id::text), 120) FROM generate_series(1, {DATABASE_PAGES}) id"
    );
    database.query(&load).await?;
    // Freeze the rows now. Otherwise, PostgreSQL would modify each page when it first reads the page.
    database.query("VACUUM FREEZE pages").await?;
    database.query("CHECKPOINT").await?;
    let writer = database.start_writer();

    let (mut restarts, mut moves) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        programs::run(&mut Command::new("sync"))?;
        writer.wait_for_commit().await?;
        let (api, service, started) = (manager.api(), postgres::SERVICE, Instant::now());
        let before = wait_running_tasks(&api, service, 1, READY_TIMEOUT, |_| true).await?;
        Cli::swarmlite().ok(manager, &["service", "update", "--detach", "--force", service]).await?;
        wait::until("the task is replaced", READY_TIMEOUT, || async {
            let now = wait_running_tasks(&api, service, 1, READY_TIMEOUT, |_| true).await?;
            if now.keys().eq(before.keys()) { Err("the old task still runs".into()) } else { Ok(()) }
        })
        .await?;
        writer.wait_for_commit().await?;
        restarts.push(writer.longest_pause(started));

        let started = Instant::now();
        move_changing_database(cluster, &database, round).await?;
        let acknowledged = writer.wait_for_commit().await?;
        moves.push(writer.longest_pause(started));
        database.check_contains(&acknowledged).await?;
        remove_stale_copies(cluster, postgres::VOLUME).await?;
    }
    let (moved, restarted) = (Measurement::median(&moves), Measurement::median(&restarts));
    let extra = Measurement::new((moved.value - restarted.value).max(0.0));
    table.put(Product::Lite, "move-downtime", moved);
    table.put(Product::Lite, "restart-downtime", restarted);
    table.put(Product::Lite, "move-downtime-extra", extra);
    Ok(())
}

/// Moves the database. Once the first pass has copied about two thirds of the data, modifies every hundredth page.
async fn move_changing_database(cluster: &Cluster, database: &Database, round: usize) -> Outcome<()> {
    let (source, target) = source_and_target(cluster, postgres::VOLUME).await?;
    cluster.network().limit_bandwidth(source, DATABASE_MEGABITS_PER_SECOND)?;
    let operation = Operation::start_move(&cluster.nodes[0].api(), postgres::VOLUME, &cluster.nodes[target].id).await?;
    // Two thirds of the data is about 5400 bytes per 8 KiB page.
    let is_far_enough = |state: &Value| state["DoneBytes"].as_u64().is_some_and(|done| done > DATABASE_PAGES * 5400);
    operation.until("the first pass has copied two thirds", is_far_enough).await?;
    let ids = format!("ARRAY(SELECT generate_series({}, {DATABASE_PAGES}, 100))", round + 1);
    database.query(&format!("UPDATE pages SET data = repeat(md5(random()::text), 120) WHERE id = ANY({ids})")).await?;
    let state = operation.get().await?;
    if state["LivePasses"] != 0 {
        return Err(format!("the first pass ended before the pages were changed: {state}"));
    }
    operation.expect_outcome("succeeded").await?;
    cluster.network().remove_bandwidth_limit(source)
}

/// Starts an SSH server on each worker's host, and writes the files `client` and `known_hosts` to `dir`.
async fn start_ssh_servers(cluster: &Cluster, dir: &Path) -> Outcome<Vec<BackgroundProcess>> {
    for key in ["host", "client"] {
        programs::run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", key]).current_dir(dir))?;
    }
    let host_key = fs::read_to_string(dir.join("host.pub")).map_err(|error| error.to_string())?;
    fs::write(dir.join("known_hosts"), format!("* {host_key}")).map_err(|error| error.to_string())?;
    let script = "mkdir -p /run/sshd && exec /usr/sbin/sshd -D -e -f /dev/null -h \"$1/host\" \
                  -o AuthorizedKeysFile=\"$1/client.pub\" -o StrictModes=no -o PasswordAuthentication=no";
    let mut servers = Vec::new();
    for worker in WORKERS {
        let mut shell = cluster.private_engines[worker].command(Path::new("sh"))?;
        let server =
            BackgroundProcess::start(&format!("sshd{worker}"), dir, shell.args(["-c", script, "sh"]).arg(dir))?;
        wait::until_sync("the SSH server listens", READY_TIMEOUT, || {
            let log = server.log_tail();
            if log.contains("Server listening") { Ok(()) } else { Err(log) }
        })
        .await?;
        servers.push(server);
    }
    Ok(servers)
}

/// Runs `copy`, then flushes the file system that contains `dir`. Returns the total time of both steps.
async fn time_with_flush(dir: &Path, copy: impl AsyncFnOnce() -> Outcome<()>) -> Outcome<Duration> {
    let flush = || programs::run(Command::new("sync").arg("--file-system").arg(dir));
    flush()?;
    let started = Instant::now();
    copy().await?;
    flush().map(|()| started.elapsed())
}

/// Returns the indexes of both workers, starting with the worker that stores the volume.
async fn source_and_target(cluster: &Cluster, volume: &str) -> Outcome<(usize, usize)> {
    let source = volumes::current_node(cluster, &cluster.nodes[0].api(), volume).await?;
    Ok((source, if source == WORKERS[0] { WORKERS[1] } else { WORKERS[0] }))
}

/// Waits for the end of a move, and deletes the copy that it left behind.
async fn remove_stale_copies(cluster: &Cluster, volume: &str) -> Outcome<()> {
    source_and_target(cluster, volume).await?;
    Cli::swarmlite().ok(&cluster.nodes[0], &["volume", "rm", "--stale", volume]).await.map(drop)
}

fn on_workers(mut spec: Value) -> Value {
    spec["TaskTemplate"]["Placement"] = json!({ "Constraints": ["node.role==worker"] });
    spec
}

impl FileSet {
    /// Writes the files with random content, 1,000 per directory.
    pub(crate) fn create(&self, root: &Path) -> io::Result<()> {
        let random = File::open("/dev/urandom")?;
        for index in 0..self.files {
            let dir = root.join((index / 1000).to_string());
            fs::create_dir_all(&dir)?;
            io::copy(&mut (&random).take(self.file_bytes), &mut File::create(dir.join(index.to_string()))?)?;
        }
        Ok(())
    }
}
