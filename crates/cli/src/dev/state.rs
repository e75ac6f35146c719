//! The persistent state of a dev cluster: a directory with a file that describes the cluster.

use super::process_id::ProcessId;
use super::{DevError, EngineKind};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

/// The cluster management port. All nodes use the same port, each on its own loopback address.
pub(super) const CONTROL_PORT: u16 = 2377;
/// The longest path of a Unix socket (108 bytes including the terminating zero).
const MAX_SOCKET_PATH_BYTES: usize = 107;

/// The cluster's directory, locked so that concurrent commands cannot overwrite each other's changes.
pub(super) struct ClusterDir {
    dir: PathBuf,
    _lock: File,
}

/// The stored description of a dev cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Cluster {
    /// Engine of all nodes.
    pub(super) engine: EngineKind,
    /// The engine's address.
    pub(super) docker_host: String,
    /// The binary that the nodes run.
    pub(super) program: PathBuf,
    /// Its nodes, managers first.
    pub(super) nodes: Vec<DevNode>,
}

/// A node of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct DevNode {
    /// The name, such as `manager1` or `worker2`.
    pub(super) name: String,
    /// Whether it was created as a manager. Its role may have changed since.
    pub(super) manager: bool,
    /// Its loopback address.
    pub(super) address: String,
    /// Its directory: data, socket, log.
    pub(super) dir: PathBuf,
    /// Its id in the swarm, once it has joined.
    pub(super) node_id: String,
    /// Its process, unless it was stopped.
    pub(super) process: Option<ProcessId>,
}

/// Returns the default cluster directory.
pub(super) fn default_dir() -> Result<PathBuf, DevError> {
    let state_home = std::env::var_os("XDG_STATE_HOME").filter(|value| !value.is_empty()).map(PathBuf::from);
    let home = || {
        std::env::var_os("HOME").filter(|value| !value.is_empty()).map(|home| PathBuf::from(home).join(".local/state"))
    };
    state_home.or_else(home).map(|base| base.join("swarmlite/dev")).ok_or(DevError::NoDirectory)
}

// === impl ClusterDir ===

impl ClusterDir {
    /// Creates and locks the directory.
    pub(super) fn open(dir: &Path) -> Result<Self, DevError> {
        let dir = std::path::absolute(dir).map_err(DevError::io(dir))?;
        fs::create_dir_all(&dir).map_err(DevError::io(&dir))?;
        let path = dir.join("lock");
        let lock = File::options().create(true).truncate(false).write(true).open(&path).map_err(DevError::io(&path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { dir, _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(DevError::Busy(dir)),
            Err(TryLockError::Error(error)) => Err(DevError::Io { path, source: error }),
        }
    }

    /// The directory.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    fn file(&self) -> PathBuf {
        self.dir.join("cluster.json")
    }

    /// Loads the cluster, if there is one.
    pub(super) fn find(&self) -> Result<Option<Cluster>, DevError> {
        let path = self.file();
        match fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).map(Some).map_err(|error| DevError::InvalidClusterFile(path, error))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DevError::Io { path, source: error }),
        }
    }

    /// Loads the cluster, and fails if there is none.
    pub(super) fn cluster(&self) -> Result<Cluster, DevError> {
        self.find()?.ok_or_else(|| DevError::NoCluster(self.dir.clone()))
    }

    /// Saves the cluster atomically.
    pub(super) fn save(&self, cluster: &Cluster) -> Result<(), DevError> {
        let path = self.file();
        let temp_path = self.dir.join("cluster.json.new");
        let text =
            serde_json::to_vec_pretty(cluster).map_err(|error| DevError::InvalidClusterFile(path.clone(), error))?;
        fs::write(&temp_path, text).and_then(|()| fs::rename(&temp_path, &path)).map_err(DevError::io(&path))
    }

    /// Removes the cluster's files and its description.
    pub(super) fn clear(&self, cluster: &Cluster) -> Result<(), DevError> {
        // Remove the description last, so that an interrupted command can be repeated.
        for dir in cluster.nodes.iter().flat_map(|node| [node.dir.clone(), node.network_dir()]) {
            match fs::remove_dir_all(&dir) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(DevError::Io { path: dir, source: error });
                }
                _ => {}
            }
        }
        self.remove_cluster_file()
    }

    /// Removes the cluster's description and keeps its other files.
    pub(super) fn remove_cluster_file(&self) -> Result<(), DevError> {
        let path = self.file();
        match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(DevError::Io { path, source: error }),
            _ => Ok(()),
        }
    }
}

// === impl Cluster ===

impl Cluster {
    /// Returns the index of the node with this name.
    pub(super) fn position(&self, name: &str) -> Result<usize, DevError> {
        self.nodes.iter().position(|node| node.name == name).ok_or_else(|| DevError::NoNode {
            name: name.to_string(),
            nodes: self.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", "),
        })
    }

    /// Returns the number of running nodes.
    pub(super) fn running(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_running()).count()
    }
}

// === impl DevNode ===

impl DevNode {
    /// Creates a node under `dir`. Fails if its socket path would be too long.
    pub(super) fn new(dir: &Path, name: String, manager: bool, address: String) -> Result<Self, DevError> {
        let node = Self { dir: dir.join(&name), name, manager, address, node_id: String::new(), process: None };
        let length = node.socket().as_os_str().len();
        if length > MAX_SOCKET_PATH_BYTES { Err(DevError::LongPath(node.socket(), length)) } else { Ok(node) }
    }

    /// The Unix socket of the node's API.
    pub(super) fn socket(&self) -> PathBuf {
        self.dir.join("swarmlite.sock")
    }

    /// Its data directory.
    pub(super) fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The directory of the helper process that runs the swarm networks. All nodes of the cluster share it.
    pub(super) fn network_dir(&self) -> PathBuf {
        self.dir.with_file_name("network")
    }

    /// Its log file.
    pub(super) fn log(&self) -> PathBuf {
        self.dir.join("daemon.log")
    }

    /// The `IP:PORT` address at which other nodes join the swarm through this node.
    pub(super) fn remote(&self) -> String {
        format!("{}:{}", self.address, CONTROL_PORT)
    }

    /// Returns whether its process is running.
    pub(super) fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(ProcessId::is_alive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scratch(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("swarmlite-dev-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        dir
    }

    #[test]
    fn cluster_is_saved_loaded_and_cleared() {
        let dir = scratch("saved");
        let cluster_dir = ClusterDir::open(&dir).expect("opens");
        assert!(cluster_dir.find().expect("reads").is_none());
        assert!(matches!(cluster_dir.cluster(), Err(DevError::NoCluster(_))));
        let node = DevNode::new(&dir, "manager1".into(), true, "127.0.77.1".into()).expect("short path");
        fs::create_dir_all(node.data_dir()).expect("created");
        let cluster = Cluster {
            engine: EngineKind::Embedded,
            docker_host: String::new(),
            program: PathBuf::from("swarmlite"),
            nodes: vec![node],
        };
        cluster_dir.save(&cluster).expect("saves");
        let found = cluster_dir.cluster().expect("the saved cluster loads");
        assert_eq!(found.nodes[0].name, "manager1");
        assert_eq!(found.running(), 0);
        assert!(matches!(found.position("worker9"), Err(DevError::NoNode { .. })));
        cluster_dir.clear(&found).expect("clears");
        assert!(cluster_dir.find().expect("reads").is_none());
        assert!(!found.nodes[0].dir.exists());
        fs::remove_dir_all(&dir).expect("removed");
    }

    #[test]
    fn concurrent_commands_are_rejected() {
        let dir = scratch("lock");
        let first = ClusterDir::open(&dir).expect("opens");
        assert!(matches!(ClusterDir::open(&dir), Err(DevError::Busy(_))));
        drop(first);
        assert!(ClusterDir::open(&dir).is_ok());
        fs::remove_dir_all(&dir).expect("removed");
    }

    #[test]
    fn corrupt_file_and_long_path_are_errors() {
        let dir = scratch("damaged");
        let cluster_dir = ClusterDir::open(&dir).expect("opens");
        fs::write(cluster_dir.file(), "{").expect("written");
        assert!(matches!(cluster_dir.find(), Err(DevError::InvalidClusterFile(..))));
        let deep = dir.join("x".repeat(100));
        assert!(matches!(DevNode::new(&deep, "manager1".into(), true, String::new()), Err(DevError::LongPath(..))));
        fs::remove_dir_all(&dir).expect("removed");
    }
}
