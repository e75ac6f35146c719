//! All routes of a swarm, found by request.

use crate::reading::Reading;
use crate::{Asked, Host, Route};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most hosts, paths and methods that [`Table::overrides`] samples for two routes.
const SAMPLES_MAX: usize = 8;

/// The routes, and which of them each host has to do with.
#[derive(Debug, Default)]
pub struct Table {
    /// The first one that means a request has it.
    routes: Vec<(usize, Route)>,
    /// Positions of those that can mean requests for a host, in order: by the host's name, and by `*.` and what follows the first
    /// dot.
    by_host: BTreeMap<String, Vec<usize>>,
    /// The same for all other hosts.
    others: Vec<usize>,
}

/// A route that an older service has, too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taken {
    /// The younger service.
    pub service: usize,
    /// Its route.
    pub route: String,
    /// The older service.
    pub by_service: usize,
    /// And its route.
    pub by_route: String,
    /// Both take its requests, as their labels name the same service of Traefik's for it; else the older one does.
    pub is_shared: bool,
    /// The other route takes the requests because it restricts access more, whichever service is older.
    pub is_stricter: bool,
}

/// A route that loses requests to another route although Traefik might serve them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Override<'a> {
    /// The position of the service that loses requests, and its route.
    pub route: (usize, &'a Route),
    /// The position of the other service, and its route.
    pub by: (usize, &'a Route),
    /// True if the requests are redirected to HTTPS, false if they are rejected.
    pub is_redirect: bool,
}

impl Table {
    /// Puts the routes of all services together, the oldest service first; services are known by their positions.
    pub fn new(readings: impl IntoIterator<Item = Reading>) -> (Table, Vec<Taken>) {
        let services = readings.into_iter().enumerate();
        let mut routes: Vec<(usize, Route)> =
            services.flat_map(|(at, reading)| reading.routes.into_iter().map(move |route| (at, route))).collect();
        // Traefik does not define the order of routers with equal priority, so the stricter one comes first.
        routes.sort_by_cached_key(|(service, route)| {
            (Reverse((route.priority, route.strictness(), route.is_active)), *service, route.name.clone())
        });
        let table = Table { by_host: BTreeMap::new(), others: Vec::new(), routes }.indexed();
        let taken = (0..table.routes.len()).filter_map(|at| table.taken(at)).collect();
        (table, taken)
    }

    fn indexed(mut self) -> Table {
        let mut named: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (at, (_, route)) in self.routes.iter().enumerate() {
            if route.rule.names_hosts() {
                route.rule.hosts().iter().for_each(|host| named.entry(host.to_string()).or_default().push(at));
            } else {
                self.others.push(at);
            }
        }
        for (host, own) in &named {
            let by_wildcard = wildcard(host).and_then(|wildcard| named.get(&wildcard)).into_iter().flatten();
            let mut all: Vec<usize> = own.iter().chain(by_wildcard).chain(&self.others).copied().collect();
            all.sort_unstable();
            all.dedup();
            self.by_host.insert(host.clone(), all);
        }
        self
    }

    /// Finds an earlier route of another service with the same rule as the route at this position.
    fn taken(&self, at: usize) -> Option<Taken> {
        let (service, route) = self.routes.get(at)?;
        let host = route.rule.hosts().first().map(ToString::to_string).unwrap_or_default();
        let earlier = self.candidates(&host).iter().take_while(|other| **other < at);
        let (by_service, other) = earlier.filter_map(|at| self.routes.get(*at)).find(|(older, other)| {
            let doors = (other.doors.http || !route.doors.http) && (other.doors.https || !route.doors.https);
            older != service && other.is_active && other.priority == route.priority && doors && other.rule == route.rule
        })?;
        Some(Taken {
            service: *service,
            route: route.name.clone(),
            by_service: *by_service,
            by_route: other.name.clone(),
            // Each has a port of its own.
            is_shared: route.server.is_some() && Route { port: other.port, ..route.clone() } == *other,
            is_stricter: other.strictness() > route.strictness(),
        })
    }

    /// The positions of the routes that can match requests for a host, in order.
    fn candidates(&self, host: &str) -> &[usize] {
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        self.by_host.get(&host).or_else(|| self.by_host.get(&wildcard(&host)?)).unwrap_or(&self.others)
    }

    /// The service and the route that a request is for.
    pub fn find(&self, with_tls: bool, asked: &Asked<'_>) -> Option<(usize, &Route)> {
        let is_asked = |(_, route): &&(usize, Route)| {
            let door = if with_tls { route.doors.https } else { route.doors.http };
            door && route.rule.matches(asked)
        };
        let mut routes = self.candidates(asked.host).iter().filter_map(|at| self.routes.get(*at)).filter(is_asked);
        let mut found = routes.next()?;
        // Traefik never saw `swarmlite.route`, so inactive routers and routers for all hosts were not written to guard it.
        let is_general = |route: &Route| !route.is_active || !route.rule.names_hosts();
        if is_general(&found.1)
            && let Some((owner, _)) = routes.clone().find(|(_, route)| route.is_own)
        {
            let applies = |(service, route): &&(usize, Route)| {
                !is_general(route) || service == owner && route.is_active && !route.is_open
            };
            found = [found].into_iter().chain(routes).find(applies)?;
        }
        Some((found.0, &found.1))
    }

    /// Returns the route on port 443 for a request on port 80, if it is stricter than `plain`. Traefik's own settings usually redirect
    /// all of port 80, so the labels do not show that `plain` was unreachable.
    pub fn stricter_with_tls(&self, plain: &Route, asked: &Asked<'_>) -> Option<(usize, &Route)> {
        self.find(true, asked).filter(|(_, secure)| secure.is_stricter_than(plain) && !plain.is_https_redirect())
    }

    /// Lists the overrides that involve a service, as far as sample requests built from the rules reveal them.
    pub fn overrides(&self, service: usize) -> Vec<Override<'_>> {
        let mut found = Vec::new();
        for (owner, route) in self.routes.iter().filter(|(_, route)| !route.is_blocked()) {
            let first = found.len();
            for host in route.rule.hosts().into_iter().take(SAMPLES_MAX) {
                let others = self.candidates(&host.to_string()).iter().filter_map(|at| self.routes.get(*at));
                for (by_service, by) in others.filter(|(other, _)| [*owner, *other].contains(&service)) {
                    let one = self.sample((*owner, route), (*by_service, by), host);
                    found.extend(one.filter(|one| !found[first..].contains(one)));
                }
            }
        }
        found
    }

    fn sample<'a>(&self, route: (usize, &'a Route), by: (usize, &'a Route), host: &Host) -> Option<Override<'a>> {
        let may_block = by.1.is_blocked() && by.0 != route.0 && by.1.priority >= route.1.priority;
        let way = &route.1.on_the_way;
        let may_redirect = route.1.doors.http && way.to_https.is_none() && !way.requires_https();
        if !(may_block || may_redirect && by.1.is_stricter_than(route.1)) {
            return None;
        }
        let (host, mut paths, mut methods) = (host.to_string().replace('*', "any"), vec!["/"], vec!["GET"]);
        by.1.rule.samples(&mut paths, &mut methods);
        route.1.rule.samples(&mut paths, &mut methods);
        let is = |found: Option<(usize, &Route)>, wanted: &Route| {
            found.is_some_and(|(_, found)| std::ptr::eq(found, wanted))
        };
        let pairs = paths
            .iter()
            .take(SAMPLES_MAX)
            .flat_map(|path| methods.iter().take(SAMPLES_MAX).map(move |method| (path, method)));
        let requests = pairs.map(|(path, method)| Asked { host: &host, path, method });
        requests.filter(|asked| route.1.rule.matches(asked)).find_map(|asked| {
            let (plain, secure) = (self.find(false, &asked), self.find(true, &asked));
            let is_rejected = route.1.doors.http && is(plain, by.1) || route.1.doors.https && is(secure, by.1);
            if may_block && is_rejected {
                return Some(Override { route, by, is_redirect: false });
            }
            let is_redirect = may_redirect && is(plain, route.1) && is(self.stricter_with_tls(route.1, &asked), by.1);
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
    use super::{Table, Taken};
    use crate::{Asked, Labels, ROUTE_LABEL, read};
    use proptest::prelude::*;

    fn table(routes: &[&str]) -> (Table, Vec<Taken>) {
        let label = |route: &&str| -> Labels { [(ROUTE_LABEL.to_owned(), (*route).to_owned())].into() };
        let labels: Vec<Labels> = routes.iter().map(label).collect();
        Table::new(read(&labels))
    }

    fn found(table: &Table, host: &str, path: &str) -> Option<usize> {
        table.find(true, &Asked { host, path, method: "GET" }).map(|(service, _)| service)
    }

    #[test]
    fn the_nearest_route_has_a_request() {
        let (table, taken) = table(&["a.org", "a.org/api", "*.a.org", "x.a.org"]);
        assert_eq!(taken, []);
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
    fn a_redirect_for_all_hosts_leaves_the_swarms_own_routes_alone() {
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
        let (table, _) = Table::new(read([&all, &own]));
        let found = |host| table.find(false, &Asked { host, path: "/", method: "GET" }).map(|(_, route)| &*route.name);
        assert_eq!((found("a.org"), found("b.org"), found("c.org")), (Some("a.org"), Some("all"), Some("all")));
    }

    #[test]
    fn the_older_service_has_what_two_want() {
        let (table, taken) = table(&["a.org", "b.org,a.org", "a.org/x"]);
        assert_eq!((found(&table, "a.org", "/"), found(&table, "b.org", "/")), (Some(0), Some(1)));
        let route = "a.org".to_owned();
        let expected = Taken {
            service: 1,
            route: route.clone(),
            by_service: 0,
            by_route: route,
            is_shared: false,
            is_stricter: false,
        };
        assert_eq!(taken, [expected]);
    }

    #[test]
    fn services_that_are_one_for_traefik_share_their_route() {
        let label = |service: &str, port: &str| -> Labels {
            [
                ("traefik.http.routers.a.rule".to_owned(), "Host(`a.org`)".to_owned()),
                (format!("traefik.http.services.{service}.loadbalancer.server.port"), port.to_owned()),
            ]
            .into()
        };
        let (_, taken) = Table::new(read([&label("a", "80"), &label("a", "8080"), &label("b", "80")]));
        let shared: Vec<(usize, bool)> = taken.iter().map(|taken| (taken.service, taken.is_shared)).collect();
        assert_eq!(shared, [(1, true), (2, false)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn looking_by_host_finds_what_looking_at_all_finds(
            rules in prop::collection::vec("(!?(Host\\(`(\\*\\.)?[ab]\\.c`\\)|PathPrefix\\(`/[ab]`\\)|ClientIP\\(`1`\\))( && | \\|\\| )){0,3}Host\\(`[ab]\\.c`\\)", 1..8),
            host in "([ab]\\.)?[abd]\\.c",
            path in "/[abd]",
        ) {
            let label = |(at, rule): (usize, &String)| (format!("traefik.http.routers.r{at}.rule"), rule.clone());
            let labels: Labels = rules.iter().enumerate().map(label).collect();
            let (table, _) = Table::new(read([&labels]));
            let asked = Asked { host: &host, path: &path, method: "GET" };
            // All are one service's.
            let expected = table.routes.iter().find(|(_, route)| route.rule.matches(&asked)).map(|(_, route)| &route.name);
            prop_assert_eq!(table.find(true, &asked).map(|(_, route)| &route.name), expected);
        }
    }
}
