//! Runs a swarm manager as a child process of the fleet benchmark. `main` is the child's entry point. The benchmark
//! controls the child through `ChildProcess`.

use super::hardware::BoundNet;
use super::monitor::DisruptionMonitor;
use super::protocol::{FleetRequest, FleetResponse, NodeCredentials, ScratchDir, cpu_ms, manager_addr, resident_bytes};
use api::{InitOptions, JoinOptions, Swarm as _};
use ca::{CertificateGrant, Csr, LocalCa, NodeKey};
use clap::Args;
use engine::EmbeddedEngine;
use engine::embedded::EmbeddedOptions;
use model::{
    Availability, ContainerSpec, EndpointSpec, Mode, Node as NodeObject, NodeId, NodeSpec, NodeState, NodeStatus, Role,
    Service, Task, TaskSpec, TaskState, testing,
};
use node::{Interfaces, ManagerThreads, Node, NodeConfig, NodeContext, SledLogOpener};
use seams::{Env, RandExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use store::{Delta, Event, Object, StoreClient, Transaction};

/// Run one manager of a fleet. Started by `fleet`.
#[derive(Debug, Clone, Args)]
pub struct ManagerArgs {
    /// `ip:port` to listen on.
    #[arg(long)]
    addr: String,
    /// State directory.
    #[arg(long)]
    dir: PathBuf,
}

/// A child process that is controlled through its standard input and output. Dropping the handle kills the process.
pub(super) struct ChildProcess {
    process: std::process::Child,
    requests: std::process::ChildStdin,
    responses: Receiver<String>,
}

struct LoopbackInterface(IpAddr);

impl Interfaces for LoopbackInterface {
    fn addresses(&self) -> Vec<(String, IpAddr)> {
        vec![("lo".into(), self.0)]
    }
}

/// Task and node counts, updated from the change stream.
#[derive(Default)]
struct TaskCounts {
    /// Active tasks that are assigned to a node that is not down.
    assigned: u64,
    /// The subset of those tasks that is running.
    running: u64,
    down: BTreeSet<NodeId>,
    /// The (assigned, running) counts of each node, including nodes that are down.
    by_node: BTreeMap<NodeId, (u64, u64)>,
}

// === impl ChildProcess ===

#[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
impl ChildProcess {
    pub(super) fn start(n: u8, dir: &ScratchDir) -> Result<ChildProcess, String> {
        ChildProcess::spawn(|command| {
            command.args(["fleet-manager", "--addr", &manager_addr(n), "--dir"]).arg(dir.path().join(n.to_string()))
        })
    }

    /// Starts another instance of this executable.
    pub(super) fn spawn(configure: impl FnOnce(&mut Command) -> &mut Command) -> Result<ChildProcess, String> {
        let executable =
            std::env::current_exe().map_err(|e| format!("failed to find the path of this executable: {e}"))?;
        let mut command = Command::new(executable);
        let command = configure(&mut command).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().map_err(|e| format!("failed to start a child process: {e}"))?;
        let (Some(requests), Some(output)) = (process.stdin.take(), process.stdout.take()) else {
            return Err("the child process has no stdin or stdout pipe".into());
        };
        let (sender, responses) = channel();
        std::thread::spawn(move || {
            let lines = std::io::BufReader::new(output).lines();
            lines.map_while(Result::ok).all(|line| sender.send(line).is_ok())
        });
        Ok(ChildProcess { process, requests, responses })
    }

    pub(super) fn send(&mut self, request: &FleetRequest) -> Result<(), String> {
        let line = serde_json::to_string(request).expect("a request is serializable");
        writeln!(self.requests, "{line}").map_err(|e| format!("failed to write to the manager process: {e}"))
    }

    pub(super) fn receive(&mut self, time_limit: Duration) -> Result<FleetResponse, String> {
        let line = self
            .responses
            .recv_timeout(time_limit)
            .map_err(|_| format!("the manager did not respond within {time_limit:?}"))?;
        match serde_json::from_str(&line).map_err(|e| format!("invalid response {line:?} from the manager: {e}"))? {
            FleetResponse::Failed { why: reason } => Err(reason),
            response => Ok(response),
        }
    }

    pub(super) fn call(&mut self, request: &FleetRequest, time_limit: Duration) -> Result<FleetResponse, String> {
        self.send(request)?;
        self.receive(time_limit).map_err(|e| format!("{request:?}: {e}"))
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        let _already_exited = self.process.kill();
        let _ignored = self.process.wait();
    }
}

// === the child process ===

/// Handles requests from standard input until it is closed.
#[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
pub(super) fn main(args: &ManagerArgs) -> ExitCode {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("failed to start the runtime");
    let node = match runtime.block_on(open_node(args)) {
        Ok(node) => node,
        Err(reason) => {
            eprintln!("failed to start the manager: {reason}");
            return ExitCode::FAILURE;
        }
    };
    let watch = DisruptionMonitor::default();
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let response = match serde_json::from_str::<FleetRequest>(&line) {
            Ok(request) => runtime
                .block_on(handle_request(&node, &watch, &request, args))
                .unwrap_or_else(|reason| FleetResponse::Failed { why: reason }),
            Err(e) => FleetResponse::Failed { why: e.to_string() },
        };
        println!("{}", serde_json::to_string(&response).expect("a response is serializable"));
    }
    ExitCode::SUCCESS
}

async fn open_node(args: &ManagerArgs) -> Result<Node, String> {
    let ip: Ipv4Addr = args
        .addr
        .rsplit_once(':')
        .and_then(|(ip, _)| ip.parse().ok())
        .ok_or("invalid listen address: expected IP:PORT")?;
    let env = Env { net: Arc::new(BoundNet(ip)), ..seams::real::env() };
    let options = EmbeddedOptions { hostname: format!("manager-{ip}"), ..EmbeddedOptions::default() };
    let engine = EmbeddedEngine::new(options, env.clock.clone(), env.rand.clone());
    let world = NodeContext {
        env,
        engine: Arc::new(engine),
        engine_api: None,
        networks: Arc::default(),
        interfaces: Arc::new(LoopbackInterface(ip.into())),
        raft_logs: Arc::new(SledLogOpener),
        threads: ManagerThreads::real(),
        restic: None,
    };
    let config = NodeConfig { listen_addr: args.addr.clone(), ..NodeConfig::new(&args.dir) };
    Node::open(config, world).await.map_err(|e| e.to_string())
}

async fn handle_request(
    node: &Node,
    watch: &DisruptionMonitor,
    request: &FleetRequest,
    args: &ManagerArgs,
) -> Result<FleetResponse, String> {
    let store = || node.store().map_err(|e| e.to_string());
    match request {
        FleetRequest::Init { heartbeat_s } => {
            // Drain the managers, because tasks on a manager would distort its measurements. A /12 subnet has addresses
            // for a million tasks.
            let mut options =
                InitOptions { availability: Availability::Drain, subnet_size: 12, ..InitOptions::default() };
            if let Some(seconds) = heartbeat_s {
                options.spec.heartbeat_period = Duration::from_secs(*seconds);
            }
            node.init(options).await.map_err(|e| e.to_string())?;
            watch.start(node.watch_manager().ok_or("the node is not a manager after init")?);
            let snapshot = store()?.current().await.map_err(|e| e.to_string())?;
            let cluster = snapshot.cluster().ok_or("the cluster object is missing")?;
            Ok(FleetResponse::Token { token: cluster.join_tokens.manager.clone() })
        }
        FleetRequest::Join { addr, token } => {
            let options = JoinOptions {
                remote_addrs: vec![addr.clone()],
                join_token: token.clone(),
                availability: Availability::Drain,
                ..JoinOptions::default()
            };
            node.join(options).await.map_err(|e| e.to_string())?;
            Ok(FleetResponse::Done)
        }
        FleetRequest::Enrol { nodes, zones } => enroll(&*store()?, *nodes, *zones, args).await,
        FleetRequest::AwaitReady { nodes } => {
            // Count only workers: the managers are ready too.
            let ready = |s: &store::Snapshot| {
                let workers = s.nodes().filter(|n| n.spec.role == Role::Worker);
                workers.filter(|n| n.status.state == NodeState::Ready).count() >= *nodes
            };
            let store = store()?;
            let mut changes = store.changes();
            while !ready(&store.local()) {
                changes.next().await;
            }
            Ok(FleetResponse::Done)
        }
        FleetRequest::Services { count, replicas, published } => {
            create_or_scale_services(&*store()?, *count, *replicas, Some(*published)).await
        }
        FleetRequest::Scale { count, replicas } => create_or_scale_services(&*store()?, *count, *replicas, None).await,
        FleetRequest::AwaitLoss { zone } => await_loss(&*store()?, *zone).await,
        FleetRequest::Memory => Ok(FleetResponse::Memory { bytes: resident_bytes()? }),
        FleetRequest::Cpu => Ok(FleetResponse::Cpu { ms: cpu_ms()? }),
        FleetRequest::Upsets => watch.report(),
    }
}

/// Creates the node objects and their certificates, and writes the credentials to a file.
#[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
async fn enroll(
    store: &dyn StoreClient,
    nodes: usize,
    zones: usize,
    args: &ManagerArgs,
) -> Result<FleetResponse, String> {
    let Env { rand, clock, .. } = seams::real::env();
    let snapshot = store.current().await.map_err(|e| e.to_string())?;
    let cluster = snapshot.cluster().ok_or("the cluster object is missing")?.clone();
    let issuer = LocalCa::for_cluster(&cluster).map_err(|e| e.to_string())?;
    let mut credentials = Vec::with_capacity(nodes);
    let mut objects = Vec::with_capacity(nodes);
    for n in 0..nodes {
        let id: NodeId = rand.id25().parse().expect("id25 returns a valid ID");
        let key = NodeKey::generate().map_err(|e| e.to_string())?;
        let csr = Csr::parse(&key.csr_pem().map_err(|e| e.to_string())?).map_err(|e| e.to_string())?;
        let grant = CertificateGrant { node_id: id.clone(), role: Role::Worker, expiry: cluster.spec.node_cert_expiry };
        let chain = issuer.issue_from(snapshot.index(), &csr, &grant, clock.unix_now(), &*rand);
        credentials.push(NodeCredentials {
            node_id: id.to_string(),
            cert_chain_pem: chain.map_err(|e| e.to_string())?,
            key_pem: key.key_pem(),
            root_pem: cluster.trusted_roots_pem(),
            zone: n % zones,
        });
        objects.push(NodeObject {
            id,
            spec: NodeSpec { labels: [("zone".to_owned(), zone_name(n % zones))].into(), ..NodeSpec::default() },
            description: None,
            status: NodeStatus::default(),
            ..testing::node("")
        });
    }
    let file = args.dir.join("fleet.json");
    let text = serde_json::to_vec(&credentials).expect("credentials are serializable");
    std::fs::write(&file, text).map_err(|e| format!("failed to write {}: {e}", file.display()))?;
    for batch in objects.chunks(500) {
        let mut transaction = Transaction::new(now());
        batch.iter().for_each(|n| _ = transaction.create(n.clone()));
        store.propose(transaction).await.map_err(|e| e.to_string())?;
    }
    Ok(FleetResponse::Enrolled { file })
}

fn zone_name(zone: usize) -> String {
    format!("zone-{zone}")
}

fn now() -> model::Timestamp {
    model::Timestamp::from_unix(seams::real::env().clock.unix_now())
}

/// Creates or scales the services, and waits until their tasks run. If `create` is `None`, scales the existing
/// services. If it is `Some(published)`, creates new services, each with a published port if `published` is true.
#[allow(clippy::disallowed_methods)] // measures real time
async fn create_or_scale_services(
    store: &dyn StoreClient,
    count: u64,
    replicas: u64,
    create: Option<bool>,
) -> Result<FleetResponse, String> {
    let mut changes = store.changes();
    let mut counts = TaskCounts::from_snapshot(&store.local());
    let started = Instant::now();
    let desired = count * replicas;
    for n in 0..count {
        let mut transaction = Transaction::new(now());
        let name: model::ServiceName = format!("service-{n}").parse().expect("valid service name");
        if let Some(published) = create {
            transaction.create(new_service(&name, replicas, published));
        } else {
            let snapshot = store.local();
            let mut service = Service::clone(snapshot.service_named(&name).ok_or("a service to scale does not exist")?);
            service.spec.mode = Mode::Replicated { replicas };
            service.spec_version += 1;
            transaction.update(service);
        }
        store.propose(transaction).await.map_err(|e| e.to_string())?;
    }
    let mut assigned_ms = None;
    while counts.running < desired {
        counts.apply_event(changes.next().await)?;
        if counts.assigned >= desired {
            assigned_ms.get_or_insert_with(|| elapsed_ms(started));
        }
    }
    Ok(FleetResponse::Placed { assigned_ms: assigned_ms.unwrap_or_default(), running_ms: elapsed_ms(started) })
}

fn new_service(name: &model::ServiceName, replicas: u64, published: bool) -> Service {
    let container = ContainerSpec { image: "app:1".into(), ..ContainerSpec::default() };
    let mut service = testing::service(name.as_str());
    service.id = seams::real::env().rand.id25().parse().expect("id25 returns a valid ID");
    service.spec.task = Arc::new(TaskSpec { runtime: container.into(), ..TaskSpec::default() });
    service.spec.mode = Mode::Replicated { replicas };
    // The swarm chooses the port.
    service.spec.endpoint =
        published.then(|| EndpointSpec { ports: vec![testing::port(0)], ..EndpointSpec::default() });
    service
}

/// Waits until all nodes of a zone are down and their tasks have been rescheduled and are running.
#[allow(clippy::disallowed_methods)] // measures real time
async fn await_loss(store: &dyn StoreClient, zone: usize) -> Result<FleetResponse, String> {
    let mut changes = store.changes();
    let snapshot = store.local();
    let name = zone_name(zone);
    let in_zone = |n: &&Arc<NodeObject>| n.spec.labels.get("zone") == Some(&name);
    let zone_nodes: BTreeSet<NodeId> = snapshot.nodes().filter(in_zone).map(|n| n.id.clone()).collect();
    let mut counts = TaskCounts::from_snapshot(&snapshot);
    let (desired, started) = (counts.assigned, Instant::now());
    let lost_tasks = zone_nodes.iter().filter_map(|n| counts.by_node.get(n)).map(|(assigned, _)| assigned).sum();
    let (mut detected, mut replanned_ms) = (None, None);
    loop {
        counts.apply_event(changes.next().await)?;
        if !counts.down.is_empty() {
            detected.get_or_insert_with(Instant::now);
        }
        let Some(detected) = detected.filter(|_| zone_nodes.is_subset(&counts.down)) else { continue };
        if counts.assigned >= desired {
            replanned_ms.get_or_insert_with(|| elapsed_ms(detected));
        }
        if counts.running >= desired {
            let detected_ms = (detected - started).as_millis() as u64;
            let replanned_ms = replanned_ms.unwrap_or_default();
            return Ok(FleetResponse::Replanned {
                lost_tasks,
                detected_ms,
                replanned_ms,
                running_ms: elapsed_ms(detected),
            });
        }
    }
}

#[allow(clippy::disallowed_methods)] // measures real time
pub(super) fn elapsed_ms(since: Instant) -> u64 {
    since.elapsed().as_millis() as u64
}

// === impl TaskCounts ===

impl TaskCounts {
    fn from_snapshot(snapshot: &store::Snapshot) -> TaskCounts {
        let mut counts = TaskCounts::default();
        snapshot
            .nodes()
            .filter(|n| n.status.state == NodeState::Down)
            .for_each(|n| _ = counts.down.insert(n.id.clone()));
        snapshot.tasks().for_each(|t| counts.add(t, 1));
        counts
    }

    fn apply_event(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Commit(commit) => commit.deltas.iter().for_each(|d| self.apply(d)),
            Event::Resync => return Err("the manager fell behind its change stream".into()),
            Event::Closed => return Err("the manager stopped".into()),
        }
        Ok(())
    }

    fn apply(&mut self, delta: &Delta) {
        if let Some(Object::Task(task)) = &delta.before {
            self.add(task, -1);
        }
        match &delta.after {
            Some(Object::Task(task)) => self.add(task, 1),
            Some(Object::Node(node)) if node.status.state == NodeState::Down && self.down.insert(node.id.clone()) => {
                let (assigned, running) = self.by_node.get(&node.id).copied().unwrap_or_default();
                self.assigned -= assigned;
                self.running -= running;
            }
            Some(Object::Node(node)) if node.status.state == NodeState::Ready && self.down.remove(&node.id) => {
                let (assigned, running) = self.by_node.get(&node.id).copied().unwrap_or_default();
                self.assigned += assigned;
                self.running += running;
            }
            _ => {}
        }
    }

    fn add(&mut self, task: &Task, delta: i64) {
        let Some(node) = task.node_id.as_ref().filter(|_| task.is_active()) else { return };
        let running = if task.status.state == TaskState::Running { delta } else { 0 };
        let node_counts = self.by_node.entry(node.clone()).or_default();
        node_counts.0 = node_counts.0.saturating_add_signed(delta);
        node_counts.1 = node_counts.1.saturating_add_signed(running);
        if !self.down.contains(node) {
            self.assigned = self.assigned.saturating_add_signed(delta);
            self.running = self.running.saturating_add_signed(running);
        }
    }
}
