//! The result of a `cargo xtask test` step, and the parser that extracts test counts from a command's output.

use crate::failure_summary::summarize;
use crate::run;
use std::process::Command;
use std::time::Duration;

/// The result of a step, or the sum of several results.
#[derive(Clone, Default)]
pub(crate) struct Outcome {
    /// The number of tests that passed. A check that is not a set of tests counts as one test.
    pub(crate) passed: u64,
    /// The number of tests that failed.
    pub(crate) failed: u64,
    /// Why each skipped check could not run. A skipped check does not count as passed.
    pub(crate) skipped: Vec<String>,
    /// A few lines about each failure, for the summary.
    pub(crate) reasons: Vec<String>,
    /// The details of the failures, which are printed when the step ends.
    pub(crate) report: String,
}

// === impl Outcome ===

impl Outcome {
    pub(crate) fn passed(passed: u64) -> Self {
        Self { passed, ..Self::default() }
    }

    pub(crate) fn failed(report: String) -> Self {
        Self { failed: 1, reasons: summarize(&report), report, ..Self::default() }
    }

    pub(crate) fn skipped(reason: String) -> Self {
        Self { skipped: vec![reason], ..Self::default() }
    }

    /// Counts a result as one test.
    pub(crate) fn of<T>(result: Result<T, String>) -> Self {
        result.map_or_else(Self::failed, |_| Self::passed(1))
    }

    /// Runs a command that counts as one test.
    pub(crate) fn of_command(command: &mut Command, log_name: &str, timeout: Duration) -> Self {
        match run::logged(command, log_name, timeout) {
            Ok(logged) if logged.ok => Self::passed(1),
            Ok(logged) => Self::from_log(0, 1, &logged),
            Err(error) => Self::failed(error),
        }
    }

    /// Runs a command that prints how many tests it ran. The number may be zero.
    pub(crate) fn of_tests(command: &mut Command, log_name: &str, timeout: Duration) -> Self {
        match run::logged(command, log_name, timeout) {
            Ok(logged) => match count(&logged.log) {
                (passed, 0) if logged.ok => Self::passed(passed),
                (passed, failed) => Self::from_log(passed, failed.max(1), &logged),
            },
            Err(error) => Self::failed(error),
        }
    }

    /// Fails if no test ran, for example because a filter names a test that was renamed.
    pub(crate) fn require_tests(self) -> Self {
        if self.passed + self.failed > 0 { self } else { Self::failed("no tests ran".into()) }
    }

    pub(crate) fn from_log(passed: u64, failed: u64, logged: &run::Logged) -> Self {
        let reasons = summarize(&logged.log);
        let (first, last) = (reasons.join("\n"), run::tail(&logged.log, 60));
        let report = format!("{first}\n…\n{last}\n(full log: {})", logged.path.display());
        Self { passed, failed, reasons, report, ..Self::default() }
    }

    /// Adds two outcomes.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped.extend(other.skipped);
        self.reasons.extend(other.reasons);
        if !self.report.is_empty() && !other.report.is_empty() {
            self.report.push('\n');
        }
        self.report.push_str(&other.report);
        self
    }

    /// The counts, as in the last line of `cargo xtask test`. Scripts parse this format.
    pub(crate) fn counts(&self) -> String {
        let counts = format!("{} passed, {} failed", self.passed, self.failed);
        if self.skipped.is_empty() { counts } else { format!("{counts}, {} skipped", self.skipped.len()) }
    }
}

/// Returns the numbers of passed and failed tests in a log. It recognizes `test result: ok. 3 passed; 0 failed; …` from
/// libtest, and `40 seeds passed` and `2 of 40 seeds FAILED: …` from the simulator.
fn count(log: &str) -> (u64, u64) {
    let mut sums = (0, 0);
    for line in log.lines() {
        let line = line.trim();
        let counts = line
            .strip_prefix("test result: ")
            .and_then(|rest| rest.split_once(". "))
            .map_or(line, |(_, counts)| counts);
        let words: Vec<&str> = counts.split([' ', ',', ';', ':']).filter(|word| !word.is_empty()).collect();
        let number = |word: &str| word.parse::<u64>().ok();
        let (passed, failed) = match words[..] {
            [passed, "passed", failed, "failed", ..] => (number(passed), number(failed)),
            [passed, "seeds", "passed"] | [passed, "seeds", "of", "layer", _, "passed", ..] => {
                (number(passed), Some(0))
            }
            [failed, "of", all, "seeds", "FAILED", ..]
            | [failed, "of", all, "seeds", "of", "layer", _, "FAILED", ..] => {
                (number(all).zip(number(failed)).map(|(all, failed)| all.saturating_sub(failed)), number(failed))
            }
            _ => continue,
        };
        if let (Some(passed), Some(failed)) = (passed, failed) {
            sums = (sums.0 + passed, sums.1 + failed);
        }
    }
    sums
}

/// The outcome of a step. `Err` means that the step stopped early, for example because the build failed.
pub(crate) type StepResult = Result<Outcome, Outcome>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_libtest_and_simulator_are_summed() {
        let log = "\
running 3 tests
test result: ok. 3 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.01s
test result: FAILED. 1 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.01s
1900 seeds passed
100 seeds of layer 2 passed, 37102 simulated seconds; faults: {Kill: 1411}; never: []
2 of 40 seeds FAILED: [3, 7]; see one with --layer 3 --seed N --trace
1 of 10 seeds of layer 2 FAILED: [7]; see one with --layer 2 --seed N --trace
12 passed the gate
";
        assert_eq!(count(log), (2051, 5));
    }

    #[test]
    fn skipped_check_is_reported_and_does_not_pass() {
        assert_eq!(Outcome::passed(2).counts(), "2 passed, 0 failed");
        let sum = Outcome::passed(2).and(Outcome::skipped("no newer engine".into()));
        assert_eq!(sum.counts(), "2 passed, 0 failed, 1 skipped");
    }
}
