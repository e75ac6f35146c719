//! The machines: agents with engines in memory, hundreds in one process.

use super::hardware::Rack;
use super::listeners::{Heard, listen};
use super::protocol::{Answer, Machine, resident_bytes};
use agent::{Agent, AgentConfig, Link, LinkError, NodeNetworks};
use async_trait::async_trait;
use ca::Identity;
use clap::Args;
use engine::EmbeddedEngine;
use engine::embedded::EmbeddedOptions;
use network::MemoryFabric;
use rpc::{ChannelTimings, Channels};
use seams::{RandExt as _, Seams, Tasks};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;
use tonic::transport::Channel;

/// All machines that are on.
pub(super) struct Fleet {
    zones: Vec<Zone>,
}

/// A single machine in a process of its own, which has networks as a real one: to see what memory they take. Started by `fleet`.
#[derive(Debug, Clone, Args)]
pub struct MachineArgs {
    /// The file that a manager wrote.
    #[arg(long)]
    file: PathBuf,
    /// The managers' addresses.
    #[arg(long)]
    addrs: Vec<String>,
}

/// What a machine has of networks.
#[derive(Clone)]
enum Part {
    /// Nothing: its containers do without.
    None,
    /// It counts what it is told.
    Listens(Arc<Heard>),
    /// All.
    Whole,
}

/// Machines that are lost together.
struct Zone {
    /// `None` once they are lost. Its threads are all that the machines have: without them they say nothing any more.
    rack: Option<Rack>,
    machines: usize,
}

/// A way to some manager.
struct ToManagers {
    channels: Channels,
    addrs: Vec<String>,
    next: AtomicUsize,
}

// === impl Fleet ===

impl Fleet {
    /// Switches on all machines of a file that a manager wrote, but for the first `apart`. The next `listeners` count what they hear of
    /// networks.
    pub(super) fn start(
        file: &Path,
        zones: usize,
        addrs: Vec<String>,
        apart: usize,
        (listeners, heard): (usize, Arc<Heard>),
    ) -> Result<Fleet, String> {
        let machines = read(file)?;
        let mut fleet = Fleet { zones: Vec::new() };
        for number in 0..zones {
            let rack = Rack::start()?;
            let here = machines.iter().enumerate().skip(apart);
            let of_zone: Vec<(usize, &Machine)> = here.filter(|(_, m)| m.zone == number).collect();
            for (n, machine) in &of_zone {
                let part = if *n < apart + listeners { Part::Listens(heard.clone()) } else { Part::None };
                rack.runtime.block_on(start(machine, rack.seams(*n), &addrs, part))?;
            }
            fleet.zones.push(Zone { rack: Some(rack), machines: of_zone.len() });
        }
        Ok(fleet)
    }

    /// Switches a zone off, as a power cut does: nobody says goodbye. Returns how many machines it had.
    pub(super) fn lose(&mut self, zone: usize) -> usize {
        let Some(zone) = self.zones.get_mut(zone) else { return 0 };
        zone.rack.take().into_iter().for_each(|rack| rack.runtime.shutdown_background());
        zone.machines
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        (0..self.zones.len()).for_each(|n| _ = self.lose(n));
    }
}

#[allow(clippy::disallowed_methods)] // a fleet is outside any simulated world
fn read(file: &Path) -> Result<Vec<Machine>, String> {
    let text = std::fs::read_to_string(file).map_err(|e| format!("cannot read {}: {e}", file.display()))?;
    serde_json::from_str(&text).map_err(|e| format!("{}: {e}", file.display()))
}

/// Is the first machine, and says for each line that it reads how much memory it has.
#[allow(clippy::disallowed_methods)] // a fleet is outside any simulated world
pub(super) fn main(args: &MachineArgs) -> ExitCode {
    let rack = Rack::start().expect("threads can be started");
    let machines = read(&args.file);
    let first = machines.and_then(|all| all.into_iter().next().ok_or_else(|| "there are no machines".into()));
    if let Err(why) =
        first.and_then(|first| rack.runtime.block_on(start(&first, rack.seams(0), &args.addrs, Part::Whole)))
    {
        eprintln!("a machine cannot start: {why}");
        return ExitCode::FAILURE;
    }
    for _ in std::io::stdin().lines().map_while(Result::ok) {
        let answer = resident_bytes().map_or_else(|why| Answer::Failed { why }, |bytes| Answer::Memory { bytes });
        println!("{}", serde_json::to_string(&answer).expect("an answer is plain data"));
    }
    ExitCode::SUCCESS
}

async fn start(machine: &Machine, seams: Seams, addrs: &[String], part: Part) -> Result<(), String> {
    let Machine { node_id, cert_chain_pem, key_pem, root_pem, .. } = machine.clone();
    let identity = Identity::new(cert_chain_pem, key_pem, root_pem).map_err(|e| e.to_string())?;
    let (sender, identity) = watch::channel(Some(Arc::new(identity)));
    let channels = Channels::new(seams.clone(), identity, ChannelTimings::default());
    let first = seams.rand.below(addrs.len() as u64) as usize;
    let link = Arc::new(ToManagers { channels, addrs: addrs.to_vec(), next: AtomicUsize::new(first) });
    let options = EmbeddedOptions {
        hostname: node_id.clone(),
        resources: model::Resources { nano_cpus: 64_000_000_000, memory_bytes: 256 << 30 },
        ..EmbeddedOptions::default()
    };
    let engine = EmbeddedEngine::new(options, seams.clock.clone(), seams.rand.clone());
    let id = node_id.parse().map_err(|e| format!("{node_id}: {e}"))?;
    let tasks = Tasks::new();
    let mut config = AgentConfig::new(id, PathBuf::from("/agent"));
    let mut networks = NodeNetworks::default();
    if let Part::Whole = part {
        config.data_path = Some(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 4789));
        let fabric = Arc::<MemoryFabric>::default();
        // Nobody asks it for anything: its containers are not plugged in.
        let started = node::start_data_path(fabric, Path::new("/state"), &seams, &mut networks, &tasks).await;
        let _data_path = started.map_err(|e| e.to_string())?;
    } else {
        networks.unavailable = Some("most machines of a fleet have none".into());
    }
    let agent = Agent::start(config, seams, Arc::new(engine), link.clone(), Arc::new(networks), &tasks)
        .await
        .map_err(|e| e.to_string())?;
    if let Part::Listens(heard) = part {
        tasks.spawn("listener", listen(agent.session(), link, heard));
    }
    // It lives as long as the threads of its zone.
    tasks.clone().spawn("machine", async move {
        let _kept = (agent, sender, tasks);
        std::future::pending::<()>().await;
    });
    Ok(())
}

// === impl ToManagers ===

#[async_trait]
impl Link for ToManagers {
    async fn channel(&self) -> Result<Channel, LinkError> {
        let n = self.next.load(Ordering::Relaxed) % self.addrs.len();
        self.channels.manager(&self.addrs[n]).map_err(|e| LinkError(e.to_string()))
    }

    fn failed(&self, _reason: &str) {
        let failed = self.next.fetch_add(1, Ordering::Relaxed) % self.addrs.len();
        // As a node does.
        self.channels.forget(&self.addrs[failed]);
    }
}
