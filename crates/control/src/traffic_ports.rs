//! Compares the container ports that receive a service's traffic with those that its tasks have open.

use crate::eligibility::is_down;
use model::{Listeners, PortCheck, Protocol, Service, ServiceSpec, Task, TaskState};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// A way in which traffic reaches a service. It identifies a container port across versions of the spec.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entrance {
    /// A native route, by its host and path.
    Route(String),
    /// A Traefik service, by its port's label. The label is empty if none sets a port.
    Traefik(String),
    /// A published TCP port, by its number.
    Published(u16),
    /// A TCP port that is published on an assigned number, by its container port.
    Assigned(u16),
}

impl Entrance {
    /// Returns true if a reverse proxy forwards the traffic.
    pub fn is_route(&self) -> bool {
        matches!(self, Entrance::Route(_) | Entrance::Traefik(_))
    }
}

/// Returns true for a Traefik label that sets the container port of HTTP or TCP routes.
pub(crate) fn is_port_label(label: &str) -> bool {
    let label = label.to_ascii_lowercase();
    label.starts_with("traefik.") && !label.starts_with("traefik.udp.") && label.ends_with(".loadbalancer.server.port")
}

/// Infers the HTTP port from the published TCP ports: 80 if it is a target port, otherwise the first target port, or
/// `None` if there is none.
pub(crate) fn http_port(spec: &ServiceSpec) -> Option<u16> {
    let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let mut ports = ports.filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target_port);
    let first = ports.next()?;
    Some(if ports.any(|port| port == Listeners::HTTP_PORT) { Listeners::HTTP_PORT } else { first })
}

/// Returns true if the service has a route or publishes a port.
pub fn is_exposed(spec: &ServiceSpec) -> bool {
    spec.has_routes() || spec.endpoint.iter().any(|endpoint| !endpoint.ports.is_empty())
}

/// Returns the container port of each entrance. `None` stands for [`Listeners::default_route_port`].
pub fn entrances(spec: &ServiceSpec) -> BTreeMap<Entrance, Option<u16>> {
    let labels = spec.labels.iter().filter(|(label, _)| spec.has_traefik_routes && is_port_label(label));
    let mut all = labels
        .map(|(label, port)| (Entrance::Traefik(label.clone()), port.trim().parse().ok()))
        .collect::<BTreeMap<_, _>>();
    if spec.has_traefik_routes && all.is_empty() {
        all.insert(Entrance::Traefik(String::new()), http_port(spec));
    }
    for route in &spec.routes {
        all.insert(Entrance::Route(format!("{}{}", route.host, route.path)), route.port.or_else(|| http_port(spec)));
    }
    for port in spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports).filter(|p| p.protocol == Protocol::Tcp) {
        let entrance = match port.published_port {
            0 => Entrance::Assigned(port.target_port),
            number => Entrance::Published(number),
        };
        all.insert(entrance, Some(port.target_port));
    }
    all
}

/// Returns the service's tasks that receive traffic.
pub fn serving_tasks<'a>(snapshot: &'a Snapshot, service: &'a Service) -> impl Iterator<Item = &'a Task> {
    let running =
        snapshot.tasks_of_service(&service.id).filter(|t| t.should_run() && t.status.state == TaskState::Running);
    running.map(AsRef::as_ref).filter(|task| !is_down(task.node_id.as_ref().and_then(|id| snapshot.node(id))))
}

/// Returns the check that a task of `new` serves each selected entrance that a task with these `listeners` served.
/// `old` has the entrances of that task.
pub fn port_check(
    old: &BTreeMap<Entrance, Option<u16>>,
    listeners: &Listeners,
    new: &ServiceSpec,
    selects: impl Fn(&Entrance) -> bool,
) -> PortCheck {
    let was_served = |(entrance, port): &(Entrance, Option<u16>)| {
        selects(entrance) && [port].into_iter().chain(old.get(entrance)).any(|port| listeners.serves(*port))
    };
    let used = old.values().filter_map(|port| port.or(listeners.default_route_port())).collect::<BTreeSet<_>>();
    // A task that opens the port from which an entrance has moved has not moved with it.
    let left = moved_ports(old, listeners, new).into_values().collect::<BTreeSet<_>>();
    let named = entrances(new).into_values().flatten().collect::<BTreeSet<_>>();
    PortCheck {
        ports: entrances(new).into_iter().filter(was_served).map(|(_, port)| port).collect(),
        other_ports: &(&listeners.ports - &used) | &(&named - &left),
        ..PortCheck::default()
    }
}

/// Returns the ports of `new` that a task with these `listeners` lacks, each with the port at which it served the same
/// entrance of `old`.
pub fn moved_ports(
    old: &BTreeMap<Entrance, Option<u16>>,
    listeners: &Listeners,
    new: &ServiceSpec,
) -> BTreeMap<u16, u16> {
    let moved = entrances(new).into_iter().filter_map(|(entrance, port)| {
        let (port, before) = (port?, old.get(&entrance)?.or(listeners.default_route_port())?);
        (listeners.lacks(port) && !listeners.lacks(before)).then_some((port, before))
    });
    moved.collect()
}

/// Returns those of the service's kept ports that are still needed: a task has the old port, and none has the new one.
pub(crate) fn needed_kept_ports(snapshot: &Snapshot, service: &Service) -> BTreeMap<u16, u16> {
    let is_open = |port: u16| {
        serving_tasks(snapshot, service).any(|task| task.status.listeners.as_ref().is_none_or(|open| !open.lacks(port)))
    };
    let mut kept = service.progress.kept_ports.clone();
    kept.retain(|new, old| {
        !is_open(*new) && is_open(*old) && entrances(&service.spec).values().any(|p| *p == Some(*new))
    });
    kept
}
