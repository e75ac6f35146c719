//! Tests that the declarations are consistent, and that no other crate repeats a name.

use crate::{BACKUP_PREFIX, Flag, InCopy, Object, POLICY_PREFIX, PREFIX, SetBy, all, is_unknown, needs_admin};
use std::path::Path;

#[test]
fn declarations_are_consistent() {
    for label in all() {
        let name = label.name;
        assert_eq!(all().filter(|other| other.name == name).count(), 1, "{name}");
        assert_eq!(name, name.to_ascii_lowercase());
        assert!(name.starts_with(if label.set_by == SetBy::Swarmlite { "com.swarmlite." } else { PREFIX }), "{name}");
        assert_eq!(label.flag == Flag::Policy, name.starts_with(POLICY_PREFIX), "{name}");
        // Only administrators may write these objects, and no stack defines them.
        if label.objects.iter().any(|object| matches!(object, Object::Swarm | Object::Node)) {
            assert_eq!((label.set_by, label.in_copy), (SetBy::Admin, InCopy::NotInStack), "{name}");
        }
        // Managers reject a service of a copy that has a label with this prefix.
        assert!(!name.starts_with(BACKUP_PREFIX) || label.in_copy == InCopy::RemovedWithBackups, "{name}");
    }
}

#[test]
fn unknown_labels_need_an_administrator() {
    for (object, name, is_undeclared, is_denied) in [
        (Object::Service, "team", false, false),
        (Object::Service, "swarmlite.route", false, false),
        (Object::Service, "swarmlite.devices", false, true),
        (Object::Service, "swarmlite.route.port", true, true),
        (Object::Service, "swarmlite.backup.new", true, true),
        (Object::Service, "swarmlite.htpasswd", true, true),
        (Object::Secret, "swarmlite.htpasswd", false, false),
        (Object::Secret, "swarmlite.certificate", false, true),
        (Object::Secret, "swarmlite.route", true, true),
    ] {
        assert_eq!((is_unknown(object, name), needs_admin(object, name)), (is_undeclared, is_denied), "{name}");
    }
}

/// Adds a line to `found` for each string literal that is a label's name, in the product code at or below `path`.
#[allow(clippy::disallowed_methods)] // The sources are files of the repository, not state of a node.
fn find_literals(path: &Path, found: &mut Vec<String>) {
    let stem = path.file_stem().unwrap().to_string_lossy();
    if stem.ends_with("tests") || stem == "testing" {
        return;
    }
    if path.is_dir() {
        for entry in path.read_dir().unwrap() {
            find_literals(&entry.unwrap().path(), found);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = std::fs::read_to_string(path).unwrap();
        let product = text.split("mod tests {").next().unwrap();
        let literals = product.split('"').filter(|piece| piece.contains(PREFIX)).filter_map(crate::find);
        found.extend(literals.map(|label| format!("{}: {}", path.display(), label.name)));
    }
}

#[test]
fn no_other_crate_repeats_a_name() {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    find_literals(&own.join("src"), &mut found);
    assert!(found.len() >= all().count(), "the search misses declarations: {found:#?}");
    found.clear();
    for entry in own.parent().unwrap().read_dir().unwrap() {
        let directory = entry.unwrap().path();
        if directory != own {
            find_literals(&directory.join("src"), &mut found);
        }
    }
    assert!(found.is_empty(), "use the constants of the crate `labels` instead of these literals: {found:#?}");
}
