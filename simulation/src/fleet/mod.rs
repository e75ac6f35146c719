//! The fleet benchmark: real managers, each in its own process, with many simulated nodes.
//!
//! The managers are complete nodes, including the dispatcher and the control loops. They run Raft over mutual TLS on
//! loopback addresses, and store their state on disk in sled and encrypted files. Each simulated node is a real agent
//! with a real session and an in-memory container engine. Hundreds of these nodes share one process. They skip the join
//! procedure: the first manager creates all node objects and certificates in bulk. The simulated nodes do not gossip,
//! because the load of a thousand gossiping nodes on one host would distort the results.
//!
//! Unlike the rest of the simulation, the fleet runs in real time.

mod agents;
mod hardware;
mod listeners;
mod manager;
mod monitor;
mod network;
mod protocol;

use agents::Fleet;
use clap::Args;
use manager::ChildProcess;
use protocol::{FleetRequest, FleetResponse};
use serde::Serialize;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use agents::FleetNodeArgs;
pub use manager::ManagerArgs;

/// Benchmark real managers with many simulated nodes.
#[derive(Debug, Clone, Args)]
pub struct FleetArgs {
    /// Number of simulated nodes.
    #[arg(long, default_value_t = 1000)]
    nodes: usize,
    /// Number of zones. The last zone fails during the run.
    #[arg(long, default_value_t = 10)]
    zones: usize,
    /// Number of tasks before the zone fails.
    #[arg(long, default_value_t = 20_000)]
    tasks: u64,
    /// Number of tasks to scale to for the final memory measurement. 0 skips this step.
    #[arg(long, default_value_t = 100_000)]
    most_tasks: u64,
    /// Number of services.
    #[arg(long, default_value_t = 20)]
    services: u64,
    /// Number of managers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    managers: u8,
    /// Heartbeat period in seconds, like `swarm init --dispatcher-heartbeat`. Defaults to the swarm's default.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=60))]
    heartbeat_s: Option<u64>,
    /// Number of nodes that measure the network updates they receive. If not 0, benchmark these updates instead of a
    /// zone failure. Every service then joins the ingress network, so every node is notified of every task.
    #[arg(long, default_value_t = 0)]
    listeners: usize,
    /// Timeout for each step, in seconds.
    #[arg(long, default_value_t = 600)]
    patience_s: u64,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
}

/// The results of a run. Times are in milliseconds and sizes in bytes.
#[derive(Debug, Default, Serialize)]
struct FleetResults {
    nodes: usize,
    managers: u8,
    tasks: u64,
    /// Time from service creation until all tasks are assigned.
    assigned_ms: u64,
    /// Time from service creation until all tasks are running.
    running_ms: u64,
    /// Number of nodes and tasks in the failed zone.
    lost_nodes: usize,
    lost_tasks: u64,
    /// Time from the failure until the first node is marked down.
    detected_ms: u64,
    /// Time from detection until all lost tasks are reassigned.
    replanned_ms: u64,
    /// Time from detection until all lost tasks are running again.
    running_again_ms: u64,
    /// The leader's memory usage with no tasks, with `tasks`, and with `most_tasks`.
    memory_empty_bytes: u64,
    memory_bytes: u64,
    most_tasks: u64,
    memory_most_bytes: u64,
    /// Time from node startup until all nodes are ready.
    ready_ms: u64,
    /// Time from scaling to `most_tasks` until all tasks are running.
    running_most_ms: u64,
    /// Number of leader changes. Should be zero.
    other_leaders: u64,
    /// Number of healthy nodes that were marked down. Should be zero.
    wrongly_down: usize,
}

/// Runs the `fleet` subcommand.
pub fn main(args: &FleetArgs) -> ExitCode {
    init_logging();
    if args.listeners > 0 {
        return network::main(args);
    }
    match measure(args) {
        Ok(results) => {
            print(&results, args.json);
            ExitCode::SUCCESS
        }
        Err(reason) => {
            eprintln!("fleet benchmark FAILED: {reason}");
            ExitCode::FAILURE
        }
    }
}

/// The entry point of a manager process.
pub fn manager_main(args: &ManagerArgs) -> ExitCode {
    init_logging();
    manager::main(args)
}

/// The entry point of a single node's process.
pub fn node_main(args: &FleetNodeArgs) -> ExitCode {
    agents::main(args)
}

fn init_logging() {
    if std::env::var_os("RUST_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _already_set = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).try_init();
    }
}

#[allow(clippy::disallowed_methods)] // measures real time, outside the simulation
fn measure(args: &FleetArgs) -> Result<FleetResults, String> {
    let time_limit = Duration::from_secs(args.patience_s);
    if args.zones == 0 || args.nodes < args.zones * 2 {
        return Err("the fleet needs at least one zone and at least two nodes per zone".into());
    }
    let dir = protocol::ScratchDir::new()?;
    let started = Instant::now();
    let log_progress = |label: &str| eprintln!("[{:7.1} s] {label}", started.elapsed().as_secs_f64());
    log_progress(&format!("starting {} managers", args.managers));
    let mut managers = start_managers(args, &dir, time_limit)?;
    log_progress(&format!("enrolling {} nodes", args.nodes));
    let leader = &mut managers[0];
    let FleetResponse::Enrolled { file } =
        leader.call(&FleetRequest::Enrol { nodes: args.nodes, zones: args.zones }, time_limit)?
    else {
        return Err("unexpected response to the enroll request".into());
    };
    let addrs = (1..=args.managers).map(protocol::manager_addr).collect();
    let nodes_started = Instant::now();
    let mut fleet = Fleet::start(&file, args.zones, addrs, 0, (0, Arc::default()))?;
    let mut results =
        FleetResults { nodes: args.nodes, managers: args.managers, tasks: args.tasks, ..FleetResults::default() };
    leader.call(&FleetRequest::AwaitReady { nodes: args.nodes }, time_limit)?;
    results.ready_ms = manager::elapsed_ms(nodes_started);
    results.memory_empty_bytes = memory_usage(leader, time_limit)?;
    log_progress("all nodes are ready; creating services");
    let replicas = args.tasks / args.services.max(1);
    let create = FleetRequest::Services { count: args.services, replicas, published: false };
    let FleetResponse::Placed { assigned_ms, running_ms } = leader.call(&create, time_limit)? else {
        return Err("unexpected response to the request to create services".into());
    };
    (results.assigned_ms, results.running_ms, results.tasks) = (assigned_ms, running_ms, replicas * args.services);
    results.memory_bytes = memory_usage(leader, time_limit)?;
    log_progress(&format!("{} tasks are running; failing one zone", results.tasks));
    leader.send(&FleetRequest::AwaitLoss { zone: args.zones - 1 })?;
    results.lost_nodes = fleet.fail_zone(args.zones - 1);
    let FleetResponse::Replanned { lost_tasks, detected_ms, replanned_ms, running_ms } = leader.receive(time_limit)?
    else {
        return Err("unexpected response while waiting for rescheduling".into());
    };
    (results.lost_tasks, results.detected_ms) = (lost_tasks, detected_ms);
    (results.replanned_ms, results.running_again_ms) = (replanned_ms, running_ms);
    if args.most_tasks > 0 {
        log_progress(&format!("scaling to {} tasks", args.most_tasks));
        let replicas = args.most_tasks / args.services.max(1);
        let scale = FleetRequest::Scale { count: args.services, replicas };
        let FleetResponse::Placed { running_ms, .. } = leader.call(&scale, time_limit)? else {
            return Err("unexpected response to the scale request".into());
        };
        (results.most_tasks, results.running_most_ms) = (replicas * args.services, running_ms);
        results.memory_most_bytes = memory_usage(leader, time_limit)?;
    }
    let FleetResponse::Upsets { other_leaders, put_down } = leader.call(&FleetRequest::Upsets, time_limit)? else {
        return Err("unexpected response to the request for disruptions".into());
    };
    (results.other_leaders, results.wrongly_down) = (other_leaders, put_down.saturating_sub(results.lost_nodes));
    log_progress("done");
    Ok(results)
}

fn start_managers(
    args: &FleetArgs,
    dir: &protocol::ScratchDir,
    time_limit: Duration,
) -> Result<Vec<ChildProcess>, String> {
    let mut first = ChildProcess::start(1, dir)?;
    let FleetResponse::Token { token } =
        first.call(&FleetRequest::Init { heartbeat_s: args.heartbeat_s }, time_limit)?
    else {
        return Err("unexpected response to the init request".into());
    };
    let mut managers = vec![first];
    for n in 2..=args.managers {
        let mut other = ChildProcess::start(n, dir)?;
        other.call(&FleetRequest::Join { addr: protocol::manager_addr(1), token: token.clone() }, time_limit)?;
        managers.push(other);
    }
    Ok(managers)
}

fn memory_usage(leader: &mut ChildProcess, time_limit: Duration) -> Result<u64, String> {
    match leader.call(&FleetRequest::Memory, time_limit)? {
        FleetResponse::Memory { bytes } => Ok(bytes),
        _ => Err("unexpected response to the memory request".into()),
    }
}

fn print(f: &FleetResults, json: bool) {
    if json {
        println!("{}", serde_json::to_string_pretty(f).expect("results are serializable"));
        return;
    }
    let mib = |bytes: u64| format!("{} MiB", bytes >> 20);
    let ms = |ms: u64| format!("{ms} ms");
    let mut rows = vec![
        (format!("time until all {} nodes are ready", f.nodes), ms(f.ready_ms)),
        (format!("time until {} tasks are assigned to {} nodes", f.tasks, f.nodes), ms(f.assigned_ms)),
        ("time until all tasks are running".into(), ms(f.running_ms)),
        (
            format!("{} nodes with {} tasks fail: time until the first is marked down", f.lost_nodes, f.lost_tasks),
            ms(f.detected_ms),
        ),
        ("time from detection until all lost tasks are reassigned".into(), ms(f.replanned_ms)),
        ("time from detection until all lost tasks are running".into(), ms(f.running_again_ms)),
        ("leader memory, no tasks".into(), mib(f.memory_empty_bytes)),
        (format!("leader memory, {} tasks", f.tasks), mib(f.memory_bytes)),
    ];
    if f.most_tasks > f.tasks {
        rows.push((format!("scaling to {} tasks: time until all are running", f.most_tasks), ms(f.running_most_ms)));
        rows.push((format!("leader memory, {} tasks", f.most_tasks), mib(f.memory_most_bytes)));
        let growth = f.memory_most_bytes.saturating_sub(f.memory_bytes) / (f.most_tasks - f.tasks);
        rows.push(("leader memory per task".into(), format!("{growth} bytes")));
    }
    rows.push(("leader changes".into(), f.other_leaders.to_string()));
    rows.push(("healthy nodes marked down".into(), f.wrongly_down.to_string()));
    print_rows(&rows);
}

fn print_rows(rows: &[(String, String)]) {
    let width = rows.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    rows.iter().for_each(|(label, value)| println!("{label:width$}  {value}"));
}
