//! Checks the cargo features that release builds and test builds enable.

use crate::run;
use std::collections::BTreeSet;

/// Features that must never reach the `swarmlite` binary.
const TEST_ONLY: [&str; 3] = ["injected-bugs", "testing", "unsealed"];
/// The sample of packages to check. For each, `cargo test -p` must reuse the dependencies of a workspace build instead
/// of recompiling them with other features.
const SAMPLED_PACKAGES: [&str; 4] = ["swarmlite-control", "swarmlite-api", "swarmlite-proxy", "swarmlite"];
/// Packages that the client, which is `swarmlite` without its default features, must not depend on.
const DAEMON_ONLY: [&str; 14] = [
    "swarmlite-acme",
    "swarmlite-agent",
    "swarmlite-api",
    "swarmlite-engine",
    "swarmlite-network",
    "swarmlite-node",
    "swarmlite-proxy",
    "swarmlite-raft",
    "swarmlite-rpc",
    "bollard",
    "openraft",
    "rtnetlink",
    "sled",
    "tonic",
];

/// Returns one line for each test-only feature in a release build, for each package of the daemon in the client, and
/// for each dependency that is compiled twice.
pub(crate) fn violations() -> Vec<String> {
    let check = || -> Result<Vec<String>, String> {
        let mut found = test_only_features(&tree(&["--package", "swarmlite", "--edges", "normal"])?);
        found.extend(daemon_packages(&tree(&[
            "--package",
            "swarmlite",
            "--edges",
            "normal",
            "--no-default-features",
        ])?));
        let workspace = tree(&["--workspace"])?;
        for package in SAMPLED_PACKAGES {
            found.extend(rebuilt_dependencies(package, &tree(&["--package", package])?, &workspace));
        }
        Ok(found)
    };
    check().unwrap_or_else(|error| vec![error])
}

/// Runs `cargo tree` and returns one line per package: its name and version, a tab, and its enabled features.
fn tree(selection: &[&str]) -> Result<String, String> {
    run::output(run::cargo(&["tree", "--prefix", "none", "--format", "{p}\t{f}"]).args(selection))
}

fn rebuilt_dependencies(package: &str, listing: &str, workspace: &str) -> Vec<String> {
    let builds = |listing: &str| -> BTreeSet<String> {
        listing.lines().map(|line| line.trim_end_matches(" (*)").replace('\t', " with features ")).collect()
    };
    let describe = |build: &String| {
        format!(
            "`cargo test -p {package}` compiles {build}, unlike the workspace; enable the features that \
             `cargo tree --workspace --format '{{p}} {{f}}'` shows in crates/workspace-hack/Cargo.toml"
        )
    };
    builds(listing).difference(&builds(workspace)).map(describe).collect()
}

fn daemon_packages(listing: &str) -> Vec<String> {
    let is_listed = |package: &&str| listing.lines().any(|line| line.split(' ').next() == Some(*package));
    let describe = |package: &str| {
        format!(
            "the client depends on {package}, which only the feature `daemon` may enable; see \
             `cargo tree -p swarmlite --no-default-features --edges normal --invert {package}`"
        )
    };
    DAEMON_ONLY.into_iter().filter(is_listed).map(describe).collect()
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

    #[test]
    fn daemon_package_in_the_client_is_reported_once() {
        let found = daemon_packages("swarmlite-docker-api v0.1.0 (/a)\t\nsled v0.34.7\t\nsled v0.34.7\t (*)\n");
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("the client depends on sled,"), "{found:?}");
    }

    #[test]
    fn dependency_with_other_features_is_reported() {
        let workspace = "tokio v1.54.0\tnet,test-util\nbytes v1.0.0\tstd (*)\n";
        let found = rebuilt_dependencies("a", "tokio v1.54.0\tnet\nbytes v1.0.0\tstd\n", workspace);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("`cargo test -p a` compiles tokio v1.54.0 with features net,"), "{found:?}");
    }
}
