//! The inputs with which the daemon or the simulation starts a node: external dependencies, configuration and injected
//! bugs.

use crate::addr::{CONTROL_PORT, DATA_PATH_PORT, GOSSIP_PORT, Interfaces};
use crate::threads::ManagerThreads;
use agent::NodeNetworks;
use api::EngineDial;
use engine::Engine;
use model::BugSwitch;
use raft::{LogStore, MemoryLog, OpenLogError, RaftConfig, SledLog};
use restic::Restic;
use seams::Env;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The default rotation interval of the data key, which encrypts this node's state on disk. Rotation limits how much an
/// old copy of the key file can decrypt. Nonce collisions are not a reason to rotate, because nonces are 192 random
/// bits.
const DATA_KEY_MAX_AGE: Duration = Duration::from_secs(30 * 24 * 3600);

/// The external dependencies of one node.
#[derive(Clone)]
pub struct NodeContext {
    /// The clock, randomness, network and disk.
    pub env: Env,
    /// The container engine.
    pub engine: Arc<dyn Engine>,
    /// Connects to the engine's own API. The node forwards API requests there if it does not handle them itself. `None`
    /// if the engine has no API.
    pub engine_api: Option<Arc<dyn EngineDial>>,
    /// The node's connection to the swarm's networks.
    pub networks: Arc<NodeNetworks>,
    /// The host's addresses.
    pub interfaces: Arc<dyn Interfaces>,
    /// Opens the Raft log.
    pub raft_logs: Arc<dyn RaftLogOpener>,
    /// The dedicated runtimes for a manager.
    pub threads: ManagerThreads,
    /// Stores backups of the swarm's state in a repository. `None` for a simulated node, which cannot run `restic`.
    pub restic: Option<Arc<Restic>>,
}

/// A node's startup configuration.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The directory for the node's state.
    pub data_dir: PathBuf,
    /// The control port's address, as `ip[:port]` or `interface[:port]`.
    pub listen_addr: String,
    /// The address that other nodes use, or empty to detect it.
    pub advertise_addr: String,
    /// The UDP port for gossip.
    pub gossip_port: u16,
    /// The UDP port of the data path.
    pub data_path_port: u16,
    /// Overrides the engine's host name, for running several nodes on one host.
    pub hostname: Option<String>,
    /// The path of this node's API socket. A container that mounts Docker's socket gets this socket instead. With
    /// `None`, the container gets Docker's socket.
    pub api_socket: Option<PathBuf>,
    /// Raft's timings.
    pub raft: RaftConfig,
    /// The rotation interval of the data key, which encrypts this node's state on disk.
    pub data_key_max_age: Duration,
    /// Injected bugs, for the simulation only.
    pub injected_bugs: InjectedBugs,
}

/// Injected bugs for the simulation to catch. Only builds with the `injected-bugs` feature can turn them on.
#[derive(Debug, Clone, Copy, Default)]
pub struct InjectedBugs {
    /// Bugs in the state machine.
    pub store: StoreBugs,
    /// Bugs in the control loops.
    pub control: control::InjectedBugs,
    /// Bugs in the dispatcher.
    pub dispatcher: dispatcher::DispatcherBugs,
    /// Bugs in the agent.
    pub agent: agent::AgentBugs,
    /// A bug that makes managers accept nodes that were removed from the swarm.
    pub accept_removed: BugSwitch,
    /// Bugs in the comparison of histories.
    pub history: HistoryBugs,
}

/// Injected bugs for the simulation to catch. Only builds with the `injected-bugs` feature can turn them on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryBugs {
    /// A manager keeps voting whatever the other managers report.
    pub ignore_forks: BugSwitch,
    /// The manager with the newest state waits for a command instead of starting a new Raft group.
    pub never_regroup: BugSwitch,
}

/// Injected bugs for the simulation to catch. Only builds with the `injected-bugs` feature can turn them on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreBugs {
    /// Applies a transaction whose version checks failed.
    pub drop_checks: BugSwitch,
}

/// Opens the Raft log in a directory: sled in production, a simulated disk in the simulation.
#[async_trait::async_trait]
pub trait RaftLogOpener: Send + Sync + 'static {
    /// Opens the log, creating an empty one if needed.
    async fn open(&self, dir: &Path) -> Result<Arc<dyn LogStore>, OpenLogError>;

    /// Opens the log for reading, without changing or creating any file.
    async fn inspect(&self, dir: &Path) -> Result<Arc<dyn LogStore>, OpenLogError>;

    /// Returns whether the file of the open log in `dir` has been deleted. Writes to it would still succeed.
    fn is_deleted(&self, _dir: &Path) -> bool {
        false
    }

    /// Durably moves the directory of a closed log, or of its snapshots. Succeeds if it does not exist.
    async fn move_dir(&self, from: &Path, to: &Path) -> io::Result<()>;
}

/// Opens the production Raft log, without a disk reserve.
pub struct SledLogOpener;

#[async_trait::async_trait]
impl RaftLogOpener for SledLogOpener {
    fn is_deleted(&self, dir: &Path) -> bool {
        matches!(dir.join("log/log/db").try_exists(), Ok(false))
    }
    async fn open(&self, dir: &Path) -> Result<Arc<dyn LogStore>, OpenLogError> {
        ReservingLogOpener { reserve_bytes: 0 }.open(dir).await
    }

    async fn inspect(&self, dir: &Path) -> Result<Arc<dyn LogStore>, OpenLogError> {
        let dir = dir.join("log");
        match dir.try_exists() {
            Ok(false) => Ok(Arc::new(MemoryLog::new())),
            Ok(true) | Err(_) => Ok(Arc::new(SledLog::open_copy(&dir).await?)),
        }
    }

    #[allow(clippy::disallowed_methods)] // this implements the I/O trait
    async fn move_dir(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        let moved = seams::spawn_blocking(move || {
            if !from.try_exists()? {
                return Ok(());
            }
            SledLog::release_reserve(&from)?;
            std::fs::rename(&from, &to)?;
            [to.parent(), from.parent()].into_iter().flatten().try_for_each(|dir| std::fs::File::open(dir)?.sync_all())
        });
        moved.await.map_err(io::Error::other)?
    }
}

/// Opens the production Raft log with a disk reserve.
pub struct ReservingLogOpener {
    /// The disk space that only the log can use.
    pub reserve_bytes: u64,
}

#[async_trait::async_trait]
impl RaftLogOpener for ReservingLogOpener {
    fn is_deleted(&self, dir: &Path) -> bool {
        SledLogOpener.is_deleted(dir)
    }
    async fn open(&self, dir: &Path) -> Result<Arc<dyn LogStore>, OpenLogError> {
        Ok(Arc::new(SledLog::open_with_reserve(&dir.join("log"), self.reserve_bytes).await?))
    }

    async fn inspect(&self, dir: &Path) -> Result<Arc<dyn LogStore>, OpenLogError> {
        SledLogOpener.inspect(dir).await
    }

    async fn move_dir(&self, from: &Path, to: &Path) -> io::Result<()> {
        SledLogOpener.move_dir(from, to).await
    }
}

// === impl NodeConfig ===

impl NodeConfig {
    /// Creates a configuration with Docker's defaults.
    pub fn new(data_dir: impl Into<PathBuf>) -> NodeConfig {
        NodeConfig {
            data_dir: data_dir.into(),
            listen_addr: format!("0.0.0.0:{}", CONTROL_PORT),
            advertise_addr: String::new(),
            gossip_port: GOSSIP_PORT,
            data_path_port: DATA_PATH_PORT,
            hostname: None,
            api_socket: None,
            raft: RaftConfig::default(),
            data_key_max_age: DATA_KEY_MAX_AGE,
            injected_bugs: InjectedBugs::default(),
        }
    }
}
