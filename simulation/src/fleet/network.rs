//! Measures the cost of a large overlay network: manager CPU time to distribute membership updates, and the traffic and
//! memory per node. A node consists of an agent and a *data path*, the component that implements overlay networks.

use super::agents::{Fleet, copy_measured_credentials};
use super::listeners::ReceivedBytes;
use super::manager::ChildProcess;
use super::protocol::{FleetRequest, FleetResponse, ScratchDir, manager_addr};
use super::{FleetArgs, memory_usage, print_rows, start_managers};
use serde::Serialize;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Tasks added to each service to measure the cost of a change.
const NEW_TASKS: u64 = 5;
/// The period over which idle CPU usage is measured. It also marks the end of a change: the change is fully distributed
/// once no node has received an update for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

/// The results for one network size.
#[derive(Debug, Serialize)]
struct NetworkResults {
    tasks: u64,
    /// The number of tasks added.
    new_tasks: u64,
    /// The bytes of updates that each subscribed node received for the new tasks (see [`super::listeners`]).
    told_bytes: u64,
    /// The total CPU time that the managers spent scheduling the new tasks and distributing the updates.
    managers_ms: u64,
    /// The memory of a node whose agent and data path run in one process, where they share the network's member list.
    combined: ProcessMemory,
    /// The memory of a node whose agent and data path are separate processes, as in production.
    agent: ProcessMemory,
    data_path: ProcessMemory,
}

/// The resident memory of a process, including its code.
#[derive(Debug, Serialize)]
struct ProcessMemory {
    bytes: u64,
    peak_bytes: u64,
    /// The part that is not code. The rest is mostly shared with the other processes of the same executable.
    anonymous_bytes: u64,
}

pub(super) fn main(args: &FleetArgs) -> ExitCode {
    match measure(args) {
        Ok(results) if args.json => {
            println!("{}", serde_json::to_string_pretty(&results).expect("results are serializable"));
            ExitCode::SUCCESS
        }
        Ok(results) => {
            print_rows(&results.iter().flat_map(rows).collect::<Vec<_>>());
            ExitCode::SUCCESS
        }
        Err(reason) => {
            eprintln!("fleet benchmark FAILED: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn rows(f: &NetworkResults) -> [(String, String); 6] {
    let memory = |processes: &[&ProcessMemory]| {
        let mib = |field: fn(&ProcessMemory) -> u64| processes.iter().map(|m| field(m)).sum::<u64>() >> 20;
        let (resident, anonymous, peak) = (mib(|m| m.bytes), mib(|m| m.anonymous_bytes), mib(|m| m.peak_bytes));
        format!("{resident} MiB ({anonymous} MiB without code, peak {peak} MiB)")
    };
    let (tasks, new) = (f.tasks, f.new_tasks);
    [
        (
            format!("{new} tasks added to a network of {tasks}: bytes sent to each node"),
            format!("{} bytes", f.told_bytes),
        ),
        ("total manager CPU time".into(), format!("{} ms", f.managers_ms)),
        ("node memory, agent and data path in one process".into(), memory(&[&f.combined])),
        ("node memory, separate agent".into(), memory(&[&f.agent])),
        ("node memory, separate data path".into(), memory(&[&f.data_path])),
        ("node memory, sum of the separate processes".into(), memory(&[&f.agent, &f.data_path])),
    ]
}

#[allow(clippy::disallowed_methods)] // measures real time, outside the simulation
fn measure(args: &FleetArgs) -> Result<Vec<NetworkResults>, String> {
    let (time_limit, started) = (Duration::from_secs(args.patience_s), Instant::now());
    let log_progress = |what: &str| eprintln!("[{:7.1} s] {what}", started.elapsed().as_secs_f64());
    let dir = ScratchDir::new()?;
    let mut managers = start_managers(args, &dir, time_limit)?;
    let FleetResponse::Enrolled { file } =
        managers[0].call(&FleetRequest::Enrol { nodes: args.nodes, zones: args.zones }, time_limit)?
    else {
        return Err("unexpected response to the enroll request".into());
    };
    let addrs: Vec<String> = (1..=args.managers).map(manager_addr).collect();
    let received = Arc::<ReceivedBytes>::default();
    let _fleet = Fleet::start(&file, args.zones, addrs.clone(), 2, (args.listeners, received.clone()))?;
    let measured = dir.path().join("measured.json");
    copy_measured_credentials(&file, &measured)?;
    let start = |node: &str, part: &str| {
        ChildProcess::spawn(|command| {
            command.args(["fleet-machine", "--part", part, "--dir"]).arg(dir.path().join(node));
            command.arg("--file").arg(&measured).args(addrs.iter().flat_map(|a| ["--addrs", a]))
        })
    };
    let mut combined = start("combined", "combined")?;
    let (mut data_path, mut agent) = (start("separate", "data-path")?, start("separate", "agent")?);
    managers[0].call(&FleetRequest::AwaitReady { nodes: args.nodes }, time_limit)?;
    log_progress("all nodes are ready; creating services");
    let mut replicas = args.tasks / args.services.max(1);
    managers[0].call(&FleetRequest::Services { count: args.services, replicas, published: true }, time_limit)?;
    let mut results = Vec::new();
    loop {
        let tasks = replicas * args.services;
        log_progress(&format!("{tasks} tasks are running"));
        wait_until_quiet(&received);
        let idle = total_cpu_ms(&mut managers, time_limit)?;
        std::thread::sleep(QUIET_PERIOD);
        let (before, bytes_before, changed) =
            (total_cpu_ms(&mut managers, time_limit)?, received.bytes(), Instant::now());
        replicas += NEW_TASKS;
        managers[0].call(&FleetRequest::Scale { count: args.services, replicas }, time_limit)?;
        wait_until_quiet(&received);
        let periods = changed.elapsed().as_secs_f64() / QUIET_PERIOD.as_secs_f64();
        let idle_cost = ((before - idle) as f64 * periods) as u64;
        results.push(NetworkResults {
            tasks,
            new_tasks: NEW_TASKS * args.services,
            told_bytes: (received.bytes() - bytes_before) / args.listeners as u64,
            managers_ms: (total_cpu_ms(&mut managers, time_limit)? - before).saturating_sub(idle_cost),
            combined: process_memory(&mut combined, time_limit)?,
            agent: process_memory(&mut agent, time_limit)?,
            data_path: process_memory(&mut data_path, time_limit)?,
        });
        let most_replicas = args.most_tasks / args.services.max(1);
        if tasks >= most_replicas * args.services {
            return Ok(results);
        }
        replicas = most_replicas;
        managers[0].call(&FleetRequest::Scale { count: args.services, replicas }, time_limit)?;
    }
}

fn process_memory(process: &mut ChildProcess, time_limit: Duration) -> Result<ProcessMemory, String> {
    let bytes = memory_usage(process, time_limit)?;
    match (process.receive(time_limit)?, process.receive(time_limit)?) {
        (FleetResponse::Memory { bytes: peak_bytes }, FleetResponse::Memory { bytes: anonymous_bytes }) => {
            Ok(ProcessMemory { bytes, peak_bytes, anonymous_bytes })
        }
        _ => Err("unexpected response to the memory request".into()),
    }
}

/// Waits until the listeners stop receiving updates.
#[allow(clippy::disallowed_methods)] // measures real time
fn wait_until_quiet(received: &ReceivedBytes) {
    loop {
        let before = received.bytes();
        std::thread::sleep(QUIET_PERIOD);
        if received.bytes() == before {
            return;
        }
    }
}

fn total_cpu_ms(managers: &mut [ChildProcess], time_limit: Duration) -> Result<u64, String> {
    managers.iter_mut().try_fold(0, |sum, manager| match manager.call(&FleetRequest::Cpu, time_limit)? {
        FleetResponse::Cpu { ms } => Ok(sum + ms),
        _ => Err("unexpected response to the CPU time request".into()),
    })
}
