//! Checks that every test cited in the security and compatibility pages exists, so that renaming or deleting a test
//! cannot leave a claim unverified.

use crate::run;
use std::fs;
use std::path::{Path, PathBuf};

const DOCUMENTS: [&str; 2] = ["docs/internals/security.md", "docs/reference/compatibility.md"];
/// The directory of the scenario files. A scenario is a test of the control loops, written as plain text.
const SCENARIOS: &str = "crates/control/tests/scenarios";
/// Packages outside `crates/` whose tests can be cited.
const TOP_LEVEL_PACKAGES: [&str; 2] = ["fuzz", "simulation"];

/// Returns one line for each cited test that does not exist.
pub(crate) fn violations() -> Vec<String> {
    DOCUMENTS.into_iter().flat_map(check_document).collect()
}

fn check_document(document: &str) -> Vec<String> {
    let Ok(text) = fs::read_to_string(run::root().join(document)) else { return Vec::new() };
    let mut found = Vec::new();
    for (index, line) in text.lines().enumerate() {
        for cited in code_spans(line).filter_map(CitedTest::parse) {
            if !cited.exists() {
                let (test, location) = (&cited.test, cited.location.display());
                found.push(format!("{document}:{}: no test `{test}` in {location}", index + 1));
            }
        }
    }
    found
}

/// Returns the parts of a line that are enclosed in backticks.
pub(crate) fn code_spans(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// A document's reference to a test.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CitedTest {
    /// A file or directory, relative to the repository root.
    location: PathBuf,
    /// The name of the test function, or the title line of the scenario.
    test: String,
}

/// The text that precedes a scenario's title in its file.
const TITLE_PREFIX: &str = "== ";

// === impl CitedTest ===

impl CitedTest {
    /// Parses a citation of the form `crate/file::test`, `crate:module::test`, `chaos::test`,
    /// `conformance::module::test` or `scenario file: title`. Returns `None` for any other text.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Some((file, title)) = text.strip_prefix("scenario ").and_then(|rest| rest.split_once(": ")) {
            return Some(Self { location: Path::new(SCENARIOS).join(file), test: format!("{TITLE_PREFIX}{title}") });
        }
        let (path, test) = text.rsplit_once("::")?;
        let is_test_path = |text: &str| {
            !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-/:".contains(&byte))
        };
        if !is_test_path(text) {
            return None;
        }
        let is_crate = |name: &str| run::root().join("crates").join(name).is_dir();
        let first = path.split("::").next().unwrap_or(path);
        let location = match (first.split_once('/'), first.split_once(':')) {
            _ if matches!(first, "chaos" | "conformance") => Path::new("tests/tests").join(first),
            (Some((name, file)), _) if is_crate(name) => Path::new("crates").join(name).join("tests").join(file),
            (None, Some((name, _))) if is_crate(name) => Path::new("crates").join(name).join("src"),
            (Some((name, file)), _) if TOP_LEVEL_PACKAGES.contains(&name) => Path::new(name).join("tests").join(file),
            (None, Some((name, _))) if TOP_LEVEL_PACKAGES.contains(&name) => Path::new(name).join("src"),
            _ => return None,
        };
        Some(Self { location, test: test.to_string() })
    }

    fn exists(&self) -> bool {
        let location = run::root().join(&self.location);
        if self.test.starts_with(TITLE_PREFIX) {
            let scenarios = fs::read_to_string(location.with_extension("txt")).unwrap_or_default();
            return scenarios.lines().any(|line| line == self.test);
        }
        let definition = format!("fn {}(", self.test);
        let mut files = [location.with_extension("rs"), location].into_iter().flat_map(|path| run::files(&path));
        files.any(|file| fs::read_to_string(file).is_ok_and(|text| text.contains(&definition)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn citations_are_parsed() {
        for (text, expected) in [
            ("raft/power_cut::nothing_is_lost", Some(("crates/raft/tests/power_cut", "nothing_is_lost"))),
            ("cli:opts::mount::a_test", Some(("crates/cli/src", "a_test"))),
            ("conformance::membership::by_docker", Some(("tests/tests/conformance", "by_docker"))),
            ("fuzz:targets::a_test", Some(("fuzz/src", "a_test"))),
            ("simulation/runs::a_test", Some(("simulation/tests/runs", "a_test"))),
            ("chaos::a_test", Some(("tests/tests/chaos", "a_test"))),
            ("scenario jobs: Two at a time", Some(("crates/control/tests/scenarios/jobs", "== Two at a time"))),
            ("checks::all_is_well", None),
            ("std::process::Command", None),
            ("swarm init, join", None),
        ] {
            let expected = expected.map(|(location, test)| CitedTest { location: location.into(), test: test.into() });
            assert_eq!(CitedTest::parse(text), expected, "{text}");
        }
    }

    #[test]
    fn only_defined_tests_exist() {
        let cited = |test: &str| CitedTest { location: "crates/xtask/src".into(), test: test.into() };
        assert!(cited("only_defined_tests_exist").exists());
        assert!(!cited(&["no", "such", "test"].join("_")).exists());
        let scenario = |title: &str| CitedTest::parse(&format!("scenario replicated: {title}")).expect("a scenario");
        assert!(scenario("Three replicas go to three nodes").exists());
        assert!(!scenario("Three replicas").exists());
    }
}
