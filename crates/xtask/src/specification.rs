//! Checks that each requirement in `docs/internals/specification.md` is verified by a test, names a `cargo xtask test`
//! step, or is marked "no test".
//!
//! Each requirement is a table row that starts with an ID. A test lists the IDs that it verifies in a tag, which is a
//! comment on the line above the test: `// Promise: join-use, S17`. Simulation checks and scenario files use the same
//! tags.

use crate::cited_tests::code_spans;
use crate::run;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

const DOCUMENT: &str = "docs/internals/specification.md";
/// The directories that contain tests.
const SOURCES: [&str; 4] = ["crates", "fuzz", "simulation", "tests"];
/// The file extensions of tests and scenarios.
const EXTENSIONS: [&str; 2] = ["rs", "txt"];
/// The text that precedes the requirement IDs in a tag.
const TAG_PREFIX: &str = "// Promise: ";
/// The file that defines the numbered benchmarks. Benchmark N verifies the requirement `bench-N`.
const BENCH: &str = "tests/tools/src/bin/bench/lines.rs";
/// Marks a requirement, or a part of one, that has no test.
const UNTESTED: &str = "**no test**";

/// A reference from a test to a requirement that it verifies.
#[derive(Debug, PartialEq, Eq)]
struct Tag {
    /// The file and line of the tag.
    location: String,
    /// The ID of the requirement.
    id: String,
}

/// Returns one line for each untested requirement and for each tag with an unknown ID.
pub(crate) fn violations(is_step: fn(&str) -> bool) -> Vec<String> {
    let read = |name: &str| fs::read_to_string(run::root().join(name)).map_err(|error| format!("{name}: {error}"));
    let (document, bench) = match (read(DOCUMENT), read(BENCH)) {
        (Ok(document), Ok(bench)) => (document, bench),
        (Err(error), _) | (_, Err(error)) => return vec![error],
    };
    let mut tags = benchmark_tags(&bench);
    let is_source =
        |path: &PathBuf| path.extension().is_some_and(|e| EXTENSIONS.iter().any(|extension| e == *extension));
    for path in SOURCES.iter().flat_map(|directory| run::files(&run::root().join(directory))).filter(is_source) {
        let name = path.strip_prefix(run::root()).unwrap_or(&path).to_string_lossy().into_owned();
        tags.extend(fs::read_to_string(&path).map(|text| parse_tags(&name, &text)).unwrap_or_default());
    }
    check_document(is_step, &document, &tags)
}

fn check_document(is_step: fn(&str) -> bool, document: &str, tags: &[Tag]) -> Vec<String> {
    let tested: BTreeSet<&str> = tags.iter().map(|tag| tag.id.as_str()).collect();
    let mut requirements = BTreeSet::new();
    let mut found = Vec::new();
    for (index, row) in document.lines().enumerate() {
        let mut report = |message: String| found.push(format!("{DOCUMENT}:{}: {message}", index + 1));
        let (steps, unknown): (Vec<&str>, Vec<&str>) =
            code_spans(row).filter_map(|text| text.strip_prefix("step ")).partition(|name| is_step(name));
        for name in unknown {
            report(format!("`cargo xtask test` has no step `{name}`"));
        }
        for id in ids(row) {
            if !requirements.insert(id) {
                report(format!("duplicate requirement `{id}`"));
            }
            if !tested.contains(id) && steps.is_empty() && !row.contains(UNTESTED) {
                report(format!("no test is tagged `{TAG_PREFIX}{id}`, and the row is not marked {UNTESTED}"));
            }
        }
    }
    for Tag { location, id } in tags.iter().filter(|tag| !requirements.contains(tag.id.as_str())) {
        found.push(format!("{location}: {DOCUMENT} has no requirement `{id}`"));
    }
    found
}

/// Returns the IDs that start a row, as in `| join-use | …` or `| S7, S8 | …`. Headers and rows of other tables have
/// none.
fn ids(row: &str) -> Vec<&str> {
    let is_id = |text: &&str| {
        text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let first = row.strip_prefix("| ").and_then(|rest| rest.split_once(" | ")).map_or("", |(first, _)| first);
    let ids: Vec<&str> = first.split(", ").collect();
    if ids.iter().all(is_id) { ids } else { Vec::new() }
}

/// Returns the tags in a file. A tag above an empty line belongs to no test and is ignored.
fn parse_tags(file: &str, text: &str) -> Vec<Tag> {
    let mut tags = Vec::new();
    let mut lines = text.lines().enumerate().peekable();
    while let Some((index, line)) = lines.next() {
        let Some(ids) = line.trim_start().strip_prefix(TAG_PREFIX) else { continue };
        if lines.peek().is_some_and(|(_, next)| !next.trim().is_empty()) {
            let location = format!("{file}:{}", index + 1);
            tags.extend(ids.split(',').map(|id| Tag { location: location.clone(), id: id.trim().to_string() }));
        }
    }
    tags
}

/// Returns a tag for each line of [`BENCH`] that looks like `at_most(8, "schedule", …)`. The first argument is the
/// benchmark's number, which several lines may share.
fn benchmark_tags(text: &str) -> Vec<Tag> {
    let row = |line: &str| line.split_once('(')?.1.split_once(", \"")?.0.parse::<u8>().ok();
    let rows = text.lines().enumerate().filter_map(|(index, line)| Some((index, row(line)?)));
    rows.map(|(index, row)| Tag { location: format!("{BENCH}:{}", index + 1), id: format!("bench-{row}") }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::is_step;

    fn tags(ids: &[&str]) -> Vec<Tag> {
        ids.iter().map(|id| Tag { location: "a.rs:1".into(), id: (*id).into() }).collect()
    }

    #[test]
    fn requirement_needs_a_test_or_a_marker() {
        let none: [&str; 0] = [];
        for (row, tested, expected) in [
            ("| join-use | Once | |", &["join-use"][..], &none[..]),
            ("| join-use | Once (`step fuzz`) | |", &[], &none),
            ("| join-use | Once | 2 (**no test**) |", &[], &none),
            ("| S7, S8 | In order | 2, 3 |", &["S7", "S8"], &none),
            ("| | promise | figure |", &[], &none),
            ("| `forget-brake` | a bug | S7 |", &[], &none),
            (
                "| join-use | Once | `step` |",
                &[],
                &[
                    "docs/internals/specification.md:1: no test is tagged `// Promise: join-use`, and the row is not marked **no test**",
                ],
            ),
            (
                "| S7, S8 | In order | 2, 3 |",
                &["S7"],
                &[
                    "docs/internals/specification.md:1: no test is tagged `// Promise: S8`, and the row is not marked **no test**",
                ],
            ),
            (
                "| join-use | Once (`step jump`) | |",
                &["join-use"],
                &["docs/internals/specification.md:1: `cargo xtask test` has no step `jump`"],
            ),
            (
                "| join-use | Once | |\n| join-use | Twice | |",
                &["join-use"],
                &["docs/internals/specification.md:2: duplicate requirement `join-use`"],
            ),
            (
                "| join-use | Once | |",
                &["join-use", "join-uze"],
                &["a.rs:1: docs/internals/specification.md has no requirement `join-uze`"],
            ),
        ] {
            assert_eq!(check_document(is_step, row, &tags(tested)), expected, "{row}");
        }
    }

    #[test]
    fn tags_are_parsed_from_comments() {
        let text = format!(
            "//! Docs.\n\n    {TAG_PREFIX}join-use, S7\n    #[test]\n    fn a() {{}}\n\n{TAG_PREFIX}lost\n\n{TAG_PREFIX}last"
        );
        let tag = |id: &str| Tag { location: "a.rs:3".into(), id: id.into() };
        assert_eq!(parse_tags("a.rs", &text), [tag("join-use"), tag("S7")]);
    }

    #[test]
    fn benchmark_rows_count_as_tags() {
        let text =
            "    at_most(8, \"schedule\", \"schedule 100,000 tasks\", Unit::Seconds, 0.5),\n    line(\n        12,\n";
        assert_eq!(benchmark_tags(text), [Tag { location: format!("{BENCH}:1"), id: "bench-8".into() }]);
        assert!(is_step("fuzz") && is_step("sim-injected-bugs") && !is_step("injected-bugs"));
    }
}
