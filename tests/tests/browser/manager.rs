//! A mock manager for the dashboard's browser tests. It sends scripted responses and records the requests.

use crate::browser::{Browser, TIMEOUT};
use async_trait::async_trait;
use dashboard::{DashboardBackend, DashboardSession};
use seams::{BoxStream, Tasks};
use serde_json::{Value, json};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use swarmlite_tests::{Outcome, wait};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Serves a swarm's dashboard on localhost, and returns its URL.
pub(crate) async fn serve(swarm: Arc<dyn DashboardBackend>) -> Outcome<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.map_err(|error| error.to_string())?;
    let address = listener.local_addr().map_err(|error| error.to_string())?;
    let tasks = Tasks::new();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (swarm, tasks) = (Arc::clone(&swarm), tasks.clone());
            tokio::spawn(async move { dashboard::serve(Box::new(stream), swarm, &tasks).await });
        }
    });
    Ok(format!("http://{address}"))
}

/// Returns a 25-character object ID. `kind` is its first letter, such as `n` for a node.
pub(crate) fn id(kind: char, number: usize) -> String {
    format!("{kind}{number:024}")
}

/// Builds one message of the `/swarmlite/watch` stream, which sends the swarm's state to the dashboard. The message
/// contains the mandatory fields plus `fields`.
pub(crate) fn watch_update(fields: Value) -> Value {
    let mut line = json!({"Now": 4_102_444_800_000_u64, "Leader": id('n', 0), "ManagersMayFail": 2});
    if let (Value::Object(line), Value::Object(fields)) = (&mut line, fields) {
        line.extend(fields);
    }
    line
}

/// A mock manager. Clones share their state.
#[derive(Clone)]
pub(crate) struct MockManager(Arc<MockState>);

struct MockState {
    /// The swarm state that the watch stream sends.
    state: Value,
    /// Takes a request in the form `METHOD PATH BODY`, and returns its response. `None` results in an empty
    /// report of the status or of DNS failover, and otherwise in a 404.
    handler: fn(&str) -> Option<MockResponse>,
    requests: Mutex<Vec<String>>,
    /// Whether the session has been revoked.
    is_revoked: AtomicBool,
    /// The status and body of the response to `/swarmlite/whoami`.
    whoami: watch::Sender<(u16, Value)>,
}

/// A scripted response.
pub(crate) struct MockResponse {
    status: u16,
    content_type: &'static str,
    text: String,
    /// Whether the stream stays open, without further data.
    stays_open: bool,
}

// === impl MockResponse ===

impl MockResponse {
    pub(crate) fn json(status: u16, body: &Value) -> MockResponse {
        MockResponse { status, content_type: "application/json", text: body.to_string(), stays_open: false }
    }

    /// Returns a response that consists of these lines.
    pub(crate) fn lines(content_type: &'static str, lines: &[String]) -> MockResponse {
        MockResponse {
            status: 200,
            content_type,
            text: lines.iter().map(|line| format!("{line}\n")).collect(),
            stays_open: false,
        }
    }

    /// Keeps the stream open after the body.
    pub(crate) fn keep_open(self) -> MockResponse {
        MockResponse { stays_open: true, ..self }
    }
}

// === impl MockManager ===

impl MockManager {
    pub(crate) fn new(state: Value, handler: fn(&str) -> Option<MockResponse>) -> MockManager {
        MockManager(Arc::new(MockState {
            state: watch_update(state),
            handler,
            requests: Mutex::default(),
            is_revoked: false.into(),
            whoami: watch::Sender::new((200, json!({"Role": "admin"}))),
        }))
    }

    /// Revokes the current session.
    pub(crate) fn revoke(&self) {
        self.0.is_revoked.store(true, Ordering::Relaxed);
    }

    /// Sets the response to `/swarmlite/whoami`, and closes the open streams, as a manager does when a grant shrinks.
    pub(crate) fn set_whoami(&self, status: u16, body: Value) {
        self.0.whoami.send_replace((status, body));
    }

    /// Returns the recorded requests that contain `text`.
    pub(crate) fn requests_with(&self, text: &str) -> Vec<String> {
        let requests = self.0.requests.lock().expect("the lock is not poisoned");
        requests.iter().filter(|request| request.contains(text)).cloned().collect()
    }

    /// Opens a dashboard page in a new window.
    pub(crate) async fn open(&self, page: &str) -> Outcome<Browser> {
        let address = serve(Arc::new(self.clone())).await?;
        let browser = Browser::open().await?;
        browser.navigate(&format!("{address}/#/{page}")).await?;
        Ok(browser)
    }

    /// Waits for a request that starts with `prefix`. Removes it and all earlier requests from the record.
    pub(crate) async fn wait_for_request(&self, prefix: &str) -> Outcome<String> {
        let summary = format!("the manager receives {prefix:?}");
        let received = wait::until_sync(&summary, TIMEOUT, || {
            let mut requests = self.0.requests.lock().expect("the lock is not poisoned");
            match requests.iter().position(|requests| requests.starts_with(prefix)) {
                Some(at) => Ok(requests.drain(..=at).next_back().unwrap_or_default()),
                None => Err(format!("{requests:?}")),
            }
        });
        received.await
    }

    fn respond(&self, request: &str) -> MockResponse {
        if request.starts_with("GET /swarmlite/watch") {
            return MockResponse::lines("application/json", &[self.0.state.to_string()]).keep_open();
        }
        if request.starts_with("GET /swarmlite/whoami") {
            let (status, body) = &*self.0.whoami.borrow();
            return MockResponse::json(*status, body);
        }
        (self.0.handler)(request).unwrap_or_else(|| {
            if request.starts_with("GET /swarmlite/status") {
                MockResponse::json(200, &json!({"Stacks": [], "Problems": []}))
            } else if request.starts_with("GET /swarmlite/routes/dns") {
                MockResponse::json(200, &json!({"Names": [], "Nodes": [], "Problems": [], "Warnings": []}))
            } else {
                MockResponse::json(404, &json!({"message": "there is no such thing"}))
            }
        })
    }

    /// Serves one request.
    async fn serve(&self, stream: DuplexStream) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut whoami = self.0.whoami.subscribe();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body).await?;
        let summary = head.split(" HTTP/").next().unwrap_or_default();
        let request = format!("{summary} {}", String::from_utf8_lossy(&body)).trim_end().to_owned();
        let MockResponse { status, content_type: kind, text, stays_open } = self.respond(&request);
        self.0.requests.lock().expect("the lock is not poisoned").push(request);
        let response = format!("HTTP/1.1 {status} \r\ncontent-type: {kind}\r\nconnection: close\r\n\r\n{text}");
        stream.write_all(response.as_bytes()).await?;
        if stays_open {
            // Wait until the client disconnects or its grant changes.
            tokio::select! {
                biased;
                _changed = whoami.changed() => {}
                _closed = stream.read_u8() => {}
            }
        }
        Ok(())
    }
}

#[async_trait]
impl DashboardBackend for MockManager {
    fn sign_in(&self, _: &str) -> Option<DashboardSession> {
        Some(DashboardSession { token: "word".into(), name: "ann".into(), is_viewer: false })
    }

    async fn connect(&self, _: &str) -> io::Result<Option<BoxStream>> {
        if self.0.is_revoked.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let (client_end, server_end) = tokio::io::duplex(1 << 20);
        let manager = self.clone();
        tokio::spawn(async move { manager.serve(server_end).await });
        Ok(Some(Box::new(client_end)))
    }
}
