//! Checks the table of attacks in `docs/internals/security.md`. No row may be missing, and each row must cite a test or
//! state that it has none.

use crate::cited_tests::{CitedTest, code_spans};
use crate::run;
use std::collections::BTreeMap;
use std::fs;

const DOCUMENT: &str = "docs/internals/security.md";
/// The number of attacks that the table must list. They are numbered from 1.
const ATTACK_COUNT: u32 = 37;
/// Phrases that mark a row as having no test.
const UNTESTED_MARKERS: [&str; 2] = ["waits for", "no test"];

/// Returns one line for each problem in the table.
pub(crate) fn violations() -> Vec<String> {
    match fs::read_to_string(run::root().join(DOCUMENT)) {
        Ok(text) => check_table(&text),
        Err(error) => vec![format!("{DOCUMENT}: {error}")],
    }
}

fn check_table(text: &str) -> Vec<String> {
    // A row starts with its number: `| 7 | attack | result | tests |`.
    let number = |line: &str| line.strip_prefix("| ")?.split(' ').next()?.parse::<u32>().ok();
    let rows: BTreeMap<u32, (usize, &str)> =
        text.lines().enumerate().filter_map(|(index, line)| Some((number(line)?, (index + 1, line)))).collect();
    let missing = (1..=ATTACK_COUNT).filter(|attack| !rows.contains_key(attack));
    let mut found: Vec<String> = missing.map(|attack| format!("{DOCUMENT}: attack {attack} has no row")).collect();
    for (attack, (line, row)) in &rows {
        let tested = code_spans(row).any(|text| CitedTest::parse(text).is_some());
        if !tested && !UNTESTED_MARKERS.iter().any(|marker| row.contains(marker)) {
            found.push(format!("{DOCUMENT}:{line}: attack {attack} cites no test; cite one or write `no test`"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: house-attacks
    #[test]
    fn each_attack_needs_a_row_with_a_test_or_reason() {
        let rows = |omitted: u32| {
            let row = |n: u32| format!("| {n} | something | `ca:token::a_test` | denied |");
            (1..=ATTACK_COUNT).filter(|n| *n != omitted).map(row).collect::<Vec<_>>().join("\n")
        };
        assert_eq!(check_table(&rows(0)), Vec::<String>::new());
        assert_eq!(check_table(&rows(4)), ["docs/internals/security.md: attack 4 has no row"]);
        let waiting = format!("{}\n| 4 | something | waits for the network | |", rows(4));
        assert_eq!(check_table(&waiting), Vec::<String>::new());
        let bare = format!("{}\n| 4 | something | `of course` | |", rows(4));
        assert_eq!(
            check_table(&bare),
            ["docs/internals/security.md:37: attack 4 cites no test; cite one or write `no test`"]
        );
    }
}
