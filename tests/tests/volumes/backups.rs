//! Backs up a database's volume to a restic repository on a real S3 server. The tests restore the volume in four ways:
//! with restic alone, by backup timestamp, after the loss of its node, and after the loss of the whole swarm.

use crate::support::{
    create_secret, deploy, ensure, hosts, only_container, run, set_repository, stale_copy, swarmlite,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Instant, SystemTime};
use swarmlite_tests::cluster::{READY_TIMEOUT, log_step, update_service};
use swarmlite_tests::laptop::Laptop;
use swarmlite_tests::postgres::{self, Database, RowWriter, SERVICE, VOLUME};
use swarmlite_tests::s3::{self, S3Server};
use swarmlite_tests::volumes::{self, Operation};
use swarmlite_tests::{Cli, Cluster, Node, Outcome, programs, wait};

const SECRET: &str = "backup-credentials";
/// A database whose image is in no registry and on no node's engine.
const PUSHED_STACK: &str = "services:
  db:
    image: localhost/shop-db:1
    entrypoint: [/entrypoint]
    volumes: ['data:/data']
    ports: [{target: 5432, published: 5432, mode: host}]
    deploy:
      placement: {constraints: [node.labels.db==true]}
      update_config: {monitor: 200ms}
volumes:
  data: {name: db-data}
";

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
            let workload = Workload::start(cluster, &spec).await?;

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
            let credentials = format!("{}SWARM_BACKUP_KEY={key}", s3::credentials(s3::PASSWORD));
            let workload = Workload::start_with_pushed_image(cluster, &credentials).await?;
            let rows = workload.back_up(cluster, "stop").await?;
            swarmlite(&cluster.nodes[0], &["backup", "upload"]).await?;
            cluster.cut_power(0);

            let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
            std::fs::write(dir.path().join("backup.env"), credentials).map_err(|error| error.to_string())?;
            for command in guide_commands()? {
                log_step(&command);
                follow_guide(cluster, &command, dir.path(), &workload.s3.repository).await?;
            }
            let node = volumes::current_node(cluster, &cluster.nodes[1].api(), VOLUME).await?;
            ensure(node == 2, "the volume was restored on another node")?;
            workload.database.check_contains(&rows).await?;
            workload.writer.wait_for_commit().await.map(drop)
        })
        .await
}

/// Returns the commands of the manual's section on rebuilding a swarm.
fn guide_commands() -> Outcome<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/backups.md");
    let guide = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let section = guide.split("\n## ").find(|section| section.starts_with("Rebuild a swarm by hand"));
    let lines = section.ok_or("the manual has no section on rebuilding a swarm")?.lines();
    Ok(lines.filter_map(|line| line.trim_start().strip_prefix("h1# ")).map(String::from).collect())
}

/// Runs one command of the guide on the second host. `dir` is the working directory, and has `backup.env`.
async fn follow_guide(cluster: &mut Cluster, command: &str, dir: &Path, repository: &str) -> Outcome<()> {
    if command.starts_with("systemctl stop ") {
        return cluster.nodes[1].terminate().await;
    }
    if command.starts_with("systemctl start ") {
        cluster.restart(1).await?;
        cluster.nodes[1].wait_active().await?;
        return replace_lost_node(cluster).await;
    }
    let node = &cluster.nodes[1];
    let mut command = command.replace(" rows", &format!(" {VOLUME}")).replace("10.0.0.1", &node.address);
    if command.starts_with("swarmlite restore ") {
        command += &format!(" --listen-addr {} --data-dir {}", node.control_addr(), node.data_dir().display());
    }
    let script = format!(
        "swarmlite() {{ timeout 180 \"$BINARY\" \"$@\"; }}; cd \"$DIR\"; set -a; . ./backup.env; set +a; {command}"
    );
    let mut shell = cluster.private_engines[1].command(Path::new("sh"))?;
    shell.env("BINARY", swarmlite_tests::node::binary()).env("SWARMLITE_HOST", node.host()).env("DIR", dir);
    shell.env("RESTIC_REPOSITORY", repository).env("RESTIC_CACHE_DIR", dir.join("cache"));
    programs::run(shell.args(["-ec", &script]))
}

/// Joins the third host to the restored swarm, gives it the database's node label, and removes the lost node.
async fn replace_lost_node(cluster: &mut Cluster) -> Outcome<()> {
    cluster.leader_among(&[1]).await?;
    let token = run(&cluster.nodes[1], "swarm join-token --quiet worker").await?;
    let address = cluster.nodes[1].control_addr();
    cluster.nodes[2].join(&address, token.trim()).await?;
    let (lost, manager, worker) = (&cluster.nodes[0], &cluster.nodes[1], &cluster.nodes[2]);
    run(manager, &format!("node update --label-add db=true {}", worker.id)).await?;
    for (node, state) in [(worker, "ready"), (lost, "down")] {
        wait::until(&format!("{} is {state}", node.name()), READY_TIMEOUT, || async {
            let status = &manager.api().get(&format!("/nodes/{}", node.id)).await?["Status"];
            ensure(status["State"] == state, status.to_string())
        })
        .await?;
    }
    run(manager, &format!("node rm {}", lost.id)).await.map(drop)
}

/// Restores the latest backup without Swarmlite, and checks its rows with a standalone container.
async fn restore_with_restic(cluster: &Cluster, s3: &S3Server, rows: &BTreeSet<u64>) -> Outcome<()> {
    log_step("restoring with the unmodified restic");
    let (dir, tag) = (s3.scratch_dir().join("restored"), format!("volume={VOLUME}"));
    programs::run(s3.restic(cluster).args(["restore", "latest", "--tag", &tag, "--target"]).arg(&dir))?;
    let dir = dir.join("volumes").join(VOLUME);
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
        let (mut restic, path) = (workload.s3.restic(cluster), &format!("/volumes/{VOLUME}{path}"));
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
    /// Deploys the database and configures the repository.
    async fn start(cluster: &Cluster, spec: &Value) -> Outcome<Self> {
        postgres::import_image(cluster).await?;
        let s3 = start_repository(cluster, &s3::credentials(s3::PASSWORD)).await?;
        let database = Database::deploy(cluster, spec).await?;
        Ok(Self { writer: database.start_writer(), database, s3 })
    }

    /// Like [`Workload::start`], for [`PUSHED_STACK`]. The host that pushes the image is gone afterward.
    async fn start_with_pushed_image(cluster: &Cluster, credentials: &str) -> Outcome<Self> {
        let (manager, laptop) = (&cluster.nodes[0], Laptop::start(cluster, &[]).await?);
        laptop.copy(&postgres::layer()?, "layer.tar")?;
        laptop.docker("import layer.tar localhost/shop-db:1").await?;
        laptop.swarmlite(manager, "image push localhost/shop-db:1", 0).await?;
        let s3 = start_repository(cluster, credentials).await?;
        run(manager, &format!("node update --label-add db=true {}", manager.id)).await?;
        deploy(manager, "shop", PUSHED_STACK).await?;
        let database = Database::of_service(cluster);
        database.create_table().await?;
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

/// Starts an S3 server, and makes it the swarm's repository.
async fn start_repository(cluster: &Cluster, credentials: &str) -> Outcome<S3Server> {
    let s3 = S3Server::start(cluster).await?;
    create_secret(&cluster.nodes[0], SECRET, credentials).await?;
    set_repository(&cluster.nodes[0], &s3.repository, SECRET).await.map(|()| s3)
}

async fn current_node(cluster: &Cluster) -> Outcome<usize> {
    volumes::current_node(cluster, &cluster.nodes[0].api(), VOLUME).await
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
