//! The alert rules for routes and their certificates. A route can fail while all of its service's tasks are running.

use super::condition::{AlertKind, Condition};
use crate::route_state::{ProbeRecords, RouteEvidence, RouteState};
use crate::why::RouteHealth;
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
            all.extend(blocked(service, &parsed, delay));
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
fn blocked(service: &Service, parsed: &ParsedLabels, delay: Duration) -> Option<Condition> {
    let rejects_all = |route: &&Route| {
        route.is_blocked() || route.middlewares.authenticators().any(|auth| auth.resolution == Resolution::Failed)
    };
    let http = parsed.routes.iter().filter(rejects_all).map(|route| &*route.name);
    let tcp = parsed.tcp_routes.iter().filter(|route| !route.is_open || !route.is_active).map(|route| &*route.name);
    let known =
        parsed.routes.iter().map(|route| &*route.name).chain(parsed.tcp_routes.iter().map(|route| &*route.name));
    let known: BTreeSet<&str> = known.collect();
    let ignored =
        parsed.errors.iter().map(|error| &*error.route).filter(|name| !name.is_empty() && !known.contains(name));
    let (route, name) = (http.chain(tcp).chain(ignored).next()?, &service.spec.name);
    Some(condition(
        service,
        format!("route {route} of service {name} serves no requests; see `swarmlite route ls`"),
        delay,
    ))
}

/// Returns the conditions of the service's routes that have stopped answering, or answer many requests with an error.
fn errors(
    snapshot: &Snapshot,
    service: &Service,
    parsed: &ParsedLabels,
    load: &Load,
    delay: Duration,
    now: Timestamp,
) -> Vec<Condition> {
    let (meters, records) = (load.service(&service.id).map(|own| &own.routes), ProbeRecords::of(snapshot, service));
    let is_stopped_for_backup = std::cell::LazyCell::new(|| {
        let mut holds = snapshot.tasks_of_service(&service.id).filter_map(|task| hold_on(snapshot, task));
        holds.any(|(_, operation)| matches!(operation.kind, OperationKind::Backup(_)))
    });
    let of_route = |route: &Route| {
        let errors = meters.and_then(|meters| meters.get(&*route.name)?.failures.current(now));
        let evidence = RouteEvidence { probe: records.named(&route.name), errors };
        let state = evidence.state();
        let (fault, since, is_lasting) = match state {
            RouteState::Works | RouteState::Unproven(_) => return None,
            RouteState::StoppedAnswering(answer) => {
                (format!("GET {} {answer}", evidence.probe?.id.url), evidence.probe?.since, true)
            }
            RouteState::Degraded(share) | RouteState::Down(share) => {
                // A short burst of errors is no outage, even if no later request shows that the route has recovered.
                let is_lasting = errors?.last_error_at.since(errors?.since) >= delay;
                (format!("about {:.0}% of the latest ones got an error", share * 100.0), errors?.since, is_lasting)
            }
        };
        let summary = format!(
            "requests for route {} of service {1} fail; {fault}: see `swarmlite service logs {1}` and \
             `swarmlite route ls`",
            route.name, service.spec.name
        );
        let wait = if is_lasting && !*is_stopped_for_backup { delay } else { Duration::MAX };
        let is_critical = !matches!(state, RouteState::Degraded(_));
        Some(Condition { is_critical, since: Some(since), ..condition(service, summary, wait) })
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
