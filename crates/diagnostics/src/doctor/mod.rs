//! `doctor`: derives the swarm's problems and their remedies from its state and from the reports of its nodes.

mod encryption;
mod finding;
mod firewall;
mod hosts;
mod subnets;
mod swarm;
#[cfg(test)]
mod tests;
mod traffic;

pub use finding::{Finding, MissingRules, Severity};
pub use traffic::TrafficRound;

use crate::alerts::AlertInputs;
use crate::why::connectivity::{self, ConnectivityReport, FaultKind, ProbePlan, ProbeResponse};
use crate::why::format::format_duration;
use crate::why::route_list::{self, RouteStatus};
use control::inactivity::Inactivity;
use control::plural::pluralize;
use control::routing;
use control::volume_location::node_name;
use model::{HostFacts, Node, NodeId, SystemFacts, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use store::Snapshot;

/// The maximum number of listed findings.
const FINDINGS_MAX: usize = 200;
/// The maximum number of names in one message.
const NAMED_MAX: usize = 5;

/// The facts that are not in a snapshot.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    /// Whether the swarm has no leader. The snapshot may then be outdated, and no probes have run.
    pub is_leaderless: bool,
    /// The inputs of the alert rules.
    pub alerts: AlertInputs,
    /// The planned probes.
    pub plan: ProbePlan,
    /// The results of the probes.
    pub probes: BTreeMap<NodeId, ProbeResponse>,
    /// The test connections through published ports and routes: one round, and a second one if it had failures.
    pub traffic: Vec<TrafficRound>,
    /// The facts of each node that was asked, or the reason why there are none.
    pub hosts: BTreeMap<NodeId, Result<HostFacts, String>>,
    /// When the root CA expires, if its certificate is readable.
    pub root_expires_at: Option<Timestamp>,
}

/// The result of all checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Examination {
    /// The findings, with problems first.
    pub findings: Vec<Finding>,
    /// The result of the connectivity check, if it ran.
    pub connectivity: Option<ConnectivityReport>,
    /// For each host name of a route and whether it uses TLS, the ports of which one should answer.
    pub hosts: BTreeMap<(String, bool), BTreeSet<u16>>,
    /// The addresses of the nodes that run the proxy.
    pub proxy_addresses: BTreeSet<IpAddr>,
}

/// The inputs of every check.
struct Case<'a> {
    snapshot: &'a Snapshot,
    evidence: &'a Evidence,
    /// The routes that the built-in proxy is expected to serve.
    routes: Vec<RouteStatus>,
    now: Timestamp,
}

/// Returns true if the probes show a fault that a brief stall also causes. A node that starts late misses the probes of
/// the others, and a report that arrives late makes the node's clock seem to be behind.
pub fn needs_second_probe(snapshot: &Snapshot, plan: &ProbePlan, probes: &BTreeMap<NodeId, ProbeResponse>) -> bool {
    let faults = connectivity::diagnose(snapshot, plan, probes).details;
    let is_lasting = |kind| matches!(kind, FaultKind::Unavailable | FaultKind::DataPath | FaultKind::SeparateRouters);
    faults.iter().any(|fault| !is_lasting(fault.kind))
}

/// Replaces the first reports with the `second` ones, and keeps the less delayed reading of each clock.
pub fn merge_probes(probes: &mut BTreeMap<NodeId, ProbeResponse>, second: BTreeMap<NodeId, ProbeResponse>) {
    for (node, mut response) in second.into_iter().filter(|(_, response)| response.report.is_ok()) {
        if let Some(first) = probes.get(&node).filter(|first| first.report.is_ok()) {
            response.ahead_ms = response.ahead_ms.max(first.ahead_ms);
        }
        probes.insert(node, response);
    }
}

/// Runs all checks.
pub fn examine(snapshot: &Snapshot, evidence: &Evidence, now: Timestamp) -> Examination {
    let case = Case { snapshot, evidence, routes: expected_routes(snapshot, evidence, now), now };
    let connectivity =
        (!evidence.is_leaderless).then(|| connectivity::diagnose(snapshot, &evidence.plan, &evidence.probes));
    // Causes come before their effects.
    let mut findings = if evidence.is_leaderless { swarm::without_leader(&case) } else { Vec::new() };
    findings.extend(swarm::slow_disks(&case));
    findings.extend(hosts::findings(&case));
    findings.extend(hosts::port_conflicts(&case));
    findings.extend(firewall::findings(&case));
    if let Some(report) = &connectivity {
        findings.extend(network_findings(&case, report));
        findings.extend(traffic::findings(&case));
        findings.extend(subnets::finding(&case));
        findings.extend(swarm::findings(&case));
        findings.extend(encryption::findings(&case));
    }
    findings.sort_by_key(|finding| finding.severity);
    if findings.len() > FINDINGS_MAX {
        let rest = findings.split_off(FINDINGS_MAX);
        let message = format!("the report omits {}", pluralize(rest.len(), "finding", "findings"));
        findings.push(rest[0].severity.finding("limit", "", &message, "Fix the others, and run the check again."));
    }
    let proxies: Vec<&Node> = snapshot.nodes().map(AsRef::as_ref).filter(|node| case.runs_proxy(node)).collect();
    let mut proxy_addresses: BTreeSet<IpAddr> = proxies.iter().filter_map(|n| n.status.addr.parse().ok()).collect();
    proxy_addresses.extend(proxies.iter().copied().flat_map(features::route_dns::public_addresses));
    for facts in proxies.iter().filter_map(|node| case.facts(node)) {
        proxy_addresses.extend(&facts.addresses);
    }
    Examination { findings, connectivity, hosts: route_hosts(&case, &proxies), proxy_addresses }
}

/// Omits the routes of stopped or scaled-down services, and those in Traefik labels that another proxy serves.
fn expected_routes(snapshot: &Snapshot, evidence: &Evidence, now: Timestamp) -> Vec<RouteStatus> {
    let serves_labels = snapshot.cluster().is_some_and(|cluster| cluster.spec.policy.route_nodes.is_some())
        && !snapshot.services().any(|s| routing::WEB_PORTS.into_iter().any(|port| routing::publishes(s, port)));
    let mut routes = route_list::list(snapshot, evidence.alerts.parse_certificate, now);
    routes.retain(|route| {
        (serves_labels || !route.service.spec.routes.is_empty())
            && Inactivity::of(snapshot, &route.service).is_none_or(Inactivity::expects_requests)
    });
    routes
}

/// Returns true if the clients of a route need the HTTPS port. They can then do without the HTTP port.
fn uses_tls(route: &RouteStatus) -> bool {
    let has_certificate = route.certificates.iter().any(|(_, expiry)| expiry.is_some());
    route.entry_points.https && (has_certificate || !route.entry_points.http)
}

fn route_hosts(case: &Case<'_>, proxies: &[&Node]) -> BTreeMap<(String, bool), BTreeSet<u16>> {
    let mut hosts = BTreeMap::new();
    // A simulated node runs no proxy.
    if proxies.iter().all(|node| case.facts(node).is_some_and(|facts| facts.system.is_none())) {
        return hosts;
    }
    for route in &case.routes {
        let is_tls = uses_tls(route);
        // A load balancer may forward the usual port to the one that a proxy listens on.
        let own = proxies.iter().filter_map(|node| case.system(node)).map(|system| system.proxy_ports);
        let ports: BTreeSet<u16> = own.chain([routing::WEB_PORTS]).map(|ports| ports[usize::from(is_tls)]).collect();
        for host in route.hosts.iter().filter(|host| !host.contains('*')) {
            hosts.insert((host.clone(), is_tls), ports.clone());
        }
    }
    hosts
}

fn network_findings(case: &Case<'_>, report: &ConnectivityReport) -> Vec<Finding> {
    let mut all = Vec::new();
    for fault in &report.details {
        let (check, remedy) = match fault.kind {
            // The alert rules report these nodes.
            FaultKind::Unavailable => continue,
            FaultKind::Unresponsive => ("node-unresponsive", "Read the node's log with `journalctl -u swarmlite`."),
            FaultKind::Ports => ("ports", "Open the port in the firewalls of the hosts and of your provider."),
            FaultKind::Mtu => ("mtu", "Compare the MTUs with `swarmlite network check`, and correct the odd one."),
            FaultKind::DataPath => {
                ("data-path", "Read the node's log with `journalctl -u swarmlite -u swarmlite-network`.")
            }
            FaultKind::Nat | FaultKind::SeparateRouters => ("nat", "See \"Nodes on the internet\" in the manual."),
            FaultKind::Clock => ("clock", "Run `timedatectl set-ntp true` on every node."),
        };
        if let Some(message) = two_clocks(report).filter(|_| fault.kind == FaultKind::Clock) {
            all.push(Severity::Problem.finding(check, "", &message, remedy));
            continue;
        }
        let only = fault.nodes.first().filter(|_| fault.nodes.len() == 1);
        let subject = only.map_or("", |id| node_name(case.snapshot, id));
        // Placement constraints can make separate routers harmless.
        let severity = Severity::problem_if(fault.kind != FaultKind::SeparateRouters);
        all.push(severity.finding(check, subject, &fault.line, remedy));
    }
    if case.evidence.plan.skipped > 0 {
        let nodes = pluralize(case.evidence.plan.skipped, "node", "nodes");
        let message = format!("the swarm is too large for one check, which left out the ports and hosts of {nodes}");
        let remedy = "Test the ports of a node with `swarmlite network check NODE`.";
        all.push(Severity::NotChecked.finding("limit", "", &message, remedy));
    }
    all
}

/// Describes the difference if only two clocks were read, because either may be the wrong one.
fn two_clocks(report: &ConnectivityReport) -> Option<String> {
    let mut clocks: Vec<(i64, &str)> =
        report.nodes.iter().filter_map(|node| Some((node.ahead_ms?, node.name.as_str()))).collect();
    clocks.sort();
    let [(low, behind), (high, ahead)] = clocks[..] else { return None };
    let difference = format_duration(Duration::from_millis(high.abs_diff(low)));
    Some(format!("the clock of {ahead} is {difference} ahead of that of {behind}, so one of them is wrong"))
}

// === impl Case ===

impl Case<'_> {
    fn facts(&self, node: &Node) -> Option<&HostFacts> {
        self.evidence.hosts.get(&node.id)?.as_ref().ok()
    }

    fn system(&self, node: &Node) -> Option<&SystemFacts> {
        self.facts(node)?.system.as_ref()
    }

    fn runs_proxy(&self, node: &Node) -> bool {
        self.snapshot.cluster().is_some_and(|cluster| cluster.spec.policy.is_route_node(node))
    }
}
