//! Checks that the manual has each section that a message cites, as in `see "Starting over" in the manual`.

use crate::run;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

/// Returns a line for each citation without a section.
pub(crate) fn violations() -> Vec<String> {
    let pages = read("docs", "md");
    let lines = pages.iter().flat_map(|(_, text)| text.lines());
    let headings: BTreeSet<&str> =
        lines.filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches(['#', ' '])).collect();
    let mut found = Vec::new();
    for (path, source) in read("crates", "rs") {
        for title in citations(&source).into_iter().filter(|title| !headings.contains(title.as_str())) {
            found.push(format!("{}: the manual has no section `{title}`", path.display()));
        }
    }
    found
}

fn read(directory: &str, extension: &str) -> Vec<(PathBuf, String)> {
    let files = run::files(&run::root().join(directory)).into_iter();
    let files = files.filter(|path| path.extension().is_some_and(|found| found == extension));
    files.filter_map(|path| fs::read_to_string(&path).ok().map(|text| (path, text))).collect()
}

/// Returns the titles that the string literals of a Rust file cite.
fn citations(source: &str) -> Vec<String> {
    let joined: String = source.split("\\\n").map(str::trim_start).collect();
    let pieces: Vec<&str> = joined.split("\\\"").collect();
    let names_a_page = |text: &str| {
        let words = text.strip_prefix(" in the ").unwrap_or_default().split(|c: char| !c.is_alphabetic());
        words.take(2).any(|word| matches!(word, "manual" | "guide" | "reference"))
    };
    let pairs = pieces.iter().zip(pieces.iter().skip(1));
    pairs.filter(|(_, after)| names_a_page(after)).map(|(title, _)| (*title).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn citations_span_continued_lines() {
        let source = r#""see \"Starting \
                         over\" in the \
                         manual), \"name\" in the file, and \"Alerts\" in the monitoring reference""#;
        assert_eq!(super::citations(source), ["Starting over", "Alerts"]);
    }
}
