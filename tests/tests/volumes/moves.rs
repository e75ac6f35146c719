//! Moves a database's volume between nodes while a client keeps committing rows. The test covers `volume move`,
//! draining a node, and power cuts during a move.
//!
//! A move copies the data from the source node to the target node in passes. The first pass runs while the database is
//! up. The final pass copies the remaining changes after the database has stopped.

use crate::support::{ensure, hosts, only_container, stale_copy, swarmlite};
use rustix::fs::XattrFlags;
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::Path;
use std::time::{Duration, SystemTime};
use swarmlite_tests::cluster::{READY_TIMEOUT, log_step};
use swarmlite_tests::postgres::{self, Database, RowWriter, VOLUME};
use swarmlite_tests::volumes::{self, Operation};
use swarmlite_tests::{Cluster, Outcome, wait};

/// The source node's bandwidth limit during the moves that a power cut interrupts. At this rate, each pass takes at
/// least 5 seconds.
const MEGABITS_PER_SECOND: u32 = 40;
/// If this file exists in the volume, the database's container writes 24 MiB of new data to the file on shutdown, so
/// that the final pass has something to copy.
const REWRITTEN_ON_STOP: &str = "rewritten-on-stop";
const ATTRIBUTE: &str = "user.swarmlite-test";
const SPARSE_BYTES: u64 = 32 << 20;

/// The database under test.
struct Workload {
    database: Database,
    writer: RowWriter,
    /// The result of [`describe_special_files`] before the first move.
    special_files: Vec<String>,
}

/// The indexes of three different nodes.
#[derive(Clone, Copy)]
struct Roles {
    leader: usize,
    source: usize,
    target: usize,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn moves_lose_no_acknowledged_row() -> Outcome<()> {
    let cluster = Cluster::start(hosts(3, 0)).await?;
    cluster
        .run_scenario(async |cluster| {
            let workload = Workload::start(cluster).await?;
            move_on_request(cluster, &workload).await?;
            drain(cluster, &workload).await?;
            kill_source(cluster, &workload).await?;
            kill_target(cluster, &workload).await?;
            kill_leader(cluster, &workload).await
        })
        .await
}

async fn move_on_request(cluster: &Cluster, workload: &Workload) -> Outcome<()> {
    log_step("moving the volume");
    let source = current_node(cluster).await?;
    let target = (source + 1) % 3;
    swarmlite(&cluster.nodes[0], &["volume", "move", VOLUME, &cluster.nodes[target].name()]).await?;
    workload.verify(cluster, target).await?;
    stale_copy(cluster, &cluster.nodes[0].api(), source).await.map(drop)
}

async fn drain(cluster: &Cluster, workload: &Workload) -> Outcome<()> {
    log_step("draining the volume's node");
    let (source, manager) = (current_node(cluster).await?, &cluster.nodes[0]);
    let name = cluster.nodes[source].name();
    swarmlite(manager, &["node", "update", "--availability", "drain", &name]).await?;
    let target = wait::until("the volume leaves the drained node", READY_TIMEOUT, || async {
        let node = current_node(cluster).await?;
        ensure(node != source, "it is still there").map(|()| node)
    })
    .await?;
    swarmlite(manager, &["node", "update", "--availability", "active", &name]).await?;
    workload.verify(cluster, target).await?;
    stale_copy(cluster, &manager.api(), source).await.map(drop)
}

async fn kill_source(cluster: &mut Cluster, workload: &Workload) -> Outcome<()> {
    log_step("cutting the source's power during the first pass");
    let roles = separate_roles(cluster).await?;
    let operation = start_slow_move(cluster, roles, roles.leader, "copying").await?;
    cluster.cut_power(roles.source);
    operation.expect_outcome("failed").await?;
    recover(cluster, roles, roles.source).await?;
    workload.verify(cluster, roles.source).await
}

async fn kill_target(cluster: &mut Cluster, workload: &Workload) -> Outcome<()> {
    log_step("cutting the target's power during the final pass");
    let roles = separate_roles(cluster).await?;
    let operation = start_slow_move(cluster, roles, roles.leader, "finalizing").await?;
    cluster.cut_power(roles.target);
    operation.expect_outcome("failed").await?;
    // The database must resume on the source without waiting for the target.
    workload.writer.wait_for_commit().await?;
    recover(cluster, roles, roles.target).await?;
    workload.verify(cluster, roles.source).await
}

async fn kill_leader(cluster: &mut Cluster, workload: &Workload) -> Outcome<()> {
    log_step("cutting the leader's power during the final pass");
    let roles = separate_roles(cluster).await?;
    let operation = start_slow_move(cluster, roles, roles.target, "finalizing").await?;
    cluster.cut_power(roles.leader);
    operation.expect_outcome("succeeded").await?;
    workload.writer.wait_for_commit().await?;
    recover(cluster, roles, roles.leader).await?;
    workload.verify(cluster, roles.target).await?;
    stale_copy(cluster, &cluster.nodes[0].api(), roles.source).await.map(drop)
}

async fn current_node(cluster: &Cluster) -> Outcome<usize> {
    volumes::current_node(cluster, &cluster.nodes[0].api(), VOLUME).await
}

/// Returns three different nodes as the leader, source and target, so that a fault affects only one of these roles. If
/// the volume is on the leader, moves it to another node first.
async fn separate_roles(cluster: &Cluster) -> Outcome<Roles> {
    let (leader, mut source) = (cluster.leader().await?, current_node(cluster).await?);
    if source == leader {
        swarmlite(&cluster.nodes[0], &["volume", "move", VOLUME, &cluster.nodes[(leader + 1) % 3].name()]).await?;
        source = current_node(cluster).await?;
    }
    // The node indexes 0, 1 and 2 add up to 3, so the subtraction yields the remaining node.
    Ok(Roles { leader, source, target: 3 - leader - source })
}

/// Limits the source's bandwidth and sends a move request to the manager `via`. Returns once the move is transferring
/// data in `phase`.
async fn start_slow_move(cluster: &Cluster, roles: Roles, via: usize, phase: &str) -> Outcome<Operation> {
    let dir = volumes::directory(cluster, roles.source, VOLUME).await?;
    // Wait until the database is up. A container that is still starting does not handle the stop signal, so it would
    // not write to `REWRITTEN_ON_STOP`.
    Database::of_service(cluster).query("SELECT 1").await?;
    File::create(dir.join(REWRITTEN_ON_STOP)).map_err(|error| format!("{}: {error}", dir.display()))?;
    cluster.network().limit_bandwidth(roles.source, MEGABITS_PER_SECOND)?;
    let operation = Operation::start_move(&cluster.nodes[via].api(), VOLUME, &cluster.nodes[roles.target].id).await?;
    let is_in_phase = |state: &Value| state["Phase"] == phase;
    operation.until(&format!("the move is {phase}"), is_in_phase).await?;
    let before = cluster.network().sent_bytes(roles.source)?;
    wait::until_sync("the source sends data", READY_TIMEOUT, || {
        let sent = cluster.network().sent_bytes(roles.source)? - before;
        ensure(sent > 2 << 20, format!("it sent {sent} bytes"))
    })
    .await?;
    let state = operation.get().await?;
    ensure(is_in_phase(&state), format!("the move left the phase {phase} before the fault: {state}"))?;
    ensure(cluster.leader().await? == roles.leader, "the leader changed before the fault")?;
    Ok(operation)
}

/// Restores the source's bandwidth and the power of the host `lost`.
async fn recover(cluster: &mut Cluster, roles: Roles, lost: usize) -> Outcome<()> {
    cluster.network().remove_bandwidth_limit(roles.source)?;
    cluster.power_up(lost).await?;
    cluster.wait_all_ready().await
}

impl Workload {
    async fn start(cluster: &Cluster) -> Outcome<Self> {
        postgres::import_image(cluster).await?;
        let database = Database::deploy(cluster, &postgres::spec()).await?;
        let writer = database.start_writer();
        writer.wait_for_commit().await?;
        let dir = volumes::directory(cluster, current_node(cluster).await?, VOLUME).await?;
        let special_files = create_special_files(&dir).and_then(|()| describe_special_files(&dir));
        Ok(Self { database, writer, special_files: special_files.map_err(|error| error.to_string())? })
    }

    /// Checks that the database runs only on `node`, which has the only current copy, and that nothing was lost.
    async fn verify(&self, cluster: &Cluster, node: usize) -> Outcome<()> {
        let current = current_node(cluster).await?;
        ensure(current == node, format!("the current copy is on {}", cluster.nodes[current].name()))?;
        let acknowledged = self.writer.wait_for_commit().await?;
        self.database.check_contains(&acknowledged).await?;
        only_container(cluster, node).await?;
        let dir = volumes::directory(cluster, node, VOLUME).await?;
        let (before, now) = (&self.special_files, describe_special_files(&dir).map_err(|error| error.to_string())?);
        ensure(*before == now, format!("files changed from {before:#?} to {now:#?}"))?;
        log_step(&format!("{} has all {} acknowledged rows", cluster.nodes[node].name(), acknowledged.len()));
        Ok(())
    }
}

/// Creates files with the properties that a move must preserve.
fn create_special_files(dir: &Path) -> io::Result<()> {
    let path = dir.join("file");
    fs::write(&path, "content")?;
    lchown(&path, Some(1234), Some(5678))?;
    fs::set_permissions(&path, Permissions::from_mode(0o4750))?;
    rustix::fs::setxattr(&path, ATTRIBUTE, b"value", XattrFlags::empty())?;
    File::open(&path)?.set_modified(SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 123))?;
    fs::hard_link(&path, dir.join("hard-link"))?;
    symlink("/outside/the/volume", dir.join("symlink"))?;
    lchown(dir.join("symlink"), Some(4321), Some(8765))?;
    File::create(dir.join("sparse"))?.write_all_at(b"end", SPARSE_BYTES)
}

/// Returns the properties of the files from [`create_special_files`] as lines of text.
fn describe_special_files(dir: &Path) -> io::Result<Vec<String>> {
    let mut lines = Vec::new();
    for name in ["file", "hard-link", "symlink", "sparse"] {
        let stat = fs::symlink_metadata(dir.join(name))?;
        let (owner, modified) = ((stat.uid(), stat.gid()), stat.modified()?);
        let (mode, links, size) = (stat.mode(), stat.nlink(), stat.size());
        lines.push(format!("{name}: owner {owner:?}, mode {mode:o}, {links} links, {size} bytes, {modified:?}"));
    }
    let mut value = [0; 16];
    let length = rustix::fs::getxattr(dir.join("file"), ATTRIBUTE, &mut value[..])?;
    lines.push(format!("attribute: {}", String::from_utf8_lossy(&value[..length])));
    lines.push(format!("content: {}", fs::read_to_string(dir.join("hard-link"))?));
    lines.push(format!("symlink target: {}", fs::read_link(dir.join("symlink"))?.display()));
    lines.push(format!("has holes: {}", fs::metadata(dir.join("sparse"))?.blocks() * 512 < SPARSE_BYTES / 8));
    Ok(lines)
}
