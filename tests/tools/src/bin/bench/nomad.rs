//! Runs a Nomad cluster for the benchmarks, and implements [`BenchCluster`] for it. Each host has its own Docker Engine
//! and one Nomad agent. The Nomad servers also act as clients, so that they run tasks as swarm managers do.

use crate::hosts::{self, BenchCluster, MANAGERS, TIMEOUT};
use rustix::process::Signal;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value, json};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::{fs, io};
use swarmlite_tests::network::{Network, NetworkKind};
use swarmlite_tests::private_engine::{PrivateEngine, remove_cgroup};
use swarmlite_tests::programs::{BackgroundProcess, from_conda_forge};
use swarmlite_tests::{ApiClient, Outcome, image, wait};
use tokio::net::{TcpSocket, UnixListener, UnixStream};
use tokio::task::JoinSet;

pub(crate) const VERSION: &str = "1.11";
/// Shorter heartbeat settings for the tuned Nomad cluster. Nomad's default for both is 10 s.
pub(crate) const TUNED_HEARTBEATS: [&str; 2] = [r#"min_heartbeat_ttl = "1s""#, r#"heartbeat_grace = "2s""#];
const HTTP_PORT: u16 = 4646;

/// A Nomad cluster. Dropping it stops the agents and their engines.
pub(crate) struct NomadCluster {
    program: PathBuf,
    agents: Vec<Option<BackgroundProcess>>,
    engines: Vec<PrivateEngine>,
    ids: Vec<String>,
    relays: JoinSet<()>,
    network: Network,
    dir: tempfile::TempDir,
    /// The cgroups that the agents create and do not remove.
    cgroups: Vec<PathBuf>,
}

// === impl NomadCluster ===

impl NomadCluster {
    /// Starts a cluster. `settings` are additional lines for the `server` block.
    pub(crate) async fn start(workers: usize, settings: &[&str]) -> Outcome<Self> {
        let count = MANAGERS + workers;
        let network = Network::new(NetworkKind::Namespaces, count)?;
        let dir = tempfile::Builder::new().prefix("dn-").tempdir().map_err(|error| error.to_string())?;
        let controllers = fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten();
        let cgroups = controllers.map(|entry| entry.path().join("nomad"));
        let mut cluster = Self {
            program: from_conda_forge("nomad", VERSION)?.join("nomad"),
            agents: (0..count).map(|_| None).collect(),
            engines: (0..count).map(|host| PrivateEngine::new(host, dir.path().join(format!("h{host}")))).collect(),
            ids: Vec::new(),
            relays: JoinSet::new(),
            network,
            dir,
            cgroups: cgroups
                .chain([PathBuf::from("/sys/fs/cgroup/nomad.slice")])
                .filter(|path| !path.exists())
                .collect(),
        };
        for host in 0..count {
            fs::write(cluster.path(host, "hcl"), cluster.config(host, settings)).map_err(|error| error.to_string())?;
            let listener = UnixListener::bind(cluster.path(host, "sock")).map_err(|error| error.to_string())?;
            cluster.relays.spawn(relay(listener, cluster.network.namespace_path(host)));
            cluster.restart(host).await?;
        }
        for host in 0..count {
            let id = cluster.wait_agent(host).await?;
            cluster.ids.push(id);
        }
        Ok(cluster)
    }

    fn path(&self, host: usize, extension: &str) -> PathBuf {
        self.dir.path().join(format!("nomad-{host}.{extension}"))
    }

    fn config(&self, host: usize, settings: &[&str]) -> String {
        let servers: Vec<String> = (0..MANAGERS).map(|server| self.network.address(server)).collect();
        include_str!("nomad.hcl")
            .replace("$DATA_DIR", &self.path(host, "data").to_string_lossy())
            .replace("$ADDRESS", &self.network.address(host))
            .replace("$IS_SERVER", &(host < MANAGERS).to_string())
            .replace("$SERVERS", &json!(servers).to_string())
            .replace("$SETTINGS", &settings.join("\n"))
            .replace("$ENGINE", &self.engines[host].address())
    }

    /// Waits until an agent can run containers and all servers are Raft voters. Returns the agent's node ID.
    async fn wait_agent(&self, host: usize) -> Outcome<String> {
        let api = self.api(host);
        let ready = wait::until("the Nomad agent is ready", TIMEOUT, || async {
            let agent = api.get("/v1/agent/self").await?;
            let id = agent["stats"]["client"]["node_id"].as_str().ok_or("it has no node ID")?;
            let node = api.get(&format!("/v1/node/{id}")).await?;
            if node["Status"] != "ready" || node["Drivers"]["docker"]["Healthy"] != true {
                return Err(format!("its status is {}, with the drivers {}", node["Status"], node["Drivers"]));
            }
            let raft = api.get("/v1/operator/raft/configuration").await?;
            let voters = items(&raft["Servers"]).filter(|server| server["Voter"] == true).count();
            if voters == MANAGERS { Ok(id.to_owned()) } else { Err(format!("{voters} servers vote")) }
        });
        ready.await.map_err(|error| {
            format!("{error}\n{}", self.agents[host].as_ref().map(BackgroundProcess::log_tail).unwrap_or_default())
        })
    }
}

impl BenchCluster for NomadCluster {
    fn api(&self, host: usize) -> ApiClient {
        ApiClient::new(self.path(host, "sock"))
    }

    fn node_id(&self, host: usize) -> String {
        self.ids[host].clone()
    }

    fn len(&self) -> usize {
        self.engines.len()
    }

    fn pid(&self, host: usize) -> Outcome<u32> {
        // The stored process is `nsenter`, which starts the agent as its only child.
        let parent = self.agents[host].as_ref().ok_or("the Nomad agent is not running")?.pid();
        let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
        children.trim().parse().map_err(|_| "the Nomad agent has exited".to_string())
    }

    fn engines(&self) -> Vec<String> {
        self.engines.iter().map(PrivateEngine::address).collect()
    }

    fn keeps_containers(&self) -> bool {
        true
    }

    async fn kill(&mut self, host: usize) -> Outcome<()> {
        hosts::signal(self.pid(host)?, Signal::KILL)?;
        // If the agent was suspended, `nsenter` has suspended itself too. Resume `nsenter`, so that it reaps the agent.
        self.agents[host].as_ref().map_or(Ok(()), |nsenter| hosts::signal(nsenter.pid(), Signal::CONT))
    }

    async fn kill_host(&mut self, host: usize) -> Outcome<()> {
        // This also kills the agent, which runs in the engine's PID namespace.
        self.engines[host].kill();
        Ok(())
    }

    fn request_stop(&mut self, host: usize) -> Outcome<()> {
        hosts::signal(self.pid(host)?, Signal::TERM)
    }

    async fn wait_stopped(&mut self, host: usize) -> Outcome<()> {
        wait::until_sync("the Nomad agent exits", TIMEOUT, || {
            if self.pid(host).is_ok() { Err("it is still running".into()) } else { Ok(()) }
        })
        .await
    }

    async fn restart(&mut self, host: usize) -> Outcome<()> {
        if self.engines[host].dockerd_pid().is_err() {
            self.engines[host].up(&self.network).await?;
        }
        let mut agent = self.engines[host].command(&self.program)?;
        // Variables such as CONSUL_HTTP_ADDR would point the agent at the user's own servers.
        agent.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        agent.args(["agent", "-config"]).arg(self.path(host, "hcl"));
        self.agents[host] = Some(BackgroundProcess::start(&format!("nomad-{host}"), self.dir.path(), &mut agent)?);
        Ok(())
    }

    async fn wait_ready(&self) -> Outcome<()> {
        for host in 0..self.len() {
            self.wait_agent(host).await?;
        }
        Ok(())
    }

    async fn tear_down(mut self) -> Outcome<()> {
        for host in 0..self.len() {
            self.kill_host(host).await?;
            self.wait_stopped(host).await?;
        }
        Ok(())
    }

    fn create_request(name: &str, replicas: usize) -> (&'static str, Value) {
        let resources = json!({ "CPU": 10, "MemoryMB": 32 });
        let task = json!({ "Name": "web", "Driver": "docker", "Config": { "image": image::WEB_1 },
            "Resources": resources, "LogConfig": { "Disabled": true, "MaxFiles": 1, "MaxFileSizeMB": 1 } });
        let group = json!({ "Name": "web", "Count": replicas, "EphemeralDisk": { "SizeMB": 10 }, "Tasks": [task] });
        let spread = json!({ "Attribute": "${node.unique.id}", "Weight": 100 });
        ("/v1/jobs", json!({ "Job": { "ID": name, "Spreads": [spread], "TaskGroups": [group] } }))
    }

    fn removal_path(name: &str) -> String {
        format!("/v1/job/{name}?purge=true")
    }

    async fn leader_seen_by(&self, api: &ApiClient) -> Outcome<usize> {
        let leader = api.get("/v1/status/leader").await?;
        let (address, _) = leader.as_str().and_then(|text| text.split_once(':')).ok_or("there is no leader")?;
        (0..MANAGERS)
            .find(|host| self.network.address(*host) == address)
            .ok_or_else(|| format!("unknown leader {leader}"))
    }

    async fn running_tasks(&self, service: &str) -> Outcome<Vec<Value>> {
        let allocations = self.api(0).get(&format!("/v1/job/{service}/allocations")).await?;
        let is_running = |task: &&Value| task["DesiredStatus"] == "run" && task["ClientStatus"] == "running";
        Ok(items(&allocations).filter(is_running).cloned().collect())
    }

    async fn set_replicas(&self, service: &str, replicas: usize) -> Outcome<()> {
        hosts::create(self, service, replicas).await
    }

    async fn remove_all(&self) -> Outcome<()> {
        let api = self.api(0);
        let jobs = api.get("/v1/jobs").await?;
        for job in items(&jobs) {
            api.delete(&Self::removal_path(job["ID"].as_str().unwrap_or_default())).await?;
        }
        for engine in self.engines.iter().map(PrivateEngine::api) {
            wait::until("all containers have stopped", TIMEOUT, || async {
                let left = items(&engine.get("/containers/json").await?).count();
                if left == 0 { Ok(()) } else { Err(format!("{left} remain")) }
            })
            .await?;
        }
        api.raw("PUT", "/v1/system/gc", "").await?;
        Ok(())
    }
}

impl Drop for NomadCluster {
    fn drop(&mut self) {
        self.engines.clear();
        self.cgroups.iter().for_each(|path| remove_cgroup(path));
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Serves an agent's API on a Unix socket. Nomad listens only on TCP, inside its host's network namespace.
async fn relay(listener: UnixListener, namespace: PathBuf) {
    while let Ok((client, _)) = listener.accept().await {
        // After an error, the client sees a closed connection.
        tokio::spawn(forward(client, namespace.clone()));
    }
}

async fn forward(mut client: UnixStream, namespace: PathBuf) -> io::Result<()> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(sender.send(socket_in(&namespace))));
    let socket = receiver.await.map_err(io::Error::other)??;
    let mut agent = socket.connect(([127, 0, 0, 1], HTTP_PORT).into()).await?;
    agent.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut agent).await.map(drop)
}

/// Creates a socket in a network namespace. The calling thread stays in that namespace.
fn socket_in(namespace: &Path) -> io::Result<TcpSocket> {
    move_into_link_name_space(fs::File::open(namespace)?.as_fd(), Some(LinkNameSpaceType::Network))?;
    TcpSocket::new_v4()
}
