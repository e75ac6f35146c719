//! Runs cargo-deny to check the dependencies for disallowed sources and licenses, banned crates and security
//! advisories. `deny.toml` holds the policy, and architecture decision record 5 explains the approach.

use crate::run;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The version of cargo-deny. It is pinned so that a new release cannot break an old commit.
const VERSION: &str = "0.20.2";
/// The time limit for compiling cargo-deny, which happens once per target directory.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(900);
/// The time limit for downloading the crates in `Cargo.lock`.
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);
/// The time limit for a check, including the download of the advisory database.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// The URL of the RustSec advisory database.
const DATABASE: &str = "https://github.com/rustsec/advisory-db";
/// The time limit for testing whether the database is reachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// The cargo-deny messages that indicate a failure to load the advisory database.
const UNREACHABLE_MESSAGES: [&str; 4] =
    ["failed to fetch advisory database", "failed to load advisory database", "Could not resolve host", "IO error"];

/// The result of the advisory check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Advisories {
    /// No advisory affects a dependency.
    Clean,
    /// At least one advisory affects a dependency. Holds the report.
    Found(String),
    /// The database is unreachable. Holds the reason.
    Unknown(String),
}

/// Runs `cargo xtask deny`: all checks, including advisories.
pub(crate) fn command() -> Result<(), String> {
    check()?;
    println!("deny: sources, bans and licenses are ok");
    advisories_command()
}

/// Runs `cargo xtask advisories`. Fails if an advisory applies or the database is unreachable.
pub(crate) fn advisories_command() -> Result<(), String> {
    match advisories()? {
        Advisories::Clean => {
            println!("deny: no advisory affects the crates in Cargo.lock");
            Ok(())
        }
        Advisories::Found(report) => Err(report),
        Advisories::Unknown(reason) => Err(format!(
            "advisories were NOT CHECKED: the database ({DATABASE}) is unreachable; \
             run `cargo xtask advisories` on a host that can reach it\n{reason}"
        )),
    }
}

/// Checks sources, bans and licenses. Runs `cargo fetch` first, because cargo-deny needs the manifest of every crate in
/// `Cargo.lock`. A normal build does not download the crates for other platforms.
pub(crate) fn check() -> Result<(), String> {
    let tool = install()?;
    let fetched = run::logged(&mut run::cargo(&["fetch", "--locked"]), "deny-fetch", FETCH_TIMEOUT)?;
    if !fetched.ok {
        return Err(format!("failed to fetch the crates in Cargo.lock:\n{}", run::tail(&fetched.log, 20)));
    }
    let logged = run::logged(
        deny(&tool).args(["--offline", "check", "bans", "licenses", "sources"]),
        "deny-check",
        CHECK_TIMEOUT,
    )?;
    if logged.ok { Ok(()) } else { Err(run::tail(&logged.log, 60)) }
}

/// Checks, without cargo-deny, that all crates come from one registry and that none is banned.
pub(crate) fn check_lock() -> Result<(), String> {
    let read = |name: &str| fs::read_to_string(run::root().join(name)).map_err(|error| format!("{name}: {error}"));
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

/// Returns whether the advisory database is reachable. This does not require cargo-deny, which takes minutes to
/// compile.
pub(crate) fn is_database_reachable() -> bool {
    let mut probe = Command::new("git");
    probe.args(["ls-remote", "--exit-code", DATABASE, "HEAD"]).env("GIT_TERMINAL_PROMPT", "0");
    run::logged(&mut probe, "deny-reach", PROBE_TIMEOUT).is_ok_and(|logged| logged.ok)
}

/// Checks the dependencies against the advisory database.
pub(crate) fn advisories() -> Result<Advisories, String> {
    let tool = install()?;
    let logged = run::logged(deny(&tool).args(["check", "advisories"]), "deny-advisories", CHECK_TIMEOUT)?;
    Ok(if logged.ok { Advisories::Clean } else { classify_failure(&logged.log) })
}

fn classify_failure(log: &str) -> Advisories {
    let report = run::tail(log, 60);
    // Only a diagnostic from cargo-deny is a finding. Any other failure means that the check did not run.
    let has_findings = log.contains("error[") || log.contains("advisories FAILED");
    if has_findings && !UNREACHABLE_MESSAGES.iter().any(|text| log.contains(text)) {
        Advisories::Found(report)
    } else {
        Advisories::Unknown(run::tail(log, 5))
    }
}

fn deny(tool: &PathBuf) -> Command {
    let mut command = Command::new(tool);
    command.current_dir(run::root());
    command
}

/// Returns the path of cargo-deny, and compiles it from the registry if necessary.
fn install() -> Result<PathBuf, String> {
    let root = run::target().join("xtask/tools").join(format!("cargo-deny-{VERSION}"));
    let tool = root.join("bin/cargo-deny");
    if tool.exists() {
        return Ok(tool);
    }
    println!("        installing cargo-deny {VERSION} (this takes minutes, once per target directory)");
    // A debug build compiles in a third of the time and still checks a lock file within seconds.
    let mut install = run::cargo(&["install", "--locked", "--debug", "--version", VERSION, "cargo-deny", "--root"]);
    let logged = run::logged(install.arg(&root), "deny-install", INSTALL_TIMEOUT)?;
    if logged.ok && tool.exists() {
        return Ok(tool);
    }
    Err(format!("failed to install cargo-deny {VERSION}:\n{}", run::tail(&logged.log, 20)))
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
        let found = "error[vulnerability]: something\n  advisory: https://rustsec.org/…\nadvisories FAILED\n";
        assert_eq!(classify_failure(found), Advisories::Found(run::tail(found, 60)));
        for unreachable in [
            "[ERROR] failed to fetch advisory database https://github.com/rustsec/advisory-db\n",
            "killed: timed out after 120 s\n",
            "",
        ] {
            assert!(matches!(classify_failure(unreachable), Advisories::Unknown(_)), "{unreachable}");
        }
    }
}
