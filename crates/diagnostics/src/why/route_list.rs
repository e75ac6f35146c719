//! `route ls`: every route with its backends, certificates and problems.

use super::route_health::{RouteHealth, default_port, forwards};
use crate::certificate_health;
use control::certificate_use::{CertificateScope, ParseCertificate};
use control::http_routes::traefik_names::runs_traefik;
use control::inactivity::Inactivity;
use control::routing;
use control::wildcard::order_for;
use model::{Cluster, Service, Task, TaskState, Timestamp};
use routes::{
    EntryPoints, LabelError, ParsedLabels, Resolution, Route, RouteSettings, RouteTable, ServiceInput, TcpRoute,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Kind, Snapshot, Store, Transaction};

/// The state of one route.
#[derive(Debug, Clone)]
pub struct RouteStatus {
    /// The route's name.
    pub name: String,
    /// The service whose labels define the route.
    pub service: Arc<Service>,
    /// Whether the route forwards TCP connections instead of HTTP requests.
    pub is_tcp: bool,
    /// The rule in Traefik's syntax.
    pub rule: String,
    /// The hosts that the rule names.
    pub hosts: Vec<String>,
    /// The ports on which the route applies.
    pub entry_points: EntryPoints,
    /// The container port, or `None` if the route forwards nothing.
    pub port: Option<u16>,
    /// The number of tasks that should be running.
    pub backends: usize,
    /// The number of running tasks, except those known not to listen on the port.
    pub healthy_backends: usize,
    /// Each host for which the proxy terminates TLS, with the expiry of its certificate if it has one.
    pub certificates: Vec<(String, Option<Timestamp>)>,
    /// The reasons why requests fail or will fail.
    pub problems: Vec<String>,
}

/// Maps each host name in the swarm's certificates to its latest expiry time. Expired certificates are included.
pub(super) struct CertificateIndex(BTreeMap<String, Timestamp>);

struct RouteLister<'a> {
    snapshot: &'a Snapshot,
    cluster: &'a Cluster,
    health: RouteHealth<'a>,
    certificates: CertificateIndex,
    now: Timestamp,
}

/// Lists the routes of all services. If the proxy is off, lists the routes that it would serve once enabled.
pub fn list(snapshot: &Snapshot, parse: ParseCertificate, now: Timestamp) -> Vec<RouteStatus> {
    let Some(cluster) = snapshot.cluster() else { return Vec::new() };
    let policy = &cluster.spec.policy;
    let settings = (!policy.routes.ignores_traefik).then_some(&policy.routes.traefik);
    let preview = policy.route_nodes.is_none().then(|| with_proxy(snapshot, settings, None, now));
    let snapshot = preview.as_ref().unwrap_or(snapshot);
    let (services, input) = routing::route_input(snapshot);
    let parsed = routes::read(&input);
    let (health, certificates) = (RouteHealth::new(snapshot, now), CertificateIndex::new(snapshot, parse));
    let lister = RouteLister { snapshot, cluster, health, certificates, now };
    let mut all: Vec<_> = services.iter().zip(&parsed).map(|(service, own)| lister.routes_of(service, own)).collect();
    for conflict in RouteTable::new(parsed).1.into_iter().filter(|conflict| !conflict.is_shared) {
        let own = all.get_mut(conflict.service).and_then(|own| own.iter_mut().find(|r| r.name == conflict.route));
        // Report the conflict only if the route forwards requests to a port. With two identical redirects, it makes no
        // difference which one responds.
        if let (Some(route), Some(winner)) = (own.filter(|r| r.port.is_some()), services.get(conflict.by_service)) {
            route.problems.push(format!("its requests go to service {}, which has the same route", winner.spec.name));
        }
    }
    let mut all: Vec<RouteStatus> = all.into_iter().flatten().collect();
    if preview.is_some() {
        let problem = "the built-in proxy is off: see `swarmlite route check`, or run \
                       `swarmlite swarm update --route-nodes managers`";
        all.iter_mut().for_each(|route| route.problems.insert(0, problem.to_owned()));
    }
    add_port_conflicts(snapshot, &mut all);
    all
}

/// Reports services that publish port 80 or 443. The conflict is reported even if the proxy listens on other ports,
/// because the managers do not know which ports a node's proxy uses.
fn add_port_conflicts(snapshot: &Snapshot, all: &mut [RouteStatus]) {
    for port in routing::WEB_PORTS {
        let Some(publisher) = snapshot.services().find(|service| routing::publishes(service, port)) else { continue };
        let problem = format!(
            "service {} publishes port {port} and receives all requests on it: publish another port, unless the proxy \
             uses other ports (--http-port, --https-port)",
            publisher.spec.name
        );
        for route in all.iter_mut() {
            let uses_port = if port == 443 { route.entry_points.https } else { route.entry_points.http };
            // There is no conflict if the publisher is Traefik and the route comes from Traefik labels. Traefik serves
            // such routes until the built-in proxy replaces it.
            let is_served = runs_traefik(&publisher.spec) && route.service.spec.routes.is_empty();
            if uses_port && !is_served {
                route.problems.push(problem.clone());
            }
        }
    }
}

/// Returns a copy of the state in which the proxy is on, all services are attached to it, and `removed` is gone.
/// Without `settings`, the proxy ignores Traefik labels.
pub(super) fn with_proxy(
    snapshot: &Snapshot,
    settings: Option<&RouteSettings>,
    removed: Option<&Service>,
    now: Timestamp,
) -> Snapshot {
    let Some(cluster) = snapshot.cluster() else { return snapshot.clone() };
    let (mut cluster, mut transaction) = (Cluster::clone(cluster), Transaction::new(now));
    let policy = &mut cluster.spec.policy;
    policy.route_nodes.get_or_insert_default();
    policy.routes.ignores_traefik = settings.is_none();
    policy.routes.traefik = settings.cloned().unwrap_or_default();
    transaction.update(cluster);
    for service in snapshot.services() {
        let spec = &service.spec;
        let can_attach = !spec.mode.is_job() && has_own_network(service);
        if removed.is_some_and(|removed| removed.id == service.id) {
            transaction.remove(service.id.clone(), service.meta.version);
        } else if can_attach && !spec.has_traefik_routes && !ServiceInput::from_traefik(&spec.labels).is_empty() {
            let mut attached = Service::clone(service);
            attached.spec.has_traefik_routes = true;
            transaction.update(attached);
        }
    }
    let store: Arc<Store> = snapshot.clone().into();
    let _no_conflict = store.apply(snapshot.index() + 1, &transaction);
    store.snapshot()
}

/// Returns false for a service on the network `host` or `none`, which the proxy cannot reach.
pub(super) fn has_own_network(service: &Service) -> bool {
    service.spec.task.networks.iter().all(|request| request.network.has_own_interface())
}

// === impl CertificateIndex ===

impl CertificateIndex {
    pub(super) fn new(snapshot: &Snapshot, parse: ParseCertificate) -> CertificateIndex {
        let secrets = snapshot.objects_of(Kind::Secret).filter_map(|object| object.dependency());
        let mut names = BTreeMap::new();
        for scope in secrets.filter_map(|secret| CertificateScope::of(snapshot, &secret, parse, Timestamp(0))) {
            for host in &scope.hosts {
                let latest = names.entry(host.to_string()).or_insert(scope.expires_at);
                *latest = scope.expires_at.max(*latest);
            }
        }
        CertificateIndex(names)
    }

    pub(super) fn expiry(&self, host: &str) -> Option<Timestamp> {
        let wildcard = host.split_once('.').and_then(|(_, parent)| self.0.get(&format!("*.{parent}")));
        self.0.get(host).max(wildcard).copied()
    }
}

// === impl RouteStatus ===

impl RouteStatus {
    fn new(service: &Arc<Service>, name: &str, rule: Option<&routes::Rule>) -> RouteStatus {
        let mut hosts: Vec<String> = rule.iter().flat_map(|rule| rule.hosts()).map(ToString::to_string).collect();
        hosts.sort();
        hosts.dedup();
        RouteStatus {
            name: name.to_owned(),
            service: Arc::clone(service),
            is_tcp: false,
            rule: String::new(),
            hosts,
            entry_points: EntryPoints { http: false, https: false },
            port: None,
            backends: 0,
            healthy_backends: 0,
            certificates: Vec::new(),
            problems: Vec::new(),
        }
    }
}

// === impl RouteLister ===

impl RouteLister<'_> {
    fn routes_of(&self, service: &Arc<Service>, parsed: &ParsedLabels) -> Vec<RouteStatus> {
        let http = parsed.routes.iter().map(|route| self.http_route(service, route));
        let mut all: Vec<_> =
            http.chain(parsed.tcp_routes.iter().map(|route| self.tcp_route(service, route))).collect();
        let (udp, others): (Vec<&LabelError>, Vec<&LabelError>) =
            parsed.errors.iter().partition(|error| error.label.starts_with("traefik.udp.routers."));
        for error in others {
            let is_tcp = error.label.to_ascii_lowercase().starts_with("traefik.tcp.");
            let named = all.iter_mut().filter(|route| route.name == error.route);
            match named.max_by_key(|route| route.is_tcp == is_tcp) {
                Some(route) => route.problems.push(error.redacted()),
                // The error belongs to a Traefik router that the proxy ignores, so no route exists for it. List the
                // router anyway, because the user who defined it expects to see it.
                None => {
                    let problems = vec![error.redacted()];
                    all.push(RouteStatus { is_tcp, problems, ..RouteStatus::new(service, &error.route, None) });
                }
            }
        }
        for error in udp {
            all.push(RouteStatus { problems: vec![error.redacted()], ..RouteStatus::new(service, &error.route, None) });
        }
        all
    }

    fn http_route(&self, service: &Arc<Service>, route: &Route) -> RouteStatus {
        let mut status = RouteStatus::new(service, &route.name, Some(&route.rule));
        (status.rule, status.entry_points) = (route.rule_text.to_string(), route.entry_points);
        self.add_reachability(&mut status, route.is_active);
        if !route.is_blocked() && !route.is_noop && !route.is_https_redirect() {
            self.add_backends(&mut status, route.port, forwards(route));
        }
        if route.entry_points.https {
            self.add_certificates(&mut status, !route.entry_points.http || route.middlewares.requires_https());
        }
        for auth in route.middlewares.authenticators().filter(|auth| auth.resolution == Resolution::Failed) {
            status.problems.push(format!(
                "it rejects all requests, because its authentication service {} is unknown or ambiguous: use the \
                 full name of a swarm service in forwardauth.address",
                auth.host
            ));
        }
        status
    }

    fn tcp_route(&self, service: &Arc<Service>, route: &TcpRoute) -> RouteStatus {
        let mut status = RouteStatus::new(service, &route.name, Some(&route.rule));
        (status.is_tcp, status.entry_points.https) = (true, true);
        status.rule = route.rule_text.to_string();
        self.add_reachability(&mut status, route.is_active);
        if route.is_open && route.is_active {
            self.add_backends(&mut status, route.port, true);
        }
        if !route.is_passthrough {
            self.add_certificates(&mut status, true);
        }
        status
    }

    fn add_reachability(&self, status: &mut RouteStatus, is_active: bool) {
        status.problems.extend_from_slice(self.health.node_faults());
        status.problems.extend(self.health.cut_off_proxies(&status.service));
        if !is_active {
            status.problems.push(match has_own_network(&status.service) {
                true => format!(
                    "the route is inactive until the tasks are attached to the proxy: run \
                     `swarmlite service update --force {}`",
                    status.service.spec.name
                ),
                false => "the proxy cannot reach a service that uses the `host` or `none` network".to_owned(),
            });
        }
    }

    fn add_backends(&self, status: &mut RouteStatus, port: Option<u16>, needs_tasks: bool) {
        let service = &status.service;
        let number = port.unwrap_or_else(|| default_port(self.snapshot, service));
        let is_healthy = |task: &Task| {
            task.status.state == TaskState::Running && task.status.listeners.as_ref().is_none_or(|l| !l.lacks(number))
        };
        // Count slots instead of tasks, because a slot can have several tasks during an update. Include the slots whose
        // task is still waiting for its restart delay.
        let mut slots = BTreeMap::new();
        for task in self.snapshot.tasks_of_service(&service.id).filter(|task| task.desired <= TaskState::Running) {
            *slots.entry(task.slot_key()).or_insert(false) |= task.should_run() && is_healthy(task);
        }
        (status.port, status.backends) = (Some(number), slots.len());
        status.healthy_backends = slots.values().filter(|is_healthy| **is_healthy).count();
        let inactivity = Inactivity::of(self.snapshot, service);
        if inactivity == Some(Inactivity::Stopped) {
            status.problems.push(format!("service {} is stopped", service.spec.name));
        } else if needs_tasks && inactivity != Some(Inactivity::Asleep) {
            let fault = self.health.port_fault(service, port).map(|fault| fault.message);
            let none =
                || format!("no task is ready on port {number}: see `swarmlite service why {}`", service.spec.name);
            status.problems.extend(fault.or_else(|| (status.healthy_backends == 0).then(none)));
        }
    }

    /// Adds each host's certificate and its problems to `status`. A missing certificate is a problem only if the route
    /// requires TLS, or if an order for the certificate has failed.
    fn add_certificates(&self, status: &mut RouteStatus, requires_tls: bool) {
        for host in &status.hosts {
            let expiry = self.certificates.expiry(host);
            status.certificates.push((host.clone(), expiry));
            status.problems.extend(match (order_for(self.cluster, host), expiry) {
                (Some((name, order)), _) if !order.error.is_empty() => {
                    Some(certificate_health::describe(name, order, self.now))
                }
                (order, Some(at)) => (at <= self.now).then(|| match order {
                    Some(_) => format!("the certificate for {host} has expired; a new one is being ordered"),
                    None => format!("the certificate for {host} has expired: replace it, or check the ACME settings"),
                }),
                (Some(_), None) => requires_tls.then(|| format!("the certificate for {host} is still being ordered")),
                (None, None) => requires_tls.then(|| {
                    format!("{host} has no certificate: check the ACME settings, or add your own certificate")
                }),
            });
        }
    }
}
