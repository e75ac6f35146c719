//! The swarm's dashboard: a web UI that uses only the swarm's HTTP API.
//!
//! **Owns** the UI's files, their security headers, and the access control between browsers and the API. Requests
//! without a session token, or from another origin, are rejected.
//!
//! **Must never** read the swarm's state or interpret a request. It forwards requests, and the API authorizes them.

#![forbid(unsafe_code)]

mod auth;
mod forward;
mod pages;
mod shell;

use async_trait::async_trait;
use auth::Body;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use seams::{BoxStream, Tasks};
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for a request head, and for the idle time between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a request head, which is also the read buffer size.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The path prefix of requests that are forwarded to the API.
const API_PREFIX: &str = "/api/";
/// The path prefix of the WebSocket for an exec session. The rest of the path is the exec ID.
const SHELL_PREFIX: &str = "/shell/";

/// Authenticates users and connects them to the swarm's API.
#[async_trait]
pub trait DashboardBackend: Send + Sync + 'static {
    /// Signs a user in with the token from a sign-in link or with a login secret. The token is empty for a user who
    /// authenticates with a client certificate.
    fn sign_in(&self, token: &str) -> Option<DashboardSession>;

    /// Connects to the swarm's API as the user whose [`DashboardSession`] has this token. Returns `None` if the token
    /// is invalid or has expired; the web UI then signs the user out. Returns an error if the token cannot be checked.
    async fn connect(&self, token: &str) -> io::Result<Option<BoxStream>>;
}

/// A signed-in user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DashboardSession {
    /// The token that each request must carry.
    pub token: String,
    /// The user name.
    pub name: String,
    /// Whether the credential is read-only. The page uses this only if the API is too old to report the user's role.
    pub is_viewer: bool,
}

/// Serves one browser connection until it ends or `tasks` stop.
pub fn serve(stream: BoxStream, backend: Arc<dyn DashboardBackend>, tasks: &Tasks) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let connections = tasks.clone();
        let service = service_fn(move |request| {
            let (backend, tasks) = (Arc::clone(&backend), connections.clone());
            async move { Ok::<_, Infallible>(pages::with_security_headers(handle(request, &*backend, &tasks).await)) }
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
        let ended = tokio::select! {
            biased;
            ended = connection.as_mut() => ended,
            () = tasks.stopped() => {
                // Let an in-flight request finish, so that the user learns the outcome of a change.
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a browser's connection ended");
        }
    })
}

async fn handle(request: Request<Incoming>, backend: &dyn DashboardBackend, tasks: &Tasks) -> Response<Body> {
    if auth::is_cross_origin(request.headers()) {
        return auth::error_response(StatusCode::FORBIDDEN, "cross-origin requests are not allowed");
    }
    let path = request.uri().path();
    if request.method() == Method::POST && path == "/enter" {
        return auth::sign_in(request.headers(), backend);
    }
    if let Some(id) = path.strip_prefix(SHELL_PREFIX) {
        let id = id.to_owned();
        return shell::open(request, &id, backend, tasks).await;
    }
    if path.starts_with(API_PREFIX) {
        return forward::forward(request, backend, tasks).await;
    }
    pages::serve_file(request.method(), path)
}
