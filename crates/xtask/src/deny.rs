//! `cargo deny`: where dependencies come from, which are banned, under which licences they are, and what is known to be
//! wrong with them. deny.toml says what is allowed; docs/internals/adr/ says why it is done this way.

use crate::run;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Pinned, so that a new release of the tool never breaks an old commit.
const VERSION: &str = "0.20.2";
/// Compiling it takes minutes, once for a target directory.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(900);
/// For downloading what Cargo.lock names.
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);
/// For fetching the advisory database, and looking.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// Where the advisories are.
const DATABASE: &str = "https://github.com/rustsec/advisory-db";
/// For the question whether they can be reached.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// What cargo-deny says when it cannot get the database, as opposed to when it found something.
const UNREACHABLE_MESSAGES: [&str; 4] =
    ["failed to fetch advisory database", "failed to load advisory database", "Could not resolve host", "IO error"];

/// What is known of advisories.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Advisories {
    /// The database was read, and nothing in it concerns us.
    Clean,
    /// Something concerns us.
    Found(String),
    /// Nobody knows: the database is out of reach.
    Unknown(String),
}

/// `cargo xtask deny`: everything, advisories included.
pub(crate) fn command() -> Result<(), String> {
    check()?;
    println!("deny: sources, bans and licences are in order");
    advisories_command()
}

/// `cargo xtask advisories`: fails when something is known, and when nothing could be known.
pub(crate) fn advisories_command() -> Result<(), String> {
    match advisories()? {
        Advisories::Clean => {
            println!("deny: no advisory concerns what Cargo.lock names");
            Ok(())
        }
        Advisories::Found(report) => Err(report),
        Advisories::Unknown(reason) => Err(format!(
            "advisories were NOT CHECKED: the database ({DATABASE}) is out of reach from here; \
             run `cargo xtask advisories` where it is not\n{reason}"
        )),
    }
}

/// Sources, bans and licences, from Cargo.lock and the manifests of all crates that it names: those of other platforms too, which no
/// build has downloaded.
pub(crate) fn check() -> Result<(), String> {
    let tool = install()?;
    let fetched = run::logged(&mut run::cargo(&["fetch", "--locked"]), "deny-fetch", FETCH_TIMEOUT)?;
    if !fetched.ok {
        return Err(format!("the crates that Cargo.lock names cannot be fetched:\n{}", run::tail(&fetched.log, 20)));
    }
    let logged = run::logged(
        deny(&tool).args(["--offline", "check", "bans", "licenses", "sources"]),
        "deny-check",
        CHECK_TIMEOUT,
    )?;
    if logged.ok { Ok(()) } else { Err(run::tail(&logged.log, 60)) }
}

/// What needs no tool: that all crates come from one registry, and that none is banned.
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
                found.push(format!("Cargo.lock: `{name}` is banned in deny.toml, which says why"));
            }
        } else if line.starts_with("source = ") {
            let source = quoted_value(line);
            let first = registry.get_or_insert_with(|| source.clone());
            if !source.starts_with("registry+") || source != *first {
                found.push(format!("Cargo.lock: `{name}` comes from {source}, and not from the one registry"));
            }
        }
    }
    found
}

/// Whether the advisories can be had from here: it takes minutes to compile the tool that reads them.
pub(crate) fn is_database_reachable() -> bool {
    let mut probe = Command::new("git");
    probe.args(["ls-remote", "--exit-code", DATABASE, "HEAD"]).env("GIT_TERMINAL_PROMPT", "0");
    run::logged(&mut probe, "deny-reach", PROBE_TIMEOUT).is_ok_and(|logged| logged.ok)
}

/// What the advisory database says.
pub(crate) fn advisories() -> Result<Advisories, String> {
    let tool = install()?;
    let logged = run::logged(deny(&tool).args(["check", "advisories"]), "deny-advisories", CHECK_TIMEOUT)?;
    Ok(if logged.ok { Advisories::Clean } else { classify_failure(&logged.log) })
}

fn classify_failure(log: &str) -> Advisories {
    let report = run::tail(log, 60);
    // Only a report of its own counts as a finding: anything else means that it never came to look.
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

/// The tool, compiled from the package registry when it is not there yet.
fn install() -> Result<PathBuf, String> {
    let root = run::target().join("xtask/tools").join(format!("cargo-deny-{VERSION}"));
    let tool = root.join("bin/cargo-deny");
    if tool.exists() {
        return Ok(tool);
    }
    println!("        installing cargo-deny {VERSION} (minutes, once)");
    // A debug build checks a lock file within a second or two, and compiles in a third of the time.
    let mut install = run::cargo(&["install", "--locked", "--debug", "--version", VERSION, "cargo-deny", "--root"]);
    let logged = run::logged(install.arg(&root), "deny-install", INSTALL_TIMEOUT)?;
    if logged.ok && tool.exists() {
        return Ok(tool);
    }
    Err(format!("cargo-deny {VERSION} cannot be installed:\n{}", run::tail(&logged.log, 20)))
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
                "Cargo.lock: `bad` is banned in deny.toml, which says why",
                "Cargo.lock: `odd` comes from git+https://two, and not from the one registry",
            ]
        );
    }

    #[test]
    fn unreachable_database_is_not_a_finding() {
        let found = "error[vulnerability]: something\n  advisory: https://rustsec.org/…\nadvisories FAILED\n";
        assert_eq!(classify_failure(found), Advisories::Found(run::tail(found, 60)));
        for unreachable in [
            "[ERROR] failed to fetch advisory database https://github.com/rustsec/advisory-db\n",
            "killed: it had 120 s\n",
            "",
        ] {
            assert!(matches!(classify_failure(unreachable), Advisories::Unknown(_)), "{unreachable}");
        }
    }
}
