//! The client of the swarm's DNS provider. It changes the TXT records of DNS-01 challenges (RFC 8555, 8.4) and the
//! address records of DNS failover.
//!
//! A name can hold values of several owners: a domain and its wildcard share the name of their challenges, and other
//! programs may add values too. Every provider therefore changes only the given values and keeps the others. All
//! changes are idempotent.

mod cloudflare;
mod http_hook;
pub(crate) mod message;
mod pacer;
mod resolver;
mod retry;
mod rfc2136;
mod route53;
mod sigv4;
#[cfg(test)]
mod tests;

pub(crate) use pacer::Pacer;

use bytes::Bytes;
use control::acme_credentials::{DnsCredentials, HOOK_WITHOUT_ADDRESSES, Provider};
use http::{Response, request};
use http_body_util::Full;
use identity::https::WebClient;
use model::ChallengeRecord;
use resolver::Resolver;
use retry::{Failure, Retries};
use seams::Env;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// The interval between checks of a change's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// An extra delay after all name servers have returned the record. With anycast, the ACME server may reach other
/// instances of those name servers, which may not have the record yet.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
/// The time limit for one request to the API of Cloudflare or Route 53.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for an operation on address records, including its retries.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(25);
/// How long the provider's ID for a zone is cached. The ID changes if the zone moves to another account.
const ZONE_ID_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// The maximum length of a provider's message in an error.
const MESSAGE_CHARS_MAX: usize = 300;
/// Advice that is appended to the error when the provider does not know the zone. The zone is found through DNS
/// resolvers, and a resolver that serves an internal view of the domain often reports the wrong zone.
const ZONE_REMEDY: &str = "if the wrong zone was detected, set --acme-dns-resolvers to public resolvers";

/// A change to one value of a TXT record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Add,
    Remove,
}

/// A change to the A and AAAA records of one name. Addresses that it does not list stay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AddressChange {
    /// The addresses that must exist afterward.
    pub(crate) keep: BTreeSet<IpAddr>,
    /// The addresses that must not exist afterward, unless they are also in `keep`.
    pub(crate) remove: BTreeSet<IpAddr>,
    /// The TTL of the addresses in `keep`. Except at Cloudflare, all records of one name and type share a TTL, so it
    /// also applies to the other addresses of their family.
    pub(crate) ttl: Duration,
}

/// A client of the swarm's DNS provider. It remembers zone IDs and the provider's requests to pause, so keep it for as
/// long as the credentials are unchanged.
pub(crate) struct DnsClient {
    env: Env,
    web: WebClient,
    credentials: DnsCredentials,
    resolver: Resolver,
    retries: Retries,
    pacer: Pacer,
    /// The provider's ID for each zone, and the time of its lookup.
    zone_ids: parking_lot::Mutex<BTreeMap<String, (String, Instant)>>,
}

// === impl AddressChange ===

impl AddressChange {
    fn removes(&self, address: IpAddr) -> bool {
        self.remove.contains(&address) && !self.keep.contains(&address)
    }
}

// === impl DnsClient ===

impl DnsClient {
    pub(crate) async fn new(env: &Env, credentials: DnsCredentials, resolvers: Vec<SocketAddr>) -> DnsClient {
        let (web, resolver) = (WebClient::new(env, None).await, Resolver::new(env, resolvers).await);
        let (retries, zone_ids) = (Retries::new(env), parking_lot::Mutex::default());
        DnsClient { env: env.clone(), web, credentials, resolver, retries, pacer: Pacer::default(), zone_ids }
    }

    /// Makes the client share the provider's rate limit with the other users of `pacer`.
    pub(crate) fn with_pacer(self, pacer: Pacer) -> DnsClient {
        DnsClient { pacer, ..self }
    }

    /// Returns the zone that contains a name, which may be a wildcard and need not exist.
    pub(crate) async fn zone_of(&self, name: &str) -> Result<String, String> {
        let name = name.strip_prefix("*.").unwrap_or(name);
        match &self.credentials.provider {
            Provider::Rfc2136(config) => in_time(rfc2136::zone_of(self, config, name)).await,
            _ => in_time(self.resolver.zone_of(name)).await,
        }
    }

    /// Returns the values of the A and AAAA records that the provider has for exactly this name, so never those of a
    /// wildcard that covers it. Fails if the name is an alias.
    pub(crate) async fn addresses(&self, zone: &str, name: &str) -> Result<BTreeSet<IpAddr>, String> {
        match &self.credentials.provider {
            Provider::Rfc2136(config) => in_time(rfc2136::addresses(self, config, zone, name)).await,
            Provider::Cloudflare(config) => {
                in_time(self.retry(|| cloudflare::addresses(self, config, zone, name))).await
            }
            Provider::Route53(config) => in_time(self.retry(|| route53::addresses(self, config, zone, name))).await,
            Provider::HttpHook(_) => Err(HOOK_WITHOUT_ADDRESSES.to_owned()),
        }
    }

    /// Changes the A and AAAA records of a name, without waiting for propagation. If `change.keep` has addresses of a
    /// family, one of them exists before any address of that family is removed. After an error, any part of the change
    /// may have taken effect.
    pub(crate) async fn change_addresses(&self, zone: &str, name: &str, change: &AddressChange) -> Result<(), String> {
        self.credentials.check_address_ttl(change.ttl)?;
        match &self.credentials.provider {
            Provider::Rfc2136(config) => in_time(rfc2136::change_addresses(self, config, zone, name, change)).await,
            Provider::Cloudflare(config) => {
                in_time(self.retry(|| cloudflare::change_addresses(self, config, zone, name, change))).await
            }
            Provider::Route53(config) => {
                in_time(self.retry(|| route53::change_addresses(self, config, zone, name, change))).await
            }
            Provider::HttpHook(_) => Err(HOOK_WITHOUT_ADDRESSES.to_owned()),
        }
    }

    /// Returns the name and the zone of a domain's challenge record.
    pub(crate) async fn locate(&self, domain: &str) -> Result<(String, String), String> {
        let mut name = format!("_acme-challenge.{domain}");
        if self.credentials.follows_cnames {
            name = self.resolver.canonical_name(&name).await?;
        }
        let zone = match &self.credentials.provider {
            Provider::Rfc2136(config) => match rfc2136::zone_of(self, config, &name).await {
                Ok(zone) => zone,
                // A server may accept updates but no queries.
                Err(reason) => self.resolver.zone_of(&name).await.map_err(|_| reason)?,
            },
            _ => self.resolver.zone_of(&name).await?,
        };
        Ok((name, zone))
    }

    /// Adds a record and waits until the zone's name servers have it. Holds `lock` while it submits the change. With
    /// some providers, adding one value requires rewriting all of the record's values, so concurrent changes could
    /// overwrite each other.
    pub(crate) async fn publish(&self, record: &ChallengeRecord, lock: &Mutex<()>) -> Result<(), String> {
        let failed = |reason: String| format!("failed to create the TXT record {}: {reason}", record.name);
        let guard = lock.lock().await;
        let change_id = self.apply(Change::Add, record).await.map_err(failed)?;
        drop(guard);
        if let (Provider::Route53(config), Some(id)) = (&self.credentials.provider, change_id) {
            route53::wait_in_sync(self, config, &id).await.map_err(failed)?;
        }
        self.wait_for_propagation(record).await?;
        tokio::time::sleep(SETTLE_DELAY).await;
        Ok(())
    }

    /// Waits until the record's value is where the ACME server will look for it.
    async fn wait_for_propagation(&self, record: &ChallengeRecord) -> Result<(), String> {
        let timeout_variable = match &self.credentials.provider {
            // The name servers that Route 53 lists for a private zone do not serve it.
            Provider::Route53(config) if config.is_private_zone => return Ok(()),
            Provider::Rfc2136(_) => "RFC2136_PROPAGATION_TIMEOUT",
            Provider::Cloudflare(_) => "CF_PROPAGATION_TIMEOUT",
            Provider::HttpHook(_) => "HTTPREQ_PROPAGATION_TIMEOUT",
            Provider::Route53(_) => "AWS_PROPAGATION_TIMEOUT",
        };
        let mut visible = record.clone();
        // The ACME server follows CNAME records even if `locate` did not. A hook may write to their target by itself.
        if !self.credentials.follows_cnames {
            visible.name = self.resolver.canonical_name(&record.name).await?;
        }
        // The zone on a primary server need not be the one that is delegated in public.
        visible.zone = self.resolver.zone_of(&visible.name).await?;
        self.resolver.wait_for(&visible, self.credentials.propagation_timeout, timeout_variable).await
    }

    /// Removes a record if it exists.
    pub(crate) async fn remove(&self, record: &ChallengeRecord) -> Result<(), String> {
        self.apply(Change::Remove, record).await.map(drop)
    }

    /// Submits a change. Returns its ID if the provider reports the progress of changes.
    async fn apply(&self, change: Change, record: &ChallengeRecord) -> Result<Option<String>, String> {
        match &self.credentials.provider {
            Provider::Rfc2136(config) => rfc2136::apply(self, config, change, record).await?,
            Provider::Cloudflare(config) => self.retry(|| cloudflare::apply(self, config, change, record)).await?,
            Provider::HttpHook(config) => http_hook::apply(self, config, change, record).await?,
            Provider::Route53(config) => return self.retry(|| route53::apply(self, config, change, record)).await,
        }
        Ok(None)
    }

    /// Runs an operation on the provider's API, with retries.
    async fn retry<T, F>(&self, attempt: impl FnMut() -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let result = self.retries.run(attempt).await;
        if result.is_err() {
            // The zone may have been replaced.
            self.zone_ids.lock().clear();
        }
        result
    }

    /// Returns the provider's ID for a zone. Runs `lookup` only if the ID is not cached.
    async fn zone_id(
        &self,
        zone: &str,
        lookup: impl Future<Output = Result<String, Failure>>,
    ) -> Result<String, Failure> {
        let cached = self.zone_ids.lock().get(zone).cloned();
        if let Some((id, found_at)) = cached
            && found_at.elapsed() < ZONE_ID_LIFETIME
        {
            return Ok(id);
        }
        let id = lookup.await?;
        self.zone_ids.lock().insert(zone.to_owned(), (id.clone(), Instant::now()));
        Ok(id)
    }

    /// Sends a request of an operation that runs in `retry`.
    async fn call_api(
        &self,
        provider: &str,
        request: request::Builder,
        body: String,
    ) -> Result<Response<Bytes>, Failure> {
        let response = timeout(REQUEST_TIMEOUT, self.send(provider, request, body)).await;
        let response = response.unwrap_or_else(|_| Err(format!("the request to {provider} timed out")));
        let response = response.map_err(Failure::Transient)?;
        self.retries.record(&response);
        Ok(response)
    }

    async fn send(&self, provider: &str, request: request::Builder, body: String) -> Result<Response<Bytes>, String> {
        let request = request.header("user-agent", "swarmlite").body(Full::from(body));
        let request = request.map_err(|error| {
            format!("failed to build the request to {provider}: {error}; check the DNS provider's secret")
        })?;
        self.web.send(request).await.map_err(|reason| format!("the request to {provider} failed: {reason}"))
    }
}

async fn in_time<T>(operation: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let seconds = OPERATION_TIMEOUT.as_secs();
    timeout(OPERATION_TIMEOUT, operation).await.unwrap_or_else(|_| {
        Err(format!("timed out after {seconds} s: check that the leader can reach its resolvers and the DNS provider"))
    })
}

/// Returns the type of the record for an address.
fn record_type(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "A" } else { "AAAA" }
}

/// Returns the error for a name that cannot have address records, because it has `alias`.
fn alias_error(name: &str, alias: &str) -> String {
    format!("{name} has {alias}, so it cannot have addresses of its own: remove that record, or choose another name")
}

/// Shortens a provider's message and removes its control characters.
fn printable(message: &str) -> String {
    message.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS_MAX).collect()
}
