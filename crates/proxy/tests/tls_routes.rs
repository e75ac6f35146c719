//! Tests of the proxy's per-host TLS options, and of TCP routes, which match on the TLS server name (SNI).

use crate::{Message, PORT, RecordingVerifier, TestProxy, ok_response, send_request, service};
use ca::WebCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, ClientConfig, ClientConnection, SupportedProtocolVersion};
use seams::Clock as _;
use seams::real::{OsRand, SystemClock};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_proxy::{Config, Pem};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

fn certificate(host: &str) -> String {
    ca::self_signed(host, SystemClock.unix_now(), &OsRand).unwrap()
}

/// Configures a client that accepts any server and may present a certificate.
fn client(version: &'static SupportedProtocolVersion, pem: Option<&str>) -> Arc<ClientConfig> {
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config.with_protocol_versions(&[version]).unwrap().dangerous();
    let config = config.with_custom_certificate_verifier(Arc::new(RecordingVerifier(Default::default())));
    let key = pem.map(|pem| CertifiedKey::clone(&WebCertificate::parse(pem.as_bytes()).unwrap().key));
    Arc::new(match key {
        Some(key) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
        None => config.with_no_client_auth(),
    })
}

async fn connect(
    world: &TestProxy,
    client: &Arc<ClientConfig>,
    name: &'static str,
) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(world.https_address).await?;
    TlsConnector::from(Arc::clone(client)).connect(name.try_into().unwrap(), stream).await
}

/// Connects with the TLS server name `name`, sends a request with `Host: a.x.org`, and returns the status. Returns
/// `None` if the proxy rejects the connection.
async fn status(world: &TestProxy, client: &Arc<ClientConfig>, name: &'static str) -> Option<u16> {
    let mut stream = BufReader::new(connect(world, client, name).await.ok()?);
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a.x.org\r\n\r\n").await.ok()?;
    Message::read(&mut stream).await?.status().parse().ok()
}

/// Starts a proxy with a certificate for `*.x.org`. The TLS `options` (YAML) apply to the hosts `a.x.org` and `a.org`.
async fn proxy_with_options(options: &str) -> TestProxy {
    let world = TestProxy::new().await;
    let labels = "traefik.http.routers.a.rule=Host(`a.x.org`) || Host(`a.org`)
        traefik.http.routers.a.tls.options=strict@file";
    let mut web = service("web", labels, &[world.spawn_backend(|_| ok_response("")).await]);
    let file = routes::parse_dynamic_config(&format!("tls:\n  options:\n    strict: {{{options}}}\n")).unwrap();
    let input = routes::RouteInput { file, ..routes::wire::decode([&web.labels]) };
    web.labels = routes::wire::encode(&input).remove(0);
    let certificates = vec![Pem(certificate("*.x.org"))];
    world.proxy.configure(Config { services: vec![web], certificates, ..Config::default() });
    world
}

fn client_auth(pem: &str) -> String {
    format!("clientAuth: {{clientAuthType: RequireAndVerifyClientCert, caFiles: [{pem:?}]}}")
}

// Promise: proxy-client-auth
#[tokio::test]
async fn client_certificate_is_required_for_any_server_name() {
    let pem = certificate("client.org");
    let world = proxy_with_options(&client_auth(pem.split("-----BEGIN PRIVATE").next().unwrap())).await;
    for version in [&TLS12, &TLS13] {
        assert_eq!(status(&world, &client(version, Some(&pem)), "a.x.org").await, Some(200));
        assert_eq!(status(&world, &client(version, Some(&certificate("client.org"))), "a.x.org").await, None);
        // A client sends no server name for an IP address.
        for (name, expected) in [("a.x.org", None), ("b.x.org", Some(421)), ("127.0.0.1", Some(421))] {
            assert_eq!(status(&world, &client(version, None), name).await, expected, "{name}");
        }
    }
    assert_eq!(world.get("GET / HTTP/1.1\nHost: a.org\n\n").await.status(), "307");
    let world = proxy_with_options(&client_auth("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----")).await;
    assert_eq!(status(&world, &client(&TLS13, Some(&pem)), "a.x.org").await, None, "the CA is invalid");
}

#[tokio::test]
async fn options_restrict_versions_ciphers_and_names() {
    let (old, new) = (client(&TLS12, None), client(&TLS13, None));
    let world = proxy_with_options("minVersion: VersionTLS13, sniStrict: true").await;
    assert_eq!(status(&world, &new, "a.x.org").await, Some(200));
    assert_eq!(status(&world, &old, "a.x.org").await, None);
    assert_eq!(status(&world, &old, "b.x.org").await, Some(421));
    assert_eq!(status(&world, &new, "a.org").await, None);
    let options = "maxVersion: VersionTLS12, cipherSuites: [TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305]";
    let world = proxy_with_options(options).await;
    assert_eq!(status(&world, &new, "a.x.org").await, None);
    let suite = connect(&world, &old, "a.x.org").await.unwrap().get_ref().1.negotiated_cipher_suite().unwrap();
    assert_eq!(suite.suite(), CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256);
}

#[tokio::test]
async fn alpn_option_turns_off_http2_for_its_hosts() {
    let world = proxy_with_options("alpnProtocols: [http/1.1]").await;
    let mut config = ClientConfig::clone(&client(&TLS13, None));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let config = Arc::new(config);
    for (name, expected) in [("a.x.org", "http/1.1"), ("b.x.org", "h2")] {
        let stream = connect(&world, &config, name).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(expected.as_bytes()), "{name}");
    }
}

#[tokio::test]
async fn client_that_offers_only_http_1_0_is_served() {
    let world = proxy_with_options("alpnProtocols: [http/1.1]").await;
    let mut config = ClientConfig::clone(&client(&TLS13, None));
    config.alpn_protocols = vec![b"http/1.0".to_vec()];
    let config = Arc::new(config);
    for (name, expected) in [("a.x.org", "200"), ("b.x.org", "404")] {
        let mut stream = BufReader::new(connect(&world, &config, name).await.unwrap());
        stream.write_all(format!("GET / HTTP/1.0\r\nHost: {name}\r\n\r\n").as_bytes()).await.unwrap();
        assert_eq!(Message::read(&mut stream).await.unwrap().status(), expected, "{name}");
    }
}

#[tokio::test]
async fn host_of_a_tcp_route_needs_its_own_connection() {
    let world = TestProxy::new().await;
    for (host, option, expected) in [("a", "tls", 421), ("a", "tls.passthrough", 421), ("c", "tls", 404)] {
        let labels =
            format!("traefik.tcp.routers.db.rule=HostSNI(`{host}.x.org`)\ntraefik.tcp.routers.db.{option}=true");
        let (services, certificates) = (vec![service("db", &labels, &[])], vec![Pem(certificate("*.x.org"))]);
        world.proxy.configure(Config { services, certificates, ..Config::default() });
        assert_eq!(status(&world, &client(&TLS13, None), "b.x.org").await, Some(expected), "{labels}");
    }
}

#[tokio::test]
async fn terminated_tcp_connection_survives_draining() {
    let (world, pem) = (TestProxy::new().await, certificate("db.org"));
    let task = world.spawn_backend(|request| ok_response(&request.head.join("|"))).await;
    let labels = "traefik.tcp.routers.db.rule=HostSNI(`db.org`)
        traefik.tcp.routers.db.tls=true
        traefik.tcp.services.db.loadbalancer.proxyprotocol.version=1";
    let (services, certificates) = (vec![service("db", labels, &[task])], vec![Pem(pem.clone())]);
    world.proxy.configure(Config { services, certificates, ..Config::default() });
    let mut stream = BufReader::new(world.tls("db.org", &[&pem], "mqtt").await.unwrap());
    let received = send_request(&mut stream, "one\n\n").await.body;
    assert!(received.starts_with("PROXY TCP4 127.0.0.1 ") && received.ends_with(" 443|one"), "{received}");
    let finishing = async move { send_request(&mut stream, "two\n\n").await.body };
    assert_eq!(tokio::join!(world.proxy.stop(Duration::from_secs(30)), finishing).1, "two");
}

#[tokio::test]
async fn passthrough_replays_a_fragmented_hello() {
    let (world, listener) = (TestProxy::new().await, TcpListener::bind(("127.80.35.1", PORT)).await.unwrap());
    let labels = "traefik.tcp.routers.db.rule=HostSNI(`db.org`)\ntraefik.tcp.routers.db.tls.passthrough=true";
    let services = vec![service("db", labels, &[listener.local_addr().unwrap().ip()])];
    world.proxy.configure(Config { services, ..Config::default() });
    let (mut config, mut hello) = (ClientConfig::clone(&client(&TLS13, None)), Vec::new());
    (config.max_fragment_size, config.alpn_protocols) = (Some(64), vec![vec![b'x'; 250]; 20]);
    let mut connection = ClientConnection::new(Arc::new(config), "db.org".try_into().unwrap()).unwrap();
    while connection.write_tls(&mut hello).unwrap() > 0 {}
    for postgres_request in [None, Some(0x0000_0008_04d2_162f)] {
        let mut stream = TcpStream::connect(world.https_address).await.unwrap();
        if let Some(request) = postgres_request {
            stream.write_u64(request).await.unwrap();
            assert_eq!(stream.read_u8().await.unwrap(), b'S');
        }
        stream.write_all(&hello).await.unwrap();
        stream.shutdown().await.unwrap();
        let (mut task, _) = tokio::time::timeout(Duration::from_secs(30), listener.accept()).await.unwrap().unwrap();
        if let Some(request) = postgres_request {
            assert_eq!(task.read_u64().await.unwrap(), request);
            task.write_u8(b'S').await.unwrap();
        }
        let mut received = Vec::new();
        task.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, hello);
        task.write_u8(7).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7, "the client can still read after closing its write side");
    }
}
