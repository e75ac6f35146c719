//! `network check`: decides which nodes to probe, and diagnoses blocked network paths from their reports.

pub(super) mod pairs;

use super::format::{DisplayNames, format_duration, join_list};
use model::{DataPathReport, EncryptionStage, Node, NodeId, NodeState, ProbePeer, ProbeReport, ProbeRequest};
use pairs::Pairs;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// The probes of a connectivity check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProbePlan {
    /// The probe request for each node.
    pub requests: BTreeMap<NodeId, ProbeRequest>,
    /// The nodes that are not probed because they are unavailable, with the reason.
    pub unavailable: BTreeMap<NodeId, String>,
    /// The number of nodes that are skipped because the swarm is too large.
    pub skipped: usize,
}

/// A node's response to a probe request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeResponse {
    /// The node's report, or the reason why there is none.
    pub report: Result<ProbeReport, ProbeFailure>,
    /// How far the node's clock is ahead of this manager's, in milliseconds.
    pub ahead_ms: i64,
}

/// The reason why a node sent no report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeFailure {
    /// The node was unavailable, or did not answer in time.
    NoAnswer(String),
    /// The node answered with an error.
    Failed(String),
}

/// The result of a connectivity check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectivityReport {
    /// The result for each node. Nodes with a fault come first.
    pub nodes: Vec<NodeConnectivity>,
    /// One line for each fault, with its remedy.
    pub faults: Vec<String>,
    /// The same faults, with their kinds and nodes.
    pub details: Vec<Fault>,
}

/// A fault that a connectivity check found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The kind.
    pub kind: FaultKind,
    /// The nodes that it involves.
    pub nodes: BTreeSet<NodeId>,
    /// The description and the remedy.
    pub line: String,
}

/// The kind of a [`Fault`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// A node is not ready.
    Unavailable,
    /// A ready node sent no report.
    Unresponsive,
    /// A port is blocked.
    Ports,
    /// A path drops large packets.
    Mtu,
    /// A node cannot set up its networks.
    DataPath,
    /// A node behind NAT needs another address or encrypted traffic.
    Nat,
    /// Nodes are behind different NAT routers.
    SeparateRouters,
    /// A clock differs from the others.
    Clock,
}

/// The result of a connectivity check for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConnectivity {
    /// The node's ID.
    pub node: NodeId,
    /// The node's host name.
    pub name: String,
    /// The paths from this node to the managers' control ports.
    pub control: Option<PathCount>,
    /// The gossip paths from other nodes to this one.
    pub gossip: Option<PathCount>,
    /// The overlay network paths from other nodes to this one.
    pub data_path: Option<PathCount>,
    /// The largest container packet, in bytes, that arrives intact on every open path to and from this node.
    pub mtu: Option<u32>,
    /// The smallest MTU of the encrypted tunnel's paths to other nodes, in bytes. `None` unless all traffic is
    /// encrypted.
    pub path_mtu: Option<u32>,
    /// Whether a router replaces the node's address.
    pub is_behind_nat: bool,
    /// How far the node's clock is ahead of the median, in milliseconds.
    pub ahead_ms: Option<i64>,
    /// Whether a fault involves this node.
    pub is_at_fault: bool,
}

/// The number of open paths among those that were probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PathCount {
    /// The paths on which a probe arrived.
    pub open: usize,
    /// The paths that were probed.
    pub tried: usize,
}

/// The largest clock offset that is not reported as a fault. Smaller offsets may just be the latency of the probe
/// responses.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(1);
/// The encapsulation overhead of a container's packet between nodes, over IPv4 and over IPv6.
const TUNNEL_OVERHEAD: [u32; 2] = [50, 70];
/// The maximum number of nodes that one line lists by name.
const MAX_NAMED: usize = 4;

/// The probe results for one kind of one-way UDP traffic.
struct UdpPaths {
    /// The name of the traffic in messages.
    traffic: &'static str,
    port: String,
    /// How to use another port.
    remedy: &'static str,
    /// The probed paths, as (sender, receiver).
    tried: BTreeSet<(NodeId, NodeId)>,
    /// The paths that are blocked.
    blocked: BTreeSet<(NodeId, NodeId)>,
}

struct Diagnosis<'a> {
    state: &'a Snapshot,
    names: DisplayNames<'a>,
    plan: &'a ProbePlan,
    reports: BTreeMap<&'a NodeId, &'a ProbeReport>,
    pairs: Pairs,
    faults: Vec<Fault>,
}

/// Returns whether nodes send all their traffic through the encrypted tunnel.
pub(super) fn sends_encrypted(state: &Snapshot) -> bool {
    state.cluster().is_some_and(|cluster| cluster.encryption >= EncryptionStage::Sending)
}

/// Returns the reports of the nodes that sent one.
pub(super) fn reports(responses: &BTreeMap<NodeId, ProbeResponse>) -> BTreeMap<&NodeId, &ProbeReport> {
    responses.iter().filter_map(|(id, response)| Some((id, response.report.as_ref().ok()?))).collect()
}

/// Plans the probes. If `about` has several nodes, the plan tests the paths between them. If it has one, the plan tests
/// that node's paths to and from all others. If it is empty, the plan tests all paths.
pub fn plan_probes(state: &Snapshot, about: &BTreeSet<NodeId>, id: &str) -> ProbePlan {
    let is_named = |node: &Node| about.contains(&node.id);
    let mut nodes: Vec<&Node> = state.nodes().map(AsRef::as_ref).filter(|n| about.len() < 2 || is_named(n)).collect();
    // In a large swarm, prefer the named nodes, and then the managers, which every node must reach.
    nodes.sort_by_key(|n| (!is_named(n), n.manager.is_none()));
    let skipped = nodes.len().saturating_sub(ProbeRequest::PEERS_MAX);
    nodes.truncate(ProbeRequest::PEERS_MAX);
    let (available, unavailable): (Vec<&Node>, Vec<&Node>) =
        nodes.iter().partition(|n| n.status.state == NodeState::Ready);
    let data_path_port = state.cluster().map_or(0, |c| c.data_path_port);
    let checks_paths = sends_encrypted(state);
    let encrypted = !checks_paths && state.networks().any(|network| network.spec.is_encrypted());
    let request_for = |node: &&Node| {
        let others =
            available.iter().filter(|n| n.id != node.id && (about.len() != 1 || is_named(n) || is_named(node)));
        let (id, peers) = (id.to_owned(), others.map(|n| peer(n)).collect());
        let seen_at = node.status.addr.parse().ok();
        let request = ProbeRequest { id, data_path_port, encrypted, checks_paths, seen_at, peers, traffic: Vec::new() };
        (node.id.clone(), request)
    };
    ProbePlan {
        requests: available.iter().map(request_for).collect(),
        unavailable: unavailable.iter().map(|n| (n.id.clone(), control::scheduler::unavailable(n))).collect(),
        skipped,
    }
}

fn peer(node: &Node) -> ProbePeer {
    ProbePeer {
        node: node.id.clone(),
        addr: node.status.addr.parse().ok(),
        control: node.manager.as_ref().and_then(|m| m.addr.parse().ok()),
        data_path: node.data_path(),
    }
}

/// Diagnoses faults from the nodes' responses.
pub fn diagnose(state: &Snapshot, plan: &ProbePlan, responses: &BTreeMap<NodeId, ProbeResponse>) -> ConnectivityReport {
    let reports = reports(responses);
    let pairs = pairs::judge(state, plan, &reports);
    let mut diagnosis = Diagnosis { state, names: DisplayNames(state), plan, reports, pairs, faults: Vec::new() };
    diagnosis.check_unresponsive(responses);
    diagnosis.check_control_port();
    let (gossip, data_path) = (diagnosis.gossip(), diagnosis.data_path());
    diagnosis.check_paths(&gossip);
    diagnosis.check_paths(&data_path);
    diagnosis.check_paths(&diagnosis.encrypted());
    diagnosis.check_pairs();
    let mtus = diagnosis.mtus();
    let clocks = diagnosis.clocks(responses);
    let at_fault: BTreeSet<&NodeId> = diagnosis.faults.iter().flat_map(|fault| &fault.nodes).collect();
    let row = |node: &NodeId| {
        let report = diagnosis.reports.get(node);
        let control = report.map(|r| &r.control).filter(|c| !c.is_empty());
        let verdicts = pairs::of_node(&diagnosis.pairs, node);
        let path_mtus = || verdicts.iter().filter_map(|(_, verdict)| verdict.ok());
        let plain = data_path.paths_to(node).unwrap_or_default();
        let paths = PathCount { open: plain.open + path_mtus().count(), tried: plain.tried + verdicts.len() };
        NodeConnectivity {
            name: diagnosis.names.node(node),
            control: control
                .map(|c| PathCount { open: c.values().filter(|reason| reason.is_none()).count(), tried: c.len() }),
            gossip: gossip.paths_to(node),
            data_path: (paths.tried > 0).then_some(paths),
            mtu: mtus.get(node).copied(),
            path_mtu: path_mtus().filter(|mtu| *mtu > 0).min(),
            is_behind_nat: diagnosis.is_behind_nat(node),
            ahead_ms: clocks.get(node).copied(),
            is_at_fault: at_fault.contains(node),
            node: node.clone(),
        }
    };
    let mut nodes: Vec<NodeConnectivity> = plan.requests.keys().chain(plan.unavailable.keys()).map(row).collect();
    nodes.sort_by(|a, b| (!a.is_at_fault, &a.name, &a.node).cmp(&(!b.is_at_fault, &b.name, &b.node)));
    let faults = diagnosis.faults.iter().map(|fault| fault.line.clone()).collect();
    ConnectivityReport { nodes, faults, details: diagnosis.faults }
}

/// Like [`plan_probes`], but probes the encrypted port even if no network uses it yet.
pub fn plan_encryption_probes(state: &Snapshot, about: &BTreeSet<NodeId>, id: &str) -> ProbePlan {
    let mut plan = plan_probes(state, about, id);
    plan.requests.values_mut().for_each(|request| request.encrypted = !request.checks_paths);
    plan
}

/// Returns one line for each reason not to turn on the policy `encryption=all`: the paths that pass only unencrypted
/// packets, and the ready nodes that could not be checked.
pub fn encryption_faults(
    state: &Snapshot,
    plan: &ProbePlan,
    responses: &BTreeMap<NodeId, ProbeResponse>,
) -> Vec<String> {
    let (names, reports) = (DisplayNames(state), reports(responses));
    let mut diagnosis = Diagnosis { state, names, plan, reports, pairs: Pairs::new(), faults: Vec::new() };
    diagnosis.check_unresponsive(responses);
    let plain = diagnosis.data_path();
    let encrypted = diagnosis.encrypted().without(|from, to, _| {
        // A router drops probes, but admits the tunnel's replies.
        let enters_router = diagnosis.is_behind_nat(to) && !diagnosis.is_behind_nat(from);
        enters_router || plain.blocked.contains(&(from.clone(), to.clone()))
    });
    diagnosis.check_paths(&encrypted);
    diagnosis.faults.into_iter().filter(|fault| fault.kind != FaultKind::Unavailable).map(|fault| fault.line).collect()
}

// === impl UdpPaths ===

impl UdpPaths {
    /// Forgets the paths for which `is_excluded` holds. It receives the sender, the receiver and whether it is blocked.
    fn without(mut self, is_excluded: impl Fn(&NodeId, &NodeId, bool) -> bool) -> UdpPaths {
        self.tried.retain(|path| !is_excluded(&path.0, &path.1, self.blocked.contains(path)));
        self.blocked.retain(|path| self.tried.contains(path));
        self
    }

    fn paths_to(&self, node: &NodeId) -> Option<PathCount> {
        let count_incoming = |paths: &BTreeSet<(NodeId, NodeId)>| paths.iter().filter(|(_, to)| to == node).count();
        let tried = count_incoming(&self.tried);
        (tried > 0).then(|| PathCount { open: tried - count_incoming(&self.blocked), tried })
    }
}

// === impl Diagnosis ===

impl Diagnosis<'_> {
    fn fault<'n>(&mut self, kind: FaultKind, nodes: impl IntoIterator<Item = &'n NodeId>, line: String) {
        self.faults.push(Fault { kind, nodes: nodes.into_iter().cloned().collect(), line });
    }

    fn named<'n>(&self, nodes: impl IntoIterator<Item = &'n NodeId>, word: &str) -> String {
        let names: Vec<String> = nodes.into_iter().map(|id| self.names.node(id)).collect();
        join_list(&names, word, MAX_NAMED)
    }

    fn is_behind_nat(&self, node: &NodeId) -> bool {
        self.reports.get(node).is_some_and(|report| report.is_behind_nat)
    }

    fn checks_paths(&self, node: &NodeId) -> bool {
        self.plan.requests.get(node).is_some_and(|request| request.checks_paths)
    }

    /// Returns whether the probes on the ports of the data path are irrelevant for two nodes.
    fn is_judged_as_pair(&self, a: &NodeId, b: &NodeId) -> bool {
        self.checks_paths(a) || self.pairs.contains_key(&(a.min(b).clone(), a.max(b).clone()))
    }

    /// Reports the pairs that cannot connect, and the nodes that did not check their encrypted paths.
    fn check_pairs(&mut self) {
        self.faults.extend(pairs::faults(self.state, &self.pairs));
        let is_unchecked = |node: &NodeId, report: &ProbeReport| {
            self.checks_paths(node)
                && report.paths.is_none()
                && matches!(report.data_path, DataPathReport::Probed { .. })
        };
        let unchecked: Vec<NodeId> = self
            .reports
            .iter()
            .filter(|(node, report)| is_unchecked(node, report))
            .map(|(node, _)| NodeId::clone(node))
            .collect();
        for node in unchecked {
            let line = format!(
                "{} did not test its encrypted paths: upgrade it if it runs an earlier release, and otherwise check \
                 that its data path process is running",
                self.names.node(&node)
            );
            self.fault(FaultKind::DataPath, [&node], line);
        }
    }

    /// Reports the nodes that are unavailable or did not respond.
    fn check_unresponsive(&mut self, responses: &BTreeMap<NodeId, ProbeResponse>) {
        let managers = self.state.managers().map(|(_, m)| format!("{}/tcp", m.addr));
        let managers = join_list(&managers.collect::<Vec<_>>(), "or", MAX_NAMED);
        let remedy = format!("check that its daemon is running and can reach a manager at {managers}");
        for (node, reason) in &self.plan.unavailable {
            let line = format!("{} is unavailable: {reason}; {remedy}", self.names.node(node));
            self.fault(FaultKind::Unavailable, [node], line);
        }
        for (node, response) in responses {
            if let Err(failure) = &response.report {
                let name = self.names.node(node);
                let line = match failure {
                    ProbeFailure::NoAnswer(reason) => format!("{name} could not be checked ({reason}): {remedy}"),
                    ProbeFailure::Failed(reason) => format!("{name} could not be checked: {reason}"),
                };
                self.fault(FaultKind::Unresponsive, [node], line);
            }
        }
    }

    /// Reports the managers that nodes cannot reach.
    fn check_control_port(&mut self) {
        let mut failed: BTreeMap<&NodeId, Vec<(&NodeId, &str)>> = BTreeMap::new();
        let mut tried: BTreeMap<&NodeId, usize> = BTreeMap::new();
        for (from, report) in &self.reports {
            for (manager, reason) in &report.control {
                *tried.entry(manager).or_default() += 1;
                if let Some(reason) = reason {
                    failed.entry(manager).or_default().push((from, reason));
                }
            }
        }
        for (manager, failures) in failed {
            let all = failures.len() > 1 && tried.get(manager) == Some(&failures.len());
            let addr = self.state.node(manager).and_then(|n| n.manager.as_ref()).map_or("", |m| m.addr.as_str());
            let subject =
                if all { "no node".to_owned() } else { self.named(failures.iter().map(|(from, _)| *from), "and") };
            let verb = match (all, failures.len()) {
                (true, _) => "can reach",
                (false, 1) => "cannot reach",
                (false, _) => "cannot reach",
            };
            let (name, reason) = (self.names.node(manager), failures[0].1);
            let line = format!(
                "{subject} {verb} the control port of {name}, {addr}/tcp ({reason}): check that its daemon is running \
                 and the port is open to all nodes"
            );
            let nodes: Vec<&NodeId> =
                if all { vec![manager] } else { failures.iter().map(|(from, _)| *from).chain([manager]).collect() };
            self.fault(FaultKind::Ports, nodes, line);
        }
    }

    /// Collects the paths on which one node listened while another sent.
    fn collect_paths(
        &self,
        (traffic, port): (&'static str, String),
        received: impl Fn(&ProbeReport, &NodeId) -> Option<bool>,
        sends: impl Fn(&ProbeReport) -> bool,
    ) -> UdpPaths {
        let remedy = "a new swarm can use another (`swarmlite swarm init --data-path-port`)";
        let mut packets = UdpPaths { traffic, port, remedy, tried: BTreeSet::new(), blocked: BTreeSet::new() };
        for (to, report) in &self.reports {
            let peers = self.plan.requests.get(*to).map_or(&[][..], |q| &q.peers);
            for from in peers.iter().map(|p| &p.node).filter(|from| self.reports.get(from).is_some_and(|r| sends(r))) {
                let Some(received) = received(report, from) else { continue };
                let path = (from.clone(), (*to).clone());
                packets.tried.insert(path.clone());
                if !received {
                    packets.blocked.insert(path);
                }
            }
        }
        packets
    }

    fn gossip(&self) -> UdpPaths {
        let received =
            |report: &ProbeReport, from: &NodeId| report.gossip.as_ref().map(|received| received.contains(from));
        let port = self.reports.values().next().map_or(0, |r| r.gossip_port);
        let paths = self.collect_paths(("gossip", format!("{port}/udp")), received, |r| r.gossip.is_some());
        // A router admits only replies, which probes are not, and a node behind one also works without gossip.
        let paths =
            paths.without(|from, to, is_blocked| is_blocked && (self.is_behind_nat(from) || self.is_behind_nat(to)));
        UdpPaths { remedy: "choose another with the daemon's --gossip-port", ..paths }
    }

    fn data_path(&self) -> UdpPaths {
        let port = self.state.cluster().map_or(0, |c| c.data_path_port);
        let received = |report: &ProbeReport, from: &NodeId| match &report.data_path {
            DataPathReport::Probed { from: received, .. } => Some(received.contains_key(from)),
            _ => None,
        };
        let sends = |r: &ProbeReport| matches!(r.data_path, DataPathReport::Probed { .. });
        self.collect_paths(("overlay network traffic", format!("{port}/udp")), received, sends)
            .without(|from, to, _| self.is_judged_as_pair(from, to))
    }

    fn encrypted(&self) -> UdpPaths {
        let port = self.state.cluster().map_or(0, |c| model::encrypted_port(c.data_path_port));
        let received =
            |report: &ProbeReport, from: &NodeId| report.encrypted.as_ref().map(|received| received.contains(from));
        self.collect_paths(("encrypted network traffic", format!("{port}/udp")), received, |r| r.encrypted.is_some())
            .without(|from, to, _| self.is_judged_as_pair(from, to))
    }

    /// Reports one line per suspected firewall. A firewall on a node blocks all of that node's paths in one direction.
    fn check_paths(&mut self, packets: &UdpPaths) {
        let UdpPaths { traffic, port, remedy, tried, blocked } = packets;
        if blocked.is_empty() {
            return;
        }
        let nodes: BTreeSet<&NodeId> = tried.iter().flat_map(|(from, to)| [from, to]).collect();
        if blocked == tried && nodes.len() > 2 {
            let line = format!(
                "no node receives {traffic} from any other: open {port} between all nodes. If your platform reserves \
                 this port, {remedy}"
            );
            return self.fault(FaultKind::Ports, nodes, line);
        }
        let all_of = |is_its: &dyn Fn(&(NodeId, NodeId)) -> bool| {
            let its: Vec<_> = tried.iter().filter(|path| is_its(path)).collect();
            its.len() > 1 && its.iter().all(|path| blocked.contains(*path))
        };
        let no_inbound: BTreeSet<&NodeId> = nodes.iter().copied().filter(|n| all_of(&|(_, to)| to == *n)).collect();
        let no_outbound: BTreeSet<&NodeId> =
            nodes.iter().copied().filter(|n| all_of(&|(from, _)| from == *n)).collect();
        for node in &no_inbound {
            let name = self.names.node(node);
            self.fault(
                FaultKind::Ports,
                [*node],
                format!("{name} receives no {traffic} from any node: open {port} on {name} for all nodes"),
            );
        }
        for node in no_outbound.difference(&no_inbound) {
            let name = self.names.node(node);
            let line = format!("no node receives {traffic} from {name}: allow {name} to send to {port} on all nodes");
            self.fault(FaultKind::Ports, [*node], line);
        }
        let mut rest: BTreeMap<&NodeId, Vec<&NodeId>> = BTreeMap::new();
        for (from, to) in blocked.iter().filter(|(from, to)| !no_inbound.contains(to) && !no_outbound.contains(from)) {
            rest.entry(to).or_default().push(from);
        }
        for (to, from) in rest {
            let (name, others) = (self.names.node(to), self.named(from.iter().copied(), "or"));
            let line =
                format!("{name} receives no {traffic} from {others}: allow that traffic to reach {port} on {name}");
            self.fault(FaultKind::Ports, from.into_iter().chain([to]), line);
        }
    }

    /// Returns the usable container MTU of each node, and reports the paths that drop large packets.
    fn mtus(&mut self) -> BTreeMap<NodeId, u32> {
        let mut own: Vec<(String, Vec<NodeId>)> = Vec::new();
        let mut fits: BTreeMap<NodeId, u32> = BTreeMap::new();
        let mut short: BTreeMap<(u32, u32), BTreeSet<(&NodeId, &NodeId)>> = BTreeMap::new();
        for (to, report) in &self.reports {
            let name = self.names.node(to);
            let received = match &report.data_path {
                DataPathReport::Probed { from, error: trouble, .. } => {
                    let line = |reason| format!("failed to configure networks in the kernel of {name}: {reason}");
                    own.extend(trouble.as_ref().map(|reason| (line(reason), vec![(*to).clone()])));
                    from
                }
                DataPathReport::Unavailable(reason) => {
                    let line = format!("{name} cannot use swarm networks: {reason}");
                    own.push((line, vec![(*to).clone()]));
                    continue;
                }
                DataPathReport::Simulated => continue,
            };
            for (from, length) in received.iter().filter(|(from, _)| !self.is_judged_as_pair(from, to)) {
                let Some(DataPathReport::Probed { mtu, .. }) = self.reports.get(from).map(|r| &r.data_path) else {
                    continue;
                };
                // Releases up to 0.3.0 report the total size of probes that their kernel has merged.
                let inner = length.min(mtu).saturating_sub(self.overhead(to));
                for node in [*to, from] {
                    let known = fits.entry(node.clone()).or_insert(inner);
                    *known = inner.min(*known);
                }
                if length < mtu {
                    short.entry((*length, *mtu)).or_default().insert((from, to));
                }
            }
        }
        let lines: Vec<(String, Vec<NodeId>)> = short.into_iter().map(|((length, mtu), paths)| {
            let (from, to): (BTreeSet<&NodeId>, BTreeSet<&NodeId>) = paths.iter().copied().unzip();
            let inner = length.saturating_sub(to.iter().next().map_or(0, |to| self.overhead(to)));
            let line = format!(
                "packets of {mtu} bytes from {} do not arrive intact at {}, but packets of {length} bytes do: use the same MTU on all links between them, or create networks with --opt com.docker.network.driver.mtu={inner}",
                self.named(from.iter().copied(), "and"),
                self.named(to.iter().copied(), "and"),
            );
            (line, from.union(&to).map(|n| (*n).clone()).collect())
        }).collect();
        for (kind, faults) in [(FaultKind::DataPath, own), (FaultKind::Mtu, lines)] {
            for (line, nodes) in faults {
                self.fault(kind, &nodes, line);
            }
        }
        fits
    }

    fn overhead(&self, node: &NodeId) -> u32 {
        let is_ipv6 = self.state.node(node).and_then(|n| n.data_path()).is_some_and(|addr| addr.is_ipv6());
        TUNNEL_OVERHEAD[usize::from(is_ipv6)]
    }

    /// Returns each clock's offset from the median, and reports large offsets. The querying manager's clock is not the
    /// reference, because it may be wrong itself.
    fn clocks(&mut self, responses: &BTreeMap<NodeId, ProbeResponse>) -> BTreeMap<NodeId, i64> {
        let responded = responses.iter().filter(|(_, a)| a.report.is_ok());
        let mut ahead: BTreeMap<NodeId, i64> = responded.map(|(id, a)| (id.clone(), a.ahead_ms)).collect();
        let mut sorted: Vec<i64> = ahead.values().copied().collect();
        sorted.sort();
        let median = sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or_default();
        ahead.values_mut().for_each(|ms| *ms = ms.saturating_sub(median));
        for (node, ms) in &ahead {
            let offset = Duration::from_millis(ms.unsigned_abs());
            if offset > MAX_CLOCK_OFFSET {
                let (name, offset) = (self.names.node(node), format_duration(offset));
                let side = if *ms > 0 { "ahead of" } else { "behind" };
                let line = format!(
                    "the clock of {name} is {offset} {side} the other nodes: synchronize it with NTP, because certificates and logs depend on it"
                );
                self.fault(FaultKind::Clock, [node], line);
            }
        }
        ahead
    }
}

#[cfg(test)]
mod tests;
