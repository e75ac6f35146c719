//! DNS failover: runs [`features::route_dns`] on the leader, and applies its plans through the DNS provider.
//!
//! Each name has its own loop, so that a slow or failing name does not delay the others. A provider cannot reject the
//! delayed request of a former leader. The loops therefore read the records again, often at first and then less often.

mod handover;
#[cfg(test)]
mod tests;

pub use handover::{failing_provider, reaches_provider, wait_for_successors};

use crate::dns::{AddressChange, DnsClient, Pacer};
use crate::settings::DnsSettings;
use control::InjectedBugs;
use control::acme_settings::AcmeSettings;
use features::route_dns::{self, RecordChange, RecordPlan};
use futures::future::{BoxFuture, join_all};
use model::{NodeId, RouteDnsPolicy, Timestamp};
use seams::{Clock, Env};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use store::{ProposeError, Snapshot, StoreClient, Transaction};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

/// The interval between two selections of nodes.
const SELECT_INTERVAL: Duration = Duration::from_millis(250);
/// The number of nodes for which the interval grows by another [`SELECT_INTERVAL`].
const NODES_PER_INTERVAL: usize = 1000;
/// The delay before the records are read again after a change, per name in the policy. It doubles with each read.
/// All names are read at once, and Cloudflare blocks a user for five minutes after 1,200 requests in that time.
const RECHECK_DELAY: Duration = Duration::from_secs(2);
const RECHECK_DELAY_MAX: Duration = Duration::from_secs(60);
/// The delay after a failed attempt, per name in the policy if the provider has failed. It doubles with each failure,
/// because every attempt calls the provider.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// The time limit for finding the zone, for reading the records, and for changing them.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of consecutive failures after which the stored error is updated.
const FAILURES_PER_ERROR: u32 = 20;
/// The maximum number of retries after a concurrent change to the cluster object.
const CONFLICTS_MAX: usize = 10;

/// The DNS provider. Tests replace it.
trait Provider: Sync {
    /// Finds the records of a name, with the settings in `state`.
    fn open<'a>(&'a self, state: &'a Snapshot, name: &'a str) -> BoxFuture<'a, Result<Box<dyn Records>, String>>;
}

/// The address records of one name.
trait Records: Send + Sync {
    fn read(&self) -> BoxFuture<'_, Result<BTreeSet<IpAddr>, String>>;
    fn change<'a>(&'a self, change: &'a RecordChange) -> BoxFuture<'a, Result<(), String>>;
    /// Looks up the name's zone again. Keeps the known zone if that fails.
    fn refresh_zone(&mut self) -> BoxFuture<'_, ()>;
}

/// The swarm's DNS provider.
struct SwarmProvider<'a> {
    env: &'a Env,
    pacer: Pacer,
}

/// The records of one name at the swarm's DNS provider.
struct ProviderRecords {
    client: DnsClient,
    zone: String,
    name: String,
}

/// The reason why an attempt failed.
enum AttemptError {
    /// The DNS provider failed, or its settings are invalid.
    Provider(String),
    /// This manager has no quorum, or is no longer the leader.
    Store(String),
}

struct Driver<'a> {
    store: &'a dyn StoreClient,
    clock: &'a dyn Clock,
    provider: &'a dyn Provider,
    lost: &'a (dyn Fn() -> BTreeSet<NodeId> + Sync),
    /// Held during each write. All loops change the cluster object, and would otherwise conflict with each other.
    writing: Mutex<()>,
    /// The addresses that every name should have. A change wakes the loops of the names.
    wanted: watch::Sender<Option<BTreeSet<IpAddr>>>,
}

/// Keeps the address records up to date until the future is dropped. Only the leader may call this, and `store` must
/// accept proposals only during that leader's Raft term. `lost` returns the managers that neither Raft nor gossip can
/// reach.
pub async fn run(store: &dyn StoreClient, env: &Env, lost: &(dyn Fn() -> BTreeSet<NodeId> + Sync)) {
    let provider = SwarmProvider { env, pacer: Pacer::default() };
    Driver::new(store, &*env.clock, &provider, lost).run().await;
}

// === impl Driver ===

impl<'a> Driver<'a> {
    fn new(
        store: &'a dyn StoreClient,
        clock: &'a dyn Clock,
        provider: &'a dyn Provider,
        lost: &'a (dyn Fn() -> BTreeSet<NodeId> + Sync),
    ) -> Driver<'a> {
        Driver { store, clock, provider, lost, writing: Mutex::new(()), wanted: watch::Sender::new(None) }
    }

    /// Runs the loops, and restarts them whenever the settings or the provider's credentials change.
    async fn run(&self) {
        let mut changes = self.store.changes();
        loop {
            let started_with = self.settings();
            let mut names = Vec::new();
            if let Some((policy, _)) = &started_with {
                let name_count = u32::try_from(policy.names.len()).unwrap_or(u32::MAX);
                for name in &policy.names {
                    names.push(self.maintain(name, name_count));
                }
            }
            let work = async {
                tokio::join!(self.select_nodes(), join_all(names));
                std::future::pending::<()>().await;
            };
            let changed = async {
                while self.settings() == started_with {
                    changes.next_non_task_change().await;
                }
            };
            tokio::select! {
                biased;
                () = changed => {}
                () = work => {}
            }
        }
    }

    /// Returns the settings that the loops depend on, or `None` if DNS failover is off.
    fn settings(&self) -> Option<(RouteDnsPolicy, DnsSettings)> {
        let state = self.store.local();
        Some((state.cluster()?.spec.policy.route_dns.clone()?, DnsSettings::of(&state)))
    }

    /// Keeps the selection of nodes up to date. If DNS failover is off, returns once the state is cleaned up.
    async fn select_nodes(&self) {
        loop {
            let guard = self.writing.lock().await;
            let transaction = route_dns::select_nodes(&self.store.local(), &(self.lost)(), self.now());
            let is_stored = match transaction {
                Some(transaction) => self.store.propose(transaction).await.is_ok(),
                None => true,
            };
            drop(guard);
            let state = self.store.local();
            let cluster = state.cluster().filter(|cluster| cluster.spec.policy.route_dns.is_some());
            if cluster.is_none() && is_stored {
                return;
            }
            let wanted = cluster.and_then(|cluster| route_dns::wanted_addresses(&cluster.route_dns));
            seams::send_if_changed(&self.wanted, wanted);
            let factor = u32::try_from(1 + state.nodes().len() / NODES_PER_INTERVAL).unwrap_or(u32::MAX);
            drop(state);
            sleep(SELECT_INTERVAL.saturating_mul(factor)).await;
        }
    }

    /// Keeps the records of one name up to date.
    async fn maintain(&self, name: &str, name_count: u32) {
        let mut wanted = self.wanted.subscribe();
        // The client is kept even after an error. It knows the pause that the provider has requested, and the zone, so
        // that a failover does not depend on a resolver.
        let mut records: Option<Box<dyn Records>> = None;
        let (mut failures, mut store_failures, mut rechecks) = (0_u32, 0_u32, 0_u32);
        let mut last_request = Instant::now();
        loop {
            let delay = match self.attempt(name, &mut records, &mut last_request).await {
                Ok(()) => {
                    let delay = doubled(RECHECK_DELAY.saturating_mul(name_count), rechecks).min(RECHECK_DELAY_MAX);
                    (failures, store_failures, rechecks) = (0, 0, rechecks.saturating_add(1));
                    delay
                }
                Err(AttemptError::Store(error)) => {
                    tracing::debug!(name, error, "failed to store the state of DNS failover; retrying");
                    let delay = doubled(RETRY_DELAY, store_failures).min(RETRY_DELAY_MAX);
                    store_failures = store_failures.saturating_add(1);
                    delay
                }
                Err(AttemptError::Provider(error)) => {
                    self.report(name, &error, failures.is_multiple_of(FAILURES_PER_ERROR)).await;
                    let delay = doubled(RETRY_DELAY.saturating_mul(name_count), failures).min(RETRY_DELAY_MAX);
                    (failures, rechecks) = (failures.saturating_add(1), 0);
                    delay
                }
            };
            // A wrong zone may have caused the error. The lookup must not delay the next attempt.
            let failed = records.as_mut().filter(|_| failures > 0);
            let refresh = async move {
                if let Some(records) = failed {
                    records.refresh_zone().await;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                _ = wanted.changed() => rechecks = 0,
                () = sleep(delay) => {}
                () = refresh => {}
            }
        }
    }

    /// Reads the records of a name, and changes them if necessary.
    async fn attempt(
        &self,
        name: &str,
        cached: &mut Option<Box<dyn Records>>,
        last_request: &mut Instant,
    ) -> Result<(), AttemptError> {
        let records = match cached.take() {
            Some(records) => records,
            None => {
                let state = self.store.local();
                call("find the DNS zone of", name, self.provider.open(&state, name)).await?
            }
        };
        let records = cached.insert(records);
        let found = call("read the address records of", name, records.read()).await?;
        let quiet = last_request.elapsed();
        let plan = |state: &Snapshot, now| route_dns::plan(state, name, &found, now, quiet, InjectedBugs::default());
        let Some(change) = self.commit(plan).await? else { return Ok(()) };
        *last_request = Instant::now();
        call("change the address records of", name, records.change(&change)).await?;
        tracing::info!(name, published = ?change.keep, removed = ?change.remove, "changed the DNS records of a name");
        let confirm = |state: &Snapshot, now| storing(route_dns::confirm(state, name, &change, now));
        self.commit(confirm).await.map(drop)
    }

    /// Stores a provider's error. If the store fails too, the next failed attempt stores its error instead.
    async fn report(&self, name: &str, error: &str, replaces_error: bool) {
        if replaces_error {
            tracing::warn!(name, error, "DNS failover cannot maintain the records of a name; retrying");
        }
        let record =
            |state: &Snapshot, now| storing(route_dns::record_failure(state, name, error, replaces_error, now));
        let _stored_later = self.commit(record).await;
    }

    /// Commits a plan for the current state, and returns its change. The read is linearizable, so a quorum confirms the
    /// plan even if it has nothing to commit, as in a retry.
    async fn commit(
        &self,
        decide: impl Fn(&Snapshot, Timestamp) -> RecordPlan,
    ) -> Result<Option<RecordChange>, AttemptError> {
        let _guard = self.writing.lock().await;
        let mut conflicts = 0;
        loop {
            let state = self.store.current().await.map_err(|error| AttemptError::Store(error.to_string()))?;
            let RecordPlan { transaction, change } = decide(&state, self.now());
            let Some(transaction) = transaction else { return Ok(change) };
            match self.store.propose(transaction).await {
                Ok(_) => return Ok(change),
                Err(ProposeError::Conflict(_)) if conflicts < CONFLICTS_MAX => conflicts += 1,
                Err(error) => return Err(AttemptError::Store(error.to_string())),
            }
        }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }
}

/// Returns a plan that requests nothing from the provider.
fn storing(transaction: Option<Transaction>) -> RecordPlan {
    RecordPlan { transaction, change: None }
}

fn doubled(delay: Duration, times: u32) -> Duration {
    delay.saturating_mul(1 << times.min(16))
}

/// Waits for a request to the provider, for at most [`PROVIDER_TIMEOUT`].
async fn call<T>(action: &str, name: &str, request: BoxFuture<'_, Result<T, String>>) -> Result<T, AttemptError> {
    let reason = match timeout(PROVIDER_TIMEOUT, request).await {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(reason)) => reason,
        Err(_) => format!("no response within {PROVIDER_TIMEOUT:?}; check that the leader can reach the DNS provider"),
    };
    Err(AttemptError::Provider(format!("failed to {action} {name}: {reason}")))
}

// === the swarm's DNS provider ===

impl Provider for SwarmProvider<'_> {
    fn open<'a>(&'a self, state: &'a Snapshot, name: &'a str) -> BoxFuture<'a, Result<Box<dyn Records>, String>> {
        Box::pin(async move {
            let settings = AcmeSettings::of(state);
            let Some(credentials) = settings.dns_credentials(state)? else {
                return Err("there is no DNS provider: set `swarmlite swarm update --acme-dns-provider`".to_owned());
            };
            let client = DnsClient::new(self.env, credentials, settings.resolvers).await.with_pacer(self.pacer.clone());
            let zone = client.zone_of(name).await?;
            let records: Box<dyn Records> = Box::new(ProviderRecords { client, zone, name: name.to_owned() });
            Ok(records)
        })
    }
}

impl Records for ProviderRecords {
    fn read(&self) -> BoxFuture<'_, Result<BTreeSet<IpAddr>, String>> {
        Box::pin(self.client.addresses(&self.zone, &self.name))
    }

    fn change<'a>(&'a self, change: &'a RecordChange) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let change = AddressChange { keep: change.keep.clone(), remove: change.remove.clone(), ttl: change.ttl };
            self.client.change_addresses(&self.zone, &self.name, &change).await
        })
    }

    fn refresh_zone(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let found = self.client.zone_of(&self.name).await;
            if let Ok(zone) = found {
                self.zone = zone;
            }
        })
    }
}
