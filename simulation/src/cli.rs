//! The simulator's command line. Runs one seed in this process, or a range of seeds in child processes.
//!
//! Layer 2 simulates Raft, the store and the control loops. Layer 3 simulates complete nodes. An *injected bug* is a
//! deliberate defect, used to verify that the simulation's checks can fail.

use crate::fleet::{self, FleetArgs, FleetNodeArgs, ManagerArgs};
use crate::layer3::{self, Bug, RunOptions, WorkloadCoverage};
use crate::trace;
use clap::{Parser, ValueEnum};
use std::ops::Range;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// Exit code for a run that found a violation.
const EXIT_FAILED: u8 = 1;
/// Exit code for an injected bug that no seed caught.
const EXIT_NOT_CAUGHT: u8 = 3;
/// A simulation step that takes this long is considered stuck. A normal step takes a few milliseconds.
const STALL_TIMEOUT_S: u32 = 60;
/// Number of layer 3 seeds within which an injected bug must be caught.
const BUG_SEEDS_LAYER3: u64 = 60;

/// Number of layer 2 seeds within which an injected bug must be caught.
const BUG_SEEDS_LAYER2: u64 = 200;

/// Run a cluster in a deterministic simulation.
#[derive(Debug, Parser)]
#[command(name = "swarmlite-sim", args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<FleetCommand>,
    /// Layer to run: 2 (Raft, store and control loops) or 3 (complete nodes). Defaults to 3, or to the layer of the
    /// injected bug.
    #[arg(long, value_parser = clap::value_parser!(u8).range(2..=3))]
    layer: Option<u8>,
    /// Run one seed in this process.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds `A..B` (excluding B), each in a separate process.
    #[arg(long, value_parser = parse_range)]
    seeds: Option<Range<u64>>,
    /// With --seed: print the trace to standard output, one event per line.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Turn on an injected bug. Without a seed, run seeds until one catches it.
    #[arg(long, alias = "canary", value_name = "NAME")]
    inject_bug: Option<Bug>,
    /// Run the scenario in which a node is partitioned until its certificate expires.
    #[arg(long, conflicts_with = "inject_bug")]
    expiry: bool,
    /// Run the scenario with restored, cloned, missing, damaged, full and hung disks.
    #[arg(long, conflicts_with_all = ["expiry", "inject_bug"])]
    disks: bool,
    /// Run the scenario in which clients and leaders are killed during concurrent deployments of a stack.
    #[arg(long, conflicts_with_all = ["expiry", "disks", "inject_bug", "layer"])]
    deployments: bool,
    /// Run the scenario in which machines return from earlier moments, and new clusters are forced.
    #[arg(long, conflicts_with_all = ["expiry", "disks", "deployments", "layer"])]
    restores: bool,
    /// Run the scenario in which a user changes a database's mount, deletes and prunes it, and restores its disk.
    #[arg(long, conflicts_with_all = ["expiry", "disks", "deployments", "restores", "layer"])]
    data: bool,
    /// Run the scenario in which a stack has a standby, while hosts lose power and are cut off.
    #[arg(long, conflicts_with_all = ["expiry", "disks", "deployments", "restores", "data", "layer"])]
    standby: bool,
    /// Number of seeds to run in parallel. Defaults to the number of CPUs.
    #[arg(long)]
    jobs: Option<usize>,
}

/// Subcommands for the fleet benchmark.
#[derive(Debug, clap::Subcommand)]
enum FleetCommand {
    Fleet(FleetArgs),
    #[command(hide = true)]
    FleetManager(ManagerArgs),
    #[command(hide = true)]
    FleetMachine(FleetNodeArgs),
}

impl ValueEnum for Bug {
    fn value_variants<'a>() -> &'a [Bug] {
        &Bug::ALL
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        Some(clap::builder::PossibleValue::new(self.name()))
    }
}

fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let invalid = || format!("invalid seed range `{text}`: expected A..B, for example 0..100");
    let (from, to) = text.split_once("..").ok_or_else(invalid)?;
    let range = from.parse().map_err(|_| invalid())?..to.parse().map_err(|_| invalid())?;
    if range.is_empty() { Err(format!("seed range `{text}` is empty: B must be greater than A")) } else { Ok(range) }
}

// === impl Args ===

impl Args {
    fn layer(&self) -> u8 {
        self.layer.unwrap_or_else(|| self.inject_bug.filter(|_| !self.restores && !self.data).map_or(3, Bug::layer))
    }

    fn runs_restores(&self) -> bool {
        self.restores || !self.data && self.inject_bug.is_some_and(|bug| Bug::OF_RESTORES.contains(&bug))
    }

    fn runs_data(&self) -> bool {
        self.data || !self.restores && self.inject_bug.is_some_and(|bug| Bug::OF_DATA.contains(&bug))
    }

    fn runs_standby(&self) -> bool {
        self.standby || self.inject_bug.is_some_and(|bug| Bug::OF_STANDBYS.contains(&bug))
    }

    /// Returns the flag that selects the same kind of run.
    fn scenario_flag(&self) -> String {
        match (self.disks, self.deployments) {
            (true, _) => "--disks".to_owned(),
            (_, true) => "--deployments".to_owned(),
            _ if self.expiry => "--expiry".to_owned(),
            _ if self.runs_restores() => "--restores".to_owned(),
            _ if self.runs_data() => "--data".to_owned(),
            _ if self.runs_standby() => "--standby".to_owned(),
            _ => format!("--layer={}", self.layer()),
        }
    }
}

/// Parses the command line and runs the simulator.
pub fn main() -> ExitCode {
    let args = Args::parse();
    match &args.command {
        Some(FleetCommand::Fleet(args)) => return fleet::main(args),
        Some(FleetCommand::FleetManager(args)) => return fleet::manager_main(args),
        Some(FleetCommand::FleetMachine(args)) => return fleet::node_main(args),
        None => {}
    }
    match (args.seed, args.seeds.clone()) {
        (Some(seed), _) => run_seed(seed, &args),
        (None, Some(seeds)) => run_seeds(seeds, &args),
        (None, None) if args.expiry => run_seed(1, &args),
        (None, None) => match args.inject_bug {
            Some(_) if args.layer() == 2 => run_seeds(0..BUG_SEEDS_LAYER2, &args),
            Some(_) => run_seeds(0..BUG_SEEDS_LAYER3, &args),
            None => run_seeds(0..20, &args),
        },
    }
}

/// Writes the nodes' logs to standard error if `RUST_LOG` is set. Each line is prefixed with the host's name.
///
/// The setup runs on a separate thread because it creates a hash map. Each new hash map changes the hash seeds of later
/// maps on the same thread. If the setup ran on the simulation's thread, enabling logs would change the run.
#[allow(clippy::disallowed_methods)] // the thread runs outside the simulation
fn log_to_stderr() {
    let start = || {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let format = tracing_subscriber::fmt().without_time().with_writer(std::io::stderr).with_ansi(false);
        let _already_set = format.with_env_filter(filter).try_init();
    };
    if std::env::var_os("RUST_LOG").is_some() {
        let _set = std::thread::spawn(start).join();
    }
}

/// Exits the process if the simulation stops advancing, which happens when a node never yields.
#[allow(clippy::disallowed_methods)] // runs outside the simulation, in real time
fn spawn_stall_watchdog(seed: u64) {
    std::thread::spawn(move || {
        let (mut last_steps, mut stalled_s) = (0, 0);
        while stalled_s < STALL_TIMEOUT_S {
            std::thread::sleep(std::time::Duration::from_secs(1));
            let steps = trace::steps();
            stalled_s = if steps == last_steps { stalled_s + 1 } else { 0 };
            last_steps = steps;
        }
        eprintln!(
            "seed {seed} FAILED: a node is in a busy loop and never yields: step {last_steps} has taken more than {STALL_TIMEOUT_S} s"
        );
        std::process::exit(i32::from(EXIT_FAILED));
    });
}

/// Makes any panic fail the run. By default, a panic would end only the async task in which it occurs.
fn exit_on_panic(seed: u64) {
    std::panic::set_hook(Box::new(move |panic| {
        eprintln!("seed {seed} FAILED: {panic}\n{}", std::backtrace::Backtrace::capture());
        std::process::exit(i32::from(EXIT_FAILED));
    }));
}

fn run_seed(seed: u64, args: &Args) -> ExitCode {
    log_to_stderr();
    exit_on_panic(seed);
    spawn_stall_watchdog(seed);
    if args.expiry || args.disks || args.runs_restores() || args.runs_data() || args.runs_standby() {
        let (outcome, meaning) = match args.disks {
            true => (layer3::run_disk_scenario(seed, args.trace), "the managers recovered from every disk fault"),
            false if args.runs_restores() => (
                layer3::run_restore_scenario(seed, args.trace, args.inject_bug),
                "the swarm continued with one history",
            ),
            false if args.runs_standby() => (
                layer3::run_standby_scenario(seed, args.trace, args.inject_bug),
                "one instance wrote, and the standby always had a complete round",
            ),
            false if args.runs_data() => {
                (layer3::run_data_scenario(seed, args.trace, args.inject_bug), "every task had its acknowledged rows")
            }
            false => (
                layer3::run_expiry_scenario(seed, args.trace),
                "the partitioned node is down, and all other nodes renewed their certificates in time",
            ),
        };
        return match outcome {
            Ok(fingerprint) => {
                eprintln!("seed {seed}: {fingerprint}: {meaning}");
                ExitCode::SUCCESS
            }
            Err(failure) => {
                eprint!("{}", trace::tail());
                eprintln!("seed {seed} FAILED {failure}");
                ExitCode::from(EXIT_FAILED)
            }
        };
    }
    if args.layer() == 2 {
        return crate::layer2::run_seed(seed, RunOptions { print: args.trace, bug: args.inject_bug });
    }
    let outcome = match args.deployments {
        true => layer3::run_deployment_scenario(seed, args.trace),
        false => layer3::run(seed, RunOptions { print: args.trace, bug: args.inject_bug }),
    };
    match outcome {
        Ok(summary) => {
            eprintln!(
                "seed {seed}: {} after {:.1} s, {} operations, {} leader changes, {} running nodes marked down, {:?}",
                summary.fingerprint,
                summary.elapsed.as_secs_f64(),
                summary.operations,
                summary.leader_changes,
                summary.running_marked_down,
                summary.faults
            );
            eprintln!("{}", summary.coverage);
            ExitCode::SUCCESS
        }
        Err(failure) => {
            if !args.trace {
                eprint!("{}", trace::tail());
            }
            eprintln!("seed {seed} FAILED {failure}\nits trace: {}", trace::fingerprint());
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Runs the seeds in parallel, each in its own process. With an injected bug, stops at the first seed that catches it.
fn run_seeds(seeds: Range<u64>, args: &Args) -> ExitCode {
    if args.layer() == 2 {
        let jobs = args.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
        return crate::layer2::run_seeds(seeds, jobs, args.inject_bug);
    }
    let Ok(executable) = std::env::current_exe() else {
        eprintln!("failed to find the path of the simulator's executable");
        return ExitCode::from(EXIT_FAILED);
    };
    let jobs = args.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let next = AtomicU64::new(seeds.start);
    let failed: Mutex<Vec<u64>> = Mutex::default();
    let coverage: Mutex<WorkloadCoverage> = Mutex::default();
    let stop = |failed: &[u64]| args.inject_bug.is_some() && !failed.is_empty();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || stop(&failed.lock().unwrap_or_else(PoisonError::into_inner)) {
                        return;
                    }
                    let mut command = Command::new(&executable);
                    command.args([&args.scenario_flag(), "--seed", &seed.to_string()]);
                    if let Some(bug) = args.inject_bug {
                        command.args(["--inject-bug", bug.name()]);
                    }
                    let output = command.stdin(Stdio::null()).output();
                    let (passed, text) = match output {
                        Ok(o) => (o.status.success(), String::from_utf8_lossy(&o.stderr).into_owned()),
                        Err(e) => (false, format!("seed {seed}: failed to start the process: {e}\n")),
                    };
                    let mut failed = failed.lock().unwrap_or_else(PoisonError::into_inner);
                    eprint!("{text}");
                    coverage.lock().unwrap_or_else(PoisonError::into_inner).add_printed(&text);
                    if !passed {
                        failed.push(seed);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    if args.inject_bug.is_none() && !args.disks && !args.restores && !args.data && !args.standby && !args.expiry {
        let coverage = coverage.into_inner().unwrap_or_else(PoisonError::into_inner);
        eprintln!("total {coverage}");
        let count = seeds.end - seeds.start;
        let missing = if args.deployments { coverage.missing_of_deployments(count) } else { coverage.missing(count) };
        if failed.is_empty() && !missing.is_empty() {
            eprintln!("coverage check FAILED: {missing:?} never occurred");
            return ExitCode::from(EXIT_FAILED);
        }
    }
    report_result(&seeds, &failed, args)
}

fn report_result(seeds: &Range<u64>, failed: &[u64], args: &Args) -> ExitCode {
    match (args.inject_bug, failed) {
        (Some(bug), []) => {
            eprintln!("injected bug {} was NOT CAUGHT by {} seeds", bug.name(), seeds.end - seeds.start);
            ExitCode::from(EXIT_NOT_CAUGHT)
        }
        (Some(bug), _) => {
            eprintln!("injected bug {} was caught by seed {}", bug.name(), failed[0]);
            ExitCode::SUCCESS
        }
        (None, []) => {
            eprintln!("{} seeds passed", seeds.end - seeds.start);
            ExitCode::SUCCESS
        }
        (None, _) => {
            eprintln!(
                "{} of {} seeds FAILED: {failed:?}; see one with {} --seed N --trace",
                failed.len(),
                seeds.end - seeds.start,
                args.scenario_flag()
            );
            ExitCode::from(EXIT_FAILED)
        }
    }
}
