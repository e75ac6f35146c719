//! The `cargo xtask test` steps that run the simulator and the fuzzer.

use crate::context::Context;
use crate::outcome::{Outcome, StepResult};
use crate::{cpu, run};
use std::process::Command;

/// The name of the simulator's binary.
pub(crate) const SIMULATOR: &str = "swarmlite-sim";
/// The name of the fuzzer's binary.
pub(crate) const FUZZER: &str = "swarmlite-fuzz";

/// The number of seeds per simulation layer. Layer 2 simulates Raft, the store and the control loops, and layer 3
/// simulates complete nodes. To run other seeds, use `cargo xtask sim --seeds A..B`.
const LAYER_2_SEEDS: u64 = 200;
/// With fewer than 13 seeds, the simulator does not require that a move goes back.
const LAYER_3_SEEDS: u64 = 13;
/// Any five consecutive seeds of the restore scenario cover its three kinds of disaster.
const RESTORE_SEEDS: u64 = 10;
/// The log, the simulator's flag and the number of random seeds for each scenario. Layer 3 and the deployments have too
/// few seeds for the simulator to require any event, because a short random range can lack one by chance.
const RANDOM_RUNS: [(&str, &str, u64); 8] = [
    ("sim-random-2", "--layer=2", LAYER_2_SEEDS / 2),
    ("sim-random-3", "--layer=3", LAYER_3_SEEDS / 2),
    ("sim-random-restores", "--restores", 3 * RESTORE_SEEDS),
    ("sim-random-disks", "--disks", 12),
    ("sim-random-data", "--data", 10),
    ("sim-random-standby", "--standby", 6),
    ("sim-random-deployments", "--deployments", 3),
    ("sim-random-expiry", "--expiry", 2),
];
/// How many inputs each fuzz target gets. The limit is a count rather than a duration, so that every host tests the
/// same inputs.
const FUZZ_ITERATIONS: &str = "10000";
/// The simulator's arguments for a small fleet. The step checks that the fleet recovers from the loss of a zone, but
/// does not check the recovery time.
const FLEET: [&str; 11] =
    ["fleet", "--nodes", "50", "--zones", "5", "--tasks", "500", "--most-tasks", "0", "--managers", "1"];

pub(crate) fn layer_2(context: Context) -> StepResult {
    run_seeds(context, "--layer=2", 0, LAYER_2_SEEDS)
}

pub(crate) fn layer_3(context: Context) -> StepResult {
    run_seeds(context, "--layer=3", 0, LAYER_3_SEEDS)
}

/// Runs the disk scenario. Any four consecutive seeds cover all its faults. In seeds 3 and 7, a restored group meets a
/// manager with the same and with a higher term.
pub(crate) fn disks(context: Context) -> StepResult {
    run_seeds(context, "--disks", context.seed.unwrap_or(3), 5)
}

pub(crate) fn restores(context: Context) -> StepResult {
    run_seeds(context, "--restores", 0, RESTORE_SEEDS)
}

/// Runs the data scenario. Every seed takes each kind of step.
pub(crate) fn data(context: Context) -> StepResult {
    run_seeds(context, "--data", 0, 2)
}

/// Runs the standby scenario. Every seed takes each kind of step.
pub(crate) fn standby(context: Context) -> StepResult {
    run_seeds(context, "--standby", 0, 1)
}

/// Runs the deployment scenario. With four seeds, the simulator requires its main events to occur.
pub(crate) fn deployments(context: Context) -> StepResult {
    run_seeds(context, "--deployments", 0, 4)
}

/// Simulates every scenario with seeds that the other steps do not cover. The ranges start at `context.seed` if that is
/// set.
pub(crate) fn random_seeds(context: Context) -> StepResult {
    let (first, mut sum) = (context.seed.unwrap_or(LAYER_2_SEEDS), Outcome::default());
    for (log_name, scenario, count) in RANDOM_RUNS {
        sum = sum.and(run_seeds(context.logging_to(log_name), scenario, first, count)?);
    }
    Ok(sum)
}

fn run_seeds(context: Context, scenario: &str, first: u64, count: u64) -> StepResult {
    let seeds = format!("{first}..{}", first.saturating_add(count));
    Ok(context.tests(context.binary_command(SIMULATOR)?.args([scenario, "--seeds", &seeds])))
}

/// Checks that the simulator is deterministic. Otherwise a failing seed could not be replayed.
pub(crate) fn double_run(context: Context) -> StepResult {
    let mut compared = 0;
    // Seed 2 of layer 3 is omitted, because the `sim-tests` step already compares two runs of it.
    for (layer, seed) in [("2", "1"), ("2", "2"), ("3", "1")] {
        let trace = || {
            let simulator = context.binary_command(SIMULATOR)?;
            // Compare only standard output. `run::logged` would mix in standard error, so use `run::output`. It has no
            // time limit, so wrap the simulator in `timeout(1)`.
            let mut command = Command::new("timeout");
            command.arg(context.timeout.as_secs().to_string()).arg(simulator.get_program());
            run::output(command.args(["--layer", layer, "--seed", seed, "--trace"])).map_err(Outcome::failed)
        };
        let (first, second) = std::thread::scope(|scope| {
            let second = scope.spawn(move || cpu::measure(trace));
            (trace(), cpu::include(second.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))))
        });
        let (first, second) = (first?, second?);
        if first != second || first.is_empty() {
            return Err(Outcome::failed(format!("layer {layer}, {}", describe_difference(seed, &first, &second))));
        }
        compared += 1;
    }
    Ok(Outcome::passed(compared))
}

fn describe_difference(seed: &str, first: &str, second: &str) -> String {
    match first.lines().zip(second.lines()).enumerate().find(|(_, (one, other))| one != other) {
        Some((index, (one, other))) => {
            format!("seed {seed}: the traces differ from line {} on:\n  {one}\n  {other}", index + 1)
        }
        None if first.is_empty() => format!("seed {seed} prints no trace"),
        None => format!(
            "seed {seed}: one trace ends after {} lines, the other after {}",
            first.lines().count(),
            second.lines().count()
        ),
    }
}

/// Checks that the simulator detects each bug that it can inject.
pub(crate) fn injected_bugs(context: Context) -> StepResult {
    let help = run::output(context.binary_command(SIMULATOR)?.arg("--help")).map_err(Outcome::failed)?;
    let mut sum = Outcome::default();
    for bug in bug_names(&help) {
        let mut simulator = context.binary_command(SIMULATOR)?;
        // Run one seed at a time. The first seed detects most bugs, so running more in parallel would usually waste CPU
        // time.
        simulator.args(["--inject-bug", bug, "--jobs", "1"]);
        sum = sum.and(context.logging_to(&format!("sim-bug-{bug}")).check(&mut simulator));
    }
    Ok(sum.require_tests())
}

/// Extracts the names of the injected bugs from the simulator's help.
fn bug_names(help: &str) -> Vec<&str> {
    let option = help.split_once("--inject-bug").map_or("", |(_, rest)| rest);
    let values = option.split_once("[possible values:").and_then(|(_, rest)| rest.split_once(']'));
    values.map_or("", |(values, _)| values).split(',').map(str::trim).filter(|value| !value.is_empty()).collect()
}

pub(crate) fn fleet(context: Context) -> StepResult {
    Ok(context.check(context.binary_command(SIMULATOR)?.args(FLEET)))
}

pub(crate) fn fuzz(context: Context) -> StepResult {
    let mut fuzzer = context.binary_command(FUZZER)?;
    fuzzer.args(["--iterations", FUZZ_ITERATIONS]).args(context.seed.map(|seed| format!("--seed={seed}")));
    Ok(context.tests(&mut fuzzer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bug_names_are_read_from_the_help() {
        let help = "  --layer <N>  [possible values: 2, 3]\n  --inject-bug <NAME>  Turn it on\n          [possible values: ack-before-sync,\n          forget-brake]\n";
        assert_eq!(bug_names(help), ["ack-before-sync", "forget-brake"]);
        assert!(bug_names("nothing").is_empty());
    }

    #[test]
    fn difference_names_the_first_differing_line() {
        let describe = |first, second| describe_difference("7", first, second);
        assert_eq!(describe("a\nb\n", "a\nc\n"), "seed 7: the traces differ from line 2 on:\n  b\n  c");
        assert_eq!(describe("a\n", "a\nc\n"), "seed 7: one trace ends after 1 lines, the other after 2");
        assert_eq!(describe("", ""), "seed 7 prints no trace");
    }
}
