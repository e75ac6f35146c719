//! The fuzzer's command line.

use crate::run::{self, INPUTS_PER_ROUND, RunLimit};
use crate::targets::{self, Target};
use clap::Parser;
use std::fs::OpenOptions;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

/// The default duration per target.
const DEFAULT_SECONDS: u64 = 20;

/// Fuzz the parsers with mutated inputs.
#[derive(Debug, Parser)]
#[command(name = "swarmlite-fuzz")]
struct Args {
    /// Run only these targets.
    #[arg(long = "target", value_name = "NAME", value_parser = parse_target)]
    targets: Vec<&'static Target>,
    /// Run each target for this many seconds.
    #[arg(long, conflicts_with = "iterations")]
    seconds: Option<u64>,
    /// Run each target with this many inputs.
    #[arg(long)]
    iterations: Option<u64>,
    /// Seed from which all inputs are derived.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of targets to run in parallel. Defaults to the number of CPUs.
    #[arg(long)]
    jobs: Option<usize>,
    /// Replay one iteration in this process. Inputs since the target's last reset are replayed first.
    #[arg(long, value_name = "ITERATION", requires = "targets")]
    replay: Option<u64>,
    /// Run one input from a file in this process.
    #[arg(long, value_name = "FILE", requires = "targets", conflicts_with = "replay")]
    file: Option<PathBuf>,
    /// List the targets.
    #[arg(long)]
    list: bool,
    #[arg(long, hide = true)]
    child: bool,
    #[arg(long, hide = true)]
    progress: Option<PathBuf>,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

fn parse_target(name: &str) -> Result<&'static Target, String> {
    let names = || targets::all().iter().map(|t| t.name).collect::<Vec<_>>().join(", ");
    targets::find(name).ok_or_else(|| format!("unknown target; the targets are {}", names()))
}

/// Parses the command line and runs the fuzzer.
pub fn main() -> ExitCode {
    let args = Args::parse();
    if args.list {
        targets::all().iter().for_each(|t| println!("{:<8} {}", t.name, t.about));
        return ExitCode::SUCCESS;
    }
    let chosen: Vec<&'static Target> =
        if args.targets.is_empty() { targets::all().iter().collect() } else { args.targets.clone() };
    match (args.child, args.replay, &args.file) {
        (true, ..) => run_child(chosen[0], &args),
        (_, Some(iteration), _) => replay(chosen[0], args.seed, iteration),
        (_, _, Some(file)) => {
            let (target, file) = (chosen[0], file.clone());
            report(run::with_resource_limits(move || run::run_file(target, &file)).and_then(|outcome| outcome))
        }
        _ => run_targets(&chosen, &args),
    }
}

fn run_limit(args: &Args) -> RunLimit {
    match (args.iterations, args.seconds) {
        (Some(n), _) => RunLimit::Iterations(n),
        (None, n) => RunLimit::Seconds(n.unwrap_or(DEFAULT_SECONDS)),
    }
}

fn report(outcome: Result<(), String>) -> ExitCode {
    match outcome {
        Ok(()) => {
            println!("no failure");
            ExitCode::SUCCESS
        }
        Err(reason) => {
            println!("{reason}");
            ExitCode::FAILURE
        }
    }
}

fn run_child(target: &'static Target, args: &Args) -> ExitCode {
    let progress = args.progress.as_ref().and_then(|path| OpenOptions::new().write(true).open(path).ok());
    let (seed, limit) = (args.seed, run_limit(args));
    match run::with_resource_limits(move || run::run_inputs(target, seed, 0, limit, progress.as_ref())) {
        Ok(Ok(count)) => {
            println!("done {count}");
            ExitCode::SUCCESS
        }
        Ok(Err((iteration, reason))) => {
            println!("iteration {iteration}: {reason}");
            ExitCode::FAILURE
        }
        Err(reason) => {
            println!("{reason}");
            ExitCode::FAILURE
        }
    }
}

fn replay(target: &'static Target, seed: u64, iteration: u64) -> ExitCode {
    let from = iteration - iteration % INPUTS_PER_ROUND;
    let count = RunLimit::Iterations(iteration - from + 1);
    let outcome = run::with_resource_limits(move || run::run_inputs(target, seed, from, count, None));
    report(outcome.and_then(|result| result.map(drop).map_err(|(i, reason)| format!("iteration {i}: {reason}"))))
}

/// Runs the targets in parallel, each in its own process.
fn run_targets(chosen: &[&'static Target], args: &Args) -> ExitCode {
    let jobs = args.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let next = AtomicUsize::new(0);
    let failures: Mutex<usize> = Mutex::new(0);
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while let Some(target) = chosen.get(next.fetch_add(1, Ordering::Relaxed)) {
                    match run::supervise(target, args.seed, run_limit(args)) {
                        Ok(count) => println!("{}: no failure in {count} inputs ({})", target.name, target.about),
                        Err(failure) => {
                            *failures.lock().unwrap_or_else(PoisonError::into_inner) += 1;
                            println!("{failure}");
                        }
                    }
                }
            });
        }
    });
    let failed = failures.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!("{} passed, {failed} failed", chosen.len() - failed);
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
