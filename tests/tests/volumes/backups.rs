//! Backs up a database's volume to a restic repository on a real S3 server. The tests restore the volume in four ways:
//! with restic alone, by backup timestamp, after the loss of its node, and after the loss of the whole swarm.

use crate::support::{ensure, hosts, only_container, stale_copy, swarmlite};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Instant, SystemTime};
use swarmlite_tests::cluster::{READY_TIMEOUT, log_step, update_service};
use swarmlite_tests::postgres::{self, Database, RowWriter, SERVICE, VOLUME};
use swarmlite_tests::s3::{self, S3Server};
use swarmlite_tests::volumes::{self, Operation};
use swarmlite_tests::{Cli, Cluster, Node, Outcome, programs, wait};

const SECRET: &str = "backup-credentials";

/// A database that commits rows, and the server for its backups.
struct Workload {
    database: Database,
    writer: RowWriter,
    s3: S3Server,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn database_is_backed_up_and_restored() -> Outcome<()> {
    let cluster = Cluster::start(hosts(1, 2)).await?;
    cluster
        .run_scenario(async |cluster| {
            let mut spec = postgres::spec();
            spec["Labels"] = json!({ "swarmlite.backup.keep": "all" });
            spec["TaskTemplate"]["Placement"] = json!({ "Constraints": ["node.role==worker"] });
            let workload = Workload::start(cluster, &spec, "").await?;

            log_step("backing up with the method stop");
            let first_rows = workload.back_up(cluster, "stop").await?;
            restore_with_restic(cluster, &workload.s3, &first_rows).await?;
            workload.database.query("CREATE TABLE after_first_backup ()").await?;
            back_up_without_stopping(cluster, &workload).await?;
            use_broken_repositories(cluster, &workload).await?;
            lose_node(cluster, &workload).await?;
            restore_first_backup(cluster, &workload.database, &first_rows).await
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and restic"]
async fn swarm_is_rebuilt_from_the_repository() -> Outcome<()> {
    // The original swarm consists of only the first host. The other two hosts are unused until that swarm is lost.
    let cluster = Cluster::start_daemons(hosts(1, 2)).await?;
    cluster
        .run_scenario(async |cluster| {
            cluster.nodes[0].init().await?;
            let key = swarmlite(&cluster.nodes[0], &["backup", "generate-key"]).await?;
            let workload = Workload::start(cluster, &postgres::spec(), &format!("SWARM_BACKUP_KEY={key}")).await?;
            let rows = workload.back_up(cluster, "stop").await?;
            swarmlite(&cluster.nodes[0], &["backup", "upload"]).await?;
            cluster.cut_power(0);

            log_step("restoring the swarm's state on an empty host");
            restore_state(cluster, 1, &workload.s3, key.trim()).await?;
            let token = swarmlite(&cluster.nodes[1], &["swarm", "join-token", "--quiet", "worker"]).await?;
            let address = cluster.nodes[1].control_addr();
            cluster.nodes[2].join(&address, token.trim()).await?;
            let (lost, manager, worker) = (&cluster.nodes[0], &cluster.nodes[1], &cluster.nodes[2]);
            swarmlite(manager, &["node", "rm", "--force", &lost.id]).await?;
            wait::until("the new worker is ready", READY_TIMEOUT, || async {
                let status = &manager.api().get(&format!("/nodes/{}", worker.id)).await?["Status"];
                ensure(status["State"] == "ready", status.to_string())
            })
            .await?;

            log_step("restoring the volume with the restored settings and secret");
            swarmlite(manager, &["volume", "restore", "--node", &worker.name(), VOLUME]).await?;
            let node = volumes::current_node(cluster, &manager.api(), VOLUME).await?;
            ensure(node == worker.index, "the volume was restored on another node")?;
            workload.database.check_contains(&rows).await?;
            workload.writer.wait_for_commit().await.map(drop)
        })
        .await
}

/// Prepares a node's data directory from the repository, and starts its daemon as the manager of the restored swarm.
async fn restore_state(cluster: &mut Cluster, index: usize, s3: &S3Server, key: &str) -> Outcome<()> {
    let file = s3.scratch_dir().join("swarm.bak");
    let state = programs::output(s3.restic(cluster).args(["dump", "--tag", "swarm-state", "latest", "swarm.bak"]))?;
    std::fs::write(&file, state).map_err(|error| error.to_string())?;
    cluster.nodes[index].terminate().await?;
    let node = &cluster.nodes[index];
    std::fs::remove_dir_all(node.data_dir()).map_err(|error| error.to_string())?;
    let mut restore = cluster.private_engines[index].command(&swarmlite_tests::node::binary())?;
    restore.args(["restore", "--listen-addr", &node.control_addr(), "--advertise-addr", &node.address]);
    programs::run(restore.arg("--data-dir").arg(node.data_dir()).arg(file).env("SWARMLITE_BACKUP_KEY", key))?;
    cluster.restart(index).await?;
    cluster.nodes[index].wait_active().await?;
    cluster.leader_among(&[index]).await.map(drop)
}

/// Restores the latest backup without Swarmlite, and checks its rows with a standalone container.
async fn restore_with_restic(cluster: &Cluster, s3: &S3Server, rows: &BTreeSet<u64>) -> Outcome<()> {
    log_step("restoring with the unmodified restic");
    let (dir, tag) = (s3.scratch_dir().join("restored"), format!("volume={VOLUME}"));
    programs::run(s3.restic(cluster).args(["restore", "latest", "--tag", &tag, "--target"]).arg(&dir))?;
    // restic makes the target directory accessible only to its owner, but the database runs as a different user.
    programs::run(Command::new("chmod").arg("755").arg(&dir))?;
    let (engine, mount) = (cluster.private_engines[0].address(), format!("{}:/data", dir.display()));
    let docker = async |args: &[&str]| {
        let output = Cli::docker().run_at(&engine, args, "").await?;
        ensure(output.code == 0, output.report("expected success"))
    };
    docker(&["run", "-d", "--name", "restored", "-p", "5433:5432", "-v", &mount, postgres::IMAGE]).await?;
    Database::at(cluster, vec![cluster.nodes[0].socket_addr(5433)]).check_contains(rows).await?;
    docker(&["rm", "--force", "restored"]).await
}

async fn back_up_without_stopping(cluster: &Cluster, workload: &Workload) -> Outcome<()> {
    log_step("backing up with the methods command and live");
    let (manager, node) = (&cluster.nodes[0], current_node(cluster).await?);
    let container = only_container(cluster, node).await?;
    let dump = |path: &str| {
        let mut restic = workload.s3.restic(cluster);
        let content = programs::output(restic.args(["dump", "--tag", &format!("volume={VOLUME}"), "latest", path]))?;
        String::from_utf8(content).map_err(|error| error.to_string())
    };

    set_labels(manager, json!({ "swarmlite.backup.command": "pg_dump -U postgres -f /data/dump.sql" })).await?;
    let rows = workload.back_up(cluster, "command").await?;
    let dumped: BTreeSet<u64> = dump("/dump.sql")?.lines().filter_map(|line| line.parse().ok()).collect();
    ensure(rows.is_subset(&dumped), "the dump in the backup lacks acknowledged rows")?;

    set_labels(manager, json!({ "swarmlite.backup.method": "live" })).await?;
    let dir = volumes::directory(cluster, node, VOLUME).await?;
    std::fs::write(dir.join("note"), "live").map_err(|error| error.to_string())?;
    workload.back_up(cluster, "live").await?;
    ensure(dump("/note")? == "live", "the live backup has the wrong content")?;

    ensure(only_container(cluster, node).await? == container, "the database was restarted")?;
    set_labels(manager, json!({})).await
}

/// Checks that backups to unusable repositories fail with an error that names the cause. The database must keep
/// running, even though the `stop` backup method normally stops it.
async fn use_broken_repositories(cluster: &Cluster, workload: &Workload) -> Outcome<()> {
    let (manager, node) = (&cluster.nodes[0], current_node(cluster).await?);
    let container = only_container(cluster, node).await?;
    let backup = ["volume", "backup", VOLUME];

    log_step("backing up with a wrong password");
    create_secret(manager, "wrong-password", &s3::credentials("not-the-password")).await?;
    set_repository(manager, &workload.s3.repository, "wrong-password").await?;
    Cli::swarmlite().fails(manager, &backup, 1, "wrong password for backup repository").await?;
    let listed = swarmlite(manager, &["volume", "ls"]).await?;
    ensure(listed.to_lowercase().contains("failed"), format!("`volume ls` does not show the failure:\n{listed}"))?;

    // Use a local directory as the full repository. The S3 server would report a full disk only as an internal error,
    // which does not name the cause.
    log_step("backing up to a full repository");
    let mut shell = cluster.private_engines[node].command(Path::new("sh"))?;
    programs::run(shell.args(["-c", "mkdir /run/small && mount -t tmpfs -o size=256k small /run/small"]))?;
    set_repository(manager, "/run/small", SECRET).await?;
    Cli::swarmlite().fails(manager, &backup, 1, "backup repository /run/small is full").await?;

    // The swarm retries an unreachable repository for minutes. Instead of waiting, the test reads the error of the
    // first attempt.
    log_step("backing up to an unreachable repository");
    set_repository(manager, &format!("s3:http://{}:9001/backups", cluster.external_address()), SECRET).await?;
    let id = swarmlite(manager, &["volume", "backup", "--detach", VOLUME]).await?;
    let is_explained = |state: &Value| state["LastFailure"]["Error"].to_string().contains("is unreachable");
    Operation::with_id(&manager.api(), id.trim()).until("the repository is unreachable", is_explained).await?;
    swarmlite(manager, &["volume", "cancel", VOLUME]).await?;

    workload.writer.wait_for_commit().await?;
    ensure(only_container(cluster, node).await? == container, "a failed backup restarted the database")?;
    set_repository(manager, &workload.s3.repository, SECRET).await
}

async fn lose_node(cluster: &mut Cluster, workload: &Workload) -> Outcome<()> {
    log_step("cutting the power of the database's host, with on-node-loss=restore");
    let (api, lost) = (cluster.nodes[0].api(), current_node(cluster).await?);
    let labels = json!({ "swarmlite.volume.on-node-loss": "restore", "swarmlite.volume.restore-after": "2s" });
    set_labels(&cluster.nodes[0], labels).await?;
    let (since, backup_started) = (unix_seconds(), Instant::now());
    let rows = workload.back_up(cluster, "stop").await?;
    let dir = volumes::directory(cluster, lost, VOLUME).await?;
    cluster.cut_power(lost);

    let node = wait::until("the volume is restored on another node", READY_TIMEOUT * 2, || async {
        let node = current_node(cluster).await?;
        ensure(node != lost, "the current copy is still on the lost node").map(|()| node)
    })
    .await?;
    workload.database.check_contains(&rows).await?;
    let events = api.raw("GET", &format!("/events?since={since}&until={}", unix_seconds() + 1), "").await?;
    let events = String::from_utf8_lossy(&events);
    let event = events
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .find(|event| event["Action"] == "operation_end" && event["Actor"]["Attributes"]["trigger"] == "node-loss");
    let age = event.and_then(|event| parse_seconds(event["Actor"]["Attributes"]["backup.age"].as_str()?));
    let is_plausible = age.is_some_and(|age| (2..=backup_started.elapsed().as_secs()).contains(&age));
    ensure(is_plausible, format!("no event states the age of the latest backup:\n{events}"))?;

    log_step("starting the lost host again");
    let before = checksums(&dir)?;
    cluster.power_up(lost).await?;
    cluster.wait_all_ready().await?;
    workload.writer.wait_for_commit().await?;
    ensure(current_node(cluster).await? == node, "the returned node's copy became current")?;
    only_container(cluster, node).await?;
    ensure(checksums(&stale_copy(cluster, &api, lost).await?)? == before, "the returned node's copy was changed")
}

async fn restore_first_backup(cluster: &Cluster, database: &Database, rows: &BTreeSet<u64>) -> Outcome<()> {
    log_step("restoring the first backup by its time");
    let manager = &cluster.nodes[0];
    let listed = swarmlite(manager, &["volume", "backups", "--quiet", VOLUME]).await?;
    let times: Vec<&str> = listed.lines().collect();
    ensure(times.len() == 4, format!("expected the four successful backups:\n{listed}"))?;
    let later_tables = "SELECT count(*) FROM pg_tables WHERE tablename = 'after_first_backup'";
    ensure(database.query(later_tables).await? == ["1"], "the table from after the first backup is missing")?;
    swarmlite(manager, &["volume", "restore", "--at", times[0], VOLUME]).await?;
    database.check_contains(rows).await?;
    ensure(database.query(later_tables).await? == ["0"], "a later backup was restored")?;
    let record = volumes::inspect(&manager.api(), VOLUME).await?;
    let is_kept = record["StaleCopies"].as_array().into_iter().flatten().any(|copy| copy["Replaced"] == true);
    ensure(is_kept, format!("the replaced data was not kept: {record}"))
}

impl Workload {
    /// Deploys the database and configures the repository. `extra_credentials` is appended to the backup secret.
    async fn start(cluster: &Cluster, spec: &Value, extra_credentials: &str) -> Outcome<Self> {
        postgres::import_image(cluster).await?;
        let s3 = S3Server::start(cluster).await?;
        create_secret(&cluster.nodes[0], SECRET, &(s3::credentials(s3::PASSWORD) + extra_credentials)).await?;
        set_repository(&cluster.nodes[0], &s3.repository, SECRET).await?;
        let database = Database::deploy(cluster, spec).await?;
        Ok(Self { writer: database.start_writer(), database, s3 })
    }

    /// Takes a backup, checks that it used `method`, and returns the rows that were acknowledged before the backup.
    async fn back_up(&self, cluster: &Cluster, method: &str) -> Outcome<BTreeSet<u64>> {
        let manager = &cluster.nodes[0];
        current_node(cluster).await?;
        let rows = self.writer.wait_for_commit().await?;
        swarmlite(manager, &["volume", "backup", VOLUME]).await?;
        current_node(cluster).await?;
        let record = volumes::inspect(&manager.api(), VOLUME).await?;
        let operation = &record["RecentOperations"][0];
        let is_clean = operation["Method"] == method && operation["LastFailure"].is_null();
        ensure(is_clean, format!("expected a backup with the method {method} and no failure: {operation}"))?;
        self.writer.wait_for_commit().await.map(|_| rows)
    }
}

async fn current_node(cluster: &Cluster) -> Outcome<usize> {
    volumes::current_node(cluster, &cluster.nodes[0].api(), VOLUME).await
}

async fn create_secret(manager: &Node, name: &str, content: &str) -> Outcome<()> {
    let output = Cli::swarmlite().run_with(manager, &["secret", "create", name, "-"], content).await?;
    ensure(output.code == 0, output.report("expected success"))
}

async fn set_repository(manager: &Node, location: &str, secret: &str) -> Outcome<()> {
    let (location, secret) = (format!("backup-repository={location}"), format!("backup-secret={secret}"));
    swarmlite(manager, &["swarm", "update", "--policy", &location, "--policy", &secret]).await.map(drop)
}

/// Replaces the service's labels with `labels`, plus the label that retains all backups.
async fn set_labels(manager: &Node, mut labels: Value) -> Outcome<()> {
    labels["swarmlite.backup.keep"] = "all".into();
    Ok(update_service(&manager.api(), SERVICE, |spec| spec["Labels"] = labels.clone()).await?)
}

/// Returns a line with the checksum and the path of each file under `dir`.
fn checksums(dir: &Path) -> Outcome<BTreeSet<String>> {
    let listed = programs::output(Command::new("find").arg(dir).args(["-type", "f", "-exec", "cksum", "{}", "+"]))?;
    Ok(String::from_utf8_lossy(&listed).lines().map(String::from).collect())
}

fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Parses a duration of less than an hour, such as `25s` or `1m5s`.
fn parse_seconds(text: &str) -> Option<u64> {
    let text = text.strip_suffix('s')?;
    let (minutes, seconds) = text.split_once('m').unwrap_or(("0", text));
    Some(minutes.parse::<u64>().ok()? * 60 + seconds.parse::<u64>().ok()?)
}
