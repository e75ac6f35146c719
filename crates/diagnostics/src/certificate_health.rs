//! Reports failed ACME certificate orders and renewals in `info`, `service why` and the metrics.

use control::plural::pluralize;
use control::wildcard::order_for;
use model::{CertificateOrder, Cluster, Timestamp};
use routes::Host;
use store::Snapshot;

/// The maximum number of hosts that get an individual warning in `info`.
const WARNINGS_MAX: usize = 3;

/// Returns the hosts whose last order failed. Renewals come first, sorted by the expiry of the current certificate.
pub fn failing(snapshot: &Snapshot) -> Vec<(&str, &CertificateOrder)> {
    let orders = snapshot.cluster().into_iter().flat_map(|cluster| &cluster.acme.orders);
    let mut failing: Vec<_> =
        orders.filter(|(_, order)| !order.error.is_empty()).map(|(host, order)| (host.as_str(), order)).collect();
    failing.sort_by_key(|(_, order)| (order.expires_at.is_none(), order.expires_at));
    failing
}

/// Returns the warnings for `info`.
pub fn warnings(snapshot: &Snapshot, now: Timestamp) -> Vec<String> {
    let failing = failing(snapshot);
    let named =
        failing.iter().take(WARNINGS_MAX).map(|(host, order)| format!("WARNING: {}", describe(host, order, now)));
    let more = failing.len().checked_sub(WARNINGS_MAX).filter(|more| *more > 0).map(|more| {
        format!(
            "WARNING: failed to obtain certificates for {}; for details, run `swarmlite route ls`",
            pluralize(more, "more host", "more hosts")
        )
    });
    named.chain(more).collect()
}

/// Explains in one sentence why a host's certificate has not been issued or renewed yet.
pub(crate) fn describe_order(cluster: &Cluster, host: &Host, now: Timestamp) -> Option<String> {
    let (host, order) = order_for(cluster, &host.to_string())?;
    match order.error.as_str() {
        "" => Some(format!("a certificate for {host} has been ordered")),
        _ => Some(describe(host, order, now)),
    }
}

/// Describes a failed order in one sentence.
pub(crate) fn describe(host: &str, order: &CertificateOrder, now: Timestamp) -> String {
    let subject = match order.expires_at {
        None => format!("no certificate for {host} yet"),
        Some(at) if at <= now => format!("failed to renew the certificate for {host}, which has expired"),
        Some(at) => {
            let left = match at.since(now).as_secs().div_ceil(3600) {
                hours @ ..48 => pluralize(hours, "hour", "hours"),
                hours => pluralize(hours / 24, "day", "days"),
            };
            format!("failed to renew the certificate for {host}, which expires in {left}")
        }
    };
    let minutes = order.try_at.since(now).as_secs().div_ceil(60);
    format!("{subject}: {}; retrying in {minutes} min", order.error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing;
    use std::time::Duration;
    use store::{Store, Transaction};

    // Promise: certificate-alert
    #[test]
    fn warnings_name_the_most_urgent_renewals_first() {
        let day = |n: u64| Timestamp::from_unix(Duration::from_secs(n * 24 * 3600));
        let try_at = day(10).plus(Duration::from_secs(60));
        let order = |expires_at| CertificateOrder {
            error: "refused".into(),
            try_at,
            expires_at,
            ..CertificateOrder::default()
        };
        let mut cluster = testing::cluster();
        let orders = [
            ("a.org", order(None)),
            ("b.org", order(Some(day(30)))),
            ("c.org", order(Some(day(9)))),
            ("d.org", order(None)),
            ("ordering.org", CertificateOrder::default()),
        ];
        cluster.acme.orders = orders.map(|(host, order)| (host.to_owned(), order)).into();
        let (store, mut tx) = (Store::new(), Transaction::new(day(10)));
        tx.create(cluster);
        store.apply(1, &tx).unwrap();
        let expected = [
            "WARNING: failed to renew the certificate for c.org, which has expired: refused; retrying in 1 min",
            "WARNING: failed to renew the certificate for b.org, which expires in 20 days: refused; retrying in 1 min",
            "WARNING: no certificate for a.org yet: refused; retrying in 1 min",
            "WARNING: failed to obtain certificates for 1 more host; for details, run `swarmlite route ls`",
        ];
        assert_eq!(warnings(&store.snapshot(), day(10)), expected);
    }
}
