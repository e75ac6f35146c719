//! The gRPC server of a manager: accepts TLS connections, enforces connection limits and serves HTTP/2.

use crate::access::Admission;
use crate::authorize::{Authorize, ClientCert, Connection};
use crate::log_throttle::LogThrottle;
use ca::Identity;
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use model::Role;
use parking_lot::Mutex;
use seams::{BoxStream, Clock, DedicatedRuntime, DetachedStream, Listener, Tasks};
use sources::{ConnectionLimiter, ConnectionSlot};
use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::service::Routes;

/// The configuration of a server, apart from its routes.
#[derive(Clone)]
pub struct ServeConfig {
    /// The server's certificate. Each new connection uses the latest value. While the value is `None`, new connections
    /// are closed.
    pub identity: watch::Receiver<Option<Arc<Identity>>>,
    /// Looks up callers in the cluster state.
    pub admission: Arc<dyn Admission>,
    /// The clock for checking certificate validity.
    pub clock: Arc<dyn Clock>,
    /// Resource limits and timeouts.
    pub limits: ServerLimits,
    /// The runtime that serves new worker connections once the server has many connections open. Managers are never
    /// served there, because their Raft heartbeats must not queue behind thousands of other connections.
    pub workers: DedicatedRuntime,
    /// The runtime that serves the connections for volume data. Encrypting that data can saturate a CPU core.
    pub transfers: DedicatedRuntime,
}

/// Limits on the resources that clients can use on a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerLimits {
    /// The maximum number of connections. Each worker opens one or two connections to a single manager, and all workers
    /// may pick the same manager.
    pub connections_max: usize,
    /// The number of connections that are served on the main runtime. Further worker connections go to
    /// [`ServeConfig::workers`].
    pub main_runtime_connections: usize,
    /// The maximum number of connections without a certificate, including handshakes in progress. Managers' addresses
    /// have a separate quota of the same size.
    pub anonymous_max: usize,
    /// The maximum number of connections without a certificate from one source.
    pub anonymous_per_source_max: usize,
    /// How long a connection without a certificate may stay open. Joining takes about a second.
    pub anonymous_lifetime: Duration,
    /// The timeout for the TLS handshake.
    pub handshake_timeout: Duration,
    /// The maximum number of concurrent requests on one connection.
    pub streams_max: u32,
    /// The timeout for a whole unary call.
    pub unary_timeout: Duration,
    /// The interval between HTTP/2 pings. The server closes a connection whose client no longer responds.
    pub keep_alive_interval: Duration,
    /// The timeout for the response to a ping.
    pub keep_alive_timeout: Duration,
    /// How long calls in flight may continue when the server stops.
    pub drain_timeout: Duration,
}

impl Default for ServerLimits {
    fn default() -> Self {
        ServerLimits {
            connections_max: 2 * model::limits::NODES_MAX + ANONYMOUS_MAX,
            main_runtime_connections: 32,
            anonymous_max: ANONYMOUS_MAX,
            anonymous_per_source_max: 64,
            anonymous_lifetime: Duration::from_secs(60),
            handshake_timeout: Duration::from_secs(5),
            streams_max: 256,
            unary_timeout: Duration::from_secs(60),
            keep_alive_interval: Duration::from_secs(5),
            keep_alive_timeout: Duration::from_secs(5),
            drain_timeout: Duration::from_secs(1),
        }
    }
}

/// The maximum number of connections without a certificate.
const ANONYMOUS_MAX: usize = 512;
/// The maximum number of concurrent streams on a connection without a certificate.
const ANONYMOUS_STREAMS_MAX: u32 = 8;
/// The HTTP/2 flow-control window of one stream on a member's connection.
pub(crate) const STREAM_WINDOW: u32 = 512 << 10;
/// The flow-control window of a member's connection. A node serves up to 64 log streams, 64 terminal streams and 64
/// forwarded connections. This window exceeds the sum of their windows, so paused streams cannot block heartbeats and
/// task assignments.
pub(crate) const CONNECTION_WINDOW: u32 = 104 << 20;
/// The maximum size of an HTTP/2 frame on a member's connection. A message of a forwarded connection fits into one
/// frame, and so takes one write instead of five.
pub(crate) const FRAME_BYTES: u32 = 128 << 10;
/// The flow-control window of a connection without a certificate.
const ANONYMOUS_WINDOW: u32 = 256 << 10;
/// The ALPN protocol of a connection for volume data. Such a connection also uses HTTP/2, but has its own runtime and
/// limits.
pub(crate) const DATA_PROTOCOL: &[u8] = b"swarmlite-volume-data";
/// The flow-control window of a connection for volume data. It limits how much data the receiver buffers. This size
/// sustains more than 1 Gbit/s at a round-trip time of 20 ms.
pub(crate) const DATA_WINDOW: u32 = 6 << 20;
/// The maximum size of a chunk of volume data, and of an HTTP/2 frame on its connection.
pub(crate) const DATA_CHUNK_BYTES: u32 = 256 << 10;
/// The ping timeout of a connection for volume data. It is long because a ping queues behind the data.
pub(crate) const DATA_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves `routes` on `listener` until `tasks` stops. A request passes TLS and the authorization table before it
/// reaches the handler, which finds the [`ca::Peer`] and the [`crate::RemoteAddr`] in its extensions. Returns
/// immediately; the work runs in `tasks`.
pub fn serve(listener: Box<dyn Listener>, config: ServeConfig, routes: Routes, tasks: &Tasks) {
    let limits = config.limits;
    let server = Arc::new(Server {
        routes: routes.prepare(),
        connections: Arc::new(Semaphore::new(limits.connections_max)),
        anonymous: ConnectionLimiter::new(limits.anonymous_max, limits.anonymous_per_source_max),
        from_managers: ConnectionLimiter::new(limits.anonymous_max, limits.anonymous_per_source_max),
        tls_acceptor: Mutex::new(None),
        validity_warnings: LogThrottle::default(),
        limit_warnings: LogThrottle::default(),
        tasks: tasks.isolated(),
        config,
    });
    tasks.spawn("rpc accept", server.accept(listener));
}

struct Server {
    config: ServeConfig,
    routes: Routes,
    connections: Arc<Semaphore>,
    anonymous: ConnectionLimiter,
    /// A separate quota for managers' addresses. When a manager fails, all its workers reconnect to the other managers
    /// at the same time. When the failed manager comes back, it must not have to compete with those workers for a slot.
    from_managers: ConnectionLimiter,
    /// The cached TLS acceptor and the identity that it was built from.
    tls_acceptor: Mutex<Option<(Arc<Identity>, TlsAcceptor)>>,
    /// Throttles warnings about certificates that have expired or are not valid yet.
    validity_warnings: LogThrottle,
    /// Throttles warnings about connection limits.
    limit_warnings: LogThrottle,
    tasks: Tasks,
}

/// Spawns a connection's streams into a group that ends with the connection.
#[derive(Clone)]
struct StreamExecutor(Tasks);

/// The reason why a connection could not be established.
#[derive(Debug, thiserror::Error)]
enum AcceptError {
    #[error("the local node has no certificate")]
    NoIdentity,
    #[error(transparent)]
    TlsConfig(#[from] ca::TlsError),
    #[error("no TLS handshake within {} s", .0.as_secs())]
    HandshakeTimeout(Duration),
    #[error("TLS handshake failed: {0}")]
    Handshake(#[from] std::io::Error),
    #[error(transparent)]
    Peer(#[from] ca::InvalidPeer),
}

// === impl Server ===

impl Server {
    async fn accept(self: Arc<Self>, listener: Box<dyn Listener>) {
        loop {
            let (tcp, remote) = seams::accept_with_retry("a connection", || listener.accept_detached()).await;
            // A connection over the limit is closed before it uses any resources.
            let Ok(permit) = self.connections.clone().try_acquire_owned() else {
                let max = self.config.limits.connections_max;
                warn_refused(&self.limit_warnings, remote, format_args!("too many connections (limit {max})"));
                continue;
            };
            let is_from_manager = self.config.admission.has_manager_at(remote.ip());
            let slots = if is_from_manager { &self.from_managers } else { &self.anonymous };
            let Some(slot) = slots.try_acquire(remote.ip()) else {
                warn_refused(&self.limit_warnings, remote, format_args!("too many unauthenticated connections"));
                continue;
            };
            let open = self.config.limits.connections_max - self.connections.available_permits();
            let on_main_runtime = is_from_manager || open <= self.config.limits.main_runtime_connections;
            let runtime = if on_main_runtime { DedicatedRuntime::default() } else { self.config.workers.clone() };
            let server = self.clone();
            self.tasks.spawn_graceful("rpc connection", async move {
                if let Err(error) = server.connection(tcp, remote, &runtime, permit, slot).await {
                    server.log_failure(remote, &error);
                }
            });
        }
    }

    async fn connection(
        self: &Arc<Self>,
        tcp: DetachedStream,
        remote: SocketAddr,
        runtime: &DedicatedRuntime,
        _permit: OwnedSemaphorePermit,
        slot: ConnectionSlot,
    ) -> Result<(), AcceptError> {
        let (identity, acceptor) = self.tls_acceptor()?;
        let timeout = self.config.limits.handshake_timeout;
        let handshake = runtime.run(Box::pin(async move { acceptor.accept(tcp()?).await }));
        let tls = tokio::select! {
            biased;
            () = self.tasks.stopped() => return Ok(()),
            done = tokio::time::timeout(timeout, handshake) => done.map_err(|_elapsed| AcceptError::HandshakeTimeout(timeout))??,
        };
        let chain = tls.get_ref().1.peer_certificates().unwrap_or_default();
        let client_cert = ClientCert::new(chain, identity.clone())?;
        // The slot counts toward the limit on connections without a certificate. Release it now if the client has
        // authenticated.
        let slot = Some(slot).filter(|_| client_cert.is_none());
        let is_manager = client_cert.as_ref().is_some_and(|client_cert| client_cert.role() == Role::Manager);
        let is_for_data = client_cert.is_some() && has_data_protocol(&tls);
        let connection = Connection {
            remote,
            client_cert,
            our_cluster: identity.cluster_id.clone(),
            admission: self.config.admission.clone(),
            clock: self.config.clock.clone(),
            identity: self.config.identity.clone(),
            unary_timeout: self.config.limits.unary_timeout,
        };
        let server = Arc::clone(self);
        // Boxed, so that this task does not reserve memory for a large future that may run on another runtime.
        let served = Box::pin(async move { server.serve_http2(tls, connection, slot).await });
        // `runtime` was chosen by source address, but a manager that is new or behind NAT may connect from an unknown
        // address. Ignore that choice if the certificate belongs to a manager.
        match (is_for_data, is_manager) {
            (true, _) => self.config.transfers.run(served).await,
            (false, true) => served.await,
            (false, false) => runtime.run(served).await,
        }
        Ok(())
    }

    /// Serves a connection. A connection without a certificate is closed after `anonymous_lifetime`, or earlier if a
    /// new connection takes its `slot`.
    async fn serve_http2(&self, tls: TlsStream<BoxStream>, connection: Connection, slot: Option<ConnectionSlot>) {
        let limits = &self.config.limits;
        let streams = Tasks::new().isolated();
        let remote = connection.remote;
        let (streams_max, window) = match connection.client_cert {
            Some(_) => (limits.streams_max, CONNECTION_WINDOW),
            None => (ANONYMOUS_STREAMS_MAX, ANONYMOUS_WINDOW),
        };
        let is_member = connection.client_cert.is_some();
        let is_for_data = is_member && has_data_protocol(&tls);
        let service = Authorize { inner: self.routes.clone(), connection: Arc::new(connection) };
        let mut builder = http2::Builder::new(StreamExecutor(streams.clone()));
        builder
            .timer(TokioTimer::new())
            // Generating the `Date` header would read the system clock, and no client uses it.
            .auto_date_header(false)
            .max_concurrent_streams(streams_max)
            .initial_stream_window_size(STREAM_WINDOW.min(window))
            .initial_connection_window_size(window)
            .keep_alive_interval(limits.keep_alive_interval)
            .keep_alive_timeout(limits.keep_alive_timeout);
        if is_member {
            builder.max_frame_size(FRAME_BYTES);
        }
        if is_for_data {
            builder
                .max_concurrent_streams(1)
                .initial_stream_window_size(DATA_WINDOW)
                .initial_connection_window_size(DATA_WINDOW)
                .max_frame_size(DATA_CHUNK_BYTES)
                .keep_alive_timeout(DATA_KEEP_ALIVE_TIMEOUT);
        }
        let mut served = pin!(builder.serve_connection(TokioIo::new(tls), TowerToHyperService::new(service)));
        let evicted_or_expired = async {
            let Some(slot) = &slot else { return std::future::pending().await };
            tokio::select! {
                biased;
                () = slot.wait_for_eviction() => "the connection limit was reached and a new client connected",
                () = tokio::time::sleep(limits.anonymous_lifetime) => "it exceeded the time limit for joining",
            }
        };
        tokio::select! {
            biased;
            () = self.tasks.stopped() => {
                served.as_mut().graceful_shutdown();
                // Calls that are still running after the drain timeout are aborted. Their callers cannot tell whether
                // they took effect.
                let _ = tokio::time::timeout(limits.drain_timeout, served).await;
            }
            done = &mut served => {
                if let Err(error) = done {
                    tracing::debug!(%remote, %error, "connection ended");
                }
            }
            reason = evicted_or_expired => tracing::debug!(%remote, "connection without a certificate closed: {reason}"),
        }
        streams.stop();
    }

    /// Logs why a connection failed. Certificate validity errors are warnings, because an operator must fix them.
    fn log_failure(&self, remote: SocketAddr, error: &AcceptError) {
        let reason = match error {
            AcceptError::Handshake(e) => time_error(e, remote),
            _ => None,
        };
        match reason {
            Some(reason) => warn_refused(&self.validity_warnings, remote, format_args!("{reason}")),
            None => tracing::debug!(%remote, refused = %error, "control port connection rejected"),
        }
    }

    /// Returns the current identity and its TLS acceptor.
    fn tls_acceptor(&self) -> Result<(Arc<Identity>, TlsAcceptor), AcceptError> {
        let identity = self.config.identity.borrow().clone().ok_or(AcceptError::NoIdentity)?;
        let mut settings = self.tls_acceptor.lock();
        if let Some((cached_identity, acceptor)) = settings.as_ref()
            && Arc::ptr_eq(cached_identity, &identity)
        {
            return Ok((identity, acceptor.clone()));
        }
        let mut config = ca::server_config(&identity, self.config.clock.clone())?;
        Arc::make_mut(&mut config).alpn_protocols.push(DATA_PROTOCOL.to_vec());
        let acceptor = TlsAcceptor::from(config);
        *settings = Some((identity.clone(), acceptor.clone()));
        Ok((identity, acceptor))
    }
}

/// Returns whether the client opened the connection for volume data.
fn has_data_protocol(tls: &TlsStream<BoxStream>) -> bool {
    tls.get_ref().1.alpn_protocol() == Some(DATA_PROTOCOL)
}

/// Logs a refused connection, throttled because there may be thousands per second.
fn warn_refused(throttle: &LogThrottle, remote: SocketAddr, reason: fmt::Arguments<'_>) {
    match throttle.record() {
        Some(0) => tracing::warn!(%remote, "control port connection rejected: {reason}"),
        Some(suppressed) => {
            tracing::warn!(
                %remote,
                "control port connection rejected: {reason} ({suppressed} more since the last warning)"
            )
        }
        None => tracing::debug!(%remote, "control port connection rejected: {reason}"),
    }
}

/// Describes a validity error of a client's certificate.
fn time_error(error: &std::io::Error, remote: SocketAddr) -> Option<String> {
    let rustls = error.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>())?;
    ca::time_error(rustls, &format!("the node at {remote}"))
}

impl<F> Executor<F> for StreamExecutor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, stream: F) {
        self.0.spawn("rpc stream", stream);
    }
}

impl fmt::Debug for ServeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServeConfig").field("limits", &self.limits).finish_non_exhaustive()
    }
}
