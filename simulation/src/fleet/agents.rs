//! The simulated nodes of the fleet benchmark: hundreds of agents with in-memory container engines in one process.
//!
//! To measure memory, the first two nodes can run in their own processes (see `NodePart`). These nodes include the
//! *data path*, the component that implements overlay networks.

use super::hardware::ZoneHost;
use super::listeners::{ReceivedBytes, count_network_updates};
use super::protocol::{FleetResponse, NodeCredentials};
use agent::{Agent, AgentConfig, ManagerConnector, ManagerUnreachable, NodeNetworks};
use async_trait::async_trait;
use ca::Identity;
use clap::{Args, ValueEnum};
use engine::EmbeddedEngine;
use engine::embedded::EmbeddedOptions;
use network::ipc::{DaemonSessions, DataPathLauncher, DataPathStatus, StandIn};
use network::{DataPath, MemoryFabric};
use rpc::{ChannelTimings, Channels};
use seal::{EncryptedDisk, Keyring};
use seams::real::FileDisk;
use seams::{Env, RandExt as _, Tasks};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;
use tonic::transport::Channel;

/// The name of the data path's socket in a node's directory.
const DATA_PATH_SOCKET: &str = "networks.sock";

/// All running simulated nodes.
pub(super) struct Fleet {
    zones: Vec<Zone>,
}

/// Run a node's agent, its data path or both, to measure their memory use. Started by `fleet`.
#[derive(Debug, Clone, Args)]
pub struct FleetNodeArgs {
    /// Credentials file written by the first manager.
    #[arg(long)]
    file: PathBuf,
    /// Addresses of the managers.
    #[arg(long)]
    addrs: Vec<String>,
    /// Directory for the node's files.
    #[arg(long)]
    dir: PathBuf,
    /// Part of the node to run.
    #[arg(long, value_enum)]
    part: NodePart,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum NodePart {
    /// The agent and the data path of the first node.
    Combined,
    /// The agent of the second node.
    Agent,
    /// The data path of the second node.
    DataPath,
}

/// The extent to which a simulated node supports overlay networks.
#[derive(Clone)]
enum NetworkSupport {
    /// Its containers run without networks.
    None,
    /// It only counts the bytes of the network updates that it receives.
    CountUpdates(Arc<ReceivedBytes>),
    /// It runs the complete data path, and has its files in this directory.
    Combined(PathBuf),
    /// It uses a data path process, and has its files in this directory.
    Separate(PathBuf),
}

/// Nodes that fail together.
struct Zone {
    /// `None` after the zone has failed.
    host: Option<ZoneHost>,
    node_count: usize,
}

/// A connector that uses one manager at a time, and switches to the next one after a failure.
struct ManagerLink {
    channels: Channels,
    addrs: Vec<String>,
    next: AtomicUsize,
}

// === impl Fleet ===

impl Fleet {
    /// Starts all nodes in the credentials file except the first `skip`. Of the started nodes, the first `listeners`
    /// count the network updates that they receive.
    pub(super) fn start(
        file: &Path,
        zones: usize,
        addrs: Vec<String>,
        skip: usize,
        (listeners, received): (usize, Arc<ReceivedBytes>),
    ) -> Result<Fleet, String> {
        let nodes = read_credentials(file)?;
        let mut fleet = Fleet { zones: Vec::new() };
        for number in 0..zones {
            let host = ZoneHost::start()?;
            let local = nodes.iter().enumerate().skip(skip);
            let in_zone: Vec<(usize, &NodeCredentials)> = local.filter(|(_, m)| m.zone == number).collect();
            for (n, credentials) in &in_zone {
                let network_support = if *n < skip + listeners {
                    NetworkSupport::CountUpdates(received.clone())
                } else {
                    NetworkSupport::None
                };
                host.runtime.block_on(start_agent(credentials, host.node_env(*n), &addrs, network_support))?;
            }
            fleet.zones.push(Zone { host: Some(host), node_count: in_zone.len() });
        }
        Ok(fleet)
    }

    /// Stops a zone without closing its sessions, like a power cut. Returns the number of nodes in the zone.
    pub(super) fn fail_zone(&mut self, zone: usize) -> usize {
        let Some(zone) = self.zones.get_mut(zone) else { return 0 };
        zone.host.take().into_iter().for_each(ZoneHost::freeze);
        zone.node_count
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        (0..self.zones.len()).for_each(|n| _ = self.fail_zone(n));
    }
}

#[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
fn read_credentials(file: &Path) -> Result<Vec<NodeCredentials>, String> {
    let text = std::fs::read_to_string(file).map_err(|e| format!("failed to read {}: {e}", file.display()))?;
    serde_json::from_str(&text).map_err(|e| format!("{}: {e}", file.display()))
}

/// Copies the credentials of the two measured nodes. Reading those of the whole fleet would add to their memory.
#[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
pub(super) fn copy_measured_credentials(from: &Path, to: &Path) -> Result<(), String> {
    let mut nodes = read_credentials(from)?;
    nodes.truncate(2);
    let text = serde_json::to_vec(&nodes).expect("credentials are serializable");
    std::fs::write(to, text).map_err(|e| format!("failed to write {}: {e}", to.display()))
}

/// Runs a node's agent, its data path, or both. For each line on standard input, prints three responses: the process's
/// current resident memory, its peak resident memory, and its anonymous resident memory.
#[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
pub(super) fn main(args: &FleetNodeArgs) -> ExitCode {
    let (host, tasks) = (ZoneHost::start().expect("failed to start the runtime"), Tasks::new());
    if let Err(reason) = host.runtime.block_on(start_part(args, &host, &tasks)) {
        eprintln!("failed to start the node: {reason}");
        return ExitCode::FAILURE;
    }
    for _ in std::io::stdin().lines().map_while(Result::ok) {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        for field in ["VmRSS:", "VmHWM:", "RssAnon:"] {
            let kib = status.split_whitespace().skip_while(|word| *word != field).nth(1);
            let response = match kib.and_then(|kib| kib.parse::<u64>().ok()) {
                Some(kib) => FleetResponse::Memory { bytes: kib << 10 },
                None => FleetResponse::Failed { why: format!("/proc/self/status has no `{field}` line") },
            };
            println!("{}", serde_json::to_string(&response).expect("a response is serializable"));
        }
    }
    ExitCode::SUCCESS
}

async fn start_part(args: &FleetNodeArgs, host: &ZoneHost, tasks: &Tasks) -> Result<(), String> {
    let (number, network_support) = match args.part {
        NodePart::Combined => (0, NetworkSupport::Combined(args.dir.clone())),
        NodePart::Agent => (1, NetworkSupport::Separate(args.dir.clone())),
        NodePart::DataPath => return serve_data_path(&args.dir, tasks).await.map_err(|e| e.to_string()),
    };
    let credentials = read_credentials(&args.file)?.into_iter().nth(number).ok_or("the fleet needs two nodes")?;
    // Files are encrypted and on disk, as on a real node.
    let mut env = host.node_env(number);
    let keyring = Keyring::ephemeral(env.rand.clone());
    env.disk = Arc::new(EncryptedDisk::new(Arc::new(FileDisk), args.dir.clone(), &[], keyring));
    start_agent(&credentials, env, &args.addrs, network_support).await
}

/// Starts a data path with an in-memory kernel, for an agent in another process.
#[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
async fn serve_data_path(dir: &Path, tasks: &Tasks) -> std::io::Result<()> {
    let (fabric, daemons) = (Arc::<MemoryFabric>::default(), Arc::<DaemonSessions>::default());
    let (env, resolv_conf) = (seams::real::env(), dir.join("resolv.conf"));
    std::fs::create_dir_all(dir)?;
    let data_path = DataPath::open(fabric, env, dir.join("driver"), resolv_conf, daemons.desired(), tasks).await?;
    let status = DataPathStatus { state: data_path.state(), last_error: data_path.last_error(), ..Default::default() };
    let listener = tokio::net::UnixListener::bind(dir.join(DATA_PATH_SOCKET))?;
    tasks.spawn("daemons", daemons.serve(listener, status, tasks.clone()));
    tasks.spawn("data path", async move { data_path.run().await });
    Ok(())
}

async fn start_agent(
    credentials: &NodeCredentials,
    env: Env,
    addrs: &[String],
    network_support: NetworkSupport,
) -> Result<(), String> {
    let NodeCredentials { node_id, cert_chain_pem, key_pem, root_pem, .. } = credentials.clone();
    let identity = Identity::new(cert_chain_pem, key_pem, root_pem).map_err(|e| e.to_string())?;
    let (sender, identity) = watch::channel(Some(Arc::new(identity)));
    let channels = Channels::new(env.clone(), identity, ChannelTimings::default());
    let first = env.rand.below(addrs.len() as u64) as usize;
    let link = Arc::new(ManagerLink { channels, addrs: addrs.to_vec(), next: AtomicUsize::new(first) });
    let options = EmbeddedOptions {
        hostname: node_id.clone(),
        resources: model::Resources { nano_cpus: 64_000_000_000, memory_bytes: 256 << 30 },
        ..EmbeddedOptions::default()
    };
    let engine = EmbeddedEngine::new(options, env.clock.clone(), env.rand.clone());
    let id = node_id.parse().map_err(|e| format!("{node_id}: {e}"))?;
    let tasks = Tasks::new();
    let mut config = AgentConfig::new(id, PathBuf::from("/agent"));
    let mut networks = NodeNetworks::default();
    if let NetworkSupport::Combined(dir) | NetworkSupport::Separate(dir) = &network_support {
        // This address is a placeholder, and nothing is sent to it. It must not be a loopback address, or the data path
        // would treat all containers as local. The managers reject a second node with the same address.
        let host = if matches!(network_support, NetworkSupport::Combined(_)) { 1 } else { 2 };
        config.data_path = Some(SocketAddr::new(Ipv4Addr::new(192, 0, 2, host).into(), 4789));
        config.state_file = dir.join("agent");
        // The data path receives no driver requests, because the containers are never attached.
        if let NetworkSupport::Combined(_) = network_support {
            let fabric = Arc::<MemoryFabric>::default();
            node::start_data_path(fabric, dir, &env, &mut networks, &tasks).await.map_err(|e| e.to_string())?;
        } else {
            let stand_in: StandIn = Box::new(|_| Box::pin(async { Ok(()) }));
            let launcher =
                DataPathLauncher { socket: dir.join(DATA_PATH_SOCKET), start: Box::new(|| Ok(())), stand_in };
            let (desired, is_synced) = (networks.for_data_path(&tasks), networks.synced.subscribe());
            let connection = launcher.connect(desired, is_synced, networks.standalone.clone(), &tasks).await?;
            networks.standalone.follow(networks.desired.subscribe(), connection.state);
        }
    } else {
        networks.unavailable.send_replace(Some("networks are disabled on this simulated node".into()));
    }
    let agent = Agent::start(config, env, Arc::new(engine), link.clone(), Arc::new(networks), &tasks)
        .await
        .map_err(|e| e.to_string())?;
    if let NetworkSupport::CountUpdates(received) = network_support {
        tasks.spawn("listener", count_network_updates(agent.session(), link, received));
    }
    // Keeps the agent alive.
    tasks.clone().spawn("machine", async move {
        let _kept = (agent, sender, tasks);
        std::future::pending::<()>().await;
    });
    Ok(())
}

// === impl ManagerLink ===

#[async_trait]
impl ManagerConnector for ManagerLink {
    async fn channel(&self) -> Result<Channel, ManagerUnreachable> {
        let n = self.next.load(Ordering::Relaxed) % self.addrs.len();
        self.channels.manager(&self.addrs[n]).map_err(|e| ManagerUnreachable(e.to_string()))
    }

    fn failed(&self, _reason: &str) {
        let failed = self.next.fetch_add(1, Ordering::Relaxed) % self.addrs.len();
        // A real node also drops the channel after a failure.
        self.channels.evict(&self.addrs[failed]);
    }
}
