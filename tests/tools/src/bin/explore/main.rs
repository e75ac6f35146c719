//! `cargo xtask explore`: finds faults between features, by running generated scenarios against a `swarmlite` binary.
//! It uses only the CLI, the HTTP API and the engines.
//!
//! [`generate`] turns a seed into a [`scenario`], which combines [`features`]. [`run`] performs its steps
//! ([`commands`], [`events`] and [`faults`]) on a new [`swarm`], and applies the [`checks`] after each. If one fails,
//! [`reduce`] looks for a smaller scenario with the same finding.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods)] // uses real processes and time

mod accidents;
mod backups;
mod checks;
mod commands;
mod compose;
mod coverage;
mod disks;
mod events;
mod faults;
mod features;
mod finding;
mod generate;
mod growth;
mod heap;
mod histories;
mod https;
mod neighbors;
mod options;
mod reduce;
mod releases;
mod rivals;
mod run;
mod saved;
mod scenario;
mod shell;
mod snapshot;
mod soak;
mod swarm;
mod usage;
mod visitors;

use coverage::Coverage;
use finding::Finding;
use options::Options;
use run::Report;
use scenario::Scenario;
use shell::Shell;
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, PoisonError};
use swarm::Swarm;
use swarmlite_tests::Outcome;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

/// The combined results of all jobs.
#[derive(Default)]
struct Totals {
    scenarios: u64,
    coverage: Coverage,
    findings: Vec<(u64, Finding)>,
}

fn main() -> ExitCode {
    if std::env::args().any(|arg| arg == "--help") {
        println!("{}", options::USAGE);
        return ExitCode::SUCCESS;
    }
    let outcome = Options::parse(std::env::args().skip(1)).and_then(|options| match &options.replay {
        Some(file) => block_on(replay(&options, file)),
        None if options.is_soak => block_on(soak::soak(&options)),
        None => explore(&options),
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Each job has its own thread and runtime, because the harness blocks while it runs programs.
fn block_on(job: impl Future<Output = Outcome<()>>) -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| format!("failed to start a runtime: {error}"))?.block_on(async {
        let listen = |kind| signal(kind).map_err(|error| format!("failed to handle signals: {error}"));
        let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        // Dropping the job removes its swarm.
        tokio::select! {
            biased;
            _ = interrupt.recv() => Err("interrupted".into()),
            _ = terminate.recv() => Err("terminated".into()),
            outcome = job => outcome,
        }
    })
}

fn explore(options: &Options) -> Outcome<()> {
    println!("exploring for {} minutes, from seed {}", options.time.as_secs() / 60, options.seed);
    let (totals, deadline) = (Mutex::new(Totals::default()), Instant::now() + options.time);
    let ended: Vec<Outcome<()>> = std::thread::scope(|scope| {
        let start = |_| scope.spawn(|| block_on(run_job(options, &totals, deadline)));
        let jobs: Vec<_> = (0..options.jobs).map(start).collect();
        jobs.into_iter().map(|job| job.join().unwrap_or(Err("a job panicked".into()))).collect()
    });
    let totals = lock(&totals);
    let (share, missing) = totals.coverage.report(options.engine.is_embedded);
    let file = options.output.join("pairs-that-never-met.txt");
    let written = std::fs::create_dir_all(&options.output).and_then(|()| std::fs::write(&file, missing));
    written.map_err(|error| format!("failed to write {}: {error}", file.display()))?;
    println!("\n{} scenarios; {share}, see {}", totals.scenarios, file.display());
    for (seed, finding) in &totals.findings {
        println!("seed {seed}: {}", finding.to_string().lines().next().unwrap_or_default());
    }
    ended.into_iter().collect::<Outcome<()>>()?;
    match totals.findings.len() {
        0 => Ok(()),
        count => Err(format!("{count} scenarios broke a promise; see {}", options.output.display())),
    }
}

fn lock(totals: &Mutex<Totals>) -> MutexGuard<'_, Totals> {
    totals.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn run_job(options: &Options, totals: &Mutex<Totals>, deadline: Instant) -> Outcome<()> {
    loop {
        let seed = {
            let mut totals = lock(totals);
            if totals.scenarios > 0 && Instant::now() >= deadline {
                return Ok(());
            }
            totals.scenarios += 1;
            options.seed.wrapping_add(totals.scenarios - 1)
        };
        let started = Instant::now();
        let mut scenario = if options.only_rivals {
            generate::rivals(seed)
        } else {
            generate::scenario(seed, options.engine.is_embedded, None)
        };
        let (report, logs) = run_on_new_swarm(&scenario, options).await?;
        let verdict = report.finding.as_ref().map_or("nothing found", |finding| finding.check);
        println!("seed {seed}: {verdict}, after {} steps and {} s", report.steps, started.elapsed().as_secs());
        let is_new = {
            let mut totals = lock(totals);
            report.met.values().for_each(|met| totals.coverage.record(met));
            let is_new = totals.findings.iter().all(|(_, known)| known.check != verdict);
            totals.findings.extend(report.finding.clone().map(|finding| (seed, finding)));
            is_new
        };
        if report.finding.is_some() {
            scenario.steps.truncate(report.steps);
            let saved = saved::save(options, seed, &scenario, &report, &logs)?;
            if is_new {
                let reduced = reduce_and_save(options, seed, scenario, verdict).await;
                println!("\n=== seed {seed} ===\n{}\n", reduced.unwrap_or(saved));
            }
        }
    }
}

async fn replay(options: &Options, file: &std::path::Path) -> Outcome<()> {
    let text = std::fs::read_to_string(file).map_err(|error| format!("failed to read {}: {error}", file.display()))?;
    let scenario: Scenario = serde_json::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))?;
    let (report, logs) = run_on_new_swarm(&scenario, options).await?;
    let saved = saved::save(options, options.seed, &scenario, &report, &logs)?;
    let Some(finding) = &report.finding else {
        println!("{saved}");
        return Ok(());
    };
    Err(reduce_and_save(options, options.seed, scenario, finding.check).await.unwrap_or(saved))
}

/// Returns the description of the smallest scenario that fails the same check, unless none does.
async fn reduce_and_save(options: &Options, seed: u64, scenario: Scenario, check: &str) -> Option<String> {
    let mut saved = None;
    reduce::reduce(scenario, Instant::now() + options.reduce_time, async |candidate| {
        let (report, logs) = run_on_new_swarm(candidate, options).await.ok()?;
        report.finding.as_ref().filter(|finding| finding.check == check)?;
        let shortened = Scenario { steps: candidate.steps[..report.steps].to_vec(), ..candidate.clone() };
        saved = Some(saved::save(options, seed, &shortened, &report, &logs).ok()?);
        Some(report.steps)
    })
    .await;
    saved
}

/// Returns the result, and the nodes' logs.
async fn run_on_new_swarm(scenario: &Scenario, options: &Options) -> Outcome<(Report, Vec<(String, String)>)> {
    let mut swarm = Swarm::start(scenario, &options.engine).await?;
    let report = run::run(scenario, &mut swarm, Shell::new()?).await;
    Ok((report, swarm.stop()))
}
