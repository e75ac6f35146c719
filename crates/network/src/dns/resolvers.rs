//! The node's own resolvers, which know the names that are not the swarm's.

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

/// As many as the C library asks.
const MAX_RESOLVERS: usize = 3;
/// For all of them together: they answer, or fail, before an engine in front of us has given up (4 s).
const TOTAL_TIMEOUT: Duration = Duration::from_millis(3600);
/// For an engine, which waits 4 s for a name server before it asks the next. The C library waits 5 s for us.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(4800);
/// How old the list of resolvers may be: it changes with leases and with VPNs.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// Asks the name servers of the node's `resolv.conf`, on the node's own network.
pub struct Resolvers {
    env: Env,
    file: PathBuf,
    cached: Mutex<Option<(Instant, Vec<SocketAddr>)>>,
    /// The only one, where there is no file.
    only: Option<SocketAddr>,
    /// Shared among them.
    total_timeout: Duration,
}

// === impl Resolvers ===

impl Resolvers {
    /// Those in a file, which is `/etc/resolv.conf` on a real node.
    pub fn new(env: Env, file: PathBuf) -> Resolvers {
        Resolvers { env, file, cached: Mutex::new(None), only: None, total_timeout: TOTAL_TIMEOUT }
    }

    /// This one alone, a container's engine.
    pub(crate) fn single(env: Env, resolver: SocketAddr) -> Resolvers {
        let time_limit = ENGINE_TIMEOUT;
        Resolvers { only: Some(resolver), total_timeout: time_limit, ..Resolvers::new(env, PathBuf::new()) }
    }

    /// The answer of the first that has one; `None` when none has.
    pub(super) async fn forward(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let mut failed = None;
        // A client that once got a server's cookie takes no more answers without one, and ours have none.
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
                Ok(Err(error)) => tracing::debug!(%resolver, %error, "a resolver cannot be asked"),
                Err(_) => tracing::debug!(%resolver, "a resolver does not answer"),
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
            Err(error) => tracing::warn!(file = %self.file.display(), %error, "the node's resolvers cannot be read"),
        }
        *self.cached.lock() = Some((Instant::now(), list.clone()));
        list
    }

    /// Where a name server is. An address that is one link's alone has that link for a zone, by its name or its number.
    async fn resolve_zone(&self, address: IpAddr, zone: Option<&str>) -> SocketAddr {
        let is_link_local = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        if let Some(zone) = zone.filter(|_| is_link_local) {
            match self.env.net.resolve(&format!("{address}%{zone}"), DNS_PORT).await.as_deref() {
                Ok([found, ..]) => return *found,
                found => tracing::debug!(%address, zone, ?found, "a resolver is on a link that is not there"),
            }
        }
        SocketAddr::new(address, DNS_PORT)
    }

    /// From a port and with a number that nobody can guess, so that only the resolver's answer is taken for one.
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
            Err(io::Error::other("the answer is to another question"))
        }
    }
}

/// The name servers in a `resolv.conf`, with their zones; the node itself when it has none, as its manual page says.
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

/// A message under another number.
fn with_id(message: &[u8], id: [u8; 2]) -> Vec<u8> {
    id.into_iter().chain(message.iter().skip(2).copied()).collect()
}

/// Whether a message is an answer to a question: it has its number, and repeats it.
fn is_response_to(response: &[u8], query: &[u8]) -> bool {
    let Some(sent_question) = first_question(query) else { return false };
    let is_response = response.len() >= 12 && response[2] & 0x80 != 0 && response[..2] == query[..2];
    // An answer that only says that it failed may leave the question out.
    is_response
        && (first_question(response).is_some_and(|repeated| repeated.eq_ignore_ascii_case(sent_question))
            || response.len() == 12)
}

/// Whether another resolver may know better: the server failed, or refuses to answer this node.
fn is_failure(response: &[u8]) -> bool {
    matches!(response.get(3).map(|flags| flags & 0xf), Some(2 | 5))
}

/// Reads a message with its length before it.
pub(super) async fn read_message(stream: &mut BoxStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a message with its length before it, in one piece.
pub(super) async fn write_message(stream: &mut BoxStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| io::Error::other("a message of more than 65,535 bytes"))?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

#[cfg(test)]
mod tests;
