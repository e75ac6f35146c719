//! Checks that the manual lists the rules for relative mounts under the names that `--plan` prints, in their order.

use crate::run;
use std::fs;

const SOURCE: &str = "crates/deploy/src/relative_mounts/rule.rs";
const DOCUMENT: &str = "docs/reference/compose.md";
const HEADING: &str = "## Relative mounts";

/// Returns a line for the first difference.
pub(crate) fn violations() -> Vec<String> {
    let read = |name: &str| fs::read_to_string(run::root().join(name)).map_err(|error| format!("{name}: {error}"));
    Vec::from_iter(read(SOURCE).and_then(|source| compare(&source, &read(DOCUMENT)?)).err())
}

/// Returns the names in the constants of the type `&[Rule]`.
fn names_in_source(source: &str) -> Vec<&str> {
    let lists = source.split(": &[Rule] =").skip(1).filter_map(|rest| rest.split("];").next());
    lists.flat_map(|list| list.split('"').skip(1).step_by(2)).collect()
}

/// Returns the first cells of the section's tables that have the column `Rule` first.
fn names_in_document(document: &str) -> Vec<&str> {
    let section = document.split("\n\n").skip_while(|block| *block != HEADING).skip(1);
    let tables = section.take_while(|block| !block.starts_with("## ")).filter(|block| block.starts_with("| Rule |"));
    let rows = tables.flat_map(|table| table.lines().skip(2));
    rows.filter_map(|row| row.split('|').nth(1)).map(|cell| cell.trim_matches([' ', '`'])).collect()
}

fn compare(source: &str, document: &str) -> Result<(), String> {
    let (rules, rows) = (names_in_source(source), names_in_document(document));
    if rules.is_empty() {
        return Err(format!("{SOURCE}: found no list of rules; declare each as a constant of the type `&[Rule]`"));
    }
    let Some(at) = (0..rules.len().max(rows.len())).find(|at| rules.get(*at) != rows.get(*at)) else { return Ok(()) };
    let name = |names: &[&str]| names.get(at).map_or("missing".to_owned(), |name| format!("`{name}`"));
    Err(format!(
        "{DOCUMENT}: rule {} of the relative mounts is {}, but in {SOURCE} it is {}; list the same rules in the same \
         order",
        at + 1,
        name(&rows),
        name(&rules)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_needs_the_same_names_in_the_same_order() {
        let source = "const A: &[Rule] = &[(\"a\", a), (\"b\", b)];\nconst B: &[Rule] =\n    &[(\"a\", a)];\n\"other\"";
        let check = |names: &[&str]| {
            let rows: String = names.iter().map(|name| format!("| `{name}` | x |\n")).collect();
            let table = format!("| Rule | Source |\n|---|---|\n{rows}");
            compare(source, &format!("{HEADING}\n\n{table}\n| Other |\n|---|\n| `c` |\n\n## Next\n\n{table}"))
        };
        assert_eq!(check(&["a", "b", "a"]), Ok(()));
        assert!(check(&["b", "a", "a"]).unwrap_err().contains("rule 1 of the relative mounts is `b`"));
        assert!(check(&["a", "b"]).unwrap_err().contains("rule 3 of the relative mounts is missing"));
        assert!(check(&["a", "b", "a", "c"]).unwrap_err().contains("it is missing"));
        assert!(compare("", "").is_err());
    }
}
