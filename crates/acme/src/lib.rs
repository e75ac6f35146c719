//! Obtains TLS certificates for the host names of HTTP routes from a public CA (ACME, RFC 8555). [`route_dns`] uses the
//! same DNS providers for DNS failover.
//!
//! **Owns** the exchange with the ACME server and the DNS provider, and the persistence of its progress. Each step is
//! stored before the next one starts, so a new leader resumes its predecessor's certificate orders.
//!
//! **Must never** respond to HTTP or TLS challenges. The pure functions in `certificates` select the hosts, and the
//! nodes that serve the routes respond to the challenges.

#![forbid(unsafe_code)]

mod certificates;
mod cleanup;
mod dns;
mod http_client;
mod order;
mod renewal;
mod renewal_info;
mod retry_after;
pub mod route_dns;
mod settings;

pub use dns::message::DnsResponse;
pub use retry_after::parse as parse_retry_after;

use certificates::{Certificate, DueWork, due, prune};
use cleanup::RecordCleanup;
use control::certificate_use::ordered_from;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use instant_acme::CertificateIdentifier;
use model::{DependencyId, DependencySpec, PayloadId, Timestamp};
use order::OrderDriver;
use renewal::RenewalInfo;
use seams::Env;
use settings::OrderSettings;
use std::collections::BTreeMap;
use std::time::Duration;
use store::{Kind, Snapshot, StoreClient};
use tokio::time::{Instant, timeout_at};

/// The minimum interval between passes of the loop in `run`, however often the state changes.
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between passes while the store cannot be written.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The maximum interval between passes. It limits how long a change of the system clock goes unnoticed.
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// A cache of parsed certificates, so that each is parsed only once.
type CertificateCache = BTreeMap<PayloadId, Certificate>;

/// Orders and renews the certificates of all route hosts until the future is dropped. Only the leader may call this,
/// and `store` must accept proposals only during that leader's Raft term.
pub fn run<'a>(store: &'a dyn StoreClient, seams: &'a Env) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let (mut changes, mut cache) = (store.changes(), CertificateCache::new());
        let (mut cleanup, mut settings) = (RecordCleanup::default(), OrderSettings::of(&store.local()));
        loop {
            let began = Instant::now();
            while changes.try_next().is_some() {}
            let now = Timestamp::from_unix(seams.clock.unix_now());
            // New settings or credentials may fix the orders that failed.
            let latest = OrderSettings::of(&store.local());
            let has_new_email = latest.email() != settings.email();
            if latest != settings {
                let change = latest.retry_failed(&settings, &store.local(), now);
                if let Some(change) = change
                    && store.propose(change).await.is_err()
                {
                    tokio::time::sleep(PASS_INTERVAL).await;
                    continue;
                }
                (settings, cleanup) = (latest, RecordCleanup::default());
            }
            let state = store.local();
            cache = certificates(&state, cache);
            let existing: Vec<_> = cache.values().cloned().collect();
            let orders = OrderDriver { store, seams, existing: &existing, dns_lock: Default::default() };
            if has_new_email {
                orders.update_contact().await;
            }
            let DueWork { hosts, renewal_queries, next } = due(&state, &existing, now);
            // A renewal query asks the CA when to renew a certificate. The response may show that a stored order is
            // still needed, so do not prune the orders while a query is pending.
            if renewal_queries.is_empty()
                && let Some(change) = prune(&state, &existing, now)
            {
                let _retried_next_pass = store.propose(change).await;
            }
            // Remove unused DNS-01 challenge records. No order is running now, so no order can start to use a record
            // during its removal.
            let Some(cleanup_delay) = settings.while_current(store, cleanup.run(&orders, now)).await else { continue };
            let idle_max = cleanup_delay.unwrap_or(IDLE_INTERVAL_MAX);
            if hosts.is_empty() && !renewal_queries.is_empty() {
                for response in orders.fetch_renewal_info(renewal_queries).await {
                    let known = cache.values_mut().filter_map(|one| one.renewal.as_mut());
                    known.filter(|known| known.id == response.id).for_each(|known| known.clone_from(&response));
                }
            } else if hosts.is_empty() {
                let delay = next.map_or(idle_max, |next| next.since(now)).min(idle_max);
                // Wait for a change or the deadline.
                let _either = timeout_at(began + delay, changes.next_non_task_change()).await;
            } else if store.current().await.is_err() || !orders.ensure_account(&hosts).await {
                // Do not start an order that could not be persisted.
                settings.while_current(store, tokio::time::sleep_until(began + WRITE_RETRY_DELAY)).await;
            } else {
                // With wrong settings, an order can wait for its DNS record for up to an hour.
                let drive = futures::stream::iter(&hosts).for_each_concurrent(None, |host| orders.drive(host));
                settings.while_current(store, drive).await;
            }
            tokio::time::sleep_until(began + PASS_INTERVAL).await;
        }
    })
}

/// Returns the swarm's certificates, reusing the entries of `cached`.
fn certificates(state: &Snapshot, mut cached: CertificateCache) -> CertificateCache {
    let secrets = state.objects_of(Kind::Secret).filter_map(|object| object.dependency());
    let read = secrets.filter(|secret| DependencySpec::is_certificate(&secret.spec)).filter_map(|secret| {
        let id = secret.payload_id();
        let DependencyId::Secret(secret_id) = &secret.id else { return None };
        let known = cached.remove(&id).or_else(|| {
            let read = ca::WebCertificate::parse(state.payload(&id)?.data.expose()).ok()?;
            let validity = (Timestamp::from_unix(read.validity.0), Timestamp::from_unix(read.validity.1));
            let id = read.key.end_entity_cert().ok().and_then(|leaf| CertificateIdentifier::try_from(leaf).ok());
            let renewal = id.map(|id| RenewalInfo::new(id.to_string()));
            Some(Certificate { secret: secret_id.clone(), names: read.names, validity, ordered_from: None, renewal })
        })?;
        // The secret's labels may have changed since it was cached.
        Some((id, Certificate { ordered_from: ordered_from(&secret.spec).cloned(), ..known }))
    });
    read.collect()
}
