//! HTTP routes: what a service's labels ask for, and which requests that means.
//!
//! There are two ways to say it: `swarmlite.route`, and the labels that Traefik reads, of which the common part is understood.
//! What is not understood is said, with its label, and the route that it belongs to is closed: it could be the one that asks for
//! a password. A closed route still takes its requests, so that no weaker one gets them.

#![forbid(unsafe_code)]

mod cookie;
mod cors;
#[cfg(test)]
mod fail_closed_tests;
mod forward_auth;
mod host;
mod key;
mod labels;
mod limits;
mod middleware;
mod native;
mod parsed;
mod path;
mod pattern;
mod rewrite;
mod rule;
mod step;
mod table;
#[cfg(test)]
mod tests;
mod traefik;
mod traefik1;
mod values;

pub use cookie::Cookie;
pub use cors::Cors;
pub use forward_auth::{AUTHENTICATOR_PREFIX, AuthService, ForwardAuth, Resolution};
pub use host::{Host, HostError};
pub use labels::{PORT_LABEL, authenticator_hosts, inactive_labels, read, traefik_labels};
pub use limits::{BODY_LABEL, Limits, Rate, TIMEOUT_LABEL, is_allowed};
pub use native::{NativeRoute, NativeRouteError, ROUTE_LABEL};
pub use parsed::{LabelError, Labels, ParsedLabels};
pub use path::normal_path;
pub use pattern::Pattern;
pub use rewrite::{PathChange, Rewrite};
pub use rule::{RouteRequest, Rule, RuleError};
pub use step::MiddlewareStep;
pub use table::{Override, RouteConflict, RouteTable};

/// Where requests of some kind go, and what happens to them on the way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// What the user calls it: a router's name, or what stands in `swarmlite.route`.
    pub name: String,
    /// It is one of `swarmlite.route`, and not of Traefik's labels.
    pub is_native: bool,
    /// Which requests.
    pub rule: Rule,
    /// Nobody gets in when it is false: something about the route is not understood.
    pub is_open: bool,
    /// False if the proxy cannot reach the service's tasks. The route still blocks the requests that it matches.
    pub is_active: bool,
    /// The router's service is `noop@internal`: its middlewares run, and no task receives the request.
    pub is_noop: bool,
    /// Of two routes for one request, the one with more; the longer rule where nobody said.
    pub priority: i64,
    /// Over which doors they come.
    pub entry_points: EntryPoints,
    /// What Traefik calls those who take the requests: services with the same route and the same name for it take them together.
    pub traefik_service: Option<String>,
    /// The port of the service's tasks; without one, the only port that it has.
    pub port: Option<u16>,
    /// What a task speaks there.
    pub protocol: Protocol,
    /// What happens to a request on the way.
    pub middlewares: MiddlewareChain,
}

/// The ports that requests come in by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryPoints {
    /// Port 80, without TLS.
    pub http: bool,
    /// Port 443, with TLS.
    pub https: bool,
}

/// What a task speaks at its port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Protocol {
    /// HTTP/1.1.
    #[default]
    Http,
    /// HTTP/2 without TLS.
    H2c,
    /// HTTP/1.1 with TLS, whoever vouches for its certificate.
    Https,
}

/// What happens to a request before a task gets it, and to the answer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MiddlewareChain {
    /// Set if the route is meant to redirect clients without TLS once the host has a certificate.
    pub to_https: Option<Redirect>,
    /// The actions of the middlewares, in declared order.
    pub steps: Vec<MiddlewareStep>,
    /// Leads a client back to the same task.
    pub cookie: Option<Cookie>,
    /// Limits for each request.
    pub limits: Limits,
}

/// How long a browser may remember where it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Redirect {
    /// For this time only.
    Temporary,
    /// For ever.
    Permanent,
}

impl EntryPoints {
    /// Both.
    pub const ALL: EntryPoints = EntryPoints { http: true, https: true };
}

impl MiddlewareChain {
    /// The CORS settings, if a middleware has any.
    pub fn cors(&self) -> Option<&Cors> {
        self.steps.iter().find_map(|step| if let MiddlewareStep::Preflight(cors) = step { Some(cors) } else { None })
    }

    /// The authentication services that must approve a request.
    pub fn authenticators(&self) -> impl Iterator<Item = &AuthService> {
        self.steps
            .iter()
            .filter_map(|step| if let MiddlewareStep::ForwardAuth(auth) = step { Some(&auth.service) } else { None })
    }

    /// Returns true if a middleware redirects every client without TLS.
    pub fn requires_https(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, MiddlewareStep::RedirectToHttps(_)))
    }

    fn access_checks(&self) -> impl Iterator<Item = &MiddlewareStep> {
        self.steps.iter().filter(|step| step.is_access_check())
    }
}

impl Route {
    /// Returns true if the route rejects all requests, because of a label or because it is inactive.
    pub fn is_blocked(&self) -> bool {
        !self.is_open || !self.is_active
    }

    /// Returns true if this route may reject a client that `other` admits.
    pub fn is_stricter_than(&self, other: &Route) -> bool {
        let is_missing = |check: &MiddlewareStep| !other.middlewares.steps.contains(check);
        let admits_some = !other.is_blocked() && !other.is_noop;
        admits_some && (self.is_blocked() || self.is_noop || self.middlewares.access_checks().any(is_missing))
    }

    /// Ranks how much the labels restrict access; 0 is no restriction.
    pub(crate) fn strictness(&self) -> u8 {
        match self {
            Route { is_open: false, .. } => 3,
            Route { is_noop: true, .. } if !self.middlewares.requires_https() => 2,
            _ => u8::from(self.middlewares.access_checks().next().is_some()),
        }
    }

    /// Returns true if the route only redirects port 80 to HTTPS, so that no service sees its requests.
    pub fn is_https_redirect(&self) -> bool {
        self.middlewares.requires_https()
            && !self.entry_points.https
            && self.middlewares.authenticators().next().is_none()
    }

    /// Nobody knows which requests it means, beside some that may be another service's.
    pub fn is_indeterminate(&self) -> bool {
        !self.is_open && (self.rule.unsupported_matcher().is_some() || !self.rule.names_hosts())
    }

    /// Whether requests can be told by its rule. One that names no host may only send everybody on to https.
    pub(crate) fn check_rule(&self, example: &str) -> Result<(), String> {
        match self.rule.unsupported_matcher() {
            Some(condition) => Err(format!("`{condition}` is not understood")),
            None if self.rule.names_hosts() || self.is_https_redirect() => Ok(()),
            None => Err(format!("it would take requests for all hosts: add {example}")),
        }
    }
}
