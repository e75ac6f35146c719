//! Derives findings from the outcomes of the test connections.

use super::plan::{Connection, Leg, Path, TrafficRound};
use crate::doctor::finding::Finding;
use crate::doctor::finding::Severity::{Advice, NotChecked, Problem};
use crate::doctor::{Case, NAMED_MAX};
use crate::why::connectivity::ProbeFailure;
use crate::why::format::join_list;
use control::volume_location::node_name;
use model::{NodeId, TrafficOutcome};
use std::collections::{BTreeMap, BTreeSet};

const PORT_CHECK: &str = "port-traffic";
const ROUTE_CHECK: &str = "route-traffic";
const FIND_CAUSE: &str = "Look for a VPN, firewall or other program that changed the network settings of this node or \
    of the task's node: see `nft list ruleset`, `iptables-save`, `ip rule` and `sysctl net.ipv4.conf` there. If only \
    one service is affected, run `swarmlite service why SERVICE`.";
const OPEN_FIREWALL: &str = "If your clients are affected too, check the firewalls of the host and of your provider.";
const TEST_BY_HAND: &str = "Test from a client, for example with `curl`.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict<'a> {
    Works,
    Broken(&'a str),
    Unknown(&'a str),
}

/// The verdicts on one leg of one node.
#[derive(Default)]
struct Tally<'a> {
    has_success: bool,
    /// The error of each destination that failed.
    broken: BTreeMap<&'a str, &'a str>,
    /// A reason for a missing verdict.
    unknown: Option<&'a str>,
}

impl TrafficRound {
    /// Returns true if a connection failed. A task that has just started or stopped also causes that, so only a second
    /// round can confirm it.
    pub fn has_failures(&self) -> bool {
        self.failures().next().is_some()
    }

    fn failures(&self) -> impl Iterator<Item = (Leg, &NodeId, &str)> {
        let failed = self.paths.iter().filter(|path| matches!(self.judge(path), Some(Verdict::Broken(_))));
        failed.map(|path| (path.leg, &path.node, path.name.as_str()))
    }

    /// Returns the outcome of a connection, or the reason why there is none.
    fn outcome(&self, (node, probe): &Connection) -> Result<&TrafficOutcome, &str> {
        let report = match &self.responses.get(node).ok_or("the node was not asked")?.report {
            Ok(report) => report,
            Err(ProbeFailure::NoAnswer(reason) | ProbeFailure::Failed(reason)) => return Err(reason),
        };
        let mut outcomes = self.plan.requests[node].traffic.iter().zip(&report.traffic);
        let found = outcomes.find(|(sent, _)| *sent == probe);
        found.map(|(_, outcome)| outcome).ok_or("an earlier release cannot send test connections")
    }

    /// Returns `None` if the path does not exist on its node.
    fn judge(&self, path: &Path) -> Option<Verdict<'_>> {
        let listens = |listener| self.outcome(listener) == Ok(&TrafficOutcome::Answered);
        let must_accept =
            path.leg == Leg::ProxyFromOutside || !path.listeners.is_empty() && path.listeners.iter().all(listens);
        Some(match self.outcome(&path.connection) {
            Ok(TrafficOutcome::Answered) => Verdict::Works,
            Ok(TrafficOutcome::Refused) if must_accept => Verdict::Broken("refused, although the server listens"),
            Ok(TrafficOutcome::Refused) => Verdict::Unknown("connections are refused, and the tasks may not listen"),
            Ok(TrafficOutcome::Failed(error)) => Verdict::Broken(error),
            Ok(TrafficOutcome::NotSent(reason)) => Verdict::Unknown(reason),
            Ok(TrafficOutcome::Elsewhere) => return None,
            Err(reason) => Verdict::Unknown(reason),
        })
    }
}

/// Counts the verdicts of the `last` round. A failure counts only if the `first` round had it too.
fn tally<'a>(first: &'a TrafficRound, last: &'a TrafficRound) -> BTreeMap<(Leg, &'a NodeId), Tally<'a>> {
    let (earlier, mut all) = (first.failures().collect::<BTreeSet<_>>(), BTreeMap::<_, Tally<'a>>::new());
    for path in &last.paths {
        let Some(verdict) = last.judge(path) else { continue };
        let tally = all.entry((path.leg, &path.node)).or_default();
        match verdict {
            Verdict::Works => tally.has_success = true,
            Verdict::Broken(error) if earlier.contains(&(path.leg, &path.node, path.name.as_str())) => {
                tally.broken.insert(&path.name, error);
            }
            Verdict::Broken(_) => tally.unknown = Some("a single connection failed"),
            Verdict::Unknown(reason) => tally.unknown = Some(reason),
        }
    }
    all
}

pub(in crate::doctor) fn findings(case: &Case<'_>) -> Vec<Finding> {
    let Some((first, last)) = case.evidence.traffic.first().zip(case.evidence.traffic.last()) else {
        return Vec::new();
    };
    let tallies = tally(first, last);
    let (mut all, mut unknown) = (Vec::new(), BTreeMap::<(&str, &str, &str), BTreeSet<String>>::new());
    for (&(leg, node), tally) in &tallies {
        let name = node_name(case.snapshot, node);
        let is_port = matches!(leg, Leg::Port | Leg::PortFromPeer);
        let (check, tested) = if is_port { (PORT_CHECK, "published ports") } else { (ROUTE_CHECK, "routes") };
        let Some(error) = tally.broken.values().next() else {
            let is_needed = !matches!(leg, Leg::PortFromPeer | Leg::ProxyFromOutside);
            if let Some(reason) = tally.unknown.filter(|_| is_needed && !tally.has_success) {
                unknown.entry((check, tested, reason)).or_default().insert(name.to_owned());
            }
            continue;
        };
        let targets: Vec<String> = tally.broken.keys().map(|target| (*target).to_owned()).collect();
        let targets = join_list(&targets, "and", NAMED_MAX);
        let is_intact = |leg: Leg| tallies.get(&(leg, node)).is_none_or(|other| other.broken.is_empty());
        let system = case.snapshot.node(node).and_then(|node| case.system(node));
        let has_known_rules = system.is_some_and(|system| matches!(system.firewall, Ok(Some(_))));
        let (severity, way, remedy) = match leg {
            Leg::Port => (Problem, format!("through {name} to the published port {targets}"), FIND_CAUSE),
            Leg::ProxyToTask => (Problem, format!("from the proxy's node {name} to {targets}"), FIND_CAUSE),
            Leg::Proxy => {
                let remedy = "Check the node's firewall, and read `journalctl -u swarmlite` there.";
                (Problem, format!("for {targets} to the proxy of {name}"), remedy)
            }
            // A firewall may rightly admit only some clients, such as a load balancer.
            Leg::PortFromPeer if !tally.has_success && is_intact(Leg::Port) => {
                (Advice, format!("from another node to the published port {targets} of {name}"), OPEN_FIREWALL)
            }
            Leg::ProxyFromOutside if !has_known_rules && is_intact(Leg::Proxy) => {
                (Advice, format!("for {targets} from outside {name} to its proxy"), OPEN_FIREWALL)
            }
            Leg::PortFromPeer | Leg::ProxyFromOutside => continue,
        };
        all.push(severity.finding(check, name, &format!("a test connection {way} fails: {error}"), remedy));
    }
    for ((check, tested, reason), names) in unknown {
        let names = join_list(&Vec::from_iter(names), "and", NAMED_MAX);
        let message = format!("it is unknown whether {tested} work on {names}: {reason}");
        all.push(NotChecked.finding(check, "", &message, TEST_BY_HAND));
    }
    let is_untested = |leg: Leg| tallies.keys().all(|(tested, _)| *tested != leg);
    if last.has_ports && is_untested(Leg::Port) {
        let message = "no published port was tested: that needs a fixed TCP port on a node's IPv4 address, without an \
                       allow-from list";
        all.push(NotChecked.finding(PORT_CHECK, "", message, TEST_BY_HAND));
    }
    if last.has_routes && is_untested(Leg::ProxyToTask) {
        let message = "the path from the proxy to tasks was not tested: no service with a route has a running task";
        all.push(NotChecked.finding(ROUTE_CHECK, "", message, "Run the check again while one does."));
    }
    all
}
