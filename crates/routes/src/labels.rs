//! Parses the labels of all services together, because a router can use middlewares that another service defines.

use crate::dynamic_config::fallback_priority;
use crate::forward_auth::Resolutions;
use crate::input::{RouteInput, ServiceInput, is_traefik_enabled};
use crate::key::local_name;
use crate::middleware::{MiddlewareScope, Middlewares, SharedMiddlewares};
use crate::parsed::{Labels, ParsedLabels};
use crate::problem::{LabelProblem, Problem};
use crate::settings::SharedSettings;
use crate::tls::NamedTlsOptions;
use crate::traefik_tcp::{self, TcpMiddlewares};
use crate::users_file::UsersFiles;
use crate::{ErrorBackend, MiddlewareChain, MiddlewareStep, Redirect, Route, native, traefik, traefik1};
use labels::ROUTE_MIDDLEWARES;
use model::{NativeRoute, RouteSettings};
use std::collections::{BTreeMap, BTreeSet};

/// Everything outside a service's own labels that affects its routes.
#[derive(Default)]
struct SwarmContext {
    settings: SharedSettings,
    fallback_priority: Option<i64>,
    http: SharedMiddlewares,
    tcp: TcpMiddlewares,
    /// The default middlewares.
    defaults: MiddlewareChain,
    /// The errors in the default middlewares, which make every HTTP route reject all requests.
    default_errors: Vec<LabelProblem>,
}

/// Parses the labels of all services, and returns one result per service in the same order.
pub fn read(input: &RouteInput) -> Vec<ParsedLabels> {
    read_with_users(input, None)
}

/// Like [`read`], but also loads the users of `basicauth.usersfile` options. `data` maps each secret's ID to its
/// content.
pub fn read_with_users(input: &RouteInput, data: Option<&BTreeMap<&str, &str>>) -> Vec<ParsedLabels> {
    let RouteInput { services, file, .. } = input;
    let settings = SharedSettings { tls: NamedTlsOptions::read(file), allows_any_host: input.allows_any_host };
    let mut swarm = SwarmContext { settings, fallback_priority: fallback_priority(file), ..SwarmContext::default() };
    swarm.http.users_files = UsersFiles::read(&input.users_files, data);
    swarm.http.file.add(file, &input.authenticators);
    swarm.tcp.add(file, true);
    for service in services.iter().filter(|service| is_traefik_enabled(&service.traefik)) {
        swarm.http.labels.add(&service.traefik, &service.authenticators);
        swarm.tcp.add(&service.traefik, false);
    }
    swarm.http.error_backends = error_backends(services, file);
    // Resolve the default middlewares in a scope that belongs to no service. In a service's scope, the service's own
    // middleware with the same name would take precedence.
    let scope = MiddlewareScope::new(&ServiceInput::default(), &swarm.http);
    swarm.default_errors = scope.apply(&input.middlewares.join(","), ROUTE_MIDDLEWARES, &mut swarm.defaults);
    let mut parsed: Vec<ParsedLabels> = services.iter().map(|service| read_service(service, &swarm)).collect();
    if let Some(first) = parsed.first_mut().filter(|_| !file.is_empty()) {
        first.default_tls = swarm.settings.tls.default_options().ok();
    }
    if let Some(first) = parsed.first_mut().filter(|_| !input.copy_hosts.stacks.is_empty()) {
        first.copy_hosts = Some(input.copy_hosts.clone());
    }
    parsed
}

impl ServiceInput {
    /// Returns the service's routes in a swarm that has no other services and no settings.
    pub fn read_alone(self) -> ParsedLabels {
        read(&RouteInput { services: vec![self], ..RouteInput::default() }).pop().unwrap_or_default()
    }
}

/// Returns true if a service's Traefik labels define an HTTP or TCP route in a swarm with these settings.
pub fn has_routers(settings: &RouteSettings, labels: &Labels) -> bool {
    let mut service = ServiceInput::from_traefik(labels);
    service.apply_settings(settings);
    let parsed = service.read_alone();
    !parsed.routes.is_empty() || !parsed.tcp_routes.is_empty()
}

/// Returns the indexes of the services that provide the pages of an `errors` middleware. `file` is Traefik's dynamic
/// configuration file, converted to labels.
pub fn error_page_services(services: &[ServiceInput], file: &Labels) -> BTreeSet<usize> {
    error_backends(services, file).values().map(|backend| backend.service).collect()
}

/// Finds the Traefik services that `errors` middlewares name. If several swarm services define the same Traefik
/// service, the first of them serves the error pages.
fn error_backends(services: &[ServiceInput], file: &Labels) -> BTreeMap<String, ErrorBackend> {
    let enabled = || services.iter().enumerate().filter(|(_, service)| is_traefik_enabled(&service.traefik));
    let labels = enabled().flat_map(|(_, service)| service.traefik.iter().chain(&service.inactive)).chain(file);
    let names = labels.filter(|(label, _)| has_suffix(label, ".errors.service"));
    let mut names: BTreeSet<String> = names.filter_map(|(_, name)| local_name(name)).collect();
    if names.is_empty() {
        return BTreeMap::new();
    }
    let defined = enabled().flat_map(|(at, service)| {
        [traefik::backends(&service.traefik, at), traefik::backends(&service.backends, at)].concat()
    });
    defined.filter(|(name, _)| names.remove(name)).collect()
}

fn has_suffix(label: &str, suffix: &str) -> bool {
    label.as_bytes().rchunks(suffix.len()).next().is_some_and(|end| end.eq_ignore_ascii_case(suffix.as_bytes()))
}

/// Returns the hosts in the addresses of the `forwardauth` middlewares that a service defines.
pub fn authenticator_hosts(labels: &Labels) -> BTreeSet<String> {
    let mut middlewares = Middlewares::default();
    if labels.keys().any(|label| has_suffix(label, ".forwardauth.address")) && is_traefik_enabled(labels) {
        middlewares.add(labels, &Resolutions::new());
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

fn read_service(service: &ServiceInput, swarm: &SwarmContext) -> ParsedLabels {
    let mut parsed =
        ParsedLabels { routes: service.routes.iter().map(native_route).collect(), ..ParsedLabels::default() };
    apply_default_tls(&mut parsed, 0, swarm);
    if !service.inactive.is_empty() {
        read_traefik(&service.inactive, &MiddlewareScope::new(service, &swarm.http), swarm, &mut parsed);
        let blocks = |route: &&mut Route| !route.is_native && !route.is_https_redirect();
        parsed.routes.iter_mut().filter(blocks).for_each(|route| route.is_active = false);
        parsed.tcp_routes.iter_mut().for_each(|route| route.is_active = false);
    } else if is_traefik_enabled(&service.traefik) {
        read_traefik(&service.traefik, &MiddlewareScope::new(service, &swarm.http), swarm, &mut parsed);
    }
    for mut route in std::mem::take(&mut parsed.routes) {
        route.port = route.port.or(service.port);
        route.middlewares.limits = route.middlewares.limits.intersect(service.limits);
        if let Some(priority) = swarm.fallback_priority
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
    parsed.tcp_routes.iter_mut().for_each(|route| route.port = route.port.or(service.port));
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
    let name = format!("{}{}", route.host, route.path);
    let chain = MiddlewareChain { to_https: Some(Redirect::Permanent), ..MiddlewareChain::default() };
    let defaults = Route::new(&name, native::rule(route), &name, chain);
    Route { is_native: true, priority: native::priority(route), port: route.port, ..defaults }
}
