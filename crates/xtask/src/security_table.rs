//! `docs/internals/security.md` has a row for every point of the attack list, and every row names a test that there is, or says what it
//! waits for.

use crate::cited_tests::{CitedTest, code_spans};
use crate::run;
use std::collections::BTreeMap;
use std::fs;

const DOCUMENT: &str = "docs/internals/security.md";
/// How many points the list has.
const ATTACK_COUNT: u32 = 37;
/// The words of a row without a test.
const UNTESTED_MARKERS: [&str; 2] = ["waits for", "no test"];

/// What is wrong with the table, a line each.
pub(crate) fn violations() -> Vec<String> {
    match fs::read_to_string(run::root().join(DOCUMENT)) {
        Ok(text) => check_table(&text),
        Err(error) => vec![format!("{DOCUMENT}: {error}")],
    }
}

fn check_table(text: &str) -> Vec<String> {
    // A row begins with its number: `| 7 | what is tried | tests | result |`.
    let number = |line: &str| line.strip_prefix("| ")?.split(' ').next()?.parse::<u32>().ok();
    let rows: BTreeMap<u32, (usize, &str)> =
        text.lines().enumerate().filter_map(|(index, line)| Some((number(line)?, (index + 1, line)))).collect();
    let missing = (1..=ATTACK_COUNT).filter(|attack| !rows.contains_key(attack));
    let mut found: Vec<String> =
        missing.map(|attack| format!("{DOCUMENT}: point {attack} of the attack list has no row")).collect();
    for (attack, (line, row)) in &rows {
        let tested = code_spans(row).any(|text| CitedTest::parse(text).is_some());
        if !tested && !UNTESTED_MARKERS.iter().any(|marker| row.contains(marker)) {
            found.push(format!("{DOCUMENT}:{line}: point {attack} names no test and does not say what it waits for"));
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
        assert_eq!(check_table(&rows(4)), ["docs/internals/security.md: point 4 of the attack list has no row"]);
        let waiting = format!("{}\n| 4 | something | waits for the network | |", rows(4));
        assert_eq!(check_table(&waiting), Vec::<String>::new());
        let bare = format!("{}\n| 4 | something | `of course` | |", rows(4));
        assert_eq!(
            check_table(&bare),
            ["docs/internals/security.md:37: point 4 names no test and does not say what it waits for"]
        );
    }
}
