//! The HTTP/1.1 server: accepts connections and applies their limits and timeouts.

use crate::Api;
use crate::access::rights;
use crate::server::dispatch::{ConnectionContext, dispatch};
use crate::transport::caller::Caller;
use crate::transport::go_compat::{Exchange, GoCompatStream};
use crate::transport::reply::{Reply, failure};
use crate::transport::request_head::{HEAD_BYTES_MAX, HEADERS_MAX, URL_BYTES_MAX};
use crate::transport::timeout_stream::{StallPolicy, TimeoutStream};
use async_trait::async_trait;
use docker_api::Failure;
use futures::future::{BoxFuture, FutureExt as _};
use http::Request;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use seams::{BoxStream, Listener, Tasks, accept_with_retry};
use sources::{ConnectionLimiter, ConnectionSlot};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of concurrent connections on a local socket. Each `logs --follow` or event stream occupies a
/// connection. Further connections wait.
pub(crate) const CONNECTIONS_MAX: usize = 1024;
/// The maximum number of concurrent event streams, followed logs and tunnels (exec, attach, build). It is half of the
/// connection limit, which leaves capacity for ordinary requests. The limit applies per [`Api`], and each listener has
/// its own. TCP clients therefore do not count toward the local socket's limit.
pub(crate) const STREAMS_MAX: usize = 512;
/// The maximum number of concurrent connections on a port with an [`Authenticator`]. Further connections are closed.
const AUTHENTICATED_MAX: usize = 512;
/// The maximum number of authenticated connections from a single source address.
const AUTHENTICATED_PER_SOURCE_MAX: usize = 128;
/// The maximum number of concurrent TLS handshakes.
const HANDSHAKES_MAX: usize = 64;
/// The maximum number of concurrent TLS handshakes from a single source address.
const HANDSHAKES_PER_SOURCE_MAX: usize = 16;
/// The timeout for authenticating a connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Authenticates a connection before any of its requests is read.
#[async_trait]
pub trait Authenticator: Send + Sync + 'static {
    /// Authenticates a connection, for example with a TLS handshake. The caller applies a timeout.
    async fn admit(&self, stream: BoxStream) -> io::Result<(BoxStream, Caller)>;
}

// === impl Api ===

impl Api {
    /// Serves one connection with administrator access until it ends. If the API's tasks are stopped, the request in
    /// progress is completed first.
    pub fn serve_connection(&self, stream: BoxStream) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Ok(permit) = self.shared.connections.clone().acquire_owned().await {
                self.run_local(stream, None).await;
                drop(permit);
            }
        })
    }

    /// Serves one connection whose caller has already been authenticated.
    pub fn serve_as(&self, stream: BoxStream, caller: Caller) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.run_connection(stream, caller, || false).await;
        })
    }

    async fn run_local(&self, stream: BoxStream, user: Option<String>) {
        let connections = self.shared.connections.clone();
        let crowded = move || connections.available_permits() <= CONNECTIONS_MAX / 4;
        let caller = Caller { name: user.unwrap_or_default(), ..Caller::local() };
        self.run_connection(stream, caller, crowded).await;
    }

    /// Serves all connections of a listener with administrator access, until `tasks` is stopped. The listener must
    /// restrict access itself, as a Unix socket does with its file mode.
    pub fn serve(&self, listener: Box<dyn Listener>, tasks: Tasks) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // Excess connections wait in the kernel's accept queue.
            loop {
                let accept = async || {
                    let permit = self.shared.connections.clone().acquire_owned().await.map_err(io::Error::other)?;
                    Ok::<_, io::Error>((listener.accept_with_user().await?, permit))
                };
                let ((stream, user), permit) = tokio::select! {
                    biased;
                    () = tasks.stopped() => return,
                    accepted = accept_with_retry("an API connection", accept) => accepted,
                };
                let api = self.clone();
                let serve = async move {
                    api.run_local(stream, user).await;
                    drop(permit);
                };
                self.deps().tasks.spawn_graceful("api connection", serve);
            }
        })
    }

    /// Serves connections until `tasks` is stopped. `authenticator` authenticates each client and determines its access
    /// level. These connections have a separate limit, so that network clients cannot block the local socket.
    pub async fn serve_authenticated(
        &self,
        listener: Box<dyn Listener>,
        authenticator: Arc<dyn Authenticator>,
        tasks: Tasks,
    ) {
        let slots = ConnectionLimiter::new(AUTHENTICATED_MAX, AUTHENTICATED_PER_SOURCE_MAX);
        let waiting = ConnectionLimiter::new(HANDSHAKES_MAX, HANDSHAKES_PER_SOURCE_MAX);
        loop {
            let (stream, remote) = tokio::select! {
                biased;
                () = tasks.stopped() => return,
                accepted = accept_with_retry("an API connection", || listener.accept()) => accepted,
            };
            // If the connection exceeds a limit, close it now, before it consumes resources.
            let (Some(connection_slot), Some(waiting)) =
                (slots.try_acquire(remote.ip()), waiting.try_acquire(remote.ip()))
            else {
                tracing::debug!(%remote, "API connection refused: too many connections");
                continue;
            };
            let (api, authenticator, slots) = (self.clone(), authenticator.clone(), slots.clone());
            let crowded = move || slots.is_nearly_full(remote.ip());
            let serve = async move {
                if let Some((stream, caller)) = api.admit(stream, remote, &*authenticator, waiting).await {
                    api.run_connection(stream, Caller { address: Some(remote.ip()), ..caller }, crowded).await;
                }
                drop(connection_slot);
            };
            self.deps().tasks.spawn_graceful("api connection", serve);
        }
    }

    /// Authenticates a connection and returns its caller, or `None` on failure.
    async fn admit(
        &self,
        stream: BoxStream,
        remote: SocketAddr,
        authenticator: &dyn Authenticator,
        _waiting: ConnectionSlot,
    ) -> Option<(BoxStream, Caller)> {
        let admitted = tokio::select! {
            biased;
            () = self.deps().tasks.stopped() => return None,
            admitted = tokio::time::timeout(HANDSHAKE_TIMEOUT, authenticator.admit(stream)) => admitted,
        };
        match admitted {
            Ok(Ok(admitted)) => return Some(admitted),
            Ok(Err(error)) => tracing::debug!(%remote, %error, "API connection refused"),
            Err(_) => tracing::debug!(%remote, "API connection refused: no TLS handshake within {HANDSHAKE_TIMEOUT:?}"),
        }
        None
    }

    /// Acquires a stream permit, which is released on drop.
    pub(crate) fn acquire_stream_permit(&self) -> Result<OwnedSemaphorePermit, Failure> {
        self.shared.streams.clone().try_acquire_owned().map_err(|_| {
            let text = format_args!(
                "too many event streams, followed logs and terminals are open on this node (at most {STREAMS_MAX}); close some and try again"
            );
            Failure::new(503, text)
        })
    }

    /// Serves HTTP/1.1 on one connection until it ends. `crowded` returns whether idle connections must be closed to
    /// free capacity.
    async fn run_connection(
        &self,
        stream: BoxStream,
        caller: Caller,
        crowded: impl Fn() -> bool + Send + Sync + 'static,
    ) {
        let mut builder = hyper::server::conn::http1::Builder::new();
        // `GoCompatStream` enforces the timeout and size limits for the request line and headers. It also
        // percent-encodes the URL, which can lengthen it. Hyper's buffer must therefore be larger than
        // `HEAD_BYTES_MAX`.
        builder
            .header_read_timeout(None::<Duration>)
            .max_headers(HEADERS_MAX)
            .max_buf_size(HEAD_BYTES_MAX + URL_BYTES_MAX);
        let (stall_policy, exchange) = (StallPolicy::default(), Exchange::default());
        let now = self.deps().env.clock.unix_now();
        let reduced = Box::pin(rights::reduction(self.deps().swarm.clone(), caller.clone()));
        let expiry: BoxFuture<'static, ()> = match caller.expires_at {
            Some(until) => Box::pin(tokio::time::timeout(until.saturating_sub(now), reduced).map(drop)),
            None => reduced,
        };
        let stream = TimeoutStream::new(stream, stall_policy.clone(), expiry);
        let stream = TokioIo::new(GoCompatStream::new(stream, exchange.clone(), caller.expires_at.is_none(), crowded));
        let context = Arc::new(ConnectionContext { caller, stall_policy, exchange });
        let api = self.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let (api, context) = (api.clone(), context.clone());
            async move {
                let (parts, body) = request.into_parts();
                let body = body.map_err(io::Error::other).boxed();
                let reply = match context.exchange.take_rejection() {
                    Some(rejection) => failure(&rejection),
                    None => dispatch(&api, &context, parts, body).await,
                };
                api.deps().counts.add(reply.status());
                Ok::<Reply, Infallible>(context.exchange.track_response(reply))
            }
        });
        let mut connection = pin!(builder.serve_connection(stream, service).with_upgrades());
        let ended = tokio::select! {
            biased;
            ended = connection.as_mut() => ended,
            () = self.deps().tasks.stopped() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(e) = ended {
            let cause = std::error::Error::source(&e).map(tracing::field::display);
            tracing::debug!(error = %e, cause, "API connection failed");
        }
    }
}

/// Creates a shared semaphore for one of an [`Api`]'s concurrency limits.
pub(crate) fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits))
}
