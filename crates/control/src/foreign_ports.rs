//! Finds the ports that both a service and a container outside the swarm need.

use crate::volume_location::node_name;
use model::{ForeignPort, Node, NodeState, PublishMode, Service, TaskState};
use store::Snapshot;

/// The maximum number of conflicts of one kind that are reported for a service.
const CONFLICTS_MAX: usize = 5;

/// The ports of foreign containers on the nodes that are not down.
pub struct ForeignPorts<'a> {
    snapshot: &'a Snapshot,
    ports: Vec<(&'a Node, &'a ForeignPort)>,
}

/// A port that a service needs and a foreign container publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortConflict {
    /// The port, the container and the effect.
    pub message: String,
    /// The command that frees the port, and its node.
    pub command: String,
}

impl std::fmt::Display for PortConflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; to free the port, run {}", self.message, self.command)
    }
}

impl<'a> ForeignPorts<'a> {
    /// Collects the ports from the descriptions of all nodes.
    pub fn new(snapshot: &'a Snapshot) -> ForeignPorts<'a> {
        let mut ports = Vec::new();
        for node in snapshot.nodes().filter(|node| node.status.state != NodeState::Down) {
            ports.extend(node.description.iter().flat_map(|own| &own.foreign_ports).map(|port| (&**node, port)));
        }
        ForeignPorts { snapshot, ports }
    }

    /// Returns the warnings for a service that was just created or updated.
    pub fn warnings(&self, service: &Service) -> Vec<String> {
        self.published_by(service).iter().chain(&self.of_routes(service)).map(ToString::to_string).collect()
    }

    /// Returns the conflicts of the ports that the service publishes.
    pub fn published_by(&self, service: &Service) -> Vec<PortConflict> {
        let (spec, name) = (&service.spec, &service.spec.name);
        let specified = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        // A port in host mode matters only while a task still needs a node.
        let lacks_tasks = || {
            let tasks = self.snapshot.tasks_of_service(&service.id).filter(|task| task.should_run());
            let running = tasks.filter(|task| task.status.state == TaskState::Running).count() as u64;
            !service.is_stopped() && spec.replicas().is_none_or(|replicas| running < replicas)
        };
        self.conflicts(|node, foreign| match specified.clone().find(|port| foreign.overlaps(port))?.mode {
            PublishMode::Ingress => Some(format!("service {name} publishes it too, and takes its connections")),
            PublishMode::Host => (spec.task.is_allowed_on(node) && lacks_tasks())
                .then(|| format!("service {name} cannot publish it on that node")),
        })
    }

    /// Returns the ports whose connections the service takes through the routing mesh.
    pub fn taken_by(&self, service: &Service) -> impl Iterator<Item = (&'a Node, &'a ForeignPort)> {
        self.ports.iter().copied().filter(|(_, foreign)| service.spec.mesh_ports().any(|port| foreign.overlaps(port)))
    }

    /// Predicts the errors that the proxies report once they have the service's routes.
    fn of_routes(&self, service: &Service) -> Vec<PortConflict> {
        let Some(cluster) = self.snapshot.cluster().filter(|_| service.spec.has_routes()) else { return Vec::new() };
        self.conflicts(|node, foreign| {
            (foreign.is_proxy_port && cluster.spec.policy.is_route_node(node))
                .then(|| format!("that node cannot serve the routes of service {}", service.spec.name))
        })
    }

    /// Returns a conflict for each port that has an `effect`, but only one for each command.
    fn conflicts(&self, effect: impl Fn(&Node, &ForeignPort) -> Option<String>) -> Vec<PortConflict> {
        let mut all: Vec<PortConflict> = Vec::new();
        for (node, foreign) in &self.ports {
            let Some(effect) = effect(node, foreign) else { continue };
            let (node, ForeignPort { container, port, protocol, .. }) = (node_name(self.snapshot, &node.id), foreign);
            let command = format!("`{}` on {node}", foreign.stop_command());
            if all.iter().all(|known| known.command != command) {
                let message =
                    format!("container {container} on {node} has port {port}/{}: {effect}", protocol.as_str());
                all.push(PortConflict { message, command });
            }
            if all.len() == CONFLICTS_MAX {
                break;
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{EndpointSpec, PortConfig, Timestamp, testing};
    use store::{Store, Transaction};

    fn warnings(service: &Service, is_proxy_port: bool) -> Vec<String> {
        let (mut cluster, mut node) = (testing::cluster(), testing::node("h1"));
        cluster.spec.policy.route_nodes = Some(Vec::new());
        let (container, project) = ("shop-web-1".to_owned(), Some("shop".to_owned()));
        let port = ForeignPort { port: 80, container, project, is_proxy_port, ..ForeignPort::default() };
        node.description.as_mut().unwrap().foreign_ports = vec![port.clone(), ForeignPort { port: 443, ..port }];
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp::default()));
        tx.create(cluster);
        tx.create(node);
        store.apply(1, &tx).unwrap();
        ForeignPorts::new(&store.snapshot()).warnings(service)
    }

    #[test]
    fn routes_conflict_only_with_the_ports_of_the_proxy() {
        let mut web = testing::service("web");
        assert!(warnings(&web, true).is_empty());
        web.spec.routes = vec!["a.org".parse().unwrap()];
        let expected = "container shop-web-1 on h1 has port 80/tcp: that node cannot serve the routes of service web; \
                        to free the port, run `docker compose -p shop stop` on h1";
        assert_eq!(warnings(&web, true), [expected]);
        assert!(warnings(&web, false).is_empty());
    }

    #[test]
    fn published_ports_conflict_in_both_modes() {
        for (port, mode, count) in
            [(80, PublishMode::Ingress, 1), (443, PublishMode::Host, 1), (81, PublishMode::Host, 0)]
        {
            let (mut web, ports) = (testing::service("web"), vec![PortConfig { mode, ..testing::port(port) }]);
            web.spec.endpoint = Some(EndpointSpec { ports, ..EndpointSpec::default() });
            assert_eq!(warnings(&web, false).len(), count, "{port}");
        }
    }
}
