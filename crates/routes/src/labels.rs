//! Parses the labels of all services together, because a router can use middlewares that another service defines.

use crate::dynamic_config::fallback_priority;
use crate::key::local_name;
use crate::middleware::{MiddlewareScope, Middlewares, SharedMiddlewares};
use crate::native::{NativeRoute, ROUTE_LABEL};
use crate::parsed::{Labels, ParsedLabels};
use crate::problem::{LabelProblem, Problem};
use crate::settings::{
    ENABLE, MIDDLEWARES_LABEL, RouteSettings, SharedSettings, enable_label, under_prefix, with_prefix,
};
use crate::traefik_tcp::{self, TcpMiddlewares};
use crate::users_file::UsersFiles;
use crate::values::split_list;
use crate::{
    EntryPoints, ErrorBackend, Limits, MiddlewareChain, MiddlewareStep, Protocol, Redirect, Route, RouteTls, traefik,
    traefik1,
};
use std::collections::{BTreeMap, BTreeSet};

/// The internal label that holds the container port for routes that specify none.
pub const PORT_LABEL: &str = "swarmlite.route.port";
/// The prefix that is added to the `traefik.http.services.*` labels of a swarm service without active routers. These
/// labels are kept because such a service can still provide error pages.
const BACKEND_PREFIX: &str = "swarmlite.route.backend.";
/// The prefix that is added to a service's Traefik labels if the proxy cannot reach its tasks. Proxies of earlier
/// releases ignore labels with this prefix.
const INACTIVE_PREFIX: &str = "swarmlite.route.inactive.";

/// Everything outside a service's own labels that affects its routes.
#[derive(Default)]
struct SwarmContext {
    settings: SharedSettings,
    http: SharedMiddlewares,
    tcp: TcpMiddlewares,
    /// The default middlewares.
    defaults: MiddlewareChain,
    /// The errors in the default middlewares, which make every HTTP route reject all requests.
    default_errors: Vec<LabelProblem>,
}

/// Parses the labels of all services, and returns one result per service in the same order.
pub fn read<'a>(services: impl IntoIterator<Item = &'a Labels> + Clone) -> Vec<ParsedLabels> {
    read_with_users(services, None)
}

/// Like [`read`], but also loads the users of `basicauth.usersfile` options. `data` maps each secret's ID to its
/// content.
pub fn read_with_users<'a>(
    services: impl IntoIterator<Item = &'a Labels> + Clone,
    data: Option<&BTreeMap<&str, &str>>,
) -> Vec<ParsedLabels> {
    let users_files = services.clone().into_iter().next().map(|first| UsersFiles::read(first, data));
    let settings = services.clone().into_iter().next().map(SharedSettings::read).unwrap_or_default();
    let own: Vec<_> = services.into_iter().map(|labels| settings.labels_of(labels)).collect();
    let services: Vec<&Labels> = own.iter().map(|labels| &**labels).collect();
    let mut swarm = SwarmContext { settings, ..SwarmContext::default() };
    swarm.http.users_files = users_files.unwrap_or_default();
    swarm.http.file.add(&swarm.settings.file);
    swarm.tcp.add(&swarm.settings.file, true);
    for labels in services.iter().filter(|labels| is_traefik_enabled(labels)) {
        swarm.http.labels.add(labels);
        swarm.tcp.add(labels, false);
    }
    swarm.http.error_backends = error_backends(&services, &swarm.settings.file);
    if let Some(names) = &swarm.settings.middlewares {
        // Resolve the default middlewares in a scope that belongs to no service. In a service's scope, the service's
        // own middleware with the same name would take precedence.
        let scope = MiddlewareScope::new(&Labels::new(), &swarm.http);
        swarm.default_errors = scope.apply(names, MIDDLEWARES_LABEL, &mut swarm.defaults);
    }
    let mut parsed: Vec<ParsedLabels> = services.iter().map(|labels| read_service(labels, &swarm)).collect();
    if let Some(first) = parsed.first_mut().filter(|_| !swarm.settings.file.is_empty()) {
        first.default_tls = swarm.settings.tls.default_options().ok();
    }
    parsed
}

impl RouteSettings {
    /// Returns true if a service's Traefik labels define an HTTP or TCP route.
    pub fn has_routers(&self, labels: &Labels) -> bool {
        let mut labels = traefik_labels(labels, true);
        self.select(&mut labels);
        read([&labels]).iter().any(|parsed| !parsed.routes.is_empty() || !parsed.tcp_routes.is_empty())
    }
}

/// Returns the indexes of the services that provide the pages of an `errors` middleware. `services` holds each
/// service's labels before [`RouteSettings::apply`] has changed them, and `file` is Traefik's dynamic configuration
/// file, converted to labels.
pub fn error_page_services(services: &[&Labels], file: &Labels) -> BTreeSet<usize> {
    error_backends(services, file).values().map(|backend| backend.service).collect()
}

/// Finds the Traefik services that `errors` middlewares name. If several swarm services define the same Traefik
/// service, the first of them serves the error pages.
fn error_backends(services: &[&Labels], file: &Labels) -> BTreeMap<String, ErrorBackend> {
    let enabled = || services.iter().copied().enumerate().filter(|(_, labels)| is_traefik_enabled(labels));
    let labels = enabled().flat_map(|(_, labels)| labels).chain(file);
    let names = labels.filter(|(label, _)| has_suffix(label, ".errors.service"));
    let mut names: BTreeSet<String> = names.filter_map(|(_, name)| local_name(name)).collect();
    if names.is_empty() {
        return BTreeMap::new();
    }
    let defined = enabled().flat_map(|(at, labels)| {
        [traefik::backends(labels, at), traefik::backends(&under_prefix(labels, BACKEND_PREFIX), at)].concat()
    });
    defined.filter(|(name, _)| names.remove(name)).collect()
}

fn has_suffix(label: &str, suffix: &str) -> bool {
    label.as_bytes().rchunks(suffix.len()).next().is_some_and(|end| end.eq_ignore_ascii_case(suffix.as_bytes()))
}

/// Returns the `traefik.http.services.*` labels with `BACKEND_PREFIX` added. They let a service without active routers
/// provide error pages.
pub fn backend_labels(labels: &Labels) -> Labels {
    let own = labels.iter().filter(|(label, _)| label.to_ascii_lowercase().starts_with("traefik.http.services."));
    own.map(|(label, value)| (format!("{BACKEND_PREFIX}{label}"), value.clone())).collect()
}

/// Returns a service's Traefik labels. If `all` is false, returns only those that routes of other services may need.
pub fn traefik_labels(labels: &Labels, all: bool) -> Labels {
    let is_needed = |label: &str| {
        let label = label.to_ascii_lowercase();
        let is_for_others = label == ENABLE
            || label.starts_with("traefik.http.middlewares.")
            || label.starts_with("traefik.tcp.middlewares.");
        is_for_others || all && label.starts_with("traefik.")
    };
    labels.iter().filter(|(label, _)| is_needed(label)).map(|(label, value)| (label.clone(), value.clone())).collect()
}

/// Returns the Traefik labels with `INACTIVE_PREFIX` added, for a service whose tasks the proxy cannot reach. The
/// service's routers then serve nothing, but still block the requests that they match. Without this, requests for a
/// protected path could fall through to another service's route.
pub fn inactive_labels(labels: &Labels) -> Labels {
    let all = traefik_labels(labels, true);
    let has_rule = all.keys().any(|label| label.to_ascii_lowercase().ends_with(".rule"));
    if has_rule && is_traefik_enabled(labels) { with_prefix(all, INACTIVE_PREFIX) } else { Labels::new() }
}

/// Returns the hosts in the addresses of the `forwardauth` middlewares that a service defines.
pub fn authenticator_hosts(labels: &Labels) -> BTreeSet<String> {
    let mut middlewares = Middlewares::default();
    if labels.keys().any(|label| has_suffix(label, ".forwardauth.address")) && is_traefik_enabled(labels) {
        middlewares.add(labels);
    }
    middlewares.authenticator_hosts()
}

fn read_traefik(labels: &Labels, known: &MiddlewareScope<'_>, swarm: &SwarmContext, parsed: &mut ParsedLabels) {
    traefik_tcp::read(labels, &swarm.tcp, &swarm.settings, parsed);
    // Read the labels of only one Traefik version. Traefik ignores the labels of other versions, so services often
    // still carry obsolete ones.
    if traefik::is_used(labels) {
        traefik::read(labels, known, &swarm.settings, parsed);
    } else {
        let first = parsed.routes.len();
        traefik1::read(labels, &swarm.settings, parsed);
        apply_default_tls(parsed, first, swarm);
    }
}

fn read_service(labels: &Labels, swarm: &SwarmContext) -> ParsedLabels {
    let mut parsed = ParsedLabels::default();
    for text in labels.get(ROUTE_LABEL).into_iter().flat_map(|routes| split_list(routes)) {
        match text.parse::<NativeRoute>() {
            Ok(route) => parsed.routes.push(native_route(&route)),
            // The error quotes only parts of `text`, which is shown as the route's name.
            Err(error) => {
                parsed.add_errors(vec![(ROUTE_LABEL.to_owned(), Problem::public(error.to_string()))], text, true)
            }
        }
    }
    apply_default_tls(&mut parsed, 0, swarm);
    let inactive = under_prefix(labels, INACTIVE_PREFIX);
    if !inactive.is_empty() {
        read_traefik(&inactive, &MiddlewareScope::new(labels, &swarm.http), swarm, &mut parsed);
        let blocks = |route: &&mut Route| !route.is_native && !route.is_https_redirect();
        parsed.routes.iter_mut().filter(blocks).for_each(|route| route.is_active = false);
        parsed.tcp_routes.iter_mut().for_each(|route| route.is_active = false);
    } else if is_traefik_enabled(labels) {
        read_traefik(labels, &MiddlewareScope::new(labels, &swarm.http), swarm, &mut parsed);
    }
    let limits = Limits::read(labels);
    let port = labels.get(PORT_LABEL).and_then(|port| port.parse().ok());
    for mut route in std::mem::take(&mut parsed.routes) {
        route.port = route.port.or(port);
        route.middlewares.limits = route.middlewares.limits.intersect(limits);
        if let Some(priority) = fallback_priority(&swarm.settings.file)
            && route.priority <= priority
            && !route.is_native
            && !route.is_https_redirect()
        {
            let text = format!(
                "the config set with `swarmlite swarm update --route-traefik-config` has a fallback router (one \
                 without a backend) that could block this route in Traefik: remove that router, or set this label to \
                 a priority above {priority}"
            );
            route.is_open = false;
            parsed.add_error(
                &format!("traefik.http.routers.{}.priority", route.name),
                Problem::public(text),
                &route.name,
            );
        }
        for (label, text) in apply_default_middlewares(&route.name, &mut route.middlewares, swarm) {
            route.is_open = false;
            parsed.add_error(&label, text, &route.name);
        }
        parsed.routes.push(route);
    }
    parsed.tcp_routes.iter_mut().for_each(|route| route.port = route.port.or(port));
    parsed
}

/// Gives the default TLS options to the routes from index `first` on. This is for `swarmlite.route` and Traefik 1
/// labels, which cannot select TLS options.
fn apply_default_tls(parsed: &mut ParsedLabels, first: usize, swarm: &SwarmContext) {
    for mut route in parsed.routes.split_off(first) {
        match swarm.settings.tls.default_options() {
            _ if !route.entry_points.https => {}
            Ok(options) => route.tls.options = options,
            Err((label, text)) => {
                route.is_open = false;
                parsed.add_error(&label, text, &route.name);
            }
        }
        parsed.routes.push(route);
    }
}

/// Inserts the default middlewares before a route's own, and returns the errors.
fn apply_default_middlewares(router: &str, chain: &mut MiddlewareChain, swarm: &SwarmContext) -> Vec<LabelProblem> {
    let (defaults, mut errors) = (&swarm.defaults, swarm.default_errors.clone());
    if defaults.cors().zip(chain.cors()).is_some_and(|(default, own)| default != own) {
        let text = "the router's CORS options differ from those of the swarm's default middlewares \
                    (--route-middlewares): set CORS options in only one place";
        errors.push((format!("traefik.http.routers.{router}.middlewares"), text.into()));
    }
    // If the route's first step redirects to HTTPS, insert the defaults after it. Otherwise, a default middleware could
    // ask for a password over plain HTTP.
    let at = usize::from(matches!(chain.steps.first(), Some(MiddlewareStep::RedirectToHttps(_))));
    chain.steps.splice(at..at, defaults.steps.iter().cloned());
    chain.default_checks = defaults.access_checks().count();
    chain.limits = chain.limits.intersect(defaults.limits);
    errors
}

/// Converts a native route. It accepts requests on both ports and redirects HTTP to HTTPS.
fn native_route(route: &NativeRoute) -> Route {
    Route {
        name: format!("{}{}", route.host, route.path),
        is_native: true,
        rule: route.rule(),
        rule_text: format!("{}{}", route.host, route.path),
        tls: RouteTls::default(),
        is_open: true,
        is_active: true,
        is_noop: false,
        priority: route.priority(),
        entry_points: EntryPoints::ALL,
        traefik_service: None,
        port: route.port,
        protocol: Protocol::Http,
        middlewares: MiddlewareChain { to_https: Some(Redirect::Permanent), ..MiddlewareChain::default() },
    }
}

/// Returns true if `traefik.enable` is absent or true. An invalid value counts as false.
fn is_traefik_enabled(labels: &Labels) -> bool {
    enable_label(labels) != Some(false)
}
