//! Runs cargo-deny to check the dependencies for disallowed sources and licenses, banned crates and security
//! advisories. `deny.toml` holds the policy, and architecture decision record 5 explains the approach.

use crate::{run, tools};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The conda-forge package of cargo-deny. It is pinned so that a new release cannot break an old commit.
const PACKAGE: &str = "cargo-deny ==0.19.0";
/// The time limit for downloading the crates in `Cargo.lock`.
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);
/// The time limit for a check, and for the download of the advisory database.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// The URL of the RustSec advisory database.
const DATABASE: &str = "https://github.com/rustsec/advisory-db";
/// The name under which cargo-deny looks for [`DATABASE`] in its `db-path`.
const DATABASE_DIRECTORY: &str = "advisory-db-3157b0e258782691";
/// The variable that names a local clone of [`DATABASE`].
const ENV_DATABASE: &str = "SWARMLITE_ADVISORY_DB";

/// Why the advisory check did not pass.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The database could not be downloaded, so nothing was checked.
    Unreachable(String),
    /// An advisory affects a dependency, or the check itself failed.
    Other(String),
}

impl From<String> for Failure {
    fn from(report: String) -> Self {
        Failure::Other(report)
    }
}

/// Runs `cargo xtask deny`: all checks, including advisories.
pub(crate) fn command() -> Result<(), String> {
    check()?;
    println!("deny: sources, bans and licenses are ok");
    advisories_command()
}

/// Runs `cargo xtask advisories`. Fails if an advisory applies or the database is unreachable.
pub(crate) fn advisories_command() -> Result<(), String> {
    advisories().map_err(|(Failure::Unreachable(report) | Failure::Other(report))| report)
}

/// Checks sources, bans and licenses.
pub(crate) fn check() -> Result<(), String> {
    cargo_deny(&run::root().join("deny.toml"), &["bans", "licenses", "sources"], "deny-check")
}

/// Checks, without cargo-deny, that all crates come from one registry and that none is banned.
pub(crate) fn check_lock() -> Result<(), String> {
    let read = |name: &str| run::read(&run::root().join(name));
    let violations = lock_violations(&read("Cargo.lock")?, &read("deny.toml")?);
    if violations.is_empty() { Ok(()) } else { Err(violations.join("\n")) }
}

fn lock_violations(lock: &str, rules: &str) -> Vec<String> {
    let quoted_value = |line: &str| line.split('"').nth(1).unwrap_or_default().to_owned();
    let banned: Vec<String> =
        rules.lines().filter(|line| line.trim().starts_with("{ crate = ")).map(quoted_value).collect();
    let mut found = Vec::new();
    let (mut name, mut registry) = (String::new(), None);
    for line in lock.lines() {
        if line.starts_with("name = ") {
            name = quoted_value(line);
            if banned.contains(&name) {
                found.push(format!("Cargo.lock: `{name}` is banned; see deny.toml for the reason"));
            }
        } else if line.starts_with("source = ") {
            let source = quoted_value(line);
            let first = registry.get_or_insert_with(|| source.clone());
            if !source.starts_with("registry+") || source != *first {
                found.push(format!(
                    "Cargo.lock: `{name}` comes from {source}; all crates must come from the same registry"
                ));
            }
        }
    }
    found
}

/// Checks the dependencies against the advisory database, and prints its date.
pub(crate) fn advisories() -> Result<(), Failure> {
    tools::ensure(&[("git", "git")])?;
    let directory = run::target().join("xtask/advisories");
    let database = provide_database(&directory, run::setting(ENV_DATABASE).as_deref(), DATABASE)?;
    let date = run::output(Command::new("git").args(["log", "-1", "--format=%cs"]).current_dir(database))?;
    // cargo-deny has no flag for the place of the database.
    let (config, section) = (directory.join("deny.toml"), "\n[advisories]\n");
    let policy = run::read(&run::root().join("deny.toml"))?;
    run::write(&config, &policy.replace(section, &format!("{section}db-path = {:?}\n", directory.to_string_lossy())))?;
    cargo_deny(&config, &["advisories"], "deny-advisories")?;
    println!("deny: no advisory up to {} applies, except those that deny.toml explains", date.trim());
    Ok(())
}

/// Links the `local` clone into `directory`, or else clones `url` there. Returns the path of the database.
fn provide_database(directory: &Path, local: Option<&str>, url: &str) -> Result<PathBuf, Failure> {
    run::empty_directory(directory)?;
    let database = directory.join(DATABASE_DIRECTORY);
    if let Some(local) = local {
        // cargo-deny would take any other repository for a database without advisories.
        if ![".git", "crates", "support.toml"].iter().all(|name| Path::new(local).join(name).exists()) {
            return Err(format!("{ENV_DATABASE} is {local}, which is not a checkout of {url}; clone it there").into());
        }
        let linked = std::path::absolute(local).and_then(|local| std::os::unix::fs::symlink(local, &database));
        linked.map_err(|error| format!("failed to create {}: {error}", database.display()))?;
        return Ok(database);
    }
    let mut git = Command::new("git");
    git.args(["clone", "--quiet", "--depth=1", url]).arg(&database).env("GIT_TERMINAL_PROMPT", "0");
    let logged = run::logged(&mut git, "deny-clone", CHECK_TIMEOUT)?;
    if logged.ok {
        return Ok(database);
    }
    Err(Failure::Unreachable(format!(
        "advisories were not checked, because {url} is unreachable; set {ENV_DATABASE} to the directory of a clone\n{}",
        run::tail(&logged.log, 5)
    )))
}

/// Runs checks of cargo-deny. Runs `cargo fetch` first, because cargo-deny needs the manifest of every crate in
/// `Cargo.lock`. A normal build does not download the crates for other platforms.
fn cargo_deny(config: &Path, checks: &[&str], log_name: &str) -> Result<(), String> {
    let mut deny = run::in_checkout(tools::from_conda_forge("cargo-deny", &[PACKAGE])?.join("bin/cargo-deny"));
    let fetched = run::logged(&mut run::cargo(&["fetch", "--locked"]), "deny-fetch", FETCH_TIMEOUT)?;
    if !fetched.ok {
        return Err(format!("failed to fetch the crates in Cargo.lock:\n{}", run::tail(&fetched.log, 20)));
    }
    deny.args(["--offline", "--locked", "check", "--hide-inclusion-graph", "--config"]).arg(config).args(checks);
    let logged = run::logged(&mut deny, log_name, CHECK_TIMEOUT)?;
    if logged.ok {
        Ok(())
    } else {
        Err(format!("{}\n(full log: {})", run::tail(&logged.log, 60), logged.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: house-dependencies
    #[test]
    fn banned_crates_and_other_sources_are_reported() {
        let rules = "deny = [\n  { crate = \"bad\", reason = \"it is\" },\n]\n";
        let package = |name: &str, source: &str| format!("[[package]]\nname = \"{name}\"\n{source}\n");
        let (one, git) = ("source = \"registry+https://one\"", "source = \"git+https://two\"");
        assert_eq!(lock_violations(&(package("good", one) + &package("own", "")), rules), Vec::<String>::new());
        let found = lock_violations(&(package("good", one) + &package("bad", one) + &package("odd", git)), rules);
        assert_eq!(
            found,
            [
                "Cargo.lock: `bad` is banned; see deny.toml for the reason",
                "Cargo.lock: `odd` comes from git+https://two; all crates must come from the same registry",
            ]
        );
    }

    #[test]
    fn unreachable_database_is_not_a_finding() {
        let directory = run::target().join("xtask/test-advisories");
        let missing = directory.join("missing").display().to_string();
        assert!(matches!(provide_database(&directory, None, &missing), Err(Failure::Unreachable(_))));
        // A wrong local copy must neither pass nor be skipped.
        for local in [&missing, &run::root().display().to_string()] {
            assert!(matches!(provide_database(&directory, Some(local), &missing), Err(Failure::Other(_))), "{local}");
        }
    }
}
