//! Evaluates the labels of all services as the proxy would after Traefik is removed.
//!
//! This is part of `route check`, which reports what would change if the built-in proxy replaced Traefik.

use super::Severity::{Broken, Exposed, Note};
use super::{Comparison, Finding, NAMED_MAX, shell_word, swarm_update};
use crate::why::format::join_list;
use crate::why::route_list::{CertificateIndex, has_own_network, with_proxy};
use control::routing;
use model::{Service, Timestamp};
use routes::{LabelError, LabelErrorCause, Labels, ParsedLabels, Resolution, RouteTable};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Reports the differences for all services to `comparison`. Returns the number of routes, and the findings that tell
/// the user how to activate those routes in the proxy.
pub(super) fn compare(
    comparison: &mut Comparison<'_>,
    traefik: Option<&Service>,
    certificates: &CertificateIndex,
    now: Timestamp,
) -> (usize, Vec<Finding>) {
    let (mut services, mut parsed) = preview(comparison, traefik, now);
    let needs_any_host =
        parsed.iter().flat_map(|own| &own.errors).any(|error| error.cause() == Some(&LabelErrorCause::AnyHost));
    if needs_any_host && !comparison.settings.allows_any_host {
        let message = "the proxy rejects the requests of routers whose rule names no host";
        comparison.report(Broken, "swarm", message, swarm_update("route-any-host", "on"));
        comparison.settings.allows_any_host = true;
        (services, parsed) = preview(comparison, traefik, now);
    }
    if comparison.constraints.as_deref().is_some_and(|text| satisfies(text, &Labels::new()).is_none()) {
        let message =
            "the proxy does not support provider constraints, and this check cannot evaluate Traefik's expression";
        let fix = "add the label traefik.enable=false to each service that the expression excludes";
        comparison.report(Exposed, "providers.*.constraints", message, fix);
    }
    let secure = parsed.iter().flat_map(|own| &own.routes).filter(|route| route.entry_points.https).map(|r| &r.rule);
    let terminated = parsed.iter().flat_map(|own| &own.tcp_routes).filter(|r| !r.is_passthrough).map(|r| &r.rule);
    let tls_hosts: BTreeSet<String> =
        secure.chain(terminated).flat_map(|r| r.hosts()).map(ToString::to_string).collect();
    let mut activation = Vec::new();
    if comparison.cluster.spec.policy.route_nodes.is_none() {
        activation.push(Finding::new(Broken, "swarm", "the proxy is off", swarm_update("route-nodes", "managers")));
    }
    for (service, own) in services.iter().zip(&parsed) {
        activation.extend(compare_service(comparison, traefik, service, own, &tls_hosts));
    }
    compare_unread_labels(comparison, traefik);
    let uncovered = tls_hosts.into_iter().filter(|host| certificates.expiry(host).is_none_or(|at| at <= now));
    compare_certificates(comparison, &uncovered.collect::<Vec<_>>());
    let routes = parsed.iter().map(|own| own.routes.len() + own.tcp_routes.len()).sum();
    for conflict in RouteTable::new(parsed).1.into_iter().filter(|conflict| !conflict.is_shared) {
        if let (Some(loser), Some(winner)) = (services.get(conflict.service), services.get(conflict.by_service)) {
            let message = format!("the requests for route {} go to service {}", conflict.route, winner.spec.name);
            comparison.report(Note, &subject(loser), message, "give the routers different rules or priorities");
        }
    }
    (routes, activation)
}

fn preview(
    comparison: &Comparison<'_>,
    traefik: Option<&Service>,
    now: Timestamp,
) -> (Vec<Arc<Service>>, Vec<ParsedLabels>) {
    let state = with_proxy(comparison.snapshot, Some(&comparison.settings), traefik, now);
    let (services, input) = routing::route_input(&state);
    (services.into_iter().cloned().collect(), routes::read(&input))
}

fn subject(service: &Service) -> String {
    format!("service {}", service.spec.name)
}

/// Reports the differences for one service, and returns the finding that tells the user how to activate its routes.
fn compare_service(
    comparison: &mut Comparison<'_>,
    traefik: Option<&Service>,
    service: &Service,
    parsed: &ParsedLabels,
    tls_hosts: &BTreeSet<String>,
) -> Option<Finding> {
    let (name, subject) = (&service.spec.name, subject(service));
    let has_routers = parsed.routes.iter().any(|route| !route.is_native) || !parsed.tcp_routes.is_empty();
    let is_selected = comparison.constraints.as_deref().and_then(|text| satisfies(text, &service.spec.labels));
    if has_routers && is_selected == Some(false) {
        let message = "Traefik's constraints exclude it, but the proxy would serve it (the fix also hides it from \
             any other Traefik instance)";
        let fix = format!("swarmlite service update --label-add traefik.enable=false {name}");
        comparison.report(Exposed, &subject, message, fix);
        return None;
    }
    for error in &parsed.errors {
        let message = format!("route {} would not be served: {}", error.route, error.redacted());
        comparison.report(Broken, &subject, message, label_fix(error, service, traefik));
    }
    for route in &parsed.routes {
        for auth in route.middlewares.authenticators().filter(|auth| auth.resolution == Resolution::Failed) {
            let message =
                format!("the authentication service {} of route {} is unknown or ambiguous", auth.host, route.name);
            comparison.report(Broken, &subject, message, "use the full name of a swarm service in forwardauth.address");
        }
        let is_plain = !route.entry_points.https && !route.is_blocked() && !route.middlewares.requires_https();
        let lacks_tls = route.rule.hosts().iter().any(|host| !tls_hosts.contains(&host.to_string()));
        let key = format!("traefik.http.routers.{}.entrypoints", route.name);
        let has_entry_points = || service.spec.labels.keys().any(|label| label.eq_ignore_ascii_case(&key));
        let has_tls_twin = || parsed.routes.iter().any(|other| other.entry_points.https && other.rule == route.rule);
        if comparison.has_default_tls && is_plain && !has_entry_points() && !has_tls_twin() {
            let message =
                format!("Traefik serves route {} over HTTPS, but the proxy would serve it only over HTTP", route.name);
            let label = shell_word(&format!("traefik.http.routers.{}.tls=true", route.name));
            let severity = if comparison.redirects_http { Exposed } else { Broken };
            let fix = format!("swarmlite service update --label-add {label} {name}");
            comparison.report(severity, &subject, message, fix);
        } else if comparison.redirects_http && is_plain && lacks_tls {
            let message =
                format!("Traefik redirects all HTTP traffic, but the proxy would serve route {} over HTTP", route.name);
            comparison.report(Exposed, &subject, message, "remove the router, or move it to the HTTPS entry point");
        }
    }
    if has_routers && !has_own_network(service) {
        let message = "the proxy cannot reach a service that uses the `host` or `none` network";
        comparison.report(Broken, &subject, message, "attach the service to an overlay network instead");
        return None;
    }
    let is_inactive = has_routers && !comparison.snapshot.service(&service.id)?.spec.has_traefik_routes;
    let message = "its routes are inactive until a rolling update attaches its tasks to the proxy";
    is_inactive.then(|| Finding::new(Broken, &subject, message, format!("swarmlite service update --force {name}")))
}

fn label_fix(error: &LabelError, service: &Service, traefik: Option<&Service>) -> String {
    if let (Some(LabelErrorCause::UndefinedMiddleware(middleware)), Some(owner)) = (error.cause(), traefik) {
        let prefix = format!("traefik.http.middlewares.{}.", middleware.to_ascii_lowercase());
        if owner.spec.labels.keys().any(|key| key.to_ascii_lowercase().starts_with(&prefix)) {
            let name = &owner.spec.name;
            return format!(
                "the middleware goes away with service {name}: copy its labels {prefix}* to another service"
            );
        }
    }
    if service.spec.labels.contains_key(&error.label) {
        let subject = subject(service);
        return format!(
            "edit the labels in the stack file, or with `swarmlite service update --label-add` on {subject}"
        );
    }
    format!("correct {} in the service or dynamic configuration that sets that option", error.label)
}

/// Reports routers that the proxy will not see, because they are in the Traefik service's labels or in container
/// labels. Also reports other services that publish port 80 or 443.
fn compare_unread_labels(comparison: &mut Comparison<'_>, traefik: Option<&Service>) {
    let has_rule = |labels: &Labels| labels.keys().any(|key| key.starts_with("traefik.") && key.ends_with(".rule"));
    for service in comparison.snapshot.services() {
        if traefik.is_some_and(|traefik| traefik.id == service.id) {
            if has_rule(&service.spec.labels) {
                let fix = "move any router that you still need to another service";
                comparison.report(
                    Note,
                    &subject(service),
                    "removing Traefik also removes the routers in its labels",
                    fix,
                );
            }
            continue;
        }
        if !has_rule(&service.spec.labels) && service.spec.task.container().is_some_and(|c| has_rule(&c.labels)) {
            let message = "its routers are defined in container labels, which the proxy does not read";
            comparison.report(Broken, &subject(service), message, "copy them from `labels` to `deploy.labels`");
        }
        for port in routing::WEB_PORTS.into_iter().filter(|port| routing::publishes(service, *port)) {
            let message = format!("it publishes port {port}, and receives that traffic instead of the proxy");
            let fix = "publish another port, or start the daemons with --http-port and --https-port";
            comparison.report(Note, &subject(service), message, fix);
        }
    }
}

fn compare_certificates(comparison: &mut Comparison<'_>, uncovered: &[String]) {
    if uncovered.is_empty() {
        return;
    }
    let message = format!("the swarm has no valid certificate for {}", join_list(uncovered, "and", NAMED_MAX));
    let (severity, fix) = match &comparison.acme_storage {
        Some(path) => {
            let import = format!("copy {path} from Traefik's container, then run `swarmlite route import-acme FILE`");
            (Broken, import + "; a host that is not in the file needs an ACME server or your own certificate")
        }
        None => {
            let command = "swarmlite secret create --label swarmlite.certificate=yes NAME FILE";
            (Note, format!("put each certificate chain and its key in one PEM file, then run `{command}`"))
        }
    };
    comparison.report(severity, "certificates", message, fix);
}

/// Evaluates a constraints expression that consists of `Label`, `!`, `&&` and `||`. Returns `None` for any other
/// syntax.
fn satisfies(expression: &str, labels: &Labels) -> Option<bool> {
    let term = |text: &str| match text.split(['`', '"']).map(str::trim).collect::<Vec<_>>()[..] {
        [call @ ("Label(" | "!Label("), key, ",", value, ")"] => {
            Some((labels.get(key).map_or("", String::as_str) == value) != call.starts_with('!'))
        }
        _ => None,
    };
    let all = |text: &str| text.split("&&").try_fold(true, |all, text| Some(term(text)? && all));
    expression.split("||").try_fold(false, |any, text| Some(all(text)? || any))
}
