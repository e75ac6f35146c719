//! `cargo xtask upgrade`: builds an earlier release from the Git history, starts a swarm on that release, and upgrades
//! the swarm to the current code.

use crate::{artifacts, docker, end_to_end, run};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The commit of release 0.5.0, the last one that cannot run beside the current code.
pub(crate) const REFUSED_RELEASE: &str = "1ed5b488";
/// The commit of release 0.6.0, from which an upgrade is a rolling one.
const PREVIOUS_RELEASE: &str = "7def90bf";

pub(crate) fn command(args: &[String]) -> Result<(), String> {
    match args {
        [] => [PREVIOUS_RELEASE, REFUSED_RELEASE].into_iter().try_for_each(upgrade_from),
        [revision] if !revision.starts_with('-') => upgrade_from(revision),
        _ => Err("usage: cargo xtask upgrade [REVISION]".into()),
    }
}

fn upgrade_from(revision: &str) -> Result<(), String> {
    let old_binary = build(revision)?;
    artifacts::build_binaries(&["swarmlite", "swarmlite-upgrade"])?;
    docker::ensure_installed()?;
    let mut upgrade = Command::new(artifacts::binary("swarmlite-upgrade"));
    let is_rolling = run::output(git().args(["merge-base", "--is-ancestor", PREVIOUS_RELEASE, revision])).is_ok();
    upgrade.arg(old_binary).args((!is_rolling).then_some("--switch"));
    run::show(end_to_end::set_test_env(&mut upgrade, None))
}

/// Builds `swarmlite` at a revision and returns the binary's path. The sources and the build are cached.
fn build(revision: &str) -> Result<PathBuf, String> {
    let binary = directory_of(revision)?.join("target/debug/swarmlite");
    if !binary.exists() {
        let directory = sources(revision)?;
        println!("building {revision} (this takes minutes) …");
        let mut cargo = run::cargo(&["build", "--locked", "--package", "swarmlite", "--bins"]);
        // With debug info and incremental state, the builds can exceed the disk of a CI runner.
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
