//! One node of a test cluster: a `swarmlite daemon` process with its socket and directory.

use crate::http::ApiClient;
use crate::{Outcome, panics, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The port for traffic between nodes.
pub const CONTROL_PORT: u16 = 2377;
/// The environment variable with the path of the binary under test. `cargo xtask` sets it.
pub const ENV_BINARY: &str = "SWARMLITE_TEST_BINARY";
/// The directory for the files of tasks, with one subdirectory per node ID.
pub const RUN_DIR: &str = "/run/swarmlite";
/// How long a daemon may take until its API responds.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a graceful shutdown may take.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node may take to become an active member.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// A short timeout for polling requests, so that a stalled request is retried soon.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// A node of a test cluster. Dropping it fails the test if its daemon, data path or proxy has panicked.
#[derive(Debug)]
pub struct Node {
    /// The node's index in the cluster.
    pub index: usize,
    /// Whether the node joined as a manager.
    pub manager: bool,
    /// The IP address.
    pub address: String,
    /// The node ID, once the node is a member of a swarm.
    pub id: String,
    dir: PathBuf,
    child: Option<Child>,
}

/// Returns the path of the binary under test.
pub fn binary() -> PathBuf {
    std::env::var_os(ENV_BINARY)
        .map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/debug/swarmlite"), PathBuf::from)
}

/// Reads a memory field from `/proc/PID/status`, in bytes.
pub fn memory(pid: u32, field: &str) -> Outcome<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).map_err(|error| error.to_string())?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).ok_or_else(|| format!("no {field}"))?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().map_err(|_| format!("{field} is {line}"))?;
    Ok(kib * 1024)
}

// === impl Node ===

impl Node {
    /// Creates a node without starting it.
    pub fn new(index: usize, manager: bool, address: String, dir: PathBuf) -> Outcome<Self> {
        std::fs::create_dir_all(dir.join("data"))
            .map_err(|error| format!("failed to create {}: {error}", dir.display()))?;
        Ok(Self { index, manager, address, id: String::new(), dir, child: None })
    }

    /// Returns a name for messages, such as `manager1` or `worker2`.
    pub fn name(&self) -> String {
        format!("{}{}", if self.manager { "manager" } else { "worker" }, self.index + 1)
    }

    /// Returns an API client.
    pub fn api(&self) -> ApiClient {
        ApiClient::new(self.socket())
    }

    /// Returns an API client with a short timeout, for polling.
    pub fn poll_api(&self) -> ApiClient {
        self.api().with_timeout(POLL_TIMEOUT)
    }

    /// Returns the path of the API socket.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("s.sock")
    }

    /// Returns the API address for `docker -H`.
    pub fn host(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the daemon's complete log.
    pub fn log(&self) -> String {
        std::fs::read(self.log_path()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// Returns the file to which the daemon, its data path and its proxy log.
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("daemon.log")
    }

    /// Returns the node's IP address with a port.
    pub fn socket_addr(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address.parse().expect("valid IP address"), port)
    }

    /// Returns the address of the control port.
    pub fn control_addr(&self) -> String {
        format!("{}:{CONTROL_PORT}", self.address)
    }

    /// Starts the daemon. `command` runs the binary in the node's namespaces.
    pub fn start(&mut self, mut command: Command, engine_args: &[String]) -> Outcome<()> {
        let open =
            || File::options().create(true).append(true).open(self.log_path()).map_err(|error| error.to_string());
        let (log, errors) = (open()?, open()?);
        command
            .arg("daemon")
            .args([
                "--listen-addr",
                &self.control_addr(),
                "--advertise-addr",
                &self.address,
                "--hostname",
                &self.name(),
            ])
            .arg("--data-dir")
            .arg(self.data_dir())
            .arg("--socket")
            .arg(self.socket())
            .args(engine_args)
            // The default reserve is too expensive for many short-lived managers.
            .env("SWARMLITE_RAFT_RESERVE", "8")
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .process_group(0);
        self.child = Some(command.spawn().map_err(|error| format!("failed to start {command:?}: {error}"))?);
        Ok(())
    }

    /// Waits until the API responds. Fails immediately if the process exits.
    pub async fn wait_responsive(&mut self) -> Outcome<()> {
        let (api, name) = (self.poll_api(), self.name());
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        loop {
            let Err(error) = api.get("/_ping").await else { return Ok(()) };
            if let Some(status) = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten()) {
                // The summary of a test run shows only the first lines of an error, and the cause is the log's last line.
                let cause = self.log_tail(1);
                return Err(format!("{name} exited with {status}: {}\n{}", cause.trim(), self.log_tail(15)));
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(format!("{name} does not respond: {error}\n{}", self.log_tail(15)));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Initializes a swarm with this node as its first manager.
    pub async fn init(&mut self) -> Outcome<()> {
        // The default pool depends on the addresses of the machine.
        let addr = self.control_addr();
        let request = json!({ "ListenAddr": addr, "AdvertiseAddr": addr, "DefaultAddrPool": ["10.0.0.0/8"] });
        self.api()
            .post("/swarm/init", &request)
            .await
            .map_err(|error| format!("{} failed to initialize the swarm: {error}", self.name()))?;
        self.wait_active().await
    }

    /// Joins a swarm.
    pub async fn join(&mut self, remote: &str, token: &str) -> Outcome<()> {
        let request = json!({ "ListenAddr": self.control_addr(), "AdvertiseAddr": self.control_addr(), "RemoteAddrs": [remote], "JoinToken": token });
        self.api()
            .post("/swarm/join", &request)
            .await
            .map_err(|error| format!("{} failed to join: {error}", self.name()))?;
        self.wait_active().await
    }

    /// Waits until the node is an active member, and records its ID.
    pub async fn wait_active(&mut self) -> Outcome<()> {
        let (api, name) = (self.poll_api(), self.name());
        self.id = wait::until(&format!("{name} is a member"), JOIN_TIMEOUT, || async {
            let info = api.get("/info").await?;
            match (info["Swarm"]["LocalNodeState"].as_str(), info["Swarm"]["NodeID"].as_str()) {
                (Some("active"), Some(id)) if !id.is_empty() => Ok(id.to_string()),
                _ => Err(info["Swarm"].to_string()),
            }
        })
        .await?;
        Ok(())
    }

    /// Lists the nodes through this node's API.
    pub async fn nodes(&self) -> Outcome<Vec<Value>> {
        match self.poll_api().get("/nodes").await? {
            Value::Array(nodes) => Ok(nodes),
            other => Err(format!("/nodes is {other}")),
        }
    }

    /// Returns the daemon's process ID, or `None` if the daemon was never started or the test has stopped it.
    pub fn pid(&self) -> Option<u32> {
        let started = self.child.as_ref().map(Child::id)?;
        // The spawned process may be `nsenter`, which stays outside the node's PID namespace. In that case, the daemon
        // is its child.
        let is_nsenter = std::fs::read_to_string(format!("/proc/{started}/comm")).is_ok_and(|n| n.trim() == "nsenter");
        let children = std::fs::read_to_string(format!("/proc/{started}/task/{started}/children")).unwrap_or_default();
        Some(
            children
                .split_whitespace()
                .next()
                .filter(|_| is_nsenter)
                .and_then(|pid| pid.parse().ok())
                .unwrap_or(started),
        )
    }

    /// Returns whether the process is running.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Sends a signal to the daemon.
    pub fn signal(&self, signal: Signal) -> Outcome<()> {
        let pid =
            self.pid().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)).ok_or("the daemon is not running")?;
        kill_process(pid, signal).map_err(|error| format!("failed to signal {}: {error}", self.name()))?;
        // `nsenter` stops itself when its child stops, and would then never reap it.
        if let Some(child) = self.child.as_ref().filter(|_| signal != Signal::STOP) {
            let _ = kill_process(Pid::from_child(child), Signal::CONT);
        }
        Ok(())
    }

    /// Kills the daemon with SIGKILL.
    pub fn kill(&mut self) -> Outcome<()> {
        self.signal(Signal::KILL)?;
        self.child.take().map_or(Ok(()), |mut child| child.wait().map(drop).map_err(|error| error.to_string()))
    }

    /// Stops the daemon gracefully.
    pub async fn terminate(&mut self) -> Outcome<()> {
        self.signal(Signal::TERM)?;
        let name = self.name();
        let Some(mut child) = self.child.take() else { return Ok(()) };
        let ended = wait::until_sync(&format!("{name} stops"), STOP_TIMEOUT, || match child.try_wait() {
            Ok(Some(status)) => Ok(status),
            _ => Err("it is still running".into()),
        })
        .await;
        match ended {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{name} stopped with {status}:\n{}", self.log_tail(15))),
            Err(error) => {
                let _ = child.kill().and_then(|()| child.wait());
                Err(error)
            }
        }
    }

    /// Returns the last lines of the log, indented.
    pub fn log_tail(&self, lines: usize) -> String {
        let log = self.log();
        let all: Vec<&str> = log.lines().collect();
        all[all.len().saturating_sub(lines)..].iter().map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill().and_then(|()| child.wait());
        }
        // Remove the tmpfs for task files, which a killed daemon leaves behind.
        let files = Path::new(RUN_DIR).join(&self.id);
        if !self.id.is_empty() && files.is_dir() {
            let _ = Command::new("umount").arg("--lazy").arg(&files).stderr(Stdio::null()).status();
            let _ = std::fs::remove_dir(&files);
        }
        panics::fail_on_drop(panics::check_file(&self.log_path()));
    }
}
