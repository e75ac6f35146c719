//! The `doctor` command, which checks the swarm and every node, and prints each problem with its remedy.
//!
//! A manager runs the checks. This module adds those that need a view from outside, and the firewall commands.

mod route_hosts;

use crate::client::{ClientError, decode};
use crate::commands::network::check;
use crate::context::Context;
use crate::error::CliError;
use crate::format::{count, json};
use clap::Args;
use docker_api::{DoctorFinding, DoctorReport, FirewallChange, FirewallRule};
use model::Protocol;
use provision::firewall::{Firewall, Rule};
use std::ops::RangeInclusive;

/// Arguments of `doctor`.
#[derive(Args, Debug)]
pub(crate) struct DoctorArgs {
    /// Format output: 'json'
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
}

const PROBLEM: &str = "problem";
const ADVICE: &str = "advice";
const NOT_CHECKED: &str = "not-checked";
/// The checks whose findings are also in the report of `network check`.
const NETWORK_CHECKS: [&str; 6] = ["node-unresponsive", "ports", "mtu", "nat", "data-path", "clock"];
/// The largest difference between this machine's clock and the manager's that is not reported, in seconds.
const CLOCK_SLACK_SECONDS: u64 = 60;

/// Runs all checks. Exits with status 1 if it finds a problem.
pub(crate) async fn run(ctx: &Context, args: DoctorArgs) -> Result<(), CliError> {
    let is_json = check::is_json_format(args.format.as_deref())?;
    let report = examine(ctx)
        .await
        .unwrap_or_else(|error| DoctorReport { findings: vec![daemon_problem(&error)], ..DoctorReport::default() });
    if is_json {
        ctx.line(json::compact(&serde_json::json!({"Findings": report.findings, "Summary": summary(&report)})))?;
    } else {
        ctx.out(&format_report(&report, &[]))?;
    }
    if report.findings.iter().any(|finding| finding.severity == PROBLEM) { Err(CliError::Silent(1)) } else { Ok(()) }
}

/// Checks the swarm at the end of `node add`, and prints the findings. Fails with status 1 only if the check of the
/// connections between nodes finds a fault or cannot run, because `node add` has succeeded despite other problems.
pub(crate) async fn after_node_add(ctx: &Context) -> Result<(), CliError> {
    let report = examine(ctx).await.ok();
    let Some((report, network)) = report.as_ref().and_then(|report| Some((report, report.network.as_ref()?))) else {
        ctx.note("Only the connections between nodes are checked. Run `swarmlite doctor` for the reason.");
        return check::run(ctx, check::CheckArgs::default()).await;
    };
    ctx.out(&format!("{}\n{}", check::format_report(network, false), format_report(report, &NETWORK_CHECKS)))?;
    if network.faults.is_empty() { Ok(()) } else { Err(CliError::Silent(1)) }
}

async fn examine(ctx: &Context) -> Result<DoctorReport, ClientError> {
    let (path, started) = ("/swarmlite/doctor", ctx.now().as_secs());
    let raw = ctx.client.post(path, &[], &serde_json::json!({})).await?;
    let mut report: DoctorReport = decode(&format!("POST {path}"), &raw)?;
    report.findings.extend(clock_difference(report.unix_time, started..=ctx.now().as_secs()));
    let net = seams::real::env().net;
    let from_outside = route_hosts::check(&*net, &report.hosts, &report.proxy_addresses).await;
    report.findings.extend(from_outside);
    for finding in &mut report.findings {
        finding.commands = finding.firewall.as_ref().and_then(firewall_commands).unwrap_or_default();
    }
    report.findings.sort_by_key(|finding| (finding.severity != PROBLEM, finding.severity == ADVICE));
    Ok(report)
}

fn new_finding(severity: &str, check: &str, subject: &str, message: String, remedy: &str) -> DoctorFinding {
    let [severity, check, subject, remedy] = [severity, check, subject, remedy].map(str::to_owned);
    DoctorFinding { check, severity, subject, message, remedy, ..DoctorFinding::default() }
}

fn daemon_problem(error: &ClientError) -> DoctorFinding {
    let remedy = match error {
        ClientError::Daemon { status: 404 | 501, .. } => {
            "The daemon is Docker's or of an earlier release. Upgrade with `swarmlite node upgrade`, or use \
             `swarmlite network check` and `swarmlite alert ls`."
        }
        ClientError::Daemon { .. } => {
            "Run the check as an administrator on a working manager. `swarmlite info` shows this node's state."
        }
        ClientError::Denied(_) => "Run the command as root, or as a member of the group `swarmlite`.",
        _ => {
            "Check that the host is on, and run `systemctl status swarmlite` and `journalctl -u swarmlite` there. To \
             ask another manager, use `swarmlite -H ssh://USER@HOST doctor`."
        }
    };
    new_finding(PROBLEM, "daemon", "", format!("nothing was checked: {error}"), remedy)
}

/// Compares the manager's clock with this machine's during the request. The nodes only compare theirs with each other.
fn clock_difference(manager: u64, own: RangeInclusive<u64>) -> Option<DoctorFinding> {
    let (ahead, behind) = (manager.saturating_sub(*own.end()), own.start().saturating_sub(manager));
    let (seconds, side) = if ahead > behind { (ahead, "ahead of") } else { (behind, "behind") };
    let message = format!("the manager's clock is {seconds} s {side} this machine's");
    let remedy = "Run `timedatectl set-ntp true` on the machine whose clock is wrong.";
    (seconds > CLOCK_SLACK_SECONDS).then(|| new_finding(ADVICE, "client-clock", "", message, remedy))
}

/// Returns `None` if a rule is not understood, so that a restricted port is never opened to everyone.
fn firewall_commands(change: &FirewallChange) -> Option<Vec<String>> {
    let firewall = [Firewall::Ufw, Firewall::Firewalld].into_iter().find(|own| own.to_string() == change.kind)?;
    let parse = |rule: &FirewallRule| {
        let protocol = [Protocol::Tcp, Protocol::Udp].into_iter().find(|own| own.as_str() == rule.protocol)?;
        let source = if rule.source.is_empty() { None } else { Some(rule.source.parse().ok()?) };
        Some(Rule { port: rule.port, protocol, source })
    };
    let rules: Vec<Rule> = change.rules.iter().map(parse).collect::<Option<_>>()?;
    let zone = Some(change.zone.as_str()).filter(|zone| !zone.is_empty());
    zone.is_none_or(|zone| !zone.contains(char::is_control)).then(|| firewall.commands_in_zone(zone, &rules))
}

/// Formats the findings, except those of the `omitted` checks, and the summary.
fn format_report(report: &DoctorReport, omitted: &[&str]) -> String {
    let mut out = String::new();
    for finding in report.findings.iter().filter(|finding| !omitted.contains(&finding.check.as_str())) {
        let label = match finding.severity.as_str() {
            PROBLEM => "Problem",
            ADVICE => "Advice",
            _ => "Not checked",
        };
        out.push_str(&format!("{label} ({}): {}\n  {}\n", finding.check, finding.message, finding.remedy));
        finding.commands.iter().for_each(|command| out.push_str(&format!("    {command}\n")));
        out.push('\n');
    }
    format!("{out}{}\n", summary(report))
}

fn summary(report: &DoctorReport) -> String {
    let number = |severity: &str| report.findings.iter().filter(|finding| finding.severity == severity).count();
    match (number(PROBLEM), number(NOT_CHECKED)) {
        (0, 0) => format!(
            "No problems found in {} and {}: checked ports, firewalls, Docker, clocks, disks, memory, certificates, \
             managers, tasks, backups and routes.",
            count(report.nodes as usize, "node"),
            count(report.services as usize, "service")
        ),
        (0, skipped) => format!("No problems found, but {} could not run.", count(skipped, "check")),
        (problems, _) => format!("Found {}.", count(problems, "problem")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_may_differ_by_a_minute_and_the_request_time() {
        let message = |manager| clock_difference(manager, 1000..=1030).map(|finding| finding.message);
        assert_eq!((message(940), message(1090)), (None, None));
        assert_eq!(message(900).as_deref(), Some("the manager's clock is 100 s behind this machine's"));
        assert_eq!(message(1091).as_deref(), Some("the manager's clock is 61 s ahead of this machine's"));
    }

    #[test]
    fn invalid_source_gives_no_command() {
        let commands = |source: &str| {
            let rules = vec![FirewallRule { port: 2377, protocol: "tcp".into(), source: source.into() }];
            firewall_commands(&FirewallChange { kind: "ufw".into(), zone: String::new(), rules })
        };
        assert_eq!(commands("10.0.0.2").unwrap(), ["ufw allow from 10.0.0.2 to any port 2377 proto tcp"]);
        assert_eq!(commands("not an address"), None);
    }
}
