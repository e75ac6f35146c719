//! The swarm's dashboard: a page for browsers, on nothing but the swarm's HTTP API.
//!
//! **Owns** the page's files, what a browser is told of them, and the door between browsers and the API: who comes without the word
//! that it gives out, or from another site's page, gets nothing.
//!
//! **Must never** know the swarm, or what a request means: it passes requests on, and the API judges them.

#![forbid(unsafe_code)]

mod auth;
mod forward;
mod pages;
mod shell;

use async_trait::async_trait;
use auth::Body;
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

/// For the head of a request, and between two of them.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest head, and what is read at once.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Below this path, requests are the API's.
const API_PREFIX: &str = "/api/";
/// Below this one stands the id of a command in a container, whose input and output go through a WebSocket.
const SHELL_PREFIX: &str = "/shell/";

/// Where the swarm is, and who may use it.
#[async_trait]
pub trait DashboardBackend: Send + Sync + 'static {
    /// Lets somebody in who has this word: a link's, or a login. Who shows who he is in another way has none.
    fn sign_in(&self, token: &str) -> Option<DashboardSession>;

    /// A connection to the swarm's API with the rights that go with the word of a [`DashboardSession`]; `None` when it is worth nothing (any more).
    /// The page forgets it then, so where that cannot be found out it is an error.
    async fn connect(&self, token: &str) -> io::Result<Option<BoxStream>>;
}

/// Somebody who is in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DashboardSession {
    /// What each of his requests has to say.
    pub token: String,
    /// Who it is.
    pub name: String,
    /// He may look at things, and change nothing.
    pub is_viewer: bool,
}

/// Serves one connection of a browser until it ends, or until `tasks` stop.
pub async fn serve(stream: BoxStream, backend: Arc<dyn DashboardBackend>, tasks: &Tasks) {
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
            // The API says to the end what has become of a change.
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a browser's connection ended");
    }
}

async fn handle(request: Request<Incoming>, backend: &dyn DashboardBackend, tasks: &Tasks) -> Response<Body> {
    if auth::is_cross_origin(request.headers()) {
        return auth::error_response(StatusCode::FORBIDDEN, "this comes from another site's page");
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
