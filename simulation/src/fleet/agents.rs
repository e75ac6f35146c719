//! The fleet's simulated nodes: hundreds of agents with in-memory engines in one process.

use super::hardware::ZoneHost;
use super::listeners::{ReceivedBytes, count_network_updates};
use super::protocol::{FleetResponse, NodeCredentials, resident_bytes};
use agent::{Agent, AgentConfig, ManagerConnector, ManagerUnreachable, NodeNetworks};
use async_trait::async_trait;
use ca::Identity;
use clap::Args;
use engine::EmbeddedEngine;
use engine::embedded::EmbeddedOptions;
use network::MemoryFabric;
use rpc::{ChannelTimings, Channels};
use seams::{Env, RandExt as _, Tasks};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;
use tonic::transport::Channel;

/// All running simulated nodes.
pub(super) struct Fleet {
    zones: Vec<Zone>,
}

/// Run one node with full network support in a separate process, to measure its memory. Started by `fleet`.
#[derive(Debug, Clone, Args)]
pub struct FleetNodeArgs {
    /// Credentials file written by the first manager.
    #[arg(long)]
    file: PathBuf,
    /// Addresses of the managers.
    #[arg(long)]
    addrs: Vec<String>,
}

/// The extent to which a simulated node supports overlay networks.
#[derive(Clone)]
enum NetworkSupport {
    /// Its containers run without networks.
    None,
    /// It only counts the bytes of the network updates that it receives.
    CountUpdates(Arc<ReceivedBytes>),
    /// It runs the complete data path.
    Full,
}

/// Nodes that fail together.
struct Zone {
    /// `None` after the zone has failed. Stopping its runtime makes all its nodes unresponsive.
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
    /// Starts all nodes in the credentials file except the first `skip`. The next `listeners` nodes count the network
    /// updates that they receive.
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
        zone.host.take().into_iter().for_each(|host| host.runtime.shutdown_background());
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

/// Runs the first node in the credentials file, and responds to each input line with its memory usage.
#[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
pub(super) fn main(args: &FleetNodeArgs) -> ExitCode {
    let host = ZoneHost::start().expect("failed to start the runtime");
    let nodes = read_credentials(&args.file);
    let first = nodes.and_then(|all| all.into_iter().next().ok_or_else(|| "the credentials file is empty".into()));
    if let Err(reason) = first.and_then(|first| {
        host.runtime.block_on(start_agent(&first, host.node_env(0), &args.addrs, NetworkSupport::Full))
    }) {
        eprintln!("failed to start the node: {reason}");
        return ExitCode::FAILURE;
    }
    for _ in std::io::stdin().lines().map_while(Result::ok) {
        let response = resident_bytes()
            .map_or_else(|reason| FleetResponse::Failed { why: reason }, |bytes| FleetResponse::Memory { bytes });
        println!("{}", serde_json::to_string(&response).expect("a response is serializable"));
    }
    ExitCode::SUCCESS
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
    if let NetworkSupport::Full = network_support {
        config.data_path = Some(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 4789));
        let fabric = Arc::<MemoryFabric>::default();
        // The data path receives no driver requests, because the containers are never attached.
        let started = node::start_data_path(fabric, Path::new("/state"), &env, &mut networks, &tasks).await;
        let _data_path = started.map_err(|e| e.to_string())?;
    } else {
        networks.unavailable = Some("networks are disabled on this simulated node".into());
    }
    let agent = Agent::start(config, env, Arc::new(engine), link.clone(), Arc::new(networks), &tasks)
        .await
        .map_err(|e| e.to_string())?;
    if let NetworkSupport::CountUpdates(received) = network_support {
        tasks.spawn("listener", count_network_updates(agent.session(), link, received));
    }
    // Keeps the agent alive until the zone's runtime stops.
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
