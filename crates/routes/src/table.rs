//! The route table, which finds the route for a request among all services.
//!
//! Routes come from Traefik labels or from the `swarmlite.route` label ("native" routes). A route is closed if one of
//! its labels is invalid or unsupported. It is inactive if the proxy cannot reach the service's tasks. Closed routes
//! and inactive routes are both called blocked: they still match requests, but reject them.

mod held;

pub use held::HeldRoute;

use crate::copy_hosts::CopyHosts;
use crate::parsed::ParsedLabels;
use crate::{Host, MiddlewareStep, Route, RouteRequest, RouteTls, Rule, TcpRoute, TlsOptions};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The maximum number of hosts, paths and methods that [`RouteTable::overrides`] samples for two routes.
const MAX_SAMPLES: usize = 8;

/// All routes of a swarm, indexed by host.
#[derive(Debug, Default)]
pub struct RouteTable {
    /// The routes with the index of their service, in matching order.
    routes: Vec<(usize, Route)>,
    /// The indexes of the routes that can match a host, in order. A key is a host name or a wildcard such as
    /// `*.example.org`.
    by_host: BTreeMap<String, Vec<usize>>,
    /// The indexes of the routes that are not restricted to specific hosts.
    any_host: Vec<usize>,
    /// The TCP routes with the index of their service, in matching order.
    tcp_routes: Vec<(usize, TcpRoute)>,
    /// For each host or wildcard on port 443, the index of the route that supplies the TLS options.
    tls_hosts: BTreeMap<String, usize>,
    default_tls: TlsOptions,
    copy_hosts: CopyHosts,
}

/// A route that duplicates a route of another service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteConflict {
    /// The index of the service whose route comes later, usually the newer service.
    pub service: usize,
    /// The name of that service's route.
    pub route: String,
    /// The index of the service whose route takes precedence.
    pub by_service: usize,
    /// The name of the route that takes precedence.
    pub by_route: String,
    /// Whether both services receive the requests, because their labels name the same Traefik service.
    pub is_shared: bool,
    /// Whether `by_route` takes precedence because it restricts access more, regardless of which service is older.
    pub is_stricter: bool,
}

/// A difference from Traefik: the route `by` rejects or redirects requests that Traefik might serve through `route`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Override<'a> {
    /// The index of the service that loses the requests, and its route.
    pub route: (usize, &'a Route),
    /// The index of the service whose route rejects or redirects them, and that route.
    pub by: (usize, &'a Route),
    /// True if the requests are redirected to HTTPS, false if they are rejected.
    pub is_redirect: bool,
}

impl RouteTable {
    /// Builds the table from the routes of all services, oldest service first. Services are identified by their index.
    pub fn new(services: impl IntoIterator<Item = ParsedLabels>) -> (RouteTable, Vec<RouteConflict>) {
        let mut table = RouteTable::default();
        for (at, parsed) in services.into_iter().enumerate() {
            table.routes.extend(parsed.routes.into_iter().map(|route| (at, route)));
            table.tcp_routes.extend(parsed.tcp_routes.into_iter().map(|route| (at, route)));
            table.default_tls = parsed.default_tls.unwrap_or(table.default_tls);
            table.copy_hosts = parsed.copy_hosts.unwrap_or(table.copy_hosts);
        }
        // Traefik does not define the order of routers with equal priority, so this table puts the stricter one first.
        table.tcp_routes.sort_by_key(|(_, route)| {
            let checks = route.allow_lists.len() + route.tls.options.client_cas.len();
            Reverse((route.priority, !route.is_open, checks, route.is_active))
        });
        table.routes.sort_by_cached_key(|(service, route)| {
            (Reverse((route.priority, route.strictness(), route.is_active)), *service, route.name.clone())
        });
        let table = table.indexed();
        let conflicts = (0..table.routes.len()).filter_map(|at| table.conflict_at(at)).collect();
        (table, conflicts)
    }

    fn indexed(mut self) -> RouteTable {
        let mut named: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (at, (_, route)) in self.routes.iter().enumerate() {
            if route.rule.names_hosts() {
                route.rule.hosts().iter().for_each(|host| named.entry(host.to_string()).or_default().push(at));
            } else {
                self.any_host.push(at);
            }
        }
        for (host, own) in &named {
            // The route is not yet known during the TLS handshake, so use the strictest TLS options among the host's
            // routes.
            let secure = own.iter().filter_map(|at| Some((*at, &self.routes.get(*at)?.1)));
            let strictest =
                secure.filter(|(_, route)| route.entry_points.https).max_by_key(|&(_, route)| &route.tls.options);
            self.tls_hosts.extend(strictest.map(|(at, _)| (host.clone(), at)));
            let by_wildcard = wildcard(host).and_then(|wildcard| named.get(&wildcard)).into_iter().flatten();
            let mut all: Vec<usize> = own.iter().chain(by_wildcard).chain(&self.any_host).copied().collect();
            all.sort();
            all.dedup();
            self.by_host.insert(host.clone(), all);
        }
        self
    }

    /// Finds an earlier route of another service with the same rule as the route at this position.
    fn conflict_at(&self, at: usize) -> Option<RouteConflict> {
        let (service, route) = self.routes.get(at)?;
        let host = route.rule.hosts().first().map(ToString::to_string).unwrap_or_default();
        let earlier = self.candidates(&host).iter().take_while(|other| **other < at);
        let (by_service, other) = earlier.filter_map(|at| self.routes.get(*at)).find(|(older, other)| {
            let entry_points = (other.entry_points.http || !route.entry_points.http)
                && (other.entry_points.https || !route.entry_points.https);
            older != service
                && other.is_active
                && other.priority == route.priority
                && entry_points
                && other.rule == route.rule
        })?;
        // Two services can share a route even if they use different ports, spell the rule differently or request
        // different certificates. Exclude those fields from the comparison.
        let tls = RouteTls { options: route.tls.options.clone(), domains: other.tls.domains.clone() };
        let comparable = Route { port: other.port, rule_text: other.rule_text.clone(), tls, ..route.clone() };
        Some(RouteConflict {
            service: *service,
            route: route.name.clone(),
            by_service: *by_service,
            by_route: other.name.clone(),
            is_shared: route.traefik_service.is_some() && comparable == *other,
            is_stricter: other.strictness() > route.strictness(),
        })
    }

    /// The positions of the routes that can match requests for a host, in order.
    fn candidates(&self, host: &str) -> &[usize] {
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        self.by_host.get(&host).or_else(|| self.by_host.get(&wildcard(&host)?)).unwrap_or(&self.any_host)
    }

    /// Returns the service index and the route for a request.
    pub fn find(&self, with_tls: bool, request: &RouteRequest<'_>) -> Option<(usize, &Route)> {
        let is_match = |(_, route): &&(usize, Route)| {
            let is_on_port = if with_tls { route.entry_points.https } else { route.entry_points.http };
            // If the rule cannot be evaluated for this request, assume a match only if the route blocks or restricts
            // access.
            is_on_port
                && route.rule.evaluate(request).unwrap_or_else(|| route.is_blocked() || route.strictness() > 0)
                && self.copy_hosts.admits_route(request.host, route)
        };
        let mut routes = self.candidates(request.host).iter().filter_map(|at| self.routes.get(*at)).filter(is_match);
        let mut found = routes.next()?;
        // A route from the `swarmlite.route` label takes precedence over Traefik routers that are inactive or that
        // match all hosts. Traefik ignores `swarmlite.route`, so those routers cannot have been written to protect that
        // route.
        let is_general = |route: &Route| !route.is_active || !route.rule.names_hosts();
        if is_general(&found.1)
            && let Some((owner, _)) = routes.clone().find(|(_, route)| route.is_native)
        {
            let applies = |(service, route): &&(usize, Route)| {
                !is_general(route) || service == owner && route.is_active && !route.is_open
            };
            found = [found].into_iter().chain(routes).find(applies)?;
        }
        Some((found.0, &found.1))
    }

    /// Returns the HTTPS route for this request if it is stricter than `plain`, the request's HTTP route. Most Traefik
    /// installations redirect all HTTP requests to HTTPS in their static configuration, so labels often protect only
    /// the HTTPS route. Serving `plain` would bypass that protection.
    pub fn stricter_with_tls(&self, plain: &Route, request: &RouteRequest<'_>) -> Option<(usize, &Route)> {
        if plain.is_https_redirect() {
            return None;
        }
        if let Some(found) = self.find(true, request) {
            return found.1.is_stricter_than(plain).then_some(found);
        }
        // No HTTPS route matches for this client. Look for an HTTPS route that could match if the client had another
        // address. Its rule acts as an allow list, which makes the route stricter.
        let anonymous = RouteRequest { client: None, ..*request };
        let depends_on_client = |route: &Route| route.rule.evaluate(&anonymous).is_none();
        let mut routes = self.candidates(request.host).iter().filter_map(|at| self.routes.get(*at));
        let (service, secure) = routes.find(|(_, route)| route.entry_points.https && depends_on_client(route))?;
        (!plain.is_blocked() && !plain.is_noop && !depends_on_client(plain)).then_some((*service, secure))
    }

    /// Returns the options for the TLS handshake of an HTTPS connection with this server name.
    pub fn tls_options(&self, server_name: &str) -> &TlsOptions {
        let host = server_name.trim_end_matches('.').to_ascii_lowercase();
        let at = self.tls_hosts.get(&host).or_else(|| self.tls_hosts.get(&wildcard(&host)?));
        at.and_then(|at| self.routes.get(*at)).map_or(&self.default_tls, |(_, route)| &route.tls.options)
    }

    /// Returns true if an HTTPS route names exactly this host. `host` must be lowercase.
    pub fn has_https_route(&self, host: &str) -> bool {
        !host.starts_with('*') && self.tls_hosts.contains_key(host)
    }

    /// Returns true if any service has a TCP route.
    pub fn has_tcp_routes(&self) -> bool {
        !self.tcp_routes.is_empty()
    }

    /// Returns the service index and the TCP route for a TLS connection. As in Traefik, the order of precedence is: an
    /// HTTPS route for exactly this host, a TCP route, any other HTTPS route, and ``HostSNI(`*`)``.
    pub fn find_tcp(&self, server_name: &str, client: IpAddr) -> Option<(usize, &TcpRoute)> {
        let host = server_name.trim_end_matches('.').to_ascii_lowercase();
        if self.has_https_route(&host) {
            return None;
        }
        let request = RouteRequest { client: Some(client), ..RouteRequest::new(&host, "/", "") };
        let is_match = |rule: &Rule| rule.matches(&request) && self.copy_hosts.admits(&host, rule);
        let (service, route) = self.tcp_routes.iter().find(|(_, route)| is_match(&route.rule))?;
        let mut http_routes = self.candidates(&host).iter().filter_map(|at| self.routes.get(*at));
        let yields = route.rule == Rule::All(Vec::new()) && http_routes.any(|(_, route)| route.entry_points.https);
        (!yields).then_some((*service, route))
    }

    /// Lists the overrides that involve a service. They are found by trying sample requests built from the rules, so
    /// the list may be incomplete.
    pub fn overrides(&self, service: usize) -> Vec<Override<'_>> {
        let mut found = Vec::new();
        for (owner, route) in self.routes.iter().filter(|(_, route)| !route.is_blocked()) {
            let first = found.len();
            for host in route.rule.hosts().into_iter().take(MAX_SAMPLES).flat_map(|host| self.sample_hosts(host)) {
                let others = self.candidates(&host).iter().filter_map(|at| self.routes.get(*at));
                for (by_service, by) in others.filter(|(other, _)| [*owner, *other].contains(&service)) {
                    let one = self.sample((*owner, route), (*by_service, by), &host);
                    found.extend(one.filter(|one| !found[first..].contains(one)));
                }
            }
        }
        found
    }

    /// Lists each native route that takes the requests of a Traefik router with more middlewares, and that router.
    pub fn bypassed_routers(&self) -> Vec<(&Route, &Route)> {
        let natives = self.routes.iter().map(|(_, route)| route).filter(|route| route.is_native);
        let bypassed_by = |native: &Route| {
            let host = native.rule.hosts().first()?.to_string().replace('*', "any");
            let mut paths = Vec::new();
            native.rule.samples(&mut paths, &mut Vec::new());
            let request = RouteRequest::new(&host, paths.first().unwrap_or(&"/"), "GET");
            self.find(true, &request).filter(|(_, found)| std::ptr::eq(*found, native))?;
            let is_missing = |step: &MiddlewareStep| {
                !matches!(step, MiddlewareStep::RedirectToHttps(_)) && !native.middlewares.steps.contains(step)
            };
            let mut others = self.candidates(&host).iter().filter_map(|at| Some(&self.routes.get(*at)?.1));
            others.find(|other| {
                (other.middlewares.cookie.is_some() || other.middlewares.steps.iter().any(is_missing))
                    && other.rule.matches(&request)
            })
        };
        natives.filter_map(|native| Some((native, bypassed_by(native)?))).collect()
    }

    /// Returns the host names to use in sample requests for `host`. For a wildcard, these are one made-up name and all
    /// matching names from other routes.
    fn sample_hosts(&self, host: &Host) -> Vec<String> {
        let mut hosts = vec![host.to_string().replace('*', "any")];
        if host.is_wildcard() {
            hosts.extend(self.by_host.keys().filter(|name| !name.starts_with('*') && host.matches(name)).cloned());
        }
        hosts
    }

    /// Tries sample requests for `host` to find out whether `by` overrides `route`.
    fn sample<'a>(&self, route: (usize, &'a Route), by: (usize, &'a Route), host: &str) -> Option<Override<'a>> {
        let may_block = by.1.is_blocked() && by.0 != route.0 && by.1.priority >= route.1.priority;
        let middlewares = &route.1.middlewares;
        let may_redirect = route.1.entry_points.http && middlewares.to_https.is_none() && !middlewares.requires_https();
        if !(may_block || may_redirect && by.1.is_stricter_than(route.1)) {
            return None;
        }
        let (mut paths, mut methods) = (vec!["/"], vec!["GET"]);
        by.1.rule.samples(&mut paths, &mut methods);
        route.1.rule.samples(&mut paths, &mut methods);
        let is = |found: Option<(usize, &Route)>, expected: &Route| {
            found.is_some_and(|(_, found)| std::ptr::eq(found, expected))
        };
        // Also sample a subpath of each path. A third route may serve the exact path, and the override then affects
        // only subpaths.
        let below = |path: &&str| [(*path).to_owned(), format!("{}/any", path.trim_end_matches('/'))];
        let paths: Vec<String> = paths.iter().take(MAX_SAMPLES).flat_map(below).collect();
        let requests = paths
            .iter()
            .flat_map(|path| methods.iter().take(MAX_SAMPLES).map(move |method| RouteRequest::new(host, path, method)));
        requests.filter(|request| route.1.rule.matches(request)).find_map(|request| {
            let (plain, secure) = (self.find(false, &request), self.find(true, &request));
            let is_rejected =
                route.1.entry_points.http && is(plain, by.1) || route.1.entry_points.https && is(secure, by.1);
            if may_block && is_rejected {
                return Some(Override { route, by, is_redirect: false });
            }
            let is_redirect = may_redirect && is(plain, route.1) && is(self.stricter_with_tls(route.1, &request), by.1);
            is_redirect.then_some(Override { route, by, is_redirect })
        })
    }
}

/// The wildcard that covers a host.
fn wildcard(host: &str) -> Option<String> {
    Some(format!("*.{}", host.split_once('.')?.1))
}

#[cfg(test)]
mod tests {
    use super::{RouteConflict, RouteTable};
    use crate::tests::read;
    use crate::{Labels, RouteRequest};
    use proptest::prelude::*;

    fn table(routes: &[&str]) -> (RouteTable, Vec<RouteConflict>) {
        let label = |route: &&str| -> Labels { [("swarmlite.route".to_owned(), (*route).to_owned())].into() };
        let labels: Vec<Labels> = routes.iter().map(label).collect();
        RouteTable::new(read(&labels))
    }

    fn found(table: &RouteTable, host: &str, path: &str) -> Option<usize> {
        table.find(true, &RouteRequest::new(host, path, "GET")).map(|(service, _)| service)
    }

    #[test]
    fn most_specific_route_wins() {
        let (table, conflicts) = table(&["a.org", "a.org/api", "*.a.org", "x.a.org"]);
        assert_eq!(conflicts, []);
        for (host, path, expected) in [
            ("a.org", "/", Some(0)),
            ("A.org.", "/api/x", Some(1)),
            ("a.org", "/apis", Some(0)),
            ("y.a.org", "/", Some(2)),
            ("x.a.org", "/", Some(3)),
            ("x.y.a.org", "/", None),
            ("b.org", "/", None),
        ] {
            assert_eq!(found(&table, host, path), expected, "{host}{path}");
        }
    }

    #[test]
    fn global_redirect_spares_native_routes() {
        let all: Labels = [
            ("traefik.http.routers.all.rule", "HostRegexp(`{host:[a-z-.]+}`)"),
            ("traefik.http.routers.all.entrypoints", "web"),
            ("traefik.http.routers.all.middlewares", "https"),
            ("traefik.http.middlewares.https.redirectscheme.scheme", "https"),
            ("traefik.http.routers.a.rule", "Host(`b.org`)"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
        let own: Labels = [("swarmlite.route".to_owned(), "a.org".to_owned())].into();
        let (table, _) = RouteTable::new(read([&all, &own]));
        let found = |host| table.find(false, &RouteRequest::new(host, "/", "GET")).map(|(_, route)| &*route.name);
        assert_eq!((found("a.org"), found("b.org"), found("c.org")), (Some("a.org"), Some("all"), Some("all")));
    }

    #[test]
    fn native_route_that_bypasses_middlewares_is_reported() {
        let limit = ("ratelimit.average", "5");
        let allow = ("ipallowlist.sourcerange", "10.0.0.0/8");
        for (native, rule, (option, value), is_bypassed) in [
            ("a.org", "Host(`a.org`)", limit, true),
            ("a.org/api", "Host(`a.org`)", allow, true),
            // The router wins, because it restricts access or has the longer rule.
            ("a.org", "Host(`a.org`)", allow, false),
            ("a.org", "Host(`a.org`) || Host(`b.org`)", limit, false),
            ("a.org", "Host(`a.org`) && PathPrefix(`/login`)", limit, false),
            ("b.org", "Host(`a.org`)", limit, false),
            ("a.org", "Host(`a.org`)", ("redirectscheme.scheme", "https"), false),
        ] {
            let labels: Labels = [
                ("swarmlite.route", native),
                ("traefik.http.routers.web.rule", rule),
                ("traefik.http.routers.web.middlewares", "m"),
                (&format!("traefik.http.middlewares.m.{option}"), value),
            ]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
            let (table, _) = RouteTable::new(read([&labels]));
            let found = Vec::from_iter(table.bypassed_routers().iter().map(|(by, router)| (&*by.name, &*router.name)));
            assert_eq!(found, Vec::from_iter(is_bypassed.then_some((native, "web"))), "{native} {rule} {option}");
        }
    }

    #[test]
    fn older_service_wins_a_conflict() {
        let (table, conflicts) = table(&["a.org", "b.org,a.org", "a.org/x"]);
        assert_eq!((found(&table, "a.org", "/"), found(&table, "b.org", "/")), (Some(0), Some(1)));
        let route = "a.org".to_owned();
        let expected = RouteConflict {
            service: 1,
            route: route.clone(),
            by_service: 0,
            by_route: route,
            is_shared: false,
            is_stricter: false,
        };
        assert_eq!(conflicts, [expected]);
    }

    #[test]
    fn same_traefik_service_shares_route() {
        let label = |service: &str, port: &str| -> Labels {
            [
                ("traefik.http.routers.a.rule".to_owned(), "Host(`a.org`)".to_owned()),
                (format!("traefik.http.services.{service}.loadbalancer.server.port"), port.to_owned()),
            ]
            .into()
        };
        let (_, conflicts) = RouteTable::new(read([&label("a", "80"), &label("a", "8080"), &label("b", "80")]));
        let shared: Vec<(usize, bool)> =
            conflicts.iter().map(|conflict| (conflict.service, conflict.is_shared)).collect();
        assert_eq!(shared, [(1, true), (2, false)]);
    }

    proptest! {
        #[test]
        fn host_index_agrees_with_linear_search(
            rules in prop::collection::vec("(!?(Host\\(`(\\*\\.)?[ab]\\.c`\\)|PathPrefix\\(`/[ab]`\\)|ClientIP\\(`1`\\))( && | \\|\\| )){0,3}Host\\(`[ab]\\.c`\\)", 1..8),
            host in "([ab]\\.)?[abd]\\.c",
            path in "/[abd]",
        ) {
            let label = |(at, rule): (usize, &String)| (format!("traefik.http.routers.r{at}.rule"), rule.clone());
            let labels: Labels = rules.iter().enumerate().map(label).collect();
            let (table, _) = RouteTable::new(read([&labels]));
            let request = RouteRequest::new(&host, &path, "GET");
            // All routes belong to one service.
            let expected = table.routes.iter().find(|(_, route)| route.rule.matches(&request)).map(|(_, route)| &route.name);
            prop_assert_eq!(table.find(true, &request).map(|(_, route)| &route.name), expected);
        }
    }
}
