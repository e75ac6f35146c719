//! Retries failed certificate orders early, when a user shows that their cause may be gone, as after a DNS change.

use super::stop::services_of;
use crate::http_routes::routing;
use crate::tls::wildcard::order_for;
use model::{CertificateOrder, Cluster, ServiceSpec, Timestamp};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// Let's Encrypt allows a host five failed validations in a row, and then one every 12 minutes.
const FAILURES_WITHOUT_WAIT: u32 = 4;
const RETRY_INTERVAL: Duration = Duration::from_secs(12 * 60);

/// Restarts the backoff of a service's failed orders, after a forced update. Returns `None` if that changes nothing.
pub(crate) fn after_forced_update(cluster: &Cluster, spec: &ServiceSpec) -> Option<Cluster> {
    change_failed_orders(cluster, std::iter::once(spec), |order| {
        *order = CertificateOrder { open: order.open.take(), ..CertificateOrder::default() };
    })
}

/// Brings the next attempt of a stack's failed orders forward. It keeps their counts, because CI may deploy every minute.
pub fn after_deployment(state: &Snapshot, stack: &str, now: Timestamp) -> Option<Cluster> {
    change_failed_orders(state.cluster()?, services_of(state, stack).map(|service| &service.spec), |order| {
        let earliest = if order.failures < FAILURES_WITHOUT_WAIT { now } else { now.plus(RETRY_INTERVAL) };
        order.try_at = order.try_at.min(earliest);
    })
}

fn change_failed_orders<'a>(
    cluster: &Cluster,
    specs: impl Iterator<Item = &'a ServiceSpec>,
    change: impl Fn(&mut CertificateOrder),
) -> Option<Cluster> {
    let can_retry = |order: &CertificateOrder| order.failures > 0 && !order.is_limited;
    cluster.acme.orders.values().find(|order| can_retry(order))?;
    let mut ordered = BTreeSet::new();
    for spec in specs {
        let hosts =
            routing::hosts(spec, &cluster.spec.policy.routes).iter().map(ToString::to_string).collect::<BTreeSet<_>>();
        ordered.extend(hosts.iter().filter_map(|host| order_for(cluster, host)).map(|(name, _)| name.clone()));
    }
    let mut new = cluster.clone();
    let failed = new.acme.orders.iter_mut().filter(|(host, order)| can_retry(order) && ordered.contains(*host));
    failed.for_each(|(_, order)| change(order));
    (new.acme != cluster.acme).then_some(new)
}
