//! A reverse proxy to the local container engine, for requests that the swarm does not handle. Bodies are streamed in
//! both directions, and upgraded connections (exec, attach, build) are supported.

use crate::Api;
use crate::transport::reply::{Body, Reply, full, with_permit};
use crate::transport::request::{ApiVersion, Request};
use async_trait::async_trait;
use bytes::Bytes;
use docker_api::Failure;
use features::access::Denial;
use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use seams::BoxStream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// How long the engine may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for an engine response that this server parses itself.
const JSON_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of an engine response that this server parses itself.
const JSON_BYTES_MAX: usize = 16 << 20;
/// The maximum size of an engine response that is rewritten for a client.
const LIST_BYTES_MAX: usize = 64 << 20;

/// Opens connections to the local engine's API.
#[async_trait]
pub trait EngineDial: Send + Sync + 'static {
    /// Opens a connection. The caller applies a timeout.
    async fn connect(&self) -> io::Result<BoxStream>;
    /// Returns the engine's address, for error messages.
    fn endpoint(&self) -> String;
}

/// An engine on a Unix socket.
#[derive(Debug, Clone)]
pub struct UnixEngine {
    /// The socket path.
    pub path: PathBuf,
}

// === impl UnixEngine ===

#[async_trait]
impl EngineDial for UnixEngine {
    async fn connect(&self) -> io::Result<BoxStream> {
        Ok(Box::new(tokio::net::UnixStream::connect(&self.path).await?))
    }

    fn endpoint(&self) -> String {
        format!("unix://{}", self.path.display())
    }
}

// === impl Api ===

impl Api {
    /// Forwards a client's request to the engine and returns its response. Takes the request's body, extensions and
    /// stream permit, and leaves the other fields for the caller.
    pub(crate) async fn proxy(&self, request: &mut Request) -> Result<Reply, Failure> {
        if self.grant().is_some() {
            let denial = Denial::needs_admin("use a node's own container engine, for example for a local network");
            return Err(self.denied(&denial));
        }
        self.proxy_for_anyone(request).await
    }

    /// Like [`Api::proxy`], but also for a limited user. The caller must remove other stacks from the response.
    pub(crate) async fn proxy_for_anyone(&self, request: &mut Request) -> Result<Reply, Failure> {
        let (reply, upgrades) = self.forward_to_engine(request).await?;
        let permit = request.stream_permit.take();
        let Some((client_side, engine_side)) = upgrades else { return Ok(with_permit(reply, permit)) };
        self.deps().tasks.spawn("engine upgrade", async move {
            splice(client_side, engine_side).await;
            drop(permit);
        });
        Ok(reply)
    }

    /// Forwards a request without checking the client's rights. After an upgrade, also returns the connections of the
    /// client and the engine.
    pub(super) async fn forward_to_engine(
        &self,
        request: &mut Request,
    ) -> Result<(Reply, Option<(OnUpgrade, OnUpgrade)>), Failure> {
        let mut sent = http::Request::new(std::mem::replace(&mut request.body, full("")));
        *sent.method_mut() = request.method.clone();
        *sent.version_mut() = request.http_version;
        *sent.headers_mut() = request.headers.clone();
        *sent.extensions_mut() = std::mem::take(&mut request.extensions);
        let client_side = (request.may_upgrade && is_upgrade(sent.headers())).then(|| hyper::upgrade::on(&mut sent));
        *sent.uri_mut() = self.engine_uri(request).await?;
        remove_hop_by_hop_headers(sent.headers_mut(), client_side.is_some());
        let mut response = self.send_to_engine(sent).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && let Some(client_side) = client_side
        {
            let engine_side = hyper::upgrade::on(&mut response);
            return Ok((response.map(|_| full("")), Some((client_side, engine_side))));
        }
        remove_hop_by_hop_headers(response.headers_mut(), false);
        Ok((response.map(|b| b.map_err(io::Error::other).boxed()), None))
    }

    /// Builds the URI for the engine, with the client's API version clamped to the engine's supported range.
    async fn engine_uri(&self, request: &Request) -> Result<Uri, Failure> {
        let query = request.uri.query().map(|q| format!("?{q}")).unwrap_or_default();
        let version = match request.path.version {
            Some(requested) => Some(self.nearest_engine_version(requested).await),
            None => None,
        };
        let prefix = version.map(|v| format!("/v{v}")).unwrap_or_default();
        let uri = format!("{prefix}{}{query}", request.path.rest);
        uri.parse::<Uri>().map_err(|e| {
            Failure::bad_request(format_args!("cannot forward to the container engine: invalid request URL: {e}"))
        })
    }

    pub(crate) async fn nearest_engine_version(&self, requested: ApiVersion) -> ApiVersion {
        let info = self.fresh_engine_info().await;
        info.filter(|f| f.min <= f.max).map_or(requested, |f| requested.clamp(f.min, f.max))
    }

    /// Sends a request over a new connection.
    pub(crate) async fn send_to_engine(&self, mut request: http::Request<Body>) -> Result<Response<Incoming>, Failure> {
        let Some(dial) = &self.deps().engine_api else { return Err(no_engine_api()) };
        let unreachable = |reason: &dyn std::fmt::Display| {
            let endpoint = dial.endpoint();
            Failure::new(503, format_args!("cannot reach the container engine at {endpoint}: {reason}; is it running?"))
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, dial.connect()).await;
        let stream = connected
            .map_err(|_| unreachable(&format_args!("the connection timed out after {CONNECT_TIMEOUT:?}")))?
            .map_err(|e| unreachable(&e))?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|e| unreachable(&e))?;
        self.deps().tasks.spawn("engine connection", async move {
            if let Err(e) = connection.with_upgrades().await {
                tracing::debug!(error = %e, "engine connection failed");
            }
        });
        request.headers_mut().insert(header::HOST, HeaderValue::from_static("docker"));
        sender.send_request(request).await.map_err(|e| unreachable(&e))
    }

    /// Fetches a JSON object from the engine, unless the engine hangs.
    pub(crate) async fn engine_json(&self, path: &str) -> Result<Map<String, Value>, Failure> {
        self.unless_engine_hangs(self.fetch_engine_json(path, &HeaderMap::new())).await
    }

    /// Fetches a JSON object from the engine, with additional request headers. Also waits for an engine that hangs.
    pub(crate) async fn fetch_engine_json(
        &self,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<Map<String, Value>, Failure> {
        let (status, bytes) = self.fetch_from_engine(path, headers).await?;
        if !status.is_success() {
            return Err(invalid_response(path, &format_args!("status {status}")));
        }
        serde_json::from_slice(&bytes).map_err(|e| invalid_response(path, &e))
    }

    /// Sends a `GET` request to the engine, and returns the status and the body of its response.
    pub(crate) async fn fetch_from_engine(
        &self,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<(StatusCode, Bytes), Failure> {
        let mut request = http::Request::get(path).body(full("")).map_err(|e| invalid_response(path, &e))?;
        request.headers_mut().extend(headers.clone());
        let fetch = async {
            let response = self.send_to_engine(request).await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), JSON_BYTES_MAX).collect().await;
            Ok((status, body.map_err(|e| invalid_response(path, &e))?.to_bytes()))
        };
        tokio::time::timeout(JSON_TIMEOUT, fetch).await.unwrap_or_else(|_| {
            let message = format!("the container engine did not respond to {path} within {JSON_TIMEOUT:?}");
            Err(Failure::new(502, message))
        })
    }
}

fn invalid_response(path: &str, reason: &dyn std::fmt::Display) -> Failure {
    Failure::new(502, format_args!("invalid response from the container engine for {path}: {reason}"))
}

/// Returns whether the engine knows the requested object. False if the engine is unreachable, hangs or has no API.
pub(crate) fn engine_knows(result: &Result<Reply, Failure>) -> bool {
    match result {
        Ok(reply) => reply.status() != StatusCode::NOT_FOUND,
        Err(failure) => !matches!(failure.status, 501 | 503),
    }
}

/// Rewrites a list in the engine's response. Error responses pass through unchanged.
pub(crate) async fn rewrite_list(reply: Reply, change: impl FnOnce(&mut Vec<Value>) + Send) -> Result<Reply, Failure> {
    rewrite_json(reply, change).await
}

/// Rewrites the engine's JSON response. Error responses pass through unchanged.
pub(crate) async fn rewrite_json<T: DeserializeOwned + Serialize + Send>(
    reply: Reply,
    change: impl FnOnce(&mut T) + Send,
) -> Result<Reply, Failure> {
    if reply.status() != StatusCode::OK {
        return Ok(reply);
    }
    let (mut head, body) = reply.into_parts();
    let unreadable =
        |e: &dyn std::fmt::Display| Failure::new(502, format_args!("invalid response from the container engine: {e}"));
    let bytes = Limited::new(body, LIST_BYTES_MAX).collect().await.map_err(|e| unreadable(&e))?.to_bytes();
    let mut value: T = serde_json::from_slice(&bytes).map_err(|e| unreadable(&e))?;
    change(&mut value);
    head.headers.remove(header::CONTENT_LENGTH);
    let text = serde_json::to_string(&value).map_err(|e| unreadable(&e))?;
    Ok(Reply::from_parts(head, full(text + "\n")))
}

/// Returns the error for requests that need a real engine.
pub(crate) fn no_engine_api() -> Failure {
    Failure::new(
        501,
        "this node runs the embedded engine, which only simulates containers and has no API. Start the daemon with --engine docker to use containers, images, volumes, exec and attach",
    )
}

/// Returns whether the client requests a connection upgrade.
pub(crate) fn is_upgrade(headers: &HeaderMap) -> bool {
    let connection = headers.get(header::CONNECTION).and_then(|v| v.to_str().ok()).unwrap_or_default();
    headers.contains_key(header::UPGRADE) && connection.split(',').any(|t| t.trim().eq_ignore_ascii_case("upgrade"))
}

/// Removes hop-by-hop headers (RFC 9110 §7.6.1). Hyper sets `Transfer-Encoding` again if the body needs it.
fn remove_hop_by_hop_headers(headers: &mut HeaderMap, keep_upgrade: bool) {
    for name in
        ["keep-alive", "proxy-connection", "proxy-authorization", "te", "trailer", "transfer-encoding", "expect"]
    {
        headers.remove(name);
    }
    if !keep_upgrade {
        headers.remove(header::CONNECTION);
        headers.remove(header::UPGRADE);
    }
}

/// Copies between two upgraded connections until both directions have ended. A half-close is forwarded.
async fn splice(client: OnUpgrade, engine: OnUpgrade) {
    let (client, engine) = match tokio::join!(client, engine) {
        (Ok(client), Ok(engine)) => (client, engine),
        (Err(e), _) | (_, Err(e)) => {
            tracing::debug!(error = %e, "connection upgrade failed");
            return;
        }
    };
    if let Err(e) = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(engine)).await {
        tracing::debug!(error = %e, "upgraded connection failed");
    }
}
