//! Wire-level tests of the API's HTTP server. Docker uses Go's HTTP server, and Docker clients rely on its behavior.

use crate::support::{World, manager, minimal};
use serde_json::json;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The API on a real Unix socket, which is needed to test half-closed connections.
struct Socket {
    world: World,
    dir: tempfile::TempDir,
}

impl Socket {
    async fn open() -> Socket {
        let socket = Socket { world: manager().await, dir: tempfile::tempdir().expect("a directory") };
        socket.world.listen(&socket.dir.path().join("s"));
        socket
    }

    async fn connect(&self) -> UnixStream {
        UnixStream::connect(self.dir.path().join("s")).await.expect("a connection")
    }

    /// Sends a request and half-closes the connection.
    async fn send_and_half_close(&self, request: &str) -> UnixStream {
        let mut stream = self.connect().await;
        stream.write_all(request.as_bytes()).await.expect("sent");
        stream.shutdown().await.expect("half closed");
        stream
    }
}

async fn read_to_end(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut all = Vec::new();
    stream.read_to_end(&mut all).await.expect("the end");
    String::from_utf8_lossy(&all).into_owned()
}

/// Reads until `end` has been received, and returns all input.
async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut all = Vec::new();
    while !String::from_utf8_lossy(&all).contains(end) {
        let mut chunk = [0; 4096];
        let n = stream.read(&mut chunk).await.expect("more");
        assert!(n > 0, "the stream ended early: {}", String::from_utf8_lossy(&all));
        all.extend_from_slice(&chunk[..n]);
    }
    String::from_utf8_lossy(&all).into_owned()
}

/// Sends a request on a new connection, and reads until the server closes it.
async fn request_raw(world: &World, request: &str) -> String {
    let mut stream = world.connect();
    stream.write_all(request.as_bytes()).await.expect("sent");
    read_to_end(&mut stream).await
}

// Promise: api-go
#[tokio::test]
async fn unencoded_urls_are_handled_like_go() {
    let world = manager().await;
    world.service("web", 1).await;
    let get = async |url: &str| {
        request_raw(&world, &format!("GET {url} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await
    };
    let found = get(r#"/services?filters={"name":["web"]}"#).await;
    assert!(found.starts_with("HTTP/1.1 200") && found.contains("\"Name\":\"web\""), "{found}");
    let found = get(r#"/services?filters={"name":{"db|<é>":true}}"#).await;
    assert!(found.starts_with("HTTP/1.1 200") && found.ends_with("[]\n"), "{found}");
    assert!(get("/services/grün|^").await.contains("service grün|^ not found"));
    let rejected = get(r#"/services?filters={"name": ["web"]}"#).await;
    assert!(rejected.starts_with("HTTP/1.1 400") && rejected.contains("encode it as %20"), "{rejected}");
    assert!(rejected.contains("connection: close") && rejected.contains("application/json"), "{rejected}");
}

// Promise: api-idle
#[tokio::test(start_paused = true)]
async fn idle_connection_stays_usable() {
    let world = manager().await;
    let mut stream = world.connect();
    for _ in 0..3 {
        stream.write_all(b"GET /_ping HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sent");
        let reply = read_until(&mut stream, "\r\n\r\nOK").await;
        assert!(reply.starts_with("HTTP/1.1 200"), "{reply}");
        tokio::time::sleep(Duration::from_secs(3600)).await;
    }
}

// Promise: api-half-closed
#[tokio::test]
async fn half_closed_client_gets_its_response() {
    let socket = Socket::open().await;
    for n in 0..100 {
        let mut spec = minimal(&format!("web{n}"), 1);
        spec["Labels"] = json!({"long": "x".repeat(8192)});
        socket.world.post("/services/create", &spec).await.ok(201);
    }
    // The response exceeds the socket buffers, and the client reads it late.
    let mut slow = socket.send_and_half_close("GET /services HTTP/1.1\r\nHost: x\r\n\r\n").await;
    read_until(&mut slow, "\r\n\r\n").await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let reply = read_to_end(&mut slow).await;
    assert!(reply.len() > 800_000 && reply.ends_with("]\n"), "{} bytes", reply.len());
    let body = json!({"Name": "late", "TaskTemplate": {"ContainerSpec": {"Image": "nginx"}}}).to_string();
    let length = body.len();
    let create = format!(
        "POST /services/create HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let reply = read_to_end(&mut socket.send_and_half_close(&create).await).await;
    assert!(reply.starts_with("HTTP/1.1 201"), "{reply}");
}

// Promise: api-half-closed
#[tokio::test]
async fn stream_survives_half_close_but_not_disconnect() {
    let socket = Socket::open().await;
    let mut half = socket.send_and_half_close("GET /events HTTP/1.1\r\nHost: x\r\n\r\n").await;
    assert!(read_until(&mut half, "\r\n\r\n").await.starts_with("HTTP/1.1 200"));
    let open = async || {
        let mut events = socket.world.connect();
        events.write_all(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sent");
        let head = read_until(&mut events, "\r\n\r\n").await;
        head.starts_with("HTTP/1.1 200").then_some(events)
    };
    let mut held = Vec::new();
    while let Some(events) = open().await {
        held.push(events);
    }
    assert_eq!(held.len(), 511, "the half-closed stream counts towards the limit of 512");
    // Wait until the server has checked whether the half-closed client has disconnected. It checks once per second.
    tokio::time::sleep(Duration::from_millis(1200)).await;
    socket.world.service("web", 1).await;
    read_until(&mut half, "\"Action\":\"create\"").await;
    drop(half);
    let free = async {
        while open().await.is_none() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), free).await.expect("a disconnect frees a stream slot");
}

// Promise: api-go
#[tokio::test]
async fn http_1_0_and_pipelined_requests_are_served() {
    let world = manager().await;
    let old = request_raw(&world, "GET /_ping HTTP/1.0\r\n\r\n").await;
    assert!(old.starts_with("HTTP/1.0 200") && old.ends_with("OK"), "{old}");
    let closing = request_raw(&world, "GET /_ping? HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
    assert!(closing.starts_with("HTTP/1.1 200"), "{closing}");
    let head = request_raw(&world, "HEAD /_ping? HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 200") && head.ends_with("\r\n\r\n"), "{head}");
    // Pipeline a chunked body, a request with `Expect: 100-continue`, and a final request.
    let mut stream = world.connect();
    let post = "POST /services/create HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n";
    let pipelined = format!(
        "{post}Transfer-Encoding: chunked\r\n\r\n2\r\n{{}}\r\n0\r\n\r\n{post}Expect: 100-continue\r\nContent-Length: 4\r\n\r\nnull\
         GET /services?filters={{\"name\":[\"x\"]}} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    );
    // Write 7 bytes at a time to split the requests at arbitrary positions.
    let (mut reader, mut writer) = tokio::io::split(&mut stream);
    let write = async {
        for chunk in pipelined.as_bytes().chunks(7) {
            writer.write_all(chunk).await.expect("sent");
            tokio::task::yield_now().await;
        }
    };
    let ((), all) = tokio::join!(write, read_to_end(&mut reader));
    let statuses: Vec<&str> = all.split("HTTP/1.1 ").skip(1).map(|reply| &reply[..3]).collect();
    assert_eq!(statuses, ["400", "100", "400", "200"], "{all}");
}

#[tokio::test]
async fn request_after_declined_upgrade_is_served() {
    let world = manager().await;
    let upgrade = "Connection: Upgrade\r\nUpgrade: h2c\r\n";
    let both = format!(
        "GET /_ping HTTP/1.1\r\nHost: x\r\n{upgrade}\r\nGET /services?filters={{\"name\":[\"x\"]}} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    );
    let all = request_raw(&world, &both).await;
    assert!(all.matches("HTTP/1.1 200").count() == 2 && all.ends_with("[]\n"), "{all}");
}
