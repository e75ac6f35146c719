//! One simulated machine, and the life of the node on it.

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
use model::Resources;
use node::{InjectedBugs, Interfaces, Node, NodeConfig, NodeContext, RaftLogOpener};
use parking_lot::Mutex;
use seams::{Env, Net as _, Tasks};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Where each node serves the Docker Engine HTTP API (in the real world: a unix socket).
pub const API_PORT: u16 = 2375;
/// Where each node keeps its state.
pub(super) const DATA_DIR: &str = "/var/lib/swarmlite";
/// A service manager starts a daemon that could not start again after so long.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// In one of so many seeds the nodes change their data keys all the time, under whatever befalls their disks.
// Promise: rest-data-keys
const DATA_KEY_SEEDS: u64 = 3;
/// And so old they get there: each change makes a manager compact its log.
const DATA_KEY_MAX_AGE: Duration = Duration::from_secs(8);
/// The name of the container on every machine that is nobody's business.
pub(super) const FOREIGN_CONTAINER: &str = "foreign";

/// A machine: what outlives its node's crashes.
pub struct SimHost {
    /// Its name, `n1` and so on.
    pub name: String,
    /// Its address.
    pub ip: IpAddr,
    /// Its disk.
    pub disk: SimDisk,
    /// Its container engine.
    pub engine: EmbeddedEngine,
    /// Its networks.
    pub(super) network: Arc<HostNetwork>,
    /// Its clock.
    pub clock: Arc<SimClock>,
    /// What befalls its datagrams.
    pub udp: Arc<Mutex<UdpFaults>>,
    /// What it can send.
    pub uplink: Arc<Uplink>,
    rand: Arc<SeededRand>,
    bugs: InjectedBugs,
    /// `None` for production's.
    data_key_max_age: Option<Duration>,
    daemon: Mutex<DaemonState>,
}

/// What lives between two crashes.
#[derive(Default)]
struct DaemonState {
    node: Option<Node>,
    signals: Option<mpsc::UnboundedSender<DaemonSignal>>,
}

/// What the world tells a running node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaemonSignal {
    /// Stop as on SIGTERM.
    Stop,
    /// Be stopped by the scheduler for so long: all timers that were due meanwhile fire at once.
    Stall(Duration),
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
        Ok(self.disk.open_log(dir, &self.tasks))
    }
}

// === impl SimHost ===

impl SimHost {
    /// A machine with an empty disk.
    pub fn new(seed: u64, name: &str, ip: IpAddr, bugs: InjectedBugs) -> Arc<SimHost> {
        let rand = |part: &str| SeededRand::new(seed, &format!("{name} {part}"));
        let options = EmbeddedOptions {
            hostname: name.to_owned(),
            resources: Resources { nano_cpus: 4_000_000_000, memory_bytes: 8 << 30 },
            ..EmbeddedOptions::default()
        };
        // The engine's containers live by a clock that nobody sets.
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

    /// The node, while it runs.
    pub fn node(&self) -> Option<Node> {
        self.daemon.lock().node.clone()
    }

    /// Tells the running node something; false when none runs.
    pub fn send_signal(&self, signal: DaemonSignal) -> bool {
        self.daemon.lock().signals.as_ref().is_some_and(|signals| signals.send(signal).is_ok())
    }

    /// Before the host's runtime is thrown away: nobody may hold a part of the node any more.
    pub fn forget_daemon(&self) {
        *self.daemon.lock() = DaemonState::default();
        self.network.forget_daemon();
    }

    /// One life of the node: from its start to a crash (then the future is dropped) or an ordered stop.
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
                DaemonSignal::Stop => break,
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

    /// Every machine has a container that is not ours. It must never be touched.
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
        started.expect("the engine has no faults before its node's first life");
    }
}
