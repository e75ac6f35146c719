//! A simulated host and the daemon that runs on it.

use super::clock::SimClock;
use super::disk::SimDisk;
use super::host_network::HostNetwork;
use super::net::{SimNet, UdpFaults, Uplink};
use crate::event;
use crate::rng::SeededRand;
use agent::NodeNetworks;
use async_trait::async_trait;
use engine::Engine as _;
use engine::embedded::{EmbeddedEngine, EmbeddedOptions};
use model::{Resources, TrafficSample};
use node::{InjectedBugs, Interfaces, Node, NodeConfig, NodeContext, RaftLogOpener};
use parking_lot::Mutex;
use seams::{Env, Net as _, Tasks};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The port on which each node serves the Docker Engine HTTP API. Production uses a Unix socket.
pub const API_PORT: u16 = 2375;
pub(super) const DATA_DIR: &str = "/var/lib/swarmlite";
/// The delay before a daemon that failed to start is restarted, as systemd would do.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// In one of every `DATA_KEY_SEEDS` runs, managers keep rotating the keys that encrypt their data at rest. This makes
/// key rotation overlap with disk faults.
// Promise: rest-data-keys
const DATA_KEY_SEEDS: u64 = 3;
/// The maximum key age in the runs that keep rotating keys. Each rotation makes a manager compact its log.
const DATA_KEY_MAX_AGE: Duration = Duration::from_secs(8);
/// The name of a container that runs on every host. Swarmlite does not own this container and must not touch it.
pub(super) const FOREIGN_CONTAINER: &str = "foreign";

/// A simulated host: the state that survives daemon crashes.
pub struct SimHost {
    /// The hostname, such as `n1`.
    pub name: String,
    /// The IP address.
    pub ip: IpAddr,
    /// The disk.
    pub disk: SimDisk,
    /// The container engine.
    pub engine: EmbeddedEngine,
    /// The kernel's network state.
    pub(super) network: Arc<HostNetwork>,
    /// The wall clock.
    pub clock: Arc<SimClock>,
    /// The faults that apply to outgoing datagrams.
    pub udp: Arc<Mutex<UdpFaults>>,
    /// The limit on outgoing TCP bandwidth.
    pub uplink: Arc<Uplink>,
    rand: Arc<SeededRand>,
    bugs: InjectedBugs,
    /// `None` selects the production default.
    data_key_max_age: Option<Duration>,
    daemon: Mutex<DaemonState>,
}

/// The state of the running daemon.
#[derive(Default)]
struct DaemonState {
    node: Option<Node>,
    signals: Option<mpsc::UnboundedSender<DaemonSignal>>,
}

/// A signal from the simulator to a running daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DaemonSignal {
    /// Shut down gracefully, as on SIGTERM.
    Stop,
    /// Like `Stop`, at a shutdown of the host.
    HandOver,
    /// Simulate being descheduled for this long. All timers that expire in that time fire together.
    Stall(Duration),
    /// Report traffic, as the node's proxy does.
    Traffic(TrafficSample),
}

struct OneInterface(IpAddr);

impl Interfaces for OneInterface {
    fn addresses(&self) -> Vec<(String, IpAddr)> {
        vec![("lo".into(), Ipv4Addr::LOCALHOST.into()), ("eth0".into(), self.0)]
    }
}

struct SimRaftLogs {
    disk: SimDisk,
    tasks: Tasks,
}

#[async_trait]
impl RaftLogOpener for SimRaftLogs {
    async fn open(&self, dir: &Path) -> Result<Arc<dyn raft::LogStore>, raft::OpenLogError> {
        self.disk.check_space().map_err(|_| raft::OpenLogError::DiskFull { dir: dir.to_owned() })?;
        Ok(self.disk.open_log(&dir.join("log"), &self.tasks))
    }

    async fn inspect(&self, dir: &Path) -> Result<Arc<dyn raft::LogStore>, raft::OpenLogError> {
        Ok(self.disk.copy().open_log(&dir.join("log"), &self.tasks))
    }

    async fn move_dir(&self, from: &Path, to: &Path) -> std::io::Result<()> {
        self.disk.move_dir(from, to);
        Ok(())
    }
}

// === impl SimHost ===

impl SimHost {
    /// Creates a host with an empty disk.
    pub fn new(seed: u64, name: &str, ip: IpAddr, bugs: InjectedBugs) -> Arc<SimHost> {
        let rand = |part: &str| SeededRand::new(seed, &format!("{name} {part}"));
        let options = EmbeddedOptions {
            hostname: name.to_owned(),
            resources: Resources { nano_cpus: 4_000_000_000, memory_bytes: 8 << 30 },
            ..EmbeddedOptions::default()
        };
        // The engine has its own clock, which faults do not affect.
        let engine = EmbeddedEngine::new(options, Arc::new(SimClock::default()), Arc::new(rand("engine")));
        let network = HostNetwork::new(rand("cables").chance(500));
        engine.set_network_driver(network.clone());
        Arc::new(SimHost {
            name: name.to_owned(),
            ip,
            disk: SimDisk::new(rand("disk")),
            engine,
            network,
            clock: Arc::default(),
            udp: Arc::default(),
            uplink: Arc::default(),
            rand: Arc::new(rand("node")),
            bugs,
            data_key_max_age: (seed % DATA_KEY_SEEDS == 1).then_some(DATA_KEY_MAX_AGE),
            daemon: Mutex::default(),
        })
    }

    /// Returns the node, if the daemon is running.
    pub fn node(&self) -> Option<Node> {
        self.daemon.lock().node.clone()
    }

    /// Sends a signal to the daemon. Returns false if it is not running.
    pub fn send_signal(&self, signal: DaemonSignal) -> bool {
        self.daemon.lock().signals.as_ref().is_some_and(|signals| signals.send(signal).is_ok())
    }

    /// Drops all references to the node. Call this before the host's runtime is dropped.
    pub fn forget_daemon(&self) {
        *self.daemon.lock() = DaemonState::default();
        self.network.forget_daemon();
    }

    /// Runs the daemon until it is stopped. A crash drops this future.
    pub async fn run_daemon(self: Arc<Self>) -> turmoil::Result {
        let tasks = Tasks::new();
        let (signals, mut signal_receiver) = mpsc::unbounded_channel();
        self.daemon.lock().signals = Some(signals);
        self.create_foreign_container().await;
        let node = self.open(&tasks).await;
        let api = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), API_PORT);
        node.serve_api(self.net(&tasks).listen(api).await?, &tasks);
        self.daemon.lock().node = Some(node.clone());
        event!(self.name, "runs");
        while let Some(signal) = signal_receiver.recv().await {
            match signal {
                DaemonSignal::Stall(duration) => tokio::time::advance(duration).await,
                DaemonSignal::Traffic(sample) => node.record_traffic(sample),
                DaemonSignal::Stop => break,
                DaemonSignal::HandOver => {
                    node.hand_over().await;
                    break;
                }
            }
        }
        node.shutdown().await;
        tasks.shutdown(Duration::from_secs(5)).await;
        self.forget_daemon();
        event!(self.name, "stopped");
        Ok(())
    }

    async fn open(&self, tasks: &Tasks) -> Node {
        let env = Env {
            clock: self.clock.clone(),
            rand: self.rand.clone(),
            net: Arc::new(self.net(tasks)),
            disk: Arc::new(self.disk.clone()),
        };
        let mut networks = NodeNetworks::default();
        self.network.start(&self.engine, &env, &mut networks, tasks).await;
        let networks = Arc::new(networks);
        loop {
            let mut config = NodeConfig { injected_bugs: self.bugs, ..NodeConfig::new(DATA_DIR) };
            config.data_key_max_age = self.data_key_max_age.unwrap_or(config.data_key_max_age);
            let world = NodeContext {
                env: env.clone(),
                engine: Arc::new(self.engine.clone()),
                engine_api: None,
                networks: networks.clone(),
                interfaces: Arc::new(OneInterface(self.ip)),
                raft_logs: Arc::new(SimRaftLogs { disk: self.disk.clone(), tasks: tasks.clone() }),
                threads: node::ManagerThreads::default(),
                restic: None,
            };
            match Node::open(config, world).await {
                Ok(node) => return node,
                Err(error) => event!(self.name, "cannot start: {error}"),
            }
            tokio::time::sleep(RESTART_DELAY).await;
        }
    }

    fn net(&self, tasks: &Tasks) -> SimNet {
        SimNet::new(self.ip, self.rand.clone(), self.udp.clone(), self.uplink.clone(), tasks.clone())
    }

    /// Creates and starts [`FOREIGN_CONTAINER`] if it does not exist yet.
    async fn create_foreign_container(&self) {
        if self.engine.containers().iter().any(|c| c.name == FOREIGN_CONTAINER) {
            return;
        }
        let mut container = engine::NewContainer { name: FOREIGN_CONTAINER.into(), ..Default::default() };
        container.spec.image = "postgres".into();
        let created = self.engine.create(&container).await;
        let started = match created {
            Ok(id) => self.engine.start(&id).await,
            Err(error) => Err(error),
        };
        started.expect("the engine has no faults before the first daemon start");
    }
}
