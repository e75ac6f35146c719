//! `cargo xtask upgrade`: upgrades a swarm from an earlier release, and then restores a backup of that release.
//!
//! The previous release is upgraded node by node, while clients send API writes and web requests. Before and after
//! that, each release's CLI deploys stacks to the other release's managers. With `--switch`, see [`switch`].

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods)] // uses real processes and time

mod stacks;
mod switch;
mod traffic;

use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use swarmlite_tests::checks::{RunningTasks, wait_running_tasks};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::node::binary;
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Node, Outcome, history, http, image, wait};
use traffic::Traffic;

/// The web service's port. It is published in host mode, because the first release has no routing mesh.
const PORT: u16 = 8080;
/// The port of a service that is published after the upgrade.
const MESH_PORT: u16 = 8090;
const SECRET: &str = "stored by the earlier release";
/// The timeout for the swarm to converge.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The interval of the cron job.
const MINUTE: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> ExitCode {
    let Some(earlier) = std::env::args_os().nth(1).map(PathBuf::from) else {
        eprintln!("the path of the earlier release's binary is missing: run `cargo xtask upgrade`");
        return ExitCode::FAILURE;
    };
    match upgrade(earlier, std::env::args().any(|arg| arg == "--switch")).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

// Promise: upgrade-first, upgrade-traffic
async fn upgrade(earlier: PathBuf, is_switch: bool) -> Outcome<()> {
    let options = ClusterOptions { private_engines: true, binary: Some(earlier.clone()), ..ClusterOptions::default() };
    let (earlier, scratch) = (Cli::at(earlier), tempfile::tempdir().map_err(|error| error.to_string())?);
    let scenario = async |cluster: &mut Cluster| {
        let backup = populate(cluster, &earlier, scratch.path()).await?;
        if is_switch {
            switch::run(cluster, &earlier).await?;
        } else {
            stacks::check(&Cli::swarmlite(), &cluster.nodes[0], "new-cli", scratch.path()).await?;
            let traffic = Traffic::start(cluster, &earlier, scratch.path()).await?;
            upgrade_nodes(cluster, &earlier).await?;
            traffic.finish(cluster).await?;
            stacks::check(&earlier, &cluster.nodes[0], "old-cli", scratch.path()).await?;
        }
        wait_for_warning(&cluster.nodes[0], None).await?;
        check_new_features(cluster).await?;
        restore(cluster, &backup).await
    };
    Cluster::start(options).await?.run_scenario(scenario).await
}

/// The paths of a backup and its key file.
struct Backup {
    file: String,
    key: String,
}

/// Creates objects with the features of the earlier release, and takes a backup.
async fn populate(cluster: &Cluster, earlier: &Cli, scratch: &Path) -> Outcome<Backup> {
    let node = &cluster.nodes[0];
    for args in [["secret", "create", "vault", "-"], ["config", "create", "site", "-"]] {
        let done = earlier.run_with(node, &args, SECRET).await?;
        if done.code != 0 {
            return Err(done.report("expected the object to be created"));
        }
    }
    let port = format!("mode=host,published={PORT},target=80");
    let services: [&[&str]; 3] = [
        &["--name", "web", "--mode", "global", "--publish", &port, image::WEB_1],
        &["--name", "app", "--replicas", "2", "--secret", "vault", "--config", "site", image::WEB_1, "sleep"],
        &["--name", "tick", "--mode", "cron-job", "--schedule", "* * * * *", image::WEB_1, "say", "tick"],
    ];
    for service in services {
        earlier.ok(node, &[&["service", "create", "--no-resolve-image", "--detach"], service].concat()).await?;
    }
    wait_running(node, "web", cluster.nodes.len()).await?;
    wait_running(node, "app", 2).await?;
    let path = |name: &str| scratch.join(name).to_string_lossy().into_owned();
    let backup = Backup { file: path("swarm.bak"), key: path("key") };
    let printed = earlier.ok(node, &["backup", "create", &backup.file]).await?;
    let key = printed.lines().map(str::trim).find(|line| line.starts_with("SWMBAK-1-"));
    let key = key.ok_or_else(|| format!("no key in:\n{printed}"))?;
    std::fs::write(&backup.key, key).map_err(|error| error.to_string())?;
    Ok(backup)
}

/// Upgrades the followers, then the leader, then the workers.
async fn upgrade_nodes(cluster: &mut Cluster, earlier: &Cli) -> Outcome<()> {
    let leader = cluster.leader().await?;
    let mut order: Vec<usize> = (0..cluster.nodes.len()).collect();
    order.sort_by_key(|node| (!cluster.nodes[*node].manager, *node == leader));
    let before = wait_running(&cluster.nodes[0], "web", cluster.nodes.len()).await?;
    let writers = history::start_writers(cluster.apis(), 2);
    let addresses = cluster.nodes.iter().map(|node| node.socket_addr(PORT)).collect();
    let client = cluster.start_client(addresses)?;
    cluster.use_binary(binary());
    for node in order.iter().copied() {
        cluster.nodes[node].terminate().await?;
        cluster.restart(node).await?;
        cluster.wait_all_ready().await?;
        log_step(&format!("{} is upgraded", cluster.nodes[node].name()));
        let manager = if cluster.nodes[node].manager { node } else { leader };
        run_old_cli(earlier, &cluster.nodes[manager]).await?;
    }
    let stats = client.stop().await?;
    log_step(&format!("{} external requests, {} failed", stats.succeeded() + stats.failed, stats.failed));
    stats.check_no_failures("during the upgrade")?;
    let history = writers.stop().await?;
    for manager in cluster.managers() {
        history.check(&manager.api()).await?;
    }
    let after = wait_running(&cluster.nodes[0], "web", cluster.nodes.len()).await?;
    if before != after {
        return Err(format!("tasks were restarted:\nbefore {before:#?}\nafter {after:#?}"));
    }
    log_step(&format!(
        "none of the {} acknowledged writes was lost, and no task was restarted",
        history.acknowledged()
    ));
    Ok(())
}

/// Runs typical commands with the earlier release's CLI.
async fn run_old_cli(earlier: &Cli, node: &Node) -> Outcome<()> {
    let steps: [&[&str]; 7] = [
        &["service", "scale", "app=3"],
        &["service", "update", "--no-resolve-image", "--env-add", "A=b", "app"],
        &["service", "scale", "app=2"],
        &["service", "ps", "app"],
        &["service", "why", "app"],
        &["node", "ls"],
        &["secret", "inspect", "vault"],
    ];
    for step in steps {
        earlier.ok(node, step).await?;
    }
    Ok(())
}

async fn check_new_features(cluster: &Cluster) -> Outcome<()> {
    let (cli, node) = (Cli::swarmlite(), &cluster.nodes[1]);
    check_secret_and_config(node).await?;
    let runs = || async {
        let tasks = node
            .api()
            .get(&format!("/tasks?filters={}", http::percent_encode(&json!({ "service": ["tick"] }).to_string())))
            .await?;
        let done = tasks.as_array().into_iter().flatten().filter(|task| task["Status"]["State"] == "complete");
        done.filter_map(|task| task["CreatedAt"].as_str().map(String::from))
            .max()
            .ok_or("no run has completed".to_string())
    };
    let last = wait::until("the cron job completes a run", MINUTE + TIMEOUT, runs).await?;
    wait::until("the cron job completes another run", MINUTE + TIMEOUT, || async {
        let newest = runs().await?;
        if newest > last { Ok(()) } else { Err(format!("the latest run started at {newest}")) }
    })
    .await?;
    log_step("the cron job still runs; testing networks and the routing mesh, which the first release lacked");
    cli.ok(node, &["network", "create", "--driver", "overlay", "inner"]).await?;
    let port = format!("{MESH_PORT}:80");
    let create = ["service", "create", "--no-resolve-image", "--name", "new", "--network", "inner", "--publish", &port];
    cli.ok(node, &[&create[..], &[image::WEB_1]].concat()).await?;
    for node in &cluster.nodes {
        let address = node.socket_addr(MESH_PORT);
        wait::until("every node responds", TIMEOUT, || cluster.fetch(address, "/")).await?;
    }
    Ok(())
}

/// Checks that new tasks receive the secret and config that the earlier release stored.
async fn check_secret_and_config(node: &Node) -> Outcome<()> {
    let cli = Cli::swarmlite();
    cli.ok(node, &["service", "update", "--no-resolve-image", "--force", "app"]).await?;
    for file in ["/run/secrets/vault", "/site"] {
        let content = cli.ok(node, &["service", "exec", "app", "/web", "look", file]).await?;
        if !content.contains(SECRET) {
            return Err(format!("{file} is {content:?}"));
        }
    }
    Ok(())
}

/// Destroys all managers and their data, then restores the first one from the backup.
async fn restore(cluster: &mut Cluster, backup: &Backup) -> Outcome<()> {
    for manager in 0..cluster.managers().len() {
        cluster.nodes[manager].kill()?;
        std::fs::remove_dir_all(cluster.nodes[manager].data_dir()).map_err(|error| error.to_string())?;
    }
    remove_containers(&cluster.private_engines[0].address()).await?;
    let node = &cluster.nodes[0];
    let (remote, data) = (node.control_addr(), node.data_dir().to_string_lossy().into_owned());
    let at = ["--listen-addr", &remote, "--advertise-addr", &remote, "--data-dir", &data];
    Cli::swarmlite().ok(node, &[&["restore", "--key-file", &backup.key][..], &at, &[&backup.file]].concat()).await?;
    cluster.restart(0).await?;
    cluster.nodes[0].wait_active().await?;
    log_step("the earlier release's backup is restored");
    let node = &cluster.nodes[0];
    let workers = cluster.nodes.len() - cluster.managers().len();
    wait_running(node, "web", workers + 1).await?;
    wait_running(node, "app", 2).await?;
    check_secret_and_config(node).await
}

/// Removes the containers of a node whose data directory was lost, as the manual instructs.
async fn remove_containers(engine: &str) -> Outcome<()> {
    let docker = Cli::docker();
    let list = ["ps", "--all", "--quiet", "--filter", "label=com.swarmlite.node"];
    let left = docker.run_at(engine, &list, "").await?;
    let remove: Vec<&str> = ["rm", "--force"].into_iter().chain(left.stdout.lines()).collect();
    let removed = docker.run_at(engine, &remove, "").await?;
    if removed.code == 0 { Ok(()) } else { Err(removed.report("expected the containers to be removed")) }
}

/// Waits until `info` on the manager has a warning about an upgrade that contains `text`, or has no such warning.
async fn wait_for_warning(manager: &Node, text: Option<&str>) -> Outcome<()> {
    wait::until("`info` shows whether the upgrade is complete", TIMEOUT, || async {
        let warnings = manager.api().get("/info").await?["Swarm"]["Warnings"].to_string();
        let is_expected = text.map_or(!warnings.contains("node upgrade"), |text| warnings.contains(text));
        if is_expected { Ok(()) } else { Err(format!("the warnings are {warnings}")) }
    })
    .await
}

/// Waits until a service has `count` running tasks.
async fn wait_running(node: &Node, service: &str, count: usize) -> Outcome<RunningTasks> {
    wait_running_tasks(&node.api(), service, count, TIMEOUT, |_| true).await
}
