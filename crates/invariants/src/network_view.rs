//! Checks invariant L12: each node's view of the swarm's networks eventually matches the replicated state.

use crate::Violation;
use model::{EndpointRecord, Network, NetworkId, NodeId, NodeState, ServiceRecord, Task, TaskId, TaskState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{ObjectId, Snapshot};

/// The network state that a node has received.
#[derive(Debug, Clone, Default)]
pub struct NetworkView<'a> {
    /// The networks.
    pub networks: BTreeSet<&'a NetworkId>,
    /// The services on those networks.
    pub services: Vec<&'a ServiceRecord>,
    /// The containers on those networks.
    pub endpoints: Vec<&'a EndpointRecord>,
}

/// Returns true if every node must know the network: the ingress network and attachable networks.
pub fn is_on_every_node(network: &Network) -> bool {
    network.spec.ingress || network.spec.attachable
}

/// L12: a node knows exactly the networks of its containers and those that [every node must know](is_on_every_node). It
/// also knows the published ports, the tasks on these networks, and which of those tasks accept new connections. The
/// invariant must hold soon after the state stops changing, but need not hold at every commit.
// Promise: L12
pub fn check_network_view(snapshot: &Snapshot, node: &NodeId, view: &NetworkView<'_>) -> Vec<Violation> {
    let mut out = Vec::new();
    let mut report = |message: String| out.push(Violation::new("L12", format!("node {node} {message}")));
    let live = |t: &&Arc<Task>| !t.status.state.is_terminal();
    let own = snapshot.tasks_on_node(node).filter(live).flat_map(|t| &t.attachments).map(|at| &at.network);
    let global = snapshot.networks().filter(|n| is_on_every_node(n)).map(|n| &n.id);
    let needed: BTreeSet<&NetworkId> = own.chain(global).collect();
    needed.difference(&view.networks).for_each(|id| report(format!("does not know network {id}, which it is on")));
    view.networks.difference(&needed).for_each(|id| report(format!("still knows network {id}")));
    for network in needed.iter().filter_map(|id| snapshot.network(id)) {
        let attached = tasks_on(snapshot, network);
        let known = view.endpoints.iter().filter(|e| e.network == network.id && !e.is_standalone);
        let known: BTreeMap<&TaskId, bool> = known.map(|e| (&e.task, e.is_ready)).collect();
        if attached != known {
            let differs = attached.iter().filter(|(id, runs)| known.get(**id) != Some(*runs)).map(|(id, _)| *id);
            let differs: Vec<&TaskId> =
                differs.chain(known.keys().copied().filter(|id| !attached.contains_key(id))).collect();
            report(format!("has an outdated view of tasks {differs:?} on network {}", network.spec.name));
        }
    }
    for service in snapshot.services().filter(|s| !s.endpoint.ports.is_empty()) {
        let is_known = view.services.iter().any(|s| s.service == service.id && s.ports == service.endpoint.ports);
        if !is_known {
            report(format!("does not know the published ports of service {}", service.spec.name));
        }
    }
    out
}

/// Returns the tasks that have an address on a network, and whether each accepts new connections.
fn tasks_on<'a>(snapshot: &'a Snapshot, network: &Network) -> BTreeMap<&'a TaskId, bool> {
    let id = ObjectId::from(&network.id);
    let tasks =
        snapshot.users_of(&id).filter_map(|id| if let ObjectId::Task(id) = id { snapshot.task(id) } else { None });
    // Tasks on a node that is down receive no traffic.
    let is_up = |id: &NodeId| snapshot.node(id).is_some_and(|n| n.status.state != NodeState::Down);
    let is_live = |t: &&Arc<Task>| !t.status.state.is_terminal() && t.node_id.as_ref().is_some_and(is_up);
    let attached = tasks.filter(is_live).filter(|t| t.attachments.iter().any(|at| at.network == network.id));
    attached.map(|t| (&t.id, t.status.state == TaskState::Running && t.should_run())).collect()
}
