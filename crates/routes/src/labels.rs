//! Parses the labels of all services together, because a router can use middlewares that another service defines.

use crate::middleware::{MiddlewareScope, Middlewares};
use crate::native::{NativeRoute, ROUTE_LABEL};
use crate::parsed::{Labels, ParsedLabels};
use crate::values::{parse_bool, split_list};
use crate::{EntryPoints, Limits, MiddlewareChain, Protocol, Route, traefik, traefik1};
use std::collections::BTreeSet;

/// The internal label that holds the container port for routes that specify none.
pub const PORT_LABEL: &str = "swarmlite.route.port";
/// The label that enables or disables Traefik for a service.
const ENABLE: &str = "traefik.enable";
/// Marks the Traefik labels of a service whose tasks the proxy cannot reach. Proxies of earlier releases ignore such labels.
const INACTIVE_PREFIX: &str = "swarmlite.route.inactive.";

/// Parses the labels of all services, and returns one result per service in the same order.
pub fn read<'a>(services: impl IntoIterator<Item = &'a Labels> + Clone) -> Vec<ParsedLabels> {
    let mut all = Middlewares::default();
    services.clone().into_iter().filter(|labels| is_traefik_enabled(labels)).for_each(|labels| all.add(labels));
    services.into_iter().map(|labels| read_service(labels, &all)).collect()
}

/// Returns a service's Traefik labels. If `all` is false, returns only those that routes of other services may need.
pub fn traefik_labels(labels: &Labels, all: bool) -> Labels {
    let is_needed = |label: &str| {
        let label = label.to_ascii_lowercase();
        let is_for_others = label == ENABLE || label.starts_with("traefik.http.middlewares.");
        is_for_others || all && label.starts_with("traefik.")
    };
    labels.iter().filter(|(label, _)| is_needed(label)).map(|(label, value)| (label.clone(), value.clone())).collect()
}

/// Returns the Traefik labels with `INACTIVE_PREFIX` added, for a service whose tasks the proxy cannot reach. The
/// service's routers then serve nothing, but still block the requests that they match, because one of those routers may
/// protect a path of another service.
pub fn inactive_labels(labels: &Labels) -> Labels {
    let all = traefik_labels(labels, true);
    let has_rule = all.keys().any(|label| label.to_ascii_lowercase().ends_with(".rule"));
    let all = all.into_iter().filter(|_| has_rule && is_traefik_enabled(labels));
    all.map(|(label, value)| (format!("{INACTIVE_PREFIX}{label}"), value)).collect()
}

/// Returns the hosts in the addresses of the `forwardauth` middlewares that a service defines.
pub fn authenticator_hosts(labels: &Labels) -> BTreeSet<String> {
    const OPTION: &[u8] = b".forwardauth.address";
    let is_address = |label: &String| {
        label.as_bytes().rchunks(OPTION.len()).next().is_some_and(|end| end.eq_ignore_ascii_case(OPTION))
    };
    let mut middlewares = Middlewares::default();
    if labels.keys().any(is_address) && is_traefik_enabled(labels) {
        middlewares.add(labels);
    }
    middlewares.authenticator_hosts()
}

fn read_traefik(labels: &Labels, known: &MiddlewareScope<'_>, parsed: &mut ParsedLabels) {
    traefik::reject_non_http_routers(labels, parsed);
    // Read the labels of only one Traefik version. Traefik ignores the labels of other versions, so services often
    // still carry obsolete ones.
    if traefik::is_used(labels) {
        traefik::read(labels, known, parsed);
    } else {
        traefik1::read(labels, parsed);
    }
}

fn read_service(labels: &Labels, all: &Middlewares) -> ParsedLabels {
    let mut parsed = ParsedLabels::default();
    for text in labels.get(ROUTE_LABEL).into_iter().flat_map(|routes| split_list(routes)) {
        match text.parse::<NativeRoute>() {
            Ok(route) => parsed.routes.push(native_route(&route)),
            Err(error) => parsed.add_error(ROUTE_LABEL, error, text),
        }
    }
    let unmarked =
        |(label, value): (&String, &String)| Some((label.strip_prefix(INACTIVE_PREFIX)?.to_owned(), value.clone()));
    let inactive: Labels = labels.iter().filter_map(unmarked).collect();
    if !inactive.is_empty() {
        read_traefik(&inactive, &MiddlewareScope::new(labels, all), &mut parsed);
        let blocks = |route: &&mut Route| !route.is_native && !route.is_https_redirect();
        parsed.routes.iter_mut().filter(blocks).for_each(|route| route.is_active = false);
    } else if is_traefik_enabled(labels) {
        read_traefik(labels, &MiddlewareScope::new(labels, all), &mut parsed);
    }
    let limits = Limits::read(labels);
    let port = labels.get(PORT_LABEL).and_then(|port| port.parse().ok());
    for route in &mut parsed.routes {
        route.port = route.port.or(port);
        route.middlewares.limits = route.middlewares.limits.intersect(limits);
    }
    parsed
}

/// Converts a native route. It accepts requests on both ports and redirects HTTP to HTTPS.
fn native_route(route: &NativeRoute) -> Route {
    Route {
        name: format!("{}{}", route.host, route.path),
        is_native: true,
        rule: route.rule(),
        is_open: true,
        is_active: true,
        is_noop: false,
        priority: route.priority(),
        entry_points: EntryPoints::ALL,
        traefik_service: None,
        port: route.port,
        protocol: Protocol::Http,
        middlewares: MiddlewareChain { to_https: Some(crate::Redirect::Permanent), ..MiddlewareChain::default() },
    }
}

/// Returns true if `traefik.enable` is absent or true. An invalid value counts as false.
fn is_traefik_enabled(labels: &Labels) -> bool {
    let enable = labels.iter().find(|(name, _)| name.eq_ignore_ascii_case(ENABLE));
    enable.is_none_or(|(_, value)| parse_bool(value) == Some(true))
}
