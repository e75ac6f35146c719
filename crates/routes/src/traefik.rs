//! Builds routes from the labels of Traefik 2 and 3, such as `traefik.http.routers.NAME.rule`.
//!
//! An invalid or unsupported label *closes* a route: the route still matches requests, but rejects them.

use crate::key::{LabelKey, local_name};
use crate::middleware::MiddlewareScope;
use crate::parsed::{Labels, ParsedLabels};
use crate::problem::{LabelProblem, Problem};
use crate::settings::SharedSettings;
use crate::tls::TlsLabels;
use crate::values::{INVALID_PRIORITY, parse_bool, parse_entry_points, parse_port, parse_protocol};
use crate::{Cookie, EntryPoints, ErrorBackend, MiddlewareChain, Protocol, Redirect, Route, Rule};
use std::collections::BTreeMap;

/// The router options of Traefik 2 and 3.
const ROUTER_OPTIONS: [&str; 8] =
    ["entrypoints", "middlewares", "observability", "priority", "rule", "rulesyntax", "service", "tls"];
/// Traefik's built-in service that responds with 418.
const NOOP: &str = "noop@internal";

/// A router's options. `rule` and `middlewares` hold the label's key and value.
#[derive(Default)]
struct Router<'a> {
    rule: Option<(&'a str, &'a str)>,
    entry_points: Option<EntryPoints>,
    /// Set if the router is only on entry points that the swarm does not serve.
    unserved: Option<LabelProblem>,
    tls: Option<bool>,
    tls_labels: TlsLabels<'a>,
    priority: Option<i64>,
    service: Option<&'a str>,
    middlewares: Option<(&'a str, &'a str)>,
    errors: Vec<LabelProblem>,
}

/// The options of a Traefik service, which is the destination of a router's requests.
#[derive(Default)]
struct TraefikService {
    port: Option<u16>,
    protocol: Protocol,
    replaces_host: bool,
    /// Whether sessions are sticky, if a label specifies it.
    sticky: Option<bool>,
    cookie: Option<Cookie>,
    errors: Vec<LabelProblem>,
}

/// The destination if no label defines one: the swarm service's default port.
static DEFAULT_SERVICE: TraefikService = TraefikService {
    port: None,
    protocol: Protocol::Http,
    replaces_host: false,
    sticky: None,
    cookie: None,
    errors: Vec::new(),
};

/// All `traefik.http` routers and services in one swarm service's labels.
#[derive(Default)]
struct HttpLabels<'a> {
    routers: BTreeMap<String, Router<'a>>,
    services: BTreeMap<String, TraefikService>,
    /// Errors that close all routers, because the label could belong to any of them.
    errors: Vec<LabelProblem>,
}

/// Returns true if a service has any `traefik.http` label.
pub(crate) fn is_used(labels: &Labels) -> bool {
    labels.keys().any(|label| LabelKey::parse(label).is_some())
}

/// Returns the valid Traefik services in `labels`, with their names. `service` is the index of the swarm service.
pub(crate) fn backends(labels: &Labels, service: usize) -> Vec<(String, ErrorBackend)> {
    let mut all: BTreeMap<String, TraefikService> = BTreeMap::new();
    for (label, value) in labels {
        if let Some(LabelKey::Service { name, option }) = LabelKey::parse(label) {
            all.entry(name).or_default().set(&option, label, value);
        }
    }
    let valid = all.into_iter().filter(|(_, found)| found.errors.is_empty());
    valid.map(|(name, found)| (name, ErrorBackend { service, port: found.port, protocol: found.protocol })).collect()
}

/// Parses a service's labels and adds its routes.
pub(crate) fn read(
    labels: &Labels,
    middlewares: &MiddlewareScope<'_>,
    settings: &SharedSettings,
    parsed: &mut ParsedLabels,
) {
    let mut service = HttpLabels::default();
    for (label, value) in labels {
        match LabelKey::parse(label) {
            Some(LabelKey::Router { name, option }) => {
                service.routers.entry(name).or_default().set(&option, label, value);
                service.errors.extend(invalid_for_traefik(&option, value).map(|text| (label.clone(), text)));
            }
            Some(LabelKey::Service { name, option }) => {
                service.services.entry(name).or_default().set(&option, label, value);
            }
            Some(LabelKey::Other) => service.errors.push((label.clone(), "this label is not supported".into())),
            Some(LabelKey::Middleware { .. }) | None => {}
        }
    }
    let unused = service.services.keys().find(|name| !middlewares.serves_error_pages(name));
    if let Some(name) = unused.filter(|_| service.routers.is_empty()) {
        // The labels define a Traefik service but no router. Traefik would create a default router with the service
        // name as its host. Add an empty router instead, so that the missing rule is reported.
        service.routers.insert(name.clone(), Router::default());
    }
    for (name, router) in &service.routers {
        let (route, errors) = service.route(name, router, middlewares, settings);
        parsed.add_errors(errors, name, route.is_none());
        parsed.routes.extend(route);
    }
}

/// Returns an error message if this router option makes Traefik ignore all labels of the service. Such an error closes
/// all of the service's routers, because the router with the invalid option may be the one that restricts access.
fn invalid_for_traefik(option: &str, value: &str) -> Option<Problem> {
    if option == "priority" && value.parse::<i64>().is_err() {
        return Some(Problem::about(value, INVALID_PRIORITY));
    }
    let first = option.split(['.', '[']).next().unwrap_or(option);
    (!ROUTER_OPTIONS.contains(&first))
        .then(|| Problem::public(format!("unknown router option `{first}`: correct or remove the label")))
}

/// Explains why a router's `service` is not supported.
fn unknown_service(name: Option<&str>) -> String {
    let advice = "this label must name one of the Traefik services defined by this swarm service's labels";
    match name.and_then(|name| name.split_once('@')) {
        Some((name @ ("api" | "dashboard"), "internal")) => {
            format!(
                "`{name}@internal` is Traefik's own dashboard, which the swarm does not have: remove the router, and use `swarmlite dashboard`"
            )
        }
        Some((name, "internal")) => {
            format!("`{name}@internal` is built into Traefik, and the swarm does not have it: remove the router")
        }
        Some((_, provider)) if !matches!(provider, "swarm" | "docker") => format!("{advice}, without `@{provider}`"),
        _ => advice.to_owned(),
    }
}

// === impl HttpLabels ===

impl HttpLabels<'_> {
    /// Builds a router's route, which is closed if it has any error. A router without a rule has no route, as in
    /// Traefik.
    fn route(
        &self,
        name: &str,
        router: &Router<'_>,
        middlewares: &MiddlewareScope<'_>,
        settings: &SharedSettings,
    ) -> (Option<Route>, Vec<LabelProblem>) {
        if let Some(problem) = &router.unserved {
            return (None, vec![problem.clone()]);
        }
        let mut errors = [self.errors.clone(), router.errors.clone()].concat();
        let router_label = |option: &str| format!("traefik.http.routers.{name}.{option}");
        let Some((rule_label, rule_text)) = router.rule else {
            return (
                None,
                vec![(
                    router_label("rule"),
                    "this label is missing: set it to a rule such as Host(`app.example.org`)".into(),
                )],
            );
        };
        let rule = match Rule::parse(rule_text) {
            Ok(rule) => rule,
            Err(error) => {
                errors.push((rule_label.to_owned(), error.into()));
                let Some(rule) = Rule::conservative(rule_text) else { return (None, errors) };
                rule
            }
        };
        let mut chain = MiddlewareChain::default();
        if let Some((label, names)) = router.middlewares {
            errors.extend(middlewares.apply(names, label, &mut chain));
        }
        let entry_points = self.entry_points(router);
        if entry_points == (EntryPoints { http: false, https: false }) {
            errors.push((router_label("tls"), "a router with TLS needs the entry point `websecure`".into()));
        }
        let (service_name, traefik_service) = self.service_for(router).unwrap_or_else(|| {
            errors.push((router_label("service"), Problem::public(unknown_service(router.service))));
            (None, &DEFAULT_SERVICE)
        });
        errors.extend(traefik_service.errors.iter().cloned());
        chain.cookie = traefik_service.cookie().zip(service_name).map(|(cookie, name)| cookie.with_default_name(name));
        chain.replaces_host = traefik_service.replaces_host;
        let mut route = Route {
            is_noop: router.service == Some(NOOP),
            priority: router.priority.filter(|priority| *priority != 0).unwrap_or(rule_text.len() as i64),
            entry_points,
            traefik_service: service_name.cloned(),
            port: traefik_service.port,
            protocol: traefik_service.protocol,
            ..Route::new(name, rule, rule_text, chain)
        };
        let sides = if rule_text.contains("||") { " to each side of `||`" } else { "" };
        if errors.iter().all(|(label, _)| label != rule_label)
            && let Err(text) = route.check_rule(&format!("Host(`app.example.org`){sides}"), settings.allows_any_host)
        {
            errors.push((rule_label.to_owned(), text));
        }
        route.is_open = errors.is_empty();
        if router.entry_points.is_none() {
            // In Traefik, a router without a `tls` label may still serve HTTPS, because the static configuration can
            // enable TLS for all routers. If this router restricts access, apply it on port 443 too, so that HTTPS
            // requests cannot bypass it. Skip this if a TLS router with the same rule and priority handles those
            // requests.
            let is_twin = |other: &Router<'_>| {
                other.tls == Some(true)
                    && other.priority == router.priority
                    && other.rule.is_some_and(|(_, text)| text == rule_text)
            };
            route.entry_points.https |= route.strictness() > 0 && !self.routers.values().any(is_twin);
            // Redirect to HTTPS by default if the route is on both ports. Most Traefik users configure this redirect
            // globally, so it does not appear in their labels.
            route.middlewares.to_https = (route.entry_points == EntryPoints::ALL).then_some(Redirect::Temporary);
        }
        if route.entry_points.https {
            route.tls =
                router.tls_labels.resolve(&settings.tls).map_err(|error| errors.push(error)).unwrap_or_default();
            route.is_open = errors.is_empty();
        }
        (Some(route), errors)
    }

    /// Returns a router's entry points. A TLS router never matches plain HTTP. A router that specifies neither TLS nor
    /// entry points normally gets both ports. It gets only the HTTP port if another router of the service uses TLS.
    fn entry_points(&self, router: &Router<'_>) -> EntryPoints {
        let others = self.routers.values().any(|router| router.tls == Some(true));
        match (router.tls, router.entry_points) {
            (Some(true), entry_points) => EntryPoints { http: false, ..entry_points.unwrap_or(EntryPoints::ALL) },
            (_, Some(entry_points)) => entry_points,
            (_, None) => EntryPoints { https: !others, ..EntryPoints::ALL },
        }
    }

    /// Returns the name and options of a router's Traefik service. The router can omit its `service` label if exactly
    /// one service is defined. If no service is defined, a router without that label gets `DEFAULT_SERVICE`.
    fn service_for(&self, router: &Router<'_>) -> Option<(Option<&String>, &TraefikService)> {
        let named = |(name, traefik_service)| (Some(name), traefik_service);
        match router.service.map(local_name) {
            Some(None) if router.service == Some(NOOP) => Some((None, &DEFAULT_SERVICE)),
            Some(name) => self.services.get_key_value(&name?).map(named),
            None if self.services.is_empty() => Some((None, &DEFAULT_SERVICE)),
            None => self.services.iter().next().filter(|_| self.services.len() == 1).map(named),
        }
    }
}

// === impl Router ===

impl<'a> Router<'a> {
    fn set(&mut self, option: &str, label: &'a str, value: &'a str) {
        let mut fail = |problem: Problem| self.errors.push((label.to_owned(), problem));
        match option {
            "rule" => self.rule = Some((label, value)),
            // An empty `tls` label enables TLS. The swarm selects the certificate itself.
            "tls" if value.is_empty() => self.tls = Some(true),
            "tls" if parse_bool(value).is_some() => self.tls = parse_bool(value),
            "tls" => fail("the value must be true or false".into()),
            _ if self.tls_labels.set(option, label, value) => self.tls = Some(true),
            "entrypoints" => match parse_entry_points(value) {
                Ok(entry_points) => self.entry_points = Some(entry_points),
                // An empty list means all entry points.
                Err(_) if value.trim().is_empty() => {}
                Err(text) => self.unserved = Some((label.to_owned(), text)),
            },
            // An invalid priority closes the route. Give the route the highest priority, so that no other route can
            // serve its requests.
            "priority" => self.priority = Some(value.parse().unwrap_or(i64::MAX)),
            "service" => self.service = Some(value),
            "middlewares" => self.middlewares = Some((label, value)),
            "rulesyntax" => {}
            _ if option.starts_with("observability.") => {}
            // `read` reports this error for all routers of the service.
            _ if invalid_for_traefik(option, value).is_some() => {}
            _ => fail("this label is not supported".into()),
        }
    }
}

// === impl TraefikService ===

impl TraefikService {
    fn cookie(&self) -> Option<Cookie> {
        let is_sticky = self.sticky.unwrap_or(self.cookie.is_some());
        is_sticky.then(|| self.cookie.clone().unwrap_or_default())
    }

    fn set(&mut self, option: &str, label: &str, value: &str) {
        let mut fail = |problem: Problem| self.errors.push((label.to_owned(), problem));
        if let Some(option) = option.strip_prefix("loadbalancer.sticky.cookie.") {
            let done = self.cookie.get_or_insert_default().set(option, value);
            return done.err().into_iter().for_each(fail);
        }
        match option {
            "loadbalancer.server.port" => match parse_port(value) {
                Ok(port) => self.port = Some(port),
                Err(text) => fail(text),
            },
            "loadbalancer.server.scheme" => match parse_protocol(value) {
                Ok(protocol) => self.protocol = protocol,
                Err(text) => fail(text),
            },
            "loadbalancer.sticky" | "loadbalancer.sticky.cookie" if parse_bool(value).is_some() || value.is_empty() => {
                self.sticky = Some(parse_bool(value) != Some(false));
            }
            // Traefik uses this option to verify backend certificates. The proxy does not verify them, because
            // connections to tasks stay inside the swarm.
            "loadbalancer.serverstransport" => {}
            "loadbalancer.passhostheader" if parse_bool(value).is_some() => {
                self.replaces_host = parse_bool(value) == Some(false);
            }
            // The proxy always picks the task with the fewest requests in flight.
            "loadbalancer.strategy" if matches!(value, "wrr" | "p2c" | "leasttime") => {}
            // Unhealthy tasks receive no requests anyway.
            _ if option.starts_with("loadbalancer.healthcheck.") => {}
            // Responses are always streamed without buffering.
            _ if option.starts_with("loadbalancer.responseforwarding.") => {}
            "loadbalancer.port" | "loadbalancer.server.url" => {
                fail("this label is not supported: use loadbalancer.server.port".into());
            }
            "loadbalancer.sticky" | "loadbalancer.sticky.cookie" | "loadbalancer.passhostheader" => {
                fail("the value must be true or false".into());
            }
            "loadbalancer.strategy" => fail("the value must be wrr, p2c or leasttime".into()),
            _ => fail("this label is not supported".into()),
        }
    }
}
