//! Diagnoses why HTTP requests do not reach a service whose tasks are running, for example because no proxy is running
//! or a task does not listen on the route's port.

use super::format::{DisplayNames, join_list};
use control::change::displacement::displaced_routes;
use control::foreign_ports::ForeignPorts;
use control::http_routes::traefik_names::runs_traefik;
use control::routing;
use model::{Listeners, NodeState, ProxyFault, Service, ServiceId, ServiceName, Task, TaskState, Timestamp};
use routes::Route;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// The maximum number of nodes, tasks or ports that one message lists.
const NAMED_MAX: usize = 3;
/// How long a task counts as starting if it has opened a port, but is not reachable on the route's port.
const STARTUP_TIME: Duration = Duration::from_secs(30);
/// How long a task counts as starting if it has not opened any port.
const STARTUP_TIME_WITHOUT_PORTS: Duration = Duration::from_secs(300);

/// A reason why requests for a service's routes fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteFault {
    /// The cause and the remedy, in one sentence.
    pub message: String,
    /// Whether the cause may be a task that is still starting.
    pub is_provisional: bool,
}

/// Finds route faults in one snapshot. Work that concerns all services is done at most once, and only if needed.
pub struct RouteHealth<'a> {
    snapshot: &'a Snapshot,
    now: Timestamp,
    node_faults: OnceCell<Vec<String>>,
    has_traefik: OnceCell<bool>,
    foreign_ports: OnceCell<ForeignPorts<'a>>,
    forwarded_ports: OnceCell<BTreeMap<ServiceId, RoutePorts>>,
    displaced: OnceCell<BTreeMap<ServiceId, (u16, &'a ServiceName)>>,
}

/// The ports of a service's routes. `None` stands for the default port.
type RoutePorts = BTreeSet<Option<u16>>;

// === impl RouteHealth ===

impl<'a> RouteHealth<'a> {
    /// Prepares to check the services of a snapshot.
    pub fn new(snapshot: &'a Snapshot, now: Timestamp) -> RouteHealth<'a> {
        RouteHealth {
            snapshot,
            now,
            node_faults: OnceCell::new(),
            has_traefik: OnceCell::new(),
            foreign_ports: OnceCell::new(),
            forwarded_ports: OnceCell::new(),
            displaced: OnceCell::new(),
        }
    }

    /// Returns the ports of the containers outside the swarm.
    pub(crate) fn foreign_ports(&self) -> &ForeignPorts<'a> {
        self.foreign_ports.get_or_init(|| ForeignPorts::new(self.snapshot))
    }

    /// Returns the faults of a service's routes.
    pub fn faults(&self, service: &Service) -> Vec<RouteFault> {
        let lasting = |message: &str| RouteFault { message: message.to_owned(), is_provisional: false };
        let Some(cluster) = self.snapshot.cluster().filter(|_| service.spec.has_routes()) else { return Vec::new() };
        let policy = &cluster.spec.policy;
        if policy.route_nodes.is_none() {
            // With built-in routing off, Traefik labels are left to Traefik. Report a fault only if the service also
            // has routes that do not come from Traefik labels.
            let message = "no node serves its routes, because routing is turned off: run \
                           `swarmlite swarm update --route-nodes managers`";
            return (!service.spec.routes.is_empty()).then(|| lasting(message)).into_iter().collect();
        }
        let own = routing::serving_input(service, &policy.routes).read_alone();
        let ports: RoutePorts = own.routes.iter().map(|route| route.port).collect();
        if ports.is_empty() {
            return Vec::new();
        }
        let cut_off = self.cut_off_proxies(service);
        let displaced = self.displaced.get_or_init(|| displaced_routes(self.snapshot)).get(&service.id);
        let displaced = displaced.map(|(port, name)| {
            format!("service {name} publishes port {port} and takes its requests: give that service another port")
        });
        let of_nodes = self.node_faults().iter().chain(&cut_off).chain(&displaced).map(|fault| lasting(fault));
        // Routes from Traefik labels do not need the built-in proxy if Traefik itself runs on port 80 or 443.
        let needs_proxy =
            || !service.spec.routes.is_empty() || !*self.has_traefik.get_or_init(|| has_traefik(self.snapshot));
        let of_nodes = of_nodes.filter(|_| needs_proxy());
        let of_tasks = ports.into_iter().filter_map(|port| self.port_fault(service, port));
        of_nodes.chain(of_tasks).collect()
    }

    /// Returns those of the service's faults that its own tasks cause, and not the proxies.
    pub fn task_faults(&self, service: &Service) -> Vec<RouteFault> {
        let Some(cluster) = self.snapshot.cluster().filter(|_| service.spec.has_routes()) else { return Vec::new() };
        let own = routing::serving_input(service, &cluster.spec.policy.routes).read_alone();
        let ports: RoutePorts = own.routes.iter().map(|route| route.port).collect();
        ports.into_iter().filter_map(|port| self.port_fault(service, port)).collect()
    }

    /// Returns the faults of the proxy nodes, which affect every route.
    pub(super) fn node_faults(&self) -> &[String] {
        self.node_faults.get_or_init(|| node_faults(self.snapshot))
    }

    /// Describes the proxies that get visitors, but reach none of the service's tasks although other nodes do.
    pub(super) fn cut_off_proxies(&self, service: &Service) -> Option<String> {
        let cluster = self.snapshot.cluster()?;
        let state = &cluster.route_dns;
        let nodes = state.faults.iter().filter(|(id, fault)| {
            matches!(fault, ProxyFault::MissesTasks { services, .. } if services.contains(&service.id))
                && (cluster.spec.policy.route_dns.is_none() || state.nodes_in_use().any(|used| used == *id))
        });
        let names: Vec<String> = nodes.map(|(id, _)| DisplayNames(self.snapshot).node(id)).collect();
        (!names.is_empty()).then(|| {
            let names = join_list(&names, "and", NAMED_MAX);
            format!("the proxy on {names} reaches none of its tasks, unlike other nodes: run `swarmlite network check`")
        })
    }

    pub(super) fn port_fault(&self, service: &Service, port: Option<u16>) -> Option<RouteFault> {
        let mut closed: Vec<(&Task, &Listeners)> =
            listeners(self.snapshot, service).filter(|(_, listeners)| !listeners.serves(port)).collect();
        closed.sort_by_key(|(task, _)| task.slot);
        let (_, example) = closed.first()?;
        // A closed port is a fault only if a route forwards requests to it. A route may redirect requests instead,
        // using a middleware that another service defines. This check therefore needs the labels of all services.
        if !self.forwarded_ports.get_or_init(|| forwarded_ports(self.snapshot)).get(&service.id)?.contains(&port) {
            return None;
        }
        let names: Vec<String> = closed.iter().map(|(task, _)| DisplayNames(self.snapshot).task(task)).collect();
        let subject =
            format!("{} {}", join_list(&names, "and", NAMED_MAX), if names.len() == 1 { "does" } else { "do" });
        let is_starting = |(task, listeners): &(&Task, &Listeners)| {
            // A task that has opened no port yet gets the longer startup time limit. A port bound to loopback counts as
            // open only if it is the route's port. Other loopback ports may belong to helpers, such as a database, that
            // start before the web server.
            let mut candidates = port
                .map_or([Some(Listeners::HTTP_PORT), listeners.exposed_port], |p| [Some(p), None])
                .into_iter()
                .flatten();
            let limit = if listeners.ports.is_empty() && !candidates.any(|p| listeners.loopback_ports.contains(&p)) {
                STARTUP_TIME_WITHOUT_PORTS
            } else {
                STARTUP_TIME
            };
            task.status.running_at.is_some_and(|at| self.now.since(at) < limit)
        };
        let message = format!("{subject} not listen on {}", describe_closed_port(port, example));
        Some(RouteFault { message, is_provisional: closed.iter().all(is_starting) })
    }
}

/// Returns the container port that the proxy uses if a route sets no port and the service publishes none.
pub(super) fn default_port(snapshot: &Snapshot, service: &Service) -> u16 {
    model::most_common_route_port(listeners(snapshot, service).filter_map(|(_, ports)| ports.default_route_port()))
}

/// Returns the tasks that get requests and have reported their listeners.
fn listeners<'a>(snapshot: &'a Snapshot, service: &'a Service) -> impl Iterator<Item = (&'a Task, &'a Listeners)> {
    let tasks = snapshot.tasks_of_service(&service.id);
    let running = tasks.filter(|task| task.should_run() && task.status.state == TaskState::Running);
    running.filter_map(|task| Some((&**task, task.status.listeners.as_deref()?)))
}

fn describe_closed_port(port: Option<u16>, listeners: &Listeners) -> String {
    let number = port.unwrap_or(Listeners::HTTP_PORT);
    let exposed = listeners.exposed_port.filter(|exposed| port.is_none() && *exposed != number);
    let or_exposed = exposed.map(|exposed| format!(" or the image's exposed port {exposed}")).unwrap_or_default();
    let open: Vec<String> = listeners.ports.iter().map(ToString::to_string).collect();
    let advice = match [number].into_iter().chain(exposed).find(|port| listeners.loopback_ports.contains(port)) {
        Some(port) => format!("port {port} is bound to localhost only; make the application listen on 0.0.0.0"),
        None if open.is_empty() => "no TCP port is open to the network; check `swarmlite service logs`".to_owned(),
        None => format!(
            "found a listener on {} instead; set the route's port (HOST=PORT, or Traefik's loadbalancer.server.port)",
            join_list(&open, "and", NAMED_MAX)
        ),
    };
    format!("the route's port {number}{or_exposed}: {advice}")
}

fn node_faults(snapshot: &Snapshot) -> Vec<String> {
    let is_route_node = |node: &model::Node| snapshot.cluster().is_some_and(|c| c.spec.policy.is_route_node(node));
    let (down, up): (Vec<_>, Vec<_>) =
        snapshot.nodes().filter(|node| is_route_node(node)).partition(|node| node.status.state == NodeState::Down);
    if up.is_empty() {
        let (cause, remedy) = match down.is_empty() {
            true => ("no node matches --route-nodes", "choose other nodes"),
            false => ("all nodes in --route-nodes are down", "bring one back, or choose others"),
        };
        return vec![format!(
            "no node serves its routes, because {cause}: {remedy} with `swarmlite swarm update --route-nodes`"
        )];
    }
    let mut by_error = BTreeMap::<(&str, bool), Vec<String>>::new();
    for node in up {
        if let Some(description) = &node.description
            && let Some(error) = description.proxy_error.as_deref()
        {
            let is_running = description.is_proxy_port_published;
            by_error.entry((error, is_running)).or_default().push(DisplayNames(snapshot).node(&node.id));
        }
    }
    let message = |((error, is_running), nodes): ((&str, bool), Vec<String>)| {
        let state = if is_running { "unreachable" } else { "not running" };
        format!("the proxy is {state} on {}: {error}", join_list(&nodes, "and", NAMED_MAX))
    };
    by_error.into_iter().take(NAMED_MAX).map(message).collect()
}

/// Returns whether a service runs Traefik on port 80 or 443 of the nodes.
fn has_traefik(snapshot: &Snapshot) -> bool {
    snapshot.services().any(|service| {
        let holds_port = routing::WEB_PORTS.into_iter().any(|port| routing::publishes(service, port));
        runs_traefik(&service.spec)
            && (holds_port || service.spec.task.networks.iter().any(|r| !r.network.has_own_interface()))
    })
}

fn forwarded_ports(snapshot: &Snapshot) -> BTreeMap<ServiceId, RoutePorts> {
    let ports = |routes: &[Route]| {
        routes.iter().filter(|route| forwards(route)).map(|route| route.port).collect::<BTreeSet<_>>()
    };
    routing::parsed_labels(snapshot)
        .iter()
        .map(|(service, parsed)| (service.id.clone(), ports(&parsed.routes)))
        .collect()
}

/// Returns whether the route is expected to forward requests to a task. Returns false for blocked routes, routes
/// without a backend, and routes that might redirect. Traefik requires a port even for such routes, so stack files
/// often set a dummy port. It is not a fault if no task listens on that port.
pub(super) fn forwards(route: &Route) -> bool {
    let may_redirect = route.middlewares.steps.iter().any(|step| matches!(step, routes::MiddlewareStep::Redirect(..)));
    !route.is_blocked() && !route.is_noop && !route.is_https_redirect() && !may_redirect
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Node, testing};
    use store::{Store, Transaction};

    const STARTED: Timestamp = Timestamp(1_000);

    /// Returns the faults of `service`, whose only task has run for `age` seconds on the route node `node`.
    fn faults(service: &Service, node: Node, listeners: Option<Listeners>, age: u64) -> Vec<(String, bool)> {
        faults_with(&testing::service("other"), service, node, listeners, age)
    }

    fn faults_with(
        other: &Service,
        service: &Service,
        node: Node,
        listeners: Option<Listeners>,
        age: u64,
    ) -> Vec<(String, bool)> {
        let (store, mut tx) = (Store::new(), Transaction::new(STARTED));
        let (mut cluster, mut task) = (testing::cluster(), testing::task());
        cluster.spec.policy.route_nodes = Some(Vec::new());
        (task.status.listeners, task.status.running_at) = (listeners.map(Box::new), Some(STARTED));
        tx.create(cluster);
        tx.create(node);
        tx.create(service.clone());
        tx.create(other.clone());
        tx.create(task);
        store.apply(1, &tx).unwrap();
        let faults = RouteHealth::new(&store.snapshot(), STARTED.plus(Duration::from_secs(age))).faults(service);
        faults.into_iter().map(|fault| (fault.message, fault.is_provisional)).collect()
    }

    fn routed(route: &str) -> Service {
        let mut service = testing::service("web");
        service.spec.routes = vec![route.parse().unwrap()];
        service
    }

    fn listening(ports: &[u16], loopback_ports: &[u16], exposed_port: Option<u16>) -> Option<Listeners> {
        let [ports, loopback_ports] = [ports, loopback_ports].map(|ports| ports.iter().copied().collect());
        Some(Listeners { ports, loopback_ports, exposed_port })
    }

    // Promise: route-health
    #[test]
    fn task_must_listen_on_the_route_port() {
        for (route, listeners, age, expected) in [
            ("a.org", None, 60, None),
            ("a.org", listening(&[80], &[], None), 60, None),
            ("a.org", listening(&[3000], &[], Some(3000)), 60, None),
            ("a.org=8080", listening(&[3000], &[], Some(3000)), 60, Some(("8080: found a listener on 3000", false))),
            ("a.org", listening(&[3000], &[], None), 10, Some(("port 80: found a listener on 3000 instead", true))),
            ("a.org", listening(&[], &[3000], Some(3000)), 60, Some(("3000 is bound to localhost only", false))),
            ("a.org", listening(&[], &[], Some(3000)), 60, Some(("exposed port 3000: no TCP port is open", true))),
            ("a.org", listening(&[], &[5432], None), 60, Some(("port 80: no TCP port is open", true))),
            ("a.org", listening(&[], &[], None), 600, Some(("web.1 does not listen on the route's port 80", false))),
        ] {
            let found = faults(&routed(route), testing::node("h1"), listeners, age);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{expected:?}: {found:?}");
            for ((message, is_provisional), (text, provisional)) in found.iter().zip(expected) {
                assert!(message.contains(text) && *is_provisional == provisional, "{text}: {found:?}");
            }
        }
    }

    // Promise: route-health
    #[test]
    fn port_of_a_redirect_is_not_checked() {
        let mut service = testing::service("web");
        service.spec.has_traefik_routes = true;
        for (entry_point, expected) in [("web", 0), ("websecure", 1)] {
            let labels = [
                ("routers.a.rule", "Host(`a.org`)"),
                ("routers.a.entrypoints", entry_point),
                ("routers.a.middlewares", "https"),
                ("middlewares.https.redirectscheme.scheme", "https"),
                ("services.dummy.loadbalancer.server.port", "9999"),
            ];
            service.spec.labels = labels.map(|(name, value)| (format!("traefik.http.{name}"), value.to_owned())).into();
            assert_eq!(faults(&service, testing::node("h1"), listening(&[80], &[], None), 60).len(), expected);
        }
    }

    // Promise: route-health
    #[test]
    fn labels_that_traefik_serves_need_no_proxy() {
        let mut node = testing::node("h1");
        node.description.as_mut().unwrap().proxy_error = Some("cannot listen on port 80".into());
        let mut labeled = testing::service("web");
        labeled.spec.has_traefik_routes = true;
        labeled.spec.labels = [("traefik.http.routers.a.rule".to_owned(), "Host(`a.org`)".to_owned())].into();
        for (image, port, expected) in
            [("traefik:v3@sha256:0", 80, 0), ("traefik:v3", 8080, 1), ("traefik/whoami", 80, 1), ("nginx", 80, 1)]
        {
            let mut other = testing::service("other");
            std::sync::Arc::make_mut(&mut other.spec.task).container_mut().unwrap().image = image.into();
            other.endpoint.ports = vec![testing::port(port)];
            let count = |service: &Service| faults_with(&other, service, node.clone(), None, 0).len();
            assert_eq!([count(&labeled), count(&routed("a.org"))], [expected, 1], "{image} on port {port}");
        }
    }

    // Promise: route-health
    #[test]
    fn failed_proxy_affects_only_services_with_routes() {
        let mut node = testing::node("h1");
        node.description.as_mut().unwrap().proxy_error = Some("cannot listen on port 80".into());
        let expected = ("the proxy is not running on h1: cannot listen on port 80".to_owned(), false);
        assert_eq!(faults(&routed("a.org"), node.clone(), None, 0), [expected]);
        assert_eq!(faults(&testing::service("web"), node.clone(), None, 0), []);
        node.status.state = NodeState::Down;
        assert!(faults(&routed("a.org"), node, None, 0)[0].0.contains("all nodes in --route-nodes are down"));
    }

    #[test]
    fn proxy_whose_port_is_published_is_unreachable() {
        let mut node = testing::node("h1");
        let description = node.description.as_mut().unwrap();
        (description.proxy_error, description.is_proxy_port_published) = (Some("any text".into()), true);
        assert_eq!(faults(&routed("a.org"), node, None, 0)[0].0, "the proxy is unreachable on h1: any text");
    }
}
