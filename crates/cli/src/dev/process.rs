//! Starts, signals and waits for the daemon processes of a `swarmlite dev` cluster. The daemons keep running after the
//! command exits.

use super::DevError;
use super::state::{Cluster, DevNode};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::time::Instant;

/// The interval for checking whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Identifies a process by its PID and start time, because PIDs are reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessId {
    pub(super) pid: i32,
    /// The start time in clock ticks after boot (field 22 of `/proc/PID/stat`).
    started: u64,
}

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
    Ok((child, ProcessId { pid, started: start_time(pid).unwrap_or_default() }))
}

/// Returns the last lines of a node's log.
pub(super) fn log_tail(node: &DevNode, lines: usize) -> String {
    let text = fs::read(node.log()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].iter().map(|line| format!("  {line}")).collect::<Vec<_>>().join("\n")
}

// === impl ProcessId ===

impl ProcessId {
    /// Returns whether the process exists and is not a zombie.
    pub(super) fn is_alive(&self) -> bool {
        start_time(self.pid).is_some_and(|started| started == self.started)
    }

    /// Sends a signal. Succeeds if the process has already exited.
    pub(super) fn signal(&self, name: &str, signal: Signal) -> Result<(), DevError> {
        let Some(pid) = Pid::from_raw(self.pid).filter(|_| self.is_alive()) else { return Ok(()) };
        match kill_process(pid, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(DevError::Signal { name: name.to_string(), pid: self.pid, source: error.into() }),
        }
    }

    /// Waits for the process to exit. Returns false if it is still running after `timeout`.
    pub(super) async fn wait_for_exit(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while self.is_alive() {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }
}

/// Returns the start time of a process, or `None` if it does not exist or is a zombie.
fn start_time(pid: i32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 2 is the process name in parentheses and can contain any character, so start parsing after the last `)`.
    // Field 3 is the state, and field 22 is the start time.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    if matches!(fields.next()?, "Z" | "X") {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_is_alive_until_it_exits() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("sleep starts");
        let pid = i32::try_from(child.id()).expect("the PID fits in i32");
        let process = ProcessId { pid, started: start_time(pid).expect("the process is running") };
        assert!(process.is_alive());
        assert!(!ProcessId { pid, started: 1 }.is_alive(), "a reused PID must not count as the same process");
        process.signal("it", Signal::KILL).expect("the signal is sent");
        assert!(process.wait_for_exit(Duration::from_secs(10)).await, "a zombie counts as ended");
        child.wait().expect("reaped");
        process.signal("it", Signal::KILL).expect("signaling an exited process succeeds");
    }
}
