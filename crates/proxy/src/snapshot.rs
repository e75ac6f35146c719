//! The proxy's configuration, indexed for routing requests to backends.

use crate::backend::Backend;
use crate::certificates::Certificates;
use crate::config::{Config, TaskAddress};
use crate::headers::Client;
use ipnet::IpNet;
use routes::{AuthService, Labels, ParsedLabels, Protocol, Resolution, Route, RouteConflict, RouteRequest, RouteTable};
use rustls::sign::CertifiedKey;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};

/// Identifies a backend by its address, its protocol and whether it is on this node.
type BackendKey = (SocketAddr, Protocol, bool);

/// An immutable snapshot of the routes and their backends. A configuration update replaces it.
#[derive(Default)]
pub(crate) struct RoutingSnapshot {
    routes: Arc<Routes>,
    /// The services, in the order of the route table's indexes.
    services: Vec<RoutedService>,
    /// All backends. They are carried over to the next snapshot with their connections.
    backends: BTreeMap<BackendKey, Arc<Backend>>,
    /// Backends of earlier snapshots that get no new requests but still have some in flight. They are reused if their
    /// task reappears.
    draining: BTreeMap<BackendKey, Weak<Backend>>,
    /// The service name and backends of each auth service.
    auth_services: BTreeMap<AuthService, (String, Vec<Arc<Backend>>)>,
    pub(crate) certificates: Certificates,
    /// ACME challenge responses, keyed as in [`Config::acme_responses`].
    pub(crate) acme_responses: BTreeMap<String, String>,
    /// The certificates for TLS-ALPN-01 challenges, by host.
    pub(crate) challenge_certs: BTreeMap<String, Arc<CertifiedKey>>,
    pub(crate) access_log: bool,
    /// The load balancers that use the PROXY protocol.
    pub(crate) balancers: Vec<IpNet>,
    /// The proxies whose `X-Forwarded-*` headers are trusted.
    pub(crate) trusted_proxies: Vec<IpNet>,
}

/// The routes parsed from the labels of all services.
#[derive(Default)]
struct Routes {
    /// The labels of each service.
    labels: Vec<Labels>,
    table: RouteTable,
    /// The destinations of each service's routes.
    destinations: Vec<Vec<Destination>>,
    auth_services: BTreeSet<AuthService>,
    /// The routes that several services define.
    conflicts: Vec<RouteConflict>,
}

/// A service and its backends.
struct RoutedService {
    name: String,
    /// The container port for routes that specify none.
    port: u16,
    /// The backends for each port and protocol that the service's routes use.
    tasks: BTreeMap<(u16, Protocol), Vec<Arc<Backend>>>,
    /// The combined backends of routes that other services share, by route name.
    shared: BTreeMap<String, Vec<Arc<Backend>>>,
}

/// The route that matches a request, with its service and backends.
pub(crate) struct RouteMatch<'a> {
    pub(crate) route: &'a Route,
    /// The service's name.
    pub(crate) service: &'a str,
    pub(crate) backends: &'a [Arc<Backend>],
}

/// Collects the backends of a new snapshot, reusing those of the previous one.
struct BackendSetBuilder<'a> {
    previous: &'a RoutingSnapshot,
    all: BTreeMap<BackendKey, Arc<Backend>>,
}

/// The port and protocol to which a route sends requests.
struct Destination {
    route: String,
    port: Option<u16>,
    protocol: Protocol,
}

/// Combines the backends of services that share a route.
fn merge_shared_routes(services: &mut [RoutedService], Routes { destinations, conflicts, .. }: &Routes) {
    for RouteConflict { service, route, by_service, by_route, .. } in
        conflicts.iter().filter(|conflicts| conflicts.is_shared)
    {
        let tasks = |at: usize, route: &str| {
            let destination = destinations.get(at)?.iter().find(|destination| destination.route == route)?;
            Some(services.get(at)?.tasks(destination.port, destination.protocol).to_vec())
        };
        let (Some(own), Some(more)) = (tasks(*by_service, by_route), tasks(*service, route)) else { continue };
        if let Some(owner) = services.get_mut(*by_service) {
            owner.shared.entry(by_route.clone()).or_insert(own).extend(more);
        }
    }
}

// === impl BackendSetBuilder ===

impl BackendSetBuilder<'_> {
    /// Returns the earlier backends that are not in the new snapshot.
    fn draining(&self) -> BTreeMap<BackendKey, Weak<Backend>> {
        let previous = self.previous.backends.iter().map(|(key, task)| (*key, Arc::downgrade(task)));
        let earlier = self.previous.draining.iter().map(|(key, task)| (*key, Weak::clone(task)));
        let known = previous.chain(earlier.filter(|(_, task)| task.strong_count() > 0));
        known.filter(|(key, _)| !self.all.contains_key(key)).collect()
    }

    /// Returns the backends for this port of these tasks.
    fn backends_at(&mut self, port: u16, protocol: Protocol, tasks: &[TaskAddress]) -> Vec<Arc<Backend>> {
        let mut one = |at: &TaskAddress| {
            let address = SocketAddr::new(at.address, port);
            let key = (address, protocol, at.is_local);
            let known = self.previous.backends.get(&key).cloned();
            // Reuse a draining backend to keep its count of requests in flight. A task can reappear if its node only
            // missed a few heartbeats.
            let known = known.or_else(|| self.previous.draining.get(&key)?.upgrade());
            let task = known.unwrap_or_else(|| Arc::new(Backend::new(address, at.is_local)));
            Arc::clone(self.all.entry(key).or_insert(task))
        };
        tasks.iter().map(&mut one).collect()
    }
}

// === impl Routes ===

impl Routes {
    /// Parses the labels, or reuses `previous` if they are unchanged.
    fn update(previous: &Arc<Routes>, labels: Vec<Labels>) -> Arc<Routes> {
        if labels == previous.labels {
            return Arc::clone(previous);
        }
        // The managers report label errors to users.
        let parsed_labels = routes::read(&labels);
        let destinations = |parsed: &ParsedLabels| parsed.routes.iter().map(Destination::from_route).collect();
        let destinations: Vec<Vec<Destination>> = parsed_labels.iter().map(destinations).collect();
        let routes = parsed_labels.iter().flat_map(|parsed| &parsed.routes);
        let auth_services: BTreeSet<AuthService> =
            routes.flat_map(|route| route.middlewares.authenticators()).cloned().collect();
        // The managers report route conflicts to users.
        let (table, conflicts) = RouteTable::new(parsed_labels);
        Arc::new(Routes { labels, table, destinations, auth_services, conflicts })
    }
}

// === impl Destination ===

impl Destination {
    fn from_route(route: &Route) -> Destination {
        Destination { route: route.name.clone(), port: route.port, protocol: route.protocol }
    }
}

// === impl RoutedService ===

impl RoutedService {
    /// Returns the backends for a route's port and protocol.
    fn tasks(&self, port: Option<u16>, protocol: Protocol) -> &[Arc<Backend>] {
        self.tasks.get(&(port.unwrap_or(self.port), protocol)).map_or(&[], Vec::as_slice)
    }
}

// === impl RoutingSnapshot ===

impl RoutingSnapshot {
    /// Builds the snapshot that replaces `previous`.
    pub(crate) fn update(previous: &RoutingSnapshot, mut config: Config) -> RoutingSnapshot {
        let labels = config.services.iter_mut().map(|service| std::mem::take(&mut service.labels));
        let routes = Routes::update(&previous.routes, labels.collect());
        let (mut services, mut tasks) = (Vec::new(), BackendSetBuilder { previous, all: BTreeMap::new() });
        let mut auth_services = BTreeMap::new();
        for auth_service in &routes.auth_services {
            let found = match &auth_service.resolution {
                Resolution::Service(name) => config.services.iter().find(|service| service.name == *name),
                Resolution::Failed => None,
                Resolution::Unavailable => {
                    // The manager runs an earlier release, which does not resolve the auth service's host. With such a
                    // manager, the proxy can reach only the tasks of services that have routes, so search only those
                    // services.
                    let candidates = config
                        .services
                        .iter()
                        .zip(&routes.destinations)
                        .filter(|(_, destinations)| !destinations.is_empty());
                    auth_service.find(candidates.map(|(service, _)| (service, service.name.as_str())))
                }
            };
            if let Some(service) = found {
                let tasks = tasks.backends_at(auth_service.port, auth_service.protocol, &service.tasks);
                auth_services.insert(auth_service.clone(), (service.name.clone(), tasks));
            }
        }
        for (service, destinations) in std::mem::take(&mut config.services).into_iter().zip(&routes.destinations) {
            let mut by_port = BTreeMap::new();
            for Destination { port, protocol, .. } in destinations {
                let (port, protocol) = (port.unwrap_or(service.port), *protocol);
                by_port.entry((port, protocol)).or_insert_with(|| tasks.backends_at(port, protocol, &service.tasks));
            }
            services.push(RoutedService {
                name: service.name,
                port: service.port,
                tasks: by_port,
                shared: BTreeMap::new(),
            });
        }
        merge_shared_routes(&mut services, &routes);
        let certificates = Certificates::update(&previous.certificates, &config.certificates);
        let Config { containers, acme_responses, access_log: is_logged, balancers, trusted_proxies, .. } = config;
        let challenges = acme_responses.iter().filter_map(|(key, response)| {
            let host = key.strip_suffix(ca::ACME_PORT_SUFFIX)?;
            let certificate = ca::challenge_certificate(host, response);
            let certificate = certificate.inspect_err(
                |error| tracing::warn!(host, %error, "failed to create the certificate for an ACME challenge"),
            );
            Some((host.to_owned(), certificate.ok()?))
        });
        let challenges = challenges.collect();
        let (draining, tasks) = (tasks.draining(), tasks.all);
        let snapshot = RoutingSnapshot {
            routes,
            services,
            backends: tasks,
            draining,
            auth_services,
            certificates,
            acme_responses,
            challenge_certs: challenges,
            access_log: is_logged,
            balancers,
            trusted_proxies,
        };
        snapshot.set_containers(containers.as_ref());
        snapshot
    }

    /// Records for each backend whether its container exists. Requests to missing containers are aborted.
    pub(crate) fn set_containers(&self, containers: Option<&BTreeSet<IpAddr>>) {
        let draining = self.draining.values().filter_map(Weak::upgrade);
        for task in self.backends.values().cloned().chain(draining) {
            task.set_container_exists(containers.is_none_or(|present| present.contains(&task.address.ip())));
        }
    }

    /// Returns the route, service and backends for a request, or `None` if no route matches.
    pub(crate) fn find(&self, with_tls: bool, route_request: &RouteRequest<'_>) -> Option<RouteMatch<'_>> {
        let (at, route) = self.routes.table.find(with_tls, route_request)?;
        let service = self.services.get(at)?;
        let shared = service.shared.get(&route.name).map(Vec::as_slice);
        let tasks = shared.unwrap_or_else(|| service.tasks(route.port, route.protocol));
        Some(RouteMatch { route, service: &service.name, backends: tasks })
    }

    /// Like `find`, but a request from a trusted proxy can also match plain HTTP routes, because that proxy may have
    /// terminated TLS.
    pub(crate) fn find_for(&self, client: Client, route_request: &RouteRequest<'_>) -> Option<RouteMatch<'_>> {
        let found = self.find(client.with_tls, route_request);
        let plain = client.is_behind_proxy.then(|| self.find(false, route_request)).flatten();
        // If TLS was offloaded, the request arrived on port 80. Traefik would apply that port's routers, so their
        // restrictions still hold.
        let restricts =
            |plain: &Route, secure: &Route| plain.is_stricter_than(secure) && !plain.middlewares.requires_https();
        match (found, plain) {
            (Some(secure), Some(plain)) if client.is_offloaded && restricts(plain.route, secure.route) => Some(plain),
            (found, plain) => found.or(plain),
        }
    }

    /// Returns true if the route on port 443 for a request is stricter than its route on port 80.
    pub(crate) fn is_stricter_with_tls(&self, plain: &Route, route_request: &RouteRequest<'_>) -> bool {
        self.routes.table.stricter_with_tls(plain, route_request).is_some()
    }

    /// Returns the service name and backends of an auth service.
    pub(crate) fn auth_backends(&self, auth_service: &AuthService) -> Option<(&str, &[Arc<Backend>])> {
        self.auth_services.get(auth_service).map(|(service, tasks)| (service.as_str(), tasks.as_slice()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    /// Builds a configuration with one service and these tasks and containers.
    fn config_with(tasks: &[IpAddr], containers: Option<&[IpAddr]>) -> Config {
        let service = config::Service {
            name: "web".into(),
            labels: [("swarmlite.route".to_owned(), "a.org".to_owned())].into(),
            port: 80,
            tasks: tasks.iter().map(|address| TaskAddress { address: *address, is_local: true }).collect(),
        };
        let containers = containers.map(|all| all.iter().copied().collect());
        Config { services: vec![service], containers, ..Config::default() }
    }

    // Promise: rollout-lost
    #[test]
    fn removed_task_drains_while_container_exists() {
        let (present, none): (&[IpAddr], &[IpAddr]) = (&[IpAddr::from([10, 0, 0, 2])], &[]);
        let mut snapshot = RoutingSnapshot::update(&RoutingSnapshot::default(), config_with(present, Some(present)));
        let task = snapshot.backends.values().next().cloned().unwrap();
        for (containers, is_present) in [
            (None, true),
            (Some(present), true),
            (Some(none), false),
            (Some(none), false),
            (Some(present), true),
            (Some(none), false),
        ] {
            snapshot = RoutingSnapshot::update(&snapshot, config_with(none, containers));
            assert_eq!(task.missing_since.borrow().is_none(), is_present, "{containers:?}");
        }
        drop(task);
        assert!(
            RoutingSnapshot::update(&snapshot, config_with(none, None)).draining.is_empty(),
            "the backend has no requests in flight"
        );
    }

    #[test]
    fn labels_are_reparsed_only_on_change() {
        let previous =
            RoutingSnapshot::update(&RoutingSnapshot::default(), config_with(&[IpAddr::from([10, 0, 0, 2])], None));
        let mut config = config_with(&[], None);
        assert!(Arc::ptr_eq(&previous.routes, &RoutingSnapshot::update(&previous, config.clone()).routes));
        config.services[0].labels = [("swarmlite.route".to_owned(), "b.org".to_owned())].into();
        let after = RoutingSnapshot::update(&previous, config);
        for (host, is_present) in [("a.org", false), ("b.org", true)] {
            let found = after.find(true, &RouteRequest { host, path: "/", method: "GET" });
            assert_eq!(found.is_some(), is_present, "{host}");
        }
    }

    // Promise: proxy-tasks
    #[test]
    fn returning_task_keeps_in_flight_count() {
        let (present, none): (&[IpAddr], &[IpAddr]) = (&[IpAddr::from([10, 0, 0, 2])], &[]);
        let mut snapshot = RoutingSnapshot::update(&RoutingSnapshot::default(), config_with(present, Some(present)));
        let busy = snapshot.backends.values().next().unwrap().track_request();
        for (tasks, containers) in [(none, present), (none, none), (present, present)] {
            snapshot = RoutingSnapshot::update(&snapshot, config_with(tasks, Some(containers)));
        }
        let task = snapshot.backends.values().next().unwrap();
        assert_eq!((task.in_flight(), task.missing_since.borrow().is_none()), (1, true));
        assert!(snapshot.draining.is_empty());
        drop(busy);
        assert_eq!(task.in_flight(), 0);
    }
}
