//! `network why`: traces a connection from one service to another over the swarm's networks, step by step.

use super::format::{DisplayNames, join_list};
use super::resolve::{Resolved, Target, resolve};
use control::allocator::endpoint::allocation_error;
use model::{
    EndpointMode, NameKind, Network, NetworkRequest, NetworkTarget, Node, NodeId, Service, Task, TaskState, Timestamp,
};
use std::collections::BTreeSet;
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
        Some(TraceStage::Nodes) if tracer.started(from).is_empty() => {
            "the connection fails: the source service has no running task".into()
        }
        Some(TraceStage::Nodes) => "the connection fails: a node has no data path address".into(),
    });
    ConnectionTrace { from: from.spec.name.to_string(), to: to.spec.name.to_string(), steps, end, is_open }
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
    Some(ConnectionTrace { from: from.spec.name.to_string(), to: container, steps, end, is_open: true })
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
        let clients = self.started(self.from);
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
            let mut running = self.running(service).peekable();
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

    fn running(&self, service: &Service) -> impl Iterator<Item = &'a Arc<Task>> {
        let runs = |t: &&Arc<Task>| t.status.state == TaskState::Running && t.should_run();
        self.state.tasks_of_service(&service.id).filter(runs)
    }

    /// Returns the running tasks of a service. If there are none, returns its starting tasks, which are not healthy
    /// yet.
    fn started(&self, service: &Service) -> Vec<&'a Arc<Task>> {
        let running: Vec<_> = self.running(service).collect();
        if running.is_empty() {
            self.state.tasks_of_service(&service.id).filter(|task| task.awaits_health_check()).collect()
        } else {
            running
        }
    }

    /// Returns the destination's tasks that accept connections on this network.
    fn ready(&self, network: &Network) -> Vec<&'a Arc<Task>> {
        let is_attached = |t: &&Arc<Task>| t.attachments.iter().any(|a| a.network == network.id);
        self.started(self.to).into_iter().filter(is_attached).collect()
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
        let nodes = |tasks: &[&Arc<Task>]| tasks.iter().filter_map(|t| t.node_id.clone()).collect::<BTreeSet<NodeId>>();
        let (from, to) = (nodes(clients), nodes(ready));
        if from.is_empty() {
            let name = &self.from.spec.name;
            return Err(format!("no task of {name} is running (`swarmlite service why {name}`)"));
        }
        let named = |ids: &BTreeSet<NodeId>| {
            join_list(&ids.iter().map(|id| self.names.node(id)).collect::<Vec<_>>(), "and", MAX_NAMED)
        };
        if from.len() == 1 && from == to {
            return Ok(format!("both ends are on node {}", named(&from)));
        }
        let unaddressed = from.union(&to).find(|id| self.state.node(id).and_then(|n| Node::data_path(n)).is_none());
        if let Some(unaddressed) = unaddressed {
            return Err(format!("node {} has not reported its data path address", self.names.node(unaddressed)));
        }
        let data_path = self.state.cluster().map_or(0, |c| c.data_path_port);
        let port = if network.spec.is_encrypted() { model::encrypted_port(data_path) } else { data_path };
        Ok(format!(
            "from {} to {} over {port}/udp; run `swarmlite network check` to test whether that port is open",
            named(&from),
            named(&to)
        ))
    }
}
