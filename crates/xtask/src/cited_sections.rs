//! Checks that the manual has each section that a message cites, as in `see "Starting over" in the manual`.

use std::collections::{BTreeMap, BTreeSet};

/// Returns a line for each citation in the files of `crates` for which `site` has no section below `docs/`.
pub(crate) fn violations(site: &BTreeMap<String, Vec<u8>>, crates: &BTreeMap<String, Vec<u8>>) -> Vec<String> {
    let lines = texts(site, ".md").filter(|(name, _)| name.starts_with("docs/")).flat_map(|(_, text)| text.lines());
    let headings: BTreeSet<&str> =
        lines.filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches(['#', ' '])).collect();
    let mut found = Vec::new();
    for (name, source) in texts(crates, ".rs") {
        for title in citations(source).into_iter().filter(|title| !headings.contains(title.as_str())) {
            found.push(format!("crates/{name}: the manual has no section `{title}`"));
        }
    }
    found
}

fn texts<'a>(files: &'a BTreeMap<String, Vec<u8>>, extension: &str) -> impl Iterator<Item = (&'a String, &'a str)> {
    let files = files.iter().filter(move |(name, _)| name.ends_with(extension));
    files.filter_map(|(name, content)| Some((name, str::from_utf8(content).ok()?)))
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
    fn only_pages_of_the_manual_count() {
        let crates = [("a.rs".to_owned(), [r#""see \"Fixed\""#, " in the manual"].concat().into_bytes())].into();
        let violations = |page: &str| super::violations(&[(page.to_owned(), b"## Fixed".to_vec())].into(), &crates);
        assert_eq!((violations("docs/a.md").len(), violations("CHANGELOG.md").len()), (0, 1));
    }

    #[test]
    fn citations_span_continued_lines() {
        let source = r#""see \"Starting \
                         over\" in the \
                         manual), \"name\" in the file, and \"Alerts\" in the monitoring reference""#;
        assert_eq!(super::citations(source), ["Starting over", "Alerts"]);
    }
}
