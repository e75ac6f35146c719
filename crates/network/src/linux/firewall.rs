//! Lets traffic for published ports pass the host's firewall. This is needed because the Docker engine configures
//! iptables to drop forwarded traffic by default.
//!
//! Swarmlite's iptables chain accepts packets to and from containers on the ingress network. It does so only for
//! connections that Swarmlite's nftables rules have already filtered and marked. An iptables accept cannot override an
//! nftables drop. In `FORWARD`, the jump to Swarmlite's chain comes after the jumps to `DOCKER-USER` and the engine's
//! isolation chains, so the user's rules and the engine's `--internal` networks take precedence.
//!
//! firewalld rejects traffic from other nodes to local containers unless the host's interfaces to those containers are
//! in a zone that allows such traffic. The zone is checked whenever the firewall's state is read, because a firewalld
//! reload resets the zone assignment.

use crate::balance::{Family, Namespace};
use crate::ingress::{FirewallState, SWARMLITE_MARK_MASK, TO_CONTAINERS};
use crate::namespace::on_thread;
use crate::overlay::CONTAINER_LINKS;
use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

/// The timeout for a command, including its wait for the iptables lock.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The jumps that must precede the jump to Swarmlite's chain. The first leads to the user's rules. The other two lead
/// to the isolation rules of older and newer engines, respectively. The engine inserts its jumps at the top of
/// `FORWARD`, so they come first even if the engine starts after Swarmlite.
const ENGINE_JUMPS: [&str; 3] =
    ["-A FORWARD -j DOCKER-USER", "-A FORWARD -j DOCKER-ISOLATION-STAGE-1", "-A FORWARD -j DOCKER-FORWARD"];
/// The name of Swarmlite's chain.
const CHAIN: &str = "SWARMLITE";
const JUMP: &str = "-A FORWARD -j SWARMLITE";

/// The file that lists the tables of `iptables-legacy`.
const LEGACY_TABLES: &str = "/proc/thread-self/net/ip_tables_names";

/// firewalld's nftables table, and the zone that accepts all traffic.
const FIREWALLD_TABLE: &str = "firewalld";
const ZONE: &str = "trusted";
/// The D-Bus service, object and interface of firewalld's zones.
const FIREWALLD_ZONES: [&str; 3] =
    ["org.fedoraproject.FirewallD1", "/org/fedoraproject/FirewallD1", "org.fedoraproject.FirewallD1.zone"];

/// An operation on the assignment of Swarmlite's interfaces to the zone.
enum ZoneCall {
    Query,
    Add,
    Remove,
}

/// Reads the state of Swarmlite's firewall rules.
pub(super) async fn read_state() -> FirewallState {
    let found = rules().await.ok().flatten().map_or(FirewallState::Untouched, |rules| classify(&rules));
    if found == FirewallState::Open && is_in_zone().await == Some(false) { FirewallState::Incomplete } else { found }
}

/// Returns true if `iptables-legacy` rules block published ports. The caller must poll this, because the kernel sends
/// no change notifications for the legacy tables.
#[allow(clippy::disallowed_methods)] // reads a file in /proc
pub(super) async fn is_closed_by_legacy_rules() -> bool {
    let names = || std::fs::read_to_string(LEGACY_TABLES);
    let is_legacy = on_thread(names).await.is_ok_and(|names| names.lines().any(|name| name == "filter"));
    is_legacy && rules().await.ok().flatten().is_some_and(|rules| is_closed(&rules))
}

/// Returns whether firewalld has Swarmlite's interfaces in the `trusted` zone, or `None` if firewalld is not running.
async fn is_in_zone() -> Option<bool> {
    let exists = Namespace::at(super::HOST_NAMESPACE).has_table(Family::Inet, FIREWALLD_TABLE).await;
    exists.is_ok_and(|exists| exists).then_some(())?;
    Some(call_firewalld(ZoneCall::Query).await == Ok(true))
}

/// Queries, adds or removes the assignment of Swarmlite's interfaces to the zone. A query returns whether it exists.
///
/// This prefers systemd's D-Bus client, because `firewall-cmd` takes seconds to start on a small server.
async fn call_firewalld(call: ZoneCall) -> Result<bool, String> {
    let (method, option) = match call {
        ZoneCall::Query => ("queryInterface", "--query-interface"),
        ZoneCall::Add => ("addInterface", "--add-interface"),
        ZoneCall::Remove => ("removeInterface", "--remove-interface"),
    };
    let links = format!("{CONTAINER_LINKS}+");
    let arguments =
        [&["--auto-start=no", "call"][..], &FIREWALLD_ZONES[..], &[method, "ss", ZONE, links.as_str()][..]].concat();
    let answer = match run("busctl", &arguments, "").await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            run("firewall-cmd", &["--zone", ZONE, option, &links], "").await.map(|_| true)
        }
        output => output.map(|output| output.stdout.trim_ascii() == b"b true"),
    };
    answer.map_err(|error| error.to_string())
}

async fn set_zone(desired: FirewallState) {
    let call = match (desired, is_in_zone().await) {
        (FirewallState::Open, Some(false)) => ZoneCall::Add,
        (FirewallState::Untouched, Some(true)) => ZoneCall::Remove,
        _ => return,
    };
    if let Err(error) = call_firewalld(call).await {
        tracing::warn!("failed to update the firewalld zone, so firewalld may block published ports: {error}");
    }
}

/// Adds or removes the rules for published ports. If `iptables` cannot list the rules, the host is assumed to have a
/// custom nftables configuration, which is left unchanged.
pub(super) async fn set(desired: FirewallState) -> io::Result<()> {
    set_zone(desired).await;
    let rules = match rules().await {
        Ok(Some(rules)) => rules,
        Ok(None) => return Ok(()),
        Err(error) => {
            tracing::warn!(
                "failed to read the host's firewall rules, so the firewall may block published ports: {error}"
            );
            return Ok(());
        }
    };
    if let Some(script) = script(&rules, desired == FirewallState::Open) {
        run("iptables-restore", &["-w", "5", "--noflush"], &script).await?;
    }
    Ok(())
}

/// Returns the output of `iptables -S`, or `None` if `iptables` is not installed.
async fn rules() -> io::Result<Option<String>> {
    match run("iptables", &["-w", "5", "-S"], "").await {
        Ok(output) => Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

async fn run(program: &str, args: &[&str], input: &str) -> io::Result<Output> {
    let mut command = Command::new(program);
    command.args(args).env("LC_ALL", "C").kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the command closes its input early, its exit status and stderr give the reason.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    let timed_out = |_| io::Error::other(format!("`{program}` did not finish within {COMMAND_TIMEOUT:?}"));
    let output = timeout(COMMAND_TIMEOUT, child.wait_with_output()).await.map_err(timed_out)??;
    if output.status.success() {
        return Ok(output);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("`{program}`: {}", stderr.lines().next().unwrap_or_default())))
}

/// Returns the rules of Swarmlite's chain.
fn chain_rules() -> [String; 2] {
    let is_marked = format!("-m connmark --mark {TO_CONTAINERS:#x}/{SWARMLITE_MARK_MASK:#x}");
    ["-i", "-o"].map(|direction| format!("-A {CHAIN} {direction} {CONTAINER_LINKS}+ {is_marked} -j ACCEPT"))
}

/// Returns the number of rules up to and including the engine's last jump.
fn engine_rules_end<'a>(rules: impl Iterator<Item = &'a str>) -> usize {
    rules.enumerate().filter(|(_, rule)| ENGINE_JUMPS.contains(rule)).last().map_or(0, |(at, _)| at + 1)
}

fn classify(rules: &str) -> FirewallState {
    let position = |rule: &str| rules.lines().position(|line| line == rule);
    let is_complete =
        rules.lines().filter(|line| line.starts_with("-A SWARMLITE ")).eq(chain_rules().iter().map(String::as_str));
    match position(JUMP) {
        Some(jump) if is_complete && engine_rules_end(rules.lines()) <= jump => FirewallState::Open,
        None if position(&format!("-N {CHAIN}")).is_none() => FirewallState::Untouched,
        _ => FirewallState::Incomplete,
    }
}

fn is_closed(rules: &str) -> bool {
    classify(rules) != FirewallState::Open && script(rules, true).is_some()
}

/// Returns the input for `iptables-restore`, or `None` if nothing needs to change.
fn script(rules: &str, is_open: bool) -> Option<String> {
    let exists = rules.lines().any(|line| line == format!("-N {CHAIN}"));
    let is_firewall = rules.lines().any(|line| line == "-P FORWARD DROP" || line.starts_with("-A FORWARD "));
    // A host that forwards everything needs no rules.
    let is_needed = exists || (is_open && is_firewall);
    if !is_needed {
        return None;
    }
    let mut lines = vec!["*filter".to_owned(), format!(":{CHAIN} - [0:0]")];
    let jumps = rules.lines().filter(|line| *line == JUMP);
    lines.extend(jumps.map(|jump| jump.replacen("-A", "-D", 1)));
    if is_open {
        lines.extend(chain_rules());
        let rest = rules.lines().filter(|line| line.starts_with("-A FORWARD ") && *line != JUMP);
        lines.push(format!("-I FORWARD {} -j {CHAIN}", engine_rules_end(rest) + 1));
    } else {
        lines.push(format!("-X {CHAIN}"));
    }
    lines.push("COMMIT\n".into());
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output of `iptables -S` with Docker Engine 20.10.
    const ENGINE: &str = "-P INPUT ACCEPT
-P FORWARD DROP
-P OUTPUT ACCEPT
-N DOCKER
-N DOCKER-ISOLATION-STAGE-1
-N DOCKER-USER
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-ISOLATION-STAGE-1
-A FORWARD -o docker0 -j DOCKER
-A DOCKER-USER -j RETURN
";

    const USERS: &str = ENGINE_JUMPS[0];
    const ISOLATION: &str = ENGINE_JUMPS[1];
    const OWN: &str = "-A SWARMLITE -i slwm+ -m connmark --mark 0x52000000/0xfe000000 -j ACCEPT
-A SWARMLITE -o slwm+ -m connmark --mark 0x52000000/0xfe000000 -j ACCEPT
";

    /// Adds Swarmlite's chain to `rules`. The jump to the chain is inserted below the line given in `after`.
    fn with_chain(rules: &str, after: &str, chain: &str) -> String {
        format!("{}-N SWARMLITE\n{chain}", rules.replace(after, &format!("{after}\n{JUMP}")))
    }

    #[test]
    fn jump_follows_user_and_isolation_rules() {
        assert_eq!(classify(ENGINE), FirewallState::Untouched);
        let script = script(ENGINE, true).unwrap();
        assert_eq!(script, format!("*filter\n:SWARMLITE - [0:0]\n{OWN}-I FORWARD 3 -j SWARMLITE\nCOMMIT\n"));
        let open = with_chain(ENGINE, ISOLATION, OWN);
        assert_eq!(classify(&open), FirewallState::Open);
        assert!(is_closed(ENGINE) && !is_closed(&open) && is_closed(&open.replace(JUMP, "")));
        // A restarted engine puts `DOCKER-USER` first, and other tools may insert rules before the jump.
        assert_eq!(
            classify(&open.replace(USERS, &format!("{USERS}\n-A FORWARD -i tun0 -j DROP"))),
            FirewallState::Open
        );
        let swapped = with_chain(ENGINE, "-N DOCKER-USER", OWN);
        assert_eq!(classify(&swapped), FirewallState::Incomplete);
        assert!(self::script(&swapped, true).unwrap().contains("-D FORWARD -j SWARMLITE\n-A"), "the jump is moved");
        assert_eq!(classify(&open.replace(" -o slwm+", " -o slwm0")), FirewallState::Incomplete);
    }

    // Promise: network-isolation
    #[test]
    fn previous_rules_are_replaced_in_one_commit() {
        let released = "-A SWARMLITE -i slwm+ -j ACCEPT\n-A SWARMLITE -o slwm+ -j ACCEPT\n";
        let engine_28 = "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n-A FORWARD -j DOCKER-FORWARD\n";
        for engine in [ENGINE, engine_28] {
            assert_eq!(
                classify(&with_chain(engine, USERS, OWN)),
                FirewallState::Incomplete,
                "the jump precedes the isolation rules"
            );
            let before = with_chain(engine, USERS, released);
            assert_eq!(classify(&before), FirewallState::Incomplete);
            assert_eq!(
                script(&before, true).unwrap(),
                format!(
                    "*filter\n:SWARMLITE - [0:0]\n-D FORWARD -j SWARMLITE\n{OWN}-I FORWARD 3 -j SWARMLITE\nCOMMIT\n"
                )
            );
        }
    }

    #[test]
    fn host_without_forward_rules_is_unchanged() {
        let forwards = "-P INPUT DROP\n-P FORWARD ACCEPT\n-P OUTPUT ACCEPT\n";
        assert!(script(forwards, true).is_none() && !is_closed(forwards));
        assert_eq!(script("-P FORWARD DROP\n", true).unwrap().lines().rev().nth(1), Some("-I FORWARD 1 -j SWARMLITE"));
    }

    #[test]
    fn closing_removes_chain_and_jump() {
        assert_eq!(script(ENGINE, false), None);
        let there = format!("{ENGINE}-N SWARMLITE\n{JUMP}\n");
        assert_eq!(
            script(&there, false).unwrap(),
            "*filter\n:SWARMLITE - [0:0]\n-D FORWARD -j SWARMLITE\n-X SWARMLITE\nCOMMIT\n"
        );
    }
}
