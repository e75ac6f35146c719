//! Checks the hosts' network state against the managers' state. A host must receive only the networks that it needs
//! (S35), and must not send connections to a task that has not run yet (S36). After convergence, the two states must
//! match exactly (L12). The IDs name invariants in `docs/internals/specification.md`.

use super::checker::task_of;
use super::host::SimHost;
use super::host_network::sandbox_path;
use engine::{ContainerPhase, ContainerState};
use invariants::{NetworkView, Violation, check_network_view, is_on_every_node};
use ipnet::IpNet;
use model::{Attachment, NetworkId, NetworkTarget, NodeId, Task, TaskId, TaskState, Vni};
use network::DesiredNetworks;
use network::balance::{HostAddress, Mesh, vip_rules};
use network::ingress::IngressRoute;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use store::{Object, Snapshot};

/// The label that links an engine network to its swarm network.
const NETWORK_LABEL: &str = "com.swarmlite.network";

/// Returns the address of a Compose service's host name, which is the one on its first network.
fn host_address(task: &Task, is_overlay: impl Fn(&NetworkId) -> bool) -> Option<HostAddress> {
    let NetworkTarget::Swarm(first) = &task.spec.networks.first().filter(|_| task.data().is_compose)?.network else {
        return None;
    };
    let ipv4 = |at: &Attachment| {
        at.addresses.iter().find_map(|net| if let IpNet::V4(net) = net { Some(net.addr()) } else { None })
    };
    let overlays = || task.attachments.iter().filter(|at| is_overlay(&at.network));
    let others = overlays().filter(|at| at.network != *first).filter_map(ipv4).collect();
    Some(HostAddress {
        address: overlays().find(|at| at.network == *first).and_then(ipv4)?,
        others,
        forwards_udp: true,
    })
}

/// The history of network membership, used to check the hosts.
#[derive(Default)]
pub(super) struct NetworkChecker {
    /// The networks that any task on the node has been attached to.
    networks_by_node: BTreeMap<NodeId, BTreeSet<NetworkId>>,
    /// The networks of which every node is a member.
    global_networks: BTreeSet<NetworkId>,
    /// The tasks that have reached the running state.
    started_tasks: BTreeSet<TaskId>,
    /// The network configuration of each host at its last check.
    last_received: BTreeMap<String, Arc<DesiredNetworks>>,
}

// === impl NetworkChecker ===

impl NetworkChecker {
    /// Records an object from a commit or a snapshot.
    pub(super) fn observe(&mut self, object: &Object) {
        match object {
            Object::Network(network) if is_on_every_node(network) => {
                self.global_networks.insert(network.id.clone());
            }
            Object::Task(task) => {
                if task.status.running_at.is_some() {
                    self.started_tasks.insert(task.id.clone());
                }
                if let Some(node) = task.node_id.as_ref().filter(|_| !task.attachments.is_empty()) {
                    let on = self.networks_by_node.entry(node.clone()).or_default();
                    on.extend(task.attachments.iter().map(|at| at.network.clone()));
                }
            }
            _ => {}
        }
    }

    /// Checks that a node knows only networks that its containers have used (S35), and sends no connections to a task
    /// that has not run yet (S36).
    // Promise: S35, S36
    pub(super) fn check(&mut self, host: &SimHost, id: &NodeId) -> Vec<Violation> {
        let Some(received) = host.network.desired_networks() else { return Vec::new() };
        let (name, before) = (&host.name, self.last_received.insert(host.name.clone(), received.clone()));
        if before.is_some_and(|before| Arc::ptr_eq(&before, &received)) {
            return Vec::new();
        }
        let on = self.networks_by_node.get(id);
        let unneeded = received
            .networks
            .keys()
            .filter(|n| !self.global_networks.contains(*n) && on.is_none_or(|on| !on.contains(*n)));
        let unneeded =
            unneeded.map(|n| Violation::new("S35", format!("{name} received network {n}, which it never needed")));
        let early = received.endpoints.values().filter(|e| e.is_ready && !self.started_tasks.contains(&e.task()));
        let early = early
            .map(|e| Violation::new("S36", format!("{name} sends connections to {}, which has not run", e.name())));
        unneeded.chain(early).collect()
    }

    /// Checks that a host's network state contains everything its tasks need and nothing that was removed (L12).
    // Promise: L12
    pub(super) fn check_converged(&self, host: &SimHost, id: &NodeId, snapshot: &Snapshot) -> Vec<String> {
        let name = &host.name;
        let Some(received) = host.network.desired_networks() else {
            return vec![format!("L12: {name} has not received any network configuration")];
        };
        let endpoints: Vec<_> = received.endpoints.values().map(|e| e.unpack()).collect();
        let known = NetworkView {
            networks: received.networks.keys().collect(),
            services: received.services.values().map(|s| &**s).collect(),
            endpoints: endpoints.iter().collect(),
        };
        let mut out: Vec<String> = check_network_view(snapshot, id, &known).iter().map(ToString::to_string).collect();
        let mut report = |problem: String| out.push(format!("L12: {name} {problem}"));
        let containers: Vec<ContainerState> = host.engine.containers();
        let running = containers.iter().filter(|c| c.phase == ContainerPhase::Running);
        let tasks: Vec<(&ContainerState, &Arc<Task>)> = running
            .filter_map(|c| Some((c, snapshot.task(&task_of(c)?)?)))
            .filter(|(_, t)| !t.attachments.is_empty())
            .collect();

        // Engine state.
        let attachable = received.networks.values().filter(|n| n.spec.attachable).map(|n| &n.id);
        let own = tasks.iter().flat_map(|(_, t)| &t.attachments).map(|at| &at.network);
        let needed: BTreeSet<&str> = own.chain(attachable).map(NetworkId::as_str).collect();
        let created = host.engine.created_networks();
        let created: BTreeSet<&str> =
            created.iter().filter_map(|n| n.labels.get(NETWORK_LABEL)).map(String::as_str).collect();
        if created != needed {
            report(format!("has the networks {created:?} in its engine, but needs {needed:?}"));
        }

        // Kernel state.
        let (segments, ingress) = (host.network.fabric.overlays(), host.network.fabric.ingress());
        let is_overlay = |id: &&NetworkId| received.networks.get(*id).is_some_and(|n| !n.spec.ingress);
        let overlays: BTreeSet<Vni> = received.networks.values().filter(|n| !n.spec.ingress).map(|n| n.vni).collect();
        if !segments.keys().eq(&overlays) {
            report(format!("has the networks {:?} in its kernel, expected {overlays:?}", segments.keys()));
        }
        for network in received.networks.values() {
            let stage =
                if network.spec.is_encrypted() { model::EncryptionStage::Required } else { received.encryption };
            let is_encrypted = match segments.get(&network.vni) {
                Some(segment) => segment.tunnel.as_ref().map(|tunnel| tunnel.is_encrypted()),
                None => ingress.tunnel.as_ref().map(|tunnel| tunnel.is_encrypted()),
            };
            if is_encrypted == Some(stage < model::EncryptionStage::Sending) {
                report(format!("has the wrong tunnel for network {} in the stage {stage:?}", network.spec.name));
            }
        }
        let plugs = segments.values().map(|segment| segment.veths.len()).sum::<usize>() + ingress.containers.len();
        let attached: usize = tasks.iter().map(|(_, t)| t.attachments.len()).sum();
        if plugs != attached {
            report(format!("has {plugs} container interfaces for {attached} attachments"));
        }
        // Tasks keep their ingress addresses after the last published port is removed. From then on, a node needs
        // ingress routes only if one of its own containers is on the ingress network.
        let needs_ingress = !ingress.containers.is_empty() || snapshot.services().any(|s| s.needs_ingress());
        let remote = received.endpoints.values().filter(|e| e.is_ready && e.data_path() != received.data_path);
        for endpoint in remote.filter(|e| needs_ingress || is_overlay(&&e.network)) {
            let segment = received.networks.get(&endpoint.network).and_then(|n| segments.get(&n.vni));
            let next_hop = |to: &IpAddr| match (segment, to) {
                (Some(segment), _) => segment.fdb.get(segment.neighbors.get(to)?).copied().flatten(),
                (None, IpAddr::V4(to)) => Some(ingress.peers.get(ingress.routes.get(&IngressRoute::to(*to))?)?.node),
                (None, IpAddr::V6(_)) => None,
            };
            if endpoint.addresses().iter().any(|address| next_hop(address) != Some(endpoint.data_path())) {
                report(format!("has no route to {}", endpoint.name()));
            }
        }
        let sandboxes = host.network.fabric.sandboxes();
        for (container, task) in &tasks {
            let mut expected = vip_rules(&received, task.attachments.iter().map(|at| &at.network).filter(is_overlay));
            expected.set_host_address(host_address(task, |id| is_overlay(&id)));
            if sandboxes.get(&sandbox_path(&container.id)) != Some(&expected) {
                report(format!("has the wrong load-balancing rules in {}", container.name));
            }
        }
        if sandboxes.len() != tasks.len() {
            report(format!(
                "has load-balancing rules for {} containers, but {} are attached to networks",
                sandboxes.len(),
                tasks.len()
            ));
        }
        check_ports(snapshot, &host.network.fabric.published().0, &mut report);
        out
    }
}

/// Checks that each published port forwards to all running tasks of its service.
fn check_ports(snapshot: &Snapshot, mesh: &Mesh, report: &mut impl FnMut(String)) {
    let mut published = 0;
    for service in snapshot.services() {
        let running = |t: &&Arc<Task>| t.status.state == TaskState::Running && t.should_run();
        let on = |at: &&Attachment| snapshot.network(&at.network).is_some_and(|n| n.spec.ingress);
        let tasks = snapshot.tasks_of_service(&service.id).filter(running);
        let addresses = tasks.flat_map(|t| t.attachments.iter().filter(on)).flat_map(|at| &at.addresses);
        let mut addresses: Vec<IpAddr> = addresses.map(IpNet::addr).collect();
        addresses.sort_unstable();
        for port in &service.endpoint.ports {
            let backends: Vec<(IpAddr, u16)> = addresses.iter().map(|address| (*address, port.target_port)).collect();
            published += usize::from(!backends.is_empty());
            let forwards_to: Vec<(IpAddr, u16)> = mesh.backends(port.protocol, port.published_port).collect();
            if forwards_to != backends {
                let name = &service.spec.name;
                report(format!(
                    "forwards port {} of {name} to {forwards_to:?}, expected {backends:?}",
                    port.published_port
                ));
            }
        }
    }
    if mesh.ports().count() != published {
        report(format!(
            "has the ports {:?} open, but {published} ports have backends",
            mesh.ports().collect::<Vec<_>>()
        ));
    }
}
