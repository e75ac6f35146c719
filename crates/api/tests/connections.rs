//! Tests of connection handling: slow clients, oversized requests and daemon shutdown.

use crate::support::manager;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

async fn read_to_end(mut raw: tokio::io::DuplexStream) -> String {
    let mut all = Vec::new();
    raw.read_to_end(&mut all).await.expect("the connection's end");
    String::from_utf8_lossy(&all).into_owned()
}

// Promise: limit-head
#[tokio::test(start_paused = true)]
async fn incomplete_head_times_out() {
    let world = manager().await;
    let mut raw = world.connect();
    raw.write_all(b"GET /services HTTP/1.1\r\nHost: do").await.expect("sent");
    let start = tokio::time::Instant::now();
    read_to_end(raw).await;
    assert!(start.elapsed() <= Duration::from_secs(31), "{:?}", start.elapsed());
}

// Promise: limit-body
#[tokio::test(start_paused = true)]
async fn incomplete_body_returns_408() {
    let world = manager().await;
    let mut raw = world.connect();
    let head = "POST /services/create HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: 10\r\n\r\n{";
    raw.write_all(head.as_bytes()).await.expect("sent");
    let reply = read_to_end(raw).await;
    assert!(reply.starts_with("HTTP/1.1 408") && reply.contains("was not received within 30s"), "{reply}");
}

// Promise: limit-head
#[tokio::test]
async fn oversized_head_returns_431() {
    let world = manager().await;
    let many: String = (0..200).map(|n| format!("X-{n}: y\r\n")).collect();
    let long = format!("X-Long: {}\r\n", "y".repeat(300 << 10));
    for headers in [many, long] {
        let mut raw = world.connect();
        let head = format!("GET /services HTTP/1.1\r\nHost: docker\r\n{headers}\r\n");
        // The server may disconnect before it has read everything.
        let (mut read, mut write) = tokio::io::split(&mut raw);
        let mut reply = Vec::new();
        let (_, read) = tokio::join!(write.write_all(head.as_bytes()), read.read_to_end(&mut reply));
        read.expect("a reply");
        let reply = String::from_utf8_lossy(&reply);
        assert!(reply.starts_with("HTTP/1.1 431"), "{reply}");
    }
}

// Promise: noise-http
#[tokio::test]
async fn non_http_input_returns_400() {
    let world = manager().await;
    let mut raw = world.connect();
    raw.write_all(b"\x16\x03\x01 this is no HTTP\r\n\r\n").await.expect("sent");
    let reply = read_to_end(raw).await;
    assert!(reply.starts_with("HTTP/1.1 400"), "{reply}");
}

#[tokio::test]
async fn socket_is_served_until_shutdown() {
    let world = manager().await;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("api.sock");
    world.listen(&path);
    let mut raw = tokio::net::UnixStream::connect(&path).await.expect("a connection");
    raw.write_all(b"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n").await.expect("sent");
    let mut reply = vec![0; 4096];
    let n = raw.read(&mut reply).await.expect("a reply");
    assert!(reply[..n].starts_with(b"HTTP/1.1 200"));
    assert!(world.tasks.shutdown(Duration::from_secs(5)).await, "an idle connection does not delay shutdown");
    assert!(matches!(raw.read(&mut reply).await, Ok(0) | Err(_)));
    assert!(tokio::net::UnixStream::connect(&path).await.is_err());
}
