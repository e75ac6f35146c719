//! Forwards queries for external names to upstream resolvers.

use super::Transport;
use super::raw::{first_question, without_cookie};
use crate::fabric::DNS_PORT;
use parking_lot::Mutex;
use seams::{BoxStream, Env, RandExt as _};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

/// The maximum number of resolvers, as in the C library.
const MAX_RESOLVERS: usize = 3;
/// The total time for all resolvers. It must be under 4 s, which is how long the Docker engine waits when it forwards a
/// query to Swarmlite.
const TOTAL_TIMEOUT: Duration = Duration::from_millis(3600);
/// The timeout for the engine's resolver. It must exceed 4 s, because the engine waits that long before it tries its
/// next upstream server. It must be under 5 s, which is the timeout of the client's C library.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(4800);
/// How long the resolver list is cached. DHCP leases and VPNs change it.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// Forwards queries to the servers in the node's `resolv.conf`, from the node's own network.
pub struct Resolvers {
    env: Env,
    file: PathBuf,
    cached: Mutex<Option<(Instant, Vec<SocketAddr>)>>,
    /// A fixed resolver that replaces the file.
    only: Option<SocketAddr>,
    /// The timeout for all resolvers together, divided evenly among them.
    total_timeout: Duration,
}

// === impl Resolvers ===

impl Resolvers {
    /// Uses the resolvers in `file`, which is `/etc/resolv.conf` on a real node.
    pub fn new(env: Env, file: PathBuf) -> Resolvers {
        Resolvers { env, file, cached: Mutex::new(None), only: None, total_timeout: TOTAL_TIMEOUT }
    }

    /// Forwards only to `resolver`, which is the engine's embedded DNS server in a container.
    pub(crate) fn single(env: Env, resolver: SocketAddr) -> Resolvers {
        let time_limit = ENGINE_TIMEOUT;
        Resolvers { only: Some(resolver), total_timeout: time_limit, ..Resolvers::new(env, PathBuf::new()) }
    }

    /// Queries the resolvers in order until a response is neither SERVFAIL nor REFUSED. If there is no such response,
    /// returns the first error response. Returns `None` if no resolver responds.
    pub(super) async fn forward(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let mut failed = None;
        // Strip the client's DNS cookie, so that the upstream resolver does not return a server cookie. After receiving
        // a server cookie, a client requires a cookie in every response. It would then reject the responses for swarm
        // names, which never carry cookies.
        let plain = without_cookie(query);
        let query = plain.as_deref().unwrap_or(query);
        let list = self.list().await;
        let time_limit = self.total_timeout / u32::try_from(list.len()).unwrap_or(u32::MAX).max(1);
        for resolver in list {
            let exchange = async {
                match transport {
                    Transport::Udp => self.forward_udp(query, resolver).await,
                    Transport::Tcp => self.forward_tcp(query, resolver).await,
                }
            };
            match timeout(time_limit, exchange).await {
                Ok(Ok(response)) if !is_failure(&response) => return Some(response),
                Ok(Ok(response)) => failed = failed.or(Some(response)),
                Ok(Err(error)) => tracing::debug!(%resolver, %error, "failed to query an upstream resolver"),
                Err(_) => tracing::debug!(%resolver, "an upstream resolver timed out"),
            }
        }
        failed
    }

    async fn list(&self) -> Vec<SocketAddr> {
        if let Some(only) = self.only {
            return vec![only];
        }
        if let Some((read, list)) = &*self.cached.lock()
            && read.elapsed() < CACHE_TTL
        {
            return list.clone();
        }
        let mut list = Vec::new();
        match self.env.disk.read(&self.file).await {
            Ok(text) => {
                for (address, zone) in parse_resolv_conf(&String::from_utf8_lossy(&text.unwrap_or_default())) {
                    list.push(self.resolve_zone(address, zone).await);
                }
            }
            Err(error) => {
                tracing::warn!(
                    file = %self.file.display(),
                    %error,
                    "failed to read the host's list of DNS servers; containers may fail to resolve external names"
                )
            }
        }
        *self.cached.lock() = Some((Instant::now(), list.clone()));
        list
    }

    /// Returns a resolver's socket address. The zone of a link-local address is an interface name or index.
    async fn resolve_zone(&self, address: IpAddr, zone: Option<&str>) -> SocketAddr {
        let is_link_local = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        if let Some(zone) = zone.filter(|_| is_link_local) {
            match self.env.net.resolve(&format!("{address}%{zone}"), DNS_PORT).await.as_deref() {
                Ok([found, ..]) => return *found,
                found => {
                    tracing::debug!(%address, zone, ?found, "using a resolv.conf nameserver without its unknown zone")
                }
            }
        }
        SocketAddr::new(address, DNS_PORT)
    }

    /// Forwards a query with a random source port and ID, to prevent spoofed responses.
    async fn forward_udp(&self, query: &[u8], resolver: SocketAddr) -> io::Result<Vec<u8>> {
        let any: IpAddr = if resolver.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = self.env.net.bind_udp(SocketAddr::new(any, 0)).await?;
        let [high, low, ..] = self.env.rand.next_u64().to_be_bytes();
        let sent = with_id(query, [high, low]);
        socket.send_to(&sent, resolver).await?;
        let mut buffer = vec![0; usize::from(u16::MAX)];
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await?;
            let response = &buffer[..length];
            if from == resolver && is_response_to(response, &sent) {
                return Ok(with_id(response, [query[0], query[1]]));
            }
        }
    }

    async fn forward_tcp(&self, query: &[u8], resolver: SocketAddr) -> io::Result<Vec<u8>> {
        let mut stream = self.env.net.connect(resolver).await?;
        write_message(&mut stream, query).await?;
        let response = read_message(&mut stream).await?;
        if is_response_to(&response, query) {
            Ok(response)
        } else {
            Err(io::Error::other("the DNS response does not match the query"))
        }
    }
}

/// Returns the servers in a `resolv.conf` with their IPv6 zone IDs. The default is localhost, as resolv.conf(5)
/// specifies.
fn parse_resolv_conf(text: &str) -> Vec<(IpAddr, Option<&str>)> {
    fn server(line: &str) -> Option<(IpAddr, Option<&str>)> {
        let mut words = line.split_whitespace();
        let value = words.next().filter(|word| *word == "nameserver").and_then(|_| words.next())?;
        match value.split_once('%') {
            Some((address, zone)) => Some((address.parse::<Ipv6Addr>().ok()?.into(), Some(zone))),
            None => Some((value.parse().ok()?, None)),
        }
    }
    let mut list: Vec<_> = text.lines().filter_map(server).take(MAX_RESOLVERS).collect();
    if list.is_empty() {
        list.push((Ipv4Addr::LOCALHOST.into(), None));
    }
    list
}

/// Returns a copy of the message with another ID.
fn with_id(message: &[u8], id: [u8; 2]) -> Vec<u8> {
    id.into_iter().chain(message.iter().skip(2).copied()).collect()
}

/// Returns true if the message is a response with the query's ID and question.
fn is_response_to(response: &[u8], query: &[u8]) -> bool {
    let Some(sent_question) = first_question(query) else { return false };
    let is_response = response.len() >= 12 && response[2] & 0x80 != 0 && response[..2] == query[..2];
    // An error response may omit the question.
    is_response
        && (first_question(response).is_some_and(|repeated| repeated.eq_ignore_ascii_case(sent_question))
            || response.len() == 12)
}

/// Returns true for SERVFAIL and REFUSED, after which another resolver may succeed.
fn is_failure(response: &[u8]) -> bool {
    matches!(response.get(3).map(|flags| flags & 0xf), Some(2 | 5))
}

/// Reads a length-prefixed message.
pub(super) async fn read_message(stream: &mut BoxStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a length-prefixed message in a single write.
pub(super) async fn write_message(stream: &mut BoxStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| io::Error::other("the DNS message exceeds 65,535 bytes"))?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

#[cfg(test)]
mod tests;
