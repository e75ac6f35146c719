//! Runs the layer 2 simulation (Raft, store and control loops) for one seed or a range of seeds, and prints the
//! results. A run over a range is called a *sweep*.

use super::faults::{FAULT_KINDS, FaultKind};
use super::run::{Failure, Summary, run};
use crate::coverage::Coverage;
use crate::layer3::{Bug, RunOptions};
use crate::trace;
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Exit code for a run that found a violation.
const EXIT_FAILED: u8 = 1;
/// Exit code for an injected bug that no seed caught.
const EXIT_NOT_CAUGHT: u8 = 3;

/// A sweep of this many seeds must cover every fault kind and control-loop action (M3 in
/// `docs/internals/specification.md`).
// Promise: M3
const FULL_COVERAGE_SEEDS: u64 = 1000;

#[derive(Default)]
struct SweepTotals {
    failed: Vec<u64>,
    passed: u64,
    elapsed: Duration,
    faults: BTreeMap<FaultKind, u64>,
    coverage: Coverage,
}

/// Runs one seed in this process.
pub fn run_seed(seed: u64, options: RunOptions) -> ExitCode {
    match run(seed, options) {
        Ok(summary) => {
            print_summary(seed, &summary);
            ExitCode::SUCCESS
        }
        Err(failure) => {
            print_failure(seed, &failure, !options.print);
            ExitCode::from(EXIT_FAILED)
        }
    }
}

fn print_summary(seed: u64, summary: &Summary) {
    eprintln!(
        "seed {seed}: {} after {:.1} s, {} operations, {} commits, {} leader changes, {:?}",
        summary.fingerprint,
        summary.elapsed.as_secs_f64(),
        summary.operations,
        summary.commits,
        summary.leader_changes,
        summary.faults
    );
}

fn print_failure(seed: u64, failure: &Failure, tail: bool) {
    let tail = if tail { trace::tail() } else { String::new() };
    eprintln!("{tail}seed {seed} FAILED {failure}\nits trace: {}", trace::fingerprint());
}

/// Runs a range of seeds on `jobs` threads. With an injected bug, stops at the first seed that catches it.
pub fn run_seeds(seeds: Range<u64>, jobs: usize, bug: Option<Bug>) -> ExitCode {
    if bug == Some(Bug::AdoptNothing) {
        eprintln!("layer 2 has no containers to adopt: run this injected bug in layer 3");
        return ExitCode::from(EXIT_NOT_CAUGHT);
    }
    let next = AtomicU64::new(seeds.start);
    let totals: Mutex<SweepTotals> = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| run_worker(&next, seeds.end, &totals, bug));
        }
    });
    let mut totals = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    totals.failed.sort_unstable();
    let count = seeds.end - seeds.start;
    match (bug, &totals.failed[..]) {
        (Some(bug), []) => {
            eprintln!("injected bug {} was NOT CAUGHT by {count} seeds of layer 2", bug.name());
            ExitCode::from(EXIT_NOT_CAUGHT)
        }
        (Some(bug), [first, ..]) => {
            eprintln!("injected bug {} was caught by seed {first} of layer 2", bug.name());
            ExitCode::SUCCESS
        }
        (None, []) => {
            let kinds = FAULT_KINDS.iter().filter(|k| !totals.faults.contains_key(k)).map(|k| format!("{k:?}"));
            let never: Vec<String> = kinds.chain(totals.coverage.missing().into_iter().map(String::from)).collect();
            eprintln!(
                "{} seeds of layer 2 passed, {:.0} simulated seconds; faults: {:?}; the control loops: {}; never: {never:?}",
                totals.passed,
                totals.elapsed.as_secs_f64(),
                totals.faults,
                totals.coverage
            );
            if count >= FULL_COVERAGE_SEEDS && !never.is_empty() {
                eprintln!("coverage check FAILED: {never:?} never occurred");
                return ExitCode::from(EXIT_FAILED);
            }
            ExitCode::SUCCESS
        }
        (None, failed) => {
            eprintln!(
                "{} of {count} seeds of layer 2 FAILED: {failed:?}; see one with --layer 2 --seed N --trace",
                failed.len()
            );
            ExitCode::from(EXIT_FAILED)
        }
    }
}

fn run_worker(next: &AtomicU64, end: u64, totals: &Mutex<SweepTotals>, bug: Option<Bug>) {
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        let caught = bug.is_some() && !totals.lock().unwrap_or_else(PoisonError::into_inner).failed.is_empty();
        if seed >= end || caught {
            return;
        }
        let outcome = run(seed, RunOptions { print: false, bug });
        let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
        match outcome {
            Ok(summary) => {
                totals.passed += 1;
                totals.elapsed += summary.elapsed;
                totals.coverage.add(&summary.coverage);
                for (kind, count) in summary.faults {
                    *totals.faults.entry(kind).or_default() += count;
                }
            }
            Err(failure) => {
                print_failure(seed, &failure, bug.is_none());
                totals.failed.push(seed);
            }
        }
    }
}
