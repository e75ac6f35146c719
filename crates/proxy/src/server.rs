//! The [`Proxy`] server. It accepts client connections, performs TLS handshakes and passes requests to the forwarder.

use crate::access_log::{AccessLog, AccessLogPage, AccessLogQuery};
use crate::affinity::{ClientContext, PinnedConnections};
use crate::backend::MAX_HEADERS;
use crate::basic_auth::BasicAuthenticator;
use crate::client_activity::ClientActivity;
use crate::client_body::ClientBody;
use crate::client_stream::{ClientStream, StreamControl};
use crate::config::Config;
use crate::connector::BackendConnector;
use crate::executor::StreamExecutor;
use crate::forward::{Forwarder, RequestContext};
use crate::headers::{Client, ClientValues};
use crate::metrics::Metrics;
use crate::outcome::SpareTimer;
use crate::proxy_protocol;
use crate::rate_limit::{InFlightLimiter, RateLimiter};
use crate::reachability::Prober;
use crate::record::RequestRecord;
use crate::resolver::{CertResolver, is_acme_challenge};
use crate::response::empty_body;
use crate::snapshot::RoutingSnapshot;
use crate::tcp::TcpClient;
use crate::tls::{self, PendingHandshake, TlsConfigs};
use crate::upload_budget::{CONNECTION_WINDOW, UPLOAD_WINDOW, UploadBudget};
use ca::WebServerConfigs;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hyper::body::Incoming;
use hyper::header::HOST;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use model::TrafficSample;
use routes::{TcpRoute, TlsOptions};
use rustls::server::ClientHello;
use rustls::{ProtocolVersion, ServerConfig};
use seams::{BoxStream, Clock, Listener, Net, Rand, Stream, Tasks, ThreadPerCore};
use sources::{ConnectionLimiter, ConnectionSlot};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// An error that ends a client connection.
type ConnectionError = Box<dyn Error + Send + Sync>;

/// The maximum number of client connections. Each may need two of the process's 65,536 file descriptors.
const MAX_CONNECTIONS: usize = 30_000;
/// The maximum number of connections from one source address. It is high because the source may be a whole office or a
/// load balancer.
const MAX_CONNECTIONS_PER_SOURCE: usize = 20_000;
/// How long to wait for a request head, including the idle time since the previous request. This timeout must exceed
/// the keep-alive timeout of any load balancer in front. Otherwise, the load balancer could send a request on a
/// connection that the proxy has closed.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a connection may go without requests before it is closed, even if it has other traffic. Browsers keep
/// HTTP/2 connections open indefinitely.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a closing HTTP/2 connection without requests or writes waits for its client. A slow client may still be
/// reading several megabytes from the socket buffers.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a new connection may take to send its first request during shutdown.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a request head.
const MAX_HEAD_BYTES: usize = 64 << 10;
/// How long backend connections may take to close during shutdown.
const BACKEND_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for the PROXY protocol header and for each phase of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent requests on one HTTP/2 connection.
const MAX_STREAMS: u32 = 250;
/// The host name in the self-signed certificate that is served for hosts without a certificate.
const FALLBACK_HOST: &str = "no-certificate-yet.invalid";

/// A port on which the proxy accepts clients.
pub struct EntryPoint {
    /// The listening socket.
    pub listener: Box<dyn Listener>,
    /// The port number that clients connect to.
    pub port: u16,
    /// Whether the port uses TLS.
    pub with_tls: bool,
}

/// The state that all client connections share.
#[derive(Clone)]
struct ConnectionContext {
    forwarder: Arc<Forwarder>,
    tls: Arc<TlsConfigs>,
    /// The async tasks of client connections. Stopping them closes the listeners and lets requests in flight finish.
    clients: Tasks,
    upload_budget: UploadBudget,
    counts: Arc<StatusCounts>,
}

/// Handles the requests of one connection.
struct RequestHandler {
    forwarder: Arc<Forwarder>,
    client: Client,
    /// The forwarding header values for `client`.
    values: ClientValues,
    /// The TLS server name (SNI).
    server_name: Option<String>,
    tls_options: TlsOptions,
    slot: Arc<ConnectionSlot>,
    counts: Arc<StatusCounts>,
    pinned: Arc<PinnedConnections>,
    stream: Arc<StreamControl>,
    spare_timer: SpareTimer,
}

/// The number of responses in each status class.
#[derive(Default)]
struct StatusCounts([AtomicU64; 5]);

/// The HTTP reverse proxy.
pub struct Proxy {
    snapshot: watch::Sender<Arc<RoutingSnapshot>>,
    slots: ConnectionLimiter,
    connections: ConnectionContext,
    /// The threads that serve client connections.
    threads: ThreadPerCore,
}

// === impl Proxy ===

impl Proxy {
    /// Creates a proxy without routes. It reaches backends through `net`, redirects to `https_port` for TLS, and
    /// distributes clients over `threads`.
    ///
    /// # Errors
    /// Fails if the fallback certificate or the TLS configuration cannot be created.
    pub fn new(
        net: Arc<dyn Net>,
        https_port: u16,
        threads: ThreadPerCore,
        clock: Arc<dyn Clock>,
        rand: &dyn Rand,
    ) -> io::Result<Proxy> {
        let snapshot = watch::Sender::new(Arc::new(RoutingSnapshot::default()));
        let fallback = ca::self_signed(FALLBACK_HOST, clock.unix_now(), rand).map_err(io::Error::other)?;
        let fallback = ca::WebCertificate::parse(fallback.as_bytes()).map_err(io::Error::other)?.key;
        let resolver = Arc::new(CertResolver { snapshot: snapshot.subscribe(), fallback });
        let tls = WebServerConfigs::new(resolver, Arc::clone(&clock)).map_err(io::Error::other)?;
        let tls = Arc::new(TlsConfigs::new(tls));
        let (connections, tunnels) = (Tasks::new().isolated(), Tasks::new().isolated());
        let (basic_auth, rate_limiter, routes) =
            (BasicAuthenticator::new(rand), RateLimiter::default(), snapshot.subscribe());
        let prober = Prober { net: Arc::clone(&net), tasks: connections.clone() };
        let connector = BackendConnector::new(net, &clock).map_err(io::Error::other)?;
        let mut log_id = [0; 8];
        rand.fill(&mut log_id);
        let forwarder = Forwarder {
            snapshot: routes,
            https_port,
            connector,
            prober,
            connections,
            tunnels,
            basic_auth,
            rate_limiter,
            in_flight_limiter: InFlightLimiter::default(),
            metrics: Metrics::new(),
            access_log: AccessLog::new(u64::from_be_bytes(log_id)),
            clock,
        };
        let forwarder = Arc::new(forwarder);
        let connections = ConnectionContext {
            forwarder,
            tls,
            clients: Tasks::new().isolated(),
            upload_budget: UploadBudget::default(),
            counts: Arc::default(),
        };
        Ok(Proxy {
            snapshot,
            slots: ConnectionLimiter::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_SOURCE),
            connections,
            threads,
        })
    }

    /// Replaces the configuration. Calls must not overlap.
    pub fn configure(&self, config: Config) {
        if !config.access_log {
            self.connections.forwarder.access_log.clear();
        }
        // Building a snapshot takes time, during which requests use the previous one.
        let before = Arc::clone(&self.snapshot.borrow());
        self.snapshot.send_replace(Arc::new(RoutingSnapshot::update(&before, config)));
    }

    /// Updates only [`Config::containers`].
    pub fn set_containers(&self, containers: Option<&BTreeSet<IpAddr>>) {
        let snapshot = Arc::clone(&self.snapshot.borrow());
        snapshot.set_containers(containers);
    }

    /// Returns the number of responses so far in each status class, from 1xx to 5xx.
    pub fn response_counts(&self) -> [u64; 5] {
        self.connections.counts.0.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    /// Returns the traffic since the previous call.
    pub fn take_traffic(&self) -> TrafficSample {
        self.connections.forwarder.metrics.take_sample()
    }

    /// Resolves when a request starts to wait for a service's task and no other request is waiting for that service.
    /// Resolves immediately if that has happened since the previous call.
    pub async fn request_waiting(&self) {
        self.connections.forwarder.metrics.started_waiting.notified().await;
    }

    /// Returns one page of the access log.
    pub fn read_access_log(&self, query: &AccessLogQuery) -> AccessLogPage {
        self.connections.forwarder.access_log.read(query)
    }

    /// Accepts client connections until [`stop`](Proxy::stop) is called.
    pub async fn serve(&self, entry_point: EntryPoint) {
        loop {
            let (open, remote) = tokio::select! {
                biased;
                () = self.connections.clients.stopped() => return,
                accepted = seams::accept_with_retry("a client's connection", || entry_point.listener.accept_detached()) => accepted,
            };
            let Some(slot) = self.slots.try_acquire(remote.ip()) else {
                tracing::warn!(
                    %remote,
                    max_total = MAX_CONNECTIONS,
                    max_per_client = MAX_CONNECTIONS_PER_SOURCE,
                    "the HTTP proxy reached a built-in connection limit; closing the new connection"
                );
                continue;
            };
            let connections = self.connections.clone();
            let client = Client {
                address: remote.ip(),
                port: entry_point.port,
                with_tls: entry_point.with_tls,
                is_behind_proxy: false,
                is_offloaded: false,
            };
            self.threads.spawn_graceful(&self.connections.clients, "client", async move {
                // Box the large future, so that it is not copied on every move.
                let served =
                    async { Box::pin(connections.serve(open()?, client, remote.port(), Arc::new(slot))).await };
                if let Err(error) = served.await {
                    tracing::debug!(%remote, %error, "client connection failed");
                }
            });
        }
    }

    /// Stops accepting connections, and closes each open connection once its requests have finished. Connections that
    /// are still open after `limit` are aborted.
    pub async fn stop(&self, limit: Duration) {
        let ConnectionContext { forwarder, clients, .. } = &self.connections;
        let (clients, tunnels) = (clients.shutdown(limit), forwarder.tunnels.shutdown(limit));
        let (clients_ended, tunnels_ended) = tokio::join!(clients, tunnels);
        if !clients_ended || !tunnels_ended {
            tracing::warn!("the HTTP proxy's shutdown timeout expired; aborted the remaining client connections");
        }
        forwarder.connections.shutdown(BACKEND_SHUTDOWN_TIMEOUT).await;
    }
}

// === impl ConnectionContext ===

impl ConnectionContext {
    async fn serve(
        self,
        mut stream: BoxStream,
        mut client: Client,
        source_port: u16,
        slot: Arc<ConnectionSlot>,
    ) -> Result<(), ConnectionError> {
        let address = client.address.to_canonical();
        if self.forwarder.snapshot.borrow().balancers.iter().any(|known| known.contains(&address)) {
            let header = timeout(HANDSHAKE_TIMEOUT, proxy_protocol::read_client_address(&mut stream)).await?;
            // Health checks and the probes of other nodes close their connections without sending anything.
            if header.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof) {
                return Ok(());
            }
            let header = header.inspect_err(|error| tracing::info!(balancer = %address, %error, "failed to read the PROXY protocol header; closing the connection"));
            client.address = header?.unwrap_or(address);
        }
        let (forwarder, counts) = (self.forwarder.clone(), self.counts.clone());
        let mut handler = RequestHandler {
            forwarder,
            client,
            values: ClientValues::new(client),
            server_name: None,
            tls_options: TlsOptions::default(),
            slot,
            counts,
            pinned: Arc::default(),
            stream: Arc::new(StreamControl::new(self.upload_budget.clone())),
            spare_timer: SpareTimer::default(),
        };
        if !client.with_tls {
            return self.serve_http(stream, Arc::new(handler)).await;
        }
        let has_tcp_routes = self.forwarder.snapshot.borrow().table().has_tcp_routes();
        let handshake = timeout(HANDSHAKE_TIMEOUT, PendingHandshake::read(stream, has_tcp_routes)).await??;
        let hello = handshake.accepted.client_hello();
        let name = hello.server_name().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
        let source = SocketAddr::new(client.address.to_canonical(), source_port);
        let tcp_route = {
            let snapshot = Arc::clone(&self.forwarder.snapshot.borrow());
            handler.tls_options = snapshot.table().tls_options(&name).clone();
            snapshot.find_tcp(&name, source.ip()).map(|found| (found.route.clone(), found.backends.service.clone()))
        };
        // Respond to an ACME challenge unless it is for a passthrough route, whose task may run its own ACME client.
        if is_acme_challenge(&hello) && !tcp_route.as_ref().is_some_and(|(route, _)| route.is_passthrough) {
            self.forwarder.wait_for_tls_challenge(&hello).await;
            // The handshake of a TLS-ALPN-01 challenge does not enforce the host's TLS options. The connection must
            // therefore close right after the handshake, without serving a request.
            let config = self.tls.default.for_client(&hello);
            timeout(HANDSHAKE_TIMEOUT, handshake.accept(config)).await??;
            return Ok(());
        }
        if let Some((route, service)) = tcp_route {
            return Box::pin(self.serve_tcp(handshake, &route, &service, name, source)).await;
        }
        if handshake.is_postgres {
            return Err("no TCP route matches the server name".into());
        }
        handler.server_name = hello.server_name().map(str::to_owned);
        let config = self.tls_config(&handler.tls_options, &hello)?;
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake.accept(config)).await??;
        handler.tls_options.requires_tls13 = stream.get_ref().1.protocol_version() == Some(ProtocolVersion::TLSv1_3);
        self.serve_http(stream, Arc::new(handler)).await
    }

    /// Returns the configuration that enforces these TLS options.
    fn tls_config(&self, options: &TlsOptions, hello: &ClientHello<'_>) -> Result<Arc<ServerConfig>, ConnectionError> {
        let has_certificate = |name| self.forwarder.snapshot.borrow().certificates.find(name).is_some();
        let host = hello.server_name().unwrap_or_default();
        if options.is_sni_strict && !hello.server_name().is_some_and(has_certificate) {
            return Err(format!("no certificate matches the server name {host:?}").into());
        }
        self.tls.select(options, hello).ok_or_else(|| format!("the route for {host:?} has invalid TLS options").into())
    }

    /// Serves a connection of a TCP route. During shutdown, the connection stays open until the `limit` of
    /// [`Proxy::stop`] expires.
    async fn serve_tcp(
        &self,
        handshake: PendingHandshake,
        route: &TcpRoute,
        service: &str,
        server_name: String,
        address: SocketAddr,
    ) -> Result<(), ConnectionError> {
        let (forwarder, mut record) = (&self.forwarder, RequestRecord::default());
        if forwarder.snapshot.borrow().access_log {
            record.enable_log(&forwarder.access_log, &*forwarder.clock, address.ip(), "TCP", &server_name, "");
        }
        record.set_route(service, &route.name);
        record.set_status(StatusCode::FORBIDDEN.as_u16());
        if !route.admits(address.ip()) {
            let reason = match (route.is_active, route.is_open) {
                (false, _) => {
                    "is inactive because the proxy has no network path to the tasks; see `swarmlite route ls`"
                }
                (true, false) => "has invalid or unsupported labels",
                (true, true) => "does not allow the client's address",
            };
            return Err(format!("TCP route {} of service {service} {reason}", route.name).into());
        }
        let client = if route.is_passthrough {
            let PendingHandshake { stream, received, is_postgres, .. } = handshake;
            TcpClient { stream, address, server_name, replay: received, is_postgres }
        } else {
            let hello = handshake.accepted.client_hello();
            let config = tls::for_tcp(&*self.tls_config(&route.tls.options, &hello)?, &hello);
            let stream = Box::new(timeout(HANDSHAKE_TIMEOUT, handshake.accept(config)).await??);
            TcpClient { stream, address, server_name, replay: Vec::new(), is_postgres: false }
        };
        let forwarded = forwarder.forward_tcp(route, client, &mut record).await;
        forwarded.map_err(|error| format!("TCP route {} of service {service}: {error}", route.name).into())
    }

    /// Serves HTTP/2 if the client sends its preface, with or without TLS (RFC 9113, 3.3), and HTTP/1 otherwise.
    async fn serve_http(self, stream: impl Stream, handler: Arc<RequestHandler>) -> Result<(), ConnectionError> {
        let mut builder = auto::Builder::new(StreamExecutor(self.clients.clone()));
        builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
        builder.http1().max_headers(MAX_HEADERS).max_buf_size(MAX_HEAD_BYTES).preserve_header_case(true);
        // TCP keepalive detects lost clients. An HTTP/2 ping would time out behind the data of a slow download.
        builder.http2().max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEAD_BYTES as u32);
        builder.http2().initial_stream_window_size(UPLOAD_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        let (serving, stream) = (Arc::clone(&handler), ClientStream::new(stream, Arc::clone(&handler.stream)));
        let service = service_fn(move |mut request| {
            serving.stream.begin(&mut request);
            Arc::clone(&serving).handle(request)
        });
        let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        let control = &*handler.stream;
        // Polling for the stop signal takes locks that all threads share. A set polls its future only after that future
        // was woken, and not whenever the connection has traffic.
        let mut closing = FuturesUnordered::from_iter([self.stopped_or_idle(&control.activity)]);
        let is_stopped = tokio::select! {
            biased;
            ended = drive(connection.as_mut(), control) => return ended,
            is_stopped = closing.next() => is_stopped == Some(true),
        };
        if is_stopped {
            // Give a new connection time to send its first request. Otherwise, hyper's graceful shutdown would close
            // the connection without a response.
            tokio::select! {
                biased;
                ended = drive(connection.as_mut(), control) => return ended,
                () = control.activity.first_request() => {}
                () = sleep(FIRST_REQUEST_TIMEOUT) => {}
            }
        }
        // Requests in flight finish first.
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            biased;
            ended = drive(connection.as_mut(), control) => ended,
            () = control.activity.silent_for(CLOSE_TIMEOUT), if !control.is_http1() => Ok(()),
        }
    }

    /// Waits until a connection must close. Returns true if the proxy is stopping, and false if the connection is idle.
    async fn stopped_or_idle(&self, activity: &ClientActivity) -> bool {
        tokio::select! {
            biased;
            () = self.clients.stopped() => true,
            () = activity.idle_for(IDLE_TIMEOUT) => false,
        }
    }
}

/// Runs a connection, and keeps its backlog up to date.
async fn drive(
    mut connection: Pin<&mut (dyn Future<Output = Result<(), ConnectionError>> + Send)>,
    control: &StreamControl,
) -> Result<(), ConnectionError> {
    poll_fn(|cx| {
        let polled = connection.as_mut().poll(cx);
        control.backlog.settle();
        polled
    })
    .await
}

// === impl StatusCounts ===

impl StatusCounts {
    fn add(&self, status: StatusCode) {
        if let Some(count) = self.0.get(usize::from(status.as_u16() / 100).wrapping_sub(1)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

// === impl RequestHandler ===

impl RequestHandler {
    async fn handle(self: Arc<Self>, mut request: Request<Incoming>) -> Result<Response<ClientBody>, Infallible> {
        let RequestHandler { forwarder, client, tls_options, slot, counts, pinned, stream, .. } = &*self;
        let open_request = stream.activity.begin_request();
        let wants_head = request.method() == Method::HEAD;
        let (is_logged, client) = {
            let snapshot = forwarder.snapshot.borrow();
            (snapshot.access_log, client.resolve_forwarded(&snapshot.trusted_proxies, request.headers()))
        };
        let mut record = RequestRecord::default();
        record.spare_timer = Some(&self.spare_timer);
        if is_logged {
            let (method, uri) = (request.method().as_str(), request.uri());
            let host = request.headers().get(HOST).and_then(|host| host.to_str().ok()).or(uri.host());
            let host = host.unwrap_or_default();
            record.enable_log(&forwarder.access_log, &*forwarder.clock, client.address, method, host, uri.path());
        }
        let forwarded_values = (client != self.client).then(|| ClientValues::new(client));
        let client_values = forwarded_values.as_ref().unwrap_or(&self.values);
        let server_name = self.server_name.as_deref();
        let mut context = RequestContext { client, client_values, server_name, tls_options, slot, record };
        // HTTP/1.0 has no interim responses, and hyper cannot send them over HTTP/2.
        let interim = (request.version() == http::Version::HTTP_11).then(|| Arc::clone(stream));
        ClientContext::new(pinned, client).with_interim(interim).attach_to(&mut request);
        let mut response = forwarder.handle(request, &mut context).await;
        stream.interim_sent().await;
        response.body_mut().open_request = Some(open_request);
        counts.add(response.status());
        context.record.set_status(response.status().as_u16());
        response.body_mut().guards = std::mem::take(&mut context.record.guards);
        if wants_head {
            response.body_mut().body = empty_body();
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// hyper copies this future several times for each request. Box the futures of rare steps to keep it small.
    #[test]
    fn request_future_stays_small() {
        fn size_of_output<A, B, F>(_: impl Fn(A, B) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size_of_output(RequestHandler::handle);
        assert!(bytes <= 10 << 10, "the future of a request has {bytes} bytes");
    }
}
