//! Test support for running complete nodes in one process, on loopback addresses. Each node uses the embedded engine,
//! which simulates Docker.
#![allow(unreachable_pub)]

pub mod cfssl;

use api::{InitOptions, JoinOptions, Swarm as _, SwarmError};
use engine::EmbeddedEngine;
use engine::embedded::EmbeddedOptions;
use model::{ContainerSpec, Mode, NodeId, NodeState, Service, ServiceId, TaskSpec, TaskState, Timestamp, testing};
use seams::{Clock, Env, RandExt as _};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;
use store::{Check, Kind, ProposeError, Snapshot, StoreClient, Transaction};
use swarmlite_node::{Interfaces, ManagerThreads, Node, NodeConfig, NodeContext, OpenError, SledLogOpener};

/// The timeout of `until`. It is long to allow for busy hosts. Passing tests are not slowed down, because a wait ends
/// as soon as its condition holds.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

struct Loopback(IpAddr);

impl Interfaces for Loopback {
    fn addresses(&self) -> Vec<(String, IpAddr)> {
        vec![("lo".into(), self.0)]
    }
}

/// The system clock plus an adjustable offset in seconds.
#[derive(Clone, Default)]
pub struct OffsetClock(Arc<AtomicU64>);

impl OffsetClock {
    pub fn set_offset(&self, by: Duration) {
        self.0.store(by.as_secs(), Ordering::SeqCst);
    }
}

impl Clock for OffsetClock {
    fn unix_now(&self) -> Duration {
        seams::real::env().clock.unix_now() + Duration::from_secs(self.0.load(Ordering::SeqCst))
    }
}

/// A node that can be stopped and started again on the same disk and engine.
pub struct Host {
    pub ip: String,
    pub dir: tempfile::TempDir,
    pub engine: EmbeddedEngine,
    pub clock: OffsetClock,
    pub data_key_max_age: Duration,
    pub node: Option<Node>,
}

/// Gives each test its own loopback addresses, so that tests can run concurrently.
static NEXT_NET: AtomicU8 = AtomicU8::new(10);

pub fn new_net() -> u8 {
    NEXT_NET.fetch_add(1, Ordering::Relaxed)
}

/// Returns an address unique to this process, so that several test binaries can run concurrently too.
pub fn ip(net: u8, n: u8) -> String {
    format!("127.{}.{net}.{n}", 64 + std::process::id() % 128)
}

impl Host {
    pub async fn start(net: u8, n: u8) -> Host {
        Host::start_with(net, n, &OffsetClock::default()).await
    }

    pub async fn start_with(net: u8, n: u8, clock: &OffsetClock) -> Host {
        let mut host = Host { clock: clock.clone(), ..Host::stopped(&ip(net, n)) };
        host.boot().await;
        host
    }

    /// Creates a host whose daemon is not running yet.
    pub fn stopped(ip: &str) -> Host {
        // RUST_LOG shows the nodes' logs when a test fails.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _already_initialized = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let env = seams::real::env();
        let options = EmbeddedOptions { hostname: format!("host-{ip}"), ..EmbeddedOptions::default() };
        let engine = EmbeddedEngine::new(options, env.clock.clone(), env.rand.clone());
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data_key_max_age = NodeConfig::new(dir.path()).data_key_max_age;
        Host { ip: ip.to_owned(), dir, engine, clock: OffsetClock::default(), data_key_max_age, node: None }
    }

    pub fn env(&self) -> Env {
        Env { clock: Arc::new(self.clock.clone()), ..seams::real::env() }
    }

    pub fn context(&self) -> NodeContext {
        NodeContext {
            env: self.env(),
            engine: Arc::new(self.engine.clone()),
            engine_api: None,
            networks: Arc::default(),
            interfaces: Arc::new(Loopback(self.ip.parse().expect("an address"))),
            raft_logs: Arc::new(SledLogOpener),
            threads: ManagerThreads::real(),
            restic: None,
        }
    }

    pub async fn boot(&mut self) {
        self.try_boot().await.expect("the node starts");
    }

    pub async fn try_boot(&mut self) -> Result<(), OpenError> {
        let config = NodeConfig {
            listen_addr: format!("{}:2377", self.ip),
            data_key_max_age: self.data_key_max_age,
            ..NodeConfig::new(self.dir.path())
        };
        self.node = Some(Node::open(config, self.context()).await?);
        Ok(())
    }

    pub async fn halt(&mut self) {
        self.node.take().expect("the node is running").shutdown().await;
    }

    pub fn node(&self) -> &Node {
        self.node.as_ref().expect("the node is running")
    }

    pub fn id(&self) -> NodeId {
        self.node().local().node_id.expect("the node is in a swarm")
    }

    pub fn store(&self) -> Arc<dyn StoreClient> {
        self.node().store().expect("the node is a manager")
    }

    pub async fn join(&self, to: &Host, token: &str) -> Result<(), SwarmError> {
        let remote_addrs = vec![format!("{}:2377", to.ip)];
        self.node().join(JoinOptions { remote_addrs, join_token: token.to_owned(), ..Default::default() }).await
    }
}

pub async fn until<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> T {
    let waited = tokio::time::timeout(WAIT_TIMEOUT, async {
        loop {
            if let Some(found) = condition().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    waited.await.unwrap_or_else(|_| panic!("still waiting after {WAIT_TIMEOUT:?}: {what}"))
}

pub async fn state(host: &Host) -> Snapshot {
    host.store().current().await.expect("a linearizable read")
}

/// Starts a cluster with the given numbers of managers and workers. The first host initializes it.
pub async fn cluster(managers: u8, workers: u8) -> Vec<Host> {
    cluster_with(managers, workers, &OffsetClock::default(), InitOptions::default()).await
}

/// Like [`cluster`], with a shared adjustable clock and custom options.
pub async fn cluster_with(managers: u8, workers: u8, clock: &OffsetClock, options: InitOptions) -> Vec<Host> {
    let net = new_net();
    let mut hosts = vec![Host::start_with(net, 1, clock).await];
    hosts[0].node().init(options).await.expect("init");
    let tokens = state(&hosts[0]).await.cluster().expect("a cluster").join_tokens.clone();
    for n in 2..=managers + workers {
        let host = Host::start_with(net, n, clock).await;
        let token = if n <= managers { &tokens.manager } else { &tokens.worker };
        host.join(&hosts[0], token).await.expect("join");
        hosts.push(host);
    }
    all_ready(&hosts[0], hosts.len()).await;
    hosts
}

pub async fn all_ready(host: &Host, count: usize) {
    until("all nodes to be ready", async || {
        let ready = state(host).await.nodes().filter(|n| n.status.state == NodeState::Ready).count();
        (ready == count).then_some(())
    })
    .await;
}

pub fn service(name: &str, replicas: u64) -> Service {
    let container = ContainerSpec { image: "web:1".into(), ..Default::default() };
    let mut service = testing::service(name);
    service.id = seams::real::OsRand.id25().parse().expect("an id");
    service.spec.task = Arc::new(TaskSpec { runtime: container.into(), ..Default::default() });
    service.spec.mode = Mode::Replicated { replicas };
    service
}

pub async fn create(host: &Host, name: &str, replicas: u64) -> ServiceId {
    try_create(&*host.store(), name, replicas).await.expect("the service is created")
}

pub async fn try_create(store: &dyn StoreClient, name: &str, replicas: u64) -> Result<ServiceId, ProposeError> {
    let service = service(name, replicas);
    let id = service.id.clone();
    let mut tx = Transaction::new(Timestamp(1));
    tx.check(Check::NameFree { kind: Kind::Service, name: name.into() });
    tx.create(service);
    store.propose(tx).await.map(|_| id)
}

/// The running tasks of a service: (task, node).
pub fn running(state: &Snapshot, service: &ServiceId) -> Vec<(String, NodeId)> {
    let tasks = state.tasks_of_service(service);
    let running = tasks.filter(|t| t.should_run() && t.status.state == TaskState::Running);
    running.map(|t| (t.id.to_string(), t.node_id.clone().expect("a running task has a node"))).collect()
}

pub async fn until_running(host: &Host, service: &ServiceId, replicas: usize) -> Vec<(String, NodeId)> {
    until("the replicas to run", async || {
        let found = running(&state(host).await, service);
        (found.len() == replicas).then_some(found)
    })
    .await
}
