//! Translates a [`RouteInput`] to and from one map of labels per service. Managers send this form to agents, daemons
//! send it to proxy processes, and a proxy hands it to its successor. Any of them may run an earlier release, so the
//! names and formats here never change. The values of the whole swarm travel in the labels of the first service.

use crate::copy_hosts::CopyHosts;
use crate::forward_auth::{Resolution, Resolutions};
use crate::input::{RouteInput, ServiceInput};
use crate::parsed::Labels;
use crate::values::split_list;
use model::RouteLimits;
use std::time::Duration;

const ROUTES: &str = labels::ROUTE;
const PORT: &str = "swarmlite.route.port";
const TIMEOUT: &str = labels::ROUTE_TIMEOUT;
const BODY_MAX: &str = labels::ROUTE_BODY_MAX;
const WAKE: &str = "swarmlite.route.wake";
const MAINTENANCE_PAGE: &str = "swarmlite.route.maintenance-page";
const INACTIVE: &str = "swarmlite.route.inactive.";
const BACKEND: &str = "swarmlite.route.backend.";
const AUTHENTICATOR: &str = "swarmlite.route.authenticator.";
const FILE: &str = "swarmlite.route.file.";
const ANY_HOST: &str = labels::ROUTE_ANY_HOST;
const COPIES: &str = "swarmlite.route.copies";
const COPY_DOMAIN: &str = "swarmlite.route.copy-domain";
const USERS_FILE: &str = "swarmlite.route.users-file.";
const USERS_FILE_ERROR: &str = "swarmlite.route.users-file-error.";
/// The default middlewares. This label is present, possibly empty, exactly when the services' labels have `GUARDED`.
const MIDDLEWARES: &str = labels::ROUTE_MIDDLEWARES;
/// A prefix that hides service labels from proxies of earlier releases. It is added when the swarm has default
/// middlewares or a dynamic configuration. These settings can protect routes, but earlier proxies ignore them. If those
/// proxies saw the labels, they would serve the routes unprotected.
const GUARDED: &str = "swarmlite.route.guarded.";

/// Returns the labels of each service.
pub fn encode(input: &RouteInput) -> Vec<Labels> {
    let is_guarded = !input.middlewares.is_empty() || !input.file.is_empty();
    let mut all: Vec<Labels> = input.services.iter().map(|service| encode_service(service, is_guarded)).collect();
    if let Some(first) = all.first_mut() {
        first.extend(with_prefix(&input.file, FILE));
        first.extend(with_prefix(&encode_resolutions(&input.authenticators), FILE));
        first.extend(is_guarded.then(|| (MIDDLEWARES.to_owned(), input.middlewares.join(","))));
        first.extend(input.allows_any_host.then(|| (ANY_HOST.to_owned(), String::new())));
        let CopyHosts { domain, stacks } = &input.copy_hosts;
        if !stacks.is_empty() {
            first.insert(COPIES.to_owned(), Vec::from_iter(stacks.iter().map(String::as_str)).join(","));
            first.insert(COPY_DOMAIN.to_owned(), domain.clone());
        }
        first.extend(input.users_files.iter().map(|(name, file)| match file {
            Ok(id) => (format!("{USERS_FILE}{name}"), id.clone()),
            Err(error) => (format!("{USERS_FILE_ERROR}{name}"), error.clone()),
        }));
    }
    all
}

/// Decodes the labels of all services. Unknown labels and invalid values are ignored.
pub fn decode<'a>(services: impl IntoIterator<Item = &'a Labels>) -> RouteInput {
    let mut services = services.into_iter().peekable();
    let Some(&first) = services.peek() else { return RouteInput::default() };
    let (mut file, middlewares) = (under_prefix(first, FILE), first.get(MIDDLEWARES));
    let authenticators = decode_resolutions(&file);
    file.retain(|label, _| !label.starts_with(AUTHENTICATOR));
    let ids = under_prefix(first, USERS_FILE).into_iter().map(|(name, id)| (name, Ok(id)));
    let errors = under_prefix(first, USERS_FILE_ERROR).into_iter().map(|(name, error)| (name, Err(error)));
    RouteInput {
        services: services.map(|labels| decode_service(labels, middlewares.is_some())).collect(),
        file,
        authenticators,
        middlewares: split_list(middlewares.map_or("", String::as_str)).map(str::to_owned).collect(),
        allows_any_host: first.contains_key(ANY_HOST),
        copy_hosts: CopyHosts {
            domain: first.get(COPY_DOMAIN).cloned().unwrap_or_default(),
            stacks: split_list(first.get(COPIES).map_or("", String::as_str)).map(str::to_owned).collect(),
        },
        users_files: ids.chain(errors).collect(),
    }
}

fn encode_service(service: &ServiceInput, is_guarded: bool) -> Labels {
    let routes: Vec<String> = service.routes.iter().map(ToString::to_string).collect();
    let mut labels = service.traefik.clone();
    labels.extend(with_prefix(&service.inactive, INACTIVE));
    labels.extend(with_prefix(&service.backends, BACKEND));
    labels.extend(encode_resolutions(&service.authenticators));
    labels.extend((!routes.is_empty()).then(|| (ROUTES.to_owned(), routes.join(","))));
    labels.extend(service.port.map(|port| (PORT.to_owned(), port.to_string())));
    labels.extend(service.limits.timeout.map(|limit| (TIMEOUT.to_owned(), format!("{}ms", limit.as_millis()))));
    labels.extend(service.limits.body_bytes.map(|limit| (BODY_MAX.to_owned(), limit.to_string())));
    labels.extend(service.maintenance_page.clone().map(|page| (MAINTENANCE_PAGE.to_owned(), page)));
    if is_guarded {
        labels = with_prefix(&labels, GUARDED);
    }
    // Proxies look up this label by its exact name, so it gets no prefix.
    labels.extend(service.can_sleep.then(|| (WAKE.to_owned(), "true".to_owned())));
    labels
}

fn decode_service(all: &Labels, is_guarded: bool) -> ServiceInput {
    let labels = under_prefix(all, if is_guarded { GUARDED } else { "" });
    let text = |label: &str| labels.get(label).map_or("", String::as_str);
    let millis = text(TIMEOUT).strip_suffix("ms").and_then(|number| number.parse::<u64>().ok());
    ServiceInput {
        routes: split_list(text(ROUTES)).filter_map(|route| route.parse().ok()).collect(),
        inactive: under_prefix(&labels, INACTIVE),
        backends: under_prefix(&labels, BACKEND),
        authenticators: decode_resolutions(&labels),
        port: text(PORT).parse().ok(),
        limits: RouteLimits { body_bytes: text(BODY_MAX).parse().ok(), timeout: millis.map(Duration::from_millis) },
        can_sleep: all.contains_key(WAKE),
        maintenance_page: labels.get(MAINTENANCE_PAGE).cloned(),
        ..ServiceInput::from_traefik(&labels)
    }
}

fn encode_resolutions(resolutions: &Resolutions) -> Labels {
    let labels = resolutions.iter().filter_map(|(host, resolution)| match resolution {
        Resolution::Unavailable => None,
        Resolution::Failed => Some((format!("{AUTHENTICATOR}{host}"), String::new())),
        Resolution::Service(name) => Some((format!("{AUTHENTICATOR}{host}"), name.clone())),
    });
    labels.collect()
}

fn decode_resolutions(labels: &Labels) -> Resolutions {
    let resolution = |name: String| if name.is_empty() { Resolution::Failed } else { Resolution::Service(name) };
    under_prefix(labels, AUTHENTICATOR).into_iter().map(|(host, name)| (host, resolution(name))).collect()
}

/// Returns the labels that begin with `prefix`, without it.
fn under_prefix(labels: &Labels, prefix: &str) -> Labels {
    labels.iter().filter_map(|(label, value)| Some((label.strip_prefix(prefix)?.to_owned(), value.clone()))).collect()
}

/// Prepends `prefix` to each label.
fn with_prefix(labels: &Labels, prefix: &str) -> Labels {
    labels.iter().map(|(label, value)| (format!("{prefix}{label}"), value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::{Duration, Resolution, RouteInput, RouteLimits, ServiceInput, decode, encode};
    use crate::tests::labels;

    /// Two services that use every field, in a swarm without default middlewares or a dynamic configuration.
    fn plain() -> RouteInput {
        let web = ServiceInput {
            routes: vec!["a.org".parse().unwrap(), "b.org/api=8080".parse().unwrap()],
            authenticators: [
                ("gate".to_owned(), Resolution::Service("sso_gate".to_owned())),
                ("gone".to_owned(), Resolution::Failed),
            ]
            .into(),
            port: Some(3000),
            limits: RouteLimits { body_bytes: Some(0), timeout: Some(Duration::from_millis(1500)) },
            can_sleep: true,
            maintenance_page: None,
            ..ServiceInput::from_traefik(&labels("Traefik.http.routers.a.rule=Host(`c.org`)\nteam=web"))
        };
        let mut unreachable = ServiceInput::from_traefik(&labels(
            "traefik.enable=true
            traefik.http.routers.b.rule=Host(`d.org`)
            traefik.http.middlewares.zip.compress=true
            traefik.http.services.b.loadbalancer.server.port=81",
        ));
        unreachable.deactivate();
        let users_files =
            [("staff".to_owned(), Ok("id1".to_owned())), ("bad".to_owned(), Err("has no users".to_owned()))].into();
        RouteInput { services: vec![web, unreachable], allows_any_host: true, users_files, ..RouteInput::default() }
    }

    fn guarded() -> RouteInput {
        RouteInput {
            file: labels("traefik.http.middlewares.sso@file.forwardauth.address=http://login"),
            authenticators: [("login".to_owned(), Resolution::Service("login".to_owned()))].into(),
            middlewares: vec!["sso@file".to_owned(), "zip".to_owned()],
            ..plain()
        }
    }

    #[test]
    fn input_survives_a_round_trip() {
        let only_file = RouteInput { middlewares: Vec::new(), ..guarded() };
        let only_middlewares = RouteInput { middlewares: vec!["zip".to_owned()], ..plain() };
        let empty_service = RouteInput { services: vec![ServiceInput::default()], ..guarded() };
        for input in [RouteInput::default(), plain(), guarded(), only_file, only_middlewares, empty_service] {
            assert_eq!(decode(&encode(&input)), input);
        }
    }

    #[test]
    fn encoding_is_that_of_release_0_2_0() {
        let plain_labels = [
            "Traefik.http.routers.a.rule=Host(`c.org`)
            swarmlite.route=a.org,b.org/api=8080
            swarmlite.route.authenticator.gate=sso_gate
            swarmlite.route.authenticator.gone=
            swarmlite.route.port=3000
            swarmlite.route.timeout=1500ms
            swarmlite.route.body-max=0
            swarmlite.route.wake=true
            swarmlite.route.any-host=
            swarmlite.route.users-file.staff=id1
            swarmlite.route.users-file-error.bad=has no users",
            "traefik.enable=true
            traefik.http.middlewares.zip.compress=true
            swarmlite.route.inactive.traefik.enable=true
            swarmlite.route.inactive.traefik.http.routers.b.rule=Host(`d.org`)
            swarmlite.route.inactive.traefik.http.middlewares.zip.compress=true
            swarmlite.route.inactive.traefik.http.services.b.loadbalancer.server.port=81
            swarmlite.route.backend.traefik.http.services.b.loadbalancer.server.port=81",
        ];
        let guarded_labels = [
            "swarmlite.route.guarded.Traefik.http.routers.a.rule=Host(`c.org`)
            swarmlite.route.guarded.swarmlite.route=a.org,b.org/api=8080
            swarmlite.route.guarded.swarmlite.route.authenticator.gate=sso_gate
            swarmlite.route.guarded.swarmlite.route.authenticator.gone=
            swarmlite.route.guarded.swarmlite.route.port=3000
            swarmlite.route.guarded.swarmlite.route.timeout=1500ms
            swarmlite.route.guarded.swarmlite.route.body-max=0
            swarmlite.route.wake=true
            swarmlite.route.file.traefik.http.middlewares.sso@file.forwardauth.address=http://login
            swarmlite.route.file.swarmlite.route.authenticator.login=login
            swarmlite.route.middlewares=sso@file,zip
            swarmlite.route.any-host=
            swarmlite.route.users-file.staff=id1
            swarmlite.route.users-file-error.bad=has no users",
            "swarmlite.route.guarded.traefik.enable=true
            swarmlite.route.guarded.traefik.http.middlewares.zip.compress=true
            swarmlite.route.guarded.swarmlite.route.inactive.traefik.enable=true
            swarmlite.route.guarded.swarmlite.route.inactive.traefik.http.routers.b.rule=Host(`d.org`)
            swarmlite.route.guarded.swarmlite.route.inactive.traefik.http.middlewares.zip.compress=true
            swarmlite.route.guarded.swarmlite.route.inactive.traefik.http.services.b.loadbalancer.server.port=81
            swarmlite.route.guarded.swarmlite.route.backend.traefik.http.services.b.loadbalancer.server.port=81",
        ];
        for (input, released) in [(plain(), plain_labels.map(labels)), (guarded(), guarded_labels.map(labels))] {
            assert_eq!(encode(&input), released);
            assert_eq!(decode(&released), input);
        }
    }
}
