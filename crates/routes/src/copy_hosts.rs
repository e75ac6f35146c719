//! The hosts that are reserved for stack copies.
//!
//! A route for a wildcard or for all hosts matches them too. Without the reservation, a visitor of a preview would
//! change production data: if that route has the higher priority, if the copy lacks the path, or once it has expired.

use crate::{Route, Rule};
use std::collections::BTreeSet;

/// The hosts `STACK.DOMAIN` and `STACK-NAME.DOMAIN` of some stacks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CopyHosts {
    /// The preview domain, in lowercase.
    pub domain: String,
    /// The names of the copies, including expired ones.
    pub stacks: BTreeSet<String>,
}

impl CopyHosts {
    /// Returns true if an HTTP route may handle requests for the host. One that sends nothing to a task always may, so
    /// that redirects and blocked paths of the whole swarm also apply to copies.
    pub(crate) fn admits_route(&self, host: &str, route: &Route) -> bool {
        self.admits(host, &route.rule) || route.is_noop || route.is_blocked() || route.is_https_redirect()
    }

    /// Returns false if the host is reserved and the rule does not name it exactly.
    pub(crate) fn admits(&self, host: &str, rule: &Rule) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        !self.contains(host) || rule.hosts().iter().any(|named| named.to_string().eq_ignore_ascii_case(host))
    }

    fn contains(&self, host: &str) -> bool {
        let Some((label, _)) = host.split_once('.').filter(|(_, rest)| rest.eq_ignore_ascii_case(&self.domain)) else {
            return false;
        };
        let label = label.to_ascii_lowercase();
        self.stacks.contains(&label) || label.match_indices('-').any(|(at, _)| self.stacks.contains(&label[..at]))
    }
}

#[cfg(test)]
mod tests {
    use super::CopyHosts;
    use crate::tests::{labels, read};
    use crate::{RouteInput, RouteRequest, RouteTable, wire};

    /// Returns the routes of the original, which is service 0, and of the copy `pr`. The copy `old` has expired.
    fn table(original: &str) -> RouteTable {
        let own = labels("traefik.http.routers.pr_a.rule=Host(`pr.p.org`) && PathPrefix(`/api`)");
        let copy_hosts = CopyHosts { domain: "p.org".into(), stacks: ["pr".to_owned(), "old".to_owned()].into() };
        let input = RouteInput { copy_hosts, allows_any_host: true, ..wire::decode([&labels(original), &own]) };
        RouteTable::new(read(&wire::encode(&input))).0
    }

    fn found(table: &RouteTable, host: &str, path: &str) -> Option<usize> {
        table.find(false, &RouteRequest::new(host, path, "GET")).map(|(service, _)| service)
    }

    // Promise: copy-isolation
    #[test]
    fn general_routes_do_not_serve_the_hosts_of_copies() {
        let any_host = "traefik.http.routers.a.rule=PathPrefix(`/`)\ntraefik.http.routers.a.priority=999";
        for original in [any_host, "swarmlite.route=*.p.org"] {
            for (host, path, expected) in [
                ("pr.p.org", "/api", Some(1)),
                ("PR.P.org.", "/api", Some(1)),
                ("pr.p.org", "/", None),
                ("old.p.org", "/api", None),
                ("old-admin.p.org", "/", None),
                ("older.p.org", "/", Some(0)),
            ] {
                assert_eq!(found(&table(original), host, path), expected, "{original}: {host}{path}");
            }
        }
        let tcp = table("traefik.tcp.routers.a.rule=HostSNI(`*`)\ntraefik.tcp.routers.a.tls.passthrough=true");
        let is_served = |host: &str| tcp.find_tcp(host, [192, 0, 2, 1].into()).is_some();
        assert!(is_served("shop.p.org") && !is_served("old.p.org"));
    }

    #[test]
    fn exact_routes_and_routes_without_tasks_still_apply() {
        assert_eq!(found(&table("swarmlite.route=pr-docs.p.org"), "pr-docs.p.org", "/"), Some(0));
        let guard = "traefik.http.routers.a.rule=PathPrefix(`/api/admin`)
            traefik.http.routers.a.priority=999
            traefik.http.routers.a.service=noop@internal";
        assert_eq!(found(&table(guard), "pr.p.org", "/api/admin"), Some(0));
    }
}
