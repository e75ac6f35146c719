//! Decides whether the faults of a service's routes affect all of its requests.

use super::{RouteFault, RouteHealth};
use control::routing;
use model::{Listeners, Node, NodeState, Service, Task};
use std::collections::BTreeSet;
use store::Snapshot;

/// Returns the fault because of which no request reaches any of the `serving` tasks. `faults` are the service's.
pub(crate) fn route_outage(
    snapshot: &Snapshot,
    service: &Service,
    routes: &RouteHealth<'_>,
    faults: &[RouteFault],
    serving: &[&Task],
) -> Option<RouteFault> {
    let (first, policy) = (faults.first()?, &snapshot.cluster()?.spec.policy);
    if policy.route_nodes.is_none() {
        return (!service.spec.routes.is_empty()).then(|| first.clone());
    }
    let has_proxy = |node: &Node| {
        policy.is_route_node(node)
            && node.status.state != NodeState::Down
            && node.description.as_ref().is_none_or(|description| description.proxy_error.is_none())
    };
    // A service whose labels Traefik serves does not share the faults of the proxy nodes.
    if let Some(fault) = faults.iter().find(|fault| routes.node_faults().contains(&fault.message))
        && !snapshot.nodes().any(|node| has_proxy(node))
    {
        return Some(fault.clone());
    }
    let own = routing::spec_input(service.effective_spec(), &policy.routes).read_alone();
    let ports: BTreeSet<Option<u16>> = own.routes.iter().map(|route| route.port).collect();
    let lacks_all = |listeners: &Listeners| {
        ports.iter().all(|port| port.or_else(|| listeners.default_route_port()).is_none_or(|p| listeners.lacks(p)))
    };
    let is_closed = serving.iter().all(|task| task.status.listeners.as_deref().is_some_and(lacks_all));
    ports.iter().filter(|_| is_closed).find_map(|port| routes.port_fault(service, *port))
}
