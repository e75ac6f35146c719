//! Checks that a release build enables no cargo feature that is meant for tests.

use crate::run;

/// Features that must never reach the `swarmlite` binary.
const TEST_ONLY: [&str; 3] = ["injected-bugs", "testing", "unsealed"];

/// Returns one line for each test-only feature that `cargo build --package swarmlite` would enable.
pub(crate) fn offences() -> Vec<String> {
    let mut tree = run::cargo(&["tree", "--package", "swarmlite", "--edges", "normal"]);
    match run::output(tree.args(["--prefix", "none", "--format", "{p}\t{f}"])) {
        Ok(listing) => test_only_features(&listing),
        Err(error) => vec![error],
    }
}

fn test_only_features(listing: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (package, features) in listing.lines().filter_map(|line| line.split_once('\t')) {
        let name = package.split(' ').next().unwrap_or(package);
        let enabled = features.split([',', ' ']).filter(|feature| TEST_ONLY.contains(feature));
        found.extend(enabled.map(|feature| {
            format!("{name}: release builds enable the feature `{feature}`; enable it only in dev-dependencies")
        }));
    }
    found.sort();
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_only_feature_is_reported_once() {
        let listing = "swarmlite v0.1.0\t\ntokio v1.54.0\tfull,net\nswarmlite-model v0.1.0 (/a)\tinjected-bugs\n\
                       swarmlite-model v0.1.0 (/a)\tinjected-bugs (*)\n";
        let expected =
            "swarmlite-model: release builds enable the feature `injected-bugs`; enable it only in dev-dependencies";
        assert_eq!(test_only_features(listing), [expected]);
    }
}
