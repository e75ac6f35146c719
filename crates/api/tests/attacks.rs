//! Security tests of the HTTP API. The number in a test name refers to the table of attacks in
//! `docs/internals/security.md`.

use crate::log::LogCapture;
use crate::port::{MemListener, Port, reply};
use crate::support::{self, World, manager, minimal};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use model::Role;
use parking_lot::Mutex;
use seams::BoxStream;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient as _;
use swarmlite_api::AccessLevel;
use swarmlite_api::routes::{ApiRoute, TABLE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::Instant;

const VIEWER: AccessLevel = AccessLevel::Viewer;

/// Sends raw bytes on a local connection and reads to its end.
async fn raw(world: &World, bytes: &[u8]) -> (u16, String) {
    let mut stream = world.connect();
    // The server may disconnect before it has read everything.
    let (mut read, mut write) = tokio::io::split(&mut stream);
    let mut all = Vec::new();
    let (_, done) = tokio::join!(write.write_all(bytes), read.read_to_end(&mut all));
    done.expect("the connection's end");
    let text = String::from_utf8_lossy(&all).into_owned();
    (text.split(' ').nth(1).and_then(|s| s.parse().ok()).unwrap_or(0), text)
}

fn post(path: &str, headers: &str, body: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\n{headers}\r\n{body}")
}

/// Returns a route's path with its parameters filled in.
fn sample_path(route: &ApiRoute) -> String {
    let segment = |s: &str| if s.starts_with('{') { "x".to_owned() } else { s.to_owned() };
    route.path.split('/').map(segment).collect::<Vec<_>>().join("/")
}

// Promise: api-routes
#[tokio::test]
async fn every_swarm_route_has_a_handler() {
    let world = manager().await;
    for route in TABLE.iter().filter(|route| !route.uses_engine() && !route.streaming) {
        let body = json!({});
        let response = world.call(route.method, &sample_path(route), (route.method == "POST").then_some(&body)).await;
        let not_found = response.status == 404 && response.body.starts_with(b"{\"message\":\"page not found\"");
        assert!(!not_found, "{} {} has no handler", route.method, route.path);
    }
}

#[tokio::test(start_paused = true)]
async fn attack_14_oversized_or_endless_bodies_are_rejected() {
    let world = manager().await;
    let before = world.objects();
    // A declared oversized body is rejected before it is read.
    let declared = post("/services/create", &format!("Content-Length: {}\r\n", (16 << 20) + 1), "");
    let (status, text) = raw(&world, declared.as_bytes()).await;
    assert_eq!(status, 413, "{text}");
    // A chunked body with no declared length, which exceeds the limit and has no final chunk.
    let mut endless = post("/services/create", "Transfer-Encoding: chunked\r\n", "").into_bytes();
    let chunk = format!("10000\r\n{}\r\n", " ".repeat(0x10000));
    (0..100).for_each(|_| endless.extend_from_slice(chunk.as_bytes()));
    let (status, text) = raw(&world, &endless).await;
    assert_eq!(status, 413, "{}", &text[..text.len().min(500)]);
    // A body shorter than declared.
    let start = Instant::now();
    let (status, _) = raw(&world, post("/services/create", "Content-Length: 100\r\n", "{}").as_bytes()).await;
    assert!(status == 408 && start.elapsed() <= Duration::from_secs(31), "{status} after {:?}", start.elapsed());
    // A body longer than declared: the excess is parsed as a separate, invalid request.
    let (_, text) =
        raw(&world, post("/services/create", "Content-Length: 2\r\n", "{}{\"Name\":\"x\"}\r\n\r\n").as_bytes()).await;
    assert_eq!(text.matches("HTTP/1.1 400").count(), 2, "{text}");
    // A chunk size that overflows.
    let overflowing =
        post("/services/create", "Transfer-Encoding: chunked\r\n", "ffffffffffffffffff\r\n{}\r\n0\r\n\r\n");
    let (status, text) = raw(&world, overflowing.as_bytes()).await;
    assert!((400..500).contains(&status), "{text}");
    assert_eq!(world.objects(), before, "the state is unchanged");
}

// Promise: limit-body, limit-depth
#[tokio::test]
async fn attack_16_json_bombs_are_rejected() {
    let world = manager().await;
    let before = world.objects();
    let send = async |body: String| {
        let headers = format!("Content-Length: {}\r\nConnection: close\r\n", body.len());
        raw(&world, post("/services/create", &headers, &body).as_bytes()).await
    };
    let deep = |n: usize| format!("{}1{}", "[".repeat(n), "]".repeat(n));
    let elements =
        |n: usize| format!("{{\"TaskTemplate\":{{\"ContainerSpec\":{{\"Env\":[{}\"x\"]}}}}}}", "\"x\",".repeat(n));
    for (case, body, part) in [
        ("depth", deep(200), "invalid JSON"),
        ("deep nesting in a field", format!("{{\"Labels\":{}}}", deep(90_000)), "invalid JSON"),
        ("unterminated nesting", "{\"Labels\":".repeat(90_000), "invalid JSON"),
        ("nesting beyond the value limit", deep(1_000_000), "too many values"),
        ("many elements", elements(1_000_000), "too many values"),
        ("a number too large", "{\"Mode\":{\"Replicated\":{\"Replicas\":1e400}}}".into(), "invalid JSON"),
        ("a negative number", "{\"Mode\":{\"Replicated\":{\"Replicas\":-1}}}".into(), "invalid JSON"),
        ("NaN", "{\"Mode\":{\"Replicated\":{\"Replicas\":NaN}}}".into(), "invalid JSON"),
        ("half a surrogate", "{\"Name\":\"\\ud800\"}".into(), "invalid JSON"),
        ("a Cyrillic letter", minimal("wеb", 1).to_string(), "name"),
        ("a right-to-left mark", minimal("web\u{202e}", 1).to_string(), "name"),
        ("a duplicate key with the wrong type", "{\"Name\":\"web\",\"Name\":{}}".into(), "invalid JSON"),
        ("control characters", "\u{0}\u{1}{".into(), "invalid JSON"),
    ] {
        let (status, text) = send(body).await;
        assert!(status == 400 && text.contains(part), "{case}: {text}");
    }
    // Deep nesting in a free-form field, and in the query.
    let any = json!({"Name": "web", "TaskTemplate": {"NetworkAttachmentSpec": "DEEP"}}).to_string();
    let (status, text) = send(any.replace("\"DEEP\"", &deep(200))).await;
    assert!(status == 400 && text.contains("recursion limit exceeded"), "{text}");
    let filters = support::escape(&format!("{{\"name\":{}1{}}}", "[".repeat(200), "]".repeat(200)));
    assert_eq!(world.get(&format!("/services?filters={filters}")).await.status, 400);
    assert_eq!(world.objects(), before, "the state is unchanged");
}

// Promise: limit-compressed
#[tokio::test]
async fn attack_17_bodies_are_never_decompressed() {
    let world = manager().await;
    // `{}`, compressed with gzip. The server must not decompress it, and therefore rejects it as invalid JSON.
    let gzip = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03\xab\xae\x05\x00\x43\xbf\xa6\xa3\x02\x00\x00\x00";
    let head = post(
        "/services/create",
        &format!("Content-Encoding: gzip\r\nContent-Length: {}\r\nConnection: close\r\n", gzip.len()),
        "",
    );
    let (status, text) = raw(&world, &[head.as_bytes(), gzip].concat()).await;
    assert!(status == 400 && text.contains("invalid JSON"), "{text}");
}

// Promise: limit-tcp, limit-handshakes
#[tokio::test(start_paused = true)]
async fn attack_18_connections_are_limited_per_source() {
    let world = manager().await;
    let port = Port::open(&world, AccessLevel::Admin);
    // Open 1,000 connections from one address, and never start the handshake. The server keeps 16 of them, and closes
    // those after 10 s.
    let start = Instant::now();
    let mut silent: Vec<_> = (0..1000).map(|_| port.connect(1)).collect();
    let (status, _) = port.request(2, "GET", "/_ping").await;
    assert_eq!(status, 200, "another address is still served");
    let (status, _) = port.request(1, "GET", "/_ping").await;
    assert_eq!(status, 0, "this address is over its limit");
    for stream in &mut silent {
        assert_eq!(stream.read_to_end(&mut Vec::new()).await.expect("closed"), 0);
    }
    assert!(start.elapsed() <= Duration::from_secs(11), "{:?}", start.elapsed());
    // Authenticated idle connections from one address: 128 are kept, and the rest are closed immediately.
    let mut idle = Vec::new();
    for _ in 0..200 {
        let mut stream = port.connect(1);
        // Writing to a refused connection fails.
        let _ = stream.write_all(b"!").await;
        idle.push(stream);
        tokio::task::yield_now().await;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let mut closed = 0;
    for stream in &mut idle {
        let mut byte = [0];
        if tokio::time::timeout(Duration::from_millis(1), stream.read(&mut byte)).await.is_ok() {
            closed += 1;
        }
    }
    assert_eq!(closed, 72, "only 128 of the 200 connections stay open");
    assert_eq!(port.request(2, "GET", "/_ping").await.0, 200);
    // Idle connections are closed to admit others from the same address.
    tokio::time::sleep(Duration::from_secs(31)).await;
    assert_eq!(port.request(1, "GET", "/_ping").await.0, 200);
}

// Promise: api-idle, limit-socket
#[tokio::test(start_paused = true)]
async fn attack_18_full_socket_evicts_idle_connections() {
    let world = manager().await;
    let (sender, receiver) = mpsc::unbounded_channel();
    let (api, tasks) = (world.api.clone(), world.tasks.clone());
    let listener = Box::new(MemListener(tokio::sync::Mutex::new(receiver)));
    world.tasks.spawn("socket", async move { api.serve(listener, tasks).await });
    let connect = || {
        let (ours, theirs) = tokio::io::duplex(4 << 10);
        sender.send((Box::new(theirs) as BoxStream, SocketAddr::from(([127, 0, 0, 1], 0)))).expect("a listener");
        ours
    };
    let idle: Vec<_> = (0..1024).map(|_| connect()).collect();
    let mut late = connect();
    late.write_all(b"GET /_ping HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.expect("sent");
    let mut first = [0; 12];
    let waited = tokio::time::timeout(Duration::from_secs(20), late.read_exact(&mut first)).await;
    assert!(waited.is_err(), "the connection limit is reached");
    let start = Instant::now();
    late.read_exact(&mut first).await.expect("an answer");
    assert_eq!(&first, b"HTTP/1.1 200");
    assert!(start.elapsed() <= Duration::from_secs(11), "{:?}", start.elapsed());
    drop(idle);
}

// Promise: api-tcp-end
#[tokio::test(start_paused = true)]
async fn attack_08_connection_closes_at_certificate_expiry() {
    let world = manager().await;
    // The certificate expires 100 s after the test clock's time.
    let port = Port::open_until(&world, AccessLevel::Admin, Duration::from_secs(1_700_000_100));
    let mut events = port.connect(1);
    events.write_all(b"!GET /events HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sent");
    let mut head = [0; 15];
    events.read_exact(&mut head).await.expect("a head");
    assert_eq!(&head, b"HTTP/1.1 200 OK");
    tokio::time::sleep(Duration::from_secs(99)).await;
    let seen = tokio::time::timeout(Duration::from_millis(500), events.read_to_end(&mut Vec::new())).await;
    assert!(seen.is_err(), "the stream stays open until the certificate expires");
    tokio::time::timeout(Duration::from_secs(2), events.read_to_end(&mut Vec::new()))
        .await
        .expect("the server closes the connection")
        .expect("read");
}

// Promise: limit-reader
#[tokio::test(start_paused = true)]
async fn attack_18_unread_event_stream_is_closed() {
    let world = manager().await;
    let mut unread = world.connect();
    unread.write_all(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sent");
    let mut head = [0; 15];
    unread.read_exact(&mut head).await.expect("a head");
    assert_eq!(&head, b"HTTP/1.1 200 OK");
    let id = world.service("web", 1).await;
    let start = Instant::now();
    // Produce more events than all buffers on the path can hold.
    for n in 0..3000_u64 {
        let version = world.version_of(&format!("/services/{id}")).await;
        world.post(&format!("/services/{id}/update?version={version}"), &minimal("web", n % 7)).await.ok(200);
    }
    tokio::time::sleep(Duration::from_secs(61)).await;
    let mut rest = Vec::new();
    unread.read_to_end(&mut rest).await.expect("the end");
    assert!(rest.len() < 300 << 10, "{} bytes were buffered for the stalled client", rest.len());
    assert!(start.elapsed() < Duration::from_secs(70), "{:?}", start.elapsed());
}

// Promise: limit-streams
#[tokio::test(start_paused = true)]
async fn attack_18_stream_permits_are_limited_and_released() {
    let world = manager().await;
    let open = async || {
        let mut stream = world.connect();
        stream.write_all(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sent");
        let mut head = [0; 12];
        stream.read_exact(&mut head).await.expect("a head");
        (stream, String::from_utf8_lossy(&head).into_owned())
    };
    let mut held = Vec::new();
    for n in 0..512 {
        let (stream, head) = open().await;
        assert_eq!(head, "HTTP/1.1 200", "stream {n}");
        held.push(stream);
    }
    assert_eq!(open().await.1, "HTTP/1.1 503");
    world.get("/events").await.is(
        503,
        "too many event streams, followed logs and terminals are open on this node (at most 512); close some and try again",
    );
    world.get("/services").await.ok(200);
    // After 10,000 streams have opened and closed, all 512 permits are still available.
    drop(held);
    for _ in 0..10_000 {
        while open().await.1 != "HTTP/1.1 200" {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let mut held = Vec::new();
    while held.len() < 512 {
        match open().await {
            (stream, head) if head == "HTTP/1.1 200" => held.push(stream),
            _ => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    }
}

// Promise: limit-removed
#[tokio::test]
async fn attack_19_removed_node_list_is_bounded() {
    let world = manager().await;
    // Simulate earlier node removals. The cluster object keeps a record of each removed node until that node's
    // certificate expires.
    let mut cluster = model::Cluster::clone(world.store.local().cluster().expect("a cluster"));
    let gone = |n: usize| -> model::NodeId { support::id('r', n).parse().expect("an id") };
    for n in 0..10_000 {
        cluster.removed_nodes.insert(gone(n), model::Timestamp(1_700_000_001_000_000_000 + n as u64));
    }
    let mut tx = store::Transaction::new(model::Timestamp(1));
    tx.update(cluster);
    world.store.propose(tx).await.expect("written");
    world.add_node(2, Role::Worker).await;
    world.delete(&format!("/nodes/{}?force=1", support::node_id(2))).await.ok(200);
    let state = world.store.local();
    let cluster = state.cluster().expect("a cluster");
    assert_eq!(cluster.removed_nodes.len(), model::limits::REMOVED_NODES_MAX);
    let is_recorded = |id: &model::NodeId| cluster.removed_nodes.contains_key(id);
    assert!(
        is_recorded(&support::node_id(2)) && is_recorded(&gone(9_999)) && !is_recorded(&gone(0)),
        "the record that expires first is evicted first"
    );
}

/// A fake engine that records its requests and responds to each with a redirect.
struct RedirectingEngine {
    requests: Arc<Mutex<Vec<String>>>,
    world: World,
    _dir: tempfile::TempDir,
}

impl RedirectingEngine {
    fn start() -> RedirectingEngine {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("engine.sock");
        let listener = tokio::net::UnixListener::bind(&path).expect("a socket");
        let requests: Arc<Mutex<Vec<String>>> = Arc::default();
        let world = World::new(Some(Arc::new(swarmlite_api::UnixEngine { path })));
        let (tasks, recorded) = (world.tasks.clone(), requests.clone());
        world.tasks.spawn("engine", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let recorded = recorded.clone();
                tasks.spawn("engine connection", async move {
                    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                        let recorded = recorded.clone();
                        async move {
                            let (parts, body) = request.into_parts();
                            let upgrade = parts.headers.contains_key("upgrade");
                            let host =
                                parts.headers.get("host").and_then(|h| h.to_str().ok()).unwrap_or_default().to_owned();
                            let sent = body.collect().await.map(|b| b.to_bytes()).unwrap_or_default();
                            recorded.lock().push(format!(
                                "{} {} host={host} upgrade={upgrade} {}",
                                parts.method,
                                parts.uri,
                                String::from_utf8_lossy(&sent)
                            ));
                            let reply = http::Response::builder()
                                .status(307)
                                .header("location", "http://169.254.169.254/latest/meta-data/")
                                .body(http_body_util::Full::<bytes::Bytes>::default());
                            Ok::<_, std::convert::Infallible>(reply.expect("a reply"))
                        }
                    });
                    drop(
                        hyper::server::conn::http1::Builder::new()
                            .serve_connection(TokioIo::new(stream), service)
                            .await,
                    );
                });
            }
        });
        RedirectingEngine { requests, world, _dir: dir }
    }

    /// Returns the proxied requests, without the API's own version queries.
    fn requests(&self) -> Vec<String> {
        let own = |line: &String| line.starts_with("GET /_ping ") || line.starts_with("GET /version ");
        self.requests.lock().iter().filter(|line| !own(line)).cloned().collect()
    }
}

// Promise: api-smuggling
#[tokio::test]
async fn attack_27_proxy_ignores_host_and_redirects() {
    let engine = RedirectingEngine::start();
    // An absolute URL and a foreign `Host` header are both ignored.
    let request =
        "GET http://169.254.169.254/containers/json HTTP/1.1\r\nHost: 169.254.169.254\r\nConnection: close\r\n\r\n";
    let (status, text) = raw(&engine.world, request.as_bytes()).await;
    assert_eq!(status, 307, "the redirect is passed to the client: {text}");
    assert_eq!(engine.requests(), ["GET /containers/json host=docker upgrade=false "]);
    // The API is not an HTTP proxy.
    let (status, _) =
        raw(&engine.world, b"CONNECT 169.254.169.254:80 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
    assert_eq!(status, 404);
    assert_eq!(engine.requests().len(), 1);
}

#[tokio::test]
async fn attack_27_viewer_cannot_trigger_engine_fetches() {
    let engine = RedirectingEngine::start();
    let port = Port::open(&engine.world, VIEWER);
    for (method, path) in [
        ("POST", "/build?remote=http://169.254.169.254/"),
        ("POST", "/images/create?fromSrc=http://169.254.169.254/"),
        ("POST", "/images/create?fromImage=169.254.169.254/x"),
        ("GET", "/images/search?term=169.254.169.254/x"),
        ("GET", "/distribution/169.254.169.254/x/json"),
        ("GET", "/plugins/privileges?remote=169.254.169.254/x"),
        ("POST", "/plugins/pull?remote=169.254.169.254/x"),
        ("POST", "/auth"),
    ] {
        let (status, text) = port.request(1, method, path).await;
        assert_eq!(status, 403, "{method} {path}: {text}");
    }
    assert_eq!(engine.requests(), Vec::<String>::new());
}

// Promise: api-smuggling
#[tokio::test]
async fn attack_28_requests_cannot_be_smuggled() {
    let engine = RedirectingEngine::start();
    let port = Port::open(&engine.world, VIEWER);
    let hidden = "POST /containers/x/kill HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n";
    // Try to hide a request behind an ambiguous body length, such as conflicting headers or an unknown transfer
    // encoding. The engine may receive the outer `GET`, but never the hidden `POST`.
    for headers in [
        format!("Content-Length: {}\r\nTransfer-Encoding: chunked\r\n", hidden.len() + 5),
        format!("Transfer-Encoding: chunked\r\nContent-Length: {}\r\n", hidden.len() + 5),
        format!("Content-Length: 0\r\nContent-Length: {}\r\n", hidden.len()),
        "Content-Length: 0\r\n".to_owned(),
        "Content-Length: +0\r\n".to_owned(),
        "Transfer-Encoding: chunked, identity\r\n".to_owned(),
        "Transfer-Encoding: xchunked\r\n".to_owned(),
        "X-A: b\rContent-Length: 0\r\n".to_owned(),
        "X-A: b\r\n Content-Length: 0\r\n".to_owned(),
    ] {
        let mut raw = port.connect(1);
        let request = format!("!GET /containers/json HTTP/1.1\r\nHost: x\r\n{headers}\r\n0\r\n\r\n{hidden}{hidden}");
        // The server may disconnect before everything is written.
        let _ = raw.write_all(request.as_bytes()).await;
        let _ = tokio::time::timeout(Duration::from_millis(300), reply(&mut raw)).await;
        let requests = engine.requests();
        let plain = |line: &String| line.starts_with("GET /containers/json host=docker") && !line.contains("kill");
        assert!(requests.len() <= 1 && requests.iter().all(plain), "{headers:?}: {requests:?}");
        engine.requests.lock().clear();
    }
}

// Promise: api-smuggling
#[tokio::test]
async fn attack_28_only_tunnel_routes_can_be_upgraded() {
    let engine = RedirectingEngine::start();
    let upgrade = "Connection: Upgrade\r\nUpgrade: tcp\r\n";
    // This route cannot be upgraded, so the upgrade headers are removed and the second request is authorized
    // separately.
    let port = Port::open(&engine.world, VIEWER);
    let mut raw = port.connect(1);
    let two = format!(
        "!GET /containers/json HTTP/1.1\r\nHost: x\r\n{upgrade}\r\nPOST /containers/x/kill HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    );
    raw.write_all(two.as_bytes()).await.expect("sent");
    let (first, text) = reply(&mut raw).await;
    assert!(first == 307 && text.contains("HTTP/1.1 403"), "{text}");
    assert_eq!(engine.requests(), ["GET /containers/json host=docker upgrade=false "]);
    engine.requests.lock().clear();
    // A viewer never gets a tunnel, and an administrator gets one only on routes that allow it.
    for route in TABLE.iter().filter(|route| route.uses_engine()) {
        let request = format!(
            "!{} {} HTTP/1.1\r\nHost: x\r\nConnection: close, Upgrade\r\nUpgrade: tcp\r\nContent-Length: 0\r\n\r\n",
            route.method,
            sample_path(route)
        );
        for access in [VIEWER, AccessLevel::Admin] {
            let port = Port::open(&engine.world, access);
            let mut raw = port.connect(1);
            raw.write_all(request.as_bytes()).await.expect("sent");
            let (status, _) = reply(&mut raw).await;
            assert_eq!(status == 403, access < route.access, "{} {}: {status}", route.method, route.path);
        }
        let upgrades = engine.requests().iter().any(|line| line.contains("upgrade=true"));
        assert_eq!(upgrades, route.upgrades, "{} {}", route.method, route.path);
        engine.requests.lock().clear();
    }
}

// Promise: api-credentials
#[tokio::test]
async fn attack_28_credentials_and_tokens_never_reach_the_log() {
    let (log, _guard) = LogCapture::record();
    let engine = RedirectingEngine::start();
    let port = Port::open(&engine.world, AccessLevel::Admin);
    for request in
        ["POST /images/create?fromImage=x HTTP/1.1", "POST /services/create HTTP/1.1", "GET /nothing HTTP/1.1"]
    {
        let mut raw = port.connect(1);
        let head = format!(
            "!{request}\r\nHost: x\r\nX-Registry-Auth: c2VjcmV0LW1hcmtlcg\r\nX-Registry-Config: c2VjcmV0LW1hcmtlcg\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        );
        raw.write_all(head.as_bytes()).await.expect("sent");
        reply(&mut raw).await;
    }
    let world = manager().await;
    let created = world.post("/swarmlite/tokens", &json!({"Role": "manager"})).await.ok(201).json();
    let token = created["Token"].as_str().expect("a token").to_owned();
    world.get("/swarmlite/tokens").await.ok(200);
    let text = log.text();
    assert!(text.contains("write request on the API's TCP port"), "the log was captured: {text}");
    assert!(!text.contains("c2VjcmV0LW1hcmtlcg") && !text.contains(&token), "{text}");
}

// Promise: api-viewer
#[tokio::test]
async fn attack_31_viewer_cannot_write_or_read_secrets() {
    let world = manager().await;
    world.service("web", 1).await;
    world.post("/swarmlite/tokens", &json!({"Role": "manager"})).await.ok(201);
    let before = world.objects();
    let port = Port::open(&world, VIEWER);
    // Skip the streaming routes that a viewer may use, because their responses never end.
    for route in TABLE.iter().filter(|route| !route.streaming || route.access == AccessLevel::Admin) {
        let (status, text) = port.request(1, route.method, &sample_path(route)).await;
        assert_eq!(status == 403, route.access == AccessLevel::Admin, "{} {}: {text}", route.method, route.path);
    }
    assert_eq!(world.objects(), before, "nothing was changed");
    let (status, text) = port.request(1, "GET", "/swarm").await;
    let cluster = world.store.local().cluster().expect("a cluster").clone();
    assert!(status == 200 && !text.contains("SWMTKN"), "{text}");
    assert!(!text.contains(&cluster.root_ca.key_pem), "{text}");
    for path in ["/swarmlite/tokens", "/info", "/nodes", "/services", "/services/web", "/version"] {
        let (status, text) = port.request(1, "GET", path).await;
        assert!(status == 200 && !text.contains("SWMTKN"), "{path}: {text}");
    }
    // An administrator does receive the join tokens from `/swarm`.
    let (status, text) = Port::open(&world, AccessLevel::Admin).request(1, "GET", "/swarm").await;
    assert!(status == 200 && text.contains("SWMTKN"), "{text}");
}

#[tokio::test]
async fn attack_31_unauthenticated_client_gets_no_response() {
    let world = manager().await;
    let mut client = Port::open(&world, AccessLevel::Admin).connect(1);
    client.write_all(b"GET /swarm HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sent");
    assert_eq!(reply(&mut client).await, (0, String::new()));
}

// Promise: join-shown
#[tokio::test]
async fn tokens_are_created_listed_and_revoked() {
    let world = manager().await;
    let cluster = || world.store.local().cluster().expect("a cluster").clone();
    let ttl_ns: i64 = 3_600_000_000_000;
    let body = json!({"Role": "worker", "TTL": ttl_ns, "Uses": 2, "Labels": {"zone": "a"}});
    let created = world.post("/swarmlite/tokens", &body).await.ok(201).json();
    let (id, token) = (created["ID"].as_str().expect("an id"), created["Token"].as_str().expect("a token"));
    assert!(
        token.starts_with("SWMTKN-1-digest-"),
        "the token has the same root digest as the standard tokens: {token}"
    );
    let kept = cluster().security.tokens[id].clone();
    assert_eq!((kept.role, kept.uses_left, kept.root_digest.as_str()), (Role::Worker, Some(2), "digest"));
    assert!(!format!("{:?}", cluster()).contains(token), "the token is not stored");
    let endless = world.post("/swarmlite/tokens", &json!({"Role": "manager"})).await.ok(201).json();
    let list = world.get("/swarmlite/tokens").await.ok(200).json();
    let of = |token_id: &str| {
        list.as_array().expect("a list").iter().find(|t| t["ID"] == token_id).expect("in the list").clone()
    };
    assert_eq!(
        of(id),
        json!({"ID": id, "Role": "worker", "CreatedAt": "2023-11-14T22:13:20Z", "ExpiresAt": "2023-11-14T23:13:20Z", "UsesLeft": 2, "Labels": {"zone": "a"}, "OldRoot": false})
    );
    let other = of(endless["ID"].as_str().expect("an id"));
    assert_eq!((&other["ExpiresAt"], &other["UsesLeft"]), (&Value::Null, &Value::Null));

    // Simulate a CA rotation, which updates only the standard join tokens.
    let mut changed = model::Cluster::clone(&cluster());
    changed.join_tokens.worker = changed.join_tokens.worker.replace("digest", "newroot");
    let mut tx = store::Transaction::new(model::Timestamp(1));
    tx.update(changed);
    world.store.propose(tx).await.expect("written");
    let list = world.get("/swarmlite/tokens").await.ok(200).json();
    assert!(list.as_array().expect("a list").iter().all(|t| t["OldRoot"] == true), "{list}");

    world.delete(&format!("/swarmlite/tokens/{}", &id[..20])).await.ok(204);
    world.delete(&format!("/swarmlite/tokens/{id}")).await.is(404, &format!("token {id} not found"));
    world.delete("/swarmlite/tokens/").await.is(404, "page not found");
    assert_eq!(world.get("/swarmlite/tokens").await.ok(200).json().as_array().map(Vec::len), Some(1));
}

// Promise: limit-tokens
#[tokio::test]
async fn invalid_and_excess_tokens_are_rejected() {
    let world = manager().await;
    let labels = |n: usize, len: usize| {
        (0..n).map(|i| (format!("k{i}"), Value::from("v".repeat(len)))).collect::<serde_json::Map<_, _>>()
    };
    for (body, part) in [
        (json!({}), "unknown role \"\": must be worker or manager"),
        (json!({"Role": "root"}), "unknown role \"root\""),
        (json!({"Role": "worker", "TTL": -1}), "TTL must not be negative"),
        (json!({"Role": "worker", "Uses": 1_u64 << 32}), "Uses must be at most 4294967295"),
        (json!({"Role": "worker", "Labels": {"": "x"}}), "invalid label \"\""),
        (json!({"Role": "worker", "Labels": {"a": "x\ny"}}), "must not contain control characters"),
        (json!({"Role": "worker", "Labels": labels(33, 1)}), "at most 32 labels"),
        (json!({"Role": "worker", "Labels": labels(1, 3000)}), "2048 bytes of labels"),
    ] {
        let response = world.post("/swarmlite/tokens", &body).await;
        assert!(response.status == 400 && response.message().contains(part), "{body}: {}", response.message());
    }
    // Fill the token limit, then use up five tokens: used-up tokens do not count toward the limit.
    let last = model::limits::JOIN_TOKENS_MAX;
    for _ in 0..last {
        world.post("/swarmlite/tokens", &json!({"Role": "worker"})).await.ok(201);
    }
    let full = world.post("/swarmlite/tokens", &json!({"Role": "worker"})).await;
    assert!(
        full.status == 400 && full.message().contains("the limit of 256 join tokens has been reached"),
        "{}",
        full.message()
    );
    let mut cluster = model::Cluster::clone(world.store.local().cluster().expect("a cluster"));
    cluster.security.tokens.values_mut().take(5).for_each(|t| t.uses_left = Some(0));
    let mut tx = store::Transaction::new(model::Timestamp(1));
    tx.update(cluster);
    world.store.propose(tx).await.expect("written");
    assert_eq!(world.get("/swarmlite/tokens").await.ok(200).json().as_array().map(Vec::len), Some(last - 5));
    world.post("/swarmlite/tokens", &json!({"Role": "worker"})).await.ok(201);
    assert_eq!(world.get("/swarmlite/tokens").await.ok(200).json().as_array().map(Vec::len), Some(last - 4));
}
