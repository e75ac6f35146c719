//! The proxy's configuration, indexed for routing requests to backends.

use crate::backend::Backend;
use crate::certificates::Certificates;
use crate::config::{Config, Service, ServiceDetails, TaskAddress, UsersFile};
use crate::headers::Client;
use crate::metrics::{Meter, MeterSubject};
use crate::pool::{BackendPool, LastTasks, PoolMember};
use ipnet::IpNet;
use parking_lot::Mutex;
use routes::{
    AuthService, ErrorBackend, ParsedLabels, Protocol, Resolution, Route, RouteConflict, RouteInput, RouteRequest,
    RouteTable, TcpRoute,
};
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
    /// The services. The route table refers to them by their index in this list.
    services: Vec<RoutedService>,
    /// All backends. They are carried over to the next snapshot with their connections.
    backends: BTreeMap<BackendKey, Arc<Backend>>,
    /// Removed backends that still have requests in flight. They get no new requests. If a task reappears, its backend
    /// is reused.
    draining: BTreeMap<BackendKey, Weak<Backend>>,
    /// Keyed by service name.
    last_tasks: BTreeMap<String, LastTasks>,
    /// The backends of each auth service.
    auth_services: BTreeMap<AuthService, BackendPool>,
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
    input: RouteInput,
    users_files: BTreeMap<String, UsersFile>,
    table: RouteTable,
    /// The destinations of each service's routes.
    destinations: Vec<Vec<Destination>>,
    auth_services: BTreeSet<AuthService>,
    /// The service index, port and protocol of each source of error pages.
    error_backends: BTreeSet<(usize, Option<u16>, Protocol)>,
    /// The routes that are defined by more than one service.
    conflicts: Vec<RouteConflict>,
}

/// A service and its backends.
struct RoutedService {
    /// The container port for routes that specify none.
    port: u16,
    /// The backends for each port and protocol that the service's routes use.
    tasks: BTreeMap<(u16, Protocol), BackendPool>,
    /// For each route that is shared with other services, the backends of all those services. Keyed by route name.
    shared: BTreeMap<String, BackendPool>,
    /// The request metrics of each route, by route name.
    meters: BTreeMap<String, Box<Meter>>,
}

/// The route that matches a request or a TCP connection, with its backends.
pub(crate) struct RouteMatch<'a, R = Route> {
    pub(crate) route: &'a R,
    pub(crate) backends: &'a BackendPool,
    pub(crate) meter: Option<&'a Meter>,
    /// The set of routes in which the match was found, and the index of the matched service in that set.
    origin: (&'a Arc<Routes>, usize),
}

/// Collects the backends of a new snapshot, reusing those of the previous one.
struct BackendSetBuilder<'a> {
    previous: &'a RoutingSnapshot,
    details: &'a BTreeMap<String, ServiceDetails>,
    all: BTreeMap<BackendKey, Arc<Backend>>,
    last_tasks: &'a BTreeMap<String, LastTasks>,
    /// The names of the services that scale to zero.
    can_sleep: BTreeSet<&'a str>,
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
            services.get(at)?.tasks(destination.port, destination.protocol).cloned()
        };
        let (Some(own), Some(more)) = (tasks(*by_service, by_route), tasks(*service, route)) else { continue };
        if let Some(owner) = services.get_mut(*by_service) {
            owner.shared.entry(by_route.clone()).or_insert(own).merge(&more);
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

    /// Returns the backends for this port of a service's tasks.
    fn backends_at(&mut self, port: u16, protocol: Protocol, service: &Service) -> BackendPool {
        let details = self.details.get(&service.name);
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
        let members = service.tasks.iter().enumerate().map(|(at, address)| {
            let task = details.and_then(|details| details.tasks.get(at));
            let ids = details.zip(task).map(|(service, task)| (service.id.clone(), task.id.clone()));
            let node = task.and_then(|task| task.node.clone());
            PoolMember::new(one(address), ids, node, task.is_some_and(|task| task.is_canary))
        });
        let members: Vec<PoolMember> = members.collect();
        let has_canary = members.iter().any(|task| task.is_canary);
        BackendPool {
            service: service.name.clone(),
            service_id: details.map(|details| details.id.clone()),
            last_tasks: self.last_tasks.get(&service.name).cloned().unwrap_or_default(),
            members,
            canary_percent: details.filter(|_| has_canary).map(|details| details.canary_percent),
            can_sleep: self.can_sleep.contains(service.name.as_str()),
        }
    }
}

// === impl Routes ===

impl Routes {
    /// Parses the labels, or reuses `previous` if they are unchanged.
    fn update(previous: &Arc<Routes>, config: &Config) -> Arc<Routes> {
        let input = routes::wire::decode(config.services.iter().map(|service| &service.labels));
        if input == previous.input && config.users_files == previous.users_files {
            return Arc::clone(previous);
        }
        let data: BTreeMap<&str, &str> = config.users_files.iter().map(|(id, f)| (id.as_str(), f.0.as_str())).collect();
        // Label errors are not logged here, because the managers report them to users.
        let parsed_labels = routes::read_with_users(&input, Some(&data));
        let destinations = |parsed: &ParsedLabels| {
            let tcp = parsed.tcp_routes.iter().map(Destination::from_tcp_route);
            parsed.routes.iter().map(Destination::from_route).chain(tcp).collect()
        };
        let destinations: Vec<Vec<Destination>> = parsed_labels.iter().map(destinations).collect();
        let routes = parsed_labels.iter().flat_map(|parsed| &parsed.routes);
        let error_backends = routes.clone().flat_map(|route| route.middlewares.error_backends());
        let error_backends =
            error_backends.map(|backend| (backend.service, backend.port, backend.protocol)).collect::<BTreeSet<_>>();
        let auth_services: BTreeSet<AuthService> =
            routes.flat_map(|route| route.middlewares.authenticators()).cloned().collect();
        // Route conflicts are also reported by the managers.
        let (table, conflicts) = RouteTable::new(parsed_labels);
        let users_files = config.users_files.clone();
        Arc::new(Routes { input, users_files, table, destinations, auth_services, error_backends, conflicts })
    }
}

// === impl Destination ===

impl Destination {
    fn from_route(route: &Route) -> Destination {
        Destination { route: route.name.clone(), port: route.port, protocol: route.protocol }
    }

    fn from_tcp_route(route: &TcpRoute) -> Destination {
        Destination { route: route.name.clone(), port: route.port, protocol: Protocol::default() }
    }
}

// === impl RoutedService ===

impl RoutedService {
    /// Returns the backends for a route's port and protocol.
    fn tasks(&self, port: Option<u16>, protocol: Protocol) -> Option<&BackendPool> {
        self.tasks.get(&(port.unwrap_or(self.port), protocol))
    }

    /// Returns the backends of an HTTP route, including those of services that share it.
    fn backends_of(&self, route: &Route) -> Option<&BackendPool> {
        self.shared.get(&route.name).or_else(|| self.tasks(route.port, route.protocol))
    }
}

// === impl RouteMatch ===

impl RouteMatch<'_> {
    /// Returns the maintenance page if the route's service is stopped, and no service that shares the route has a task.
    pub(crate) fn maintenance_page(&self) -> Option<&str> {
        let (routes, at) = self.origin;
        routes.input.services.get(at).filter(|_| self.backends.members.is_empty())?.maintenance_page.as_deref()
    }
}

// === impl RoutingSnapshot ===

impl RoutingSnapshot {
    /// Builds the snapshot that replaces `previous`.
    pub(crate) fn update(previous: &RoutingSnapshot, config: Config) -> RoutingSnapshot {
        let routes = Routes::update(&previous.routes, &config);
        let last_tasks: BTreeMap<String, LastTasks> =
            config.services.iter().map(|service| (service.name.clone(), previous.last_tasks_of(service))).collect();
        let inputs = config.services.iter().zip(&routes.input.services);
        let can_sleep = inputs
            .filter(|(_, input)| input.can_sleep)
            .map(|(service, _)| service.name.as_str())
            .collect::<BTreeSet<_>>();
        let mut tasks = BackendSetBuilder {
            previous,
            details: &config.details,
            all: BTreeMap::new(),
            last_tasks: &last_tasks,
            can_sleep,
        };
        let mut services = Vec::new();
        let mut auth_services = BTreeMap::new();
        for auth_service in &routes.auth_services {
            let found = match &auth_service.resolution {
                Resolution::Service(name) => config.services.iter().find(|service| service.name == *name),
                Resolution::Failed | Resolution::Unavailable => None,
            };
            if let Some(service) = found {
                let tasks = tasks.backends_at(auth_service.port, auth_service.protocol, service);
                auth_services.insert(auth_service.clone(), tasks);
            }
        }
        for (service, destinations) in config.services.iter().zip(&routes.destinations) {
            let (mut by_port, mut meters) = (BTreeMap::new(), BTreeMap::new());
            for Destination { route, port, protocol } in destinations {
                let (port, protocol) = (port.unwrap_or(service.port), *protocol);
                by_port.entry((port, protocol)).or_insert_with(|| tasks.backends_at(port, protocol, service));
                if let Some(details) = config.details.get(&service.name) {
                    let meter = Meter::new(details.id.clone(), MeterSubject::Route(route.clone()));
                    meters.insert(route.clone(), Box::new(meter));
                }
            }
            services.push(RoutedService { port: service.port, tasks: by_port, shared: BTreeMap::new(), meters });
        }
        for &(at, port, protocol) in &routes.error_backends {
            if let Some((routed, service)) = services.get_mut(at).zip(config.services.get(at)) {
                let port = port.unwrap_or(service.port);
                routed.tasks.entry((port, protocol)).or_insert_with(|| tasks.backends_at(port, protocol, service));
            }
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
        let challenges = challenges.collect::<BTreeMap<_, _>>();
        let (draining, tasks) = (tasks.draining(), tasks.all);
        for task in tasks.values() {
            task.set_draining(false);
        }
        draining.values().filter_map(Weak::upgrade).for_each(|task| task.set_draining(true));
        let snapshot = RoutingSnapshot {
            routes,
            services,
            backends: tasks,
            draining,
            last_tasks,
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

    /// Records for each backend whether its container exists. If `containers` is `None`, all are assumed to exist.
    /// Requests to missing containers are aborted.
    pub(crate) fn set_containers(&self, containers: Option<&BTreeSet<IpAddr>>) {
        let draining = self.draining.values().filter_map(Weak::upgrade);
        for task in self.backends.values().cloned().chain(draining) {
            task.set_container_exists(containers.is_none_or(|present| present.contains(&task.address.ip())));
        }
        for LastTasks { addresses, .. } in self.last_tasks.values() {
            addresses.lock().retain(|address| containers.is_some_and(|present| present.contains(address)));
        }
    }

    /// Returns the ready tasks of `service`, or those that this snapshot remembers if it has none.
    fn last_tasks_of(&self, service: &Service) -> LastTasks {
        if service.tasks.is_empty() {
            let mut last = self.last_tasks.get(&service.name).cloned().unwrap_or_default();
            last.unready_since.get_or_insert_with(tokio::time::Instant::now);
            return last;
        }
        let addresses = Arc::new(Mutex::new(service.tasks.iter().map(|task| task.address).collect()));
        LastTasks { addresses, unready_since: None }
    }

    /// Returns the route, service and backends for a request, or `None` if no route matches.
    pub(crate) fn find(&self, with_tls: bool, route_request: &RouteRequest<'_>) -> Option<RouteMatch<'_>> {
        let (at, route) = self.routes.table.find(with_tls, route_request)?;
        let service = self.services.get(at)?;
        let (backends, meter) = (service.backends_of(route)?, service.meters.get(&route.name).map(Box::as_ref));
        Some(RouteMatch { route, backends, meter, origin: (&self.routes, at) })
    }

    /// Returns the TCP route for a TLS connection, or `None` if the connection is for the HTTP routes.
    pub(crate) fn find_tcp(&self, server_name: &str, client: IpAddr) -> Option<RouteMatch<'_, TcpRoute>> {
        let (at, route) = self.routes.table.find_tcp(server_name, client)?;
        let service = self.services.get(at)?;
        let backends = service.tasks(route.port, Protocol::default())?;
        let meter = service.meters.get(&route.name).map(Box::as_ref);
        Some(RouteMatch { route, backends, meter, origin: (&self.routes, at) })
    }

    /// Returns the current backends for an earlier match, or `None` if any route has changed since.
    pub(crate) fn backends_if_unchanged(&self, found: &RouteMatch<'_>) -> Option<&BackendPool> {
        let (routes, at) = found.origin;
        self.services.get(at).filter(|_| Arc::ptr_eq(routes, &self.routes))?.backends_of(found.route)
    }

    /// Returns the backends that serve the error pages for a route of this snapshot.
    pub(crate) fn error_backends(&self, backend: &ErrorBackend) -> Option<&BackendPool> {
        self.services.get(backend.service)?.tasks(backend.port, backend.protocol)
    }

    pub(crate) fn table(&self) -> &RouteTable {
        &self.routes.table
    }

    /// Like `find`, but a request from a trusted proxy can also match plain HTTP routes, because that proxy may have
    /// terminated TLS.
    pub(crate) fn find_for(&self, client: Client, route_request: &RouteRequest<'_>) -> Option<RouteMatch<'_>> {
        let found = self.find(client.with_tls, route_request);
        let plain = client.is_behind_proxy.then(|| self.find(false, route_request)).flatten();
        // If a proxy in front of this one terminated TLS, the request counts as HTTPS although it arrived on port 80.
        // Traefik would apply the plain HTTP route to such a request. That route's restrictions must still apply.
        // Therefore choose the HTTP route if it is stricter than the HTTPS route, unless it redirects to HTTPS.
        let restricts =
            |plain: &Route, secure: &Route| plain.is_stricter_than(secure) && !plain.middlewares.requires_https();
        match (found, plain) {
            (Some(secure), Some(plain)) if client.is_offloaded && restricts(plain.route, secure.route) => Some(plain),
            (found, plain) => found.or(plain),
        }
    }

    /// Returns true if the request also matches an HTTPS route that is stricter than its HTTP route, `plain`.
    pub(crate) fn is_stricter_with_tls(&self, plain: &Route, route_request: &RouteRequest<'_>) -> bool {
        self.routes.table.stricter_with_tls(plain, route_request).is_some()
    }

    /// Returns the backends of an auth service.
    pub(crate) fn auth_backends(&self, auth_service: &AuthService) -> Option<&BackendPool> {
        self.auth_services.get(auth_service)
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

    // Promise: rollout-requests
    #[test]
    fn service_is_draining_until_its_last_container_exits() {
        let (present, none): (&[IpAddr], &[IpAddr]) = (&[IpAddr::from([10, 0, 0, 2])], &[]);
        let is_draining = |snapshot: &RoutingSnapshot| {
            snapshot.find(true, &RouteRequest::new("a.org", "/", "GET")).unwrap().backends.is_draining()
        };
        let mut snapshot = RoutingSnapshot::default();
        // This proxy has no request in flight, but another one may.
        for (tasks, expected) in [(none, false), (present, false), (none, true), (none, true)] {
            snapshot = RoutingSnapshot::update(&snapshot, config_with(tasks, Some(present)));
            assert_eq!(is_draining(&snapshot), expected, "{tasks:?}");
        }
        // The container exits, and then another one gets its address.
        for containers in [none, present] {
            snapshot.set_containers(Some(&containers.iter().copied().collect()));
            assert!(!is_draining(&snapshot), "{containers:?}");
        }
    }

    #[test]
    fn labels_are_reparsed_only_on_change() {
        let previous =
            RoutingSnapshot::update(&RoutingSnapshot::default(), config_with(&[IpAddr::from([10, 0, 0, 2])], None));
        let mut config = config_with(&[], None);
        assert!(Arc::ptr_eq(&previous.routes, &RoutingSnapshot::update(&previous, config.clone()).routes));
        let mut rotated = config.clone();
        rotated.users_files.insert("id".to_owned(), config::UsersFile("ann:{SHA}x".to_owned()));
        assert!(!Arc::ptr_eq(&previous.routes, &RoutingSnapshot::update(&previous, rotated).routes));
        config.services[0].labels = [("swarmlite.route".to_owned(), "b.org".to_owned())].into();
        let after = RoutingSnapshot::update(&previous, config);
        for (host, is_present) in [("a.org", false), ("b.org", true)] {
            let found = after.find(true, &RouteRequest::new(host, "/", "GET"));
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
