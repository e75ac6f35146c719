//! Deploys `examples/postgres-ha` unchanged on three hosts, and writes to it during faults and the procedures of its
//! README.

use crate::commits::Writers;
use crate::support::{create_secret, ensure, hosts, items, run, text, use_directory_repository};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};
use swarmlite_tests::cli::CommandOutput;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::laptop::Laptop;
use swarmlite_tests::{Cli, Cluster, Engine, Outcome, http, image, programs, wait};

const NODES: [usize; 3] = [0, 1, 2];
const PAUSE_LIMIT: Duration = Duration::from_secs(30);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker, restic and mmdebstrap"]
async fn example_survives_the_loss_of_any_machine() -> Outcome<()> {
    let base = base_image()?;
    let repository = tempfile::tempdir().map_err(|error| error.to_string())?;
    let cluster = Cluster::start(hosts(3, 0)).await?;
    cluster
        .run_scenario(async |cluster| match scenario(cluster, &base, repository.path()).await {
            Ok(()) => Ok(()),
            Err(error) => Err(format!("{error}\n{}", container_logs(cluster).await)),
        })
        .await
}

async fn scenario(cluster: &mut Cluster, base: &Path, repository: &Path) -> Outcome<()> {
    use_directory_repository(&cluster.nodes[0], repository).await?;
    deploy(cluster, base).await?;
    let primary = wait_for_all_members(cluster).await?;
    query(cluster, primary, "SET ROLE app; CREATE TABLE commits (id text PRIMARY KEY)").await?;
    check_drill_needs_rows(cluster).await?;
    let writers = Writers::start(cluster).await?;
    writers.wait_for_commits(&NODES).await?;

    // The worst case comes first: a new leader of etcd renews the lease of the lost primary.
    let first = cluster.leader().await?;
    gather_leaders(cluster, first).await?;
    writers.wait_for_commits(&NODES).await?;
    ensure(cluster.leader().await? == first, "the swarm's leader changed without a fault")?;
    let second = cut_power(cluster, &writers, first, "the primary, the Raft leader and etcd's leader").await?;
    let standby = others(first).into_iter().find(|node| *node != second).ok_or("no third node")?;
    lead_etcd(cluster, standby).await?;
    let primary = cut_power(cluster, &writers, standby, "a standby and etcd's leader").await?;
    ensure(primary == second, "the loss of a standby changed the primary")?;
    let primary = cut_power(cluster, &writers, second, "the primary").await?;
    let primary = isolate(cluster, &writers, primary).await?;
    drain(cluster, &writers, primary).await?;
    update(cluster, &writers).await?;
    replace_machine(cluster, &writers).await?;
    back_up_and_restore(cluster, &writers).await
}

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

/// Returns the file system of the Dockerfile's base image. It already has the Dockerfile's packages, because the test
/// hosts cannot reach a mirror.
fn base_image() -> Outcome<PathBuf> {
    let mut dockerfile = include_str!("../../../examples/postgres-ha/Dockerfile").lines();
    let packages = dockerfile.find_map(|line| line.strip_prefix("ARG PACKAGES=")).ok_or("no list of packages")?;
    let hash = image::hash(&format!("{packages}{}", include_str!("../../image/debian-build.sh")));
    let dir = programs::fetch(&format!("debian-image-{hash}"), |into| {
        let mut build = Command::new("sh");
        build.arg(path("image/debian-build.sh")).args(["trixie", packages.trim_matches('"')]);
        programs::run(build.current_dir(into))
    })?;
    Ok(dir.join("layer.tar"))
}

async fn deploy(cluster: &Cluster, base: &Path) -> Outcome<()> {
    log_step("building and deploying the example");
    let manager = &cluster.nodes[0];
    for role in ["superuser", "replication", "app"] {
        create_secret(manager, &format!("pg-{role}-password"), &format!("{role}'s pass:word\n")).await?;
    }
    let mut laptop = Laptop::start(cluster, &[]).await?;
    laptop.timeout = DEPLOY_TIMEOUT;
    laptop.docker(&format!("import {} debian:13-slim", base.display())).await?;
    let file = path("../examples/postgres-ha/compose.yml");
    laptop.swarmlite(manager, &format!("stack deploy --build --wait -c {} pg", file.display()), 0).await.map(drop)
}

/// Makes a node's server the primary, and its member of etcd the leader.
async fn gather_leaders(cluster: &Cluster, node: usize) -> Outcome<()> {
    if wait_for_all_members(cluster).await? != node {
        shell(cluster, node, "pg_postgres", "patronictl switchover --force --candidate $HOSTNAME").await?;
    }
    lead_etcd(cluster, node).await?;
    ensure(wait_for_all_members(cluster).await? == node, "the switchover did not change the primary")
}

async fn lead_etcd(cluster: &Cluster, node: usize) -> Outcome<()> {
    let script = "etcdctl --endpoints etcd-1:2379,etcd-2:2379,etcd-3:2379 move-leader \
                  $(etcdctl member list | grep $HOSTNAME | cut -d , -f 1)";
    shell(cluster, node, "pg_etcd", script).await.map(drop)
}

/// Returns the node of the primary after the recovery.
async fn cut_power(cluster: &mut Cluster, writers: &Writers, node: usize, role: &str) -> Outcome<usize> {
    let since = SystemTime::now();
    switch_off(cluster, writers, node).await?;
    cluster.heal(node)?;
    cluster.boot(node).await?;
    check_recovery(cluster, writers, &others(node), since, &format!("power cut of {role}")).await
}

/// Cuts a node's power, and waits until the other nodes commit without it.
async fn switch_off(cluster: &mut Cluster, writers: &Writers, node: usize) -> Outcome<()> {
    // The link goes down first, or the kernel would tell the peers that their connections are closed.
    cluster.disconnect(node)?;
    cluster.cut_power(node);
    wait_until_down(cluster, node).await?;
    writers.wait_for_commits(&others(node)).await
}

async fn wait_until_down(cluster: &Cluster, node: usize) -> Outcome<()> {
    let api = cluster.nodes[others(node)[0]].poll_api();
    wait::until_command("the node is down", RECOVERY_TIMEOUT, || async {
        let found = api.get(&format!("/nodes/{}", cluster.nodes[node].id)).await?;
        ensure(found["Status"]["State"] == "down", found["Status"].to_string())
    })
    .await
}

/// Returns the node of the primary after the recovery.
async fn isolate(cluster: &Cluster, writers: &Writers, primary: usize) -> Outcome<usize> {
    cluster.disconnect(primary)?;
    let since = SystemTime::now();
    // The server is still a primary, so this commit waits for a standby until Patroni demotes the server.
    let insert =
        exec(cluster, primary, "pg_postgres", "psql app -c \"INSERT INTO commits VALUES ('isolated')\"").await?;
    let has_waited = insert.code != 0 && insert.stderr.contains("wait for synchronous replication");
    ensure(has_waited, insert.report("expected the commit to wait for a standby, and to fail"))?;
    writers.wait_for_commits(&others(primary)).await?;
    let accepted = writers.commits(primary)?.into_iter().find(|commit| commit.sent > since);
    ensure(accepted.is_none(), format!("the isolated node acknowledged {accepted:?}"))?;
    cluster.heal(primary)?;
    let successor = check_recovery(cluster, writers, &others(primary), since, "isolation of the primary").await?;
    let kept = query(cluster, primary, "SELECT id FROM commits WHERE id = 'isolated'").await?;
    ensure(kept.is_empty(), "the former primary kept a row that the others lack").map(|()| successor)
}

async fn drain(cluster: &Cluster, writers: &Writers, primary: usize) -> Outcome<()> {
    let (since, node) = (SystemTime::now(), &cluster.nodes[primary]);
    run(node, &format!("node update --availability drain {}", node.id)).await?;
    wait::until_command("the drained node runs no task", RECOVERY_TIMEOUT, || async {
        let left = containers(cluster, primary, "com.docker.swarm.service.name").await?;
        ensure(left.is_empty(), format!("it runs {left:?}"))
    })
    .await?;
    writers.wait_for_commits(&others(primary)).await?;
    run(node, &format!("node update --availability active {}", node.id)).await?;
    check_recovery(cluster, writers, &others(primary), since, "drain of the primary's node").await.map(drop)
}

async fn update(cluster: &Cluster, writers: &Writers) -> Outcome<()> {
    for service in ["pg_etcd", "pg_postgres", "pg_db"] {
        let since = SystemTime::now();
        run(&cluster.nodes[0], &format!("service update --force {service}")).await?;
        check_recovery(cluster, writers, &NODES, since, &format!("rolling update of {service}")).await?;
    }
    Ok(())
}

/// Replaces the last node with a machine that has an empty disk.
async fn replace_machine(cluster: &mut Cluster, writers: &Writers) -> Outcome<()> {
    let (since, node) = (SystemTime::now(), 2);
    let engine_data = text(&cluster.private_engines[node].api().get("/info").await?["DockerRootDir"]);
    switch_off(cluster, writers, node).await?;
    let (manager, lost) = (&cluster.nodes[0], &cluster.nodes[node]);

    run(manager, &format!("node rm {}", lost.id)).await?;
    set_node_loss_policy(cluster, "start-empty").await?;
    for dir in [engine_data.into(), lost.data_dir()] {
        std::fs::remove_dir_all(&dir).map_err(|error| format!("failed to remove {}: {error}", dir.display()))?;
    }
    let (remote, (token, _)) = (manager.control_addr(), cluster.tokens().await?);
    cluster.heal(node)?;
    cluster.power_up(node).await?;
    cluster.nodes[node].join(&remote, &token).await?;
    check_recovery(cluster, writers, &others(node), since, "replacement of a machine").await?;
    set_node_loss_policy(cluster, "wait").await
}

async fn set_node_loss_policy(cluster: &Cluster, policy: &str) -> Outcome<()> {
    for service in ["pg_etcd", "pg_postgres"] {
        let line = format!("service update --detach --label-add swarmlite.volume.on-node-loss={policy} {service}");
        run(&cluster.nodes[0], &line).await?;
    }
    Ok(())
}

/// Checks that the drill's command rejects a backup whose tables are empty.
async fn check_drill_needs_rows(cluster: &Cluster) -> Outcome<()> {
    run(&cluster.nodes[0], "volume backup pg_dumps").await?;
    let verify = ["service", "exec", "pg_backup", "dumps", "verify"];
    Cli::swarmlite().fails(&cluster.nodes[0], &verify, 3, "the backup has no rows").await
}

async fn back_up_and_restore(cluster: &Cluster, writers: &Writers) -> Outcome<()> {
    let (since, manager, rows) = (SystemTime::now(), &cluster.nodes[0], writers.rows()?);
    run(manager, "volume backup pg_dumps").await?;
    run(manager, "volume verify pg_dumps").await?;
    let primary = check_recovery(cluster, writers, &NODES, since, "backup and restore drill").await?;

    run(manager, "service rm writer").await?;
    query(cluster, primary, "DROP TABLE commits").await?;
    // The newest backup contains the mistake, so restore the one before it.
    run(manager, "volume backup pg_dumps").await?;
    let backups = run(manager, "volume backups --format {{.ID}} pg_dumps").await?;
    let good = backups.lines().nth_back(1).ok_or("the backup from before the mistake is gone")?;
    run(manager, &format!("volume restore --backup {good} pg_dumps")).await?;

    run(manager, "service exec pg_backup dumps restore app app_old").await?;
    let copied = shell(cluster, primary, "pg_postgres", "psql app_old -Atc 'SELECT id FROM commits'").await?;
    ensure(rows.is_subset(&copied.lines().map(String::from).collect()), "the restored copy lacks rows")?;
    let live = query(cluster, primary, "SELECT to_regclass('commits')").await?;
    ensure(live.trim().is_empty(), "restoring a copy changed the live database")?;
    let again = ["service", "exec", "pg_backup", "dumps", "restore", "app", "app_old"];
    Cli::swarmlite().fails(manager, &again, 1, "already exists").await?;
    Cli::swarmlite()
        .ok(manager, &["service", "exec", "pg_backup", "dumps", "psql", "-c", "DROP DATABASE app_old"])
        .await?;
    run(manager, "service exec pg_backup dumps restore app").await?;
    check_rows(cluster, primary, &rows).await?;
    log_step(&format!("restored the {} rows that were acknowledged before the backup", rows.len()));
    Ok(())
}

/// Waits until all members are back, and checks the commits. `clients` are the nodes whose writers the event must not
/// stop for long. Returns the node of the primary.
async fn check_recovery(
    cluster: &Cluster,
    writers: &Writers,
    clients: &[usize],
    since: SystemTime,
    event: &str,
) -> Outcome<usize> {
    let check = async {
        let primary = wait_for_all_members(cluster).await?;
        writers.wait_for_commits(&NODES).await?;
        let pause = writers.longest_pause(clients, since)?;
        log_step(&format!("{event}: writes paused for {:.1} s", pause.as_secs_f64()));
        writers.check_one_primary()?;
        check_rows(cluster, primary, &writers.rows()?).await?;
        ensure(pause <= PAUSE_LIMIT, format!("writes paused for {pause:?}")).map(|()| primary)
    };
    check.await.map_err(|error| format!("{event}: {error}"))
}

/// Checks that the primary has these rows now, and that the standbys receive them.
async fn check_rows(cluster: &Cluster, primary: usize, rows: &BTreeSet<String>) -> Outcome<()> {
    let check = async |node| {
        let stored = query(cluster, node, "SELECT id FROM commits").await?.lines().map(String::from).collect();
        let lost = rows.difference(&stored).count();
        ensure(lost == 0, format!("node {} lacks {lost} of {} acknowledged rows", node + 1, rows.len()))
    };
    check(primary).await?;
    for standby in others(primary) {
        wait::until_command("the standby has all rows", RECOVERY_TIMEOUT, || check(standby)).await?;
    }
    Ok(())
}

/// Waits until the stack can lose any node again. Returns the node of the primary.
async fn wait_for_all_members(cluster: &Cluster) -> Outcome<usize> {
    cluster.wait_all_ready().await?;
    wait::until_command("all tasks run, with a primary and two synchronous standbys", RECOVERY_TIMEOUT, || async {
        for service in items(&cluster.nodes[0].api().get("/services?status=true").await?) {
            let status = &service["ServiceStatus"];
            ensure(status["RunningTasks"] == status["DesiredTasks"], format!("{}: {status}", service["Spec"]["Name"]))?;
        }
        let mut primaries = Vec::new();
        for node in NODES {
            let status = http::json(shell(cluster, node, "pg_postgres", "curl -s localhost:8008").await?.as_bytes());
            if status["role"] == "primary" {
                primaries.push(node);
            } else {
                let is_ready = status["replication_state"] == "streaming" && status["quorum_standby"] == true;
                ensure(is_ready, status.to_string())?;
            }
        }
        shell(cluster, 0, "pg_etcd", "etcdctl endpoint health --cluster").await?;
        ensure(primaries.len() == 1, format!("the primaries are {primaries:?}")).map(|()| primaries[0])
    })
    .await
}

fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

async fn query(cluster: &Cluster, node: usize, sql: &str) -> Outcome<String> {
    shell(cluster, node, "pg_postgres", &format!("psql app -Atc \"{sql}\"")).await
}

/// Like [`exec`], for a script that must succeed. Returns its output.
async fn shell(cluster: &Cluster, node: usize, service: &str, script: &str) -> Outcome<String> {
    let output = exec(cluster, node, service, script).await?;
    ensure(output.code == 0, output.report("expected success")).map(|()| output.stdout)
}

/// Runs a script in a service's container. It uses the node's engine, so it also works on an isolated node.
async fn exec(cluster: &Cluster, node: usize, service: &str, script: &str) -> Outcome<CommandOutput> {
    let found = containers(cluster, node, &format!("com.docker.swarm.service.name={service}")).await?;
    let [id] = found.as_slice() else { return Err(format!("node {} runs {found:?} for {service}", node + 1)) };
    Cli::docker().run_at(&cluster.private_engines[node].address(), &["exec", id, "sh", "-c", script], "").await
}

/// Returns the IDs of a node's running containers that have this label.
async fn containers(cluster: &Cluster, node: usize, label: &str) -> Outcome<Vec<String>> {
    let found = Engine::at(&cluster.private_engines[node].address()).await?.containers(label).await?;
    Ok(found.into_iter().filter(|found| found.state == "running").map(|found| found.id).collect())
}

/// Returns the end of the log of each container that still runs.
async fn container_logs(cluster: &Cluster) -> String {
    let mut report = String::new();
    for node in NODES {
        let engine = cluster.private_engines[node].address();
        for id in containers(cluster, node, "com.docker.swarm.service.name").await.unwrap_or_default() {
            if let Ok(log) = Cli::docker().run_at(&engine, &["logs", "--timestamps", "--tail=40", &id], "").await {
                report.push_str(&format!("  container {id} on node {}:\n{}{}", node + 1, log.stdout, log.stderr));
            }
        }
    }
    report
}
