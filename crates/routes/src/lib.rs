//! HTTP routes: parses a service's labels into routes and matches requests against them.
//!
//! Routes come from `swarmlite.route` or from the commonly used subset of Traefik's labels. An unsupported label is
//! reported and closes its route, because that label might be the one that requires authentication. A closed route
//! still matches its requests and rejects them, so that they cannot fall through to a less strict route.

#![forbid(unsafe_code)]

mod bound_hosts;
mod compress;
mod cookie;
mod copy_hosts;
mod cors;
mod document;
mod dynamic_config;
mod error_pages;
#[cfg(test)]
mod fail_closed_tests;
mod forward_auth;
mod ignored;
mod input;
mod key;
mod labels;
mod limits;
#[cfg(test)]
mod matching_tests;
mod middleware;
mod native;
mod parsed;
mod pattern;
mod private_host;
mod probe;
mod problem;
mod request;
mod rewrite;
mod rule;
mod settings;
#[cfg(test)]
mod settings_tests;
mod step;
mod table;
mod tcp;
#[cfg(test)]
mod tests;
mod tls;
mod traefik;
mod traefik1;
mod traefik_tcp;
mod users_file;
mod values;
pub mod wire;

pub use bound_hosts::{RuleSyntax, bound_hosts};
pub use compress::{Compression, Encoding};
pub use cookie::Cookie;
pub use copy_hosts::CopyHosts;
pub use cors::Cors;
pub use document::flatten_config;
pub use dynamic_config::parse_dynamic_config;
pub use error_pages::{ErrorBackend, ErrorPages};
pub use forward_auth::{AuthService, ForwardAuth, Resolution, Resolutions};
pub use ignored::ignored_options;
pub use input::{RouteInput, ServiceInput};
pub use labels::{authenticator_hosts, error_page_services, has_routers, read, read_with_users};
pub use limits::{Rate, is_allowed};
pub use model::{Host, NativeRoute, RouteSettings, normal_path};
pub use parsed::{LabelError, Labels, ParsedLabels};
pub use pattern::Pattern;
pub use private_host::is_private_host;
pub use problem::{LabelErrorCause, Sensitive};
pub use request::{RequestHeaders, RouteRequest};
pub use rewrite::{PathChange, Rewrite};
pub use rule::{Rule, RuleError};
pub use settings::exposes;
pub use step::MiddlewareStep;
pub use table::{HeldRoute, Override, RouteConflict, RouteTable};
pub use tcp::TcpRoute;
pub use tls::{RouteTls, TlsDomain, TlsOptions};
pub use users_file::check_users_file;

use model::RouteLimits;
use problem::Problem;

/// A rule that selects requests, with their destination and middlewares.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The name shown to users: the Traefik router's name, or the host and path from `swarmlite.route`.
    pub name: String,
    /// Whether the route comes from `swarmlite.route` and not from Traefik labels.
    pub is_native: bool,
    /// The rule that selects requests.
    pub rule: Rule,
    /// The rule as the label gives it.
    pub rule_text: String,
    /// False if a label of the route is invalid or unsupported. A closed route rejects all requests.
    pub is_open: bool,
    /// False if the proxy cannot reach the service's tasks. An inactive route still matches requests, and rejects them.
    pub is_active: bool,
    /// The router's service is `noop@internal`: its middlewares run, and no task receives the request.
    pub is_noop: bool,
    /// The highest priority wins if several routes match. The default is the length of the rule.
    pub priority: i64,
    /// The ports on which the route accepts requests.
    pub entry_points: EntryPoints,
    /// The name of the Traefik service. Requests are load balanced across all swarm services that have the same route
    /// and the same Traefik service name.
    pub traefik_service: Option<String>,
    /// The container port. `None` selects the service's default port.
    pub port: Option<u16>,
    /// The protocol that the tasks serve on that port.
    pub protocol: Protocol,
    /// The middlewares that apply to each request.
    pub middlewares: MiddlewareChain,
    /// The TLS settings on port 443.
    pub tls: RouteTls,
}

/// The proxy ports on which a route accepts requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryPoints {
    /// Port 80, without TLS.
    pub http: bool,
    /// Port 443, with TLS.
    pub https: bool,
}

/// The protocol between the proxy and a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Protocol {
    /// HTTP/1.1.
    #[default]
    Http,
    /// HTTP/2 without TLS.
    H2c,
    /// HTTP/1.1 over TLS. The task's certificate is not verified.
    Https,
}

/// The processing that a route applies to requests and responses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MiddlewareChain {
    /// The redirect from HTTP to HTTPS, if any. It applies once the host has a certificate.
    pub to_https: Option<Redirect>,
    /// The actions of the middlewares, in declared order.
    pub steps: Vec<MiddlewareStep>,
    /// The cookie for sticky sessions.
    pub cookie: Option<Cookie>,
    /// Limits for each request.
    pub limits: RouteLimits,
    /// Whether the task receives its own address as `Host` (`passhostheader=false`).
    pub replaces_host: bool,
    /// The number of access checks in `steps` that come from the swarm's default middlewares.
    pub default_checks: usize,
}

/// Whether a browser may cache a redirect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Redirect {
    /// A temporary redirect (307).
    Temporary,
    /// A permanent redirect (308).
    Permanent,
}

impl EntryPoints {
    /// Both ports.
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

    /// The services that provide error pages.
    pub fn error_backends(&self) -> impl Iterator<Item = &ErrorBackend> {
        self.steps
            .iter()
            .filter_map(|step| if let MiddlewareStep::ErrorPages(pages) = step { Some(&pages.backend) } else { None })
    }

    /// Returns true if a middleware redirects all plain HTTP requests to HTTPS.
    pub fn requires_https(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, MiddlewareStep::RedirectToHttps(_)))
    }

    fn access_checks(&self) -> impl Iterator<Item = &MiddlewareStep> {
        self.steps.iter().filter(|step| step.is_access_check())
    }
}

impl Route {
    /// Creates an open route with Traefik's defaults.
    pub(crate) fn new(name: &str, rule: Rule, rule_text: &str, middlewares: MiddlewareChain) -> Route {
        Route {
            name: name.to_owned(),
            is_native: false,
            rule,
            rule_text: rule_text.to_owned(),
            is_open: true,
            is_active: true,
            is_noop: false,
            priority: rule_text.len() as i64,
            entry_points: EntryPoints::ALL,
            traefik_service: None,
            port: None,
            protocol: Protocol::Http,
            middlewares,
            tls: RouteTls::default(),
        }
    }

    /// Returns true if the route rejects all requests, because of a label or because it is inactive.
    pub fn is_blocked(&self) -> bool {
        !self.is_open || !self.is_active
    }

    /// Returns true if this route may reject a client that `other` admits.
    pub fn is_stricter_than(&self, other: &Route) -> bool {
        let is_missing = |check: &MiddlewareStep| !other.middlewares.steps.contains(check);
        let admits_some = !other.is_blocked() && !other.is_noop;
        let checks_more =
            self.middlewares.access_checks().any(is_missing) || !self.tls.options.is_met_by(&other.tls.options);
        admits_some && (self.is_blocked() || self.is_noop || checks_more)
    }

    /// Ranks how much the labels restrict access; 0 is no restriction.
    pub(crate) fn strictness(&self) -> u8 {
        match self {
            Route { is_open: false, .. } => 4,
            Route { is_noop: true, .. } if !self.middlewares.requires_https() => 3,
            _ => {
                let has_own_check = self.middlewares.access_checks().count() > self.middlewares.default_checks;
                u8::from(has_own_check) + u8::from(!self.tls.options.client_cas.is_empty())
            }
        }
    }

    /// Returns true if the route only redirects port 80 to HTTPS, so that no service sees its requests.
    pub fn is_https_redirect(&self) -> bool {
        self.middlewares.requires_https()
            && !self.entry_points.https
            && self.middlewares.authenticators().next().is_none()
    }

    /// Returns true for a closed route that may match another service's requests. This is the case if its rule has an
    /// unsupported matcher or is not limited to named hosts.
    pub fn is_indeterminate(&self) -> bool {
        !self.is_open && (self.rule.unsupported_matcher().is_some() || !self.rule.names_hosts())
    }

    /// Checks that the rule is supported and matches only hosts that it names. The rule need not name hosts if the
    /// route only redirects to HTTPS, or if `allows_any_host` is set.
    pub(crate) fn check_rule(&self, example: &str, allows_any_host: bool) -> Result<(), Problem> {
        match self.rule.unsupported_matcher() {
            Some(condition) => Err(Problem::about(condition, "`{}` is not supported")),
            None if allows_any_host || self.rule.names_hosts() || self.is_https_redirect() => Ok(()),
            None => Err(Problem::public(format!(
                "the rule would match requests for all hosts: add {example}, or run \
                 `swarmlite swarm update --route-any-host on`"
            ))
            .with_cause(LabelErrorCause::AnyHost)),
        }
    }
}
