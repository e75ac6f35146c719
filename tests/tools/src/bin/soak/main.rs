//! `cargo xtask soak`: a long-running test for resource leaks. It runs rounds of deployments, updates, faults and
//! restarts on five hosts, each with its own Docker Engine. The test fails if the final resource usage has grown beyond
//! the baseline from the first rounds.
//!
//! [`histories`] fills the managers' bounded histories first. [`workload`] defines a round, and [`usage`] measures the
//! resources after it.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods)] // uses real processes and time

mod histories;
mod trend;
mod usage;
mod workload;

use std::process::ExitCode;
use std::time::Duration;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, wait};
use tokio::time::Instant;
use usage::ResourceUsage;

const USAGE: &str = "cargo xtask soak [--embedded] [--minutes N]
  --embedded    simulate the containers and skip the slow steps, to run many rounds in a short time
  --minutes N   duration of the rounds (default: 120)";
const DEFAULT_MINUTES: u64 = 120;
/// The number of rounds that establish the baseline. After these rounds, the task histories are full, and the workload
/// has disrupted each of its target nodes at least once.
const WARM_UP_ROUNDS: usize = 4;
/// How long the cleanup after a round may take.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::main]
async fn main() -> ExitCode {
    let mut args: Vec<String> = std::env::args().skip(1).collect();
    let embedded = args.iter().any(|arg| arg == "--embedded");
    args.retain(|arg| arg != "--embedded");
    let outcome = match parse_minutes(&args) {
        Ok(minutes) => soak(Duration::from_secs(60 * minutes), embedded).await,
        Err(error) => Err(error),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn parse_minutes(args: &[String]) -> Outcome<u64> {
    match args {
        [] => Ok(DEFAULT_MINUTES),
        [flag, minutes] if flag == "--minutes" => {
            minutes.parse().map_err(|_| format!("`{minutes}` is not a number\n{USAGE}"))
        }
        _ => Err(USAGE.into()),
    }
}

// Promise: chaos-day
async fn soak(time: Duration, embedded: bool) -> Outcome<()> {
    let options =
        ClusterOptions { managers: 3, workers: 2, private_engines: !embedded, embedded, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(async |cluster| run_rounds(cluster, time).await).await
}

async fn run_rounds(cluster: &mut Cluster, time: Duration) -> Outcome<()> {
    workload::set_up(cluster).await?;
    histories::fill(cluster).await?;
    let started = Instant::now();
    let mut errors = round(cluster, 1).await?;
    let mut baseline = ResourceUsage::measure(cluster).await?;
    for number in 2..=WARM_UP_ROUNDS {
        errors.extend(round(cluster, number).await?);
        baseline = baseline.max_with(ResourceUsage::measure(cluster).await?);
    }
    let mut number = WARM_UP_ROUNDS;
    let mut manager_memory = Vec::new();
    loop {
        number += 1;
        errors.extend(round(cluster, number).await?);
        let cleared = wait::until("resource usage returns to the baseline", CLEANUP_TIMEOUT, || async {
            ResourceUsage::measure(cluster).await?.check_growth(&baseline)
        });
        let growth = cleared.await.err();
        let now = ResourceUsage::measure(cluster).await?;
        println!("minute {}, round {number}: {}", started.elapsed().as_secs() / 60, now.memory());
        // Track the first manager's memory, because the workload restarts all other managers.
        manager_memory.push((started.elapsed(), now.first_manager_kib(cluster)?));
        if let Some(growth) = &growth {
            println!("round {number}: {growth}");
        }
        if started.elapsed() >= time {
            println!("\n{}", now.comparison_table(&baseline));
            errors.extend(growth);
            match trend::check(&manager_memory) {
                Ok(report) => println!("{report}"),
                Err(error) => errors.push(error),
            }
            return if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) };
        }
    }
}

/// Runs one round, and prints and returns its errors.
async fn round(cluster: &mut Cluster, number: usize) -> Outcome<Vec<String>> {
    let errors = workload::run_round(cluster, number).await;
    for error in &errors {
        println!("round {number}: {error}");
    }
    workload::wait_converged(cluster).await?;
    Ok(errors)
}
