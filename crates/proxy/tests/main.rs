//! Integration tests of the reverse proxy, and the helpers that the test modules share. The proxy, its clients and its
//! backends all use loopback addresses. Each backend stands in for a task of a swarm service.

#![allow(clippy::disallowed_methods)] // the tests use real sockets

mod affinity;
mod closing_tasks;
mod connections;
mod failover;
mod flow_control;
mod labels;
mod responses;
mod tls_routes;
mod traffic;
mod transparency;

use ca::WebCertificate;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use seams::real::{OsRand, SystemClock, TokioNet};
use seams::{Clock as _, Net as _, Tasks, ThreadPerCore};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use swarmlite_proxy::{Config, EntryPoint, Pem, Proxy, Service, TaskAddress};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The port of all backends. Each has a separate address.
const PORT: u16 = 18080;

struct TestProxy {
    proxy: Arc<Proxy>,
    http_address: SocketAddr,
    https_address: SocketAddr,
    tasks: Tasks,
}

/// An HTTP message: the lines of its head, and its body if it has a `Content-Length`.
struct Message {
    head: Vec<String>,
    body: String,
}

impl TestProxy {
    async fn new() -> TestProxy {
        let (net, threads) = (Arc::new(TokioNet), ThreadPerCore::start("proxy").unwrap());
        let proxy = Proxy::new(net, 443, threads, Arc::new(SystemClock), &OsRand).unwrap();
        let (proxy, tasks) = (Arc::new(proxy), Tasks::new());
        let mut at = Vec::new();
        for (port, with_tls) in [(80, false), (443, true)] {
            let listener = TokioNet.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
            at.push(listener.local_addr().unwrap());
            let serving = Arc::clone(&proxy);
            tasks.spawn("entry point", async move { serving.serve(EntryPoint { listener, port, with_tls }).await });
        }
        TestProxy { proxy, http_address: at[0], https_address: at[1], tasks }
    }

    /// Routes `a.org` to these tasks. The first `local_count` tasks are on the proxy's node.
    fn route(&self, local_count: usize, addresses: &[IpAddr]) {
        let task = |(at, address): (usize, &IpAddr)| TaskAddress { address: *address, is_local: at < local_count };
        let tasks = addresses.iter().enumerate().map(task).collect();
        self.set_service(&[("swarmlite.route", "a.org")], tasks);
    }

    /// Configures one service with these labels and tasks.
    fn set_service(&self, labels: &[(&str, &str)], tasks: Vec<TaskAddress>) {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let services = vec![Service { name: "web".into(), labels, port: PORT, tasks }];
        self.proxy.configure(Config { services, ..Config::default() });
    }

    /// Opens a TLS connection for `host`. The client trusts the `trusted` certificates and offers the ALPN `protocol`.
    async fn tls(&self, host: &str, trusted: &[&str], protocol: &str) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        for pem in trusted {
            roots.add(WebCertificate::parse(pem.as_bytes()).unwrap().key.cert[0].clone()).unwrap();
        }
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let mut config = config.with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        let stream = TcpStream::connect(self.https_address).await?;
        TlsConnector::from(Arc::new(config)).connect(host.to_owned().try_into().unwrap(), stream).await
    }

    /// Starts a backend that responds to each request with `respond`, and returns its address.
    async fn spawn_backend(&self, respond: fn(&Message) -> String) -> IpAddr {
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
                        stream.write_all(respond(&request).as_bytes()).await.unwrap();
                    }
                });
            }
        });
        address
    }

    async fn get(&self, request: &str) -> Message {
        let mut stream = BufReader::new(TcpStream::connect(self.http_address).await.unwrap());
        send_request(&mut stream, request).await
    }
}

async fn send_request(stream: &mut BufReader<impl AsyncRead + AsyncWrite + Unpin>, request: &str) -> Message {
    stream.write_all(request.replace('\n', "\r\n").as_bytes()).await.unwrap();
    Message::read(stream).await.expect("a response")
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
        let has_name = |line: &&String| line.to_lowercase().starts_with(&format!("{name}:"));
        self.head.iter().find(has_name).map(|line| line.split_once(':').unwrap().1.trim())
    }

    fn status(&self) -> &str {
        self.head[0].split(' ').nth(1).unwrap()
    }
}

/// Builds a service with local tasks. `labels` has one `key=value` pair on each line.
fn service(name: &str, labels: &str, tasks: &[IpAddr]) -> Service {
    let labels = labels.lines().filter_map(|line| line.trim().split_once('='));
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let tasks = tasks.iter().map(|address| TaskAddress { address: *address, is_local: true }).collect();
    Service { name: name.into(), labels, port: PORT, tasks }
}

fn ok_response(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Echoes the request, with header names in lower case.
fn echo_request(request: &Message) -> String {
    let headers = request.head[1..].iter().filter_map(|line| line.split_once(':'));
    let headers: String = headers.map(|(name, value)| format!("{}:{value}\n", name.to_lowercase())).collect();
    ok_response(&format!("{}\n{headers}{}", request.head[0], request.body))
}

// Promise: proxy-request
#[tokio::test]
async fn backend_gets_request_with_forwarding_headers() {
    let world = TestProxy::new().await;
    let task = world.spawn_backend(echo_request).await;
    world.route(1, &[task]);
    let response = world
        .get("POST /x/../y?z=1 HTTP/1.1\nHost: A.org:80\nX-Forwarded-For: 1.2.3.4\nContent-Length: 5\nConnection: x\nX: 1\n\nhello")
        .await;
    assert_eq!(response.status(), "200");
    let lines: Vec<&str> = response.body.lines().collect();
    assert_eq!((lines[0], lines.last()), ("POST /y?z=1 HTTP/1.1", Some(&"hello")));
    for expected in ["host: A.org:80", "x-forwarded-for: 127.0.0.1", "x-forwarded-proto: http", "content-length: 5"] {
        assert!(lines.contains(&expected), "{expected}: {}", response.body);
    }
    assert!(!response.body.contains("x: 1") && !response.body.contains("1.2.3.4"), "{}", response.body);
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
async fn proxy_protocol_supplies_client_address() {
    let world = TestProxy::new().await;
    let task = TaskAddress { address: world.spawn_backend(echo_request).await, is_local: true };
    let labels = [("swarmlite.route".to_owned(), "a.org".to_owned())].into();
    let services = vec![Service { name: "web".into(), labels, port: PORT, tasks: vec![task] }];
    let text = "PROXY TCP4 192.0.2.7 127.0.0.1 257 80\nGET / HTTP/1.1\nHost: a.org\n\n";
    let balancers = vec!["127.0.0.0/8".parse().unwrap()];
    world.proxy.configure(Config { services: services.clone(), balancers, ..Config::default() });
    let response = world.get(text).await;
    assert!(response.body.contains("x-forwarded-for: 192.0.2.7"), "{}", response.body);
    world.proxy.configure(Config { services, ..Config::default() });
    assert_eq!(world.get(text).await.status(), "400", "only listed load balancers may use the PROXY protocol");
}

// Promise: proxy-client
#[tokio::test]
async fn trusted_proxy_headers_are_honored() {
    let world = TestProxy::new().await;
    let task = TaskAddress { address: world.spawn_backend(echo_request).await, is_local: true };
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
    world.proxy.configure(Config { services, certificates, trusted_proxies, ..Config::default() });
    let text = "X-Forwarded-For: 1.2.3.4, 192.0.2.7\nX-Forwarded-Proto";
    for host in ["a.org", "b.org"] {
        let response = world.get(&format!("GET / HTTP/1.1\nHost: {host}\n{text}: https\n\n")).await;
        for expected in ["for: 192.0.2.7", "proto: https", "port: 443"] {
            assert!(
                response.body.contains(&format!("x-forwarded-{expected}\n")),
                "{expected}: {:?} {}",
                response.head,
                response.body
            );
        }
    }
    let response = world.get(&format!("GET / HTTP/1.1\nHost: a.org\n{text}: http\n\n")).await;
    assert_eq!(response.header("location"), Some("https://a.org/"));
    let mut stream = BufReader::new(world.tls("a.org", &[&pem], "http/1.1").await.unwrap());
    for host in ["a.org", "b.org"] {
        let response = send_request(&mut stream, &format!("GET / HTTP/1.1\nHost: {host}\n\n")).await;
        assert_eq!(response.status(), "200", "a trusted proxy may use one server name for all hosts: {host}");
    }
}

/// Accepts any server certificate and records it.
#[derive(Debug)]
struct RecordingVerifier(parking_lot::Mutex<Vec<u8>>);

impl ServerCertVerifier for RecordingVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        *self.0.lock() = certificate.to_vec();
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
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verify_tls12_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

// Promise: proxy-certificate
#[tokio::test]
async fn serves_tls_alpn_challenge() {
    let world = TestProxy::new().await;
    let recorder = Arc::new(RecordingVerifier(parking_lot::Mutex::default()));
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let verifier = Arc::clone(&recorder) as Arc<dyn ServerCertVerifier>;
    let mut config = config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
    let validating = async {
        let stream = TcpStream::connect(world.https_address).await.unwrap();
        let stream = TlsConnector::from(Arc::new(config)).connect("c.org".try_into().unwrap(), stream).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"acme-tls/1"[..]));
    };
    let configuring = async {
        // Delay the configuration, to simulate an ACME server that connects before the proxy has the challenge
        // response.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let answers = [("c.org:443".to_owned(), "token.key".to_owned())].into();
        world.proxy.configure(Config { acme_responses: answers, ..Config::default() });
    };
    tokio::join!(validating, configuring);
    // The certificate must contain the SHA-256 digest of the key authorization as a DER octet string (RFC 8737, 3).
    let digest = ring::digest::digest(&ring::digest::SHA256, b"token.key");
    let expected = [&[0x04, 0x20][..], digest.as_ref()].concat();
    assert!(recorder.0.lock().windows(expected.len()).any(|part| part == expected));
}

// Promise: proxy-grpc
#[tokio::test]
async fn grpc_trailers_reach_the_client() {
    let world = TestProxy::new().await;
    let listener = TcpListener::bind(("127.80.4.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    let tasks = world.tasks.clone();
    world.tasks.spawn("task", async move {
        while let Ok((stream, _)) = listener.accept().await {
            tasks.spawn("connection", serve_grpc(stream));
        }
    });
    world.route(1, &[address]);
    call(&world, TcpStream::connect(world.http_address).await.unwrap(), "http", "http").await;
    let pem = ca::self_signed("a.org", SystemClock.unix_now(), &OsRand).unwrap();
    let labels = [("swarmlite.route".to_owned(), "a.org".to_owned())].into();
    let tasks = vec![TaskAddress { address, is_local: true }];
    let services = vec![Service { name: "rpc".into(), labels, port: PORT, tasks }];
    world.proxy.configure(Config { services, certificates: vec![Pem(pem.clone())], ..Config::default() });
    call(&world, world.tls("a.org", &[&pem], "h2").await.unwrap(), "https", "http").await;
}

/// Serves a gRPC backend connection that echoes the request's URI, version and `TE` header.
async fn serve_grpc(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
    let service = hyper::service::service_fn(|request: http::Request<hyper::body::Incoming>| async move {
        let text = format!("{} {:?} {:?}", request.uri(), request.version(), request.headers().get("te"));
        let trailers: http::HeaderMap = [("grpc-status".parse().unwrap(), "0".parse().unwrap())].into_iter().collect();
        let frames = [
            Ok::<_, std::io::Error>(http_body::Frame::data(bytes::Bytes::from(text))),
            Ok(http_body::Frame::trailers(trailers)),
        ];
        let body = http_body_util::StreamBody::new(futures::stream::iter(frames));
        Ok::<_, std::io::Error>(http::Response::new(body))
    });
    let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    drop(serving.serve_connection(TokioIo::new(stream), service).await);
}

/// Makes three gRPC calls with `scheme` on one connection, and checks that the backend sees `backend_scheme`.
async fn call(
    world: &TestProxy,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    scheme: &str,
    backend_scheme: &str,
) {
    let stream = TokioIo::new(stream);
    let (mut client, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    world.tasks.spawn("connection", async move { connection.await.unwrap() });
    for _ in 0..3 {
        let request = http::Request::post(format!("{scheme}://a.org/pkg.Service/Call"));
        let request = request.header("content-type", "application/grpc+proto").header("te", "trailers");
        let response = client.send_request(request.body("call".to_owned()).unwrap()).await.unwrap();
        let response = http_body_util::BodyExt::collect(response.into_body()).await.unwrap();
        assert_eq!(response.trailers().unwrap()["grpc-status"], "0");
        let body = String::from_utf8(response.to_bytes().to_vec()).unwrap();
        assert_eq!(body, format!("{backend_scheme}://a.org/pkg.Service/Call HTTP/2.0 Some(\"trailers\")"));
    }
}

// Promise: proxy-tasks
#[tokio::test]
async fn prefers_local_task_and_fails_over() {
    let world = TestProxy::new().await;
    let (one, two) =
        (world.spawn_backend(|_| ok_response("one")).await, world.spawn_backend(|_| ok_response("two")).await);
    let unreachable: IpAddr = "127.80.1.1".parse().unwrap();
    let get = || async { world.get("GET / HTTP/1.1\nHost: a.org\n\n").await.body };
    world.route(1, &[one, two]);
    for _ in 0..4 {
        assert_eq!(get().await, "one", "an idle local task is preferred");
    }
    world.route(0, &[one, two]);
    let mut others = vec![get().await, get().await];
    others.sort();
    assert_eq!(others, ["one", "two"], "remote tasks alternate");
    world.route(1, &[unreachable, two]);
    for _ in 0..4 {
        assert_eq!(get().await, "two", "the local task refuses connections");
    }
}

// Promise: proxy-tasks
#[tokio::test]
async fn request_waits_for_replacement_task() {
    let world = TestProxy::new().await;
    let task = world.spawn_backend(|_| ok_response("new")).await;
    world.route(0, &[]);
    let requesting = world.get("GET / HTTP/1.1\nHost: a.org\n\n");
    let replacing = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        world.route(0, &[task]);
    };
    assert_eq!(tokio::join!(requesting, replacing).0.body, "new");
}

// Promise: proxy-tasks
#[tokio::test]
async fn closed_backend_connection_loses_no_request() {
    let world = TestProxy::new().await;
    // The backend closes each connection without sending `Connection: close`.
    let listener = TcpListener::bind(("127.80.2.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    world.tasks.spawn("task", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            Message::read(&mut stream).await.unwrap();
            stream.write_all(ok_response("x").as_bytes()).await.unwrap();
        }
    });
    world.route(0, &[address]);
    let mut client = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
    for _ in 0..20 {
        let response = send_request(&mut client, "POST / HTTP/1.1\nHost: a.org\nContent-Length: 1\n\nx").await;
        assert_eq!(response.status(), "200", "{}", response.body);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

// Promise: proxy-upgrade
#[tokio::test]
async fn request_and_response_stream_concurrently() {
    let world = TestProxy::new().await;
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
    let mut stream = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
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
async fn early_response_does_not_block_upload() {
    let world = TestProxy::new().await;
    let address = IpAddr::from([127, 81, 0, 4]);
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    let (answered, answer_read) = tokio::sync::oneshot::channel();
    let (ended, end) = tokio::sync::oneshot::channel();
    world.tasks.spawn("task", async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
        stream.write_all(b"HTTP/1.1 413 Content Too Large\r\ncontent-length: 8\r\n\r\ntoo long").await.unwrap();
        answer_read.await.unwrap();
        // Read the buffered data until the proxy closes the connection.
        let _reset = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        ended.send(()).unwrap();
    });
    world.route(1, &[address]);
    // The body does not fit in the socket and proxy buffers, so the write completes only if the proxy drains it.
    let body = vec![b'x'; 64 << 20];
    let mut client = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
    let head = format!("POST / HTTP/1.1\r\nHost: a.org\r\nContent-Length: {}\r\n\r\n", body.len());
    client.write_all(head.as_bytes()).await.unwrap();
    client.write_all(&body).await.unwrap();
    let response = Message::read(&mut client).await.unwrap();
    assert_eq!((response.status(), response.body.as_str()), ("413", "too long"));
    answered.send(()).unwrap();
    end.await.unwrap();
}

#[tokio::test]
async fn idle_backend_connection_is_closed() {
    let world = TestProxy::new().await;
    let address = IpAddr::from([127, 81, 0, 3]);
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    let (ended, end) = tokio::sync::oneshot::channel();
    world.tasks.spawn("task", async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        while let Some(request) = Message::read(&mut stream).await {
            stream.write_all(echo_request(&request).as_bytes()).await.unwrap();
        }
        ended.send(()).unwrap();
    });
    world.route(1, &[address]);
    let mut client = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
    for _ in 0..3 {
        assert_eq!(send_request(&mut client, "GET / HTTP/1.1\nHost: a.org\n\n").await.status(), "200");
    }
    end.await.unwrap();
}

#[tokio::test]
async fn upgraded_connection_is_bidirectional() {
    let world = TestProxy::new().await;
    let task = world
        .spawn_backend(|request| {
            // After the upgrade, the backend echoes the client's next message.
            match request.header("upgrade") {
                Some(protocol) => {
                    format!("HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: {protocol}\r\n\r\n")
                }
                None => format!("{}!\n", request.head[0]),
            }
        })
        .await;
    world.route(0, &[task]);
    let mut client = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
    let response =
        send_request(&mut client, "GET / HTTP/1.1\nHost: a.org\nConnection: Upgrade\nUpgrade: echo\n\n").await;
    assert_eq!((response.status(), response.header("upgrade")), ("101", Some("echo")));
    client.write_all(b"hello\r\n\r\n").await.unwrap();
    let mut line = String::new();
    client.read_line(&mut line).await.unwrap();
    assert_eq!(line, "hello!\n");
}

// Promise: proxy-tasks
#[tokio::test]
async fn upgraded_connection_counts_as_load() {
    fn switch(task: &str) -> String {
        let head = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo";
        format!("{head}\r\nx-task: {task}\r\n\r\n")
    }
    let world = TestProxy::new().await;
    let (here, there) = (world.spawn_backend(|_| switch("here")).await, world.spawn_backend(|_| switch("there")).await);
    world.route(1, &[here, there]);
    let mut clients = Vec::new();
    for (turn, expected) in ["here", "there", "here", "there", "here", "there"].into_iter().enumerate() {
        if turn == 4 {
            // Remove the local task and add it again, as happens when its node misses a few heartbeats.
            world.route(0, &[there]);
            world.route(1, &[here, there]);
        }
        let mut client = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
        let response =
            send_request(&mut client, "GET / HTTP/1.1\nHost: a.org\nConnection: Upgrade\nUpgrade: echo\n\n").await;
        assert_eq!((response.status(), response.header("x-task")), ("101", Some(expected)));
        clients.push(client);
    }
}

// Promise: rollout-lost
#[tokio::test]
async fn requests_fail_when_container_is_gone() {
    let world = TestProxy::new().await;
    let address = IpAddr::from([127, 81, 0, 5]);
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    let (received, mut requests) = tokio::sync::mpsc::unbounded_channel();
    world.tasks.spawn("task", async move {
        let mut silent = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            if Message::read(&mut stream).await.unwrap().header("upgrade").is_some() {
                let head = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n";
                stream.write_all(head.as_bytes()).await.unwrap();
            }
            received.send(()).unwrap();
            silent.push(stream);
        }
    });
    world.route(0, &[address]);
    let mut tunnel = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
    let response =
        send_request(&mut tunnel, "GET / HTTP/1.1\nHost: a.org\nConnection: Upgrade\nUpgrade: echo\n\n").await;
    assert_eq!(response.status(), "101");
    requests.recv().await.unwrap();
    let losing = async {
        requests.recv().await.unwrap();
        world.proxy.configure(Config::default());
        world.proxy.set_containers(Some(&BTreeSet::new()));
    };
    let (response, ()) = tokio::join!(world.get("GET / HTTP/1.1\nHost: a.org\n\n"), losing);
    assert_eq!(response.status(), "502");
    assert_eq!(tunnel.read_line(&mut String::new()).await.unwrap(), 0, "the tunnel is closed too");
}

// Promise: proxy-update
#[tokio::test]
async fn shutdown_waits_for_requests_in_flight() {
    let world = TestProxy::new().await;
    let listener = TcpListener::bind(("127.80.3.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    let received = Arc::new(tokio::sync::Notify::new());
    let notifier = Arc::clone(&received);
    world.tasks.spawn("task", async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        Message::read(&mut stream).await.unwrap();
        notifier.notify_one();
        tokio::time::sleep(Duration::from_millis(300)).await;
        stream.write_all(ok_response("late").as_bytes()).await.unwrap();
    });
    world.route(0, &[address]);
    let stopping = async {
        received.notified().await;
        world.proxy.stop(Duration::from_secs(10)).await;
    };
    let requesting = world.get("GET / HTTP/1.1\nHost: a.org\n\n");
    assert_eq!(tokio::join!(requesting, stopping).0.body, "late");
}

// Promise: proxy-certificate
#[tokio::test]
async fn certificate_enables_https_and_redirect() {
    let world = TestProxy::new().await;
    let task = world.spawn_backend(echo_request).await;
    world.route(0, &[task]);
    let plain = "GET /x?y=z HTTP/1.1\nHost: a.org\n\n";
    assert_eq!(world.get(plain).await.status(), "200", "plain HTTP is served until the host has a certificate");
    let [a, b] = ["a.org", "b.org"].map(|name| ca::self_signed(name, SystemClock.unix_now(), &OsRand).unwrap());
    assert!(world.tls("a.org", &[&a], "http/1.1").await.is_err(), "the host has no certificate yet");
    let route = |host: &str| Service {
        name: host.into(),
        labels: [("swarmlite.route".to_owned(), host.to_owned())].into(),
        port: PORT,
        tasks: vec![TaskAddress { address: task, is_local: true }],
    };
    let certificates = vec![Pem(a.clone()), Pem(b.clone()), Pem("noise".into())];
    let answers = [("token".to_owned(), "token.key".to_owned())].into();
    let services = vec![route("a.org"), route("b.org")];
    world.proxy.configure(Config { services, certificates, acme_responses: answers, ..Config::default() });
    let challenge = world.get("GET /.well-known/acme-challenge/token HTTP/1.1\nHost: c.org\n\n").await;
    assert_eq!((challenge.status(), challenge.body.trim()), ("200", "token.key"), "the challenge is served over HTTP");

    let response = world.get(plain).await;
    assert_eq!((response.status(), response.header("location")), ("308", Some("https://a.org/x?y=z")));
    let mut stream = BufReader::new(world.tls("a.org", &[&a], "http/1.1").await.unwrap());
    let response = send_request(&mut stream, plain).await;
    let challenge = send_request(&mut stream, "GET /.well-known/acme-challenge/token HTTP/1.1\nHost: a.org\n\n").await;
    assert_eq!(
        (challenge.status(), challenge.body.trim()),
        ("200", "token.key"),
        "the challenge is also served over HTTPS"
    );
    assert!(
        response.body.contains("x-forwarded-proto: https") && response.body.contains("x-forwarded-port: 443"),
        "{}",
        response.body
    );
    let other = send_request(&mut stream, "GET / HTTP/1.1\nHost: b.org\n\n").await;
    assert_eq!(other.status(), "421", "the certificate of this connection does not cover b.org");

    let stream = TokioIo::new(world.tls("b.org", &[&a, &b], "h2").await.unwrap());
    let (mut client, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    world.tasks.spawn("connection", async move { connection.await.unwrap() });
    let request = http::Request::get("https://b.org/h2").header("cookie", "a=1").header("cookie", "b=2");
    let response = client.send_request(request.body(String::new()).unwrap()).await.unwrap();
    let body = http_body_util::BodyExt::collect(response.into_body()).await.unwrap().to_bytes();
    let body = String::from_utf8(body.to_vec()).unwrap();
    for expected in ["GET /h2 HTTP/1.1", "host: b.org", "cookie: a=1; b=2"] {
        assert!(body.contains(expected), "{expected}: {body}");
    }
}
