//! The alert rules for routes and their certificates. A route can fail while all of its service's tasks are running.

use super::condition::{AlertKind, Condition};
use crate::why::RouteHealth;
use compact::Collect;
use control::certificate_use::{CertificateScope, HttpsHosts, ParseCertificate, ordered_from};
use control::inactivity::Inactivity;
use control::load::{Load, SharedLoad};
use control::plural::pluralize;
use control::routing;
use control::volume_location::hold_on;
use model::{OperationKind, Service, Timestamp};
use routes::{ParsedLabels, Resolution, Route};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Kind, Snapshot};

/// A route's errors are critical from this share of its requests.
pub(crate) const CRITICAL_SHARE: f64 = 0.9;
/// A certificate that the swarm does not renew is reported this long before it expires.
const EXPIRY_NOTICE: Duration = Duration::from_hours(14 * 24);
/// An expiring certificate is critical within this time of its expiry.
const EXPIRY_CRITICAL: Duration = Duration::from_hours(7 * 24);

/// Returns the problems of all routes.
pub(super) fn conditions(snapshot: &Snapshot, load: &SharedLoad, delay: Duration, now: Timestamp) -> Vec<Condition> {
    let (mut all, health) = (Vec::new(), RouteHealth::new(snapshot, now));
    for service in snapshot.services().filter(|s| Inactivity::of(snapshot, s).is_none_or(Inactivity::expects_requests))
    {
        // A provisional fault starts no alert, but keeps one from resolving while a task restarts.
        all.extend(health.faults(service).into_iter().map(|fault| {
            let summary = format!("requests for service {} fail: {}", service.spec.name, fault.message);
            condition(service, summary, if fault.is_provisional { Duration::MAX } else { delay })
        }));
    }
    // A service that publishes a web port, normally Traefik, serves the routes in Traefik labels itself.
    let has_other_proxy = snapshot.services().any(|s| routing::WEB_PORTS.into_iter().any(|p| routing::publishes(s, p)));
    let (services, input) = routing::route_input(snapshot);
    for (service, parsed) in services.into_iter().zip(routes::read(&input)) {
        if !has_other_proxy || !service.spec.routes.is_empty() {
            all.extend(blocked(snapshot, service, &parsed, delay));
        }
        all.extend(load.read(|load| errors(snapshot, service, &parsed, load, delay, now)));
    }
    all
}

fn condition(service: &Service, summary: String, wait: Duration) -> Condition {
    Condition::new(AlertKind::RouteFailing.key(service.spec.name.as_str()), summary, wait)
}

/// Returns the condition of a service with a route that the proxy rejects or ignores. The message omits the label's
/// error, which may quote credentials.
fn blocked(snapshot: &Snapshot, service: &Service, parsed: &ParsedLabels, delay: Duration) -> Option<Condition> {
    let rejects_all = |route: &&Route| {
        route.is_blocked()
            || route.middlewares.authenticators().any(|auth| auth.resolution == Resolution::Failed)
            || routing::users_file_fault(snapshot, route).is_some()
    };
    let http = parsed.routes.iter().filter(rejects_all).map(|route| &*route.name);
    let tcp = parsed.tcp_routes.iter().filter(|route| !route.is_open || !route.is_active).map(|route| &*route.name);
    let known =
        parsed.routes.iter().map(|route| &*route.name).chain(parsed.tcp_routes.iter().map(|route| &*route.name));
    let known: BTreeSet<&str> = known.collect_set();
    let ignored =
        parsed.errors.iter().map(|error| &*error.route).filter(|name| !name.is_empty() && !known.contains(name));
    let (route, name) = (http.chain(tcp).chain(ignored).next()?, &service.spec.name);
    Some(condition(
        service,
        format!("route {route} of service {name} serves no requests; see `swarmlite route ls`"),
        delay,
    ))
}

/// Returns the conditions of the service's routes that answer many requests with an error.
fn errors(
    snapshot: &Snapshot,
    service: &Service,
    parsed: &ParsedLabels,
    load: &Load,
    delay: Duration,
    now: Timestamp,
) -> Vec<Condition> {
    let Some(meters) = load.service(&service.id).map(|service| &service.routes) else { return Vec::new() };
    let is_stopped_for_backup = std::cell::LazyCell::new(|| {
        let mut holds = snapshot.tasks_of_service(&service.id).filter_map(|task| hold_on(snapshot, task));
        holds.any(|(_, operation)| matches!(operation.kind, OperationKind::Backup(_)))
    });
    let of_route = |route: &Route| {
        let failures = meters.get(&*route.name)?.failures.current(now)?;
        // A short burst of errors is no outage, even if no later request shows that the route has recovered.
        let is_lasting = failures.last_error_at.since(failures.since) >= delay && !*is_stopped_for_backup;
        let (name, percent) = (&service.spec.name, failures.share * 100.0);
        let summary = format!(
            "requests for route {} of service {name} fail; about {percent:.0}% of the latest ones got an error: see \
             `swarmlite service logs {name}` and `swarmlite route ls`",
            route.name
        );
        let wait = if is_lasting { delay } else { Duration::MAX };
        Some(Condition {
            is_critical: failures.share >= CRITICAL_SHARE,
            since: Some(failures.since),
            ..condition(service, summary, wait)
        })
    };
    parsed.routes.iter().filter_map(of_route).collect()
}

/// Returns the conditions of routed hosts whose certificate has expired, or will expire because nothing renews it.
pub(super) fn expiring_certificates(
    snapshot: &Snapshot,
    parse: ParseCertificate,
    delay: Duration,
    now: Timestamp,
) -> Vec<Condition> {
    let has_acme = snapshot.cluster().is_some_and(|cluster| cluster.spec.policy.acme.is_some());
    let secrets = snapshot.objects_of(Kind::Secret).filter_map(|object| object.dependency());
    let certificates = secrets.filter_map(|secret| {
        let scope = CertificateScope::of(snapshot, &secret, parse, Timestamp(0))?;
        let notice = if has_acme && ordered_from(&secret.spec).is_some() { Duration::ZERO } else { EXPIRY_NOTICE };
        Some((scope.expires_at.since(now) <= notice, scope))
    });
    let certificates: Vec<(bool, CertificateScope)> = certificates.collect();
    if !certificates.iter().any(|(is_expiring, _)| *is_expiring) {
        return Vec::new();
    }
    let (hosts, mut latest) = (HttpsHosts::new(snapshot), BTreeMap::new());
    for (is_expiring, scope) in &certificates {
        for (host, _) in hosts.served_by(scope) {
            let own = (!*is_expiring, scope.expires_at);
            latest
                .entry(host.to_string())
                .and_modify(|best: &mut (bool, Timestamp)| *best = own.max(*best))
                .or_insert(own);
        }
    }
    let expiring = latest.into_iter().filter(|(_, (is_fine, _))| !is_fine);
    let describe = |(host, (_, expires_at)): (String, (bool, Timestamp))| {
        let left = expires_at.since(now);
        let state = match left.as_secs().div_ceil(24 * 3600) {
            0 => "has expired".to_owned(),
            days => format!("expires within {}", pluralize(days, "day", "days")),
        };
        let summary = format!("the certificate for {host} {state}; replace it, or check the ACME settings");
        let condition = Condition::new(AlertKind::CertificateFailing.key(&host), summary, delay);
        Condition { is_critical: left < EXPIRY_CRITICAL, ..condition }
    };
    expiring.map(describe).collect()
}
