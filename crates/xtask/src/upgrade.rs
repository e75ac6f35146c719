//! `cargo xtask upgrade`: builds an earlier release from the Git history, starts a swarm on that release, and upgrades
//! the swarm to the current code.

use crate::{artifacts, docker, end_to_end, run};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The commit of the first release, which has no swarm networks, routing mesh or HTTP routes.
const FIRST_RELEASE: &str = "a7a6904";
/// The commit of release 0.2.0.
pub(crate) const RELEASE_0_2: &str = "2686d0be";
/// The commits of the releases that have no tag. Every later commit must stay compatible with the data of all releases
/// and with users' scripts for them.
const RELEASES: [&str; 6] = [FIRST_RELEASE, "377fb0c", RELEASE_0_2, "4920bd8e", "542cc370", "1ed5b488"];

pub(crate) fn command(args: &[String]) -> Result<(), String> {
    match args {
        [] => {
            let [.., last] = RELEASES;
            let earlier = ["--contains", last, "--merged", "HEAD", "--no-contains", "HEAD"];
            let tags = run::output(git().args(["tag", "--list", "v*"]).args(earlier))?;
            RELEASES.into_iter().chain(tags.lines()).try_for_each(upgrade_from)
        }
        [revision] if !revision.starts_with('-') => upgrade_from(revision),
        _ => Err("usage: cargo xtask upgrade [REVISION]".into()),
    }
}

fn upgrade_from(revision: &str) -> Result<(), String> {
    let old_binary = build(revision)?;
    artifacts::build_binaries(&["swarmlite", "swarmlite-upgrade"])?;
    docker::ensure_installed()?;
    let mut upgrade = Command::new(artifacts::binary("swarmlite-upgrade"));
    upgrade.arg(old_binary).args((!revision.starts_with(FIRST_RELEASE)).then_some("--networks"));
    // Volume records came with the third release.
    upgrade.args((!RELEASES[..2].iter().any(|release| revision.starts_with(release))).then_some("--volumes"));
    run::show(end_to_end::set_test_env(&mut upgrade, None))
}

/// Builds `swarmlite` at a revision and returns the binary's path. The sources and the build are cached.
fn build(revision: &str) -> Result<PathBuf, String> {
    let binary = directory_of(revision)?.join("target/debug/swarmlite");
    if !binary.exists() {
        let directory = sources(revision)?;
        println!("building {revision} (this takes minutes) …");
        let mut cargo = run::cargo(&["build", "--locked", "--package", "swarmlite", "--bins"]);
        // With debug info and incremental state, six builds exceed the disk of a CI runner.
        cargo.env("CARGO_PROFILE_DEV_DEBUG", "0").env("CARGO_INCREMENTAL", "0");
        run::show(cargo.current_dir(&directory).env("CARGO_TARGET_DIR", directory.join("target")))?;
    }
    Ok(binary)
}

/// Returns the directory for the sources and the build of a revision.
fn directory_of(revision: &str) -> Result<PathBuf, String> {
    let commit = run::output(git().args(["rev-parse", "--verify", "--short=12", &format!("{revision}^{{commit}}")]))?;
    Ok(run::target().join("earlier").join(commit.trim()))
}

/// Extracts the sources of a revision into the target directory, and returns their path.
pub(crate) fn sources(revision: &str) -> Result<PathBuf, String> {
    let directory = directory_of(revision)?;
    std::fs::create_dir_all(&directory)
        .map_err(|error| format!("failed to create {}: {error}", directory.display()))?;
    let mut archive = git().args(["archive", revision]).stdout(Stdio::piped()).spawn();
    let sources = archive.as_mut().ok().and_then(|archive| archive.stdout.take()).ok_or("failed to start git")?;
    run::show(Command::new("tar").arg("-x").arg("-C").arg(&directory).stdin(sources))?;
    let archived = archive.and_then(|mut archive| archive.wait()).map_err(|error| error.to_string())?;
    if !archived.success() {
        return Err(format!("`git archive {revision}` failed: {archived}"));
    }
    Ok(directory)
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(run::root());
    git
}
