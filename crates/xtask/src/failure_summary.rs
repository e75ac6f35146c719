//! Extracts a short summary of the failures from the log of a `cargo xtask test` step.

/// The maximum number of failures in the summary of one step. The log contains all of them.
const MAX_FAILURES: usize = 10;
/// The maximum number of lines for one failure.
const MAX_EXCERPT_LINES: usize = 4;
/// The length at which a line is truncated.
const MAX_LINE_CHARS: usize = 300;

/// Returns an excerpt for each failure, with the test's name if the log has it. If no failure is recognized, returns
/// the last line.
pub(crate) fn summarize(log: &str) -> Vec<String> {
    let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
    let (mut found, mut test): (Vec<String>, Option<&str>) = (Vec::new(), None);
    for (index, line) in lines.iter().enumerate() {
        if let Some(name) = line.strip_prefix("---- ").and_then(|line| line.strip_suffix(" stdout ----")) {
            test = Some(name);
        } else if starts_failure(line) {
            let name = test.take().map(|name| format!("{name}: ")).unwrap_or_default();
            found.push(format!("{name}{}", excerpt(&lines[index..])));
        }
    }
    if found.is_empty() {
        found.extend(lines.last().map(|line| truncate_line(line)));
    }
    let omitted = found.len().saturating_sub(MAX_FAILURES);
    found.truncate(MAX_FAILURES);
    if omitted > 0 {
        found.push(format!("and {omitted} more"));
    }
    found
}

/// Returns whether a line starts a failure message. Recognizes the output of libtest, the compiler, the simulator and
/// `cargo xtask compare`.
fn starts_failure(line: &str) -> bool {
    let prefixes = ["Error: ", "error: ", "error[", "section ", "rule ", "killed: "];
    prefixes.iter().any(|prefix| line.starts_with(prefix)) && !line.starts_with("error: test failed")
        || line.contains(" panicked at ")
        || line.contains(" FAILED: ")
}

/// Returns the first line and the following lines that belong to the same failure.
fn excerpt(lines: &[&str]) -> String {
    let ends_excerpt = |line: &&str| starts_failure(line) || line.starts_with("---- ") || line.starts_with("failures:");
    let rest = lines[1..].iter().take_while(|line| !ends_excerpt(line));
    // libtest prints a returned error in its `Debug` format, which escapes newlines.
    let text = lines[..1].iter().chain(rest).flat_map(|line| line.split("\\n"));
    text.take(MAX_EXCERPT_LINES).map(truncate_line).collect::<Vec<_>>().join("\n  ")
}

fn truncate_line(line: &str) -> String {
    let short: String = line.trim_end().chars().take(MAX_LINE_CHARS).collect();
    if short.len() < line.trim_end().len() { format!("{short}…") } else { short }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_failures_include_the_test_name() {
        let log = "\
test a::b ... FAILED
test c ... ok

failures:

---- a::b stdout ----
    a cluster is ready
Error: \"host: 2 requests failed:\\nafter 3 s: refused\\nlog one\\nlog two\\nlog three\"

---- d stdout ----

thread 'd' (71) panicked at src/lib.rs:7:5:
assertion failed: x
note: run with RUST_BACKTRACE=1


failures:
    a::b
    d

error: test failed, to rerun pass `--lib`
";
        let expected = [
            "a::b: Error: \"host: 2 requests failed:\n  after 3 s: refused\n  log one\n  log two",
            "d: thread 'd' (71) panicked at src/lib.rs:7:5:\n  assertion failed: x\n  note: run with RUST_BACKTRACE=1",
        ];
        assert_eq!(summarize(log), expected);
    }

    #[test]
    fn failures_of_other_tools_are_recognized() {
        let compare =
            "  scale (1.0 s)\nsection a, `b`, stdout:\n    Docker Swarm: 1\n    Swarmlite:    2\n83 passed, 1 failed\n";
        assert_eq!(
            summarize(compare),
            ["section a, `b`, stdout:\n      Docker Swarm: 1\n      Swarmlite:    2\n  83 passed, 1 failed"]
        );
        assert_eq!(summarize("2 of 40 seeds FAILED: [3, 7]; see one\n"), ["2 of 40 seeds FAILED: [3, 7]; see one"]);
        assert_eq!(summarize("cannot reach it\n\n"), ["cannot reach it"]);
        assert!(summarize("").is_empty());
    }

    #[test]
    fn long_output_is_truncated() {
        let log = "error: no\n".repeat(MAX_FAILURES + 3);
        let summary = summarize(&log);
        assert!(
            summary.len() == MAX_FAILURES + 1 && summary.last().is_some_and(|last| last == "and 3 more"),
            "{summary:?}"
        );
        assert_eq!(summarize(&"x".repeat(MAX_LINE_CHARS + 1))[0].chars().count(), MAX_LINE_CHARS + 1);
    }
}
