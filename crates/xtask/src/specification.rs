//! Each promise of `docs/internals/specification.md` has a test, or its row says what else holds it, or that nothing does.
//!
//! A row begins with the promise's id, and a test says in the line above which promises it holds: `// Promise: join-use, S17`.
//! So do the checks of the simulation, and scenarios in plain text.

use crate::named::quoted;
use crate::run;
use crate::steps::{DEFAULT, EXTENDED};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

const DOCUMENT: &str = "docs/internals/specification.md";
/// Where tests are.
const SOURCES: [&str; 4] = ["crates", "fuzz", "simulation", "tests"];
/// Tests, and scenarios.
const KINDS: [&str; 2] = ["rs", "txt"];
/// Before the ids of the promises that a test holds.
const MARK: &str = "// Promise: ";
/// The rows of the bench: the promise `bench-8` is held by row 8.
const BENCH: &str = "tests/src/bin/bench/lines.rs";
/// What a row says of a promise, or a part of one, that nothing holds.
const UNTESTED: &str = "**no test**";

/// What holds a promise, as it says itself.
#[derive(Debug, PartialEq, Eq)]
struct Mark {
    /// File and line.
    place: String,
    /// The promise.
    id: String,
}

/// Promises without a test, and tests of promises that there are not, a line each.
pub(crate) fn offences() -> Vec<String> {
    let read = |name: &str| fs::read_to_string(run::root().join(name)).map_err(|error| format!("{name}: {error}"));
    let (document, bench) = match (read(DOCUMENT), read(BENCH)) {
        (Ok(document), Ok(bench)) => (document, bench),
        (Err(error), _) | (_, Err(error)) => return vec![error],
    };
    let mut marks = marks_of_bench(&bench);
    let is_source = |path: &PathBuf| path.extension().is_some_and(|e| KINDS.iter().any(|kind| e == *kind));
    for path in SOURCES.iter().flat_map(|directory| run::files(&run::root().join(directory))).filter(is_source) {
        let name = path.strip_prefix(run::root()).unwrap_or(&path).to_string_lossy().into_owned();
        marks.extend(fs::read_to_string(&path).map(|text| marks_of(&name, &text)).unwrap_or_default());
    }
    judge(&document, &marks)
}

fn judge(document: &str, marks: &[Mark]) -> Vec<String> {
    let held: BTreeSet<&str> = marks.iter().map(|mark| mark.id.as_str()).collect();
    let mut promises = BTreeSet::new();
    let mut found = Vec::new();
    for (index, row) in document.lines().enumerate() {
        let mut say = |what: String| found.push(format!("{DOCUMENT}:{}: {what}", index + 1));
        let (steps, unknown): (Vec<&str>, Vec<&str>) =
            quoted(row).filter_map(|text| text.strip_prefix("step ")).partition(|name| is_step(name));
        for name in unknown {
            say(format!("`cargo xtask test` has no step `{name}`"));
        }
        for id in ids(row) {
            if !promises.insert(id) {
                say(format!("there is another promise `{id}`"));
            }
            if !held.contains(id) && steps.is_empty() && !row.contains(UNTESTED) {
                say(format!("no test says `{MARK}{id}`, and the row does not say {UNTESTED}"));
            }
        }
    }
    for Mark { place, id } in marks.iter().filter(|mark| !promises.contains(mark.id.as_str())) {
        found.push(format!("{place}: {DOCUMENT} has no promise `{id}`"));
    }
    found
}

/// The ids at the beginning of a row: `| join-use | …`, or `| S7, S8 | …`. Headings, and rows of other tables, have none.
fn ids(row: &str) -> Vec<&str> {
    let is_id = |text: &&str| {
        text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let first = row.strip_prefix("| ").and_then(|rest| rest.split_once(" | ")).map_or("", |(first, _)| first);
    let ids: Vec<&str> = first.split(", ").collect();
    if ids.iter().all(is_id) { ids } else { Vec::new() }
}

fn is_step(name: &str) -> bool {
    DEFAULT.iter().chain(EXTENDED).any(|step| step.name == name)
}

/// The marks of a file. One above an empty line has lost its test, and counts for nothing.
fn marks_of(file: &str, text: &str) -> Vec<Mark> {
    let mut marks = Vec::new();
    let mut lines = text.lines().enumerate().peekable();
    while let Some((index, line)) = lines.next() {
        let Some(ids) = line.trim_start().strip_prefix(MARK) else { continue };
        if lines.peek().is_some_and(|(_, next)| !next.trim().is_empty()) {
            let place = format!("{file}:{}", index + 1);
            marks.extend(ids.split(',').map(|id| Mark { place: place.clone(), id: id.trim().to_string() }));
        }
    }
    marks
}

/// Lines like `at_most(8, "schedule", …)`: several may be of one row.
fn marks_of_bench(text: &str) -> Vec<Mark> {
    let row = |line: &str| line.split_once('(')?.1.split_once(", \"")?.0.parse::<u8>().ok();
    let rows = text.lines().enumerate().filter_map(|(index, line)| Some((index, row(line)?)));
    rows.map(|(index, row)| Mark { place: format!("{BENCH}:{}", index + 1), id: format!("bench-{row}") }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks(ids: &[&str]) -> Vec<Mark> {
        ids.iter().map(|id| Mark { place: "a.rs:1".into(), id: (*id).into() }).collect()
    }

    #[test]
    fn a_promise_needs_a_test_or_says_that_it_has_none() {
        let none: [&str; 0] = [];
        for (row, held, expected) in [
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
                    "docs/internals/specification.md:1: no test says `// Promise: join-use`, and the row does not say **no test**",
                ],
            ),
            (
                "| S7, S8 | In order | 2, 3 |",
                &["S7"],
                &[
                    "docs/internals/specification.md:1: no test says `// Promise: S8`, and the row does not say **no test**",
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
                &["docs/internals/specification.md:2: there is another promise `join-use`"],
            ),
            (
                "| join-use | Once | |",
                &["join-use", "join-uze"],
                &["a.rs:1: docs/internals/specification.md has no promise `join-uze`"],
            ),
        ] {
            assert_eq!(judge(row, &marks(held)), expected, "{row}");
        }
    }

    #[test]
    fn tests_say_which_promises_they_hold() {
        let text =
            format!("//! Docs.\n\n    {MARK}join-use, S7\n    #[test]\n    fn a() {{}}\n\n{MARK}lost\n\n{MARK}last");
        let mark = |id: &str| Mark { place: "a.rs:3".into(), id: id.into() };
        assert_eq!(marks_of("a.rs", &text), [mark("join-use"), mark("S7")]);
    }

    #[test]
    fn the_bench_says_which_rows_it_has() {
        let text =
            "    at_most(8, \"schedule\", \"schedule 100,000 tasks\", Unit::Seconds, 0.5),\n    line(\n        12,\n";
        assert_eq!(marks_of_bench(text), [Mark { place: format!("{BENCH}:1"), id: "bench-8".into() }]);
        assert!(is_step("sim-canaries") && !is_step("canaries"));
    }
}
