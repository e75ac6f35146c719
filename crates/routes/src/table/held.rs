//! Finds the routes that get no request, because other services take all of them.

use super::{MAX_SAMPLES, RouteConflict, RouteTable};
use crate::{Route, RouteRequest, TcpRoute};
use std::net::{IpAddr, Ipv4Addr};

/// The client of sample connections, from a range that is reserved for documentation (RFC 5737).
const SAMPLE_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// A route that gets no request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldRoute<'a> {
    /// The index of its service.
    pub service: usize,
    /// Its name.
    pub route: &'a str,
    /// The index of a service that gets the requests instead.
    pub by_service: usize,
}

/// Returns false for a route that the proxy answers itself. Many stacks have the same redirect, and any one will do.
fn reaches_tasks(route: &Route) -> bool {
    !route.is_noop && !route.is_https_redirect()
}

impl RouteTable {
    /// Lists the routes of the selected services whose requests all go to other services. `conflicts` are those of this
    /// table.
    pub fn held_routes(&self, conflicts: &[RouteConflict], is_selected: &dyn Fn(usize) -> bool) -> Vec<HeldRoute<'_>> {
        let mut held = Vec::new();
        for (service, route) in &self.routes {
            if !is_selected(*service) || route.is_blocked() || !reaches_tasks(route) {
                continue;
            }
            let holder = match conflicts.iter().find(|twin| twin.service == *service && twin.route == route.name) {
                Some(twin) => (!twin.is_shared).then_some(twin.by_service),
                None => self.holder_of_samples(*service, route),
            };
            let holder = holder.filter(|holder| !is_selected(*holder));
            held.extend(holder.map(|by_service| HeldRoute { service: *service, route: &route.name, by_service }));
        }
        for (service, route) in
            self.tcp_routes.iter().filter(|(service, route)| is_selected(*service) && route.is_active)
        {
            let holder = self.holder_of_connections(route).filter(|holder| !is_selected(*holder));
            held.extend(holder.map(|by_service| HeldRoute { service: *service, route: &route.name, by_service }));
        }
        held
    }

    /// Returns a service that takes the route's requests, if `service` gets none of the samples.
    fn holder_of_samples(&self, service: usize, route: &Route) -> Option<usize> {
        let mut holder = None;
        for host in route.rule.hosts().into_iter().map(|host| host.to_string().replace('*', "any")) {
            let (paths, methods) = self.samples_for(route, &host);
            let host = host.as_str();
            let requests =
                paths.iter().flat_map(|path| methods.iter().map(move |method| RouteRequest::new(host, path, method)));
            for request in requests.filter(|request| route.rule.matches(request)) {
                let ports = [(false, route.entry_points.http), (true, route.entry_points.https)];
                for (with_tls, _) in ports.into_iter().filter(|(_, is_on)| *is_on) {
                    let (winner, by) = self.find(with_tls, &request)?;
                    // A rule that depends on the client leaves the other clients to this route.
                    if winner == service || by.rule.evaluate(&request).is_none() {
                        return None;
                    }
                    holder = holder.or((!by.is_https_redirect()).then_some(winner));
                }
            }
        }
        holder
    }

    /// Returns the paths and methods that tell a route apart from the others of a host.
    fn samples_for<'a>(&'a self, route: &'a Route, host: &str) -> (Vec<String>, Vec<&'a str>) {
        let (mut paths, mut methods) = (vec!["/"], vec!["GET", "POST"]);
        route.rule.samples(&mut paths, &mut methods);
        let (own_paths, own_methods) = (paths.len(), methods.len());
        for (_, other) in self.candidates(host).iter().filter_map(|at| self.routes.get(*at)) {
            other.rule.samples(&mut paths, &mut methods);
        }
        paths.truncate(own_paths + MAX_SAMPLES);
        methods.truncate(own_methods + MAX_SAMPLES);
        let with_subpath = |path: &&str| [(*path).to_owned(), format!("{}/any", path.trim_end_matches('/'))];
        (paths.iter().flat_map(with_subpath).collect(), methods)
    }

    /// Returns a service that takes the connections of a TCP route, if other routes have all its hosts.
    fn holder_of_connections(&self, route: &TcpRoute) -> Option<usize> {
        let mut holder = None;
        for host in route.rule.hosts().into_iter().map(|host| host.to_string().replace('*', "any")) {
            let any_client = RouteRequest::new(&host, "/", "");
            let (winner, by) = self.find_tcp(&host, SAMPLE_CLIENT)?;
            if std::ptr::eq(by, route) || [by, route].iter().any(|one| one.rule.evaluate(&any_client).is_none()) {
                return None;
            }
            holder = holder.or(Some(winner));
        }
        holder
    }
}

#[cfg(test)]
mod tests {
    use crate::RouteTable;
    use crate::tests::{labels, read};

    /// Returns whether the newer service has a route that the older one holds.
    fn is_held(older: &str, newer: &str) -> bool {
        let (table, conflicts) = RouteTable::new(read([&labels(older), &labels(newer)]));
        !table.held_routes(&conflicts, &|service| service == 1).is_empty()
    }

    #[test]
    fn route_is_held_only_if_it_gets_no_request() {
        let router = |rule: &str| format!("traefik.http.routers.a.rule={rule}\ntraefik.http.routers.a.priority=999");
        for (older, newer, expected) in [
            ("swarmlite.route=a.org".to_owned(), "a.org", true),
            ("swarmlite.route=a.org".to_owned(), "b.org,a.org", true),
            ("swarmlite.route=*.a.org".to_owned(), "*.a.org", true),
            ("swarmlite.route=a.org".to_owned(), "a.org/api", false),
            ("swarmlite.route=a.org/api".to_owned(), "a.org", false),
            ("swarmlite.route=*.a.org".to_owned(), "x.a.org", false),
            ("swarmlite.route=x.a.org".to_owned(), "*.a.org", false),
            (router("Host(`a.org`) || Host(`b.org`)"), "a.org", true),
            (router("Host(`a.org`)"), "a.org/api", true),
            (router("Host(`a.org`) && !PathPrefix(`/api`)"), "a.org", false),
            (router("Host(`a.org`) && Method(`GET`)"), "a.org", false),
            (router("Host(`a.org`) && ClientIP(`10.0.0.0/8`)"), "a.org", false),
            (router("Host(`a.org`) && Header(`X-Beta`, `1`)"), "a.org", false),
        ] {
            assert_eq!(is_held(&older, &format!("swarmlite.route={newer}")), expected, "{older} {newer}");
        }
    }

    #[test]
    fn shared_routes_and_repeated_redirects_are_not_held() {
        let balanced = |service: &str| {
            format!(
                "traefik.http.routers.a.rule=Host(`a.org`)\ntraefik.http.services.{service}.loadbalancer.server.port=80"
            )
        };
        assert!(!is_held(&balanced("a"), &balanced("a")) && is_held(&balanced("a"), &balanced("b")));
        let redirect = |name: &str| {
            format!(
                "traefik.http.routers.{name}.rule=Host(`a.org`)\ntraefik.http.routers.{name}.entrypoints=web\n\
                 traefik.http.routers.{name}.middlewares={name}\n\
                 traefik.http.middlewares.{name}.redirectscheme.scheme=https"
            )
        };
        assert!(!is_held(&redirect("a"), &redirect("b")));
    }

    #[test]
    fn tcp_route_is_held_by_one_for_the_same_host() {
        let tcp = |name: &str, host: &str| {
            format!(
                "traefik.tcp.routers.{name}.rule=HostSNI(`{host}`)\ntraefik.tcp.routers.{name}.tls.passthrough=true"
            )
        };
        assert!(is_held(&tcp("a", "a.org"), &tcp("b", "a.org")) && !is_held(&tcp("a", "a.org"), &tcp("b", "b.org")));
    }
}
