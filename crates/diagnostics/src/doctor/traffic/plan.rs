//! Chooses the connections that each node opens. Their number does not grow with the number of services or tasks.

use crate::doctor::{Evidence, expected_routes, uses_tls};
use crate::why::connectivity::{ProbePlan, ProbeResponse};
use crate::why::route_list::RouteStatus;
use control::allocator::endpoint::ingress;
use control::volume_location::node_name;
use model::{
    DataPathReport, NetworkTarget, NodeId, PortConfig, Protocol, PublishMode, Service, Task, TaskState, Timestamp,
    TrafficProbe,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use store::Snapshot;

/// The maximum number of tested ports, and of tested tasks with routes.
const TARGETS_MAX: usize = 16;
/// The maximum number of tasks behind a port that are tested for a listener.
const LISTENERS_MAX: usize = 3;

/// One round of test connections.
#[derive(Debug, Clone, Default)]
pub struct TrafficRound {
    /// The request for each node.
    pub plan: ProbePlan,
    /// The responses of the nodes.
    pub responses: BTreeMap<NodeId, ProbeResponse>,
    pub(super) paths: Vec<Path>,
    /// Whether a running task is behind a published port, even one that cannot be tested.
    pub(super) has_ports: bool,
    /// Whether a working proxy is expected to forward requests.
    pub(super) has_routes: bool,
}

/// A part of the way from a client to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Leg {
    Port,
    PortFromPeer,
    Proxy,
    ProxyFromOutside,
    ProxyToTask,
}

/// A connection, and the node that opens it.
pub(super) type Connection = (NodeId, TrafficProbe);

/// The test of a leg on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Path {
    pub(super) leg: Leg,
    pub(super) node: NodeId,
    /// The destination, for messages.
    pub(super) name: String,
    pub(super) connection: Connection,
    /// Connections to the tasks from their own nodes. They show whether a refusal comes from the application.
    pub(super) listeners: Vec<Connection>,
}

struct Planner<'a> {
    snapshot: &'a Snapshot,
    /// The nodes with real networks that answered the earlier probes, and whether each is behind NAT. Other findings
    /// cover the rest.
    nodes: BTreeMap<&'a NodeId, bool>,
}

impl TrafficRound {
    /// Plans a round. `evidence` must have the results of the connectivity check.
    pub fn new(snapshot: &Snapshot, evidence: &Evidence, now: Timestamp) -> TrafficRound {
        let reports = evidence.probes.iter().filter_map(|(id, response)| Some((id, response.report.as_ref().ok()?)));
        let real = reports.filter(|(_, report)| matches!(report.data_path, DataPathReport::Probed { .. }));
        let planner = Planner { snapshot, nodes: real.map(|(id, report)| (id, report.is_behind_nat)).collect() };
        let mut round = TrafficRound::default();
        planner.add_ports(&mut round);
        planner.add_routes(&mut round, &expected_routes(snapshot, evidence, now));
        let connections = round.paths.iter().flat_map(|path| path.listeners.iter().chain([&path.connection]));
        for (node, probe) in connections.collect::<BTreeSet<_>>() {
            round.plan.requests.entry(node.clone()).or_default().traffic.push(*probe);
        }
        round
    }
}

/// Returns the address at which to test a port. UDP has no handshake, and an allow-from list excludes the test client.
fn testable_address(port: &PortConfig) -> Option<SocketAddr> {
    let any = port.host_ips.is_empty().then_some(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let bound = port.host_ips.iter().copied().filter(IpAddr::is_ipv4).min_by_key(IpAddr::is_loopback);
    let is_testable = port.protocol == Protocol::Tcp && port.published_port != 0 && port.allow_from.is_empty();
    any.or(bound).filter(|_| is_testable).map(|address| SocketAddr::new(address, port.published_port))
}

fn scheme_name(is_tls: bool) -> String {
    if is_tls { "HTTPS" } else { "HTTP" }.to_owned()
}

impl<'a> Planner<'a> {
    /// Returns the tasks that receive a service's connections, with their nodes.
    fn tasks(&self, service: &'a Service) -> Vec<(&'a NodeId, &'a Task)> {
        let tasks = self.snapshot.tasks_of_service(&service.id);
        let ready = tasks.filter(|task| task.should_run() && task.status.state == TaskState::Running);
        let placed = ready.filter_map(|task| Some((task.node_id.as_ref()?, &**task)));
        placed.filter(|(node, _)| self.nodes.contains_key(node)).collect()
    }

    fn task_address(&self, task: &Task, port: u16) -> Option<SocketAddr> {
        let network = ingress(self.snapshot)?;
        let attachment = task.attachments.iter().find(|attachment| attachment.network == network.id)?;
        let address = attachment.addresses.iter().map(|net| net.addr()).find(IpAddr::is_ipv4)?;
        Some(SocketAddr::new(address, port))
    }

    /// Returns false for two nodes behind NAT. The connectivity check judges their path.
    fn are_connected(&self, a: &NodeId, b: &NodeId) -> bool {
        a == b || !(self.nodes[a] && self.nodes[b])
    }

    fn add_ports(&self, round: &mut TrafficRound) {
        let mut all = Vec::new();
        for service in self.snapshot.services() {
            let tasks = self.tasks(service);
            let Some((_, task)) = tasks.first() else { continue };
            let is_on_host = task.spec.networks.iter().any(|request| request.network == NetworkTarget::Host);
            let of_mesh = service.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
            let ports: Vec<&PortConfig> = of_mesh.chain(task.host_ports.iter().filter(|_| !is_on_host)).collect();
            round.has_ports |= !ports.is_empty();
            let testable = ports.into_iter().filter_map(|port| Some((port, testable_address(port)?)));
            all.extend(testable.take(TARGETS_MAX).enumerate().map(|(rank, (port, at))| (rank, at, port, service)));
        }
        // Every service gets a turn before one gets a second.
        all.sort_by_key(|(rank, at, ..)| (*rank, *at));
        for (_, at, port, service) in all.into_iter().take(TARGETS_MAX) {
            self.add_port(round, service, port, at);
        }
    }

    fn add_port(&self, round: &mut TrafficRound, service: &'a Service, port: &PortConfig, at: SocketAddr) {
        let (tasks, name) = (self.tasks(service), format!("{} ({})", at.port(), service.spec.name));
        let is_local = service.local_ports().contains(&port.published_port);
        for &node in self.nodes.keys() {
            let serves = |(host, task): &&(&NodeId, &Task)| match port.mode {
                PublishMode::Ingress => *host == node || !is_local,
                PublishMode::Host => *host == node && task.host_ports.contains(port),
            };
            let backends: Vec<_> = tasks.iter().filter(serves).collect();
            if backends.is_empty() || !backends.iter().all(|(host, _)| self.are_connected(node, host)) {
                continue;
            }
            let listeners = backends.iter().take(LISTENERS_MAX).filter_map(|&&(host, task)| {
                Some((host.clone(), TrafficProbe::Listener(self.task_address(task, port.target_port)?)))
            });
            let (connection, listeners) = ((node.clone(), TrafficProbe::Port(at)), listeners.collect());
            let path = Path { leg: Leg::Port, node: node.clone(), name: name.clone(), connection, listeners };
            let from_peer = self.peer_connection(node, at);
            round.paths.extend(from_peer.map(|connection| Path { leg: Leg::PortFromPeer, connection, ..path.clone() }));
            round.paths.push(path);
        }
    }

    /// Returns a connection from the next node. Unlike the test client's, it meets the rules for the real interface.
    fn peer_connection(&self, node: &NodeId, at: SocketAddr) -> Option<Connection> {
        let is_public = at.ip().is_unspecified() && !self.nodes[node];
        let address = self.snapshot.node(node)?.data_path().filter(|address| is_public && address.is_ipv4())?;
        let peer = self.nodes.keys().copied().filter(|peer| *peer != node).min_by_key(|peer| *peer < node)?;
        Some((peer.clone(), TrafficProbe::PeerPort(SocketAddr::new(address, at.port()))))
    }

    fn add_routes(&self, round: &mut TrafficRound, routes: &'a [RouteStatus]) {
        let (mut targets, mut seen, mut turns) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
        for route in routes {
            for (host, task) in self.tasks(&route.service) {
                let Some(at) = route.port.and_then(|port| self.task_address(task, port)) else { continue };
                if seen.insert((&route.service.id, host)) {
                    let turn: &mut usize = turns.entry(host).or_default();
                    *turn += 1;
                    targets.push((*turn, route, host, at));
                }
            }
        }
        // Every node with tasks gets a turn before one gets a second.
        targets.sort_by_key(|(turn, ..)| *turn);
        targets.truncate(TARGETS_MAX);
        let schemes: BTreeSet<bool> = routes.iter().map(uses_tls).collect();
        for &node in self.nodes.keys().filter(|node| self.has_proxy(node)) {
            round.paths.extend(schemes.iter().filter_map(|&is_tls| self.proxy_from_peer(node, is_tls)));
            round.has_routes |= routes.iter().any(|route| route.port.is_some());
            let mut add = |leg, name: String, probe, listeners| {
                round.paths.push(Path { leg, node: node.clone(), name, connection: (node.clone(), probe), listeners });
            };
            for &is_tls in &schemes {
                for (leg, is_external) in [(Leg::Proxy, false), (Leg::ProxyFromOutside, true)] {
                    add(leg, scheme_name(is_tls), TrafficProbe::Proxy { is_tls, is_external }, Vec::new());
                }
            }
            for &(_, route, host, at) in targets.iter().filter(|(_, _, host, _)| self.are_connected(node, host)) {
                // A database or an SSH server may ban the proxy's address for connections without a login.
                let probe = if route.is_tcp { TrafficProbe::Listener(at) } else { TrafficProbe::Task(at) };
                let name = format!("{} on {}", route.service.spec.name, node_name(self.snapshot, host));
                add(Leg::ProxyToTask, name, probe, vec![(host.clone(), TrafficProbe::Listener(at))]);
            }
        }
    }

    fn proxy_from_peer(&self, node: &NodeId, is_tls: bool) -> Option<Path> {
        let port = self.snapshot.node(node)?.description.as_ref()?.proxy_ports?[usize::from(is_tls)];
        let connection = self.peer_connection(node, (Ipv4Addr::UNSPECIFIED, port).into())?;
        let (node, name) = (node.clone(), scheme_name(is_tls));
        Some(Path { leg: Leg::ProxyFromOutside, node, name, connection, listeners: Vec::new() })
    }

    /// Returns true if the node runs a proxy without a known fault.
    fn has_proxy(&self, id: &NodeId) -> bool {
        self.snapshot.cluster().zip(self.snapshot.node(id)).is_some_and(|(cluster, node)| {
            cluster.spec.policy.is_route_node(node)
                && node.description.as_ref().is_some_and(|description| description.proxy_error.is_none())
        })
    }
}
