//! The expected differences from Docker Compose, and their rows in the reference.

use super::steps::{entries, read};
use crate::support::ensure;
use swarmlite_tests::Outcome;

/// The list of differences, relative to the `tests` directory.
pub(super) const LIST: &str = "compose/oracle/differences.txt";
const HEADING: &str = "## Differences from Docker Compose";

/// Returns the rows of the table in the reference.
pub(super) fn documented_rows() -> Outcome<Vec<String>> {
    let page = read("../docs/reference/compose.md")?;
    let section = page.lines().skip_while(|line| *line != HEADING).skip(1).take_while(|line| !line.starts_with('#'));
    Ok(section.filter(|line| line.starts_with('|')).skip(2).map(String::from).collect())
}

/// Returns the patterns of the expected differences. Fails if one has no row in the reference.
pub(super) fn expected() -> Outcome<Vec<String>> {
    let (list, rows) = (read(LIST)?, documented_rows()?);
    let (mut subject, mut patterns) = ("", Vec::new());
    for line in entries(&list) {
        if let Some(heading) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            subject = heading;
        } else {
            let has_row = rows.iter().any(|row| row.starts_with(&format!("| {subject} |")));
            ensure(has_row, format!("docs/reference/compose.md has no row \"{subject}\" under \"{HEADING}\""))?;
            patterns.push(line.to_owned());
        }
    }
    Ok(patterns)
}

/// Returns true if the whole text matches the pattern, in which `*` stands for any text.
pub(super) fn matches(pattern: &str, text: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(text) = text.strip_prefix(prefix) else { return false };
    (0..=text.len()).filter_map(|start| text.get(start..)).any(|tail| matches(rest, tail))
}
