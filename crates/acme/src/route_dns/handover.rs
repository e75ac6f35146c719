//! Decides when another manager should lead, because the leader cannot reach the DNS provider.
//!
//! The leader's own public network may be the failure that DNS has to route around. It gives way only to a manager that
//! has repeatedly connected to the provider while the leader could not. An outage of the provider, or wrong
//! credentials, therefore cause no election.

use control::acme_credentials::Provider;
use control::acme_settings::{AcmeSettings, DNS_PORT, server_address};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use seams::Net;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use store::Snapshot;
use tokio::time::{sleep, timeout};

/// The time limit for resolving the provider's name and connecting to it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of the provider's addresses that are tried.
const ADDRESSES_MAX: usize = 4;
/// The number of consecutive rounds in which a successor must do better than the leader.
const ROUNDS: u32 = 3;
/// The pause before each round.
const ROUND_PAUSE: Duration = Duration::from_secs(2);
/// The additional pause after a round without a successor.
const RETRY_PAUSE: Duration = Duration::from_secs(15);

/// Returns the host and port of the DNS provider, if the last attempt to maintain a name has failed.
pub fn failing_provider(state: &Snapshot) -> Option<(String, u16)> {
    let cluster = state.cluster()?;
    let names = &cluster.spec.policy.route_dns.as_ref()?.names;
    names.iter().find_map(|name| cluster.route_dns.names.get(name)?.failure.as_ref())?;
    endpoint(&AcmeSettings::of(state).dns_credentials(state).ok()??.provider)
}

fn endpoint(provider: &Provider) -> Option<(String, u16)> {
    let (text, port) = match provider {
        Provider::Rfc2136(config) => (&config.server, DNS_PORT),
        Provider::Cloudflare(config) => (&config.endpoint, 443),
        Provider::Route53(config) => (&config.endpoint, 443),
        Provider::HttpHook(_) => return None,
    };
    if let Some(address) = server_address(text) {
        return Some((address.ip().to_string(), address.port()));
    }
    let uri: http::Uri = text.parse().ok()?;
    let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("http") { 80 } else { port });
    Some((uri.host()?.trim_matches(['[', ']']).to_owned(), port))
}

/// Returns whether this node can open a TCP connection to the provider. Sends no request.
pub async fn reaches_provider(net: &dyn Net, (host, port): &(String, u16)) -> bool {
    let connect = async {
        let addresses = match host.parse::<IpAddr>() {
            Ok(address) => vec![SocketAddr::new(address, *port)],
            Err(_) => net.resolve(host, *port).await.unwrap_or_default(),
        };
        let mut attempts: FuturesUnordered<_> =
            addresses.into_iter().take(ADDRESSES_MAX).map(|to| net.connect(to)).collect();
        while let Some(result) = attempts.next().await {
            if result.is_ok() {
                return true;
            }
        }
        false
    };
    timeout(CONNECT_TIMEOUT, connect).await.unwrap_or(false)
}

/// Waits until other managers should lead, and returns their Raft IDs. `round` returns the managers that reach the
/// provider although the leader does not, or `None` while DNS failover works.
pub async fn wait_for_successors<F>(mut round: impl FnMut() -> F) -> BTreeSet<u64>
where
    F: Future<Output = Option<BTreeSet<u64>>>,
{
    let (mut successors, mut rounds) = (BTreeSet::new(), 0);
    while rounds < ROUNDS {
        sleep(ROUND_PAUSE).await;
        let Some(found) = round().await else {
            rounds = 0;
            continue;
        };
        successors = if rounds == 0 { found } else { &found & &successors };
        rounds += 1;
        if successors.is_empty() {
            rounds = 0;
            sleep(RETRY_PAUSE).await;
        }
    }
    successors
}

#[cfg(test)]
mod tests {
    use super::*;
    use control::acme_credentials::{DnsCredentials, ProviderKind};

    // Promise: dns-errors
    #[tokio::test(start_paused = true)]
    async fn successor_must_do_better_in_consecutive_rounds() {
        let of = |ids: &[u64]| Some(BTreeSet::from_iter(ids.iter().copied()));
        for (rounds, expected) in [
            (vec![None, of(&[2, 3]), of(&[3]), of(&[2, 3])], of(&[3])),
            (vec![of(&[])], None),
            (vec![of(&[2]), of(&[3])], None),
            (vec![of(&[2]), of(&[2]), None], None),
            (vec![of(&[2]), of(&[2]), of(&[])], None),
        ] {
            let mut results = rounds.iter().cloned().cycle();
            let wait = wait_for_successors(|| std::future::ready(results.next().flatten()));
            assert_eq!(timeout(Duration::from_secs(600), wait).await.ok(), expected, "{rounds:?}");
        }
    }

    #[test]
    fn endpoint_has_only_the_host_and_port() {
        for (kind, line, host, port) in [
            (ProviderKind::Cloudflare, "", "api.cloudflare.com", 443),
            (ProviderKind::Cloudflare, "CF_BASE_URL=http://user:password@[::1]/v4", "::1", 80),
            (ProviderKind::Rfc2136, "RFC2136_NAMESERVER=ns.a.org", "ns.a.org", 53),
            (ProviderKind::Rfc2136, "RFC2136_NAMESERVER=ns.a.org:5353", "ns.a.org", 5353),
            (ProviderKind::Rfc2136, "RFC2136_NAMESERVER=2001:db8::1", "2001:db8::1", 53),
        ] {
            let secret = format!("CF_DNS_API_TOKEN=a\nRFC2136_TSIG_KEY=k\nRFC2136_TSIG_SECRET=a2V5\n{line}");
            let credentials = DnsCredentials::parse(kind, secret.as_bytes()).unwrap();
            assert_eq!(endpoint(&credentials.provider), Some((host.to_owned(), port)));
        }
    }
}
