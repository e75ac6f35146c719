//! `cargo xtask tidy`: repository rules that rustfmt and clippy do not check.

use crate::{
    cited_tests, compatibility_table, cycles, features, layers, mount_rules, run, security_table, specification,
};
use std::fs;
use std::path::{Path, PathBuf};

/// The maximum number of lines in a Rust file.
const MAX_FILE_LINES: usize = 700;
/// The call that deletes a volume together with its data.
const DELETES_VOLUME: &str = ".volume_remove(";
/// The product's files that may make that call.
const VOLUME_DELETERS: [&str; 2] = ["crates/agent/src/collector.rs", "crates/engine/src/staging.rs"];
/// The directories that the rules apply to.
const CHECKED_DIRECTORIES: &[&str] =
    &["crates", "fuzz", "simulation", "tests", "docs", "examples", "proto", ".ci", ".cargo"];
/// The crates for which the `dev` profile turns on debug assertions.
const DEBUG_ASSERTIONS: &[&str] = &["crates/stack/", "crates/store/"];

pub(crate) fn command(is_step: fn(&str) -> bool) -> Result<(), String> {
    let files = check(is_step)?;
    println!("tidy: {files} files");
    Ok(())
}

/// Returns the number of checked files, or an error with one line for each violation.
pub(crate) fn check(is_step: fn(&str) -> bool) -> Result<usize, String> {
    let root = run::root();
    let top_level = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "Cargo.toml", "clippy.toml"];
    let mut files: Vec<PathBuf> =
        CHECKED_DIRECTORIES.iter().chain(&top_level).flat_map(|name| run::files(&root.join(name))).collect();
    files.sort();
    let mut violations = layers::violations();
    violations.extend(cycles::violations());
    violations.extend(specification::violations(is_step));
    violations.extend(cited_tests::violations());
    violations.extend(security_table::violations());
    violations.extend(compatibility_table::violations());
    violations.extend(mount_rules::violations());
    violations.extend(features::violations());
    violations.extend(unreferenced_test_files(&root, &files));
    for path in &files {
        let Ok(bytes) = fs::read(path) else { continue };
        let Ok(text) = String::from_utf8(bytes) else { continue };
        let name = path.strip_prefix(&root).unwrap_or(path).to_string_lossy().into_owned();
        let file = SourceFile { name: &name, text: &text, checkout: &root.to_string_lossy() };
        violations.extend(file.violations());
        if name.ends_with(".md") {
            violations.extend(broken_links(path, &name, &text));
        }
    }
    if violations.is_empty() { Ok(files.len()) } else { Err(violations.join("\n")) }
}

struct SourceFile<'a> {
    name: &'a str,
    text: &'a str,
    /// The absolute path of the checkout, which must not appear in any file.
    checkout: &'a str,
}

// === impl SourceFile ===

impl SourceFile<'_> {
    fn violations(&self) -> Vec<String> {
        let mut found = self.check_text();
        if self.name.ends_with(".rs") {
            found.extend(self.check_rust());
            found.extend(self.doctests());
        }
        if self.name.ends_with("Cargo.toml") && self.text.lines().any(|line| line.starts_with("required-features")) {
            found.push(format!(
                "{}: `cargo xtask test` cannot run a target that is not built with the tests",
                self.name
            ));
        }
        found
    }

    fn check_text(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (index, line) in self.text.lines().enumerate() {
            let mut report = |message: &str| found.push(format!("{}:{}: {message}", self.name, index + 1));
            if line.ends_with([' ', '\t']) {
                report("trailing space");
            }
            if line.contains(self.checkout) {
                report("contains the path of this checkout");
            }
            if ["/home/", "/Users/"].iter().any(|home| line.contains(home)) && !self.is_tidy_source() {
                report("contains a path in a home directory");
            }
        }
        if !self.text.is_empty() && !self.text.ends_with('\n') {
            found.push(format!("{}: missing final newline", self.name));
        }
        found
    }

    fn check_rust(&self) -> Vec<String> {
        let mut found = Vec::new();
        if !self.is_documented() {
            found.push(format!("{}:1: missing `//!` comment that describes the file", self.name));
        }
        let lines = self.text.lines().count();
        if lines > MAX_FILE_LINES {
            found.push(format!("{}: {lines} lines exceed the limit of {MAX_FILE_LINES}; split the file", self.name));
        }
        let mut rest = self.text.lines().enumerate().peekable();
        while let Some((index, line)) = rest.next() {
            let mut report = |message: String| found.push(format!("{}:{}: {message}", self.name, index + 1));
            if line.contains(DELETES_VOLUME) && !self.may_delete_volumes() {
                report("only the collector and staging may delete a volume; call `collector::delete`".to_owned());
            }
            if !self.is_tidy_source() {
                for pattern in ["todo!(", "unimplemented!(", "dbg!(", "FIXME", "XXX"] {
                    if line.contains(pattern) {
                        report(format!("`{pattern}` is not allowed"));
                    }
                }
                if line.trim_start().starts_with("debug_assert")
                    && !DEBUG_ASSERTIONS.iter().any(|directory| self.name.starts_with(directory))
                {
                    report("debug assertions are off in this crate; use `assert!`".into());
                }
                if line.contains("#[ignore") && !line.contains("#[ignore = \"requires ") {
                    report("an ignored test must name its prerequisite: `#[ignore = \"requires …\"]`".into());
                }
            }
            let selects = !line.trim_start().starts_with("//") && line.trim_end().ends_with("select! {");
            if selects && rest.peek().is_none_or(|(_, next)| next.trim() != "biased;") {
                report("`select!` without `biased;` polls its branches in random order".into());
            }
        }
        found
    }

    /// Reports Rust examples in doc comments. Doctests are disabled, so these would never be compiled or run.
    fn doctests(&self) -> Vec<String> {
        let fences = self.text.lines().zip(1..).filter_map(|(line, number)| {
            let line = line.trim_start();
            let comment = line.strip_prefix("///").or_else(|| line.strip_prefix("//!"))?;
            Some((comment.trim().strip_prefix("```")?, number))
        });
        let examples = fences.step_by(2).filter(|(language, _)| matches!(*language, "" | "rust"));
        examples
            .map(|(_, number)| {
                format!("{}:{number}: doctests do not run; write a unit test, or use ```text", self.name)
            })
            .collect()
    }

    fn is_documented(&self) -> bool {
        if self.name.ends_with("/tests.rs") {
            return true;
        }
        let code = |line: &&str| !line.trim().is_empty() && !line.starts_with("#!");
        match self.text.lines().find(code) {
            None => true,
            Some(first) => {
                first.starts_with("//!")
                    || self.text.lines().filter(code).all(|line| {
                        line.starts_with("mod ") || line.starts_with("pub mod ") || line.starts_with("pub use ")
                    })
            }
        }
    }

    /// Returns whether the file may delete a volume with its data. Tests may.
    fn may_delete_volumes(&self) -> bool {
        let is_product = self.name.starts_with("crates/") && self.name.contains("/src/");
        !is_product || self.is_tidy_source() || VOLUME_DELETERS.contains(&self.name)
    }

    /// Returns whether this is the source of `tidy`, which has to contain the patterns that it forbids.
    fn is_tidy_source(&self) -> bool {
        self.name == "crates/xtask/src/tidy.rs"
    }
}

/// Reports test files that Cargo silently ignores. Each file next to a `tests/main.rs` must be declared, either as a
/// module in `main.rs` or as a test target in `Cargo.toml`.
fn unreferenced_test_files(root: &Path, files: &[PathBuf]) -> Vec<String> {
    let mut found = Vec::new();
    for main in files.iter().filter(|path| path.ends_with("tests/main.rs")) {
        let Some(tests) = main.parent() else { continue };
        let [modules, manifest] =
            [main, &tests.with_file_name("Cargo.toml")].map(|path| fs::read_to_string(path).unwrap_or_default());
        for path in files.iter().filter(|path| path.parent() == Some(tests) && *path != main) {
            let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".rs")) else { continue };
            if !modules.contains(&format!("mod {name};")) && !manifest.contains(&format!("name = \"{name}\"")) {
                let path = path.strip_prefix(root).unwrap_or(path).display();
                found.push(format!("{path}: these tests never run; add `mod {name};` to tests/main.rs"));
            }
        }
    }
    found
}

/// Reports links in a Markdown file whose target file does not exist.
fn broken_links(path: &Path, name: &str, text: &str) -> Vec<String> {
    let directory = path.parent().unwrap_or(Path::new("."));
    let mut found = Vec::new();
    for (index, line) in text.lines().enumerate() {
        for piece in line.split("](").skip(1) {
            let Some((link, _)) = piece.split_once(')') else { continue };
            let file = link.split('#').next().unwrap_or_default();
            if !file.is_empty() && !file.contains("://") && !directory.join(file).exists() {
                found.push(format!("{name}:{}: broken link to `{link}`", index + 1));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(name: &str, text: &str) -> Vec<String> {
        SourceFile { name, text, checkout: "/a/checkout" }.violations()
    }

    #[test]
    fn valid_files_have_no_violations() {
        assert_eq!(violations("crates/a/src/b.rs", "//! Docs.\n\nfn f() {}\n"), Vec::<String>::new());
        assert_eq!(violations("crates/a/src/b/tests.rs", "use super::*;\n"), Vec::<String>::new());
        assert_eq!(violations("tests/tests/all.rs", "mod one;\nmod two;\n"), Vec::<String>::new());
    }

    #[test]
    fn each_rule_reports_its_violation() {
        for (text, expected) in [
            ("fn f() {}\n", "b.rs:1: missing `//!` comment that describes the file"),
            ("//! D\nfn f() { todo!() }\n", "b.rs:2: `todo!(` is not allowed"),
            ("//! D\n//! ```\n//! f();\n//! ```\n", "b.rs:2: doctests do not run; write a unit test, or use ```text"),
            ("//! D\n#[ignore]\n", "b.rs:2: an ignored test must name its prerequisite: `#[ignore = \"requires …\"]`"),
            ("//! D\ndebug_assert!(a);\n", "b.rs:2: debug assertions are off in this crate; use `assert!`"),
            ("//! D\nfn f() {} \n", "b.rs:2: trailing space"),
            ("//! D\nfn f() {}", "b.rs: missing final newline"),
            ("//! D\n// see /a/checkout/x\n", "b.rs:2: contains the path of this checkout"),
            (
                "//! D\n    tokio::select! {\n        a = b => {}\n",
                "b.rs:2: `select!` without `biased;` polls its branches in random order",
            ),
        ] {
            assert_eq!(violations("b.rs", text), [expected], "{text}");
        }
        let long = format!("//! D\n{}", "// x\n".repeat(MAX_FILE_LINES));
        assert_eq!(violations("b.rs", &long), ["b.rs: 701 lines exceed the limit of 700; split the file"]);
    }

    #[test]
    fn only_the_collector_and_staging_may_delete_a_volume() {
        let count = |name| violations(name, "//! D\nfn f() { engine.volume_remove(name) }\n").len();
        assert_eq!(["crates/agent/src/volumes.rs", "crates/agent/tests/volumes.rs"].map(count), [1, 0]);
        assert_eq!(VOLUME_DELETERS.map(count), [0, 0]);
    }

    #[test]
    fn unreferenced_test_file_is_reported() {
        let root = std::env::temp_dir().join(format!("swarmlite-tidy-{}", std::process::id()));
        fs::create_dir_all(root.join("tests")).expect("created");
        fs::write(root.join("Cargo.toml"), "[[test]]\nname = \"apart\"\n").expect("written");
        fs::write(root.join("tests/main.rs"), "mod known;\n").expect("written");
        let files = ["main", "known", "apart", "forgotten"].map(|name| root.join(format!("tests/{name}.rs")));
        let found = unreferenced_test_files(&root, &files);
        fs::remove_dir_all(&root).expect("removed");
        assert_eq!(found, ["tests/forgotten.rs: these tests never run; add `mod forgotten;` to tests/main.rs"]);
    }

    #[test]
    fn broken_link_is_reported() {
        let readme = run::root().join("README.md");
        let text = "[a](Cargo.toml) [b](https://example.org/x) [c](#top)\n[d](no/such/file.md#x)\n";
        assert_eq!(broken_links(&readme, "README.md", text), ["README.md:2: broken link to `no/such/file.md#x`"]);
    }
}
