//! Gives a native route, from `--route` or the `swarmlite.route` label, the rule and priority of a Traefik route.

use crate::rule::Rule;
use model::NativeRoute;

/// Returns the priority that Traefik gives the equivalent rule, which is the length of the rule's text. Native routes
/// and Traefik routes can therefore be ranked together. A leading `*` is not counted, so an exact host outranks a
/// wildcard.
pub(crate) fn priority(route: &NativeRoute) -> i64 {
    let host = "Host(``)".len() + route.host.to_string().trim_start_matches('*').len();
    let path = if route.path.is_empty() { 0 } else { " && PathPrefix(``)".len() + route.path.len() };
    (host + path) as i64
}

/// Returns the matching rule. `/api` matches `/api` and everything below it, but not `/apis`.
pub(crate) fn rule(route: &NativeRoute) -> Rule {
    let host = Rule::Host(route.host.clone());
    if route.path.is_empty() {
        return host;
    }
    let below = Rule::PathPrefix(format!("{}/", route.path));
    Rule::All(vec![host, Rule::Any(vec![Rule::Path(route.path.clone()), below])])
}

#[cfg(test)]
mod tests {
    use crate::request::RouteRequest;

    #[test]
    fn path_matches_whole_segments() {
        let rule = super::rule(&"a.org/api".parse().unwrap());
        for (path, expected) in [("/api", true), ("/api/", true), ("/api/x", true), ("/apis", false), ("/", false)] {
            assert_eq!(rule.matches(&RouteRequest::new("a.org", path, "GET")), expected, "{path}");
        }
    }
}
