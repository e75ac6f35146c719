//! DNS-01 challenges (RFC 8555, 8.4): finding the record's zone, changing the record, and waiting for its propagation.
//!
//! One TXT record can hold several challenge values: a domain and its wildcard share the record name, and other ACME
//! clients may use that name too. Every provider therefore adds or removes a single value and keeps the others. Both
//! operations are idempotent.

mod cloudflare;
mod http_hook;
pub(crate) mod message;
mod resolver;
mod rfc2136;
mod route53;
mod sigv4;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use control::acme_credentials::{DnsCredentials, Provider};
use http::{Response, request};
use http_body_util::Full;
use identity::https::WebClient;
use model::ChallengeRecord;
use resolver::Resolver;
use seams::Env;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::Mutex;

/// The interval between checks of a change's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// An extra delay after all name servers have returned the record. With anycast, the ACME server may reach other
/// instances of those name servers, which may not have the record yet.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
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

/// Publishes and removes challenge records.
pub(crate) struct DnsSolver {
    env: Env,
    web: WebClient,
    credentials: DnsCredentials,
    resolver: Resolver,
}

impl DnsSolver {
    pub(crate) async fn new(env: &Env, credentials: DnsCredentials, resolvers: Vec<SocketAddr>) -> DnsSolver {
        let (web, resolver) = (WebClient::new(env, None).await, Resolver::new(env, resolvers).await);
        DnsSolver { env: env.clone(), web, credentials, resolver }
    }

    /// Returns the name and the zone of a domain's challenge record.
    pub(crate) async fn locate(&self, domain: &str) -> Result<(String, String), String> {
        let mut name = format!("_acme-challenge.{domain}");
        if self.credentials.follows_cnames {
            name = self.resolver.canonical_name(&name).await?;
        }
        let zone = self.resolver.zone_of(&name).await?;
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
        let timeout_variable = match &self.credentials.provider {
            Provider::Rfc2136(_) => "RFC2136_PROPAGATION_TIMEOUT",
            Provider::Cloudflare(_) => "CF_PROPAGATION_TIMEOUT",
            Provider::HttpHook(_) => "HTTPREQ_PROPAGATION_TIMEOUT",
            Provider::Route53(_) => "AWS_PROPAGATION_TIMEOUT",
        };
        self.resolver.wait_for(record, self.credentials.propagation_timeout, timeout_variable).await?;
        tokio::time::sleep(SETTLE_DELAY).await;
        Ok(())
    }

    /// Removes a record if it exists.
    pub(crate) async fn remove(&self, record: &ChallengeRecord) -> Result<(), String> {
        self.apply(Change::Remove, record).await.map(drop)
    }

    /// Submits a change. Returns its ID if the provider reports the progress of changes.
    async fn apply(&self, change: Change, record: &ChallengeRecord) -> Result<Option<String>, String> {
        match &self.credentials.provider {
            Provider::Rfc2136(config) => rfc2136::apply(self, config, change, record).await?,
            Provider::Cloudflare(config) => cloudflare::apply(self, config, change, record).await?,
            Provider::HttpHook(config) => http_hook::apply(self, config, change, record).await?,
            Provider::Route53(config) => return route53::apply(self, config, change, record).await,
        }
        Ok(None)
    }

    async fn send(&self, provider: &str, request: request::Builder, body: String) -> Result<Response<Bytes>, String> {
        let request = request.header("user-agent", "swarmlite").body(Full::from(body));
        let request = request.map_err(|error| {
            format!("failed to build the request to {provider}: {error}; check the DNS provider's secret")
        })?;
        self.web.send(request).await.map_err(|reason| format!("the request to {provider} failed: {reason}"))
    }
}

/// Shortens a provider's message and removes its control characters.
fn printable(message: &str) -> String {
    message.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS_MAX).collect()
}
