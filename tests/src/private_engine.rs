//! Runs a Docker Engine in its own Linux namespaces, so that it behaves like a separate host. To simulate a power cut,
//! a test kills the init process of the PID namespace. The kernel then kills the engine and all its containers.

use crate::network::Network;
use crate::{ApiClient, Outcome, image, wait};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The prefix of the cgroup for an engine's containers. Each engine has its own cgroup, which is removed when the
/// engine is dropped.
const CGROUP_PREFIX: &str = "slt-engine";
/// The directories on which each simulated host mounts an empty tmpfs.
const PRIVATE_DIRS: &str = "/run /var/lib/docker";
/// Directories that exist on every Docker host. The tmpfs mounts hide them, so they are created again.
const INITIAL_DIRS: &str = "/run/docker /run/netns /run/lock /var/lib/docker/volumes";
/// Docker's default socket. The engine also listens here, because some containers bind-mount this path.
const DEFAULT_SOCKET: &str = "unix:///run/docker.sock";

/// The argument of `dockerd` that runs containers in a user namespace. Each simulated host has the IDs for it.
pub const USERNS_REMAP: &str = "--userns-remap=nobody:nogroup";

/// An isolated Docker Engine. Dropping it kills the engine and its containers.
pub struct PrivateEngine {
    /// The engine's host index in the network.
    host: usize,
    dir: PathBuf,
    cgroup: String,
    /// Additional arguments for `dockerd`.
    args: Vec<String>,
    /// The `unshare` process. Killing it ends the whole PID namespace.
    child: Option<Child>,
}

// === impl PrivateEngine ===

impl PrivateEngine {
    /// Creates an engine without starting it.
    pub fn new(host: usize, dir: PathBuf) -> Self {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        Self {
            host,
            dir,
            cgroup: format!("{CGROUP_PREFIX}-{}-{}", std::process::id(), CREATED.fetch_add(1, Ordering::Relaxed)),
            args: Vec::new(),
            child: None,
        }
    }

    /// Adds arguments for `dockerd`.
    pub fn with_args(mut self, args: &[impl ToString]) -> Self {
        self.args.extend(args.iter().map(ToString::to_string));
        self
    }

    /// Returns an API client.
    pub fn api(&self) -> ApiClient {
        ApiClient::new(self.socket())
    }

    /// Returns the address for `docker -H`.
    pub fn address(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// Returns a directory for bind mounts. All hosts of a cluster have it at the same path, each with its own content,
    /// which survives a power cut.
    pub fn host_data(&self) -> PathBuf {
        self.dir.with_file_name("host-data")
    }

    /// Returns the path at which the test process finds this host's [`PrivateEngine::host_data`].
    pub fn host_data_source(&self) -> PathBuf {
        self.dir.join("host-data")
    }

    fn socket(&self) -> PathBuf {
        self.dir.join("docker.sock")
    }

    /// Starts or restarts the engine, waits until it responds, and imports the test images.
    pub async fn up(&mut self, network: &Network) -> Outcome<()> {
        self.start(network)?;
        self.wait_ready().await?;
        image::ensure(&self.api()).await
    }

    /// Returns the directory with the engine's containers and volumes.
    pub fn data_root(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns a command that runs in the engine's namespaces.
    pub fn command(&self, program: &Path) -> Outcome<Command> {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.dockerd_pid()?.to_string()]);
        command.args(["--net", "--mount", "--uts", "--ipc", "--pid", "--"]).arg(program);
        Ok(command)
    }

    pub(crate) fn start(&mut self, network: &Network) -> Outcome<()> {
        fs::create_dir_all(&self.dir).map_err(|error| error.to_string())?;
        // Remove the runtime files that a power cut left behind.
        let _ = fs::remove_dir_all(self.dir.join("exec"));
        let _ = fs::remove_file(self.dir.join("docker.pid"));
        let _ = fs::remove_file(self.socket());
        let log = fs::File::options().create(true).append(true).open(self.dir.join("log"));
        let log = log.map_err(|error| error.to_string())?;
        let errors = log.try_clone().map_err(|error| error.to_string())?;
        let mut command = network.command(self.host, Path::new("unshare"));
        // New mount, UTS, IPC and PID namespaces. docker-init is the first process and reaps orphans.
        command
            .args(["-m", "-u", "-i", "-p", "--fork", "--kill-child=SIGKILL", "--mount-proc"])
            .args(["--propagation", "private", "--", "sh", "-c"])
            // The directories for driver sockets and named network namespaces must be private to each host.
            .arg(format!(
                "hostname h{}; mkdir -p {PRIVATE_DIRS} && for dir in {PRIVATE_DIRS}; do mount -t tmpfs machine $dir; done; \
                 mkdir -p {INITIAL_DIRS} \"$1\" \"$2\"; mount --bind \"$1\" \"$2\"; shift 2; \
                 printf '%s:200000:65536\\n' nobody nogroup >/run/ids; for ids in /etc/sub[ug]id; do mount --bind /run/ids $ids; done; \
                 exec docker-init -- \"$@\"",
                self.host + 1
            ))
            .arg("sh")
            .args([self.host_data_source(), self.host_data()])
            .args(["dockerd", "--data-root"])
            .arg(self.data_root())
            .arg("--exec-root")
            .arg(self.dir.join("exec"))
            .arg("--pidfile")
            .arg(self.dir.join("docker.pid"))
            .args(["--host", &self.address(), "--host", DEFAULT_SOCKET, &format!("--cgroup-parent=/{}", self.cgroup)])
            .args(&self.args)
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors);
        self.child = Some(command.spawn().map_err(|error| format!("failed to start an engine: {error}"))?);
        Ok(())
    }

    pub(crate) async fn wait_ready(&self) -> Outcome<()> {
        let api = self.api();
        let up = wait::until("the engine responds", START_TIMEOUT, || async { Ok(api.get("/_ping").await.map(drop)?) });
        up.await.map_err(|error| {
            let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!("{error}\n{}", lines[lines.len().saturating_sub(10)..].join("\n"))
        })
    }

    /// Kills the engine and its containers, like a power cut.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }

    /// Sends SIGTERM without waiting for the engine to exit.
    pub fn request_stop(&self) -> Outcome<()> {
        let pid = i32::try_from(self.dockerd_pid()?).ok().and_then(Pid::from_raw).ok_or("no process")?;
        kill_process(pid, Signal::TERM).map_err(|error| error.to_string())
    }

    /// Waits until the engine has exited.
    pub async fn wait_stopped(&mut self) -> Outcome<()> {
        wait::until_sync("the engine exits", START_TIMEOUT, || {
            let running = self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)));
            if running { Err("it is still running".into()) } else { Ok(()) }
        })
        .await
    }

    /// Returns the PID of `dockerd` as the test process sees it. The process chain is `unshare`, `docker-init`,
    /// `dockerd`.
    pub fn dockerd_pid(&self) -> Outcome<u32> {
        let mut pid = self.child.as_ref().map(Child::id).ok_or("the engine is not running")?;
        for _ in 0..4 {
            if fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "dockerd") {
                return Ok(pid);
            }
            let children =
                fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).map_err(|error| error.to_string())?;
            let first = children.split_whitespace().next().ok_or("the dockerd process was not found")?;
            pid = first.parse().map_err(|_| "invalid process ID".to_string())?;
        }
        Err("the dockerd process was not found".into())
    }
}

impl Drop for PrivateEngine {
    fn drop(&mut self) {
        self.kill();
        // The kernel releases a namespace's mounts shortly after its last process exits.
        let _ = Command::new("umount").arg("--recursive").arg(&self.dir).stderr(Stdio::null()).status();
        let roots = fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten().map(|entry| entry.path());
        for root in roots.chain([PathBuf::from("/sys/fs/cgroup")]) {
            remove_cgroup(&root.join(&self.cgroup));
        }
    }
}

/// Removes a cgroup and its descendants, innermost first.
pub fn remove_cgroup(path: &Path) {
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroup(&entry.path());
        }
    }
    let _ = fs::remove_dir(path);
}
