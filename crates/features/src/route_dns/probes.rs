//! Plans one round of probes: which node connects to which public addresses and tasks.
//!
//! The cost of a round does not grow with the swarm. Each proxy probes only its next few neighbors, and a few tasks
//! stand for all tasks on their node, because a path to a task is a path between two nodes.

use super::nodes::candidates;
use control::allocator::endpoint::ingress;
use control::routing::WEB_PORTS;
use model::{NodeId, NodeState, ProxyProbe, ServiceId, TaskState};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use store::Snapshot;

/// The maximum number of probed proxies.
const PROXIES_MAX: usize = 32;
/// The number of nodes that probe a public address, if the swarm has that many.
const OBSERVERS: usize = 3;
/// The maximum number of nodes whose tasks are probed.
const HOSTS_MAX: usize = 48;
/// The number of probed tasks on a node. A second one covers for a task that has just stopped.
const TASKS_PER_HOST: usize = 2;

/// The proxy nodes to probe, each with the addresses that DNS failover publishes for it.
pub type ProbedProxies = BTreeMap<NodeId, BTreeSet<IpAddr>>;

/// One round of probes.
#[derive(Debug, Clone, Default)]
pub struct ProbeRound {
    /// The request for each node.
    pub requests: BTreeMap<NodeId, ProxyProbe>,
    pub(super) proxies: ProbedProxies,
    /// The probed tasks on each node.
    pub(super) hosts: BTreeMap<NodeId, BTreeSet<IpAddr>>,
    /// For each service with routes, the nodes in `hosts` that run its tasks.
    pub(super) services: BTreeMap<ServiceId, BTreeSet<NodeId>>,
    /// The services that are probed, but do not decide which proxies get visitors.
    pub(super) nonvoting: BTreeSet<ServiceId>,
    /// Whether the swarm has a certificate for routes, so that visitors need the HTTPS port.
    pub(super) has_certificate: bool,
}

/// Returns the proxies that could get visitors. Without DNS failover, they have no addresses to probe.
pub fn probed_proxies(snapshot: &Snapshot) -> ProbedProxies {
    let Some(cluster) = snapshot.cluster().filter(|cluster| cluster.spec.policy.route_nodes.is_some()) else {
        return ProbedProxies::new();
    };
    let (state, policy) = (&cluster.route_dns, &cluster.spec.policy);
    let mut all = candidates(snapshot, policy);
    all.sort_by_key(|(id, _)| !state.nodes.contains_key(*id) && !state.faults.contains_key(*id));
    // A loopback address would lead each node to itself.
    let is_probed = |address: &IpAddr| policy.route_dns.is_some() && !address.is_loopback();
    let all = all.into_iter().take(PROXIES_MAX);
    all.map(|(id, addresses)| (id.clone(), addresses.into_iter().filter(is_probed).collect::<BTreeSet<_>>())).collect()
}

/// Plans a round for the result of [`probed_proxies`].
pub fn plan_probes(snapshot: &Snapshot, proxies: ProbedProxies) -> ProbeRound {
    let has_certificate = !proxies.is_empty() && snapshot.secrets().any(|secret| secret.spec.is_certificate());
    let mut round = ProbeRound { proxies, has_certificate, ..ProbeRound::default() };
    if !round.proxies.is_empty() {
        round.choose_tasks(snapshot);
    }
    let tasks: BTreeSet<IpAddr> = round.hosts.values().flatten().copied().collect();
    for (index, (id, own)) in round.proxies.iter().enumerate() {
        let neighbors = round.proxies.values().cycle().skip(index + 1).take(OBSERVERS);
        let proxies = web_ports(neighbors.flatten().filter(|address| !own.contains(*address)));
        round
            .requests
            .insert(id.clone(), ProxyProbe { proxies, tasks: tasks.clone(), own: own.clone(), provider: None });
    }
    let is_ready = |id: &NodeId| snapshot.node(id).is_some_and(|node| node.status.state == NodeState::Ready);
    // Other managers help a few proxies to tell which of them is at fault.
    let helpers = snapshot.managers().map(|(node, _)| &node.id);
    let helpers = helpers.filter(|id| !round.proxies.contains_key(*id) && is_ready(id));
    for id in helpers.take((OBSERVERS + 1).saturating_sub(round.proxies.len())) {
        let proxies = web_ports(round.proxies.values().flatten());
        round.requests.insert(id.clone(), ProxyProbe { proxies, ..ProxyProbe::default() });
    }
    // A task's own node shows that the task answers, even if no proxy reaches it.
    for (id, own) in round.hosts.iter().filter(|(id, _)| !round.proxies.contains_key(*id)) {
        round.requests.entry(id.clone()).or_default().tasks.clone_from(own);
    }
    round.requests.retain(|id, request| is_ready(id) && *request != ProxyProbe::default());
    round
}

/// Adds the ports that visitors use. A DNS record cannot send them to a daemon's custom ports.
fn web_ports<'a>(addresses: impl Iterator<Item = &'a IpAddr>) -> BTreeSet<SocketAddr> {
    addresses.flat_map(|address| WEB_PORTS.map(|port| SocketAddr::new(*address, port))).collect()
}

impl ProbeRound {
    /// Chooses among the tasks that get requests. The proxies' own nodes are always included, because a proxy that is
    /// cut off still serves from its local tasks. Stack copies must not outvote other services, so they come last,
    /// and vote only if there are no others.
    fn choose_tasks(&mut self, snapshot: &Snapshot) {
        let Some(ingress) = ingress(snapshot) else { return };
        let mut room = HOSTS_MAX - self.proxies.len();
        let routed = snapshot.services().filter(|service| service.spec.has_routes());
        let (copies, others): (Vec<_>, Vec<_>) = routed.partition(|service| snapshot.is_of_stack_copy(service));
        if !others.is_empty() {
            self.nonvoting = copies.iter().map(|service| service.id.clone()).collect();
        }
        for service in others.into_iter().chain(copies) {
            let tasks = snapshot.tasks_of_service(&service.id);
            for task in tasks.filter(|task| task.should_run() && task.status.state == TaskState::Running) {
                let attachment = task.attachments.iter().find(|attachment| attachment.network == ingress.id);
                let address = attachment.and_then(|attachment| attachment.addresses.first());
                let Some((host, address)) = task.node_id.as_ref().zip(address) else { continue };
                if !self.hosts.contains_key(host) && !self.proxies.contains_key(host) {
                    let Some(left) = room.checked_sub(1) else { continue };
                    room = left;
                }
                let chosen = self.hosts.entry(host.clone()).or_default();
                if chosen.len() < TASKS_PER_HOST {
                    chosen.insert(address.addr());
                }
                self.services.entry(service.id.clone()).or_default().insert(host.clone());
            }
        }
    }
}
