//! The errors of `swarmlite dev`.

use std::io;
use std::path::PathBuf;

/// The error of a `swarmlite dev` command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DevError {
    #[error("no directory for the cluster: neither XDG_STATE_HOME nor HOME is set; specify one with --dir")]
    NoDirectory,
    #[error("cannot use {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("another `swarmlite dev` command is running in {0}; try again when it has finished")]
    Busy(PathBuf),
    #[error(
        "invalid or incompatible cluster file {0} ({1}); to start over, kill the cluster's `swarmlite daemon` \
         processes, and remove its containers and this file"
    )]
    InvalidClusterFile(PathBuf, serde_json::Error),
    #[error(
        "a cluster already exists in {dir} ({running} of {nodes} nodes running); start any stopped nodes with \
         `swarmlite dev start --dir {dir:?}`, or remove the cluster with `swarmlite dev down --dir {dir:?}`"
    )]
    Exists { dir: PathBuf, running: usize, nodes: usize },
    #[error("there is no cluster in {0}; create one with `swarmlite dev up --dir {0:?}`")]
    NoCluster(PathBuf),
    #[error("no node `{name}` in this cluster; its nodes are {nodes}")]
    NoNode { name: String, nodes: String },
    #[error("the cluster has no leader, or no manager is responding; specify a node name instead")]
    NoLeader,
    #[error("{0} is not running")]
    NotRunning(String),
    #[error("{0} is already running")]
    Running(String),
    #[error("the socket path {0} is {1} bytes long, but Unix sockets allow at most 107; choose a shorter --dir")]
    LongPath(PathBuf, usize),
    #[error(
        "no free loopback network: cannot listen on ports 2377 and 7946 in any network from 127.0.77.0 to \
         127.0.99.0; check whether a Swarmlite daemon, Docker Swarm or other dev clusters use these ports"
    )]
    NoAddress,
    #[error(
        "cannot use Docker: {reason}\nYou can specify another Docker Engine with --docker-host, or use \
         --engine embedded (which only simulates containers in memory)"
    )]
    NoEngine { reason: String },
    #[error("cannot start {program}: {source}")]
    Spawn { program: PathBuf, source: io::Error },
    #[error("{name} exited during startup ({how}); its log, {log}, ends with:\n{tail}", log = log.display())]
    Exited { name: String, how: String, log: PathBuf, tail: String },
    #[error("{name} did not {action} within {seconds} s{reason}; its log is {log}", log = log.display())]
    Timeout { name: String, action: &'static str, seconds: u64, reason: String, log: PathBuf },
    #[error("{name}: {action}: {reason}\nThe log of {name} is {log}", log = log.display())]
    RequestFailed { name: String, action: &'static str, reason: String, log: PathBuf },
    #[error("cannot clean up {name}: {reason}")]
    CleanUp { name: String, reason: String },
    #[error("cannot signal process {pid} of {name}: {source}")]
    Signal { name: String, pid: i32, source: io::Error },
}

// === impl DevError ===

impl DevError {
    /// Returns a `map_err` function for I/O errors on `path`.
    pub(super) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { path, source }
    }
}
