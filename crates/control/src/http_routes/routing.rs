//! Pure functions that derive the HTTP routes from the labels of all services. A *route node* is a node that runs the
//! HTTP proxy. An *authenticator* is a service that a `forwardauth` middleware calls.

use crate::autoscale::can_sleep;
use crate::http_routes::forward_auth::AuthenticatorResolver;
use crate::traffic_ports::{http_port, is_port_label};
use model::{PortConfig, Protocol, ReservedHost, RoutePolicy, Service, ServiceSpec, StackCopy};
use routes::{Host, ParsedLabels, Resolution, Resolutions, RouteInput, RouteSettings, ServiceInput};
use std::sync::Arc;
use store::{Kind, Snapshot};

/// The default HTTP port.
const HTTP: u16 = 80;
/// The ports that serve routes, unless the daemons are configured with others.
pub const WEB_PORTS: [u16; 2] = [HTTP, 443];

/// Returns the services that take part in routing, and the input for their routes in the same order. The oldest service
/// comes first and wins any conflict. Both are empty if no node serves routes.
pub fn route_input(snapshot: &Snapshot) -> (Vec<&Arc<Service>>, RouteInput) {
    let policy = snapshot.cluster().map(|cluster| &cluster.spec.policy).filter(|policy| policy.route_nodes.is_some());
    let Some(policy) = policy else { return (Vec::new(), RouteInput::default()) };
    let (services, inputs): (Vec<_>, Vec<_>) = service_inputs(snapshot, &policy.routes).into_iter().unzip();
    (services, apply_settings(snapshot, &policy.routes.traefik, inputs))
}

/// Adds the swarm's route settings, users files and stack copies to the inputs from [`service_inputs`].
pub fn apply_settings(snapshot: &Snapshot, settings: &RouteSettings, services: Vec<ServiceInput>) -> RouteInput {
    let mut input = RouteInput::new(settings, services);
    if input.services.is_empty() {
        return input;
    }
    if let Some(cluster) = snapshot.cluster().filter(|cluster| !StackCopy::domain(cluster).is_empty()) {
        let copies = cluster.stack_copies.iter().filter(|(_, copy)| !copy.is_drill).map(|(stack, _)| stack);
        input.copy_hosts.stacks = copies.chain(&cluster.expired_copies).cloned().collect();
        input.copy_hosts.domain = StackCopy::domain(cluster).to_ascii_lowercase();
    }
    input.authenticators = resolutions(AuthenticatorResolver::new(snapshot).of_file(&settings.file));
    for secret in snapshot.objects_of(Kind::Secret).filter(is_users_file).filter_map(|object| object.dependency()) {
        if let (model::DependencyId::Secret(id), Some(payload)) = (&secret.id, snapshot.payload(&secret.payload_id())) {
            let id = routes::check_users_file(payload.data.expose()).map(|()| id.as_str().to_owned());
            input.users_files.insert(secret.spec.name.as_str().to_owned(), id);
        }
    }
    input
}

/// Returns true for a secret that `basicauth.usersfile` can name. Every route node receives its data.
pub fn is_users_file(object: &store::Object) -> bool {
    let store::Object::Secret(secret) = object else { return false };
    secret.spec.labels.get(labels::HTPASSWD).is_some_and(|value| matches!(value.as_str(), "true" | "yes"))
}

fn resolutions(hosts: Vec<(String, Option<&Arc<Service>>)>) -> Resolutions {
    let named = |service: &Arc<Service>| Resolution::Service(service.spec.name.to_string());
    hosts.into_iter().map(|(host, found)| (host, found.map_or(Resolution::Failed, named))).collect()
}

/// Like [`route_input`], but without the values of the whole swarm.
pub fn service_inputs<'a>(snapshot: &'a Snapshot, policy: &RoutePolicy) -> Vec<(&'a Arc<Service>, ServiceInput)> {
    let resolver = AuthenticatorResolver::new(snapshot);
    let services = snapshot.services().map(|service| (service, resolved_input(&resolver, service, policy)));
    // Include authenticators even if they have no labels, because the proxies need to know their tasks.
    let mut found: Vec<_> =
        services.filter(|(service, input)| !input.is_empty() || service.progress.is_authenticator).collect();
    found.sort_by_key(|(service, _)| (service.meta.created_at, &service.id));
    found
}

/// Returns the input for a service's routes, with its `forwardauth` hosts resolved.
pub fn resolved_input(resolver: &AuthenticatorResolver<'_>, service: &Service, policy: &RoutePolicy) -> ServiceInput {
    let maintenance_page = service.maintenance_page().filter(|_| service.spec.has_routes()).cloned();
    ServiceInput {
        authenticators: resolutions(resolver.of(service)),
        maintenance_page,
        ..serving_input(service, policy)
    }
}

/// Returns each service that has routing labels, paired with the parsed labels. Inactive routes are omitted.
pub fn parsed_labels(snapshot: &Snapshot) -> Vec<(&Arc<Service>, ParsedLabels)> {
    let (services, input) = route_input(snapshot);
    let mut readings = routes::read(&input);
    readings.iter_mut().for_each(|parsed| parsed.routes.retain(|route| route.is_active));
    readings.iter_mut().for_each(|parsed| parsed.tcp_routes.retain(|route| route.is_active));
    services.into_iter().zip(readings).collect()
}

/// Returns true if the service publishes this TCP port. The service then receives all traffic on the port, bypassing
/// the routes.
pub fn publishes(service: &Service, port: u16) -> bool {
    let specified = service.spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let is_match = |p: &PortConfig| p.protocol == Protocol::Tcp && p.published_port == port;
    service.endpoint.ports.iter().chain(specified).any(is_match)
}

/// Returns a host reservation that the spec violates: the spec has a route for the host, but lacks the label that the
/// reservation requires.
pub(crate) fn reserved_host<'a>(spec: &ServiceSpec, policy: &'a RoutePolicy) -> Option<&'a ReservedHost> {
    if policy.reserved.is_empty() || !spec.has_routes() {
        return None;
    }
    let hosts = hosts(spec, policy);
    let is_entitled = |reserved: &&ReservedHost| spec.labels.get(&reserved.label) == Some(&reserved.value);
    policy
        .reserved
        .iter()
        .filter(|r| !is_entitled(r))
        .find(|reserved| hosts.iter().any(|host| host.overlaps(&reserved.host)))
}

/// Returns the hosts of the active routes in a service's own labels.
pub fn hosts(spec: &ServiceSpec, policy: &RoutePolicy) -> Vec<Host> {
    let parsed = spec_input(spec, policy).read_alone();
    let active = parsed.routes.iter().filter(|route| route.is_active);
    let tcp = parsed.tcp_routes.iter().filter(|route| route.is_active).map(|route| &route.rule);
    active.map(|route| &route.rule).chain(tcp).flat_map(|rule| rule.hosts()).cloned().collect()
}

/// Like [`spec_input`], with the ports that receive the service's traffic now.
pub fn serving_input(service: &Service, policy: &RoutePolicy) -> ServiceInput {
    let (mut input, progress) = (spec_input(service.effective_spec(), policy), &service.progress);
    if progress.kept_ports.is_empty() {
        return input;
    }
    for port in input.routes.iter_mut().map(|route| &mut route.port).chain([&mut input.port]).flatten() {
        *port = progress.serving_port(*port);
    }
    for (_, value) in input.traefik.iter_mut().filter(|(label, _)| is_port_label(label)) {
        if let Ok(port) = value.trim().parse() {
            *value = progress.serving_port(port).to_string();
        }
    }
    input
}

/// Returns the input for the routes of a spec. Its `forwardauth` hosts are not resolved.
pub fn spec_input(spec: &ServiceSpec, policy: &RoutePolicy) -> ServiceInput {
    let mut input =
        if policy.ignores_traefik { ServiceInput::default() } else { ServiceInput::from_traefik(&spec.labels) };
    input.apply_settings(&policy.traefik);
    if !spec.has_traefik_routes {
        input.deactivate();
    }
    if spec.mode.is_job() {
        input.inactive.clear();
        input.backends.clear();
    }
    if spec.has_routes() {
        input.routes.clone_from(&spec.routes);
        (input.port, input.limits, input.can_sleep) = (http_port(spec), spec.route_limits, can_sleep(spec));
    }
    input
}

#[cfg(test)]
mod tests {
    use super::{reserved_host, spec_input};
    use model::{EndpointMode, EndpointSpec, PortConfig, PublishMode, ReservedHost, RoutePolicy, testing};

    #[test]
    fn host_mode_port_sets_route_target() {
        let mut web = testing::service("web");
        web.spec.routes = vec!["a.org".parse().unwrap()];
        let ports = vec![PortConfig { target_port: 3000, mode: PublishMode::Host, ..testing::port(8080) }];
        web.spec.endpoint = Some(EndpointSpec { mode: EndpointMode::Vip, ports });
        assert_eq!(spec_input(&web.spec, &RoutePolicy::default()).port, Some(3000));
    }

    // Promise: route-reserved
    #[test]
    fn reserved_host_requires_label() {
        let reservation =
            ReservedHost { host: "pay.a.org".parse().unwrap(), label: "team".into(), value: "pay".into() };
        let policy = RoutePolicy { reserved: vec![reservation], ..RoutePolicy::default() };
        let mut spec = testing::service("web").spec;
        for (route, team, is_rejected) in
            [("pay.a.org/x", "", true), ("pay.a.org", "pay", false), ("*.a.org", "shop", true), ("b.a.org", "", false)]
        {
            spec.routes = vec![route.parse().unwrap()];
            spec.labels = [("team".to_owned(), team.to_owned())].into();
            assert_eq!(reserved_host(&spec, &policy).is_some(), is_rejected, "{route} {team}");
            let rule = format!("Host(`{route}`)");
            if !route.contains('/') {
                (spec.routes, spec.has_traefik_routes) = (Vec::new(), true);
                spec.labels.insert("traefik.http.routers.a.rule".into(), rule);
                assert_eq!(reserved_host(&spec, &policy).is_some(), is_rejected, "{route} {team}");
                spec.has_traefik_routes = false;
            }
        }
    }
}
