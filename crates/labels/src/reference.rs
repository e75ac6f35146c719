//! Generates the tables of `docs/reference/labels.md`, and tests that they are up to date. The text between the tables
//! is written by hand.

use crate::{Flag, Label, Object, ValueType};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/labels.md");
const REGENERATE: &str = "UPDATE_LABEL_REFERENCE=1 cargo test -p swarmlite-labels";
/// The section whose table lists every label that an object other than a service or the swarm carries.
const OTHER_OBJECTS: &str = "Labels on other objects";

/// Replaces each table of the page with the table of the heading above it.
fn render(page: &str) -> String {
    let (mut rendered, mut heading, mut was_row) = (String::new(), "", false);
    for line in page.lines() {
        if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        }
        let is_row = line.starts_with('|');
        if !is_row {
            rendered.push_str(line);
            rendered.push('\n');
        } else if !was_row {
            rendered.push_str(&table(heading));
        }
        was_row = is_row;
    }
    rendered
}

fn table(section: &str) -> String {
    let is_other = section == OTHER_OBJECTS;
    let is_listed = |label: &&Label| if is_other { !other_objects(label).is_empty() } else { label.section == section };
    let labels: Vec<&Label> = crate::all().filter(is_listed).collect();
    let has_flags = !is_other && labels.iter().any(|label| flags(label).is_some());
    let row = |cells: [&str; 5]| {
        let columns = cells.into_iter().zip([is_other, true, has_flags, true, true]);
        let shown: Vec<&str> = columns.filter_map(|(cell, is_shown)| is_shown.then_some(cell)).collect();
        format!("| {} |\n", shown.join(" | "))
    };
    let mut table = row(["Object", "Label", "Flag", "Value", "Default"]);
    table.push_str(&row(["---"; 5]).replace(' ', ""));
    for label in labels {
        let (objects, name, value) = (other_objects(label), format!("`{}`", label.name), value(label));
        let flags = flags(label).unwrap_or_else(|| "None".to_owned());
        table.push_str(&row([objects.as_str(), name.as_str(), flags.as_str(), value.as_str(), label.default]));
    }
    table
}

fn other_objects(label: &Label) -> String {
    let others = label.objects.iter().filter(|object| !matches!(object, Object::Service | Object::Swarm));
    others.map(|object| format!("{object:?}")).collect::<Vec<_>>().join(", ")
}

fn flags(label: &Label) -> Option<String> {
    match label.flag {
        Flag::None | Flag::Policy => None,
        Flag::Named(name) => Some(format!("`--{name}`")),
        Flag::Repeated(name) => Some(format!("`--{name}`, `--{name}-add`, `--{name}-rm`")),
    }
}

fn value(label: &Label) -> String {
    let ValueType::Choice(words) = label.value else { return label.description.to_owned() };
    let quoted: Vec<String> = words.iter().map(|word| format!("`{word}`")).collect();
    let quoted: Vec<&str> = quoted.iter().map(String::as_str).collect();
    format!("{}: {}", crate::alternatives(&quoted), label.description)
}

#[test]
#[allow(clippy::disallowed_methods)] // The page is a file of the repository, not state of a node.
fn label_reference_is_up_to_date() {
    let page = render(&std::fs::read_to_string(PAGE).unwrap());
    if std::env::var_os("UPDATE_LABEL_REFERENCE").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    let committed = std::fs::read_to_string(PAGE).unwrap();
    let difference = committed.lines().zip(page.lines()).find(|(old, new)| old != new);
    assert!(committed == page, "docs/reference/labels.md is out of date; run `{REGENERATE}`\n{difference:#?}");
    for Label { name, section, .. } in crate::all() {
        assert!(page.contains(&format!("| `{name}` |")), "{name} needs a table under the heading {section:?}");
    }
}
