//! `cargo xtask test`: selects the steps, runs them and prints a summary. The steps run in two concurrent queues,
//! called lanes. The background lane has the lowest CPU priority.

use crate::context::{Context, Resources};
use crate::outcome::Outcome;
use crate::steps::{ALIASES, DEFAULT, EXTENDED, Lane, ON_REQUEST, Step};
use crate::{cpu, run};
use std::hash::{BuildHasher, RandomState};
use std::process::Command;
use std::time::{Duration, Instant};

/// The parsed command line.
struct Options {
    steps: Vec<&'static Step>,
    seed: Option<u64>,
    /// Whether a check may be skipped. It may not if steps are named, as in `--all vm release` before a release.
    allows_skips: bool,
}

/// Runs the selected steps. A failed step does not stop the others.
pub(crate) fn run(args: &[String]) -> Result<(), String> {
    if args.iter().any(|arg| arg == "--list") {
        DEFAULT.iter().for_each(|step| println!("{:<18} {}", step.name, step.about));
        EXTENDED.iter().for_each(|step| println!("{:<18} {} (with --all)", step.name, step.about));
        ON_REQUEST.iter().for_each(|step| println!("{:<18} {} (only by name)", step.name, step.about));
        return Ok(());
    }
    let options = Options::parse(args)?;
    let (resources, started) = (Resources::default(), Instant::now());
    let (process_before, machine_before) = (cpu::of_process(), cpu::of_machine());
    let outcomes = std::thread::scope(|scope| {
        let background = scope.spawn(|| {
            lower_thread_priority();
            run_lane(Lane::Background, &options, &resources)
        });
        let mut outcomes = run_lane(Lane::Foreground, &options, &resources);
        let panicked = |_| vec![("background", Outcome::failed("the background lane panicked".into()))];
        outcomes.extend(background.join().unwrap_or_else(panicked));
        outcomes
    });
    resources.release();

    println!(
        "\n{} steps in {:.0} s, {:.0} s of CPU ({:.0} s on the whole machine)",
        options.steps.len(),
        started.elapsed().as_secs_f64(),
        cpu::of_process().saturating_sub(process_before).as_secs_f64(),
        cpu::of_machine().saturating_sub(machine_before).as_secs_f64()
    );
    if let Some(seed) = options.seed {
        println!("random seed: {seed} (to repeat this run, add `--seed {seed}`)");
    }
    // Failures are repeated here because the end of a long log is read first.
    for (step, outcome) in outcomes.iter().filter(|(_, outcome)| outcome.failed > 0) {
        println!("failed: {step}\n{}", indent(&outcome.reasons.join("\n")));
    }
    let total = outcomes.into_iter().map(|(_, outcome)| outcome).fold(Outcome::default(), Outcome::and);
    total.skipped.iter().for_each(|reason| println!("skipped: {reason}"));
    println!("{}", total.counts());
    if total.failed == 0 { Ok(()) } else { Err(String::new()) }
}

fn run_lane(lane: Lane, options: &Options, resources: &Resources) -> Vec<(&'static str, Outcome)> {
    let run_step = |step: &&Step| {
        println!("{:<18} started: {}", step.name, step.about);
        let timeout = Duration::from_secs(60 * step.timeout_minutes);
        let started = Instant::now();
        let context = Context { resources, log_name: step.name, timeout, seed: options.seed };
        let (Ok(outcome) | Err(outcome), cpu_time) = cpu::measure(|| (step.run)(context));
        let outcome = options.judge(outcome);
        let status = match outcome {
            Outcome { failed: 1.., .. } => "FAILED",
            Outcome { passed: 0, .. } => "skipped",
            _ => "ok",
        };
        let (counts, times) = (outcome.counts(), cpu::describe(started.elapsed(), cpu_time));
        let report = if outcome.failed > 0 { format!("\n{}", indent(&outcome.report)) } else { String::new() };
        println!("{:<18} {status}: {counts} in {times}{report}", step.name);
        (step.name, outcome)
    };
    options.steps.iter().filter(|step| step.lane == lane).map(run_step).collect()
}

/// Gives the calling thread the lowest CPU priority. On Linux, the processes that it starts inherit that priority.
fn lower_thread_priority() {
    let thread = std::fs::read_link("/proc/thread-self").map_err(|error| format!("/proc/thread-self: {error}"));
    let renice = |thread: std::path::PathBuf| {
        run::output(Command::new("renice").args(["-n", "19", "-p"]).arg(thread.file_name().unwrap_or_default()))
    };
    if let Err(error) = thread.and_then(renice) {
        eprintln!("warning: builds run at normal priority and may slow down timing-sensitive tests: {error}");
    }
}

fn indent(report: &str) -> String {
    report.lines().map(|line| format!("        | {line}")).collect::<Vec<_>>().join("\n")
}

// === impl Options ===

impl Options {
    fn parse(args: &[String]) -> Result<Self, String> {
        let (mut steps, mut seed, mut all) = (Vec::new(), None, false);
        let mut args = args.iter().map(String::as_str);
        while let Some(arg) = args.next() {
            match arg {
                "--all" => all = true,
                "--seed" => {
                    let number = args.next().and_then(|value| value.parse().ok());
                    seed = Some(number.ok_or("`--seed` requires a non-negative integer")?);
                }
                name => steps.push(find_step(name)?),
            }
        }
        let allows_skips = steps.is_empty();
        if all {
            steps.retain(|step| ON_REQUEST.iter().any(|other| other.name == step.name));
            steps.splice(..0, DEFAULT.iter().chain(EXTENDED));
        } else if steps.is_empty() {
            steps.extend(DEFAULT);
        }
        if all || steps.iter().any(|step| step.name == "sim-random") {
            seed.get_or_insert_with(|| RandomState::new().hash_one(()) % 1_000_000_000);
        }
        Ok(Self { steps, seed, allows_skips })
    }

    /// Counts the skipped checks as failed, unless this run allows them.
    fn judge(&self, mut outcome: Outcome) -> Outcome {
        if self.allows_skips {
            return outcome;
        }
        std::mem::take(&mut outcome.skipped).into_iter().map(Outcome::failed).fold(outcome, Outcome::and)
    }
}

fn find_step(name: &str) -> Result<&'static Step, String> {
    let current = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, current)| current);
    let step = DEFAULT.iter().chain(EXTENDED).chain(ON_REQUEST).find(|step| step.name == current);
    step.ok_or_else(|| format!("unknown step `{name}`; run `cargo xtask test --list` to see the steps"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, String> {
        Options::parse(&line.split_whitespace().map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn default_tier_has_no_random_seed() {
        let options = parse("").unwrap();
        assert_eq!((options.steps.len(), options.seed), (DEFAULT.len(), None));
    }

    #[test]
    fn all_adds_the_extended_tier_and_a_seed() {
        let options = parse("--all").unwrap();
        assert_eq!(options.steps.len(), DEFAULT.len() + EXTENDED.len());
        assert!(options.seed.is_some());
        assert_eq!(parse("--all --seed 7").unwrap().seed, Some(7));
        assert!(parse("--seed x").is_err());
    }

    #[test]
    fn release_run_has_all_steps_and_fails_if_one_is_skipped() {
        let steps = parse("--all vm release tidy").unwrap().steps;
        assert_eq!(steps.len(), DEFAULT.len() + EXTENDED.len() + ON_REQUEST.len());
        let counts = |line| parse(line).unwrap().judge(Outcome::skipped("unreachable".into())).counts();
        assert_eq!(counts("--all vm release"), "0 passed, 1 failed");
        assert_eq!(counts("advisories"), "0 passed, 1 failed");
        assert_eq!(counts("--all"), "0 passed, 0 failed, 1 skipped");
    }

    #[test]
    fn steps_of_both_tiers_are_selected_by_name_or_alias() {
        let names: Vec<_> = parse("package sim-canaries").unwrap().steps.iter().map(|step| step.name).collect();
        assert_eq!(names, ["package", "sim-injected-bugs"]);
        assert!(parse("nothing").is_err_and(|error| error.starts_with("unknown step `nothing`")));
    }
}
