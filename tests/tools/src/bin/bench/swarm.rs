//! Runs Docker Swarm as a [`BenchCluster`], so that the benchmarks can compare it with Swarmlite. Each node is a
//! separate `dockerd` in its own network namespace.

use crate::hosts::{BenchCluster, TIMEOUT};
use crate::networks::HostPair;
use serde_json::{Value, json};
use swarmlite_tests::network::{Network, NetworkKind};
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::{ApiClient, Outcome, wait};

const PORT: u16 = 2377;

/// A cluster of Docker Engines in swarm mode. Dropping the cluster stops the engines.
pub(crate) struct DockerSwarm {
    engines: Vec<PrivateEngine>,
    ids: Vec<String>,
    network: Network,
    _dir: tempfile::TempDir,
}

// === impl DockerSwarm ===

impl DockerSwarm {
    /// Starts a swarm.
    pub(crate) async fn start(managers: usize, workers: usize) -> Outcome<Self> {
        if !rustix::process::geteuid().is_root() {
            return Err("running engines in network namespaces requires root".into());
        }
        let dir = tempfile::Builder::new().prefix("ds-").tempdir().map_err(|error| error.to_string())?;
        // The extra address is for an external client.
        let network = Network::new(NetworkKind::Namespaces, managers + workers + 1)?;
        let engines = (0..managers + workers).map(|host| PrivateEngine::new(host, dir.path().join(format!("h{host}"))));
        let mut swarm = Self { engines: engines.collect(), ids: Vec::new(), network, _dir: dir };
        for engine in &mut swarm.engines {
            engine.up(&swarm.network).await?;
        }
        swarm.init_and_join(managers).await?;
        Ok(swarm)
    }

    async fn init_and_join(&mut self, managers: usize) -> Outcome<()> {
        let remote = format!("{}:{PORT}", self.network.address(0));
        let first = self.engines[0].api();
        first.post("/swarm/init", &json!({ "ListenAddr": format!("0.0.0.0:{PORT}"), "AdvertiseAddr": remote })).await?;
        let tokens = first.get("/swarm").await?["JoinTokens"].clone();
        for host in 1..self.engines.len() {
            let token = &tokens[if host < managers { "Manager" } else { "Worker" }];
            let address = format!("{}:{PORT}", self.network.address(host));
            let join = json!({ "ListenAddr": format!("0.0.0.0:{PORT}"), "AdvertiseAddr": address, "RemoteAddrs": [remote], "JoinToken": token });
            self.engines[host].api().post("/swarm/join", &join).await?;
        }
        for engine in &self.engines {
            let api = engine.api();
            let id = wait::until("the node has joined", TIMEOUT, || async {
                let info = api.get("/info").await?;
                let id = info["Swarm"]["NodeID"].as_str().filter(|id| !id.is_empty());
                id.map(String::from).ok_or_else(|| "it has no node ID yet".to_string())
            });
            self.ids.push(id.await?);
        }
        self.wait_ready().await
    }
}

impl AsRef<Network> for DockerSwarm {
    fn as_ref(&self) -> &Network {
        &self.network
    }
}

impl HostPair for DockerSwarm {
    fn manager(&self) -> ApiClient {
        self.engines[0].api()
    }

    fn cut_power(&mut self, host: usize) {
        self.engines[host].kill();
    }

    fn engine(&self, host: usize) -> String {
        self.engines[host].address()
    }

    fn network(&self) -> &Network {
        &self.network
    }
}

impl BenchCluster for DockerSwarm {
    fn api(&self, host: usize) -> ApiClient {
        self.engines[host].api()
    }

    fn node_id(&self, host: usize) -> String {
        self.ids[host].clone()
    }

    fn len(&self) -> usize {
        self.engines.len()
    }

    fn pid(&self, host: usize) -> Outcome<u32> {
        self.engines[host].dockerd_pid()
    }

    fn engines(&self) -> Vec<String> {
        self.engines.iter().map(PrivateEngine::address).collect()
    }

    fn keeps_containers(&self) -> bool {
        false
    }

    async fn kill(&mut self, host: usize) -> Outcome<()> {
        self.engines[host].kill();
        Ok(())
    }

    async fn kill_host(&mut self, host: usize) -> Outcome<()> {
        self.kill(host).await
    }

    fn request_stop(&mut self, host: usize) -> Outcome<()> {
        self.engines[host].request_stop()
    }

    async fn wait_stopped(&mut self, host: usize) -> Outcome<()> {
        self.engines[host].wait_stopped().await
    }

    async fn restart(&mut self, host: usize) -> Outcome<()> {
        self.engines[host].kill();
        self.engines[host].up(&self.network).await
    }

    async fn wait_ready(&self) -> Outcome<()> {
        let api = self.engines[0].api();
        wait::until("all nodes are ready", TIMEOUT, || async {
            let nodes = api.get("/nodes").await?;
            let is_ready = |node: &&Value| {
                let reachable = node["ManagerStatus"].is_null() || node["ManagerStatus"]["Reachability"] == "reachable";
                node["Status"]["State"] == "ready" && reachable
            };
            let ready = nodes.as_array().into_iter().flatten().filter(is_ready).count();
            if ready == self.engines.len() { Ok(()) } else { Err(format!("{ready} are ready")) }
        })
        .await
    }

    async fn tear_down(self) -> Outcome<()> {
        Ok(())
    }
}
