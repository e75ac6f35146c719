//! All labels of a swarm's services together: middlewares of one are used by others.

use crate::middleware::{Known, Middlewares};
use crate::own::{OwnRoute, ROUTE_LABEL};
use crate::reading::{Labels, Reading};
use crate::values::{list, truth};
use crate::{Doors, Limits, OnTheWay, Protocol, Route, traefik, traefik1};
use std::collections::BTreeSet;

/// How the swarm itself says which port routes lead to that name none.
pub const PORT_LABEL: &str = "swarmlite.route.port";
/// Whether Traefik shall look at a service.
const ENABLE: &str = "traefik.enable";
/// Marks the Traefik labels of a service whose tasks the proxy cannot reach. Proxies of earlier releases ignore such labels.
const INACTIVE_PREFIX: &str = "swarmlite.route.inactive.";

/// Reads the labels of all services, in their order.
pub fn read<'a>(services: impl IntoIterator<Item = &'a Labels> + Clone) -> Vec<Reading> {
    let mut all = Middlewares::default();
    services.clone().into_iter().filter(|labels| is_seen(labels)).for_each(|labels| all.add(labels));
    services.into_iter().map(|labels| of_service(labels, &all)).collect()
}

/// Traefik's labels among those of a service. Without `all`, those alone that routes of other services may need.
pub fn of_traefik(labels: &Labels, all: bool) -> Labels {
    let is_needed = |label: &str| {
        let label = label.to_ascii_lowercase();
        let is_for_others = label == ENABLE || label.starts_with("traefik.http.middlewares.");
        is_for_others || all && label.starts_with("traefik.")
    };
    labels.iter().filter(|(label, _)| is_needed(label)).map(|(label, value)| (label.clone(), value.clone())).collect()
}

/// Returns the labels for a service whose routers must not serve requests. They still block the requests that they match, because
/// one of them may guard a part of another service.
pub fn inactive_labels(labels: &Labels) -> Labels {
    let all = of_traefik(labels, true);
    let has_rule = all.keys().any(|label| label.to_ascii_lowercase().ends_with(".rule"));
    let all = all.into_iter().filter(|_| has_rule && is_seen(labels));
    all.map(|(label, value)| (format!("{INACTIVE_PREFIX}{label}"), value)).collect()
}

/// Returns the hosts in the addresses of the `forwardauth` middlewares that a service defines.
pub fn authenticator_hosts(labels: &Labels) -> BTreeSet<String> {
    const OPTION: &[u8] = b".forwardauth.address";
    let is_address = |label: &String| {
        label.as_bytes().rchunks(OPTION.len()).next().is_some_and(|end| end.eq_ignore_ascii_case(OPTION))
    };
    let mut middlewares = Middlewares::default();
    if labels.keys().any(is_address) && is_seen(labels) {
        middlewares.add(labels);
    }
    middlewares.authenticator_hosts()
}

fn read_traefik(labels: &Labels, known: &Known<'_>, reading: &mut Reading) {
    traefik::refuse_others(labels, reading);
    // Traefik reads the labels of its own version and passes over the others, so people leave them there.
    if traefik::is_used(labels) {
        traefik::read(labels, known, reading);
    } else {
        traefik1::read(labels, reading);
    }
}

fn of_service(labels: &Labels, all: &Middlewares) -> Reading {
    let mut reading = Reading::default();
    for text in labels.get(ROUTE_LABEL).into_iter().flat_map(|routes| list(routes)) {
        match text.parse::<OwnRoute>() {
            Ok(route) => reading.routes.push(own(&route)),
            Err(error) => reading.refuse(ROUTE_LABEL, error, text),
        }
    }
    let unmarked =
        |(label, value): (&String, &String)| Some((label.strip_prefix(INACTIVE_PREFIX)?.to_owned(), value.clone()));
    let inactive: Labels = labels.iter().filter_map(unmarked).collect();
    if !inactive.is_empty() {
        read_traefik(&inactive, &Known::to(labels, all), &mut reading);
        let blocks = |route: &&mut Route| !route.is_own && !route.is_https_redirect();
        reading.routes.iter_mut().filter(blocks).for_each(|route| route.is_active = false);
    } else if is_seen(labels) {
        read_traefik(labels, &Known::to(labels, all), &mut reading);
    }
    let limits = Limits::read(labels);
    let port = labels.get(PORT_LABEL).and_then(|port| port.parse().ok());
    for route in &mut reading.routes {
        route.port = route.port.or(port);
        route.on_the_way.limits = route.on_the_way.limits.and(limits);
    }
    reading
}

/// A route for both ports: who comes without TLS is sent to the same page with it.
fn own(route: &OwnRoute) -> Route {
    Route {
        name: format!("{}{}", route.host, route.path),
        is_own: true,
        rule: route.rule(),
        is_open: true,
        is_active: true,
        is_noop: false,
        priority: route.priority(),
        doors: Doors::ALL,
        server: None,
        port: route.port,
        protocol: Protocol::Http,
        on_the_way: OnTheWay { to_https: Some(crate::Redirect::Permanent), ..OnTheWay::default() },
    }
}

/// Whether Traefik shall look at a service: it does unless the service says otherwise, and anything but a clear yes is a no.
fn is_seen(labels: &Labels) -> bool {
    let said = labels.iter().find(|(name, _)| name.eq_ignore_ascii_case(ENABLE));
    said.is_none_or(|(_, value)| truth(value) == Some(true))
}
