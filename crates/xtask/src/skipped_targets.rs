//! Checks that no test or lint is lost because a manifest excludes a target from the default build.

use crate::run;
use std::fs;
use std::path::Path;

/// Returns one line for each target whose tests would not run, or whose code would not be linted. `with_step` lists the
/// test targets that a step builds by name.
pub(crate) fn violations(with_step: &[&str]) -> Vec<String> {
    let files = ["crates", "fuzz", "simulation", "tests"].map(|directory| run::files(&run::root().join(directory)));
    let manifests = files.iter().flatten().filter(|path| path.ends_with("Cargo.toml"));
    manifests.flat_map(|manifest| check_manifest(manifest, with_step)).collect()
}

fn check_manifest(manifest: &Path, with_step: &[&str]) -> Vec<String> {
    let text = fs::read_to_string(manifest).unwrap_or_default();
    let problems = text.split("\n[").filter_map(|table| check_target(manifest, table, with_step));
    problems.map(|problem| format!("{}: {problem}", manifest.display())).collect()
}

/// Checks one table of a manifest. Its text lacks the first bracket.
fn check_target(manifest: &Path, table: &str, with_step: &[&str]) -> Option<String> {
    let value = |key: &str| {
        let value = table.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))?;
        value.split([' ', '"']).find(|word| !word.is_empty())
    };
    if value("test")? != "false" {
        return None;
    }
    let name = value("name").unwrap_or("lib");
    let is_library = table.starts_with("lib]");
    let has_unit_tests = is_library || table.starts_with("[bin]]");
    if !value("bench").map_or(has_unit_tests, |bench| bench == "true") {
        return Some(format!("`{name}` is not linted without `bench = true`"));
    }
    if !has_unit_tests {
        return (!with_step.contains(&name)).then(|| format!("no step builds `{name}`; remove `test = false`"));
    }
    let root = value("path").or(is_library.then_some("src/lib.rs")).map(|path| manifest.with_file_name(path));
    match root.filter(|root| root.is_file()) {
        None => Some(format!("`{name}` needs a `path` to its root file")),
        Some(root) => contains_tests(&root).then(|| format!("the tests of `{name}` never run; remove `test = false`")),
    }
}

/// Returns whether a target's root file or one of its modules has test code.
fn contains_tests(root: &Path) -> bool {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let source = read(root);
    let modules = source.lines().filter_map(|line| line.split_once("mod ")?.1.strip_suffix(';'));
    let paths = modules.flat_map(|name| [root.with_file_name(name), root.with_file_name(format!("{name}.rs"))]);
    let mut files = paths.flat_map(|path| run::files(&path)).chain([root.to_path_buf()]);
    files.any(|file| {
        let text = read(&file);
        ["#[cfg(test)]", "#[test]", "::test]", "::test("].iter().any(|attribute| text.contains(attribute))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_target_must_have_no_tests_or_a_step() {
        let package = run::target().join("xtask/test-skipped-targets");
        run::empty_directory(&package.join("src/a")).unwrap();
        for (file, text) in [("lib.rs", "pub mod a;"), ("a/b.rs", "#[test]"), ("main.rs", "fn main() {}")] {
            run::write(&package.join("src").join(file), text).unwrap();
        }
        for (table, expected) in [
            ("lib]\ndoctest = false", None),
            ("lib]\ntest = false", Some("the tests of `lib` never run; remove `test = false`")),
            ("[bin]]\nname = \"b\"\npath = \"src/main.rs\"\ntest = false", None),
            ("[bin]]\nname = \"b\"\ntest = false", Some("`b` needs a `path` to its root file")),
            ("[test]]\nname = \"slow\"\ntest = false\nbench = true", None),
            ("[test]]\nname = \"slow\"\ntest = false", Some("`slow` is not linted without `bench = true`")),
            ("[test]]\nname = \"t\"\ntest = false\nbench = true", Some("no step builds `t`; remove `test = false`")),
        ] {
            assert_eq!(check_target(&package.join("Cargo.toml"), table, &["slow"]).as_deref(), expected, "{table}");
        }
    }
}
