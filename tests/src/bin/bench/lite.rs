//! Starts Swarmlite clusters for the benchmarks, and implements [`BenchCluster`] for them.

use crate::hosts::BenchCluster;
use crate::networks::HostPair;
use rustix::process::Signal;
use std::path::PathBuf;
use std::time::Duration;
use swarmlite_tests::network::{Network, NetworkKind};
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::{ApiClient, Cluster, ClusterOptions, Outcome, wait};

const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A Swarmlite cluster that stops when it is dropped. Its nodes either share one Docker Engine or use the embedded
/// (simulated) engine. When run as root, each node has its own network namespace.
pub(crate) struct SwarmliteCluster {
    cluster: Cluster,
    /// The engine, if this cluster started its own.
    _private: Option<OwnedEngine>,
}

struct OwnedEngine {
    engine: PrivateEngine,
    _network: Network,
    _dir: tempfile::TempDir,
}

// === impl SwarmliteCluster ===

impl SwarmliteCluster {
    /// Starts a cluster that uses the embedded engine.
    pub(crate) async fn embedded(workers: usize) -> Outcome<Self> {
        Self::embedded_with(workers, None).await
    }

    /// Starts a cluster that uses the embedded engine, optionally with a different binary.
    pub(crate) async fn embedded_with(workers: usize, binary: Option<PathBuf>) -> Outcome<Self> {
        let options =
            ClusterOptions { workers, network: network_kind(), embedded: true, binary, ..ClusterOptions::default() };
        Ok(Self { cluster: Cluster::start(options).await?, _private: None })
    }

    /// Starts a cluster on a private Docker Engine or, without root, on the existing engine.
    pub(crate) async fn on_docker(workers: usize) -> Outcome<Self> {
        let private = if network_kind() == NetworkKind::Namespaces { Some(OwnedEngine::start().await?) } else { None };
        let docker_host = private.as_ref().map(|private| private.engine.address());
        let options = ClusterOptions { workers, network: network_kind(), docker_host, ..ClusterOptions::default() };
        Ok(Self { cluster: Cluster::start(options).await?, _private: private })
    }
}

impl HostPair for Cluster {
    fn manager(&self) -> ApiClient {
        self.nodes[0].api()
    }

    fn cut_power(&mut self, host: usize) {
        self.cut_power(host);
    }

    fn engine(&self, host: usize) -> String {
        self.private_engines[host].address()
    }

    fn network(&self) -> &Network {
        Cluster::network(self)
    }
}

impl OwnedEngine {
    async fn start() -> Outcome<Self> {
        let dir = tempfile::Builder::new().prefix("de-").tempdir().map_err(|error| error.to_string())?;
        let network = Network::new(NetworkKind::Namespaces, 1)?;
        let mut engine = PrivateEngine::new(0, dir.path().join("e"));
        engine.up(&network).await?;
        Ok(Self { engine, _network: network, _dir: dir })
    }
}

/// Returns `Namespaces` when running as root, and otherwise `Loopback`, because creating namespaces requires root.
fn network_kind() -> NetworkKind {
    if rustix::process::geteuid().is_root() { NetworkKind::Namespaces } else { NetworkKind::Loopback }
}

impl BenchCluster for SwarmliteCluster {
    fn api(&self, host: usize) -> ApiClient {
        self.cluster.nodes[host].api()
    }

    fn node_id(&self, host: usize) -> String {
        self.cluster.nodes[host].id.clone()
    }

    fn len(&self) -> usize {
        self.cluster.nodes.len()
    }

    fn pid(&self, host: usize) -> Outcome<u32> {
        self.cluster.nodes[host].pid().ok_or_else(|| "the daemon is not running".into())
    }

    fn engines(&self) -> Vec<String> {
        self.cluster.engine.iter().map(|engine| engine.host.clone()).collect()
    }

    fn keeps_containers(&self) -> bool {
        true
    }

    async fn kill(&mut self, host: usize) -> Outcome<()> {
        self.cluster.nodes[host].kill()
    }

    async fn kill_host(&mut self, host: usize) -> Outcome<()> {
        self.cluster.nodes[host].kill()?;
        let engine = self.cluster.engine.clone().ok_or("no engine")?;
        engine.kill_containers_of(&self.cluster.nodes[host].id).await.map(drop)
    }

    fn request_stop(&mut self, host: usize) -> Outcome<()> {
        self.cluster.signal(host, Signal::TERM)
    }

    async fn wait_stopped(&mut self, host: usize) -> Outcome<()> {
        wait::until_sync("the old process exits", STOP_TIMEOUT, || {
            if self.cluster.nodes[host].is_running() { Err("it is still running".into()) } else { Ok(()) }
        })
        .await
    }

    async fn restart(&mut self, host: usize) -> Outcome<()> {
        self.cluster.restart(host).await
    }

    async fn wait_ready(&self) -> Outcome<()> {
        self.cluster.wait_all_ready().await?;
        self.cluster.leader().await.map(drop)
    }

    async fn tear_down(self) -> Outcome<()> {
        self.cluster.tear_down().await
    }
}
