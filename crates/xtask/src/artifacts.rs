//! Builds the workspace and locates the resulting executables.
//!
//! Every build selects the whole workspace and names the targets that it needs. Cargo then resolves the same features
//! each time and compiles each dependency once. As a result, the binaries under test include test-only features, such
//! as tokio's `test-util`.
//!
//! The steps of `cargo xtask test` run the test executables directly, because a second `cargo` command would wait for
//! the build directory's lock.

use crate::{run, tools};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The targets that the end-to-end steps need. They are built first, so that these steps can run while the remaining
/// targets compile.
pub(crate) const END_TO_END: &[&str] = &["--bin=swarmlite", "--test=conformance", "--test=browser", "--test=chaos"];
/// The binaries and tests that the default tier runs.
pub(crate) const DEFAULT: &[&str] = &["--bin=swarmlite", "--bin=swarmlite-sim", "--bin=swarmlite-fuzz", "--tests"];
/// The test targets that only the extended tier runs. They have `test = false`, so `--tests` omits them.
pub(crate) const EXTENDED_TESTS: [&str; 3] = ["internet", "operations", "package"];
/// The settings with which one build takes the least CPU time. Incremental compilation and several codegen units only
/// shorten a rebuild. They apply to the workspace's crates.
const SINGLE_BUILD: [(&str, &str); 2] = [("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1")];
/// Makes rustc's allocator, jemalloc, ask for huge pages. Compiling then takes less CPU time, and more memory.
const HUGE_PAGES: (&str, &str) = ("MALLOC_CONF", "thp:always,metadata_thp:always");
/// The compiler wrapper that lints the workspace's crates while it compiles them.
pub(crate) const LINT_WRAPPER: &str = "crates/xtask/compile-and-lint";
/// The variable that makes [`LINT_WRAPPER`] check executables without generating them.
pub(crate) const ENV_LINT_ONLY: &str = "SWARMLITE_LINT_ONLY";
const ENV_WRAPPER: &str = "RUSTC_WORKSPACE_WRAPPER";

/// Whether there is an incremental build to reuse. Decided once, so that all steps of a run share their builds.
static IS_INCREMENTAL: LazyLock<bool> = LazyLock::new(|| has_incremental_build(&run::target()));
/// Whether [`test_cargo`] uses [`LINT_WRAPPER`]. An incremental build does not, because cargo would then share no crate
/// of the workspace with a plain `cargo test`.
pub(crate) static BUILD_LINTS: LazyLock<bool> = LazyLock::new(|| {
    !*IS_INCREMENTAL
        && std::env::var_os(ENV_WRAPPER).is_none()
        && tools::ensure_component("clippy", "clippy").is_ok()
        && is_clippy_of_same_compiler()
});

/// An executable that contains tests.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TestExecutable {
    path: PathBuf,
    /// The directory of the package that the tests belong to.
    pub(crate) package_dir: PathBuf,
}

// === impl TestExecutable ===

impl TestExecutable {
    /// Returns the executable's file name. File names are unique, whereas a package's library and binary can have the
    /// same target name.
    pub(crate) fn file_name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The name of the cargo target, such as `integration` or `chaos`.
    pub(crate) fn target(&self) -> String {
        let file = self.file_name();
        file.rsplit_once('-').map_or(&*file, |(target, _hash)| target).to_owned()
    }

    /// Returns a command that runs the tests as `cargo test` would, including those that require root or Docker.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.current_dir(&self.package_dir).env("CARGO_MANIFEST_DIR", &self.package_dir).arg("--include-ignored");
        command.env("PATH", tools::path());
        command
    }
}

/// Returns the targets that only the extended tier runs.
pub(crate) fn extended_targets() -> Vec<&'static str> {
    EXTENDED_TESTS.into_iter().flat_map(|name| ["--test", name]).chain(["--bin=swarmlite-compare"]).collect()
}

/// Returns a command that builds `targets` and prints a JSON message for each artifact. See [`test_executables`].
pub(crate) fn build_command(targets: &[&str]) -> Command {
    test_cargo(&[&["build", "--workspace", "--message-format=json-render-diagnostics"], targets].concat())
}

/// Returns a `cargo` command for a debug build of the workspace. If there is no incremental build to reuse, as in a
/// fresh clone, the command uses [`SINGLE_BUILD`], except for the variables that the user has set.
pub(crate) fn test_cargo(args: &[&str]) -> Command {
    let mut command = run::cargo(args);
    if !*IS_INCREMENTAL {
        command.envs(SINGLE_BUILD.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()));
    }
    // On other systems, jemalloc warns about the setting.
    if cfg!(target_os = "linux") && std::env::var_os(HUGE_PAGES.0).is_none() {
        command.envs([HUGE_PAGES]);
    }
    if *BUILD_LINTS {
        command.env(ENV_WRAPPER, run::root().join(LINT_WRAPPER));
    }
    command
}

/// Returns whether `clippy-driver` can use the dependencies that rustc compiles.
fn is_clippy_of_same_compiler() -> bool {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let clippy = run::output(run::in_checkout("clippy-driver").args(["--rustc", "-vV"]));
    clippy.is_ok() && clippy == run::output(run::in_checkout(rustc).arg("-vV"))
}

/// Returns whether cargo has compiled a crate of the product incrementally. xtask itself does not count.
fn has_incremental_build(target: &Path) -> bool {
    let mut caches = std::fs::read_dir(target.join("debug/incremental")).into_iter().flatten().flatten();
    caches.any(|cache| cache.file_name().to_string_lossy().starts_with("swarmlite"))
}

/// Builds the named binaries and shows cargo's progress.
pub(crate) fn build_binaries(names: &[&str]) -> Result<(), String> {
    let mut command = test_cargo(&["build", "--workspace"]);
    run::show(command.args(names.iter().flat_map(|name| ["--bin", name])))
}

/// The path of a binary after it is built.
pub(crate) fn binary(name: &str) -> PathBuf {
    run::target().join("debug").join(name)
}

/// Extracts the test executables from the output of [`build_command`].
pub(crate) fn test_executables(messages: &str) -> Vec<TestExecutable> {
    let tests = messages.lines().filter(|line| {
        let profile = line.split_once("\"profile\":").map_or("", |(_, rest)| rest);
        profile.split('}').next().is_some_and(|profile| profile.contains("\"test\":true"))
    });
    let parse = |line: &str| {
        let package_dir = Path::new(json_string(line, "manifest_path")?).parent()?.to_path_buf();
        Some(TestExecutable { path: json_string(line, "executable")?.into(), package_dir })
    };
    tests.filter_map(parse).collect()
}

/// Returns the string value of `key`. Escape sequences are not supported.
fn json_string<'a>(object: &'a str, key: &str) -> Option<&'a str> {
    let (_, value) = object.split_once(&format!("\"{key}\":\""))?;
    value.split('"').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_of_xtask_alone_is_not_reused() {
        let target = run::target().join("xtask/test-incremental");
        run::empty_directory(&target).unwrap();
        assert!(!has_incremental_build(&target));
        for (cache, expected) in [("xtask-1a", false), ("swarmlite_model-2b", true)] {
            run::empty_directory(&target.join("debug/incremental").join(cache)).unwrap();
            assert_eq!(has_incremental_build(&target), expected, "{cache}");
        }
    }

    #[test]
    fn only_test_executables_are_extracted() {
        let message = |is_test: bool, executable: &str| {
            format!(
                r#"{{"reason":"compiler-artifact","manifest_path":"/p/crates/agent/Cargo.toml","target":{{"test":true}},"profile":{{"opt_level":"0","test":{is_test}}},"features":[],"executable":{executable},"fresh":true}}"#
            )
        };
        let messages = [
            "   Compiling swarmlite-agent v0.1.0".into(),
            message(true, r#""/p/target/debug/deps/integration-07ab""#),
            message(false, r#""/p/target/debug/swarmlite""#),
            message(true, "null"),
            r#"{"reason":"build-finished","success":true}"#.into(),
        ];
        let found = test_executables(&messages.join("\n"));
        let path = "/p/target/debug/deps/integration-07ab".into();
        assert_eq!(found, [TestExecutable { path, package_dir: "/p/crates/agent".into() }]);
        assert_eq!(found[0].target(), "integration");
    }
}
