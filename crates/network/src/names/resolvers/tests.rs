use super::*;
use async_trait::async_trait;
use seams::{Datagrams, Listener, MemoryDisk, Net};
use std::sync::Arc;
use tokio::sync::mpsc;

/// A network on which each resolver's last octet says what it does: 1 is silent, 2 fails, 3 answers another question first.
struct Resolving;

struct Socket {
    answers: mpsc::UnboundedSender<(Vec<u8>, SocketAddr)>,
    inbox: tokio::sync::Mutex<mpsc::UnboundedReceiver<(Vec<u8>, SocketAddr)>>,
}

#[async_trait]
impl Net for Resolving {
    async fn connect(&self, _to: SocketAddr) -> io::Result<BoxStream> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }
    async fn listen(&self, _on: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    async fn bind_udp(&self, _on: SocketAddr) -> io::Result<Box<dyn Datagrams>> {
        let (answers, inbox) = mpsc::unbounded_channel();
        Ok(Box::new(Socket { answers, inbox: inbox.into() }))
    }
}

#[async_trait]
impl Datagrams for Socket {
    async fn send_to(&self, bytes: &[u8], to: SocketAddr) -> io::Result<()> {
        let mut answer = bytes.to_vec();
        answer[2] |= 0x80;
        let SocketAddr::V4(resolver) = to else { panic!("{to}") };
        match resolver.ip().octets()[3] {
            1 => {}
            2 => {
                answer[3] = 2;
                let _ = self.answers.send((answer, to));
            }
            _ => {
                let mut other = answer.clone();
                other[0] ^= 1;
                let _ = self.answers.send((other, to));
                let _ = self.answers.send((answer.clone(), SocketAddr::new(to.ip(), 54)));
                answer[3] = 3;
                let _ = self.answers.send((answer, to));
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

const QUESTION: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x07example\x03com\0\0\x01\0\x01";

/// Those in a `resolv.conf` with these addresses.
async fn listed(resolvers: &[&str], seams: Seams) -> Resolvers {
    let disk = Arc::new(MemoryDisk::default());
    let file = PathBuf::from("/etc/resolv.conf");
    let text: String = resolvers.iter().map(|at| format!("nameserver {at}\n")).collect();
    seams::Disk::write_atomic(&*disk, &file, text.into(), 0o644).await.unwrap();
    Resolvers::new(Seams { disk, ..seams }, file)
}

/// The number and the code of the answer of the first of these that has one.
async fn asked(resolvers: &[&str]) -> Option<([u8; 2], u8)> {
    let resolvers = listed(resolvers, Seams { net: Arc::new(Resolving), ..seams::real::seams() }).await;
    let answer = resolvers.ask(QUESTION, Over::Udp).await?;
    Some(([answer[0], answer[1]], answer[3]))
}

#[tokio::test(start_paused = true)]
async fn the_first_resolver_that_knows_answers_and_others_failures_are_better_than_nothing() {
    const NUMBER: [u8; 2] = [0x12, 0x34];
    assert_eq!(asked(&["192.0.2.3"]).await, Some((NUMBER, 3)), "not the answers to others, or from others");
    assert_eq!(asked(&["192.0.2.1", "192.0.2.2", "192.0.2.3"]).await, Some((NUMBER, 3)));
    assert_eq!(asked(&["192.0.2.2", "192.0.2.1"]).await, Some((NUMBER, 2)));
    let since = Instant::now();
    assert_eq!(asked(&["192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.3"]).await, None, "three are asked at most");
    assert!(since.elapsed() < Duration::from_secs(4), "{:?}", since.elapsed());
}

#[tokio::test(start_paused = true)]
async fn fewer_resolvers_have_more_time_each_and_an_engine_has_the_most() {
    for (silent, each) in [(1, 3600), (2, 1800), (3, 1200)] {
        let since = Instant::now();
        assert_eq!(asked(&vec!["192.0.2.1"; silent]).await, None);
        let took = since.elapsed().as_millis() / silent as u128;
        assert!((each..each + 10).contains(&took), "{silent}: {took}");
    }
    let seams = Seams { net: Arc::new(Resolving), ..seams::real::seams() };
    let since = Instant::now();
    assert_eq!(Resolvers::only(seams, "192.0.2.1:53".parse().unwrap()).ask(QUESTION, Over::Udp).await, None);
    let took = since.elapsed().as_millis();
    assert!(
        (4500..5000).contains(&took),
        "longer than an engine waits for one server, shorter than its client: {took}"
    );
}

#[tokio::test]
async fn there_is_no_answer_where_the_list_of_resolvers_cannot_be_read() {
    let seams = Seams { net: Arc::new(Resolving), ..seams::real::seams() };
    // A directory is no file that could be read.
    let resolvers = Resolvers::new(seams, PathBuf::from(env!("CARGO_MANIFEST_DIR")));
    assert!(resolvers.list().await.is_empty());
    assert_eq!(resolvers.ask(QUESTION, Over::Udp).await, None);
}

#[tokio::test]
async fn a_clients_cookie_stays_here() {
    let with_options = |options: &[u8]| {
        let record: Vec<u8> = [&b"\0\0\x29\x04\xd0\0\0\x80\0\0"[..], &[options.len() as u8], options].concat();
        let mut message = [QUESTION, &record[..]].concat();
        message[11] = 1;
        message
    };
    let cookie = &b"\0\x0a\0\x0812345678"[..];
    let subnet = &b"\0\x08\0\x04\0\x01\0\0"[..];
    let seams = Seams { net: Arc::new(Resolving), ..seams::real::seams() };
    let resolvers = Resolvers::only(seams, "192.0.2.3:53".parse().unwrap());
    for (asked, sent) in [
        (with_options(&[cookie, subnet].concat()), with_options(subnet)),
        (with_options(cookie), with_options(b"")),
        (with_options(subnet), with_options(subnet)),
        // An option that is longer than its record is for others to judge.
        (with_options(&cookie[..7]), with_options(&cookie[..7])),
        (QUESTION.to_vec(), QUESTION.to_vec()),
    ] {
        let answer = resolvers.ask(&asked, Over::Udp).await.unwrap();
        assert_eq!(answer[4..], sent[4..]);
    }
}

#[test]
fn resolvers_are_read_as_the_c_library_does() {
    let text = "# nameserver 192.0.2.9\nsearch example.org\nnameserver 192.0.2.1\noptions ndots:1\nnameserver\t2001:db8::1 \n\
                nameserver nobody\n";
    assert_eq!(listed_in(text), ["192.0.2.1", "2001:db8::1"].map(|at| (at.parse().unwrap(), None)));
    assert_eq!(listed_in(""), [("127.0.0.1".parse().unwrap(), None)]);
    let zones = "nameserver 192.0.2.1%eth0\nnameserver fe80::1%eth0";
    assert_eq!(listed_in(zones), [("fe80::1".parse().unwrap(), Some("eth0"))]);
}

#[tokio::test]
async fn a_resolver_may_be_known_on_one_link_alone() {
    let resolvers = listed(&["fe80::1%lo", "fe80::2%1", "2001:db8::1%lo"], seams::real::seams()).await;
    // In each network namespace the first link is `lo`.
    let expected = ["[fe80::1%1]:53", "[fe80::2%1]:53", "[2001:db8::1]:53"].map(|at| at.parse().unwrap());
    assert_eq!(resolvers.list().await, expected);
}
