//! The ports that clients come to.

use crate::affinity::{ClientContext, PinnedConnections};
use crate::answer::{self, Body};
use crate::balancer;
use crate::client_stream::{ClientStream, StreamControl};
use crate::config::Config;
use crate::forward::Forwarder;
use crate::headers::Client;
use crate::http2_pool::{STREAM_WINDOW, connection_window};
use crate::log::Line;
use crate::logins::Logins;
use crate::rates::Rates;
use crate::resolver::Newest;
use crate::site::Site;
use crate::spawn::Spawn;
use crate::task::HEADERS_MAX;
use crate::ways::Ways;
use ca::WebServerConfigs;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::server::Acceptor;
use seams::{BoxStream, Clock, Listener, Net, Rand, Stream, Tasks, Threads};
use sources::{Slot, Slots};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;

/// Why a connection has ended too early.
type Failure = Box<dyn Error + Send + Sync>;

/// Connections of clients at once. Each may need two files of the 65,536 that the process has.
const CONNECTIONS_MAX: usize = 30_000;
/// The same from one source: a whole office, or a balancer that all clients come through.
const PER_SOURCE_MAX: usize = 20_000;
/// For the head of a request, and between two of them: longer than balancers keep theirs, or they send one that nobody reads.
const HEAD_LIMIT: Duration = Duration::from_secs(90);
/// For a connection without requests, whatever it says: a browser keeps one of HTTP/2 for as long as it runs.
const IDLE_LIMIT: Duration = Duration::from_secs(180);
/// For the first request of somebody who had just come when the proxy ends.
const FIRST_LIMIT: Duration = Duration::from_secs(5);
/// The longest head.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// For connections to tasks to end that nobody needs any more.
const CUT_LIMIT: Duration = Duration::from_secs(1);
/// For the handshake of TLS.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
/// Requests at once on a connection of HTTP/2.
const STREAMS_MAX: u32 = 250;
/// Stalled uploads that one HTTP/2 client can have before its other uploads wait. This bounds the memory that a client can occupy.
const STALLED_UPLOADS_MAX: u32 = 7;
/// Whom the certificate is for that hosts without one show.
const NO_HOST: &str = "no-certificate-yet.invalid";

/// A port.
pub struct Door {
    /// Where clients come in.
    pub listener: Box<dyn Listener>,
    /// The port that they speak to.
    pub port: u16,
    /// Whether they speak TLS.
    pub with_tls: bool,
}

/// What each connection needs.
#[derive(Clone)]
struct Connections {
    forwarder: Arc<Forwarder>,
    tls: Arc<WebServerConfigs>,
    /// Ends with the ports, and lets go on what is under way.
    clients: Tasks,
    counts: Arc<Counts>,
}

/// Answers the requests of one connection.
struct Answers {
    forwarder: Arc<Forwarder>,
    client: Client,
    /// The host that the client has named for TLS.
    server_name: Option<String>,
    slot: Arc<Slot>,
    requests: Requests,
    counts: Arc<Counts>,
    pinned: Arc<PinnedConnections>,
    stream: Arc<StreamControl>,
}

/// How many requests were answered, by the first digit of their status.
#[derive(Default)]
struct Counts([AtomicU64; 5]);

/// The requests of a connection.
#[derive(Default)]
struct Requests {
    /// How many there were.
    begun: AtomicUsize,
    /// Those whose answer has not begun.
    under_way: AtomicUsize,
    /// One has begun.
    news: Notify,
}

/// A request until its answer begins, or its client has gone.
struct UnderWay<'a>(&'a Requests);

/// Serves the routes that it is told of.
pub struct Proxy {
    site: watch::Sender<Arc<Site>>,
    slots: Slots,
    connections: Connections,
    /// Where clients are served.
    threads: Threads,
}

// === impl Proxy ===

impl Proxy {
    /// One that knows no route yet. `net` leads to tasks; clients are sent to `https_port` for TLS, and divided among `threads`.
    ///
    /// # Errors
    /// The system gives no randomness.
    pub fn new(
        net: Arc<dyn Net>,
        https_port: u16,
        threads: Threads,
        clock: Arc<dyn Clock>,
        rand: &dyn Rand,
    ) -> io::Result<Proxy> {
        let site = watch::Sender::new(Arc::new(Site::default()));
        let other = ca::self_signed(NO_HOST, clock.unix_now(), rand).map_err(io::Error::other)?;
        let other = ca::WebCertificate::parse(other.as_bytes()).map_err(io::Error::other)?.key;
        let resolver = Arc::new(Newest { site: site.subscribe(), other });
        let tls = Arc::new(WebServerConfigs::new(resolver, Arc::clone(&clock)).map_err(io::Error::other)?);
        let (connections, tunnels) = (Tasks::new(), Tasks::new());
        let (logins, rates, routes) = (Logins::new(rand), Rates::default(), site.subscribe());
        let ways = Ways::through(net, &clock).map_err(io::Error::other)?;
        let forwarder = Forwarder { site: routes, https_port, ways, connections, tunnels, logins, rates, clock };
        let forwarder = Arc::new(forwarder);
        let connections = Connections { forwarder, tls, clients: Tasks::new(), counts: Arc::default() };
        Ok(Proxy { site, slots: Slots::new(CONNECTIONS_MAX, PER_SOURCE_MAX), connections, threads })
    }

    /// Tells it all routes, and who is behind them; one after the other.
    pub fn tell(&self, config: Config) {
        // It takes a while, in which requests find the one before.
        let before = Arc::clone(&self.site.borrow());
        self.site.send_replace(Arc::new(Site::after(&before, config)));
    }

    /// Tells it [`Config::containers`] alone, where nothing else has changed.
    pub fn tell_containers(&self, containers: Option<&BTreeSet<IpAddr>>) {
        let site = Arc::clone(&self.site.borrow());
        site.tell(containers);
    }

    /// How many requests were answered until now, by the first digit of their status: from 1 to 5.
    pub fn answered(&self) -> [u64; 5] {
        self.connections.counts.0.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    /// Takes clients' connections until it is told to [`stop`](Proxy::stop).
    pub async fn serve(&self, door: Door) {
        loop {
            let (open, remote) = tokio::select! {
                biased;
                () = self.connections.clients.stopped() => return,
                accepted = seams::accepted("a client's connection", || door.listener.accept_unopened()) => accepted,
            };
            let Some(slot) = self.slots.take(remote.ip()) else {
                tracing::warn!(%remote, "too many connections: one is closed");
                continue;
            };
            let connections = self.connections.clone();
            let client = Client {
                address: remote.ip(),
                port: door.port,
                with_tls: door.with_tls,
                is_behind_proxy: false,
                is_offloaded: false,
            };
            self.threads.spawn_to_end(&self.connections.clients, "client", async move {
                // In one piece it is copied each time that it changes hands.
                let served = async { Box::pin(connections.serve(open()?, client, Arc::new(slot))).await };
                if let Err(error) = served.await {
                    tracing::debug!(%remote, %error, "a client's connection ended");
                }
            });
        }
    }

    /// Takes no more connections, and ends those that are there after the answers that are under way; what has not ended in `limit` is cut
    /// off.
    pub async fn stop(&self, limit: Duration) {
        let Connections { forwarder, clients, .. } = &self.connections;
        let (clients, tunnels) = (clients.shutdown(limit), forwarder.tunnels.shutdown(limit));
        let (clients_ended, tunnels_ended) = tokio::join!(clients, tunnels);
        if !clients_ended || !tunnels_ended {
            tracing::warn!("some connections of clients did not end in time");
        }
        forwarder.connections.shutdown(CUT_LIMIT).await;
    }
}

// === impl Connections ===

impl Connections {
    async fn serve(self, mut stream: BoxStream, mut client: Client, slot: Arc<Slot>) -> Result<(), Failure> {
        let address = client.address.to_canonical();
        if self.forwarder.site.borrow().balancers.iter().any(|known| known.contains(&address)) {
            let said = timeout(HANDSHAKE_LIMIT, balancer::client(&mut stream)).await?;
            let said = said.inspect_err(|error| tracing::info!(balancer = %address, %error, "a connection is closed"));
            client.address = said?.unwrap_or(address);
        }
        let (forwarder, requests, counts) = (self.forwarder.clone(), Requests::default(), self.counts.clone());
        let mut answers = Answers {
            forwarder,
            client,
            server_name: None,
            slot,
            requests,
            counts,
            pinned: Arc::default(),
            stream: Arc::default(),
        };
        if !client.with_tls {
            return self.speak(stream, Arc::new(answers)).await;
        }
        let hello = timeout(HANDSHAKE_LIMIT, LazyConfigAcceptor::new(Acceptor::default(), stream)).await??;
        self.forwarder.know_challenge(&hello.client_hello()).await;
        let tls = self.tls.of_client(&hello.client_hello());
        let stream = timeout(HANDSHAKE_LIMIT, hello.into_stream(tls)).await??;
        let (_, session) = stream.get_ref();
        answers.server_name = session.server_name().map(str::to_owned);
        if session.alpn_protocol() == Some(ca::ACME_PROTOCOL) {
            // The authority has seen what it wanted to see.
            return Ok(());
        }
        self.speak(stream, Arc::new(answers)).await
    }

    /// Speaks HTTP/2 with whoever begins with it, with TLS or without (RFC 9113, 3.3), and HTTP/1 with all others.
    async fn speak(self, stream: impl Stream, answers: Arc<Answers>) -> Result<(), Failure> {
        let mut builder = auto::Builder::new(Spawn(self.clients.clone()));
        builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_LIMIT);
        builder.http1().max_headers(HEADERS_MAX).max_buf_size(HEAD_BYTES_MAX).preserve_header_case(true);
        builder.http2().timer(TokioTimer::new()).keep_alive_interval(HEAD_LIMIT);
        builder.http2().max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEAD_BYTES_MAX as u32);
        // An upload that a task does not read must not block the other uploads of the connection.
        builder.http2().initial_stream_window_size(STREAM_WINDOW);
        builder.http2().initial_connection_window_size(connection_window(STALLED_UPLOADS_MAX));
        let (serving, stream) = (Arc::clone(&answers), ClientStream::new(stream, Arc::clone(&answers.stream)));
        let service = service_fn(move |mut request| {
            serving.stream.begin(&mut request);
            Arc::clone(&serving).answer(request)
        });
        let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        let is_stopped = tokio::select! {
            biased;
            ended = &mut connection => return ended,
            () = self.clients.stopped() => true,
            () = answers.requests.none_for(IDLE_LIMIT) => false,
        };
        if is_stopped {
            // The library would end a connection without an answer that has not said anything yet.
            tokio::select! {
                biased;
                ended = &mut connection => return ended,
                () = answers.requests.first() => {}
                () = sleep(FIRST_LIMIT) => {}
            }
        }
        // What is under way ends first.
        connection.as_mut().graceful_shutdown();
        connection.await
    }
}

// === impl Counts ===

impl Counts {
    fn add(&self, status: StatusCode) {
        if let Some(count) = self.0.get(usize::from(status.as_u16() / 100).wrapping_sub(1)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

// === impl UnderWay ===

impl UnderWay<'_> {
    fn begin(requests: &Requests) -> UnderWay<'_> {
        requests.begun.fetch_add(1, Ordering::Relaxed);
        requests.under_way.fetch_add(1, Ordering::Relaxed);
        requests.news.notify_one();
        UnderWay(requests)
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

// === impl Requests ===

impl Requests {
    /// Resolves once there was one.
    async fn first(&self) {
        while self.begun.load(Ordering::Relaxed) == 0 {
            self.news.notified().await;
        }
    }

    /// Resolves when none has come for so long, and none is under way.
    async fn none_for(&self, long: Duration) {
        loop {
            let before = self.begun.load(Ordering::Relaxed);
            sleep(long).await;
            if self.begun.load(Ordering::Relaxed) == before && self.under_way.load(Ordering::Relaxed) == 0 {
                return;
            }
        }
    }
}

// === impl Answers ===

impl Answers {
    async fn answer(self: Arc<Self>, mut request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let Answers { forwarder, client, server_name, slot, requests, counts, pinned, stream } = &*self;
        let under_way = UnderWay::begin(requests);
        let wants_head = request.method() == Method::HEAD;
        let (is_logged, client) = {
            let site = forwarder.site.borrow();
            (site.is_logged, client.behind(&site.trusted_proxies, request.headers()))
        };
        let line = is_logged.then(|| Line::begin(&request, client));
        request.extensions_mut().insert(ClientContext::new(pinned, client));
        let answer = forwarder.answer(request, client, server_name.as_deref(), slot).await;
        stream.interim_sent().await;
        drop(under_way);
        counts.add(answer.status());
        line.into_iter().for_each(|line| line.end(&answer));
        Ok(if wants_head { answer.map(answer::without_body) } else { answer })
    }
}
