//! Tests `resolv.conf` parsing and the forwarding of DNS queries to upstream resolvers.

use super::*;
use async_trait::async_trait;
use seams::{DatagramSocket, Listener, MemoryDisk, Net};
use std::sync::Arc;
use tokio::sync::mpsc;

/// A fake network of resolvers. The last octet of a resolver's address selects its behavior: `.1` never responds, `.2`
/// responds with SERVFAIL (code 2), and `.3` sends two mismatched responses followed by NXDOMAIN (code 3).
struct FakeResolverNet;

struct Socket {
    responses: mpsc::UnboundedSender<(Vec<u8>, SocketAddr)>,
    inbox: tokio::sync::Mutex<mpsc::UnboundedReceiver<(Vec<u8>, SocketAddr)>>,
}

#[async_trait]
impl Net for FakeResolverNet {
    async fn connect(&self, _to: SocketAddr) -> io::Result<BoxStream> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }
    async fn listen(&self, _on: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    async fn bind_udp(&self, _on: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        let (responses, inbox) = mpsc::unbounded_channel();
        Ok(Box::new(Socket { responses, inbox: inbox.into() }))
    }
}

#[async_trait]
impl DatagramSocket for Socket {
    async fn send_to(&self, bytes: &[u8], to: SocketAddr) -> io::Result<()> {
        let mut response = bytes.to_vec();
        response[2] |= 0x80;
        let SocketAddr::V4(resolver) = to else { panic!("{to}") };
        match resolver.ip().octets()[3] {
            1 => {}
            2 => {
                response[3] = 2;
                let _ = self.responses.send((response, to));
            }
            _ => {
                let mut other = response.clone();
                other[0] ^= 1;
                let _ = self.responses.send((other, to));
                let _ = self.responses.send((response.clone(), SocketAddr::new(to.ip(), 54)));
                response[3] = 3;
                let _ = self.responses.send((response, to));
            }
        }
        Ok(())
    }
    async fn recv_from(&self, buf: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let (bytes, from) = self.inbox.lock().await.recv().await.expect("the socket holds a sender itself");
        buf[..bytes.len()].copy_from_slice(&bytes);
        Ok((bytes.len(), from))
    }
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

const QUERY: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x07example\x03com\0\0\x01\0\x01";

/// Creates resolvers from a `resolv.conf` with these addresses.
async fn resolvers_from(resolvers: &[&str], env: Env) -> Resolvers {
    let disk = Arc::new(MemoryDisk::default());
    let file = PathBuf::from("/etc/resolv.conf");
    let text: String = resolvers.iter().map(|at| format!("nameserver {at}\n")).collect();
    seams::Disk::write_atomic(&*disk, &file, text.into(), 0o644).await.unwrap();
    Resolvers::new(Env { disk, ..env }, file)
}

/// Forwards a query, and returns the ID and code of the response.
async fn forward_to(resolvers: &[&str]) -> Option<([u8; 2], u8)> {
    let resolvers = resolvers_from(resolvers, Env { net: Arc::new(FakeResolverNet), ..seams::real::env() }).await;
    let response = resolvers.forward(QUERY, Transport::Udp).await?;
    Some(([response[0], response[1]], response[3]))
}

#[tokio::test(start_paused = true)]
async fn first_useful_response_wins_over_errors() {
    const QUERY_ID: [u8; 2] = [0x12, 0x34];
    assert_eq!(forward_to(&["192.0.2.3"]).await, Some((QUERY_ID, 3)), "mismatched responses are ignored");
    assert_eq!(forward_to(&["192.0.2.1", "192.0.2.2", "192.0.2.3"]).await, Some((QUERY_ID, 3)));
    assert_eq!(forward_to(&["192.0.2.2", "192.0.2.1"]).await, Some((QUERY_ID, 2)));
    let since = Instant::now();
    assert_eq!(
        forward_to(&["192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.3"]).await,
        None,
        "at most three resolvers are queried"
    );
    assert!(since.elapsed() < Duration::from_secs(4), "{:?}", since.elapsed());
}

#[tokio::test(start_paused = true)]
async fn timeout_is_divided_among_resolvers() {
    for (count, each) in [(1, 3600), (2, 1800), (3, 1200)] {
        let since = Instant::now();
        assert_eq!(forward_to(&vec!["192.0.2.1"; count]).await, None);
        let took = since.elapsed().as_millis() / count as u128;
        assert!((each..each + 10).contains(&took), "{count}: {took}");
    }
    let env = Env { net: Arc::new(FakeResolverNet), ..seams::real::env() };
    let since = Instant::now();
    assert_eq!(Resolvers::single(env, "192.0.2.1:53".parse().unwrap()).forward(QUERY, Transport::Udp).await, None);
    let took = since.elapsed().as_millis();
    assert!(
        (4500..5000).contains(&took),
        "the timeout must lie between the engine's (4 s) and the client's (5 s): {took} ms"
    );
}

#[tokio::test]
async fn unreadable_resolv_conf_gives_no_response() {
    let env = Env { net: Arc::new(FakeResolverNet), ..seams::real::env() };
    // Reading a directory fails.
    let resolvers = Resolvers::new(env, PathBuf::from(env!("CARGO_MANIFEST_DIR")));
    assert!(resolvers.list().await.is_empty());
    assert_eq!(resolvers.forward(QUERY, Transport::Udp).await, None);
}

#[tokio::test]
async fn client_cookie_is_not_forwarded() {
    let with_options = |options: &[u8]| {
        let record: Vec<u8> = [&b"\0\0\x29\x04\xd0\0\0\x80\0\0"[..], &[options.len() as u8], options].concat();
        let mut message = [QUERY, &record[..]].concat();
        message[11] = 1;
        message
    };
    let cookie = &b"\0\x0a\0\x0812345678"[..];
    let subnet = &b"\0\x08\0\x04\0\x01\0\0"[..];
    let env = Env { net: Arc::new(FakeResolverNet), ..seams::real::env() };
    let resolvers = Resolvers::single(env, "192.0.2.3:53".parse().unwrap());
    for (query, sent) in [
        (with_options(&[cookie, subnet].concat()), with_options(subnet)),
        (with_options(cookie), with_options(b"")),
        (with_options(subnet), with_options(subnet)),
        // A malformed option is forwarded unchanged.
        (with_options(&cookie[..7]), with_options(&cookie[..7])),
        (QUERY.to_vec(), QUERY.to_vec()),
    ] {
        let response = resolvers.forward(&query, Transport::Udp).await.unwrap();
        assert_eq!(response[4..], sent[4..]);
    }
}

#[test]
fn resolv_conf_is_parsed_like_libc() {
    let text = "# nameserver 192.0.2.9\nsearch example.org\nnameserver 192.0.2.1\noptions ndots:1\nnameserver\t2001:db8::1 \n\
                nameserver nobody\n";
    assert_eq!(parse_resolv_conf(text), ["192.0.2.1", "2001:db8::1"].map(|at| (at.parse().unwrap(), None)));
    assert_eq!(parse_resolv_conf(""), [("127.0.0.1".parse().unwrap(), None)]);
    let zones = "nameserver 192.0.2.1%eth0\nnameserver fe80::1%eth0";
    assert_eq!(parse_resolv_conf(zones), [("fe80::1".parse().unwrap(), Some("eth0"))]);
}

#[tokio::test]
async fn link_local_resolver_keeps_its_zone() {
    let resolvers = resolvers_from(&["fe80::1%lo", "fe80::2%1", "2001:db8::1%lo"], seams::real::env()).await;
    // `lo` has index 1 in every network namespace.
    let expected = ["[fe80::1%1]:53", "[fe80::2%1]:53", "[2001:db8::1]:53"].map(|at| at.parse().unwrap());
    assert_eq!(resolvers.list().await, expected);
}
