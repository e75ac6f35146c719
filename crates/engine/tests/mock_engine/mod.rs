//! A mock Docker Engine: an HTTP server on a dedicated Unix socket. The test chooses each response, and can delay or
//! withhold it.
#![allow(clippy::disallowed_methods)] // the test runs its own server

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use swarmlite_engine::{DockerEngine, DockerOptions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;

/// The mock's response to a request.
pub(crate) enum MockResponse {
    /// A status with JSON.
    Json(u16, &'static str),
    /// A status with JSON, after a delay.
    Delayed(Duration, u16, &'static str),
    /// A successful response whose body arrives in chunks, each after a delay.
    Chunked(Vec<(Duration, Vec<u8>)>),
    /// The start of a successful response, followed by a broken connection.
    Broken(&'static str),
    /// No response, with the connection left open.
    Never,
}

/// Chooses the response for `METHOD /path?query`.
type Handler = dyn Fn(&str) -> MockResponse + Send + Sync;

pub(crate) struct MockEngine {
    pub(crate) engine: DockerEngine,
    requests: Arc<Mutex<Vec<String>>>,
    socket: PathBuf,
}

/// Starts a mock engine. If `handler` returns `Never` for `GET /version`, the mock reports API versions 1.24 to 1.51
/// instead of withholding the response.
pub(crate) fn mock_engine(handler: impl Fn(&str) -> MockResponse + Send + Sync + 'static) -> MockEngine {
    static SOCKETS: AtomicU32 = AtomicU32::new(0);
    let number = SOCKETS.fetch_add(1, Ordering::Relaxed);
    let socket = std::env::temp_dir().join(format!("swarmlite-stand-in-{}-{number}.sock", std::process::id()));
    let listener = UnixListener::bind(&socket).expect("a socket");
    let (handler, requests): (Arc<Handler>, Arc<Mutex<Vec<String>>>) = (Arc::new(handler), Arc::default());
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, Arc::clone(&handler), Arc::clone(&seen)));
        }
    });
    let options = DockerOptions { host: socket.display().to_string(), ..DockerOptions::default() };
    MockEngine { engine: DockerEngine::new(&options).expect("a Docker host"), requests, socket }
}

// === impl MockEngine ===

impl MockEngine {
    /// Returns the received requests as `METHOD /path?query`.
    pub(crate) async fn requests(&self) -> Vec<String> {
        self.requests.lock().await.clone()
    }
}

impl Drop for MockEngine {
    fn drop(&mut self) {
        std::fs::remove_file(&self.socket).ok();
    }
}

/// Serves one request per connection. Ignores write errors: if the client disconnects too early, the test's assertions
/// fail.
async fn serve(mut stream: UnixStream, handler: Arc<Handler>, requests: Arc<Mutex<Vec<String>>>) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { return };
        head.push(byte);
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    let request = head.split(" HTTP/").next().unwrap_or_default().to_owned();
    let response = match handler(&request) {
        MockResponse::Never if request == "GET /version" => {
            MockResponse::Json(200, r#"{"ApiVersion": "1.51", "MinAPIVersion": "1.24"}"#)
        }
        response => response,
    };
    requests.lock().await.push(request);
    let full_response = |status: u16, body: &str| {
        let length = body.len();
        format!(
            "HTTP/1.1 {status} S\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        )
    };
    const CHUNKED_HEAD: &str = "HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n";
    match response {
        MockResponse::Json(status, body) => stream.write_all(full_response(status, body).as_bytes()).await.ok(),
        MockResponse::Delayed(after, status, body) => {
            tokio::time::sleep(after).await;
            stream.write_all(full_response(status, body).as_bytes()).await.ok()
        }
        MockResponse::Chunked(chunks) => {
            stream.write_all(CHUNKED_HEAD.as_bytes()).await.ok();
            for (delay, data) in chunks {
                tokio::time::sleep(delay).await;
                let chunk = [format!("{:x}\r\n", data.len()).as_bytes(), &data, b"\r\n"].concat();
                stream.write_all(&chunk).await.ok();
            }
            stream.write_all(b"0\r\n\r\n").await.ok()
        }
        MockResponse::Broken(body) => {
            stream.write_all(format!("{CHUNKED_HEAD}{:x}\r\n{body}\r\n", body.len()).as_bytes()).await.ok()
        }
        // Wait for the client to disconnect.
        MockResponse::Never => stream.read_u8().await.ok().map(drop),
    };
}
