//! Collects the license texts of the third-party code in a release: the crates, and what the toolchain links.

use super::compile::{RUST, ZIG};
use crate::run;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The texts that no crate contains: a file for each crate without one, and a directory for each pinned toolchain.
const SUPPLIED: &str = "crates/xtask/licenses";
/// Crates without a license file, each with a crate of the same repository and license, whose texts apply.
const SIBLINGS: [(&str, &str); 4] = [
    ("bollard-stubs", "bollard"),
    ("openraft-rt", "openraft"),
    ("openraft-rt-tokio", "openraft"),
    ("tonic-prost", "tonic"),
];
/// The beginnings of the names of files and directories with license texts.
const LICENSE_NAMES: [&str; 4] = ["LICENSE", "LICENCE", "UNLICENSE", "COPYING"];
/// The beginnings of the names of files that accompany a license, but do not replace it.
const NOTICE_NAMES: [&str; 2] = ["NOTICE", "COPYRIGHT"];
/// Zstandard offers the GPL as an alternative. Swarmlite uses it under the BSD license.
const UNUSED_ALTERNATIVE: &str = "zstd/COPYING";

/// Returns the content of `THIRD-PARTY-LICENSES` for crates, given by name and version. Fails if a text is missing.
pub(super) fn of(crates: &[(&str, &str)]) -> Result<String, String> {
    collect(crates, &run::root().join(SUPPLIED), source_directory)
}

/// Returns each distinct text once, below the components that it applies to.
fn collect(
    crates: &[(&str, &str)],
    supplied: &Path,
    source_of: impl Fn(&str, &str) -> Result<PathBuf, String>,
) -> Result<String, String> {
    let (mut files, mut missing) = (Vec::new(), Vec::new());
    for &(name, version) in crates {
        let sibling = SIBLINGS.iter().find(|(known, _)| *known == name).map(|(_, sibling)| *sibling);
        let mut has_license = false;
        for &(owner, release) in crates.iter().filter(|other| **other == (name, version) || Some(other.0) == sibling) {
            let (source, added) = (source_of(owner, release)?, run::files(&supplied.join(owner)));
            let mut found = run::files(&source);
            found.retain(|path| path.strip_prefix(&source).is_ok_and(is_notice));
            has_license |=
                !added.is_empty() || found.iter().any(|path| path.strip_prefix(&source).is_ok_and(is_own_license));
            files.extend(found.into_iter().chain(added).map(|path| (format!("{name} {version}"), path)));
        }
        if !has_license {
            missing.push(format!(
                "{name} {version} has no license file: copy it from its repository to {SUPPLIED}/{name}"
            ));
        }
    }
    for toolchain in [format!("rust-{RUST}"), format!("zig-{ZIG}")] {
        let found = run::files(&supplied.join(&toolchain));
        if found.is_empty() {
            missing.push(format!("{SUPPLIED}/{toolchain} is missing: update the texts of the previous version"));
        }
        let component = |path: &Path| format!("{} of {toolchain}", path.file_name().unwrap_or_default().display());
        files.extend(found.into_iter().map(|path| (component(&path), path)));
    }
    if !missing.is_empty() {
        return Err(missing.join("\n"));
    }
    let mut users: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (component, path) in files {
        users.entry(run::read(&path)?.trim().to_owned()).or_default().insert(format!("==== {component}\n"));
    }
    let sections = users.into_iter().map(|(text, headings)| format!("\n{}\n{text}\n", String::from_iter(headings)));
    Ok(format!("Swarmlite's binaries contain the following third-party software.\n{}", sections.collect::<String>()))
}

/// Returns whether a file of a crate must be distributed. Bundled code, such as a C library, has its own files.
fn is_notice(path: &Path) -> bool {
    let is_code = path.extension().is_some_and(|found| ["rs", "yml", "yaml"].iter().any(|code| found == *code));
    let is_named =
        path.iter().any(|part| starts_with_any(part, &LICENSE_NAMES) || starts_with_any(part, &NOTICE_NAMES));
    is_named && !is_code && path != Path::new(UNUSED_ALTERNATIVE)
}

/// Returns whether a notice is the license of the crate itself.
fn is_own_license(path: &Path) -> bool {
    path.iter().next().is_some_and(|part| starts_with_any(part, &LICENSE_NAMES))
}

fn starts_with_any(name: &std::ffi::OsStr, prefixes: &[&str]) -> bool {
    let name = name.to_string_lossy().to_uppercase();
    prefixes.iter().any(|prefix| name.trim_start_matches('.').starts_with(prefix))
}

/// Returns the directory into which cargo has unpacked a crate.
fn source_directory(name: &str, version: &str) -> Result<PathBuf, String> {
    let default_home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cargo");
    let sources = std::env::var_os("CARGO_HOME").map_or_else(default_home, PathBuf::from).join("registry/src");
    let registries = fs::read_dir(&sources).into_iter().flatten().flatten();
    let mut candidates = registries.map(|registry| registry.path().join(format!("{name}-{version}")));
    let missing = || format!("cannot read the license of {name} {version}: it is not in {}", sources.display());
    candidates.find(|path| path.is_dir()).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundled_texts_are_shipped_and_missing_ones_are_named() {
        let root = run::target().join("xtask/test-notices");
        run::empty_directory(&root).unwrap();
        let add = |name: &str| {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            run::write(&root.join(name), name).unwrap();
        };
        ["a/NOTICE", "a/zstd/LICENSE", "a/zstd/COPYING", "a/license.rs", "tonic/.licenses/MIT"]
            .into_iter()
            .for_each(add);
        let crates = [("a", "1"), ("tonic", "2"), ("tonic-prost", "3")];
        let notices = || collect(&crates, &root.join("supplied"), |name, _| Ok(root.join(name)));
        let error = notices().unwrap_err();
        assert!(error.starts_with("a 1 has no license file") && error.lines().count() == 3, "{error}");

        ["supplied/a", &format!("supplied/rust-{RUST}/std"), &format!("supplied/zig-{ZIG}/musl")]
            .into_iter()
            .for_each(add);
        let text = notices().unwrap();
        for part in ["a/NOTICE", "a/zstd/LICENSE", "supplied/a", "tonic 2\n==== tonic-prost 3\n", "musl of zig-"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("COPYING") && !text.contains("license.rs"), "{text}");
    }
}
