//! Pure functions that decide which hosts need an ACME certificate, and when. `order` places the orders.

use crate::renewal::{RenewalInfo, hash};
use control::acme_settings::AcmeSettings;
use control::certificate_use::{IMPORTED, ordered_from};
use control::change::Rejection;
use control::change::secret::{self, SecretUpdate};
use control::routing;
use control::wildcard::wildcard_of;
use model::{
    AcmePolicy, CertificateOrder, ChallengeRecord, Cluster, Data, Dependency, DependencyId, DependencyName,
    DependencySpec, SecretId, StackCopy, Timestamp,
};
use routes::Host;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Kind, Snapshot, Transaction};

/// The delays between attempts. ACME servers allow only a few failures per hour.
const RETRY_DELAYS: [Duration; 5] = [
    Duration::from_secs(60),
    Duration::from_secs(10 * 60),
    Duration::from_secs(3600),
    Duration::from_secs(6 * 3600),
    Duration::from_secs(24 * 3600),
];
/// Retries become more frequent as the current certificate nears its expiry, but only down to this delay.
const MIN_URGENT_RETRY_DELAY: Duration = RETRY_DELAYS[1];
/// The longest `Retry-After` that is honored. The rate limits of Let's Encrypt last up to a week.
pub(crate) const MAX_RETRY_AFTER: Duration = Duration::from_secs(8 * 24 * 3600);
/// The maximum number of concurrent orders.
const MAX_CONCURRENT_ORDERS: usize = 8;
/// Identifies a public CA by its directory URL.
const PUBLIC_CA_MARKER: &str = "letsencrypt.org/";

/// A certificate that is stored in the swarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// The secret that contains it.
    pub(crate) secret: SecretId,
    /// The host names that it covers. `*.example.org` matches exactly one additional label.
    pub(crate) names: Vec<String>,
    /// The start and end of its validity period.
    pub(crate) validity: (Timestamp, Timestamp),
    /// The directory URL of the ACME server that issued it, [`IMPORTED`], or `None` if a user supplied it.
    pub(crate) ordered_from: Option<String>,
    /// The ACME renewal information (ARI), or `None` if the certificate has no ARI identifier.
    pub(crate) renewal: Option<RenewalInfo>,
}

// === impl Certificate ===

impl Certificate {
    fn covers(&self, host: &str) -> bool {
        let wildcard = wildcard_of(host);
        self.names.iter().any(|name| *name == host || *name == wildcard)
    }
}

/// The ACME work that is due.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct DueWork {
    /// A batch of hosts to order certificates for now, those with the fewest failures first.
    pub(crate) hosts: Vec<String>,
    /// A batch of certificates whose renewal information must be fetched now.
    pub(crate) renewal_queries: Vec<RenewalInfo>,
    /// When the next work is due.
    pub(crate) next: Option<Timestamp>,
}

/// Returns the challenge records that no open order needs.
pub(crate) fn unused_records(snapshot: &Snapshot) -> Vec<ChallengeRecord> {
    let Some(acme) = snapshot.cluster().map(|cluster| &cluster.acme) else { return Vec::new() };
    let used = acme.orders.values().filter_map(|order| order.open.as_ref()?.dns_record.as_ref());
    let used: BTreeSet<_> = used.map(|record| (&record.name, &record.value)).collect();
    acme.dns_records.iter().filter(|record| !used.contains(&(&record.name, &record.value))).cloned().collect()
}

/// Returns the work that is due now, given the existing certificates.
pub(crate) fn due(snapshot: &Snapshot, existing: &[Certificate], now: Timestamp) -> DueWork {
    let Some((cluster, policy)) = acme_policy(snapshot) else { return DueWork::default() };
    let (mut hosts, mut renewal_queries, mut later) = (Vec::new(), Vec::new(), Vec::new());
    let with_route = eligible_hosts(snapshot, policy, existing);
    let account = cluster.acme.account.as_ref().filter(|account| account.directory == policy.directory);
    // Do not query renewal information for an expired or replaced certificate (RFC 9773, section 4.3).
    let counts = |cert: &&Certificate| {
        cert.ordered_from.as_ref() == account.map(|account| &account.directory)
            && cert.validity.1 > now
            && cert.names.iter().any(|name| with_route.contains(name))
    };
    for renewal in existing.iter().filter(counts).filter_map(|cert| cert.renewal.as_ref()) {
        match renewal.next_poll_at {
            at if at <= now => renewal_queries.push(renewal.clone()),
            at => later.push(at),
        }
    }
    renewal_queries.truncate(MAX_CONCURRENT_ORDERS);
    for host in with_route {
        let order = cluster.acme.orders.get(&host);
        // Ignore a retry time that is further away than the longest possible delay. The clock must have been wrong when
        // that time was recorded.
        let longest = if order.is_some_and(|order| order.is_limited) {
            MAX_RETRY_AFTER
        } else {
            RETRY_DELAYS[RETRY_DELAYS.len() - 1]
        };
        let tried = order.map(|order| order.try_at).filter(|at| *at <= now.plus(longest)).unwrap_or_default();
        let is_open = order.is_some_and(|order| order.open.is_some());
        let at = if is_open { tried } else { needed_at(&host, policy, existing).max(tried) };
        if at <= now {
            hosts.push((order.map_or(0, |order| order.failures), host));
        } else {
            later.push(at);
        }
    }
    hosts.sort();
    let hosts = hosts.into_iter().take(MAX_CONCURRENT_ORDERS).map(|(_, host)| host).collect();
    DueWork { hosts, renewal_queries, next: later.into_iter().min() }
}

/// Removes the orders for hosts that have no route or already have a certificate. Also removes an expired ACME
/// certificate once each of its hosts either has a newer certificate or has lost its route.
pub(crate) fn prune(snapshot: &Snapshot, existing: &[Certificate], now: Timestamp) -> Option<Transaction> {
    let cluster = snapshot.cluster()?;
    let policy = acme_policy(snapshot).map(|(_, policy)| policy);
    let hosts = policy.map(|policy| eligible_hosts(snapshot, policy, existing)).unwrap_or_default();
    let is_needed = |host: &String, order: &CertificateOrder| {
        hosts.contains(host) && (order.open.is_some() || policy.is_some_and(|p| needed_at(host, p, existing) <= now))
    };
    let mut tx = Transaction::new(now);
    if cluster.acme.orders.iter().any(|(host, order)| !is_needed(host, order)) {
        let mut cluster = Cluster::clone(cluster);
        cluster.acme.orders.retain(|host, order| is_needed(host, order));
        tx.update(cluster);
    }
    let has_ended = |cert: &&Certificate| {
        let is_served = |name: &String| hosts.contains(name) && expiry_of(name, existing) == Some(cert.validity.1);
        cert.ordered_from.is_some() && cert.validity.1 < now && !cert.names.iter().any(is_served)
    };
    for cert in existing.iter().filter(has_ended) {
        let secret = snapshot.dependency(&DependencyId::Secret(cert.secret.clone()));
        // A secret that a service references is kept.
        if let Some(removal) = secret.and_then(|secret| secret::remove(snapshot, &secret, now).ok()) {
            tx.checks.extend(removal.checks);
            tx.changes.extend(removal.changes);
        }
    }
    (!tx.changes.is_empty()).then_some(tx)
}

/// Returns the cluster and its ACME policy, if certificate ordering is enabled.
fn acme_policy(snapshot: &Snapshot) -> Option<(&Cluster, &AcmePolicy)> {
    let cluster = snapshot.cluster()?;
    let policy = cluster.spec.policy.acme.as_ref().filter(|_| cluster.spec.policy.route_nodes.is_some())?;
    Some((cluster, policy))
}

/// Returns the hosts and wildcards that need a certificate and that the ACME server can issue one for.
fn eligible_hosts(snapshot: &Snapshot, policy: &AcmePolicy, existing: &[Certificate]) -> BTreeSet<String> {
    let is_eligible = |host: &String| !routes::is_private_host(host) || !policy.directory.contains(PUBLIC_CA_MARKER);
    let parsed_labels = routing::parsed_labels(snapshot);
    let settings = AcmeSettings::of(snapshot);
    let mut names: Vec<&Host> = settings.wildcards.iter().collect();
    for (_, parsed) in &parsed_labels {
        let https = parsed.routes.iter().filter(|route| route.is_open && route.entry_points.https);
        let tcp = parsed.tcp_routes.iter().filter(|route| route.is_open && route.is_active && !route.is_passthrough);
        for (rule, tls) in https.map(|r| (&r.rule, &r.tls)).chain(tcp.map(|r| (&r.rule, &r.tls))) {
            let hosts = Vec::from_iter(rule.hosts());
            // `tls.domains` lists additional names to order certificates for. Skip them if the rule has only exact
            // hosts, because the route then serves no other host. As an exception, keep the wildcard names if a DNS
            // provider is configured.
            let is_exact = !hosts.is_empty() && hosts.iter().all(|host| !host.is_wildcard());
            let domains = tls.domains.iter().flat_map(|domain| domain.sans.iter().chain([&domain.main]));
            names.extend(domains.filter(|name| !is_exact || name.is_wildcard() && settings.dns.is_some()));
            names.extend(hosts);
        }
    }
    let names = names.into_iter().map(ToString::to_string).filter(is_eligible);
    let (mut wildcards, mut hosts): (BTreeSet<_>, BTreeSet<_>) = names.partition(|name| name.starts_with("*."));
    let renewable = existing.iter().filter(|cert| cert.ordered_from.is_some()).flat_map(|cert| &cert.names);
    let renewable: BTreeSet<&String> = renewable.collect();
    if settings.dns.is_some() {
        // Keep renewing an existing wildcard certificate as long as it covers a route's host, even if no route or
        // setting names the wildcard.
        wildcards.extend(hosts.iter().map(|host| wildcard_of(host)).filter(|name| renewable.contains(name)));
        hosts.retain(|host| {
            let wildcard = wildcard_of(host);
            let order = snapshot.cluster().and_then(|cluster| cluster.acme.orders.get(&wildcard));
            // A host that a wildcard covers needs no certificate of its own. But if the wildcard's order has failed,
            // keep renewing the host's existing certificate so that it does not expire.
            !wildcards.contains(&wildcard) || renewable.contains(host) && order.is_some_and(|o| !o.error.is_empty())
        });
    } else {
        // A wildcard certificate cannot be issued without a DNS provider. Try to renew the existing ones anyway,
        // because the failed order warns the user before the certificate expires.
        wildcards.retain(|name| renewable.contains(name));
    }
    hosts.extend(wildcards);
    hosts
}

/// Returns the time at which to order a certificate for a host. A user's certificate is replaced when it expires. An
/// ACME certificate is renewed when the server suggests, or else with a third of its lifetime left.
fn needed_at(host: &str, policy: &AcmePolicy, existing: &[Certificate]) -> Timestamp {
    // If the swarm uses a production ACME server, ignore certificates ordered from any other server, such as a staging
    // server. If it uses a staging server, accept all certificates.
    let is_staging = policy.directory.contains("staging");
    let counts = |cert: &&Certificate| {
        cert.ordered_from.as_ref().is_none_or(|from| is_staging || *from == policy.directory || from == IMPORTED)
    };
    let at = existing.iter().filter(|cert| cert.covers(host)).filter(counts).map(|cert| match cert.ordered_from {
        Some(_) => {
            let suggested = cert.renewal.as_ref().and_then(|renewal| renewal.renewal_time(cert.validity));
            suggested.unwrap_or_else(|| renew_at(host, cert.validity))
        }
        None => cert.validity.1,
    });
    at.max().unwrap_or(Timestamp(0))
}

/// Returns the time at which a third of the lifetime remains, with per-host jitter to spread the renewals.
fn renew_at(host: &str, (from, until): (Timestamp, Timestamp)) -> Timestamp {
    let lifetime = until.since(from);
    let part = u32::try_from(hash(host) % 1000).unwrap_or_default();
    let early = lifetime / 3 + lifetime / 10_000 * part;
    Timestamp(until.0).since(Timestamp(0)).checked_sub(early).map_or(Timestamp(0), Timestamp::from_unix)
}

/// Returns the cluster with a host's order updated, or removed if `order` is `None`.
pub(crate) fn with_order(cluster: &Cluster, host: &str, order: Option<CertificateOrder>) -> Cluster {
    let mut cluster = cluster.clone();
    match order {
        Some(order) => drop(cluster.acme.orders.insert(host.to_owned(), order)),
        None => drop(cluster.acme.orders.remove(host)),
    }
    cluster
}

/// Returns the ARI identifier of the certificate that a new order for the host replaces on this ACME server.
pub(crate) fn replaced_id<'a>(host: &str, directory: &str, existing: &'a [Certificate]) -> Option<&'a str> {
    let is_from_server = |cert: &&Certificate| cert.ordered_from.as_deref() == Some(directory) && cert.covers(host);
    let last = existing.iter().filter(is_from_server).max_by_key(|cert| cert.validity.1)?;
    last.renewal.as_ref().map(|renewal| renewal.id.as_str())
}

/// Returns the latest expiry time, past or future, among a host's certificates.
pub(crate) fn expiry_of(host: &str, existing: &[Certificate]) -> Option<Timestamp> {
    existing.iter().filter(|cert| cert.covers(host)).map(|cert| cert.validity.1).max()
}

/// Returns the order with one more failure recorded. Unless `is_final` is set, the order stays open and is resumed
/// later. The retry delay grows with each failure, up to the last of `RETRY_DELAYS`. The server's `Retry-After` can
/// lengthen it. The delay is shorter near the expiry of the current certificate, because some certificates are valid
/// for only a day.
pub(crate) fn record_failure(
    order: &CertificateOrder,
    error: String,
    is_final: bool,
    retry_after: Option<Duration>,
    expires_at: Option<Timestamp>,
    now: Timestamp,
) -> CertificateOrder {
    let delay = RETRY_DELAYS[usize::try_from(order.failures).unwrap_or(usize::MAX).min(RETRY_DELAYS.len() - 1)];
    let to_end = expires_at.map(|end| end.since(now).max(now.since(end)));
    let delay = to_end.map_or(delay, |to_end| delay.min((to_end / 4).max(MIN_URGENT_RETRY_DELAY)));
    let try_at = now.plus(delay.max(retry_after.unwrap_or_default().min(MAX_RETRY_AFTER)));
    let open = order.open.clone().filter(|_| !is_final);
    let (failures, is_limited) = (order.failures.saturating_add(1), retry_after.is_some());
    CertificateOrder { open, failures, error, try_at, is_limited, postponements: 0, expires_at }
}

/// Returns the order with a postponement recorded, after the server responded with `Retry-After`. The order stays open
/// and does not count as failed. The next attempt waits for `retry_after` or for a backoff, whichever is longer. The
/// backoff starts at one second and doubles with each postponement, up to ten minutes.
pub(crate) fn record_postponement(
    order: &CertificateOrder,
    error: String,
    retry_after: Duration,
    expires_at: Option<Timestamp>,
    now: Timestamp,
) -> CertificateOrder {
    let backoff = Duration::from_secs(2_u64.saturating_pow(order.postponements)).min(RETRY_DELAYS[1]);
    let try_at = now.plus(retry_after.clamp(backoff, MAX_RETRY_AFTER));
    let postponements = order.postponements.saturating_add(1);
    CertificateOrder { error, try_at, is_limited: true, postponements, expires_at, ..order.clone() }
}

/// Returns the transaction that ends an order without a certificate, if the host is below the preview domain and has
/// lost its route. The removal of its stack copy may be over, so nothing would delete the certificate.
pub(crate) fn discard_for_removed_copy(
    state: &Snapshot,
    host: &str,
    existing: &[Certificate],
    now: Timestamp,
) -> Option<Transaction> {
    let (cluster, policy) = acme_policy(state)?;
    let (label, domain) = host.split_once('.')?;
    if label == "*" || domain != StackCopy::domain(cluster) || eligible_hosts(state, policy, existing).contains(host) {
        return None;
    }
    let mut tx = Transaction::new(now);
    tx.update(with_order(cluster, host, None));
    Some(tx)
}

/// Stores a certificate issued by the ACME server with this directory URL, and completes its order.
///
/// # Errors
/// Fails if the secret cannot be written, for example because a size limit is reached.
pub(crate) fn store_certificate(
    state: &Snapshot,
    host: &str,
    directory: &str,
    pem: Data,
    new: SecretId,
    now: Timestamp,
) -> Result<Transaction, String> {
    let labels = BTreeMap::from([(DependencySpec::CERTIFICATE.to_owned(), directory.to_owned())]);
    let named = |name: &DependencyName| state.named(Kind::Secret, name.as_str()).and_then(|object| object.dependency());
    let is_free = |name: &DependencyName| named(name).is_none_or(|old| ordered_from(&old.spec).is_some());
    // Use a hashed name if `certificate.<host>` is too long or already belongs to a user's secret.
    let short = || format!("certificate.{:016x}", hash(host)).parse().expect("the hashed name is valid");
    let name = format!("certificate.{}", host.replace('*', "_")).parse().ok().filter(is_free).unwrap_or_else(short);
    let result = match named(&name) {
        Some(old) => {
            let update = SecretUpdate { version: old.meta.version, labels, data: Some(pem) };
            secret::update(state, &old, update, now)
        }
        None => {
            let spec = DependencySpec { name, labels, templating: None };
            secret::create(state, Dependency::new(new.into(), spec), pem, now)
        }
    };
    let mut tx = result.map_err(|rejection| match rejection {
        Rejection::DataQuotaExceeded(error) => error.to_string(),
        Rejection::TooManyVersions(error) => error.to_string(),
        _ => format!("failed to store the certificate for {host} in a swarm secret"),
    })?;
    if let Some(cluster) = state.cluster() {
        tx.update(with_order(cluster, host, None));
    }
    Ok(tx)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::renewal::RenewalSuggestion;
    use control::change::service;
    use control::wildcard::order_for;
    use model::{AcmeAccount, OpenOrder, Service, testing};
    use std::collections::BTreeMap;
    use store::Store;

    const DAY: Duration = Duration::from_secs(24 * 3600);
    const DIRECTORY: &str = "https://acme.letsencrypt.org/dir";

    fn at(days: u32) -> Timestamp {
        Timestamp::from_unix(DAY * days)
    }

    fn state(directory: &str, routes: &[&str], orders: &[(&str, CertificateOrder)]) -> Snapshot {
        store(directory, routes, orders).snapshot()
    }

    fn store(directory: &str, routes: &[&str], orders: &[(&str, CertificateOrder)]) -> Store {
        let store = Store::new();
        let mut cluster = testing::cluster();
        cluster.spec.policy.route_nodes = Some(Vec::new());
        cluster.spec.policy.acme = Some(AcmePolicy { directory: directory.into(), email: None, root_pem: None });
        cluster.acme.account = Some(AcmeAccount { directory: directory.into(), credentials: String::new() });
        cluster.acme.orders = orders.iter().map(|(host, order)| ((*host).to_owned(), order.clone())).collect();
        let mut service: Service = testing::service("web");
        service.spec.routes = routes.iter().map(|route| route.parse().unwrap()).collect();
        let mut tx = Transaction::new(Timestamp(1));
        tx.create(cluster);
        tx.create(service);
        store.apply(1, &tx).unwrap();
        store
    }

    fn certificate(name: &str, from: u32, until: u32, ordered_from: Option<&str>) -> Certificate {
        let (secret, validity) = (testing::id(1), (at(from), at(until)));
        let ordered_from = ordered_from.map(str::to_owned);
        Certificate { secret, names: vec![name.into()], validity, ordered_from, renewal: None }
    }

    // Promise: certificate-ordered
    #[test]
    fn orders_only_hosts_the_ca_can_issue_for() {
        let routes = ["a.org/x", "a.org", "*.b.org", "c.internal", "intranet", "d.org"];
        let public = state(DIRECTORY, &routes, &[]);
        assert_eq!(due(&public, &[], at(1)).hosts, ["a.org", "d.org"]);
        let own = state("https://ca.internal/dir", &routes, &[]);
        assert_eq!(due(&own, &[], at(1)).hosts, ["a.org", "c.internal", "d.org", "intranet"]);
    }

    // Promise: certificate-ordered
    #[test]
    fn user_certificate_is_kept_until_it_expires() {
        let state = state(DIRECTORY, &["a.org", "x.b.org"], &[]);
        let existing = [certificate("a.org", 0, 700, None), certificate("*.b.org", 0, 365, None)];
        assert_eq!(
            due(&state, &existing, at(364)),
            DueWork { hosts: vec![], next: Some(at(365)), ..DueWork::default() }
        );
        assert_eq!(due(&state, &existing, at(366)).hosts, ["x.b.org"]);
    }

    // Promise: certificate-ordered
    #[test]
    fn staging_certificate_is_replaced_in_production() {
        let staging = "https://acme-staging.letsencrypt.org/dir";
        let staged = [certificate("a.org", 0, 90, Some(staging))];
        assert_eq!(due(&state(DIRECTORY, &["a.org"], &[]), &staged, at(1)).hosts, ["a.org"]);
        let real = [certificate("a.org", 0, 90, Some(DIRECTORY))];
        assert_eq!(due(&state(staging, &["a.org"], &[]), &real, at(1)).hosts, [""; 0]);
    }

    // Promise: certificate-renewed
    #[test]
    fn renewals_are_timely_and_jittered() {
        let hosts: Vec<String> = (0..60).map(|n| format!("h{n}.org")).collect();
        let at_days = |host: &str| renew_at(host, (at(0), at(90))).since(at(0)).as_secs() / DAY.as_secs();
        let days: BTreeSet<u64> = hosts.iter().map(|host| at_days(host)).collect();
        assert!(days.iter().all(|day| (50..=60).contains(day)) && days.len() > 5, "{days:?}");
        let state = state(DIRECTORY, &["h0.org"], &[]);
        let existing = [certificate("h0.org", 0, 90, Some(DIRECTORY))];
        assert_eq!((due(&state, &existing, at(50)).hosts.len(), due(&state, &existing, at(61)).hosts.len()), (0, 1));
    }

    // Promise: certificate-suggested
    #[test]
    fn renewal_info_is_queried_and_followed() {
        let state = state(DIRECTORY, &["a.org"], &[]);
        let with_renewal = |name: &str, from| {
            let renewal = Some(RenewalInfo::new(format!("of {name}")));
            Certificate { renewal, ..certificate(name, 0, 90, from) }
        };
        let mut own = [with_renewal("a.org", Some(DIRECTORY))];
        let others = [
            with_renewal("a.org", None),
            with_renewal("a.org", Some("https://ca.internal/dir")),
            with_renewal("b.org", Some(DIRECTORY)),
        ];
        assert_eq!(due(&state, &others, at(1)).renewal_queries, []);
        let query = RenewalInfo::new("of a.org".into());
        assert_eq!(due(&state, &own, at(1)).renewal_queries, std::slice::from_ref(&query));
        assert_eq!(due(&state, &own, at(90)).renewal_queries, [], "the certificate has expired");
        assert_eq!(replaced_id("a.org", DIRECTORY, &own), Some("of a.org"));
        assert_eq!(replaced_id("a.org", DIRECTORY, &others), None);

        let revoked = RenewalSuggestion { window: (at(5), at(6)), retry_after: DAY };
        own[0].renewal = Some(query.with_response(Some(revoked), at(4)));
        assert_eq!(due(&state, &own, at(4)), DueWork { next: Some(at(5)), ..DueWork::default() });
        assert_eq!(due(&state, &own, at(6)).hosts, ["a.org"]);
    }

    // Promise: certificate-failed
    #[test]
    fn failed_order_is_retried_with_backoff() {
        let open = Some(OpenOrder { url: "u".into(), key_pem: "k".into(), answers: BTreeMap::new(), dns_record: None });
        let mut order = CertificateOrder { open, ..CertificateOrder::default() };
        let mut attempts = vec![at(0)];
        for _ in 0..6 {
            order = record_failure(&order, "no".into(), false, None, None, *attempts.last().unwrap());
            attempts.push(order.try_at);
        }
        let delays: Vec<u64> = attempts.windows(2).map(|t| t[1].since(t[0]).as_secs() / 60).collect();
        assert_eq!((delays, order.open.is_some()), (vec![1, 10, 60, 360, 1440, 1440], true));
        let rate_limited = record_failure(&order, "no".into(), true, Some(DAY * 7), None, at(0));
        assert_eq!((rate_limited.try_at, &rate_limited.open), (at(7), &None));
        let state = state(DIRECTORY, &["a.org", "b.org"], &[("a.org", rate_limited)]);
        assert_eq!(
            due(&state, &[], at(6)),
            DueWork { hosts: vec!["b.org".into()], next: Some(at(7)), ..DueWork::default() }
        );
        assert_eq!(due(&state, &[], at(7)).hosts, ["b.org", "a.org"], "hosts without failures come first");
        // A failure that was recorded while the clock was a year ahead must not delay the retry by a year.
        let ahead = record_failure(&CertificateOrder::default(), "no".into(), false, None, None, at(365));
        assert_eq!(due(&self::state(DIRECTORY, &["a.org"], &[("a.org", ahead)]), &[], at(1)).hosts, ["a.org"]);
    }

    // Promise: certificate-failed
    #[test]
    fn deployment_retries_orders_within_the_rate_limits() {
        let twelve_minutes = at(1).plus(Duration::from_secs(720));
        for (failures, is_limited, stack, expected) in [
            (3, false, "shop", at(1)),
            (4, false, "shop", twelve_minutes),
            (1, true, "shop", at(2)),
            (1, false, "blog", at(2)),
        ] {
            let order = CertificateOrder { failures, is_limited, try_at: at(2), ..CertificateOrder::default() };
            let store = store(DIRECTORY, &["a.org"], &[("a.org", order)]);
            let (mut tx, mut service) =
                (Transaction::new(at(1)), (**store.snapshot().services().next().unwrap()).clone());
            service.spec.labels.insert(model::STACK_LABEL.into(), "shop".into());
            tx.update(service);
            store.apply(2, &tx).unwrap();
            let retried = control::change::order_retry::after_deployment(&store.snapshot(), stack, at(1));
            let order = retried.map(|cluster| cluster.acme.orders["a.org"].clone());
            assert_eq!(order.map_or((failures, at(2)), |order| (order.failures, order.try_at)), (failures, expected));
        }
    }

    // Promise: certificate-failed
    #[test]
    fn forced_update_retries_orders_immediately() {
        let open = Some(OpenOrder { url: "u".into(), key_pem: "k".into(), answers: BTreeMap::new(), dns_record: None });
        let order = CertificateOrder { open: open.clone(), failures: 4, ..CertificateOrder::default() };
        let fail = |retry_after| record_failure(&order, "no".into(), false, retry_after, None, at(1));
        let orders = [("a.org", fail(None)), ("limited.org", fail(Some(DAY))), ("other.org", fail(None))];
        let store = store(DIRECTORY, &["a.org/x", "limited.org"], &orders);
        let (mut tx, mut ingress) = (Transaction::new(at(1)), testing::network("ingress"));
        ingress.spec.ingress = true;
        tx.create(ingress);
        store.apply(2, &tx).unwrap();
        let state = store.snapshot();
        let service = state.services().next().unwrap();
        let due_after = |force: u64| {
            let mut spec = service.spec.clone();
            std::sync::Arc::make_mut(&mut spec.task).force_update += force;
            let update = service::ServiceUpdate { version: service.meta.version, spec, rollback: false };
            let store: std::sync::Arc<Store> = state.clone().into();
            store.apply(3, &service::update(&state, service, update, at(1)).unwrap()).unwrap();
            let orders = store.snapshot().cluster().unwrap().acme.orders.clone();
            assert_eq!((&orders["a.org"].open, &orders["other.org"]), (&open, &fail(None)));
            due(&store.snapshot(), &[], at(1))
        };
        assert_eq!(due_after(0), DueWork { hosts: vec![], next: Some(at(2)), ..DueWork::default() });
        assert_eq!(due_after(1), DueWork { hosts: vec!["a.org".into()], next: Some(at(2)), ..DueWork::default() });
    }

    // Promise: certificate-renewed
    #[test]
    fn backoff_is_capped_near_certificate_expiry() {
        let hour = Duration::from_secs(3600);
        let existing = [certificate("*.b.org", 0, 1, Some("https://ca.internal/dir"))];
        let end = expiry_of("a.b.org", &existing);
        assert_eq!((end, expiry_of("b.org", &existing)), (Some(at(1)), None));
        let (mut order, mut now, mut attempts) = (CertificateOrder::default(), at(0).plus(hour * 16), Vec::new());
        while now < at(8) {
            order = record_failure(&order, "unavailable".into(), false, None, end, now);
            attempts.push((now, order.try_at.since(now)));
            now = order.try_at;
        }
        let longest = |from, until| attempts.iter().filter(|t| t.0 >= from && t.0 < until).map(|t| t.1).max().unwrap();
        assert!(longest(at(0), at(1)) <= hour * 2, "{attempts:?}");
        assert!(
            longest(at(1), at(1).plus(hour * 4)) <= hour,
            "retries stay frequent just after the expiry: {attempts:?}"
        );
        assert!((15..50).contains(&attempts.len()) && longest(at(7), at(8)) == DAY, "{attempts:?}");
        let rate_limited = record_failure(&order, "too many".into(), false, Some(hour * 3), end, at(1));
        assert_eq!(rate_limited.try_at, at(1).plus(hour * 3), "the server's Retry-After is honored");
    }

    fn with_dns(routes: &[&str], orders: &[(&str, CertificateOrder)]) -> Snapshot {
        use control::acme_settings::{DNS_SECRET_LABEL, PROVIDER_LABEL};
        let (store, mut tx) = (store(DIRECTORY, routes, orders), Transaction::new(at(0)));
        let mut cluster = Cluster::clone(store.snapshot().cluster().unwrap());
        cluster.spec.labels.insert(PROVIDER_LABEL.into(), "httpreq".into());
        cluster.spec.labels.insert(DNS_SECRET_LABEL.into(), "dns".into());
        tx.update(cluster);
        store.apply(2, &tx).unwrap();
        store.snapshot()
    }

    // Promise: certificate-wildcard
    #[test]
    fn wildcard_replaces_orders_for_its_hosts() {
        let routes = ["*.a.org", "a.org", "new.a.org", "old.a.org", "x.y.a.org"];
        let old = [certificate("old.a.org", 0, 90, Some(DIRECTORY))];
        assert_eq!(due(&with_dns(&routes, &[]), &old, at(70)).hosts, ["*.a.org", "a.org", "x.y.a.org"]);
        let failed = record_failure(&CertificateOrder::default(), "no".into(), true, None, None, at(70));
        let failing = with_dns(&routes, &[("*.a.org", failed)]);
        assert_eq!(due(&failing, &old, at(70)).hosts, ["a.org", "old.a.org", "x.y.a.org"]);
        assert_eq!(order_for(failing.cluster().unwrap(), "new.a.org").unwrap().0, "*.a.org");
    }

    // Promise: certificate-imported
    #[test]
    fn imported_certificate_is_renewed_when_due() {
        let names = vec!["a.org".into(), "*.a.org".into(), "unused.org".into()];
        let imported = [Certificate { names, ..certificate("", 0, 90, Some(IMPORTED)) }];
        for (state, expected) in [
            (with_dns(&["a.org", "x.a.org"], &[]), ["*.a.org", "a.org"]),
            (state(DIRECTORY, &["a.org", "x.a.org"], &[]), ["a.org", "x.a.org"]),
            (state(DIRECTORY, &["*.a.org", "x.a.org"], &[]), ["*.a.org", "x.a.org"]),
        ] {
            assert_eq!(due(&state, &imported, at(50)).hosts, [""; 0]);
            assert_eq!(due(&state, &imported, at(61)).hosts, expected);
        }
    }

    // Promise: copy-expiry
    #[test]
    fn late_certificate_of_a_removed_copy_is_discarded() {
        let (store, mut tx) = (store(DIRECTORY, &["live.p.org"], &[]), Transaction::new(at(0)));
        let mut cluster = Cluster::clone(store.snapshot().cluster().unwrap());
        cluster.spec.labels.insert(StackCopy::DOMAIN_LABEL.into(), "p.org".into());
        tx.update(cluster);
        store.apply(2, &tx).unwrap();
        for (host, expected) in [("gone.p.org", true), ("live.p.org", false), ("*.p.org", false), ("a.org", false)] {
            assert_eq!(discard_for_removed_copy(&store.snapshot(), host, &[], at(1)).is_some(), expected, "{host}");
        }
    }

    // Promise: certificate-forgotten
    #[test]
    fn obsolete_orders_are_pruned() {
        let order = || record_failure(&CertificateOrder::default(), "no".into(), true, None, None, at(1));
        let orders = [("a.org", order()), ("b.org", order()), ("gone.org", order())];
        let store = store(DIRECTORY, &["a.org", "b.org"], &orders);
        let existing = [certificate("b.org", 0, 90, None)];
        store.apply(2, &prune(&store.snapshot(), &existing, at(1)).expect("two orders are obsolete")).unwrap();
        let orders: Vec<String> = store.snapshot().cluster().unwrap().acme.orders.keys().cloned().collect();
        assert_eq!(orders, ["a.org"]);
        assert_eq!(prune(&store.snapshot(), &existing, at(1)), None);
    }
}
