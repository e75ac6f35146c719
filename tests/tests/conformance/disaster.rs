//! Disaster recovery after managers are lost permanently: `--force-new-cluster` on a surviving manager, or restoring a
//! backup into a new data directory.

use super::{SHORT_MONITOR, check_contains};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::checks::{running_containers, wait_replicas};
use swarmlite_tests::cluster::{ClusterOptions, log_step};
use swarmlite_tests::network::NetworkKind;
use swarmlite_tests::{Cli, Cluster, Node, Outcome, image, wait};

/// The secret's data. Once all managers are lost, a new manager can get it only from the backup.
const SECRET: &str = "what only the backup knows";
/// The replicas of the service that must be recovered.
const REPLICAS: usize = 2;
/// The timeout for convergence on a host that also runs other tests.
const TIMEOUT: Duration = Duration::from_secs(90);

// Promise: restore-whole
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn wiped_cluster_is_restored_from_backup() -> Outcome<()> {
    let options =
        ClusterOptions { managers: 3, workers: 2, network: NetworkKind::Loopback, ..ClusterOptions::default() };
    Cluster::start(options)
        .await?
        .run_scenario(async |cluster| restore_scenario(&Cli::swarmlite(), cluster).await)
        .await
}

// Promise: force-new
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn force_new_cluster_recovers_from_lost_quorum() -> Outcome<()> {
    let options =
        ClusterOptions { managers: 3, workers: 2, network: NetworkKind::Loopback, ..ClusterOptions::default() };
    Cluster::start(options)
        .await?
        .run_scenario(async |cluster| force_new_cluster_scenario(&Cli::docker(), cluster).await)
        .await
}

async fn force_new_cluster_scenario(cli: &Cli, cluster: &mut Cluster) -> Outcome<()> {
    let (survivor, remote) = (2, cluster.nodes[2].control_addr());
    drain_managers(cli, cluster, survivor).await?;
    let create =
        ["service", "create", "--no-resolve-image", SHORT_MONITOR, "--name", "app", "--replicas", "2", image::WEB_1];
    check_contains(&cli.ok(&cluster.nodes[survivor], &create).await?, "converged")?;
    let before = running_containers(cluster).await?;
    log_step("two of three managers lose power and their disks");
    for index in 0..survivor {
        cluster.nodes[index].kill()?;
        std::fs::remove_dir_all(cluster.nodes[index].data_dir()).map_err(|error| error.to_string())?;
    }
    let three = &cluster.nodes[survivor];
    let force = ["swarm", "init", "--force-new-cluster", "--advertise-addr", &remote, "--listen-addr", &remote];
    check_contains(&cli.ok(three, &force).await?, &format!("current node ({}) is now a manager.", three.id))?;
    wait_workers_ready(cluster, survivor).await?;
    wait_replicas(cluster, survivor, "app", REPLICAS, TIMEOUT).await?;
    let now = running_containers(cluster).await?;
    if now != before {
        return Err(format!("the workers' containers were restarted: before {before:?}, now {now:?}"));
    }
    check_contains(&cli.ok(three, &["service", "scale", "app=3"]).await?, "converged")?;
    let leader = cli.ok(three, &["node", "ls", "--format", "{{.ID}} {{.ManagerStatus}}"]).await?;
    let leads = |line: &str| line.ends_with(" Leader");
    let managers: Vec<&str> = leader.lines().filter(|line| leads(line) || line.ends_with("able")).collect();
    if managers == [format!("{} Leader", three.id)] {
        Ok(())
    } else {
        Err(format!("expected a single manager:\n{leader}"))
    }
}

/// Drains the managers, so that no task is lost when the test destroys a manager.
async fn drain_managers(cli: &Cli, cluster: &Cluster, via: usize) -> Outcome<()> {
    for manager in cluster.managers() {
        let drain = ["node", "update", "--availability", "drain", &manager.id];
        cli.ok(&cluster.nodes[via], &drain).await?;
    }
    Ok(())
}

async fn wait_workers_ready(cluster: &Cluster, via: usize) -> Outcome<()> {
    wait::until("the workers reconnect automatically", TIMEOUT, || async {
        let nodes = cluster.nodes[via].nodes().await?;
        for worker in &cluster.nodes[3..5] {
            let state = nodes.iter().find(|n| n["ID"] == worker.id.as_str()).map(|n| n["Status"]["State"].clone());
            if state.as_ref().is_none_or(|state| state != "ready") {
                return Err(format!("{} is {state:?}", worker.name()));
            }
        }
        Ok(())
    })
    .await
}

async fn restore_scenario(cli: &Cli, cluster: &mut Cluster) -> Outcome<()> {
    let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (file, key) = back_up(cli, cluster, scratch.path()).await?;
    let before = running_containers(cluster).await?;
    let (id, remote) = (cluster.nodes[0].id.clone(), cluster.nodes[0].control_addr());
    log_step("all managers lose power and their disks; the workers keep running");
    for index in 0..3 {
        cluster.nodes[index].kill()?;
        std::fs::remove_dir_all(cluster.nodes[index].data_dir()).map_err(|error| error.to_string())?;
    }
    let mut restored_node = cluster.new_node(0, "heir")?;
    check_restore_errors(cli, &restored_node, &file, &key, scratch.path()).await?;
    log_step("restore into a new data directory");
    let data_dir = restored_node.data_dir();
    let printed = restore(cli, &restored_node, &file, &key, &data_dir).await?;
    if printed.code != 0 {
        return Err(printed.report("expected the restore to succeed"));
    }
    check_contains(&printed.stdout, &format!("is the swarm's only manager, at {remote}."))?;
    cluster.spawn_node(&mut restored_node)?;
    restored_node.wait_responsive().await?;
    restored_node.wait_active().await?;
    if restored_node.id == id {
        return Err("the restored node has the ID of an old manager, which may come back".into());
    }
    cluster.nodes.push(restored_node);
    check_restored(cli, cluster, &before).await
}

/// Creates a service with a secret and takes a backup. Returns the paths of the backup and its key file.
async fn back_up(cli: &Cli, cluster: &Cluster, scratch: &Path) -> Outcome<(String, String)> {
    let two = &cluster.nodes[1];
    for args in [["secret", "create", "vault", "-"], ["config", "create", "site", "-"]] {
        let done = cli.run_with(two, &args, SECRET).await?;
        if done.code != 0 {
            return Err(done.report("expected the object to be created"));
        }
    }
    drain_managers(cli, cluster, 1).await?;
    let create = [
        "service",
        "create",
        "--no-resolve-image",
        SHORT_MONITOR,
        "--name",
        "app",
        "--replicas",
        "2",
        "--secret",
        "vault",
    ];
    check_contains(&cli.ok(two, &[&create[..], &[image::WEB_1, "sleep"]].concat()).await?, "converged")?;
    log_step("take a backup of the running swarm");
    let path = |name: &str| scratch.join(name).to_string_lossy().into_owned();
    let (file, key) = (path("swarm.bak"), path("key"));
    let printed = cli.ok(two, &["backup", "create", &file]).await?;
    let text = printed.lines().map(str::trim).find(|line| line.starts_with("SWMBAK-1-"));
    std::fs::write(&key, text.ok_or_else(|| format!("no key in:\n{printed}"))?).map_err(|error| error.to_string())?;
    let bytes = std::fs::read(&file).map_err(|error| error.to_string())?;
    for marker in [SECRET, "PRIVATE KEY", "SWMTKN-1-"] {
        if bytes.windows(marker.len()).any(|window| window == marker.as_bytes()) {
            return Err(format!("the backup contains {marker:?} in plaintext"));
        }
    }
    cli.ok(two, &["backup", "verify", "--key-file", &key, &file]).await?;
    Ok((file, key))
}

async fn restore(
    cli: &Cli,
    node: &Node,
    file: &str,
    key: &str,
    data_dir: &Path,
) -> Outcome<swarmlite_tests::cli::CommandOutput> {
    let (remote, data_dir) = (node.control_addr(), data_dir.to_string_lossy().into_owned());
    let at = ["--listen-addr", &remote, "--advertise-addr", &remote, "--data-dir", &data_dir];
    cli.run(node, &[&["restore", "--key-file", key][..], &at, &[file]].concat()).await
}

/// Checks that a wrong key, a damaged file and a non-empty directory are rejected without partial changes.
async fn check_restore_errors(cli: &Cli, restored_node: &Node, file: &str, key: &str, scratch: &Path) -> Outcome<()> {
    let failed = |error: std::io::Error| error.to_string();
    let wrong = scratch.join("wrong");
    std::fs::write(&wrong, "SWMBAK-1-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA").map_err(failed)?;
    let damaged = scratch.join("damaged");
    let mut bytes = std::fs::read(file).map_err(failed)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, bytes).map_err(failed)?;
    let taken = scratch.join("taken");
    std::fs::create_dir(&taken).and_then(|()| std::fs::write(taken.join("mine"), "x")).map_err(failed)?;
    let (wrong, damaged) = (wrong.to_string_lossy(), damaged.to_string_lossy());
    let data_dir = restored_node.data_dir();
    for (file, key, target) in [(file, &*wrong, &*data_dir), (&*damaged, key, &*data_dir), (file, key, &*taken)] {
        let done = restore(cli, restored_node, file, key, target).await?;
        if done.code != 1 || done.stderr.is_empty() {
            return Err(done.report("expected the restore to be rejected"));
        }
        // Ignore the lock file, which restore creates while it works on a directory.
        let left =
            std::fs::read_dir(target).into_iter().flatten().flatten().filter(|file| file.file_name() != "lock").count();
        if left != usize::from(target == taken) {
            return Err(done.report(&format!("the failed restore left {left} files in the directory")));
        }
    }
    Ok(())
}

/// Checks that all objects are restored and that the workers reconnect automatically.
async fn check_restored(cli: &Cli, cluster: &Cluster, before: &BTreeMap<String, String>) -> Outcome<()> {
    let target = cluster.nodes.len() - 1;
    let restored_node = &cluster.nodes[target];
    wait_workers_ready(cluster, target).await?;
    wait_replicas(cluster, target, "app", REPLICAS, TIMEOUT).await?;
    let now = running_containers(cluster).await?;
    if now != *before {
        return Err(format!("the workers' containers were restarted: before {before:?}, now {now:?}"));
    }
    for noun in ["secret", "config"] {
        let name = if noun == "secret" { "vault" } else { "site" };
        let listed = cli.ok(restored_node, &[noun, "ls", "--format", "{{.Name}}"]).await?;
        if listed.trim() != name {
            return Err(format!("unexpected list of {noun}s:\n{listed}"));
        }
    }
    let forced = cli.ok(restored_node, &["service", "update", "--no-resolve-image", "--force", "app"]).await?;
    check_contains(&forced, "converged")?;
    log_step("tasks created by the new manager receive the secret");
    let filter = "label=com.docker.swarm.service.name=app";
    let tasks = cli
        .ok(restored_node, &["service", "ps", "-q", "--no-trunc", "--filter", "desired-state=running", "app"])
        .await?;
    let docker = Cli::docker();
    let names = docker.ok(restored_node, &["ps", "--filter", filter, "--format", "{{.Names}}"]).await?;
    for task in tasks.lines() {
        let name = names.lines().find(|name| name.ends_with(task)).ok_or_else(|| format!("{task} has no container"))?;
        check_contains(
            &docker.ok(restored_node, &["exec", name, "/web", "look", "/run/secrets/vault"]).await?,
            SECRET,
        )?;
    }
    Ok(())
}
