//! Checks that `docs/reference/compatibility.md` has a row for every Docker Swarm feature ID in `ROWS`, and that each
//! row has a status and cites a test.

use crate::cited_tests::{CitedTest, code_spans};
use crate::run;
use std::collections::BTreeMap;
use std::fs;

const DOCUMENT: &str = "docs/reference/compatibility.md";
/// The expected feature IDs, as (prefix, count): `('C', 10)` means C1 to C10. The prefixes stand for cluster, node and
/// service.
const ROWS: [(char, u32); 3] = [('C', 10), ('N', 6), ('S', 20)];
/// The statuses that the third column may start with.
const STATES: [&str; 3] = ["works", "refused", "kept"];

/// Returns one line for each problem in the table.
pub(crate) fn violations() -> Vec<String> {
    match fs::read_to_string(run::root().join(DOCUMENT)) {
        Ok(text) => check_table(&text),
        Err(error) => vec![format!("{DOCUMENT}: {error}")],
    }
}

/// Parses the ID that starts a row: `| C7 | feature | works | tests |`.
fn feature_id(line: &str) -> Option<(char, u32)> {
    let name = line.strip_prefix("| ")?.split(' ').next()?;
    let (kind, number) = (name.chars().next()?, name.get(1..)?.parse().ok()?);
    ROWS.iter().any(|(known, count)| *known == kind && (1..=*count).contains(&number)).then_some((kind, number))
}

fn check_table(text: &str) -> Vec<String> {
    let rows: BTreeMap<(char, u32), (usize, &str)> =
        text.lines().enumerate().filter_map(|(index, line)| Some((feature_id(line)?, (index + 1, line)))).collect();
    let expected = ROWS.iter().flat_map(|(kind, count)| (1..=*count).map(|number| (*kind, number)));
    let missing = expected.filter(|name| !rows.contains_key(name));
    let mut found: Vec<String> =
        missing.map(|(kind, number)| format!("{DOCUMENT}: feature {kind}{number} has no row")).collect();
    for ((kind, number), (line, row)) in &rows {
        let state = row.split(" | ").nth(2).unwrap_or_default();
        if !STATES.iter().any(|known| state.starts_with(known)) {
            found.push(format!(
                "{DOCUMENT}:{line}: the status of {kind}{number} must start with one of: {}",
                STATES.join(", ")
            ));
        }
        if !code_spans(row).any(|text| CitedTest::parse(text).is_some()) {
            found.push(format!("{DOCUMENT}:{line}: {kind}{number} cites no test"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: api-features
    #[test]
    fn each_feature_needs_a_row_state_and_test() {
        let row = |kind: char, n: u32| format!("| {kind}{n} | something | works | `ca:token::a_test` |");
        let all = || ROWS.iter().flat_map(|(kind, count)| (1..=*count).map(move |n| (*kind, n)));
        let check_replacing = |omitted: (char, u32), replacement: &str| {
            let rows = all().filter(|name| *name != omitted).map(|(kind, n)| row(kind, n)).collect::<Vec<_>>();
            check_table(&format!("{}\n{replacement}\n", rows.join("\n")))
        };
        assert_eq!(check_replacing(('x', 0), ""), Vec::<String>::new());
        assert_eq!(check_replacing(('N', 6), ""), ["docs/reference/compatibility.md: feature N6 has no row"]);
        let bare = "| S20 | something | works | `of course` |";
        assert_eq!(check_replacing(('S', 20), bare), ["docs/reference/compatibility.md:36: S20 cites no test"]);
        let unknown_state = "| C1 | something | perhaps | `ca:token::a_test` |";
        assert_eq!(
            check_replacing(('C', 1), unknown_state),
            ["docs/reference/compatibility.md:36: the status of C1 must start with one of: works, refused, kept"]
        );
        // S21 is the ID of a simulation invariant, not of a feature, so its row is ignored.
        assert_eq!(check_replacing(('x', 0), "| S21 | something | 1, 2 | no test |"), Vec::<String>::new());
    }
}
