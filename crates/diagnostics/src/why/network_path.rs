//! `network why`: traces a connection from one service to another over the swarm's networks, step by step.

use super::connectivity::{self, ProbePlan, ProbeResponse, pairs};
use super::format::{DisplayNames, join_list};
use super::resolve::{Resolved, Target, resolve};
use control::allocator::endpoint::allocation_error;
use model::{
    EndpointMode, NameKind, Network, NetworkRequest, NetworkTarget, Node, NodeId, Service, Task, TaskState, Timestamp,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

/// The trace of a connection from one service to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionTrace {
    /// The name of the client service.
    pub from: String,
    /// The name of the destination.
    pub to: String,
    /// The requirements of the connection, in order, up to the first that is not met.
    pub steps: Vec<TraceStep>,
    /// The outcome of the connection, in one sentence.
    pub end: String,
    /// Whether the connection reaches a task.
    pub is_open: bool,
    /// The nodes of the source and those of the destination. Both are empty if probes cannot add to the trace.
    pub ends: [BTreeSet<NodeId>; 2],
}

/// One requirement of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceStep {
    /// The kind of requirement.
    pub part: TraceStage,
    /// Whether it is met.
    pub is_ok: bool,
    /// A description of the current state, or of the problem and its remedy.
    pub line: String,
}

/// The requirements of a connection between services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TraceStage {
    /// Both services are on a common network.
    Network,
    /// The destination's name resolves.
    Name,
    /// Tasks behind the name accept connections.
    Tasks,
    /// The nodes of both ends can exchange packets.
    Nodes,
}

/// The maximum number of tasks or nodes that one line lists.
const MAX_NAMED: usize = 5;

struct Tracer<'a> {
    state: &'a Snapshot,
    now: Timestamp,
    names: DisplayNames<'a>,
    from: &'a Service,
    to: &'a Service,
    /// The name that the containers of `from` use for the destination.
    name: &'a str,
    /// The result of resolving `name`, or `None` if `name` does not resolve to the destination.
    resolved: Option<Resolved<'a>>,
}

/// Resolves `name` to a service as the containers of `from` would. `name` is a service name or an alias on a shared
/// network.
pub fn resolve_service<'a>(state: &'a Snapshot, from: &Service, name: &str) -> Option<&'a Arc<Service>> {
    match resolve(state, from, name)?.targets.first()? {
        Target::Service(service) => Some(service),
        Target::Task(_) | Target::Container(_) => None,
    }
}

/// Traces a connection to a service that the containers of `from` address as `name`.
pub fn trace_to_service(state: &Snapshot, from: &Service, to: &Service, name: &str, now: Timestamp) -> ConnectionTrace {
    let is_destination = |target: &Target<'_>| matches!(target, Target::Service(service) if service.id == to.id);
    let resolved = resolve(state, from, name).filter(|resolved| resolved.targets.iter().any(is_destination));
    let tracer = Tracer { state, now, names: DisplayNames(state), from, to, name, resolved };
    let mut steps = Vec::new();
    let end = tracer.trace(&mut steps);
    let is_open = end.is_ok();
    let end = end.unwrap_or_else(|()| match steps.last().map(|s| s.part) {
        Some(TraceStage::Network) if !tracer.shared().is_empty() => {
            "the connection fails: running tasks are not on the shared network yet".into()
        }
        Some(TraceStage::Network) | None => "the connection fails: the services share no network".into(),
        Some(TraceStage::Name) => "the connection fails: the name does not resolve".into(),
        Some(TraceStage::Tasks) => "the connection is refused: the destination has no ready task".into(),
        Some(TraceStage::Nodes) if started(state, from).is_empty() => {
            "the connection fails: the source service has no running task".into()
        }
        Some(TraceStage::Nodes) => "the connection fails: a node has no data path address".into(),
    });
    let ends = match tracer.shared().first() {
        Some(network) if is_open => ends(state, from, network, nodes_of(&tracer.ready(network))),
        _ => Default::default(),
    };
    ConnectionTrace { from: from.spec.name.to_string(), to: to.spec.name.to_string(), steps, end, is_open, ends }
}

/// Traces a connection to a single container, addressed by its name, an alias or its host name. Returns `None` if the
/// name does not resolve to a container.
pub fn trace_to_container(state: &Snapshot, from: &Service, name: &str) -> Option<ConnectionTrace> {
    let names = DisplayNames(state);
    let Resolved { network, targets, .. } = resolve(state, from, name)?;
    let is_ready = |target: &&Target<'_>| match target {
        Target::Task(task) => task.status.state == TaskState::Running && task.should_run(),
        Target::Service(_) | Target::Container(_) => true,
    };
    let (container, attachment, node, end) = match *targets.iter().find(is_ready).or(targets.first())? {
        Target::Service(_) => return None,
        Target::Task(task) => {
            let attachment = task.attachments.iter().find(|a| a.network == network.id)?;
            (names.task(task), attachment, task.node_id.as_ref()?, "")
        }
        Target::Container(standalone) => {
            let container = standalone.container.as_ref().map_or(name, |container| &container.name);
            (container.to_owned(), &standalone.attachment, &standalone.node, ", a standalone container")
        }
    };
    let ends = ends(state, from, network, BTreeSet::from([node.clone()]));
    let (address, node) = (attachment.addresses.first()?.addr(), names.node(node));
    let step = |part, line| TraceStep { part, is_ok: true, line };
    let steps = vec![
        step(TraceStage::Network, format!("both are on {}", network.spec.name)),
        step(TraceStage::Name, format!("{name} resolves to {address}, the address of the container {container}")),
        step(
            TraceStage::Nodes,
            format!("{container} is on node {node}; run `swarmlite network check` to test the paths to it"),
        ),
    ];
    let end = format!("the connection should reach {container}{end}");
    Some(ConnectionTrace { from: from.spec.name.to_string(), to: container, steps, end, is_open: true, ends })
}

/// Returns the value of [`ConnectionTrace::ends`] for a connection to the nodes `to`.
fn ends(state: &Snapshot, from: &Service, network: &Network, to: BTreeSet<NodeId>) -> [BTreeSet<NodeId>; 2] {
    // Probes test the encrypted tunnel only if it carries all traffic.
    if network.spec.is_encrypted() && !connectivity::sends_encrypted(state) {
        return Default::default();
    }
    [nodes_of(&started(state, from)), to]
}

fn nodes_of(tasks: &[&Arc<Task>]) -> BTreeSet<NodeId> {
    tasks.iter().filter_map(|task| task.node_id.clone()).collect()
}

fn running<'a>(state: &'a Snapshot, service: &Service) -> Vec<&'a Arc<Task>> {
    state.tasks_of_service(&service.id).filter(|t| t.status.state == TaskState::Running && t.should_run()).collect()
}

/// Returns the running tasks of a service. If there are none, returns its starting tasks, which are not healthy yet.
fn started<'a>(state: &'a Snapshot, service: &Service) -> Vec<&'a Arc<Task>> {
    let running = running(state, service);
    if running.is_empty() {
        state.tasks_of_service(&service.id).filter(|task| task.awaits_health_check()).collect()
    } else {
        running
    }
}

/// Describes the way between two sets of nodes.
fn describe_way(state: &Snapshot, from: &BTreeSet<NodeId>, to: &BTreeSet<NodeId>, is_encrypted: bool) -> String {
    let named = |ids: &BTreeSet<NodeId>| {
        join_list(&ids.iter().map(|id| DisplayNames(state).node(id)).collect::<Vec<_>>(), "and", MAX_NAMED)
    };
    let data_path = state.cluster().map_or(0, |c| c.data_path_port);
    let port = if is_encrypted { model::encrypted_port(data_path) } else { data_path };
    format!("from {} to {} over {port}/udp", named(from), named(to))
}

// === impl ConnectionTrace ===

impl ConnectionTrace {
    /// Plans the probes between the nodes of both ends, if all traffic is encrypted or one of them may be behind NAT.
    pub fn plan_probes(&self, state: &Snapshot, id: &str) -> Option<ProbePlan> {
        let nodes: BTreeSet<NodeId> = self.ends.iter().flatten().cloned().collect();
        let may_be_behind_nat =
            |id: &NodeId| state.node(id).is_some_and(|node| node.data_path() != node.status.addr.parse().ok());
        let is_needed = connectivity::sends_encrypted(state) || nodes.iter().any(may_be_behind_nat);
        (nodes.len() > 1 && is_needed).then(|| connectivity::plan_probes(state, &nodes, id))
    }

    /// Replaces the last step with the result of the probes, unless they are inconclusive.
    pub fn apply_probes(&mut self, state: &Snapshot, plan: &ProbePlan, responses: &BTreeMap<NodeId, ProbeResponse>) {
        let [from, to] = &self.ends;
        let is_used = |a: &NodeId, b: &NodeId| from.contains(a) && to.contains(b);
        let mut judged = pairs::judge(state, plan, &connectivity::reports(responses));
        judged.retain(|(a, b), _| is_used(a, b) || is_used(b, a));
        // A node that is at both ends needs no path to itself, and each two such nodes share one pair.
        let shared = from.intersection(to).count();
        let is_complete = judged.len() == from.len() * to.len() - shared * (shared + 1) / 2;
        let faults: Vec<String> = pairs::faults(state, &judged).into_iter().map(|fault| fault.line).collect();
        let mtu = judged.values().filter_map(|verdict| verdict.ok()).min();
        let Some(step) = self.steps.last_mut() else { return };
        if !faults.is_empty() {
            let is_total = is_complete && shared == 0 && mtu.is_none();
            let outcome = if is_total { "the connection fails" } else { "some connections fail" };
            (step.is_ok, step.line) = (false, faults.join(". "));
            (self.is_open, self.end) = (false, format!("{outcome}: nodes of the two ends cannot reach each other"));
        } else if let Some(mtu) = mtu.filter(|_| is_complete) {
            let size = if mtu > 0 { format!(" with a path MTU of {mtu}") } else { String::new() };
            step.line = format!("{}, tested{size}", describe_way(state, from, to, true));
        }
    }
}

// === impl Tracer ===

impl<'a> Tracer<'a> {
    /// Checks each requirement until one fails. On success, describes the tasks that the connection reaches.
    fn trace(&self, steps: &mut Vec<TraceStep>) -> Result<String, ()> {
        let mut step = |part, result: Result<String, String>| {
            let is_ok = result.is_ok();
            let line = result.unwrap_or_else(|missing| missing);
            steps.push(TraceStep { part, is_ok, line });
            if is_ok { Ok(()) } else { Err(()) }
        };
        let shared = self.shared();
        step(TraceStage::Network, self.network(&shared))?;
        let network = shared[0];
        step(TraceStage::Name, self.resolves(network))?;
        let ready = self.ready(network);
        step(TraceStage::Tasks, self.tasks(network, &ready))?;
        let clients = started(self.state, self.from);
        step(TraceStage::Nodes, self.nodes(&clients, &ready, network))?;
        let ends: Vec<String> = ready.iter().map(|t| self.names.task(t)).collect();
        Ok(format!("the connection should reach {}", join_list(&ends, "or", MAX_NAMED)))
    }

    /// Returns the networks that both services are on, starting with the one on which the name resolves.
    fn shared(&self) -> Vec<&'a Network> {
        let of_other: BTreeSet<_> = self.to.spec.task.swarm_networks().collect();
        let both = self.from.spec.task.swarm_networks().filter(|id| of_other.contains(id));
        let mut shared: Vec<&Network> = both.filter_map(|id| self.state.network(id)).map(AsRef::as_ref).collect();
        shared.sort_by_key(|network| self.resolved.as_ref().is_none_or(|resolved| resolved.network.id != network.id));
        shared
    }

    fn network(&self, shared: &[&Network]) -> Result<String, String> {
        let (from, to) = (&self.from.spec.name, &self.to.spec.name);
        let Some(network) = shared.first() else { return Err(self.describe_no_shared_network()) };
        let is_attached = |task: &&Arc<Task>| task.attachments.iter().any(|a| a.network == network.id);
        for service in [self.from, self.to] {
            let mut running = running(self.state, service).into_iter().peekable();
            if running.peek().is_some() && !running.any(|t| is_attached(&t)) {
                let name = &service.spec.name;
                return Err(format!(
                    "{from} and {to} are both configured for {}, but the running tasks of {name} are not on it yet: its update has not reached them (`swarmlite service why {name}`)",
                    network.spec.name
                ));
            }
        }
        let others: Vec<String> = shared.iter().skip(1).map(|n| n.spec.name.to_string()).collect();
        let others = if others.is_empty() { String::new() } else { format!("; also on {}", others.join(", ")) };
        let subnets: Vec<String> = network.subnets.iter().map(|s| s.subnet.to_string()).collect();
        let restricted = super::restricted_ports(self.to).map(|line| format!("; {line}, which does not apply here"));
        let restricted = restricted.unwrap_or_default();
        Ok(format!("both are on {} ({}){others}{restricted}", network.spec.name, subnets.join(", ")))
    }

    /// Explains that the services share no network, and how to fix that.
    fn describe_no_shared_network(&self) -> String {
        let on = |service: &Service| {
            let name = |r: &NetworkRequest| match &r.network {
                NetworkTarget::Swarm(id) => self.state.network(id).map_or(id.to_string(), |n| n.spec.name.to_string()),
                NetworkTarget::Host => "host".into(),
                NetworkTarget::Bridge => "bridge".into(),
                NetworkTarget::None => "none".into(),
            };
            let names: Vec<String> = service.spec.task.networks.iter().map(name).collect();
            if names.is_empty() { "no swarm network".to_owned() } else { names.join(", ") }
        };
        let (from, to) = (&self.from.spec.name, &self.to.spec.name);
        let first = |service: &Service| {
            let network = service.spec.task.swarm_networks().find_map(|id| self.state.network(id));
            network.map(|n| n.spec.name.clone())
        };
        let remedy = match (first(self.to), first(self.from)) {
            (Some(network), _) => format!("run `swarmlite service update --network-add {network} {from}`"),
            (None, Some(network)) => format!("run `swarmlite service update --network-add {network} {to}`"),
            (None, None) => "create a network with `swarmlite network create -d overlay`, and add it to both".into(),
        };
        format!("{from} is on {}; {to} is on {}: {remedy}", on(self.from), on(self.to))
    }

    fn resolves(&self, network: &Network) -> Result<String, String> {
        let (to, name, network_name) = (&self.to.spec.name, self.name, &network.spec.name);
        let alias_note =
            if name == to.as_str() { String::new() } else { format!(" (an alias of {to} on {network_name})") };
        let other = |target: &Target<'_>| match target {
            Target::Service(service) if service.id != self.to.id => Some(service.spec.name.to_string()),
            _ => None,
        };
        let others: Vec<String> =
            self.resolved.iter().flat_map(|resolved| &resolved.targets).filter_map(other).collect();
        let others = match &others[..] {
            [] => String::new(),
            others => format!("; the same name also resolves to {}", join_list(others, "and", MAX_NAMED)),
        };
        if self.resolved.as_ref().is_some_and(|resolved| resolved.kind == NameKind::Tasks) {
            return Ok(format!("{name} resolves to the addresses of the tasks of {to}{others}"));
        }
        let has_vip = self.to.spec.endpoint.as_ref().is_none_or(|e| e.mode == EndpointMode::Vip);
        if !has_vip {
            return Ok(format!("{name}{alias_note} resolves to the addresses of its tasks (dnsrr){others}"));
        }
        let address = self.to.endpoint.addresses.iter().find(|a| a.network == network.id);
        match address {
            Some(a) => Ok(format!("{name}{alias_note} resolves to {}, its virtual IP{others}", a.address.addr())),
            None => Err(allocation_error(self.state, self.to)
                .map_or_else(|| format!("{to} has no virtual IP on {network_name} yet"), |error| error.to_string())),
        }
    }

    /// Returns the destination's tasks that accept connections on this network.
    fn ready(&self, network: &Network) -> Vec<&'a Arc<Task>> {
        let is_attached = |t: &&Arc<Task>| t.attachments.iter().any(|a| a.network == network.id);
        started(self.state, self.to).into_iter().filter(is_attached).collect()
    }

    fn tasks(&self, network: &Network, ready: &[&Arc<Task>]) -> Result<String, String> {
        let why = super::explain_service(self.state, self.to, self.now);
        let problem = why.tasks.iter().find(|t| !ready.iter().any(|r| r.id == t.id));
        let problem = problem.map(|t| format!("{}: {}", t.name, t.line));
        if ready.is_empty() {
            let why = problem.unwrap_or_else(|| format!("{} has no tasks", self.to.spec.name));
            return Err(format!("no task is ready; {why}"));
        }
        let describe = |task: &&Arc<Task>| {
            let at = task.attachments.iter().filter(|a| a.network == network.id).flat_map(|a| &a.addresses);
            let at = at.map(|a| a.addr().to_string()).next().unwrap_or_default();
            let node = task.node_id.as_ref().map(|id| self.names.node(id)).unwrap_or_default();
            format!("{} ({at} on node {node})", self.names.task(task))
        };
        let backends: Vec<String> = ready.iter().map(describe).collect();
        let verb = if ready.len() == 1 { "is" } else { "are" };
        let problem = problem.map(|why| format!("; {why}")).unwrap_or_default();
        let is_starting = ready.iter().all(|task| task.status.state == TaskState::Starting);
        let state = if is_starting { "used while starting, as no task is healthy yet" } else { "ready" };
        Ok(format!("{} {verb} {state}{problem}", join_list(&backends, "and", MAX_NAMED)))
    }

    fn nodes(&self, clients: &[&Arc<Task>], ready: &[&Arc<Task>], network: &Network) -> Result<String, String> {
        let (from, to) = (nodes_of(clients), nodes_of(ready));
        if from.is_empty() {
            let name = &self.from.spec.name;
            return Err(format!("no task of {name} is running (`swarmlite service why {name}`)"));
        }
        if let Some(node) = from.first().filter(|_| from.len() == 1 && from == to) {
            return Ok(format!("both ends are on node {}", self.names.node(node)));
        }
        let unaddressed = from.union(&to).find(|id| self.state.node(id).and_then(|n| Node::data_path(n)).is_none());
        if let Some(unaddressed) = unaddressed {
            return Err(format!("node {} has not reported its data path address", self.names.node(unaddressed)));
        }
        let is_encrypted = network.spec.is_encrypted() || connectivity::sends_encrypted(self.state);
        let way = describe_way(self.state, &from, &to, is_encrypted);
        Ok(format!("{way}; run `swarmlite network check` to test whether that port is open"))
    }
}
