//! Runs the scenario files in `tests/scenarios/`. A scenario is a list of commands that run against a simulated
//! cluster, each followed by its expected output. The files are written for readers who do not know this code.
//! `script/mod.rs` documents the commands.
//!
//! `SWARMLITE_RECORD_SCENARIOS=1 cargo test -p swarmlite-control --test integration scenarios::` records the current
//! output. Review the diff before you commit it.
#![allow(clippy::disallowed_methods)] // reads and records the scenario files

use crate::script::{self, Scenario, Script};
use std::path::PathBuf;

/// The minimum number of scenarios. Running fewer means that some files were not found.
const SCENARIOS_MIN: usize = 60;

fn files() -> Vec<PathBuf> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let entries = std::fs::read_dir(&dir).expect("the scenario directory exists");
    let mut files: Vec<PathBuf> = entries.map(|e| e.expect("an entry").path()).collect();
    files.retain(|f| f.extension().is_some_and(|e| e == "txt"));
    files.sort();
    files
}

// Promise: loops-stories
#[test]
fn all_scenarios_match_expected_output() {
    let record = std::env::var_os("SWARMLITE_RECORD_SCENARIOS").is_some();
    let only = std::env::var("SWARMLITE_SCENARIO").unwrap_or_default();
    let (mut count, mut wrong) = (0, Vec::new());
    for file in files() {
        let text = std::fs::read_to_string(&file).expect("a scenario file is text");
        let scenarios = script::parse(&text).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
        let mut actual = text.clone();
        for scenario in scenarios.iter().filter(|s| s.title.contains(&only)) {
            count += 1;
            let differences = run(scenario, &mut actual);
            wrong.extend(differences.into_iter().map(|d| format!("{}: {}\n{d}", file.display(), scenario.title)));
        }
        if record && actual != text {
            std::fs::write(&file, actual).expect("the file can be written");
        }
    }
    assert!(record || wrong.is_empty(), "{} differences\n\n{}", wrong.len(), wrong.join("\n"));
    assert!(!only.is_empty() || count >= SCENARIOS_MIN, "only {count} scenarios were found");
}

/// Runs one scenario and returns the differences between expected and actual output. Also replaces the expected output
/// in `file`, the text of the scenario file, with the actual output.
fn run(scenario: &Scenario, file: &mut String) -> Vec<String> {
    let mut script = Script::default();
    let mut differences = Vec::new();
    for step in &scenario.steps {
        let actual = script.command(&step.command).unwrap_or_else(|e| format!("error: {e}\n"));
        if actual != step.expected {
            let (command, expected) = (&step.command, &step.expected);
            differences.push(format!("$ {command}\nexpected:\n{expected}seen:\n{actual}"));
            // Locate the step by its number, because the same command can occur several times.
            let before = format!("== {}\n", scenario.title);
            let start = file.find(&before).expect("the scenario is in its file");
            let at = start + position(&file[start..], step.number);
            let end = at + command.len() + "$ \n".len();
            file.replace_range(end..end + expected.len(), &actual);
        }
    }
    differences
}

/// Returns the byte offset of the command with this zero-based number in the text of a scenario.
fn position(text: &str, number: usize) -> usize {
    let mut at = 0;
    let mut left = number;
    for line in text.split_inclusive('\n') {
        if line.starts_with("$ ") {
            if left == 0 {
                return at;
            }
            left -= 1;
        }
        at += line.len();
    }
    panic!("there is no command {number}");
}

/// Lists the variants of an enum. It does not compile if one is missing.
macro_rules! variants {
    ($kind:ident: $($variant:ident $(($value:expr))?),*) => {{
        let _is_complete = |all: $kind| match all { $($kind::$variant { .. } => (),)* };
        [$($kind::$variant $(($value))?),*]
    }};
}

#[test]
fn every_phase_outcome_and_reason_to_keep_occurs_in_a_scenario() {
    use model::{KeptReason, RolloutState};
    use rollouts::Phase;
    let scenarios = script::parse(include_str!("scenarios/deployments.txt")).unwrap();
    let prints = |command: &str, word: &str| {
        let mut steps = scenarios.iter().flat_map(|scenario| &scenario.steps).filter(|step| step.command == command);
        assert!(
            steps.any(|step| step.expected.split_whitespace().any(|own| own == word)),
            "`{command}` never prints {word}"
        );
    };
    let phases = variants!(Phase: Ready, Unrouted(String::new()), AwaitingPromotion, Held, Waiting, Verifying, Starting,
        Retrying, Crashed, Failed(String::new()));
    for phase in phases {
        prints("phases", &script::stacks::phase_name(&phase));
    }
    for state in variants!(RolloutState: InProgress, Succeeded, Failed, RollingBack, RolledBack, Superseded) {
        prints("versions", state.as_str());
    }
    let reasons = variants!(KeptReason: ConvertedData, AnonymousVolumes, RunningJob, RunsOnce, UsedByKeptService,
        ChangedSince, Unavailable);
    for reason in reasons {
        prints("expect outcome", &format!("{reason:?}"));
    }
}
