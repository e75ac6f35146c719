//! The way from one service to another over the swarm's networks, step by step to where it ends.

use super::resolve::{Resolved, Target, resolve};
use super::words::{Names, listed};
use crate::endpoint::lack;
use model::{
    EndpointMode, NameKind, Network, NetworkRequest, NetworkTarget, Node, NodeId, Service, Task, TaskState, Timestamp,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Snapshot;

/// The way from one service to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Way {
    /// Who connects.
    pub from: String,
    /// To whom.
    pub to: String,
    /// Each thing that a connection needs, in its order, up to the first that is not there.
    pub steps: Vec<WayStep>,
    /// Where a connection ends, in one sentence.
    pub end: String,
    /// It ends at a task.
    pub is_open: bool,
}

/// One thing that a connection needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WayStep {
    /// What it is.
    pub part: Part,
    /// It is there.
    pub is_there: bool,
    /// What there is, or what is missing and what to do about it.
    pub line: String,
}

/// What a connection between services needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// One that both are on.
    Network,
    /// That of the service, and what it resolves to.
    Name,
    /// Those behind the name that take connections.
    Tasks,
    /// Those of both ends, and what is between them.
    Nodes,
}

/// Tasks and nodes that are named, at most.
const NAMED_MAX: usize = 5;

struct Asking<'a> {
    state: &'a Snapshot,
    now: Timestamp,
    names: Names<'a>,
    from: &'a Service,
    to: &'a Service,
    /// What the containers of `from` call the service.
    name: &'a str,
    /// The meaning of that name, if it includes `to`.
    resolved: Option<Resolved<'a>>,
}

/// The service that containers of another one reach by this name: its own, or an alias on a network that they share.
pub fn named<'a>(state: &'a Snapshot, from: &Service, name: &str) -> Option<&'a Arc<Service>> {
    match resolve(state, from, name)?.targets.first()? {
        Target::Service(service) => Some(service),
        Target::Task(_) | Target::Container(_) => None,
    }
}

/// The way to a service, which the containers at its beginning know by `name`.
pub fn way(state: &Snapshot, from: &Service, to: &Service, name: &str, now: Timestamp) -> Way {
    let is_destination = |target: &Target<'_>| matches!(target, Target::Service(service) if service.id == to.id);
    let resolved = resolve(state, from, name).filter(|resolved| resolved.targets.iter().any(is_destination));
    let asking = Asking { state, now, names: Names(state), from, to, name, resolved };
    let mut steps = Vec::new();
    let end = asking.follow(&mut steps);
    let is_open = end.is_ok();
    let end = end.unwrap_or_else(|()| match steps.last().map(|s| s.part) {
        Some(Part::Network) | None => "a connection has no way to go: the two are on no network together".into(),
        Some(Part::Name) => "a connection does not begin: the name leads nowhere".into(),
        Some(Part::Tasks) => "a connection is refused: nobody is there to take it".into(),
        Some(Part::Nodes) => "a connection does not begin: nobody is there to make one".into(),
    });
    Way { from: from.spec.name.to_string(), to: to.spec.name.to_string(), steps, end, is_open }
}

/// The way to a single container, by its name, an alias or its host name; `None` when the name does not resolve to a container.
pub fn way_to_container(state: &Snapshot, from: &Service, name: &str) -> Option<Way> {
    let names = Names(state);
    let Resolved { network, targets, .. } = resolve(state, from, name)?;
    let is_ready = |target: &&Target<'_>| match target {
        Target::Task(task) => task.status.state == TaskState::Running && task.is_wanted(),
        Target::Service(_) | Target::Container(_) => true,
    };
    let (container, attachment, node, end) = match *targets.iter().find(is_ready).or(targets.first())? {
        Target::Service(_) => return None,
        Target::Task(task) => {
            let attachment = task.attachments.iter().find(|a| a.network == network.id)?;
            (names.task(task), attachment, task.node_id.as_ref()?, "")
        }
        Target::Container(plain) => {
            let container = plain.container.as_ref().map_or(name, |container| &container.name);
            (container.to_owned(), &plain.place, &plain.node, ", which is no task of a service")
        }
    };
    let (address, node) = (attachment.addresses.first()?.addr(), names.node(node));
    let step = |part, line| WayStep { part, is_there: true, line };
    let steps = vec![
        step(Part::Network, format!("both are on {}", network.spec.name)),
        step(Part::Name, format!("{name} resolves to {address}, the address of the container {container}")),
        step(Part::Nodes, format!("{container} is on node {node}; `swarmlite network check` tries the ways there")),
    ];
    let end = format!("a connection ends at {container}{end}");
    Some(Way { from: from.spec.name.to_string(), to: container, steps, end, is_open: true })
}

// === impl Asking ===

impl<'a> Asking<'a> {
    /// Goes on for as long as there is a way. The end is a task.
    fn follow(&self, steps: &mut Vec<WayStep>) -> Result<String, ()> {
        let mut step = |part, said: Result<String, String>| {
            let is_there = said.is_ok();
            let line = said.unwrap_or_else(|missing| missing);
            steps.push(WayStep { part, is_there, line });
            if is_there { Ok(()) } else { Err(()) }
        };
        let shared = self.shared();
        step(Part::Network, self.network(&shared))?;
        let network = shared[0];
        step(Part::Name, self.resolves(network))?;
        let ready = self.ready(network);
        step(Part::Tasks, self.tasks(network, &ready))?;
        let askers = self.started(self.from);
        step(Part::Nodes, self.nodes(&askers, &ready, network))?;
        let ends: Vec<String> = ready.iter().map(|t| self.names.task(t)).collect();
        Ok(format!("a connection ends at {}", listed(&ends, "or", NAMED_MAX)))
    }

    /// The networks that both services are on, starting with the one on which the name resolves.
    fn shared(&self) -> Vec<&'a Network> {
        let of_other: BTreeSet<_> = self.to.spec.task.swarm_networks().collect();
        let both = self.from.spec.task.swarm_networks().filter(|id| of_other.contains(id));
        let mut shared: Vec<&Network> = both.filter_map(|id| self.state.network(id)).map(AsRef::as_ref).collect();
        shared.sort_by_key(|network| self.resolved.as_ref().is_none_or(|resolved| resolved.network.id != network.id));
        shared
    }

    fn network(&self, shared: &[&Network]) -> Result<String, String> {
        let (from, to) = (&self.from.spec.name, &self.to.spec.name);
        let Some(network) = shared.first() else { return Err(self.apart()) };
        let is_there = |task: &&Arc<Task>| task.attachments.iter().any(|a| a.network == network.id);
        for service in [self.from, self.to] {
            let mut running = self.running(service).peekable();
            if running.peek().is_some() && !running.any(|t| is_there(&t)) {
                let name = &service.spec.name;
                return Err(format!(
                    "{from} and {to} are both to be on {}, but the tasks of {name} that run are from before that: its update \
                     has not come so far (`swarmlite service why {name}`)",
                    network.spec.name
                ));
            }
        }
        let others: Vec<String> = shared.iter().skip(1).map(|n| n.spec.name.to_string()).collect();
        let others = if others.is_empty() { String::new() } else { format!("; also on {}", others.join(", ")) };
        let subnets: Vec<String> = network.subnets.iter().map(|s| s.subnet.to_string()).collect();
        Ok(format!("both are on {} ({}){others}", network.spec.name, subnets.join(", ")))
    }

    /// Why they share no network, and how they could.
    fn apart(&self) -> String {
        let on = |service: &Service| {
            let name = |r: &NetworkRequest| match &r.network {
                NetworkTarget::Swarm(id) => self.state.network(id).map_or(id.to_string(), |n| n.spec.name.to_string()),
                NetworkTarget::Host => "host".into(),
                NetworkTarget::Bridge => "bridge".into(),
                NetworkTarget::None => "none".into(),
            };
            let names: Vec<String> = service.spec.task.networks.iter().map(name).collect();
            if names.is_empty() { "no network of the swarm".to_owned() } else { names.join(", ") }
        };
        let (from, to) = (&self.from.spec.name, &self.to.spec.name);
        let first = |service: &Service| {
            let network = service.spec.task.swarm_networks().find_map(|id| self.state.network(id));
            network.map(|n| n.spec.name.clone())
        };
        let cure = match (first(self.to), first(self.from)) {
            (Some(network), _) => format!("`swarmlite service update --network-add {network} {from}`"),
            (None, Some(network)) => format!("`swarmlite service update --network-add {network} {to}`"),
            (None, None) => "make a network with `swarmlite network create -d overlay`, and add it to both".into(),
        };
        format!("{from} is on {}; {to} is on {}: {cure}", on(self.from), on(self.to))
    }

    fn resolves(&self, network: &Network) -> Result<String, String> {
        let (to, name, network_name) = (&self.to.spec.name, self.name, &network.spec.name);
        let called = if name == to.as_str() { String::new() } else { format!(" (an alias of {to} on {network_name})") };
        let other = |target: &Target<'_>| match target {
            Target::Service(service) if service.id != self.to.id => Some(service.spec.name.to_string()),
            _ => None,
        };
        let others: Vec<String> =
            self.resolved.iter().flat_map(|resolved| &resolved.targets).filter_map(other).collect();
        let others = match &others[..] {
            [] => String::new(),
            others => format!("; {} answers to that name there, too", listed(others, "and", NAMED_MAX)),
        };
        if self.resolved.as_ref().is_some_and(|resolved| resolved.kind == NameKind::Tasks) {
            return Ok(format!("{name} resolves to the addresses of the tasks of {to}{others}"));
        }
        let has_one = self.to.spec.endpoint.as_ref().is_none_or(|e| e.mode == EndpointMode::Vip);
        if !has_one {
            return Ok(format!("{name}{called} resolves to the addresses of its tasks (dnsrr){others}"));
        }
        let address = self.to.endpoint.addresses.iter().find(|a| a.network == network.id);
        match address {
            Some(a) => Ok(format!("{name}{called} resolves to {}, its virtual address{others}", a.address.addr())),
            None => Err(lack(self.state, self.to)
                .map_or_else(|| format!("{to} has no virtual address on {network_name} yet"), |lack| lack.to_string())),
        }
    }

    fn running(&self, service: &Service) -> impl Iterator<Item = &'a Arc<Task>> {
        let runs = |t: &&Arc<Task>| t.status.state == TaskState::Running && t.is_wanted();
        self.state.tasks_of_service(&service.id).filter(runs)
    }

    /// The running tasks of a service or, while it has none, those that are not healthy yet.
    fn started(&self, service: &Service) -> Vec<&'a Arc<Task>> {
        let running: Vec<_> = self.running(service).collect();
        let is_starting = |t: &&Arc<Task>| t.status.state == TaskState::Starting && t.is_wanted();
        if running.is_empty() {
            self.state.tasks_of_service(&service.id).filter(is_starting).collect()
        } else {
            running
        }
    }

    /// The tasks behind the name.
    fn ready(&self, network: &Network) -> Vec<&'a Arc<Task>> {
        let is_there = |t: &&Arc<Task>| t.attachments.iter().any(|a| a.network == network.id);
        self.started(self.to).into_iter().filter(is_there).collect()
    }

    fn tasks(&self, network: &Network, ready: &[&Arc<Task>]) -> Result<String, String> {
        let why = super::service(self.state, self.to, self.now);
        let amiss = why.tasks.iter().find(|t| !ready.iter().any(|r| r.id == t.id));
        let amiss = amiss.map(|t| format!("{}: {}", t.name, t.line));
        if ready.is_empty() {
            let why = amiss.unwrap_or_else(|| format!("{} has none", self.to.spec.name));
            return Err(format!("no task takes connections; {why}"));
        }
        let place = |task: &&Arc<Task>| {
            let at = task.attachments.iter().filter(|a| a.network == network.id).flat_map(|a| &a.addresses);
            let at = at.map(|a| a.addr().to_string()).next().unwrap_or_default();
            let node = task.node_id.as_ref().map(|id| self.names.node(id)).unwrap_or_default();
            format!("{} ({at} on node {node})", self.names.task(task))
        };
        let places: Vec<String> = ready.iter().map(place).collect();
        let verb = if ready.len() == 1 { "takes" } else { "take" };
        let amiss = amiss.map(|why| format!("; {why}")).unwrap_or_default();
        let is_starting = ready.iter().all(|task| task.status.state == TaskState::Starting);
        let starting = if is_starting { " while no task is healthy" } else { "" };
        Ok(format!("{} {verb} connections{starting}{amiss}", listed(&places, "and", NAMED_MAX)))
    }

    fn nodes(&self, askers: &[&Arc<Task>], ready: &[&Arc<Task>], network: &Network) -> Result<String, String> {
        let nodes = |tasks: &[&Arc<Task>]| tasks.iter().filter_map(|t| t.node_id.clone()).collect::<BTreeSet<NodeId>>();
        let (from, to) = (nodes(askers), nodes(ready));
        if from.is_empty() {
            let name = &self.from.spec.name;
            return Err(format!("no task of {name} runs (`swarmlite service why {name}`)"));
        }
        let named = |ids: &BTreeSet<NodeId>| {
            listed(&ids.iter().map(|id| self.names.node(id)).collect::<Vec<_>>(), "and", NAMED_MAX)
        };
        if from.len() == 1 && from == to {
            return Ok(format!("both ends are on node {}", named(&from)));
        }
        let silent = from.union(&to).find(|id| self.state.node(id).and_then(|n| Node::data_path(n)).is_none());
        if let Some(silent) = silent {
            return Err(format!("node {} has not said where it takes packets from others", self.names.node(silent)));
        }
        let data_path = self.state.cluster().map_or(0, |c| c.data_path_port);
        let port = if network.spec.is_encrypted() { model::encrypted_port(data_path) } else { data_path };
        Ok(format!(
            "from {} to {} over {port}/udp; `swarmlite network check` tries whether that is open",
            named(&from),
            named(&to)
        ))
    }
}
