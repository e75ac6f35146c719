//! Finds the wildcard name that covers a host, and its certificate order.

use model::{CertificateOrder, Cluster};

/// Returns the wildcard name that covers a host.
pub fn wildcard_of(host: &str) -> String {
    host.split_once('.').map(|(_, rest)| format!("*.{rest}")).unwrap_or_default()
}

/// Returns the order for a host or for the wildcard that covers it, together with the name that the order is for.
pub fn order_for<'a>(cluster: &'a Cluster, host: &str) -> Option<(&'a String, &'a CertificateOrder)> {
    let orders = &cluster.acme.orders;
    orders.get_key_value(host).or_else(|| orders.get_key_value(&wildcard_of(host)))
}
