//! Detects changes to the settings, so that a correction does not wait for the backoff that the mistake has caused.

use control::acme_credentials::ProviderKind;
use control::acme_settings::AcmeSettings;
use model::{AcmePolicy, Cluster, Constraint, PayloadId, RouteDnsPolicy, Timestamp};
use routes::Host;
use std::net::SocketAddr;
use store::{Kind, Snapshot, StoreClient, Transaction};

/// The settings of the DNS provider's client, with the version of its credentials.
#[derive(Clone, PartialEq)]
pub(crate) struct DnsSettings {
    provider: Option<(ProviderKind, Option<PayloadId>)>,
    resolvers: Vec<SocketAddr>,
}

/// The settings that can make an order fail.
#[derive(Clone, PartialEq)]
pub(crate) struct OrderSettings {
    policy: Option<AcmePolicy>,
    external_account: Option<PayloadId>,
    dns: DnsSettings,
    wildcards: Vec<Host>,
    route_nodes: Option<Vec<Constraint>>,
    route_dns: Option<RouteDnsPolicy>,
}

fn secret_version(state: &Snapshot, name: &str) -> Option<PayloadId> {
    Some(state.named(Kind::Secret, name)?.dependency()?.payload_id())
}

// === impl DnsSettings ===

impl DnsSettings {
    pub(crate) fn of(state: &Snapshot) -> DnsSettings {
        let AcmeSettings { dns, resolvers, .. } = AcmeSettings::of(state);
        DnsSettings { provider: dns.map(|(kind, secret)| (kind, secret_version(state, &secret))), resolvers }
    }
}

// === impl OrderSettings ===

impl OrderSettings {
    pub(crate) fn of(state: &Snapshot) -> OrderSettings {
        let AcmeSettings { dns: _, resolvers: _, wildcards, eab_secret } = AcmeSettings::of(state);
        let policy = state.cluster().map(|cluster| &cluster.spec.policy);
        OrderSettings {
            policy: policy.and_then(|policy| policy.acme.clone()),
            external_account: eab_secret.and_then(|secret| secret_version(state, &secret)),
            dns: DnsSettings::of(state),
            wildcards,
            route_nodes: policy.and_then(|policy| policy.route_nodes.clone()),
            route_dns: policy.and_then(|policy| policy.route_dns.clone()),
        }
    }

    pub(crate) fn email(&self) -> Option<&String> {
        self.policy.as_ref()?.email.as_ref()
    }

    fn directory(&self) -> Option<&String> {
        self.policy.as_ref().map(|policy| &policy.directory)
    }

    /// Runs `work`, but drops it and returns `None` once the swarm has other settings.
    pub(crate) async fn while_current<T>(&self, store: &dyn StoreClient, work: impl Future<Output = T>) -> Option<T> {
        let changed = async {
            let mut changes = store.changes();
            while OrderSettings::of(&store.local()) == *self {
                changes.next_non_task_change().await;
            }
        };
        tokio::select! {
            biased;
            result = work => Some(result),
            () = changed => None,
        }
    }

    /// Makes the orders due that have failed with the settings `old`. Returns `None` if there is nothing to store.
    ///
    /// A delay that the ACME server has requested ends only if the request changes: it goes to another server, or asks
    /// for an account with other details.
    pub(crate) fn retry_failed(&self, old: &OrderSettings, state: &Snapshot, now: Timestamp) -> Option<Transaction> {
        let before = state.cluster()?;
        let has_account = before.acme.account.as_ref().map(|account| &account.directory) == self.directory();
        let has_new_details = self.email() != old.email() || self.external_account != old.external_account;
        let is_new_request = self.directory() != old.directory() || !has_account && has_new_details;
        let mut cluster = Cluster::clone(before);
        for order in cluster.acme.orders.values_mut().filter(|order| is_new_request || !order.is_limited) {
            (order.try_at, order.failures) = (order.try_at.min(now), 0);
            (order.is_limited, order.postponements) = (false, 0);
            // The name and zone of a challenge record were found with the earlier provider and resolvers.
            order.open.take_if(|open| open.dns_record.is_some() && self.dns != old.dns);
        }
        (cluster.acme != before.acme).then(|| {
            let mut tx = Transaction::new(now);
            tx.update(cluster);
            tx
        })
    }
}
