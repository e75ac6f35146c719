//! Starts the daemons of a `swarmlite dev` cluster. They keep running after the command exits.

use super::DevError;
use super::process_id::ProcessId;
use super::state::{Cluster, DevNode};
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// Starts a node's daemon in a new process group, so that Ctrl-C in the terminal does not reach it.
pub(super) fn spawn(cluster: &Cluster, node: &DevNode) -> Result<(Child, ProcessId), DevError> {
    fs::create_dir_all(&node.dir).map_err(DevError::io(&node.dir))?;
    let path = node.log();
    let log = File::options().create(true).append(true).open(&path).map_err(DevError::io(&path))?;
    let errors = log.try_clone().map_err(DevError::io(&path))?;
    let mut command = Command::new(&cluster.program);
    command
        .arg("daemon")
        // Ignore the host's configuration file: it belongs to the host's own node, and the ports would conflict.
        .args(["--config", "/dev/null"])
        .arg("--data-dir")
        .arg(node.data_dir())
        .arg("--socket")
        .arg(node.socket())
        .args(["--listen-addr", &node.remote(), "--advertise-addr", &node.address, "--hostname", &node.name])
        .args(["--engine", cluster.engine.as_str(), "--docker-host", &cluster.docker_host])
        // All nodes use the same network directory, because they share the engine's single network driver.
        .arg("--network-dir")
        .arg(node.network_dir())
        // A development cluster is short-lived, and may be on a tmpfs, where a reserve takes memory.
        .env("SWARMLITE_RAFT_RESERVE", "0")
        // The daemon must not notify the systemd unit, if any, that runs this command.
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        .process_group(0);
    let child = command.spawn().map_err(|source| DevError::Spawn { program: cluster.program.clone(), source })?;
    let pid = i32::try_from(child.id()).unwrap_or_default();
    Ok((child, ProcessId::of(pid)))
}

/// Returns the last lines of a node's log.
pub(super) fn log_tail(node: &DevNode, lines: usize) -> String {
    let text = fs::read(node.log()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].iter().map(|line| format!("  {line}")).collect::<Vec<_>>().join("\n")
}
