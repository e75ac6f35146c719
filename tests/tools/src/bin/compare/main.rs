//! `cargo xtask compare`: sends the same commands to a real Docker Swarm and to Swarmlite, and compares their output.
//! Each product is one *side* of the comparison.
//!
//! The commands are in `tests/compare/commands.txt`, grouped into named sections. Each rule in
//! `tests/compare/differences.txt` explains a known difference. The run fails if a difference has no rule, or if a rule
//! is unused. `docs/reference/compatibility.md` lists the explanations, and `record.md` in this directory records the
//! output.
//!
//! - `--only NAME` runs the sections whose names match. `*` is a wildcard, and the option can be repeated.
//! - `--commands PATH` reads the commands from another file.
//! - `--show` prints all output.
//! - `--docker` prints only Docker Swarm's output and compares nothing.
//! - `--write PATH` writes the record.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods)] // runs on the real host

mod judge;
mod mask;
mod record;
mod script;
mod sides;

use futures::StreamExt;
use judge::{Difference, MaskedOutput, Rule};
use script::Section;
use sides::Sides;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use swarmlite_tests::Outcome;
use tokio::time::Instant;

const COMMANDS: &str = include_str!("../../../../compare/commands.txt");
const DIFFERENCES: &str = include_str!("../../../../compare/differences.txt");
/// How many sections run concurrently. Both sides share two CPUs.
const CONCURRENCY: usize = 10;
/// The number of failed reruns after which [`rerun_docker`] stops. One failed rerun already fails the comparison, so
/// further reruns cannot change the result.
const MAX_FAILED_RERUNS: usize = 3;
/// The timeout for the whole comparison, which normally takes much less time.
const TIMEOUT: Duration = Duration::from_secs(1200);

/// The result of each step of a section on one side. An `until` step only waits for a condition, and yields `None` on
/// success.
type StepResults = Vec<Outcome<Option<MaskedOutput>>>;

/// The command-line options.
#[derive(Debug, Default)]
struct Options {
    only: Vec<String>,
    show: bool,
    docker: bool,
    commands: Option<PathBuf>,
    write: Option<PathBuf>,
}

/// The comparison of one section.
pub(crate) struct SectionResult {
    pub(crate) section: Section,
    pub(crate) commands: Vec<CommandResult>,
    /// The error messages of the steps that failed on both sides.
    errors: Vec<String>,
    /// Swarmlite's results, which are kept for a rerun of Docker's side.
    lite: StepResults,
}

/// The comparison of one command.
pub(crate) struct CommandResult {
    pub(crate) line: String,
    pub(crate) docker: MaskedOutput,
    pub(crate) lite: MaskedOutput,
    /// The differences, each with the name of the rule that explains it.
    pub(crate) differences: Vec<(Difference, Option<String>)>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let outcome = async {
        let options = Options::parse(std::env::args().skip(1))?;
        let comparison = tokio::time::timeout(TIMEOUT, compare(&options));
        comparison.await.map_err(|_| format!("the comparison timed out after {TIMEOUT:?}"))?
    };
    match outcome.await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the selected sections. Returns true if all of them pass.
async fn compare(options: &Options) -> Outcome<bool> {
    let sections = options
        .select(script::parse(&options.read_commands()?).map_err(|error| format!("invalid commands: {error}"))?)?;
    let rules = judge::rules(DIFFERENCES).map_err(|error| format!("differences.txt: {error}"))?;
    let sides = Sides::start().await?;
    eprintln!("comparing {} with {}", sides.lite.version, sides.docker.version);
    let (alone, together): (Vec<Section>, Vec<Section>) = sections.into_iter().partition(|section| section.alone);
    if options.docker {
        let runs = together.iter().map(|section| print_docker_output(&sides, section));
        futures::stream::iter(runs).buffered(CONCURRENCY).collect::<()>().await;
        for section in &alone {
            print_docker_output(&sides, section).await;
        }
        return Ok(true);
    }
    let runs = together.into_iter().map(|section| run_section(&sides, &rules, section));
    let mut results: Vec<SectionResult> = futures::stream::iter(runs).buffered(CONCURRENCY).collect().await;
    for section in alone {
        results.push(run_section(&sides, &rules, section).await);
    }
    rerun_docker(&sides, &rules, &mut results).await;
    let mut failed = results.iter().filter(|result| !result.report(options.show)).count();
    let passed = results.len() - failed;
    if options.runs_all_sections() {
        let used: BTreeSet<&str> = results.iter().flat_map(SectionResult::rules).collect();
        for rule in rules.iter().filter(|rule| !used.contains(rule.name.as_str())) {
            println!("rule {}: no difference matches it; remove it from differences.txt", rule.name);
            failed += 1;
        }
    }
    if let Some(path) = &options.write {
        let text = record::markdown(&sides, &results);
        std::fs::write(path, text).map_err(|error| format!("failed to write {}: {error}", path.display()))?;
    }
    println!("{passed} passed, {failed} failed");
    Ok(failed == 0)
}

/// Prints Docker Swarm's output for a section.
async fn print_docker_output(sides: &Sides, section: &Section) {
    let results = sides.docker.run_steps(&section.steps).await;
    for (step, result) in section.steps.iter().zip(results) {
        match result {
            Ok(None) => {}
            Ok(Some(output)) => println!("\n[{}] $ {}\n{}", section.name, step.line, record::format_output(&output)),
            Err(error) => println!("\n[{}] {error}", section.name),
        }
    }
}

/// Runs Docker's side of each failed section again, one section at a time. Under load, Docker Swarm sometimes misses a
/// deadline: its resolver does not respond, or a start-first update stops the old task too early. Swarmlite gets no
/// second attempt.
async fn rerun_docker(sides: &Sides, rules: &[Rule], results: &mut [SectionResult]) {
    let mut failed = 0;
    for result in results.iter_mut().filter(|result| !result.passed()) {
        println!("running Docker Swarm's side again, alone, because of this failure:");
        result.report(false);
        *result = result.with_docker_results(rules, sides.docker.run_steps(&result.section.steps).await);
        failed += usize::from(!result.passed());
        if failed == MAX_FAILED_RERUNS {
            return;
        }
    }
}

/// Runs a section on both sides concurrently.
async fn run_section(sides: &Sides, rules: &[Rule], section: Section) -> SectionResult {
    let started = Instant::now();
    let (docker, lite) = tokio::join!(sides.docker.run_steps(&section.steps), sides.lite.run_steps(&section.steps));
    eprintln!("  {} ({:.1} s)", section.name, started.elapsed().as_secs_f64());
    SectionResult::new(section, rules, docker, lite)
}

// === impl Options ===

impl Options {
    fn parse(args: impl Iterator<Item = String>) -> Outcome<Self> {
        let (mut options, mut args) = (Self::default(), args);
        while let Some(arg) = args.next() {
            let mut value = || args.next().ok_or_else(|| format!("{arg} requires a value"));
            match arg.as_str() {
                "--only" => options.only.push(value()?),
                "--commands" => options.commands = Some(PathBuf::from(value()?)),
                "--write" => options.write = Some(PathBuf::from(value()?)),
                "--show" => options.show = true,
                "--docker" => options.docker = true,
                _ => {
                    return Err(format!(
                        "unknown argument {arg}; the options are --only NAME, --commands PATH, --show, --docker and --write PATH"
                    ));
                }
            }
        }
        if options.write.is_some() && !options.runs_all_sections() {
            return Err("--write records all sections, so it cannot be combined with --only or --commands".into());
        }
        Ok(options)
    }

    /// Returns true if all sections run.
    fn runs_all_sections(&self) -> bool {
        self.only.is_empty() && self.commands.is_none()
    }

    fn read_commands(&self) -> Outcome<String> {
        match &self.commands {
            None => Ok(COMMANDS.into()),
            Some(path) => std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display())),
        }
    }

    fn select(&self, mut sections: Vec<Section>) -> Outcome<Vec<Section>> {
        sections.retain(|section| {
            self.only.is_empty() || self.only.iter().any(|pattern| judge::matches(pattern, &section.name))
        });
        if sections.is_empty() { Err("no section matches --only".into()) } else { Ok(sections) }
    }
}

// === impl SectionResult ===

impl SectionResult {
    /// Compares the results of both sides.
    fn new(section: Section, rules: &[Rule], docker: StepResults, lite: StepResults) -> Self {
        let (mut commands, mut errors) = (Vec::new(), Vec::new());
        for ((step, docker), lite) in section.steps.iter().zip(docker).zip(lite.clone()) {
            let (docker, lite, differences) = match (docker, lite) {
                (Ok(None), Ok(None)) => continue,
                (Ok(Some(docker)), Ok(Some(lite))) => {
                    let differences = docker.differences(&lite);
                    (docker, lite, differences)
                }
                (Err(docker), Err(lite)) => {
                    errors.push(format!("failed on both sides: {docker}\n{lite}"));
                    continue;
                }
                (docker, lite) => {
                    let text = |outcome: Outcome<Option<MaskedOutput>>| {
                        outcome.err().unwrap_or_else(|| "the condition was met".into())
                    };
                    let difference = Difference::new("until", &text(docker), &text(lite));
                    (MaskedOutput::nothing(), MaskedOutput::nothing(), vec![difference])
                }
            };
            let explained = |difference: &Difference| {
                rules
                    .iter()
                    .find(|rule| rule.explains(&section.name, &step.line, difference))
                    .map(|rule| rule.name.clone())
            };
            let differences = differences.into_iter().map(|difference| (explained(&difference), difference));
            let differences = differences.map(|(rule, difference)| (difference, rule)).collect();
            commands.push(CommandResult { line: step.line.clone(), docker, lite, differences });
        }
        Self { section, commands, errors, lite }
    }

    /// Compares new results from Docker Swarm with Swarmlite's original results.
    fn with_docker_results(&self, rules: &[Rule], docker: StepResults) -> Self {
        Self::new(self.section.clone(), rules, docker, self.lite.clone())
    }

    /// Returns the names of the rules that explain this section's differences.
    fn rules(&self) -> impl Iterator<Item = &str> {
        self.commands.iter().flat_map(|command| &command.differences).filter_map(|(_, rule)| rule.as_deref())
    }

    /// Returns true if no step failed on both sides and a rule explains every difference.
    fn passed(&self) -> bool {
        self.errors.is_empty()
            && self.commands.iter().flat_map(|command| &command.differences).all(|(_, rule)| rule.is_some())
    }

    /// Prints the failures, and all output if `all` is set. Returns true if the section passed.
    fn report(&self, all: bool) -> bool {
        for text in &self.errors {
            println!("section {}: {text}", self.section.name);
        }
        for command in &self.commands {
            if all {
                println!("\n[{}] $ {}", self.section.name, command.line);
                for (side, output) in [("docker", &command.docker), ("swarmlite", &command.lite)] {
                    println!("  {side} ({}):\n{}\n{}", output.code, output.stdout, output.stderr);
                }
            }
            for (difference, _) in command.differences.iter().filter(|(_, rule)| rule.is_none()) {
                println!("section {}, `{}`, {}:", self.section.name, command.line, difference.at);
                println!("    Docker Swarm: {}", difference.docker.replace('\n', "\n                  "));
                println!("    Swarmlite:    {}", difference.lite.replace('\n', "\n                  "));
            }
        }
        self.passed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: cli-compare
    #[test]
    fn record_has_every_command_and_difference() {
        let record = include_str!("record.md");
        let missing = |text: &str| (!record.contains(text)).then(|| text.trim().to_string());
        let mut stale: Vec<String> = Vec::new();
        for section in script::parse(COMMANDS).expect("the commands are valid") {
            stale.extend(missing(&format!("\n## {}\n\n{}\n", section.name, section.about)));
            let recorded = section.steps.iter().filter(|step| step.until.is_none());
            stale.extend(recorded.filter_map(|step| missing(&format!("\n$ {}\n", step.line))));
        }
        for rule in judge::rules(DIFFERENCES).expect("the differences are valid") {
            stale.extend(missing(&format!("| {} |\n", rule.name)));
        }
        assert!(stale.is_empty(), "run `cargo xtask compare --write`; record.md lacks {stale:#?}");
        assert!(!record.contains("NOT EXPLAINED"));
    }

    #[test]
    fn compatibility_page_lists_every_difference() {
        let rules = judge::rules(DIFFERENCES).expect("the differences are valid");
        let list: String = rules.iter().map(|rule| format!("- {}\n", rule.because)).collect();
        let (_, section) = include_str!("../../../../../docs/reference/compatibility.md")
            .split_once("\n## Differences in API and CLI output\n")
            .expect("docs/reference/compatibility.md has a section for the differences");
        let section = section.split("\n## ").next().unwrap_or_default();
        let listed: String =
            section.lines().filter(|line| line.starts_with("- ")).map(|line| format!("{line}\n")).collect();
        assert!(
            listed == list,
            "the list in docs/reference/compatibility.md, \"Differences in API and CLI output\", must be:\n\n{list}"
        );
    }

    #[test]
    fn rerun_forgives_only_dockers_failures() {
        let mut section = script::parse(COMMANDS).expect("the commands are valid").remove(0);
        section.steps.truncate(1);
        let printed = |text: &str| vec![Ok(Some(MaskedOutput { stdout: text.into(), ..MaskedOutput::nothing() }))];
        let timed_out = || vec![Err("timed out".to_owned())];
        for (docker, lite, passes) in [
            (printed("wrong"), printed("right"), true),
            (timed_out(), printed("right"), true),
            (printed("right"), printed("wrong"), false),
            (printed("right"), timed_out(), false),
            (timed_out(), timed_out(), false),
        ] {
            let case = format!("Docker Swarm: {docker:?}, Swarmlite: {lite:?}");
            let first = SectionResult::new(section.clone(), &[], docker, lite);
            assert!(!first.passed(), "{case}");
            assert_eq!(first.with_docker_results(&[], printed("right")).passed(), passes, "{case}");
        }
    }

    #[test]
    fn arguments_are_parsed() {
        let parse = |line: &str| Options::parse(line.split_whitespace().map(String::from));
        let options = parse("--only a* --only b --show").expect("the arguments are valid");
        assert!(options.only == ["a*", "b"] && options.show && !options.docker && !options.runs_all_sections());
        assert!(parse("").expect("no argument is required").runs_all_sections());
        for (line, expected) in [
            ("--only", "--only requires a value"),
            ("--only a --write x", "--write records all sections"),
            ("--fast", "unknown argument --fast"),
        ] {
            assert!(parse(line).is_err_and(|error| error.starts_with(expected)), "{line}");
        }
    }
}
