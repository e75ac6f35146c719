//! Tests the order in which `node upgrade` installs the software and restarts the daemons. A script stands in for
//! `ssh`.
#![cfg(target_os = "linux")]
#![allow(clippy::disallowed_methods)] // the tests write their own files

use crate::support::{FakeDaemon, Reply, RunOutput, finish};
use serde_json::json;
use std::os::unix::fs::PermissionsExt as _;

/// Answers an inspection with the file `HOST.facts`, and appends every other step to the file `steps`. An installation
/// fails if the file `HOST.full` exists.
const SSH: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit
echo swarmlite-ready-1
case $* in *ControlMaster=yes*) exec cat ;; esac
for word; do [ ! -f "$word.facts" ] || host=$word; done
case $* in
    *"Prints facts about the machine"*) exec cat "$host.facts" ;;
    *"Replaces the running daemon"*) step=restart ;;
    *"Keeps the old daemon running"*) step=install ;;
    *"Installs or upgrades Swarmlite"*) step=install+restart ;;
    *) exit 0 ;;
esac
cat >/dev/null
if [ -e "$host.full" ]; then
    echo "the disk is full" >&2
    exit 1
fi
echo "$step $host" >>steps
[ "$step" = install ] || echo "running=$(sha256sum <package | cut -d ' ' -f 1)" >>"$host.facts"
"#;

/// A node's name, its release, and its state before the upgrade. The node `m` is the manager. The release `new` is
/// that of the package.
type Node = (&'static str, &'static str, &'static str);

/// Runs `node upgrade`, and returns its output and its steps. The installation fails on the node `full`.
async fn upgrade(nodes: [Node; 3], flags: &[&str]) -> (RunOutput, Vec<String>) {
    let daemon =
        FakeDaemon::start().on("POST /swarmlite/backup/upload", Reply::error(400, "the swarm has no repository"));
    upgrade_with(daemon, nodes, flags).await
}

async fn upgrade_with(daemon: FakeDaemon, nodes: [Node; 3], flags: &[&str]) -> (RunOutput, Vec<String>) {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    std::fs::write(path("ssh"), SSH).unwrap();
    std::fs::set_permissions(path("ssh"), std::fs::Permissions::from_mode(0o755)).unwrap();
    std::fs::write(path("full.full"), "").unwrap();
    // The header of an ELF file for x86-64.
    let package = [&b"\x7fELF\x02\x01"[..], &[0; 12], &[62], &[0; 45]].concat();
    std::fs::write(path("package"), &package).unwrap();
    let mut checksum = tokio::process::Command::new("sha256sum");
    checksum.arg(path("package"));
    let checksum = finish(checksum).await.stdout[..64].to_owned();

    let swarm = json!({"Spec": {"Dispatcher": {"HeartbeatPeriod": 1}}});
    let (mut daemon, mut listed) = (daemon.on("GET /swarm", Reply::json(swarm)), Vec::new());
    for (name, release, state) in nodes {
        let swarm = json!({"NodeID": name, "LocalNodeState": "active"});
        let running = if release == "new" { checksum.as_str() } else { "other" };
        let facts = format!(
            "architecture=x86_64\nhas=systemd\nhas=ip\nhas=swarmlite\ndaemon-pid=7\nswarm={swarm}\nrunning={running}\n\
             release=swarmlite {release}\n"
        );
        std::fs::write(path(&format!("{name}.facts")), facts).unwrap();
        let manager = (name == "m").then(|| json!({"Reachability": "reachable", "Leader": true}));
        let mut node = json!({
            "ID": name, "Description": {"Hostname": name}, "Status": {"State": state}, "ManagerStatus": manager,
        });
        listed.push(node.clone());
        node["Status"]["State"] = json!("ready");
        daemon = daemon.on(&format!("GET /nodes/{name}"), Reply::json(node));
    }
    let daemon = daemon.on("GET /nodes", Reply::json(json!(listed)));
    let mut command = daemon.command(&[&["node", "upgrade", "--package", "package"], flags].concat());
    command.env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap())).current_dir(dir.path());
    let run = finish(command).await;
    (run, std::fs::read_to_string(path("steps")).unwrap_or_default().lines().map(str::to_owned).collect())
}

/// Returns the steps without their nodes.
fn kinds(steps: &[String]) -> Vec<&str> {
    steps.iter().filter_map(|step| step.split(' ').next()).collect()
}

// Promise: upgrade-switch
#[tokio::test]
async fn previous_release_is_upgraded_node_by_node() {
    let (run, steps) = upgrade([("a", "0.6.0", "ready"), ("m", "0.6.0", "ready"), ("b", "0.6.0", "ready")], &[]).await;
    assert!(run.code == Some(0) && !run.stderr.contains("together"), "{run:?}");
    assert_eq!(steps, ["install+restart m", "install+restart a", "install+restart b"]);
}

// Promise: upgrade-switch
#[tokio::test]
async fn one_older_node_makes_all_daemons_restart_together() {
    let nodes = [("m", "0.6.0", "ready"), ("a", "0.6.0", "ready"), ("b", "0.5.0", "ready")];
    let (plan, steps) = upgrade(nodes, &["--plan"]).await;
    assert!(plan.code == Some(2) && plan.stderr.contains("Node b runs release 0.5.0") && steps.is_empty(), "{plan:?}");
    let (run, steps) = upgrade(nodes, &[]).await;
    assert_eq!(run.code, Some(0), "{run:?}");
    assert_eq!(kinds(&steps), ["install", "install", "install", "restart", "restart", "restart"]);
}

// Promise: upgrade-switch
#[tokio::test]
async fn failed_installation_restarts_no_daemon() {
    let (run, steps) =
        upgrade([("m", "0.5.0", "ready"), ("a", "0.5.0", "ready"), ("full", "0.5.0", "ready")], &[]).await;
    assert!(run.code == Some(1) && run.stderr.contains("the disk is full"), "{run:?}");
    assert_eq!(kinds(&steps), ["install", "install"]);
}

// Promise: upgrade-switch
#[tokio::test]
async fn refused_node_is_upgraded_although_it_is_down() {
    for release in ["0.5.0", "0.6.0"] {
        let (run, steps) = upgrade([("m", "new", "ready"), ("a", "new", "ready"), ("b", release, "down")], &[]).await;
        assert_eq!(run.code, Some(0), "{run:?}");
        assert_eq!(steps, ["install b", "restart b"]);
    }
}

#[tokio::test]
async fn failed_backup_of_the_state_prevents_the_upgrade() {
    let daemon = FakeDaemon::start()
        .on("GET /swarmlite/volume-operations", Reply::json(json!([])))
        .on("POST /swarmlite/backup/upload", Reply::error(409, "the repository is locked"));
    let (run, steps) = upgrade_with(daemon, ["m", "a", "b"].map(|name| (name, "0.6.0", "ready")), &[]).await;
    assert!(run.code == Some(1) && run.stderr.contains("the repository is locked") && steps.is_empty(), "{run:?}");
}

#[tokio::test]
async fn other_node_that_is_down_prevents_the_upgrade() {
    for (others, down) in [("0.6.0", "0.6.0"), ("0.5.0", "new"), ("new", "new")] {
        let (run, steps) = upgrade([("m", others, "ready"), ("a", others, "ready"), ("b", down, "down")], &[]).await;
        assert!(run.code == Some(1) && run.stderr.contains("node b is down") && steps.is_empty(), "{run:?}");
    }
}
