//! The server for `/health`, `/health/manager` and `/metrics`. It uses plain HTTP/1.1, with one request per connection
//! and a short timeout.

use crate::checks::{NodeHealth, NodeLifecycle, UnhealthyReason, check_changes, check_traffic};
use crate::metrics::Metrics;
use crate::ttl_cache::TtlCache;
use async_trait::async_trait;
use bytes::Bytes;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use seams::{BoxStream, Listener, Tasks};
use sources::ConnectionLimiter;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of connections. Beyond it, the oldest are evicted.
const CONNECTIONS_MAX: usize = 256;
/// The maximum number of connections from one source.
const PER_SOURCE_MAX: usize = 64;
/// The maximum lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum total size of the request line and headers.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// The maximum number of headers in a request.
const HEADERS_MAX: usize = 64;
/// How long `/health/manager` waits for the leader to respond. It must be shorter than the 2 s timeout of AWS health
/// checks.
const LEADER_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long the result of the leader check is cached.
const LEADER_CHECK_TTL: Duration = Duration::from_secs(1);
/// Metrics are cached longer than the leader check, because they require a scan of all tasks.
const METRICS_TTL: Duration = Duration::from_secs(5);
/// The content type of the Prometheus text format.
const METRICS_TYPE: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
const STATUS_TYPE: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// Provides a node's health and metrics.
#[async_trait]
pub trait HealthSource: Send + Sync + 'static {
    /// Returns the state that decides whether the node should receive traffic. It must be cheap.
    fn health(&self) -> NodeHealth;
    /// Returns true if this manager's leader responds and has a quorum. The caller applies a timeout.
    async fn leader_responds(&self) -> bool;
    /// Collects the metrics.
    fn metrics(&self) -> Metrics;
}

struct HealthServer {
    source: Arc<dyn HealthSource>,
    leader_responds: TtlCache<bool>,
    metrics: TtlCache<Bytes>,
}

type HealthResponse = Response<Full<Bytes>>;

/// Serves requests on a listener until `tasks` stop.
pub async fn serve(listener: Box<dyn Listener>, source: Arc<dyn HealthSource>, tasks: Tasks) {
    let (leader_responds, metrics) = (TtlCache::new(LEADER_CHECK_TTL), TtlCache::new(METRICS_TTL));
    let server = Arc::new(HealthServer { source, leader_responds, metrics });
    let slots = ConnectionLimiter::new(CONNECTIONS_MAX, PER_SOURCE_MAX);
    loop {
        let (stream, remote) = tokio::select! {
            biased;
            () = tasks.stopped() => return,
            accepted = seams::accept_with_retry("a connection to the health port", || listener.accept()) => accepted,
        };
        // If the client's address has reached its connection limit, close the connection immediately.
        let Some(slot) = slots.try_acquire(remote.ip()) else { continue };
        let server = server.clone();
        tasks.isolated().spawn("health connection", async move {
            tokio::select! {
                biased;
                () = server.serve_connection(stream) => {}
                () = slot.wait_for_eviction() => {}
                () = tokio::time::sleep(CONNECTION_TIMEOUT) => {}
            }
        });
    }
}

// === impl HealthServer ===

impl HealthServer {
    async fn serve_connection(&self, stream: BoxStream) {
        let mut builder = hyper::server::conn::http1::Builder::new();
        // The timeout for the whole connection makes a header timeout unnecessary.
        builder.header_read_timeout(None::<Duration>).keep_alive(false).half_close(true);
        builder.max_headers(HEADERS_MAX).max_buf_size(HEAD_BYTES_MAX);
        let service = service_fn(async |request: Request<Incoming>| {
            Ok::<_, Infallible>(self.handle(request.method(), request.uri().path()).await)
        });
        if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "a connection to the health port failed");
        }
    }

    async fn handle(&self, method: &Method, path: &str) -> HealthResponse {
        if !matches!(path, "/health" | "/health/manager" | "/metrics") {
            return status_response(StatusCode::NOT_FOUND, "not-found");
        }
        if !matches!(*method, Method::GET | Method::HEAD) {
            let mut rejection = status_response(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed");
            rejection.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return rejection;
        }
        match path {
            "/health" => check_response(check_traffic(&self.source.health())),
            "/health/manager" => check_response(self.check_manager().await),
            _ => {
                let text = self.metrics.get(async { Bytes::from(self.source.metrics().render()) }).await;
                build_response(StatusCode::OK, METRICS_TYPE, text)
            }
        }
    }

    async fn check_manager(&self) -> Result<(), UnhealthyReason> {
        let state = self.source.health().state;
        let leader_responds = state == NodeLifecycle::Manager
            && self
                .leader_responds
                .get(async { tokio::time::timeout(LEADER_TIMEOUT, self.source.leader_responds()).await == Ok(true) })
                .await;
        check_changes(state, leader_responds)
    }
}

fn check_response(result: Result<(), UnhealthyReason>) -> HealthResponse {
    match result {
        Ok(()) => status_response(StatusCode::OK, "ok"),
        Err(reason) => status_response(StatusCode::SERVICE_UNAVAILABLE, reason.as_str()),
    }
}

fn status_response(status: StatusCode, word: &'static str) -> HealthResponse {
    build_response(status, STATUS_TYPE, Bytes::from_static(word.as_bytes()))
}

fn build_response(status: StatusCode, content_type: HeaderValue, body: Bytes) -> HealthResponse {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    // Forbid caching, because the status can change within a second.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests;
