//! Starts Swarmlite clusters for the benchmarks, and implements [`BenchCluster`] for them.

use crate::hosts::BenchCluster;
use crate::networks::HostPair;
use rustix::process::Signal;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use swarmlite_tests::network::{Network, NetworkKind};
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::{ApiClient, Cluster, ClusterOptions, Outcome, wait};

const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A Swarmlite cluster that stops when it is dropped. When run as root, each node has its own network namespace.
pub(crate) struct SwarmliteCluster {
    cluster: Cluster,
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
        Ok(Self { cluster: Cluster::start(options).await? })
    }

    /// Starts a cluster with one Docker Engine per node, like those of the other products. Without root, the nodes
    /// share the existing engine.
    pub(crate) async fn on_docker(workers: usize) -> Outcome<Self> {
        let network = network_kind();
        let private_engines = network == NetworkKind::Namespaces;
        let options = ClusterOptions { workers, network, private_engines, ..ClusterOptions::default() };
        Ok(Self { cluster: Cluster::start(options).await? })
    }
}

impl AsRef<Network> for SwarmliteCluster {
    fn as_ref(&self) -> &Network {
        self.cluster.network()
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

/// Returns the processes that run a daemon's binary in its PID namespace, including the daemon.
pub(crate) fn processes_beside(daemon: u32) -> Outcome<Vec<u32>> {
    let identity = |pid: u32| {
        let link = |name: &str| fs::read_link(format!("/proc/{pid}/{name}")).ok();
        link("exe").zip(link("ns/pid"))
    };
    let of_daemon = identity(daemon).ok_or("failed to read the daemon's executable and PID namespace")?;
    let entries = fs::read_dir("/proc").map_err(|error| format!("failed to list the processes: {error}"))?;
    let pids = entries.flatten().filter_map(|entry| entry.file_name().to_string_lossy().parse::<u32>().ok());
    Ok(pids.filter(|pid| identity(*pid).as_ref() == Some(&of_daemon)).collect())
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

    /// Includes the data path and the proxy. They outlive a daemon, so they need not be the current one's children.
    fn processes(&self, host: usize) -> Outcome<Vec<u32>> {
        let daemon = self.pid(host)?;
        if self.cluster.private_engines.is_empty() {
            // These nodes share one PID namespace, and run no data path.
            return Ok(vec![daemon]);
        }
        processes_beside(daemon)
    }

    fn separate_engine_pid(&self, host: usize) -> Outcome<Option<u32>> {
        self.cluster.private_engines.get(host).map(PrivateEngine::dockerd_pid).transpose()
    }

    fn engines(&self) -> Vec<String> {
        let shared = self.cluster.engine.iter().map(|engine| engine.host.clone());
        shared.chain(self.cluster.private_engines.iter().map(PrivateEngine::address)).collect()
    }

    fn keeps_containers(&self) -> bool {
        true
    }

    async fn kill(&mut self, host: usize) -> Outcome<()> {
        self.cluster.nodes[host].kill()
    }

    async fn kill_host(&mut self, host: usize) -> Outcome<()> {
        if !self.cluster.private_engines.is_empty() {
            self.cluster.cut_power(host);
            return Ok(());
        }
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
        let is_off = self.cluster.private_engines.get(host).is_some_and(|engine| engine.dockerd_pid().is_err());
        if is_off { self.cluster.power_up(host).await } else { self.cluster.restart(host).await }
    }

    async fn wait_ready(&self) -> Outcome<()> {
        self.cluster.wait_all_ready().await?;
        self.cluster.leader().await.map(drop)
    }

    async fn tear_down(self) -> Outcome<()> {
        self.cluster.tear_down().await
    }
}
