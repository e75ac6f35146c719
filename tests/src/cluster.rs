//! Starts a swarm of real daemon processes for end-to-end tests, and injects faults into it.

use crate::engine::{Bystander, Engine};
use crate::external_client::{self, ExternalClient};
use crate::network::{Network, NetworkKind};
use crate::node::{self, Node};
use crate::private_engine::PrivateEngine;
use crate::{ApiClient, ApiError, Outcome, wait};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

/// How long a cluster may take until all nodes are ready, or until the managers agree on a leader.
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The configuration of a test cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// Number of managers.
    pub managers: usize,
    /// Number of workers.
    pub workers: usize,
    /// Whether each node gets an isolated host with its own engine, so that container traffic crosses between hosts.
    pub private_engines: bool,
    /// Additional `dockerd` arguments for the private engines, by node index.
    pub engine_args: Vec<Vec<String>>,
    /// The number of additional hosts without a node. They follow the external client in the network.
    pub spare_hosts: usize,
    /// How the nodes are connected.
    pub network: NetworkKind,
    /// A node index and a size in bytes. That node's data directory is placed on a file system of this size.
    pub small_disk: Option<(usize, u64)>,
    /// Whether the nodes use the embedded engine, which only simulates containers, instead of Docker.
    pub embedded: bool,
    /// The shared engine's address. Defaults to the result of [`Engine::find`].
    pub docker_host: Option<String>,
    /// The binary under test. Defaults to [`node::binary`].
    pub binary: Option<PathBuf>,
}

/// A test cluster. Dropping it removes its processes, namespaces and files.
pub struct Cluster {
    /// The nodes, with managers first.
    pub nodes: Vec<Node>,
    /// The shared engine. `None` with the embedded engine or private engines.
    pub engine: Option<Engine>,
    /// Each node's engine, if the nodes have private engines.
    pub private_engines: Vec<PrivateEngine>,
    /// Unrelated containers that Swarmlite must not touch.
    pub bystanders: Vec<Bystander>,
    network: Network,
    options: ClusterOptions,
    dir: Option<tempfile::TempDir>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            managers: 3,
            workers: 2,
            private_engines: false,
            engine_args: Vec::new(),
            spare_hosts: 0,
            network: NetworkKind::Namespaces,
            small_disk: None,
            embedded: false,
            docker_host: None,
            binary: None,
        }
    }
}

// === impl Cluster ===

impl Cluster {
    /// Starts the daemons without creating a swarm.
    pub async fn start_daemons(options: ClusterOptions) -> Outcome<Self> {
        let engine = match &options.docker_host {
            _ if options.embedded || options.private_engines => None,
            Some(host) => Some(Engine::at(host).await?.with_images().await?),
            None => Some(Engine::find().await?.with_images().await?),
        };
        let dir = tempfile::Builder::new().prefix("sl-").tempdir().map_err(|error| error.to_string())?;
        let count = options.managers + options.workers;
        // With private engines, reserve one extra address for the external client.
        let network =
            Network::new(options.network, count + usize::from(options.private_engines) + options.spare_hosts)?;
        let (nodes, engines, bystanders) = (Vec::new(), Vec::new(), Vec::new());
        let mut cluster =
            Self { nodes, engine, private_engines: engines, bystanders, network, options, dir: Some(dir) };
        for index in 0..count {
            let node_dir = cluster.dir().join(format!("n{}", index + 1));
            let node = Node::new(index, index < cluster.options.managers, cluster.network.address(index), node_dir)?;
            cluster.nodes.push(node);
        }
        if let Some((index, bytes)) = cluster.options.small_disk {
            mount_small_disk(&cluster.nodes[index], bytes)?;
        }
        if cluster.options.private_engines {
            let mut engines: Vec<_> = (0..count)
                .map(|host| {
                    let args = cluster.options.engine_args.get(host).map(Vec::as_slice).unwrap_or_default();
                    PrivateEngine::new(host, cluster.dir().join(format!("e{}", host + 1))).with_args(args)
                })
                .collect();
            futures::future::try_join_all(engines.iter_mut().map(|private_engine| private_engine.up(&cluster.network)))
                .await?;
            cluster.private_engines = engines;
        }
        for index in 0..count {
            cluster.spawn(index)?;
        }
        for node in &mut cluster.nodes {
            node.wait_responsive().await?;
        }
        Ok(cluster)
    }

    /// Starts a cluster and waits until all its nodes are ready.
    pub async fn start(options: ClusterOptions) -> Outcome<Self> {
        let started = tokio::time::Instant::now();
        let mut cluster = Self::start_daemons(options).await?;
        cluster.init_and_join().await?;
        let engine = cluster.engine.clone();
        if let Some(engine) = engine {
            let tag = cluster.nodes[0].id.clone();
            cluster.bystanders = engine.start_bystanders(&tag).await?;
        }
        // Use standard error, because the benchmark prints JSON to standard output.
        eprintln!(
            "    a cluster of {} managers and {} workers is ready after {:.1} s",
            cluster.options.managers,
            cluster.options.workers,
            started.elapsed().as_secs_f64()
        );
        Ok(cluster)
    }

    /// Creates a swarm of the daemons from [`Cluster::start_daemons`], and waits until all its nodes are ready.
    pub async fn init_and_join(&mut self) -> Outcome<()> {
        self.nodes[0].init().await?;
        let (manager, worker) = self.tokens().await?;
        let remote = self.nodes[0].control_addr();
        for node in &mut self.nodes[1..] {
            let token = if node.manager { &manager } else { &worker };
            node.join(&remote, token).await?;
        }
        self.wait_all_ready().await
    }

    /// Returns the manager and worker join tokens.
    pub async fn tokens(&self) -> Outcome<(String, String)> {
        let swarm = self.nodes[0].api().get("/swarm").await?;
        let token = |role: &str| {
            swarm["JoinTokens"][role].as_str().map(String::from).ok_or_else(|| format!("no token in {swarm}"))
        };
        Ok((token("Manager")?, token("Worker")?))
    }

    /// Starts or restarts a node's daemon without waiting for it.
    pub fn spawn(&mut self, index: usize) -> Outcome<()> {
        let (command, args) = match self.private_engines.get(index) {
            Some(private_engine) => {
                (private_engine.command(&self.binary())?, vec!["--docker-host".into(), private_engine.address()])
            }
            None => (self.network.command(index, &self.binary()), self.engine_args()),
        };
        self.nodes[index].start(command, &args)
    }

    /// Sets the binary for nodes that are started from now on.
    pub fn use_binary(&mut self, binary: PathBuf) {
        self.options.binary = Some(binary);
    }

    fn binary(&self) -> PathBuf {
        self.options.binary.clone().unwrap_or_else(node::binary)
    }

    fn engine_args(&self) -> Vec<String> {
        match &self.engine {
            // Disable Swarmlite's network driver. Several nodes share this engine, but the engine can use only one
            // node's driver.
            Some(engine) => vec!["--network-socket=".into(), "--docker-host".into(), engine.host.clone()],
            None => vec!["--engine".to_string(), "embedded".into()],
        }
    }

    /// Starts an extra daemon on its own address, outside the swarm. Dropping the returned node stops the daemon.
    pub async fn start_standalone_node(&self) -> Outcome<Node> {
        if self.options.network != NetworkKind::Loopback {
            return Err("an extra node has no network namespace: use NetworkKind::Loopback".into());
        }
        let mut node = self.new_node(self.nodes.len(), "stranger")?;
        self.spawn_node(&mut node)?;
        node.wait_responsive().await?;
        Ok(node)
    }

    /// Creates a node without starting it. The node uses the address of `host` and a new directory called `name`.
    pub fn new_node(&self, host: usize, name: &str) -> Outcome<Node> {
        Node::new(host, host < self.options.managers, self.network.address(host), self.dir().join(name))
    }

    /// Starts the daemon of a node from [`Cluster::new_node`] without waiting for it.
    pub fn spawn_node(&self, node: &mut Node) -> Outcome<()> {
        node.start(self.network.command(node.index, &self.binary()), &self.engine_args())
    }

    /// Restarts a node's daemon, and waits until its API responds.
    pub async fn restart(&mut self, index: usize) -> Outcome<()> {
        self.spawn(index)?;
        self.nodes[index].wait_responsive().await
    }

    /// Cuts the power of a node's host.
    pub fn cut_power(&mut self, index: usize) {
        self.private_engines[index].kill();
    }

    /// Starts a host after a power cut, and then its daemon.
    pub async fn power_up(&mut self, index: usize) -> Outcome<()> {
        self.private_engines[index].up(&self.network).await?;
        self.restart(index).await
    }

    /// Like [`Cluster::power_up`], but starts the data path with the engine, as the systemd units do. Without it, the
    /// engine waits 15 s for each container that it cleans up.
    pub async fn boot(&mut self, index: usize) -> Outcome<()> {
        self.private_engines[index].start(&self.network)?;
        let (engine, node) = (&self.private_engines[index], &self.nodes[index]);
        let mut setsid =
            wait::until_sync("the host boots", READY_TIMEOUT, || engine.command("setsid".as_ref())).await?;
        let log = std::fs::File::options().append(true).open(node.log_path()).map_err(|error| error.to_string())?;
        setsid.arg("--fork").arg(self.binary()).args(["data-path", "--data-dir"]).arg(node.data_dir());
        let started = setsid.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).status();
        started.map_err(|error| format!("failed to start the data path of {}: {error}", node.name()))?;
        engine.wait_ready().await?;
        self.restart(index).await
    }

    /// Starts an external client that continuously sends requests to the addresses in turn.
    pub fn start_client(&self, addresses: Vec<SocketAddr>) -> Outcome<ExternalClient> {
        ExternalClient::start(self.network.namespace_path(self.nodes.len()), addresses)
    }

    /// Returns the network of the nodes and the external client.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the external client's address.
    pub fn external_address(&self) -> String {
        self.network.address(self.nodes.len())
    }

    /// Sends one request from the external client, and returns the response body.
    pub async fn fetch(&self, address: SocketAddr, path: &str) -> Outcome<String> {
        external_client::fetch(self.network.namespace_path(self.nodes.len()), address, path).await
    }

    /// Disconnects a node from the network.
    pub fn disconnect(&self, index: usize) -> Outcome<()> {
        self.network.disconnect(index)
    }

    /// Drops a node's inbound traffic. The node can still send.
    pub fn block_inbound(&self, index: usize) -> Outcome<()> {
        self.network.block_inbound(index)
    }

    /// Restores a node's connectivity.
    pub fn heal(&self, index: usize) -> Outcome<()> {
        self.network.heal(index)
    }

    /// Returns the managers.
    pub fn managers(&self) -> &[Node] {
        &self.nodes[..self.options.managers]
    }

    /// Returns an API client for each manager.
    pub fn apis(&self) -> Vec<ApiClient> {
        self.managers().iter().map(Node::api).collect()
    }

    /// Returns the IDs of all nodes.
    pub fn ids(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.id.clone()).collect()
    }

    /// Waits until the first manager reports every node as ready and every manager as reachable.
    pub async fn wait_all_ready(&self) -> Outcome<()> {
        wait::until("all nodes are ready", READY_TIMEOUT, || async {
            let listed = self.nodes[0].nodes().await?;
            for node in &self.nodes {
                let entry = listed
                    .iter()
                    .find(|other| other["ID"] == node.id.as_str())
                    .ok_or_else(|| format!("{} is not listed", node.name()))?;
                let reachable = !node.manager || entry["ManagerStatus"]["Reachability"] == "reachable";
                if entry["Status"]["State"] != "ready" || !reachable {
                    return Err(format!("{} is {} {}", node.name(), entry["Status"], entry["ManagerStatus"]));
                }
            }
            Ok(())
        })
        .await
    }

    /// Waits until the given managers agree on a leader among them, and returns its index.
    pub async fn leader_among(&self, managers: &[usize]) -> Outcome<usize> {
        wait::until("one leader", READY_TIMEOUT, || async {
            let mut agreed: Option<String> = None;
            for index in managers {
                let leaders: Vec<String> = self.nodes[*index].nodes().await?.iter().filter_map(leader_id).collect();
                let [leader] = leaders.as_slice() else {
                    return Err(format!("{} sees {} leaders", self.nodes[*index].name(), leaders.len()));
                };
                if agreed.get_or_insert_with(|| leader.clone()) != leader {
                    return Err("the managers report different leaders".into());
                }
            }
            let leader = agreed.unwrap_or_default();
            let leader_index = self
                .nodes
                .iter()
                .position(|node| node.id == leader)
                .ok_or("the leader is not a node of this cluster")?;
            // The managers may still report an old leader that is unreachable.
            if managers.contains(&leader_index) {
                Ok(leader_index)
            } else {
                Err(format!("the managers still report {} as the leader", self.nodes[leader_index].name()))
            }
        })
        .await
    }

    /// Waits until all managers agree on a leader, and returns its index.
    pub async fn leader(&self) -> Outcome<usize> {
        let all: Vec<usize> = (0..self.options.managers).collect();
        self.leader_among(&all).await
    }

    /// Creates a replicated service through the manager at index `via`, and returns its ID.
    pub async fn create_service(&self, via: usize, name: &str, image: &str, replicas: u64) -> Outcome<String> {
        let spec = service_spec(name, image, replicas);
        let created = self.nodes[via].api().post("/services/create", &spec).await?;
        created["ID"].as_str().map(String::from).ok_or_else(|| format!("no id in {created}"))
    }

    /// Sends a signal to a node's process.
    pub fn signal(&self, index: usize, signal: Signal) -> Outcome<()> {
        self.nodes[index].signal(signal)
    }

    /// Returns the end of each daemon's log. Keeps the cluster's files if `SWARMLITE_TEST_KEEP` is set.
    pub fn failure_report(&mut self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            text.push_str(&format!("  {} ({}):\n{}\n", node.name(), node.id, node.log_tail(12)));
        }
        if std::env::var_os("SWARMLITE_TEST_KEEP").is_some()
            && let Some(dir) = self.dir.take()
        {
            text.push_str(&format!("  kept: {}\n", dir.keep().display()));
        }
        text
    }

    fn dir(&self) -> PathBuf {
        self.dir.as_ref().map(|dir| dir.path().to_path_buf()).unwrap_or_default()
    }

    /// Runs a scenario and then tears the cluster down, even if the scenario fails. The error includes the daemons'
    /// logs.
    pub async fn run_scenario(mut self, scenario: impl AsyncFnOnce(&mut Cluster) -> Outcome<()>) -> Outcome<()> {
        let outcome = scenario(&mut self).await;
        let outcome = outcome.map_err(|error| format!("{error}\n{}", self.failure_report()));
        let cleaned = self.tear_down().await;
        outcome.and(cleaned)
    }

    /// Stops all daemons and removes their containers. Dropping the cluster also kills the daemons, but leaves the
    /// containers.
    pub async fn tear_down(mut self) -> Outcome<()> {
        let ids = self.ids();
        for node in &mut self.nodes {
            if node.pid().is_some() {
                node.kill()?;
            }
        }
        if let Some(engine) = &self.engine {
            engine.remove(&engine.containers_of(&ids).await?).await?;
            for bystander in &self.bystanders {
                let _ = engine.api.delete(&format!("/containers/{}?force=true", bystander.id())).await;
            }
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some((index, _)) = self.options.small_disk
            && let Some(node) = self.nodes.get_mut(index)
        {
            if node.pid().is_some() {
                let _ = node.kill();
            }
            let _ = Command::new("umount").arg(node.data_dir()).output();
        }
    }
}

fn mount_small_disk(node: &Node, bytes: u64) -> Outcome<()> {
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"]).arg(node.data_dir());
    let output = mount.output().map_err(|error| format!("failed to run mount: {error}"))?;
    if output.status.success() { Ok(()) } else { Err(format!("mount: {}", String::from_utf8_lossy(&output.stderr))) }
}

fn leader_id(node: &Value) -> Option<String> {
    (node["ManagerStatus"]["Leader"] == true).then(|| node["ID"].as_str().unwrap_or_default().to_string())
}

/// Returns the spec of a replicated service, as `docker service create` sends it.
pub fn service_spec(name: &str, image: &str, replicas: u64) -> Value {
    json!({
        "Name": name,
        "Labels": {},
        "TaskTemplate": { "ContainerSpec": { "Image": image }, "RestartPolicy": { "Condition": "any", "Delay": 1_000_000_000u64 } },
        "Mode": { "Replicated": { "Replicas": replicas } },
        "EndpointSpec": { "Mode": "vip" },
    })
}

/// Updates a service's spec, and retries after version conflicts.
pub async fn update_service(api: &ApiClient, name: &str, change: impl Fn(&mut Value)) -> Result<(), ApiError> {
    for _ in 0..20 {
        let service = api.get(&format!("/services/{name}")).await?;
        let mut spec = service["Spec"].clone();
        change(&mut spec);
        match api.post(&format!("/services/{name}/update?version={}", service["Version"]["Index"]), &spec).await {
            Err(ApiError::Rejected { message, .. }) if message.contains("out of sequence") => {}
            outcome => return outcome.map(drop),
        }
    }
    Err(ApiError::Broken(format!("failed to update service {name}: too many version conflicts")))
}

/// Updates a service's image, and waits until the update completes.
pub async fn update_image(api: &ApiClient, name: &str, image: &str, limit: Duration) -> Outcome<()> {
    update_service(api, name, |spec| spec["TaskTemplate"]["ContainerSpec"]["Image"] = image.into()).await?;
    wait::until("the update completes", limit, || async {
        let service = api.get(&format!("/services/{name}")).await?;
        let state = &service["UpdateStatus"]["State"];
        if state == "completed" { Ok(()) } else { Err(state.to_string()) }
    })
    .await
}

/// Prints a progress line of a test.
pub fn log_step(line: &str) {
    println!("    {line}");
}
