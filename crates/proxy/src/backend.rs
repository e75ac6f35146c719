//! Sends requests to a backend and pools the connections to it. A backend is one port of a swarm task.

use crate::affinity::{ClientContext, authenticates_connection};
use crate::backend_connection::{BackendSender, Http1Connection};
use crate::backend_stream::BackendStream;
use crate::executor::StreamExecutor;
use crate::http2_pool::{CONNECTION_WINDOW, ClientId, Http2Lease, Http2Pool, STREAM_WINDOW};
use crate::keep_alive::KeepAlive;
use crate::outcome::OutcomeTracker;
use crate::reachability::Reachability;
use crate::sent_head::SentHead;
use crate::upload::{Upload, UploadProgress, is_repeatable};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{Request, Response, StatusCode, Version};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use seams::Net;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::runtime::{self, Handle};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The timeout for connecting to a backend. When it expires, the proxy tries another backend.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an idle connection stays reusable. Many servers close idle connections after 2 s or 5 s, and a request sent
/// at that moment is lost. A shorter timeout avoids the race. Under load, connections are still reused, because they
/// are idle only briefly.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an upload may stall after the response has ended. If the backend stops reading, the upload never completes.
/// Without a timeout, the connection would stay blocked. A client that reads the response only after it has sent the
/// whole body would hang too.
const REJECTED_UPLOAD_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces that timeout after a 2xx response, because the backend probably wants the rest.
const ACCEPTED_UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_IDLE_CONNECTIONS: usize = 1024;
/// The maximum size of a response head.
const MAX_HEAD_BYTES: usize = 256 << 10;
/// The maximum number of header lines in one HTTP/1 request or response.
pub(crate) const MAX_HEADERS: usize = 1024;

/// One port of a task, with its connections and load.
pub(crate) struct Backend {
    /// Unique in this process, even if a later task gets the same address.
    pub(crate) id: usize,
    pub(crate) address: SocketAddr,
    /// Whether the task no longer gets new requests.
    is_draining: AtomicBool,
    /// Whether the task runs on this node.
    pub(crate) is_local: bool,
    /// The time at which the proxy learned that the task is ready.
    pub(crate) added_at: Instant,
    /// The number of requests whose response has not ended.
    in_flight: AtomicUsize,
    /// The value of `REQUEST_COUNTER` at the most recent request.
    last_request: AtomicUsize,
    /// The time at which the daemon reported the container as gone.
    pub(crate) missing_since: watch::Sender<Option<Instant>>,
    pub(crate) reachability: Arc<Reachability>,
    idle: Mutex<IdlePool>,
    keep_alive: KeepAlive,
    http2_pool: Http2Pool,
}

/// Numbers all requests, to find the least recently used backend.
static REQUEST_COUNTER: AtomicUsize = AtomicUsize::new(0);

/// The idle HTTP/1.1 connections, oldest first.
#[derive(Default)]
struct IdlePool {
    connections: Vec<IdleConnection>,
    /// Whether `close_idle` is running for this pool.
    reaper_running: bool,
}

struct IdleConnection {
    since: Instant,
    /// The runtime on which the socket is registered.
    runtime: runtime::Id,
    connection: Http1Connection,
}

/// Which clients may reuse a connection after the current request.
enum ConnectionReuse {
    AnyClient,
    /// The connection is authenticated as this client.
    OnlyClient(ClientContext),
    /// The connection is authenticated, and the client is unknown.
    Never,
}

/// Counts toward a backend's requests in flight until dropped.
pub(crate) struct LoadGuard(Arc<Backend>);

/// A request to a backend whose response has not ended.
struct InFlightRequest {
    task: LoadGuard,
    sender: BackendSender,
    reuse: ConnectionReuse,
    upload: Option<Arc<UploadProgress>>,
    is_accepted: bool,
}

/// The body of a backend's response. It releases the connection when it ends.
pub(crate) struct BackendBody {
    body: Incoming,
    in_flight: Option<InFlightRequest>,
    outcome: Option<Box<OutcomeTracker>>,
    /// Whether a connection reset is the regular end of the body.
    ends_at_reset: bool,
}

/// A connection to a backend that is reserved for one request.
pub(crate) struct ReadyConnection {
    sender: BackendSender,
    /// Whether the connection is authenticated as the request's client.
    is_private: bool,
    is_reused: bool,
}

/// Returns the settings of HTTP/1.1 connections to tasks.
pub(crate) fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(MAX_HEAD_BYTES).max_headers(MAX_HEADERS);
    // Header names whose original case is unknown, such as those from an HTTP/2 client, are sent in title case.
    builder.preserve_header_case(true).title_case_headers(true);
    // Tolerate the malformed headers that browsers accept. Clients never see them, because the proxy re-encodes
    // each response.
    builder.allow_spaces_after_header_name_in_responses(true);
    builder.allow_obsolete_multiline_headers_in_responses(true).ignore_invalid_headers_in_responses(true);
    builder
}

// === impl Backend ===

impl Backend {
    pub(crate) fn new(address: SocketAddr, is_local: bool) -> Backend {
        static NEXT_ID: AtomicUsize = AtomicUsize::new(0);
        Backend {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            address,
            is_draining: AtomicBool::new(false),
            is_local,
            added_at: Instant::now(),
            in_flight: AtomicUsize::new(0),
            last_request: AtomicUsize::new(0),
            missing_since: watch::Sender::new(None),
            reachability: Arc::new(Reachability::new(address)),
            idle: Mutex::default(),
            keep_alive: KeepAlive::new(),
            http2_pool: Http2Pool::default(),
        }
    }

    /// Records whether the task has stopped getting new requests. A draining backend keeps no idle connections, because
    /// the task's agent stops the container only once the proxies have closed all their connections to it.
    pub(crate) fn set_draining(&self, is_draining: bool) {
        self.is_draining.store(is_draining, Ordering::SeqCst);
        self.close_idle_if_draining();
    }

    fn close_idle_if_draining(&self) {
        if self.is_draining.load(Ordering::SeqCst) {
            self.idle.lock().connections.clear();
            self.http2_pool.clear();
        }
    }

    /// Records whether the container exists. Requests to a missing container are aborted.
    pub(crate) fn set_container_exists(&self, exists: bool) {
        self.missing_since.send_if_modified(|missing| {
            let changed = missing.is_none() != exists;
            if changed {
                *missing = (!exists).then(Instant::now);
            }
            changed
        });
    }

    /// Counts one more request in flight until the guard is dropped.
    pub(crate) fn track_request(self: &Arc<Self>) -> LoadGuard {
        self.last_request.store(REQUEST_COUNTER.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        LoadGuard(Arc::clone(self))
    }

    /// Returns the number of requests whose response has not ended.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Returns the sequence number of the last request. The least recently used backend has the lowest.
    pub(crate) fn last_used(&self) -> usize {
        self.last_request.load(Ordering::Relaxed)
    }

    /// Takes an open connection that the request may use.
    pub(crate) async fn reuse(&self, request: &Request<Upload>) -> Option<ReadyConnection> {
        let client = request.extensions().get::<ClientContext>();
        let pinned = match client.and_then(|client| client.take(self.id, request)) {
            Some(pinned) => pinned.await.ok().and_then(|mut sender| sender.is_ready().then_some(sender)),
            None => None,
        };
        let is_private = pinned.is_some() || authenticates_connection(request.headers());
        let sender = match (pinned, request.version() == Version::HTTP_2) {
            (Some(pinned), _) => pinned,
            (None, false) => BackendSender::Http1(self.reuse_http1(is_repeatable(request)).await?),
            (None, true) if is_private => return None,
            (None, true) => BackendSender::Http2(self.http2_pool.lease(uploader(request))?),
        };
        Some(ReadyConnection { sender, is_private, is_reused: true })
    }

    /// Takes an idle connection, unless the request cannot be repeated and the backend may be about to close it.
    async fn reuse_http1(&self, is_repeatable: bool) -> Option<Http1Connection> {
        let min_idle_time = if is_repeatable { Duration::ZERO } else { self.keep_alive.min_idle_time()? };
        let (mut connection, since) = self.take_idle()?;
        if !min_idle_time.is_zero() && !Box::pin(connection.stays_open_until(since + min_idle_time)).await {
            self.keep_alive.record_close();
            return None;
        }
        Some(connection)
    }

    /// Starts the request's HTTP version on a new connection.
    pub(crate) async fn prepare(
        &self,
        stream: BackendStream,
        request: &Request<Upload>,
        connections: &seams::Tasks,
    ) -> io::Result<ReadyConnection> {
        let is_private = authenticates_connection(request.headers());
        let sender = match Backend::handshake(stream, request.version() == Version::HTTP_2, connections).await? {
            BackendSender::Http2(new) if !is_private => {
                let lease = self.http2_pool.add(new, uploader(request), connections);
                self.close_idle_if_draining();
                BackendSender::Http2(lease)
            }
            sender => sender,
        };
        Ok(ReadyConnection { sender, is_private, is_reused: false })
    }

    /// Takes the newest usable idle connection of the current runtime, and returns since when it has been idle.
    fn take_idle(&self) -> Option<(Http1Connection, Instant)> {
        let current_runtime = Handle::current().id();
        loop {
            let IdleConnection { since, connection, .. } = {
                let all = &mut self.idle.lock().connections;
                let newest = all.iter().rposition(|entry| entry.runtime == current_runtime)?;
                all.remove(newest)
            };
            if since.elapsed() > IDLE_TIMEOUT {
                // The remaining idle connections are older, so they have expired too.
                return None;
            }
            if connection.was_ready() {
                return Some((connection, since));
            }
        }
    }

    /// Opens a connection that fails once the task's container is gone.
    pub(crate) async fn open_stream(&self, net: &dyn Net) -> io::Result<BackendStream> {
        let stream = timeout(CONNECT_TIMEOUT, self.reachability.connect(net, self.address.port())).await??;
        Ok(BackendStream::new(stream, self.missing_since.subscribe(), Arc::clone(&self.reachability)))
    }

    async fn handshake(stream: BackendStream, is_http2: bool, connections: &seams::Tasks) -> io::Result<BackendSender> {
        if is_http2 {
            let mut builder = http2::Builder::new(StreamExecutor(connections.clone()));
            builder.timer(TokioTimer::new()).max_header_list_size(MAX_HEAD_BYTES as u32);
            builder.initial_stream_window_size(STREAM_WINDOW);
            builder.initial_connection_window_size(CONNECTION_WINDOW);
            let (sender, mut connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
            let lease = Http2Lease::exclusive(sender);
            let stream_limit = Arc::clone(&lease.stream_limit);
            connections.spawn("HTTP/2 backend connection", async move {
                // Every request wakes this future, so `stream_limit` stays in sync with the backend's HTTP/2 settings.
                let serving = poll_fn(|cx| {
                    stream_limit.store(connection.current_max_send_streams(), Ordering::Relaxed);
                    Pin::new(&mut connection).poll(cx)
                });
                if let Err(error) = serving.await {
                    tracing::debug!(%error, "backend connection failed");
                }
            });
            return Ok(BackendSender::Http2(lease));
        }
        let (builder, sent_head) = (http1_builder(), stream.sent_head.clone());
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        let driver = async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "backend connection failed");
            }
        };
        Ok(BackendSender::Http1(Http1Connection::new(sender, driver, connections.clone(), sent_head)))
    }

    fn return_to_pool(self: &Arc<Self>, connection: Http1Connection) {
        let (since, runtime) = (Instant::now(), Handle::current().id());
        let mut idle = self.idle.lock();
        if !std::mem::replace(&mut idle.reaper_running, true) {
            connection.tasks.spawn("idle connection reaper", Arc::clone(self).close_idle());
        }
        // If the backend closes its connections, one is enough to notice when that changes.
        let limit = if self.keep_alive.min_idle_time().is_some() { MAX_IDLE_CONNECTIONS } else { 1 };
        if idle.connections.len() < limit && !self.is_draining.load(Ordering::SeqCst) {
            idle.connections.push(IdleConnection { since, runtime, connection });
        }
    }

    /// Closes expired idle connections until the pool is empty.
    async fn close_idle(self: Arc<Self>) {
        loop {
            sleep(IDLE_TIMEOUT).await;
            let mut idle = self.idle.lock();
            idle.connections.retain_mut(|entry| {
                if entry.since.elapsed() <= IDLE_TIMEOUT {
                    return true;
                }
                if entry.connection.is_ready() {
                    self.keep_alive.record_open();
                }
                false
            });
            if idle.connections.is_empty() {
                idle.reaper_running = false;
                return;
            }
        }
    }
}

/// Returns the request's client if the request has a body.
fn uploader(request: &Request<Upload>) -> Option<ClientId> {
    request.extensions().get::<ClientContext>().filter(|_| !request.body().is_end_stream()).map(ClientContext::id)
}

// === impl ReadyConnection ===

impl ReadyConnection {
    pub(crate) fn sent_head(&self) -> Option<&SentHead> {
        match &self.sender {
            BackendSender::Http1(connection) => connection.sent_head(),
            BackendSender::Http2(_) => None,
        }
    }

    /// Sends the request, and returns once the response head has arrived. The response keeps `task` until it ends.
    pub(crate) async fn send(
        mut self,
        request: Request<Upload>,
        task: LoadGuard,
    ) -> Result<Response<BackendBody>, TrySendError<Request<Upload>>> {
        let reuse = match (self.is_private, request.extensions().get::<ClientContext>()) {
            (false, _) => ConnectionReuse::AnyClient,
            (true, Some(client)) => ConnectionReuse::OnlyClient(client.clone()),
            (true, None) => ConnectionReuse::Never,
        };
        let (pending, upload) = (request.body().pending_handle(), request.body().progress());
        let (has_body, is_http1) = (pending.strong_count() > 0, matches!(self.sender, BackendSender::Http1(_)));
        let sent = self.sender.send(request).await;
        if self.is_reused && is_http1 {
            match &sent {
                Ok(_) => task.0.keep_alive.record_reuse(),
                // The client's upload failed.
                Err(error) if error.error().is_user() => {}
                Err(_) => task.0.keep_alive.record_close(),
            }
        }
        let response = sent?;
        if let BackendSender::Http1(connection) = &mut self.sender {
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                connection.spawn_driver();
            } else if pending.strong_count() > 0 {
                connection.run_concurrently();
            }
        }
        let is_accepted = response.status().is_success();
        // A response without a length ends when the backend closes. With an unread upload, that close is a reset.
        let has_length =
            || [CONTENT_LENGTH, TRANSFER_ENCODING].iter().any(|name| response.headers().contains_key(name));
        let ends_at_reset = is_http1 && has_body && !is_accepted && !has_length();
        let in_flight = InFlightRequest { task, sender: self.sender, reuse, upload, is_accepted };
        Ok(response.map(|body| BackendBody::new(body, in_flight, ends_at_reset)))
    }
}

// === impl LoadGuard ===

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

// === impl InFlightRequest ===

impl InFlightRequest {
    /// Releases the connection after a complete response. The request body may still be uploading, because a backend
    /// can reject an upload early.
    fn finish(self) {
        let LoadGuard(task) = &self.task;
        let mut sender = self.sender;
        let pin = match (&self.reuse, &sender) {
            (ConnectionReuse::OnlyClient(client), _) => {
                Some(client.pin(task.id, matches!(sender, BackendSender::Http2(_))))
            }
            (ConnectionReuse::AnyClient, BackendSender::Http1(_)) => None,
            (ConnectionReuse::AnyClient, BackendSender::Http2(_)) | (ConnectionReuse::Never, _) => return,
        };
        let release = |sender, task: &Arc<Backend>| match (pin, sender) {
            (Some(pin), sender) => drop(pin.send(sender)),
            (None, BackendSender::Http1(connection)) => task.return_to_pool(connection),
            (None, BackendSender::Http2(_)) => {}
        };
        if sender.is_ready() {
            return release(sender, task);
        }
        let BackendSender::Http1(mut connection) = sender else { return };
        let (task, tasks) = (Arc::clone(task), connection.tasks.clone());
        let upload = self.upload.unwrap_or_else(UploadProgress::begin);
        let limit = if self.is_accepted { ACCEPTED_UPLOAD_TIMEOUT } else { REJECTED_UPLOAD_TIMEOUT };
        tasks.spawn("draining backend connection", async move {
            if upload.with_idle_timeout(limit, connection.ready()).await == Some(true) {
                release(BackendSender::Http1(connection), &task);
            }
        });
    }
}

// === impl BackendBody ===

impl BackendBody {
    fn new(body: Incoming, in_flight: InFlightRequest, ends_at_reset: bool) -> BackendBody {
        let mut response_body = BackendBody { body, in_flight: Some(in_flight), outcome: None, ends_at_reset };
        response_body.finish_if_complete();
        response_body
    }

    /// Reports the rest of the response to `outcome`.
    pub(crate) fn track(&mut self, mut outcome: OutcomeTracker) {
        if self.body.is_end_stream() {
            outcome.end_response(None);
        } else {
            self.outcome = Some(Box::new(outcome));
        }
    }

    fn finish_if_complete(&mut self) {
        if self.body.is_end_stream() {
            self.in_flight.take().into_iter().for_each(InFlightRequest::finish);
        }
    }
}

fn is_reset(error: &hyper::Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::ConnectionReset)
}

impl Body for BackendBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut frame = Pin::new(&mut self.body).poll_frame(cx);
        if frame.is_pending()
            && let Some(InFlightRequest { sender: BackendSender::Http1(connection), .. }) = &mut self.in_flight
        {
            connection.poll(cx);
            frame = Pin::new(&mut self.body).poll_frame(cx);
        }
        if self.ends_at_reset && matches!(&frame, Poll::Ready(Some(Err(error))) if is_reset(error)) {
            (frame, self.in_flight) = (Poll::Ready(None), None);
        }
        let is_complete = self.body.is_end_stream();
        if let Some(outcome) = &mut self.outcome {
            outcome.observe(frame.is_pending(), cx);
            match &frame {
                Poll::Ready(Some(Ok(last))) if is_complete || last.is_trailers() => {
                    outcome.end_response(last.trailers_ref());
                }
                Poll::Ready(None) => outcome.end_response(None),
                Poll::Ready(Some(Err(_))) => outcome.break_off(),
                Poll::Ready(Some(Ok(_))) | Poll::Pending => {}
            }
        }
        match &frame {
            Poll::Ready(None) => self.in_flight.take().into_iter().for_each(InFlightRequest::finish),
            Poll::Ready(Some(Ok(_))) => self.finish_if_complete(),
            // The connection cannot be reused.
            Poll::Ready(Some(Err(_))) => drop(self.in_flight.take()),
            Poll::Pending => {}
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
