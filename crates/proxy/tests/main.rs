//! A proxy between clients and tasks, all on this machine's loopback addresses.

#![allow(clippy::disallowed_methods)] // clients and tasks of its own

mod affinity;
mod connections;
mod flow_control;
mod labels;
mod transparency;

use ca::WebCertificate;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use seams::real::{OsRand, SystemClock, TokioNet};
use seams::{Clock as _, Net as _, Tasks, Threads};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use swarmlite_proxy::{Config, Door, Pem, Proxy, Service, TaskAddress};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The port of all tasks; each has an address of its own.
const PORT: u16 = 18080;

struct World {
    proxy: Arc<Proxy>,
    at: SocketAddr,
    /// The port for TLS.
    tls_at: SocketAddr,
    tasks: Tasks,
}

/// A request's or an answer's head, line by line, and its body where it says how long that is.
struct Message {
    head: Vec<String>,
    body: String,
}

impl World {
    async fn new() -> World {
        let (net, threads) = (Arc::new(TokioNet), Threads::start("proxy").unwrap());
        let proxy = Proxy::new(net, 443, threads, Arc::new(SystemClock), &OsRand).unwrap();
        let (proxy, tasks) = (Arc::new(proxy), Tasks::new());
        let mut at = Vec::new();
        for (port, with_tls) in [(80, false), (443, true)] {
            let listener = TokioNet.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
            at.push(listener.local_addr().unwrap());
            let serving = Arc::clone(&proxy);
            tasks.spawn("door", async move { serving.serve(Door { listener, port, with_tls }).await });
        }
        World { proxy, at: at[0], tls_at: at[1], tasks }
    }

    /// Routes `a.org` to these tasks, of which the first are on this node.
    fn route(&self, here: usize, addresses: &[IpAddr]) {
        let task = |(at, address): (usize, &IpAddr)| TaskAddress { address: *address, is_here: at < here };
        let tasks = addresses.iter().enumerate().map(task).collect();
        self.label(&[("swarmlite.route", "a.org")], tasks);
    }

    /// Has a service with these labels and tasks.
    fn label(&self, labels: &[(&str, &str)], tasks: Vec<TaskAddress>) {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let services = vec![Service { name: "web".into(), labels, port: PORT, tasks }];
        self.proxy.tell(Config { services, ..Config::default() });
    }

    /// A connection for a host, by a client that trusts these certificates.
    async fn tls(&self, host: &str, trusted: &[&str], protocol: &str) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        for pem in trusted {
            roots.add(WebCertificate::parse(pem.as_bytes()).unwrap().key.cert[0].clone()).unwrap();
        }
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let mut config = config.with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        let stream = TcpStream::connect(self.tls_at).await?;
        TlsConnector::from(Arc::new(config)).connect(host.to_owned().try_into().unwrap(), stream).await
    }

    /// A task that answers each request with its own address, and a header for each line of the request.
    async fn task(&self, answer: fn(&Message) -> String) -> IpAddr {
        static LAST: AtomicUsize = AtomicUsize::new(0);
        let number = u8::try_from(LAST.fetch_add(1, Ordering::Relaxed)).unwrap();
        let address = IpAddr::from([127, 80, 0, number + 1]);
        let listener = TcpListener::bind((address, PORT)).await.unwrap();
        let tasks = self.tasks.clone();
        self.tasks.spawn("task", async move {
            while let Ok((stream, _)) = listener.accept().await {
                tasks.spawn("connection", async move {
                    let mut stream = BufReader::new(stream);
                    while let Some(request) = Message::read(&mut stream).await {
                        stream.write_all(answer(&request).as_bytes()).await.unwrap();
                    }
                });
            }
        });
        address
    }

    async fn get(&self, request: &str) -> Message {
        let mut stream = BufReader::new(TcpStream::connect(self.at).await.unwrap());
        ask(&mut stream, request).await
    }
}

async fn ask(stream: &mut BufReader<impl AsyncRead + AsyncWrite + Unpin>, request: &str) -> Message {
    stream.write_all(request.replace('\n', "\r\n").as_bytes()).await.unwrap();
    Message::read(stream).await.expect("an answer")
}

impl Message {
    async fn read(from: &mut BufReader<impl AsyncRead + Unpin>) -> Option<Message> {
        let mut head = Vec::new();
        loop {
            let mut line = String::new();
            if from.read_line(&mut line).await.ok()? == 0 {
                return None;
            }
            match line.trim_end() {
                "" => break,
                line => head.push(line.to_owned()),
            }
        }
        let message = Message { head, body: String::new() };
        let length = message.header("content-length").map_or(0, |length| length.parse().unwrap());
        let mut body = vec![0; length];
        from.read_exact(&mut body).await.ok()?;
        Some(Message { body: String::from_utf8(body).unwrap(), ..message })
    }

    fn header(&self, name: &str) -> Option<&str> {
        let is_it = |line: &&String| line.to_lowercase().starts_with(&format!("{name}:"));
        self.head.iter().find(is_it).map(|line| line.split_once(':').unwrap().1.trim())
    }

    fn status(&self) -> &str {
        self.head[0].split(' ').nth(1).unwrap()
    }
}

fn answer(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Echoes the request, with header names in lower case.
fn all_of_it(request: &Message) -> String {
    let headers = request.head[1..].iter().filter_map(|line| line.split_once(':'));
    let headers: String = headers.map(|(name, value)| format!("{}:{value}\n", name.to_lowercase())).collect();
    answer(&format!("{}\n{headers}{}", request.head[0], request.body))
}

// Promise: proxy-request
#[tokio::test]
async fn a_task_gets_the_request_and_hears_who_asks() {
    let world = World::new().await;
    let task = world.task(all_of_it).await;
    world.route(1, &[task]);
    let got = world
        .get("POST /x/../y?z=1 HTTP/1.1\nHost: A.org:80\nX-Forwarded-For: 1.2.3.4\nContent-Length: 5\nConnection: x\nX: 1\n\nhello")
        .await;
    assert_eq!(got.status(), "200");
    let lines: Vec<&str> = got.body.lines().collect();
    assert_eq!((lines[0], lines.last()), ("POST /y?z=1 HTTP/1.1", Some(&"hello")));
    for expected in ["host: A.org:80", "x-forwarded-for: 127.0.0.1", "x-forwarded-proto: http", "content-length: 5"] {
        assert!(lines.contains(&expected), "{expected}: {}", got.body);
    }
    assert!(!got.body.contains("x: 1") && !got.body.contains("1.2.3.4"), "{}", got.body);
    for (request, expected) in [
        ("GET / HTTP/1.1\nHost: b.org\n\n", "404"),
        ("GET / HTTP/1.1\n\n", "400"),
        ("GET / HTTP/1.1\nHost: a.org\nHost: b.org\n\n", "400"),
        ("CONNECT a.org:80 HTTP/1.1\nHost: a.org\n\n", "400"),
    ] {
        assert_eq!(world.get(request).await.status(), expected, "{request}");
    }
}

// Promise: proxy-client
#[tokio::test]
async fn a_balancer_says_who_its_client_is() {
    let world = World::new().await;
    let task = TaskAddress { address: world.task(all_of_it).await, is_here: true };
    let labels = [("swarmlite.route".to_owned(), "a.org".to_owned())].into();
    let services = vec![Service { name: "web".into(), labels, port: PORT, tasks: vec![task] }];
    let said = "PROXY TCP4 192.0.2.7 127.0.0.1 257 80\nGET / HTTP/1.1\nHost: a.org\n\n";
    let balancers = vec!["127.0.0.0/8".parse().unwrap()];
    world.proxy.tell(Config { services: services.clone(), balancers, ..Config::default() });
    let got = world.get(said).await;
    assert!(got.body.contains("x-forwarded-for: 192.0.2.7"), "{}", got.body);
    world.proxy.tell(Config { services, ..Config::default() });
    assert_eq!(world.get(said).await.status(), "400", "anybody could say so");
}

// Promise: proxy-client
#[tokio::test]
async fn an_http_proxy_says_who_its_client_is() {
    let world = World::new().await;
    let task = TaskAddress { address: world.task(all_of_it).await, is_here: true };
    let labels = [
        ("swarmlite.route", "a.org"),
        ("traefik.http.routers.b.rule", "Host(`b.org`)"),
        ("traefik.http.routers.b.entrypoints", "web"),
    ];
    let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let services = vec![Service { name: "web".into(), labels, port: PORT, tasks: vec![task] }];
    let pem = ca::self_signed("a.org", SystemClock.unix_now(), &OsRand).unwrap();
    let certificates = vec![Pem(pem.clone())];
    let trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    world.proxy.tell(Config { services, certificates, trusted_proxies, ..Config::default() });
    let said = "X-Forwarded-For: 1.2.3.4, 192.0.2.7\nX-Forwarded-Proto";
    for host in ["a.org", "b.org"] {
        let got = world.get(&format!("GET / HTTP/1.1\nHost: {host}\n{said}: https\n\n")).await;
        for expected in ["for: 192.0.2.7", "proto: https", "port: 443"] {
            assert!(got.body.contains(&format!("x-forwarded-{expected}\n")), "{expected}: {:?} {}", got.head, got.body);
        }
    }
    let got = world.get(&format!("GET / HTTP/1.1\nHost: a.org\n{said}: http\n\n")).await;
    assert_eq!(got.header("location"), Some("https://a.org/"));
    let mut stream = BufReader::new(world.tls("a.org", &[&pem], "http/1.1").await.unwrap());
    for host in ["a.org", "b.org"] {
        let got = ask(&mut stream, &format!("GET / HTTP/1.1\nHost: {host}\n\n")).await;
        assert_eq!(got.status(), "200", "it may have one name for all hosts: {host}");
    }
}

/// What a server shows, whoever vouches for it.
#[derive(Debug)]
struct Seen(parking_lot::Mutex<Vec<u8>>);

impl ServerCertVerifier for Seen {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        *self.0.lock() = shown.to_vec();
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verify_tls12_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

// Promise: proxy-certificate
#[tokio::test]
async fn an_authority_is_shown_what_it_wants_to_see() {
    let world = World::new().await;
    let seen = Arc::new(Seen(parking_lot::Mutex::default()));
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let verifier = Arc::clone(&seen) as Arc<dyn ServerCertVerifier>;
    let mut config = config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
    let looking = async {
        let stream = TcpStream::connect(world.tls_at).await.unwrap();
        let stream = TlsConnector::from(Arc::new(config)).connect("c.org".try_into().unwrap(), stream).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"acme-tls/1"[..]));
    };
    let telling = async {
        // The authority may be quicker than the managers.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let answers = [("c.org:443".to_owned(), "token.key".to_owned())].into();
        world.proxy.tell(Config { answers, ..Config::default() });
    };
    tokio::join!(looking, telling);
    // RFC 8737, 3: SHA-256 of the key authorization, in an octet string.
    let digest = ring::digest::digest(&ring::digest::SHA256, b"token.key");
    let expected = [&[0x04, 0x20][..], digest.as_ref()].concat();
    assert!(seen.0.lock().windows(expected.len()).any(|part| part == expected));
}

// Promise: proxy-grpc
#[tokio::test]
async fn a_call_of_grpc_gets_its_trailers() {
    let world = World::new().await;
    let listener = TcpListener::bind(("127.80.4.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    let tasks = world.tasks.clone();
    world.tasks.spawn("task", async move {
        while let Ok((stream, _)) = listener.accept().await {
            tasks.spawn("connection", answer_calls(stream));
        }
    });
    world.route(1, &[address]);
    call(&world, TcpStream::connect(world.at).await.unwrap(), "http", "http").await;
    let pem = ca::self_signed("a.org", SystemClock.unix_now(), &OsRand).unwrap();
    let labels = [("swarmlite.route".to_owned(), "a.org".to_owned())].into();
    let tasks = vec![TaskAddress { address, is_here: true }];
    let services = vec![Service { name: "rpc".into(), labels, port: PORT, tasks }];
    world.proxy.tell(Config { services, certificates: vec![Pem(pem.clone())], ..Config::default() });
    call(&world, world.tls("a.org", &[&pem], "h2").await.unwrap(), "https", "http").await;
}

/// A task's part: says what it was asked for.
async fn answer_calls(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
    let answer = hyper::service::service_fn(|request: http::Request<hyper::body::Incoming>| async move {
        let said = format!("{} {:?} {:?}", request.uri(), request.version(), request.headers().get("te"));
        let trailers: http::HeaderMap = [("grpc-status".parse().unwrap(), "0".parse().unwrap())].into_iter().collect();
        let frames = [
            Ok::<_, std::io::Error>(http_body::Frame::data(bytes::Bytes::from(said))),
            Ok(http_body::Frame::trailers(trailers)),
        ];
        let body = http_body_util::StreamBody::new(futures::stream::iter(frames));
        Ok::<_, std::io::Error>(http::Response::new(body))
    });
    let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    drop(serving.serve_connection(TokioIo::new(stream), answer).await);
}

/// Calls a task three times on one connection, which speaks the first scheme; the task is to hear the second.
async fn call(
    world: &World,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    scheme: &str,
    to_task: &str,
) {
    let stream = TokioIo::new(stream);
    let (mut client, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    world.tasks.spawn("connection", async move { connection.await.unwrap() });
    for _ in 0..3 {
        let request = http::Request::post(format!("{scheme}://a.org/pkg.Service/Call"));
        let request = request.header("content-type", "application/grpc+proto").header("te", "trailers");
        let got = client.send_request(request.body("call".to_owned()).unwrap()).await.unwrap();
        let got = http_body_util::BodyExt::collect(got.into_body()).await.unwrap();
        assert_eq!(got.trailers().unwrap()["grpc-status"], "0");
        let body = String::from_utf8(got.to_bytes().to_vec()).unwrap();
        assert_eq!(body, format!("{to_task}://a.org/pkg.Service/Call HTTP/2.0 Some(\"trailers\")"));
    }
}

// Promise: proxy-tasks
#[tokio::test]
async fn a_request_goes_to_a_task_that_takes_it() {
    let world = World::new().await;
    let (one, two) = (world.task(|_| answer("one")).await, world.task(|_| answer("two")).await);
    let nobody: IpAddr = "127.80.1.1".parse().unwrap();
    let get = || async { world.get("GET / HTTP/1.1\nHost: a.org\n\n").await.body };
    world.route(1, &[one, two]);
    for _ in 0..4 {
        assert_eq!(get().await, "one", "it is on this node, and has nothing else to do");
    }
    world.route(0, &[one, two]);
    let mut others = vec![get().await, get().await];
    others.sort();
    assert_eq!(others, ["one", "two"], "by turns");
    world.route(1, &[nobody, two]);
    for _ in 0..4 {
        assert_eq!(get().await, "two", "the nearer one takes no connections");
    }
}

// Promise: proxy-tasks
#[tokio::test]
async fn a_request_waits_while_the_only_task_is_replaced() {
    let world = World::new().await;
    let task = world.task(|_| answer("new")).await;
    world.route(0, &[]);
    let asking = world.get("GET / HTTP/1.1\nHost: a.org\n\n");
    let replacing = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        world.route(0, &[task]);
    };
    assert_eq!(tokio::join!(asking, replacing).0.body, "new");
}

// Promise: proxy-tasks
#[tokio::test]
async fn a_connection_that_a_task_has_closed_costs_no_request() {
    let world = World::new().await;
    // It says that it goes on, and does not.
    let listener = TcpListener::bind(("127.80.2.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    world.tasks.spawn("task", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            Message::read(&mut stream).await.unwrap();
            stream.write_all(answer("x").as_bytes()).await.unwrap();
        }
    });
    world.route(0, &[address]);
    let mut client = BufReader::new(TcpStream::connect(world.at).await.unwrap());
    for _ in 0..20 {
        let got = ask(&mut client, "POST / HTTP/1.1\nHost: a.org\nContent-Length: 1\n\nx").await;
        assert_eq!(got.status(), "200", "{}", got.body);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

// Promise: proxy-upgrade
#[tokio::test]
async fn an_answer_begins_before_the_request_has_ended() {
    let world = World::new().await;
    let address = IpAddr::from([127, 81, 0, 2]);
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    world.tasks.spawn("echo", async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
        let (mut from, mut to) = tokio::io::split(stream);
        to.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n").await.unwrap();
        tokio::io::copy(&mut from, &mut to).await.unwrap();
    });
    world.route(1, &[address]);
    let mut stream = BufReader::new(TcpStream::connect(world.at).await.unwrap());
    stream.write_all(b"POST / HTTP/1.1\r\nHost: a.org\r\nContent-Length: 10\r\n\r\n").await.unwrap();
    while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
    for piece in [b"hello", b"world"] {
        stream.write_all(piece).await.unwrap();
        let mut echo = [0; 5];
        stream.read_exact(&mut echo).await.unwrap();
        assert_eq!(&echo, piece);
    }
}

// Promise: proxy-early
#[tokio::test]
async fn a_task_that_answers_early_and_reads_no_more_holds_nobody() {
    let world = World::new().await;
    let address = IpAddr::from([127, 81, 0, 4]);
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    let (answered, answer_read) = tokio::sync::oneshot::channel();
    let (ended, end) = tokio::sync::oneshot::channel();
    world.tasks.spawn("task", async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
        stream.write_all(b"HTTP/1.1 413 Content Too Large\r\ncontent-length: 8\r\n\r\ntoo long").await.unwrap();
        answer_read.await.unwrap();
        // What is in the buffers, and then the end.
        let _reset = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        ended.send(()).unwrap();
    });
    world.route(1, &[address]);
    // More than all buffers on the way take.
    let body = vec![b'x'; 64 << 20];
    let mut client = BufReader::new(TcpStream::connect(world.at).await.unwrap());
    let head = format!("POST / HTTP/1.1\r\nHost: a.org\r\nContent-Length: {}\r\n\r\n", body.len());
    client.write_all(head.as_bytes()).await.unwrap();
    client.write_all(&body).await.unwrap();
    let got = Message::read(&mut client).await.unwrap();
    assert_eq!((got.status(), got.body.as_str()), ("413", "too long"));
    answered.send(()).unwrap();
    end.await.unwrap();
}

#[tokio::test]
async fn a_connection_that_no_request_comes_for_is_closed() {
    let world = World::new().await;
    let address = IpAddr::from([127, 81, 0, 3]);
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    let (ended, end) = tokio::sync::oneshot::channel();
    world.tasks.spawn("task", async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        while let Some(request) = Message::read(&mut stream).await {
            stream.write_all(all_of_it(&request).as_bytes()).await.unwrap();
        }
        ended.send(()).unwrap();
    });
    world.route(1, &[address]);
    let mut client = BufReader::new(TcpStream::connect(world.at).await.unwrap());
    for _ in 0..3 {
        assert_eq!(ask(&mut client, "GET / HTTP/1.1\nHost: a.org\n\n").await.status(), "200");
    }
    end.await.unwrap();
}

#[tokio::test]
async fn another_protocol_goes_on_both_ways() {
    let world = World::new().await;
    let task = world
        .task(|request| {
            // What follows is no head of a request: the next one is what the client says then.
            match request.header("upgrade") {
                Some(protocol) => {
                    format!("HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: {protocol}\r\n\r\n")
                }
                None => format!("{}!\n", request.head[0]),
            }
        })
        .await;
    world.route(0, &[task]);
    let mut client = BufReader::new(TcpStream::connect(world.at).await.unwrap());
    let got = ask(&mut client, "GET / HTTP/1.1\nHost: a.org\nConnection: Upgrade\nUpgrade: echo\n\n").await;
    assert_eq!((got.status(), got.header("upgrade")), ("101", Some("echo")));
    client.write_all(b"hello\r\n\r\n").await.unwrap();
    let mut line = String::new();
    client.read_line(&mut line).await.unwrap();
    assert_eq!(line, "hello!\n");
}

// Promise: proxy-tasks
#[tokio::test]
async fn who_goes_on_with_another_protocol_keeps_its_task_busy() {
    fn switch(task: &str) -> String {
        let head = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo";
        format!("{head}\r\nx-task: {task}\r\n\r\n")
    }
    let world = World::new().await;
    let (here, there) = (world.task(|_| switch("here")).await, world.task(|_| switch("there")).await);
    world.route(1, &[here, there]);
    let mut clients = Vec::new();
    for (turn, expected) in ["here", "there", "here", "there", "here", "there"].into_iter().enumerate() {
        if turn == 4 {
            // Its node has missed a few pulses.
            world.route(0, &[there]);
            world.route(1, &[here, there]);
        }
        let mut client = BufReader::new(TcpStream::connect(world.at).await.unwrap());
        let got = ask(&mut client, "GET / HTTP/1.1\nHost: a.org\nConnection: Upgrade\nUpgrade: echo\n\n").await;
        assert_eq!((got.status(), got.header("x-task")), ("101", Some(expected)));
        clients.push(client);
    }
}

// Promise: rollout-lost
#[tokio::test]
async fn whoever_waits_for_a_task_that_is_gone_hears_so() {
    let world = World::new().await;
    let address = IpAddr::from([127, 81, 0, 5]);
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    let (asked, mut requests) = tokio::sync::mpsc::unbounded_channel();
    world.tasks.spawn("task", async move {
        let mut silent = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            if Message::read(&mut stream).await.unwrap().header("upgrade").is_some() {
                let head = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n";
                stream.write_all(head.as_bytes()).await.unwrap();
            }
            asked.send(()).unwrap();
            silent.push(stream);
        }
    });
    world.route(0, &[address]);
    let mut tunnel = BufReader::new(TcpStream::connect(world.at).await.unwrap());
    let got = ask(&mut tunnel, "GET / HTTP/1.1\nHost: a.org\nConnection: Upgrade\nUpgrade: echo\n\n").await;
    assert_eq!(got.status(), "101");
    requests.recv().await.unwrap();
    let losing = async {
        requests.recv().await.unwrap();
        world.proxy.tell(Config::default());
        world.proxy.tell_containers(Some(&BTreeSet::new()));
    };
    let (got, ()) = tokio::join!(world.get("GET / HTTP/1.1\nHost: a.org\n\n"), losing);
    assert_eq!(got.status(), "502");
    assert_eq!(tunnel.read_line(&mut String::new()).await.unwrap(), 0, "it has ended, too");
}

// Promise: proxy-update
#[tokio::test]
async fn what_is_under_way_ends_before_the_proxy_does() {
    let world = World::new().await;
    let listener = TcpListener::bind(("127.80.3.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    let asked = Arc::new(tokio::sync::Notify::new());
    let says = Arc::clone(&asked);
    world.tasks.spawn("task", async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        Message::read(&mut stream).await.unwrap();
        says.notify_one();
        tokio::time::sleep(Duration::from_millis(300)).await;
        stream.write_all(answer("late").as_bytes()).await.unwrap();
    });
    world.route(0, &[address]);
    let stopping = async {
        asked.notified().await;
        world.proxy.stop(Duration::from_secs(10)).await;
    };
    let asking = world.get("GET / HTTP/1.1\nHost: a.org\n\n");
    assert_eq!(tokio::join!(asking, stopping).0.body, "late");
}

// Promise: proxy-certificate
#[tokio::test]
async fn a_host_is_served_with_its_certificate_and_without_tls_no_more() {
    let world = World::new().await;
    let task = world.task(all_of_it).await;
    world.route(0, &[task]);
    let plain = "GET /x?y=z HTTP/1.1\nHost: a.org\n\n";
    assert_eq!(world.get(plain).await.status(), "200", "until there is a certificate");
    let [a, b] = ["a.org", "b.org"].map(|name| ca::self_signed(name, SystemClock.unix_now(), &OsRand).unwrap());
    assert!(world.tls("a.org", &[&a], "http/1.1").await.is_err(), "it has none yet");
    let route = |host: &str| Service {
        name: host.into(),
        labels: [("swarmlite.route".to_owned(), host.to_owned())].into(),
        port: PORT,
        tasks: vec![TaskAddress { address: task, is_here: true }],
    };
    let certificates = vec![Pem(a.clone()), Pem(b.clone()), Pem("noise".into())];
    let answers = [("token".to_owned(), "token.key".to_owned())].into();
    let services = vec![route("a.org"), route("b.org")];
    world.proxy.tell(Config { services, certificates, answers, ..Config::default() });
    let asked = world.get("GET /.well-known/acme-challenge/token HTTP/1.1\nHost: c.org\n\n").await;
    assert_eq!((asked.status(), asked.body.trim()), ("200", "token.key"), "an authority comes without TLS");

    let got = world.get(plain).await;
    assert_eq!((got.status(), got.header("location")), ("308", Some("https://a.org/x?y=z")));
    let mut stream = BufReader::new(world.tls("a.org", &[&a], "http/1.1").await.unwrap());
    let got = ask(&mut stream, plain).await;
    let asked = ask(&mut stream, "GET /.well-known/acme-challenge/token HTTP/1.1\nHost: a.org\n\n").await;
    assert_eq!((asked.status(), asked.body.trim()), ("200", "token.key"), "or is sent to the page with it");
    assert!(
        got.body.contains("x-forwarded-proto: https") && got.body.contains("x-forwarded-port: 443"),
        "{}",
        got.body
    );
    let other = ask(&mut stream, "GET / HTTP/1.1\nHost: b.org\n\n").await;
    assert_eq!(other.status(), "421", "another host has another certificate");

    let stream = TokioIo::new(world.tls("b.org", &[&a, &b], "h2").await.unwrap());
    let (mut client, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    world.tasks.spawn("connection", async move { connection.await.unwrap() });
    let request = http::Request::get("https://b.org/h2").header("cookie", "a=1").header("cookie", "b=2");
    let got = client.send_request(request.body(String::new()).unwrap()).await.unwrap();
    let body = http_body_util::BodyExt::collect(got.into_body()).await.unwrap().to_bytes();
    let body = String::from_utf8(body.to_vec()).unwrap();
    for expected in ["GET /h2 HTTP/1.1", "host: b.org", "cookie: a=1; b=2"] {
        assert!(body.contains(expected), "{expected}: {body}");
    }
}
