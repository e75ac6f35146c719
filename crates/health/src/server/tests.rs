//! Tests of the health and metrics HTTP server, with in-memory connections and virtual time.

use super::*;
use crate::metrics::ManagerMetrics;
use model::Availability;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;

/// A manager whose leader may hang.
struct FakeManager {
    leader_hangs: AtomicBool,
}

#[async_trait]
impl HealthSource for FakeManager {
    fn health(&self) -> NodeHealth {
        NodeHealth {
            state: NodeLifecycle::Manager,
            availability: Availability::Active,
            since_leader_contact: Some(Duration::ZERO),
            engine_lost: false,
            has_networks: true,
            is_unreachable: false,
        }
    }

    async fn leader_responds(&self) -> bool {
        if self.leader_hangs.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        true
    }

    fn metrics(&self) -> Metrics {
        Metrics { manager: Some(ManagerMetrics::default()), ..Metrics::default() }
    }
}

/// Client addresses.
const CLIENT: [u8; 4] = [10, 0, 0, 1];
const OTHER_CLIENT: [u8; 4] = [10, 0, 0, 2];

/// An in-memory listener, which lets the tests use virtual time.
struct MemoryListener(Mutex<mpsc::UnboundedReceiver<(BoxStream, SocketAddr)>>);

#[async_trait]
impl Listener for MemoryListener {
    async fn accept(&self) -> io::Result<(BoxStream, SocketAddr)> {
        self.0.lock().await.recv().await.ok_or_else(|| io::Error::other("the listener is closed"))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::from((CLIENT, 0)))
    }
}

struct TestServer {
    connections: mpsc::UnboundedSender<(BoxStream, SocketAddr)>,
    source: Arc<FakeManager>,
    tasks: Tasks,
}

impl TestServer {
    fn open() -> TestServer {
        let (tasks, (connections, receiver)) = (Tasks::new(), mpsc::unbounded_channel());
        let source = Arc::new(FakeManager { leader_hangs: AtomicBool::new(false) });
        let listener = Box::new(MemoryListener(Mutex::new(receiver)));
        tasks.spawn("health", serve(listener, source.clone(), tasks.clone()));
        TestServer { connections, source, tasks }
    }

    fn connect(&self, from: [u8; 4]) -> DuplexStream {
        let (client, server) = tokio::io::duplex(64 << 10);
        self.connections.send((Box::new(server), SocketAddr::from((from, 1)))).expect("the server is listening");
        client
    }

    /// Sends raw bytes and reads the response until the connection closes.
    async fn send(&self, request: &str) -> String {
        let mut stream = self.connect(CLIENT);
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("the server responds");
        response
    }

    async fn request(&self, line: &str) -> (String, String) {
        let response = self.send(&format!("{line} HTTP/1.1\r\nHost: x\r\n\r\n")).await;
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        let status = head.split(' ').nth(1).expect("a status");
        (status.to_owned(), body.to_owned())
    }
}

// Promise: health-traffic, health-manager, health-metrics
#[tokio::test(start_paused = true)]
async fn only_three_paths_accept_get_and_head() {
    let server = TestServer::open();
    for (line, status, body) in [
        ("GET /health", "200", "ok"),
        ("GET /health?from=azure", "200", "ok"),
        ("HEAD /health", "200", ""),
        ("GET /health/manager", "200", "ok"),
        ("POST /health", "405", "method-not-allowed"),
        ("DELETE /metrics", "405", "method-not-allowed"),
        ("GET /", "404", "not-found"),
        ("GET /health/", "404", "not-found"),
        ("GET /v1.41/info", "404", "not-found"),
        ("POST /swarm/init", "404", "not-found"),
    ] {
        assert_eq!(server.request(line).await, (status.to_owned(), body.to_owned()), "{line}");
    }
    let (status, text) = server.request("GET /metrics").await;
    assert!(status == "200" && text.contains("\nswarmlite_raft_leader 0\n"), "{text}");
    // HAProxy uses HTTP/1.0 by default.
    let old = server.send("GET /health HTTP/1.0\r\n\r\n").await;
    assert!(old.starts_with("HTTP/1.0 200 ") && old.ends_with("\r\n\r\nok"), "{old}");
    let oversized = server.send(&format!("GET /health HTTP/1.1\r\nX: {}\r\n\r\n", "y".repeat(HEAD_BYTES_MAX))).await;
    assert!(oversized.starts_with("HTTP/1.1 431 "), "{oversized}");
    server.tasks.stop();
}

// Promise: health-manager
#[tokio::test(start_paused = true)]
async fn hung_leader_fails_before_checkers_time_out() {
    let server = TestServer::open();
    server.source.leader_hangs.store(true, Ordering::Relaxed);
    let before = Instant::now();
    assert_eq!(server.request("GET /health/manager").await, ("503".to_owned(), "no-leader".to_owned()));
    assert_eq!(before.elapsed().as_millis(), LEADER_TIMEOUT.as_millis());
    assert_eq!(server.request("GET /health").await.0, "200", "the traffic check does not wait for the leader");
    server.tasks.stop();
}

// Promise: health-cheap
#[tokio::test(start_paused = true)]
async fn idle_connections_time_out_and_block_no_others() {
    let server = TestServer::open();
    let idle: Vec<DuplexStream> = (0..PER_SOURCE_MAX).map(|_| server.connect(CLIENT)).collect();
    // Each client address has its own connection limit.
    let request = async |from| {
        let (mut stream, mut response) = (server.connect(from), String::new());
        let _may_be_closed = stream.write_all(b"GET /health HTTP/1.1\r\n\r\n").await;
        stream.read_to_string(&mut response).await.expect("the server closes the connection");
        response
    };
    assert_eq!(request(CLIENT).await, "");
    assert!(request(OTHER_CLIENT).await.starts_with("HTTP/1.1 200 "));
    let since = Instant::now();
    for mut stream in idle {
        assert_eq!(stream.read(&mut [0]).await.expect("the server closes the connection"), 0);
    }
    assert!(since.elapsed() <= CONNECTION_TIMEOUT);
    assert!(request(CLIENT).await.starts_with("HTTP/1.1 200 "));
    server.tasks.stop();
}
