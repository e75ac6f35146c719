//! Which hosts need a certificate that the swarm orders for them, and when. Pure; the `acme` crate orders them.

use crate::change::Refusal;
use crate::change::secret::{self, Update};
use crate::renewal::{Renewal, hash};
use crate::routing;
use model::{
    AcmePolicy, CertificateOrder, Cluster, Data, Dependency, DependencyId, DependencyName, DependencySpec, SecretId,
    Timestamp,
};
use routes::Host;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Kind, Snapshot, Transaction};

/// Between two tries. Authorities allow few failures an hour.
const PAUSES: [Duration; 5] = [
    Duration::from_secs(60),
    Duration::from_secs(10 * 60),
    Duration::from_secs(3600),
    Duration::from_secs(6 * 3600),
    Duration::from_secs(24 * 3600),
];
/// The shortest one that the end of a certificate asks for.
const HASTE: Duration = PAUSES[1];
/// The longest that an authority can have an order wait: Let's Encrypt counts a week.
pub const PATIENCE_MAX: Duration = Duration::from_secs(8 * 24 * 3600);
/// Orders at a time.
const AT_ONCE: usize = 8;
/// Whose directories are public: they know no names within a company (RFC 6761, RFC 6762, RFC 8375).
const PUBLIC: &str = "letsencrypt.org/";
const PRIVATE: [&str; 8] = [".localhost", ".local", ".internal", ".test", ".invalid", ".example", ".home.arpa", ".lan"];

/// A certificate that there is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The secret that it is in.
    pub secret: SecretId,
    /// The hosts that it is for; `*.example.org` stands for all with one part more.
    pub names: Vec<String>,
    /// When it becomes valid, and when it ends.
    pub validity: (Timestamp, Timestamp),
    /// The directory of the authority that the swarm has ordered it from; `None` for one of its users.
    pub ordered_from: Option<String>,
    /// When its authority wants it replaced; `None` where it has no name to ask by.
    pub renewal: Option<Renewal>,
}

// === impl Certificate ===

impl Certificate {
    fn is_for(&self, host: &str) -> bool {
        let wildcard = host.split_once('.').map(|(_, rest)| format!("*.{rest}")).unwrap_or_default();
        self.names.iter().any(|name| *name == host || *name == wildcard)
    }
}

/// What is to be done.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Due {
    /// Hosts whose certificates are to be ordered now: some of them, those first that have failed least.
    pub hosts: Vec<String>,
    /// Certificates whose authority is to be asked now when it wants them replaced: some of them.
    pub questions: Vec<Renewal>,
    /// When something is to be done next.
    pub next: Option<Timestamp>,
}

/// Why a host has no certificate yet, or no new one, in one sentence.
pub(crate) fn lack(cluster: &Cluster, host: &Host, now: Timestamp) -> Option<String> {
    let order = cluster.acme.orders.get(&host.to_string())?;
    match order.error.as_str() {
        "" => Some(format!("a certificate for {host} is ordered")),
        _ => Some(crate::certificate_health::describe(&host.to_string(), order, now)),
    }
}

/// What the label [`DependencySpec::CERTIFICATE`] says of where the swarm has ordered a certificate; `None` for one of its users.
pub fn ordered_from(spec: &DependencySpec) -> Option<&String> {
    spec.labels.get(DependencySpec::CERTIFICATE).filter(|value| value.starts_with("https://"))
}

/// What is due now, by the certificates that there are.
pub fn due(snapshot: &Snapshot, there: &[Certificate], now: Timestamp) -> Due {
    let Some((cluster, policy)) = orders_some(snapshot) else { return Due::default() };
    let (mut hosts, mut questions, mut later) = (Vec::new(), Vec::new(), Vec::new());
    let with_route = hosts_of(snapshot, policy);
    let account = cluster.acme.account.as_ref().filter(|account| account.directory == policy.directory);
    // Nobody asks about one that has ended or is replaced (RFC 9773, 4.3).
    let counts = |one: &&Certificate| {
        one.ordered_from.as_ref() == account.map(|account| &account.directory)
            && one.validity.1 > now
            && one.names.iter().any(|name| with_route.contains(name))
    };
    for renewal in there.iter().filter(counts).filter_map(|one| one.renewal.as_ref()) {
        match renewal.ask_at {
            at if at <= now => questions.push(renewal.clone()),
            at => later.push(at),
        }
    }
    questions.truncate(AT_ONCE);
    for host in with_route {
        let order = cluster.acme.orders.get(&host);
        // What lies further ahead was noted by a clock that was wrong.
        let longest = if order.is_some_and(|order| order.is_limited) { PATIENCE_MAX } else { PAUSES[PAUSES.len() - 1] };
        let tried = order.map(|order| order.try_at).filter(|at| *at <= now.plus(longest)).unwrap_or_default();
        let is_open = order.is_some_and(|order| order.open.is_some());
        let at = if is_open { tried } else { needed_at(&host, policy, there).max(tried) };
        if at <= now {
            hosts.push((order.map_or(0, |order| order.failures), host));
        } else {
            later.push(at);
        }
    }
    hosts.sort();
    let hosts = hosts.into_iter().take(AT_ONCE).map(|(_, host)| host).collect();
    Due { hosts, questions, next: later.into_iter().min() }
}

/// Forgets what has lost its reason: orders for hosts that have no route any more, or a certificate; and certificates that have ended, of
/// hosts without a route.
pub fn forget(snapshot: &Snapshot, there: &[Certificate], now: Timestamp) -> Option<Transaction> {
    let cluster = snapshot.cluster()?;
    let policy = orders_some(snapshot).map(|(_, policy)| policy);
    let hosts = policy.map(|policy| hosts_of(snapshot, policy)).unwrap_or_default();
    let is_needed = |host: &String, order: &CertificateOrder| {
        hosts.contains(host) && (order.open.is_some() || policy.is_some_and(|p| needed_at(host, p, there) <= now))
    };
    let mut tx = Transaction::new(now);
    if cluster.acme.orders.iter().any(|(host, order)| !is_needed(host, order)) {
        let mut cluster = Cluster::clone(cluster);
        cluster.acme.orders.retain(|host, order| is_needed(host, order));
        tx.update(cluster);
    }
    let has_ended = |one: &&Certificate| {
        one.ordered_from.is_some() && one.validity.1 < now && !one.names.iter().any(|name| hosts.contains(name))
    };
    for one in there.iter().filter(has_ended) {
        let secret = snapshot.dependency(&DependencyId::Secret(one.secret.clone()));
        // One that a service has come to use stays.
        if let Some(removal) = secret.and_then(|secret| secret::remove(snapshot, &secret, now).ok()) {
            tx.checks.extend(removal.checks);
            tx.changes.extend(removal.changes);
        }
    }
    (!tx.changes.is_empty()).then_some(tx)
}

/// The cluster and its authority, where certificates are ordered at all.
fn orders_some(snapshot: &Snapshot) -> Option<(&Cluster, &AcmePolicy)> {
    let cluster = snapshot.cluster()?;
    let policy = cluster.spec.policy.acme.as_ref().filter(|_| cluster.spec.policy.route_nodes.is_some())?;
    Some((cluster, policy))
}

/// The hosts of all routes that the authority may know.
fn hosts_of(snapshot: &Snapshot, policy: &AcmePolicy) -> BTreeSet<String> {
    let is_known = |host: &String| {
        let is_private = !host.contains('.') || PRIVATE.iter().any(|end| host.ends_with(end));
        !is_private || !policy.directory.contains(PUBLIC)
    };
    let readings = routing::readings(snapshot);
    let routes =
        readings.iter().flat_map(|(_, reading)| &reading.routes).filter(|route| route.is_open && route.doors.https);
    let hosts = routes.flat_map(|route| route.rule.hosts()).filter(|host| !host.is_wildcard());
    hosts.map(ToString::to_string).filter(is_known).collect()
}

/// When the swarm has to order a certificate for a host: when that of its users ends; when the authority of its own wants it to, or a third
/// before its end.
fn needed_at(host: &str, policy: &AcmePolicy, there: &[Certificate]) -> Timestamp {
    // One that was ordered to try things out does not count afterwards, and while things are tried out the real one does.
    let is_trial = policy.directory.contains("staging");
    let counts = |one: &&Certificate| {
        one.ordered_from.as_ref().is_none_or(|directory| is_trial || *directory == policy.directory)
    };
    let at = there.iter().filter(|one| one.is_for(host)).filter(counts).map(|one| match one.ordered_from {
        Some(_) => {
            let wanted = one.renewal.as_ref().and_then(|renewal| renewal.moment(one.validity));
            wanted.unwrap_or_else(|| renew_at(host, one.validity))
        }
        None => one.validity.1,
    });
    at.max().unwrap_or(Timestamp(0))
}

/// With a third of its time left, and not all hosts at the same hour.
fn renew_at(host: &str, (from, until): (Timestamp, Timestamp)) -> Timestamp {
    let life = until.since(from);
    let part = u32::try_from(hash(host) % 1000).unwrap_or_default();
    let early = life / 3 + life / 10_000 * part;
    Timestamp(until.0).since(Timestamp(0)).checked_sub(early).map_or(Timestamp(0), Timestamp::from_unix)
}

/// The cluster after something has become of a host's order. `None` for the order that is done.
pub fn noted(cluster: &Cluster, host: &str, order: Option<CertificateOrder>) -> Cluster {
    let mut cluster = cluster.clone();
    match order {
        Some(order) => drop(cluster.acme.orders.insert(host.to_owned(), order)),
        None => drop(cluster.acme.orders.remove(host)),
    }
    cluster
}

/// What the authority with this directory calls the certificate that another one for the host replaces.
pub fn replaced<'a>(host: &str, directory: &str, there: &'a [Certificate]) -> Option<&'a str> {
    let is_its = |one: &&Certificate| one.ordered_from.as_deref() == Some(directory) && one.is_for(host);
    let last = there.iter().filter(is_its).max_by_key(|one| one.validity.1)?;
    last.renewal.as_ref().map(|renewal| renewal.id.as_str())
}

/// When the certificate ends that a host has, or has ended.
pub fn ends_at(host: &str, there: &[Certificate]) -> Option<Timestamp> {
    there.iter().filter(|one| one.is_for(host)).map(|one| one.validity.1).max()
}

/// An order that has failed once more. One that is not `over` goes on later. An authority may ask for more patience. Around the end of the
/// host's present certificate there is less of it: some live for a day.
pub fn failed(
    order: &CertificateOrder,
    error: String,
    is_over: bool,
    patience: Option<Duration>,
    ends_at: Option<Timestamp>,
    now: Timestamp,
) -> CertificateOrder {
    let pause = PAUSES[usize::try_from(order.failures).unwrap_or(usize::MAX).min(PAUSES.len() - 1)];
    let to_end = ends_at.map(|end| end.since(now).max(now.since(end)));
    let pause = to_end.map_or(pause, |to_end| pause.min((to_end / 4).max(HASTE)));
    let try_at = now.plus(pause.max(patience.unwrap_or_default().min(PATIENCE_MAX)));
    let open = order.open.clone().filter(|_| !is_over);
    let (failures, is_limited) = (order.failures.saturating_add(1), patience.is_some());
    CertificateOrder { open, failures, error, try_at, is_limited, postponements: 0, expires_at: ends_at }
}

/// Returns an order that the server postponed with `Retry-After`. The order stays open and has not failed. If the server keeps
/// postponing it, the shortest delay doubles from one second to ten minutes.
pub fn postponed(
    order: &CertificateOrder,
    error: String,
    retry_after: Duration,
    expires_at: Option<Timestamp>,
    now: Timestamp,
) -> CertificateOrder {
    let backoff = Duration::from_secs(2_u64.saturating_pow(order.postponements)).min(PAUSES[1]);
    let try_at = now.plus(retry_after.clamp(backoff, PATIENCE_MAX));
    let postponements = order.postponements.saturating_add(1);
    CertificateOrder { error, try_at, is_limited: true, postponements, expires_at, ..order.clone() }
}

/// Keeps a certificate from the authority with this directory, and ends its order.
///
/// # Errors
/// There is no room for it.
pub fn keep(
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
    // A name that is too long, or a user's.
    let short = || format!("certificate.{:016x}", hash(host)).parse().expect("letters and digits");
    let name = format!("certificate.{host}").parse().ok().filter(is_free).unwrap_or_else(short);
    let made = match named(&name) {
        Some(old) => {
            let update = Update { version: old.meta.version, labels, data: Some(pem) };
            secret::update(state, &old, update, now)
        }
        None => {
            let spec = DependencySpec { name, labels, templating: None };
            secret::create(state, Dependency::new(new.into(), spec), pem, now)
        }
    };
    let mut tx = made.map_err(|refusal| match refusal {
        Refusal::NoRoomForData(why) => why.to_string(),
        Refusal::TooManyVersions(why) => why.to_string(),
        _ => format!("the secret of the certificate for {host} cannot be written"),
    })?;
    if let Some(cluster) = state.cluster() {
        tx.update(noted(cluster, host, None));
    }
    Ok(tx)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::service;
    use crate::renewal::Suggestion;
    use model::{AcmeAccount, OpenOrder, Service, testing};
    use store::Store;

    const DAY: Duration = Duration::from_secs(24 * 3600);
    const AUTHORITY: &str = "https://acme.letsencrypt.org/dir";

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
    fn hosts_get_certificates_that_an_authority_can_give() {
        let routes = ["a.org/x", "a.org", "*.b.org", "c.internal", "intranet", "d.org"];
        let public = state(AUTHORITY, &routes, &[]);
        assert_eq!(due(&public, &[], at(1)).hosts, ["a.org", "d.org"]);
        let own = state("https://ca.internal/dir", &routes, &[]);
        assert_eq!(due(&own, &[], at(1)).hosts, ["a.org", "c.internal", "d.org", "intranet"]);
    }

    // Promise: certificate-ordered
    #[test]
    fn users_certificates_are_left_alone_until_they_end() {
        let state = state(AUTHORITY, &["a.org", "x.b.org"], &[]);
        let there = [certificate("a.org", 0, 700, None), certificate("*.b.org", 0, 365, None)];
        assert_eq!(due(&state, &there, at(364)), Due { hosts: vec![], next: Some(at(365)), ..Due::default() });
        assert_eq!(due(&state, &there, at(366)).hosts, ["x.b.org"]);
    }

    // Promise: certificate-ordered
    #[test]
    fn what_was_ordered_to_try_things_out_does_not_count_afterwards() {
        let staging = "https://acme-staging.letsencrypt.org/dir";
        let trial = [certificate("a.org", 0, 90, Some(staging))];
        assert_eq!(due(&state(AUTHORITY, &["a.org"], &[]), &trial, at(1)).hosts, ["a.org"]);
        let real = [certificate("a.org", 0, 90, Some(AUTHORITY))];
        assert_eq!(due(&state(staging, &["a.org"], &[]), &real, at(1)).hosts, [""; 0]);
    }

    // Promise: certificate-renewed
    #[test]
    fn certificates_are_renewed_in_time_and_not_all_at_once() {
        let hosts: Vec<String> = (0..60).map(|n| format!("h{n}.org")).collect();
        let at_days = |host: &str| renew_at(host, (at(0), at(90))).since(at(0)).as_secs() / DAY.as_secs();
        let days: BTreeSet<u64> = hosts.iter().map(|host| at_days(host)).collect();
        assert!(days.iter().all(|day| (50..=60).contains(day)) && days.len() > 5, "{days:?}");
        let state = state(AUTHORITY, &["h0.org"], &[]);
        let there = [certificate("h0.org", 0, 90, Some(AUTHORITY))];
        assert_eq!((due(&state, &there, at(50)).hosts.len(), due(&state, &there, at(61)).hosts.len()), (0, 1));
    }

    // Promise: certificate-suggested
    #[test]
    fn the_authority_is_asked_when_it_wants_a_certificate_replaced() {
        let state = state(AUTHORITY, &["a.org"], &[]);
        let asked = |name: &str, from| {
            let renewal = Some(Renewal::of(format!("of {name}")));
            Certificate { renewal, ..certificate(name, 0, 90, from) }
        };
        let mut own = [asked("a.org", Some(AUTHORITY))];
        let others =
            [asked("a.org", None), asked("a.org", Some("https://ca.internal/dir")), asked("b.org", Some(AUTHORITY))];
        assert_eq!(due(&state, &others, at(1)).questions, []);
        let question = Renewal::of("of a.org".into());
        assert_eq!(due(&state, &own, at(1)).questions, std::slice::from_ref(&question));
        assert_eq!(due(&state, &own, at(90)).questions, [], "it has ended");
        assert_eq!(replaced("a.org", AUTHORITY, &own), Some("of a.org"));
        assert_eq!(replaced("a.org", AUTHORITY, &others), None);

        let revoked = Suggestion { window: (at(5), at(6)), ask_after: DAY };
        own[0].renewal = Some(question.after(Some(revoked), at(4)));
        assert_eq!(due(&state, &own, at(4)), Due { next: Some(at(5)), ..Due::default() });
        assert_eq!(due(&state, &own, at(6)).hosts, ["a.org"]);
    }

    // Promise: certificate-failed
    #[test]
    fn a_failure_is_tried_again_with_growing_pauses() {
        let open = Some(OpenOrder { url: "u".into(), key_pem: "k".into(), answers: BTreeMap::new() });
        let mut order = CertificateOrder { open, ..CertificateOrder::default() };
        let mut tries = vec![at(0)];
        for _ in 0..6 {
            order = failed(&order, "no".into(), false, None, None, *tries.last().unwrap());
            tries.push(order.try_at);
        }
        let pauses: Vec<u64> = tries.windows(2).map(|t| t[1].since(t[0]).as_secs() / 60).collect();
        assert_eq!((pauses, order.open.is_some()), (vec![1, 10, 60, 360, 1440, 1440], true));
        let patient = failed(&order, "no".into(), true, Some(DAY * 7), None, at(0));
        assert_eq!((patient.try_at, &patient.open), (at(7), &None));
        let state = state(AUTHORITY, &["a.org", "b.org"], &[("a.org", patient)]);
        assert_eq!(due(&state, &[], at(6)), Due { hosts: vec!["b.org".into()], next: Some(at(7)), ..Due::default() });
        assert_eq!(due(&state, &[], at(7)).hosts, ["b.org", "a.org"], "those first that have not failed");
        // The clock was a year ahead, and the authority's own certificate had ended by it.
        let ahead = failed(&CertificateOrder::default(), "no".into(), false, None, None, at(365));
        assert_eq!(due(&self::state(AUTHORITY, &["a.org"], &[("a.org", ahead)]), &[], at(1)).hosts, ["a.org"]);
    }

    // Promise: certificate-failed
    #[test]
    fn who_forces_an_update_has_its_hosts_tried_at_once() {
        let open = Some(OpenOrder { url: "u".into(), key_pem: "k".into(), answers: BTreeMap::new() });
        let order = CertificateOrder { open: open.clone(), failures: 4, ..CertificateOrder::default() };
        let no = |patience| failed(&order, "no".into(), false, patience, None, at(1));
        let orders = [("a.org", no(None)), ("limited.org", no(Some(DAY))), ("other.org", no(None))];
        let store = store(AUTHORITY, &["a.org/x", "limited.org"], &orders);
        let (mut tx, mut ingress) = (Transaction::new(at(1)), testing::network("ingress"));
        ingress.spec.ingress = true;
        tx.create(ingress);
        store.apply(2, &tx).unwrap();
        let state = store.snapshot();
        let service = state.services().next().unwrap();
        let due_after = |force: u64| {
            let mut spec = service.spec.clone();
            std::sync::Arc::make_mut(&mut spec.task).force_update += force;
            let update = service::Update { version: service.meta.version, spec, rollback: false };
            let store: std::sync::Arc<Store> = state.clone().into();
            store.apply(3, &service::update(&state, service, update, at(1)).unwrap()).unwrap();
            let orders = store.snapshot().cluster().unwrap().acme.orders.clone();
            assert_eq!((&orders["a.org"].open, &orders["other.org"]), (&open, &no(None)));
            due(&store.snapshot(), &[], at(1))
        };
        assert_eq!(due_after(0), Due { hosts: vec![], next: Some(at(2)), ..Due::default() });
        assert_eq!(due_after(1), Due { hosts: vec!["a.org".into()], next: Some(at(2)), ..Due::default() });
    }

    // Promise: certificate-renewed
    #[test]
    fn no_pause_outlasts_a_short_certificate() {
        let hour = Duration::from_secs(3600);
        let there = [certificate("*.b.org", 0, 1, Some("https://ca.internal/dir"))];
        let end = ends_at("a.b.org", &there);
        assert_eq!((end, ends_at("b.org", &there)), (Some(at(1)), None));
        let (mut order, mut now, mut tries) = (CertificateOrder::default(), at(0).plus(hour * 16), Vec::new());
        while now < at(8) {
            order = failed(&order, "it is away".into(), false, None, end, now);
            tries.push((now, order.try_at.since(now)));
            now = order.try_at;
        }
        let longest = |from, until| tries.iter().filter(|t| t.0 >= from && t.0 < until).map(|t| t.1).max().unwrap();
        assert!(longest(at(0), at(1)) <= hour * 2, "{tries:?}");
        assert!(longest(at(1), at(1).plus(hour * 4)) <= hour, "nor does the host stay without one for long: {tries:?}");
        assert!((15..50).contains(&tries.len()) && longest(at(7), at(8)) == DAY, "{tries:?}");
        let patient = failed(&order, "too many".into(), false, Some(hour * 3), end, at(1));
        assert_eq!(patient.try_at, at(1).plus(hour * 3), "what the authority asks for is respected");
    }

    // Promise: certificate-forgotten
    #[test]
    fn what_has_lost_its_reason_is_forgotten() {
        let order = || failed(&CertificateOrder::default(), "no".into(), true, None, None, at(1));
        let orders = [("a.org", order()), ("b.org", order()), ("gone.org", order())];
        let store = store(AUTHORITY, &["a.org", "b.org"], &orders);
        let there = [certificate("b.org", 0, 90, None)];
        store.apply(2, &forget(&store.snapshot(), &there, at(1)).expect("some")).unwrap();
        let orders: Vec<String> = store.snapshot().cluster().unwrap().acme.orders.keys().cloned().collect();
        assert_eq!(orders, ["a.org"]);
        assert_eq!(forget(&store.snapshot(), &there, at(1)), None);
    }
}
