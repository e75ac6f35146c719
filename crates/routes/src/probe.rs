//! Derives from a route the request that tells whether its tasks serve it.

use crate::{MiddlewareStep, PathChange, Protocol, Route, Rule};
use model::{RedirectScope, RouteProbe};

/// The host of a probe whose route names none, and the label that replaces a wildcard.
const PLACEHOLDER_HOST: &str = "localhost";

impl Route {
    /// Returns a host and path that the route matches, and the request that a task would get for them. Returns `None`
    /// if no task gets the route's requests. The request is for the `chosen` path, if that is one of the route's.
    pub fn probe(&self, chosen: Option<&str>) -> Option<(String, RouteProbe)> {
        if self.is_blocked() || self.is_noop || self.is_https_redirect() {
            return None;
        }
        let host = self.rule.hosts().first().map(|host| host.to_string().replace('*', PLACEHOLDER_HOST));
        let (host, prefix) = (host.unwrap_or_else(|| PLACEHOLDER_HOST.into()), first_path(&self.rule).unwrap_or("/"));
        let path = chosen.filter(|path| path.starts_with(prefix)).unwrap_or(prefix);
        let changes = self.middlewares.steps.iter().filter_map(|step| match step {
            MiddlewareStep::Path(change) => Some(change),
            _ => None,
        });
        let url = format!("{host}{path}");
        let probe = RouteProbe {
            host,
            path: changes.clone().fold(path.to_owned(), changed),
            redirects: Some(RedirectScope {
                prefix: prefix.to_owned(),
                task_prefix: changes.fold(prefix.to_owned(), changed),
                excluded: Vec::new(),
            }),
            needs_page: false,
            port: self.port,
            is_http2: self.protocol == Protocol::H2c,
            has_tls: self.protocol == Protocol::Https,
            is_forwarded_https: self.entry_points.https,
        };
        Some((url, probe))
    }
}

fn first_path(rule: &Rule) -> Option<&str> {
    match rule {
        Rule::Path(path) | Rule::PathPrefix(path) => Some(path),
        Rule::All(rules) => rules.iter().find_map(first_path),
        Rule::Any(rules) => first_path(rules.first()?),
        _ => None,
    }
}

fn changed(path: String, change: &PathChange) -> String {
    let new = match change {
        PathChange::Strip(prefixes) => prefixes.iter().find_map(|prefix| path.strip_prefix(prefix)).map(str::to_owned),
        PathChange::Add(prefix) => Some(format!("{prefix}{path}")),
        PathChange::Replace(rewrite) => rewrite.apply(&path),
    };
    new.map_or(path, |new| if new.starts_with('/') { new } else { format!("/{new}") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MiddlewareChain, Redirect};

    #[test]
    fn probe_has_the_path_that_the_task_would_get() {
        let strip = MiddlewareStep::Path(PathChange::Strip(vec!["/api".into()]));
        for (rule, steps, expected) in [
            ("Host(`a.org`)", vec![MiddlewareStep::RedirectToHttps(Redirect::Permanent)], ["a.org/", "/"]),
            ("Host(`a.org`) && PathPrefix(`/api`)", vec![], ["a.org/api", "/api"]),
            ("Host(`a.org`) && PathPrefix(`/api`)", vec![strip], ["a.org/api", "/"]),
            ("Host(`a.org`) && !PathPrefix(`/admin`)", vec![MiddlewareStep::BasicAuth(vec![])], ["a.org/", "/"]),
            ("Host(`a.org`) || Host(`b.org`) && Path(`/x`)", vec![], ["a.org/", "/"]),
        ] {
            let middlewares = MiddlewareChain { steps, ..MiddlewareChain::default() };
            let route = Route::new("web", Rule::parse(rule).unwrap(), rule, middlewares);
            let (url, probe) = route.probe(None).unwrap();
            assert_eq!([&url, &probe.path], expected, "{rule}");
            let scope = probe.redirects.unwrap();
            assert_eq!(scope.task_path(&scope.prefix), Some(probe.path), "{rule}");
            assert_eq!(Route { is_noop: true, ..route }.probe(None), None);
        }
    }
}
