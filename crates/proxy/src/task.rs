//! A port of a task, and the connections to it.

use crate::affinity::{ClientContext, authenticates_connection};
use crate::http2_pool::{Http2Lease, Http2Pool, STREAM_WINDOW, STREAMS_MAX, connection_window};
use crate::spawn::Spawn;
use crate::upload::Upload;
use crate::while_there::WhileThere;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Version};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use ring::digest;
use seams::Net;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::runtime::{self, Handle};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// For a task to take a connection; then another one is asked.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// How long a connection is used again after an answer. Many servers close theirs after 2 s or 5 s, and a request that meets that is
/// lost; where there are many requests, they follow each other faster.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// For the rest of a request that was answered already. A task that reads on is done with it by then; one that does not would hold the
/// connection, and a client that sends all before it reads the answer. nginx closes it at once, Go's `ReverseProxy` after 50 ms.
const REST_LIMIT: Duration = Duration::from_secs(1);
/// Connections that wait for the next request.
const IDLE_COUNT_MAX: usize = 1024;
/// Of what stands for a task in a cookie.
const MARK_BYTES: usize = 8;
/// The longest head of an answer.
const HEAD_BYTES_MAX: usize = 256 << 10;
/// Header lines of one HTTP/1 request or response.
pub(crate) const HEADERS_MAX: usize = 1024;

/// A port of a task.
pub(crate) struct Task {
    pub(crate) address: SocketAddr,
    /// It runs on this node.
    pub(crate) is_here: bool,
    /// Requests that it has not answered to the end.
    under_way: AtomicUsize,
    /// The number of its last request, of all that there were.
    last: AtomicUsize,
    /// Since when its container is gone, as far as the proxy was told.
    pub(crate) missing: watch::Sender<Option<Instant>>,
    idle: Mutex<Idle>,
    /// Those for HTTP/2, which take many requests at once.
    shared: Http2Pool,
}

/// Counts requests.
static REQUESTS: AtomicUsize = AtomicUsize::new(0);

/// A connection for one request after the other. It moves on only while somebody who waits for something of it polls it: a request, its
/// answer and the client's connection are one task, and no other thread is woken on the way.
pub(crate) struct Connection {
    sender: http1::SendRequest<Upload>,
    /// What moves it on; `None` where it has a task of its own, or has ended.
    work: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Its own task, where it has one.
    alone: Option<Alone>,
}

/// Moves a connection on until dropped.
struct Alone(JoinHandle<()>);

/// Connections that wait for the next request, the oldest first.
#[derive(Default)]
struct Idle {
    connections: Vec<Waiting>,
    /// Somebody closes them when none comes.
    is_watched: bool,
}

struct Waiting {
    since: Instant,
    /// The runtime that its events arrive in.
    runtime: runtime::Id,
    connection: Connection,
}

/// A connection for one request.
pub(crate) enum Sender {
    Http1(Connection),
    Http2(Http2Lease),
}

/// The requests that may use a connection after the current one.
enum ConnectionReuse {
    AnyClient,
    /// The connection is authenticated as this client.
    OnlyClient(ClientContext),
    /// The connection is authenticated, and the client is unknown.
    Never,
}

/// Counts as a request that a task has not answered to the end, until dropped.
pub(crate) struct Busy(Arc<Task>);

/// A request that a task has, until its answer has ended.
struct UnderWay {
    task: Busy,
    sender: Option<Sender>,
    reuse: ConnectionReuse,
    /// For a connection that is not free yet.
    connections: seams::Tasks,
}

/// What a task answers.
pub(crate) struct Answer {
    body: Incoming,
    under_way: Option<UnderWay>,
}

/// Why a task gave no answer.
pub(crate) enum Failure {
    /// Nothing of the request has left: another task may have it.
    Untouched(Box<Request<Upload>>, io::Error),
    /// It may have been carried out.
    Lost(hyper::Error),
}

// === impl Task ===

impl Task {
    pub(crate) fn new(address: SocketAddr, is_here: bool) -> Task {
        Task {
            address,
            is_here,
            under_way: AtomicUsize::new(0),
            last: AtomicUsize::new(0),
            missing: watch::Sender::new(None),
            idle: Mutex::default(),
            shared: Http2Pool::default(),
        }
    }

    /// What stands for it in a cookie, on every node the same. It tells nobody its address.
    pub(crate) fn mark(&self) -> String {
        let digest = digest::digest(&digest::SHA256, self.address.to_string().as_bytes());
        digest.as_ref().iter().take(MARK_BYTES).map(|byte| format!("{byte:02x}")).collect()
    }

    /// Says whether its container is there. What is under way with one that is gone ends.
    pub(crate) fn tell(&self, is_there: bool) {
        self.missing.send_if_modified(|missing| {
            let is_news = missing.is_none() != is_there;
            if is_news {
                *missing = (!is_there).then(Instant::now);
            }
            is_news
        });
    }

    /// Has it count as busy with something more.
    pub(crate) fn begin(self: &Arc<Self>) -> Busy {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        Busy(Arc::clone(self))
    }

    /// How many requests it has not answered to the end.
    pub(crate) fn under_way(&self) -> usize {
        self.under_way.load(Ordering::Relaxed)
    }

    /// Rises with each request: the task with the lowest was asked longest ago.
    pub(crate) fn turn(&self) -> usize {
        self.last.load(Ordering::Relaxed)
    }

    /// Sends a request by the protocol that it is for, and returns what comes back once its head is there.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        mut request: Request<Upload>,
        net: &dyn Net,
        connections: &seams::Tasks,
    ) -> Result<Response<Answer>, Failure> {
        let mut under_way = UnderWay::begin(self, connections);
        let client = request.extensions().get::<ClientContext>().cloned();
        let (is_http2, has_credentials) =
            (request.version() == Version::HTTP_2, authenticates_connection(request.headers()));
        let uploader = client.as_ref().filter(|_| !request.body().is_end_stream());
        loop {
            let pinned = match client.as_ref().and_then(|client| client.take(self, &request)) {
                Some(pinned) => pinned.await.ok().and_then(|mut sender| sender.is_ready().then_some(sender)),
                None => None,
            };
            let is_private = has_credentials || pinned.is_some();
            let known = pinned.or_else(|| match (is_http2, is_private) {
                (false, _) => self.idle().map(Sender::Http1),
                (true, false) => self.shared.lease(uploader).map(Sender::Http2),
                (true, true) => None,
            });
            let (mut sender, is_new) = match known {
                Some(sender) => (sender, false),
                None => match self.connect(is_http2, net, connections).await {
                    Ok(Sender::Http2(new)) if !is_private => {
                        (Sender::Http2(self.shared.add(new.sender, uploader, connections)), true)
                    }
                    Ok(sender) => (sender, true),
                    Err(error) => return Err(Failure::Untouched(Box::new(request), error)),
                },
            };
            let again = if is_new { None } else { repeatable(&request) };
            let upload = request.body().left();
            match sender.send(request).await {
                Ok(response) => {
                    if let Sender::Http1(connection) = &mut sender {
                        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                            connection.go_alone(connections);
                        } else if upload.strong_count() > 0 && connection.work.is_some() {
                            // Both go on beside each other.
                            connection.alone = connection.go_alone(connections).map(Alone);
                        }
                    }
                    under_way.sender = Some(sender);
                    under_way.reuse = match is_private {
                        true => client.map_or(ConnectionReuse::Never, ConnectionReuse::OnlyClient),
                        false => ConnectionReuse::AnyClient,
                    };
                    return Ok(response.map(|body| Answer::new(body, under_way)));
                }
                Err(mut error) => match error.take_message() {
                    // The task had closed the connection.
                    Some(unsent) if !is_new => request = unsent,
                    Some(unsent) => {
                        return Err(Failure::Untouched(Box::new(unsent), io::Error::other(error.into_error())));
                    }
                    // It had closed the connection while the request was on its way: to ask twice does no harm here (RFC 9110, 9.2.2).
                    None if again.is_some() => request = again.unwrap_or_default(),
                    None => return Err(Failure::Lost(error.into_error())),
                },
            }
        }
    }

    /// A connection of this runtime that had a request before.
    fn idle(&self) -> Option<Connection> {
        let here = Handle::current().id();
        loop {
            let Waiting { since, mut connection, .. } = {
                let all = &mut self.idle.lock().connections;
                let newest = all.iter().rposition(|waiting| waiting.runtime == here)?;
                all.remove(newest)
            };
            if since.elapsed() > IDLE_MAX {
                // All others are older.
                return None;
            }
            if connection.is_ready() {
                return Some(connection);
            }
        }
    }

    async fn connect(&self, is_http2: bool, net: &dyn Net, connections: &seams::Tasks) -> io::Result<Sender> {
        let stream = timeout(CONNECT_LIMIT, net.connect(self.address)).await??;
        let stream = WhileThere::new(stream, self.missing.subscribe());
        if is_http2 {
            let mut builder = http2::Builder::new(Spawn(connections.clone()));
            builder.timer(TokioTimer::new()).max_header_list_size(HEAD_BYTES_MAX as u32);
            builder.initial_stream_window_size(STREAM_WINDOW);
            builder.initial_connection_window_size(connection_window(STREAMS_MAX));
            let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
            connections.spawn("connection of HTTP/2 to a task", async move {
                if let Err(error) = connection.await {
                    tracing::debug!(%error, "a connection to a task ended");
                }
            });
            return Ok(Sender::Http2(Http2Lease::exclusive(sender)));
        }
        let mut builder = http1::Builder::new();
        builder.max_buf_size(HEAD_BYTES_MAX).max_headers(HEADERS_MAX);
        // Names without an original case, as from an HTTP/2 client, get the one that is usual in HTTP/1.
        builder.preserve_header_case(true).title_case_headers(true);
        // Browsers accept all of this. The client never sees it, because the proxy encodes each response anew.
        builder.allow_spaces_after_header_name_in_responses(true);
        builder.allow_obsolete_multiline_headers_in_responses(true).ignore_invalid_headers_in_responses(true);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        let work = async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "a connection to a task ended");
            }
        };
        Ok(Sender::Http1(Connection { sender, work: Some(Box::pin(work)), alone: None }))
    }

    /// For the next request.
    fn keep(self: &Arc<Self>, connection: Connection, connections: &seams::Tasks) {
        let mut idle = self.idle.lock();
        if idle.connections.len() < IDLE_COUNT_MAX {
            idle.connections.push(Waiting { since: Instant::now(), runtime: Handle::current().id(), connection });
        }
        if !std::mem::replace(&mut idle.is_watched, true) {
            connections.spawn("connections without requests", Arc::clone(self).close_idle());
        }
    }

    /// Closes connections that no request comes for, until there is none.
    async fn close_idle(self: Arc<Self>) {
        loop {
            sleep(IDLE_MAX).await;
            let mut idle = self.idle.lock();
            idle.connections.retain(|waiting| waiting.since.elapsed() <= IDLE_MAX);
            if idle.connections.is_empty() {
                idle.is_watched = false;
                return;
            }
        }
    }
}

/// The same request once more, where it only looks at something and has no body.
fn repeatable(request: &Request<Upload>) -> Option<Request<Upload>> {
    let only_looks = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    if !only_looks || !request.body().is_end_stream() {
        return None;
    }
    let mut again = Request::new(Upload::default());
    (*again.method_mut(), *again.uri_mut()) = (request.method().clone(), request.uri().clone());
    (*again.version_mut(), *again.headers_mut()) = (request.version(), request.headers().clone());
    *again.extensions_mut() = request.extensions().clone();
    Some(again)
}

// === impl Connection ===

impl Connection {
    /// Moves it on as far as it goes now.
    fn poll(&mut self, cx: &mut Context<'_>) {
        if self.work.as_mut().is_some_and(|work| work.as_mut().poll(cx).is_ready()) {
            self.work = None;
        }
    }

    /// Whether it takes a request now.
    fn is_ready(&mut self) -> bool {
        self.poll(&mut Context::from_waker(Waker::noop()));
        self.sender.is_ready()
    }

    /// Resolves once it takes a request; false if it never will.
    async fn ready(&mut self) -> bool {
        poll_fn(|cx| {
            self.poll(cx);
            // What it has just written to the end it notices the next time.
            self.poll(cx);
            self.sender.poll_ready(cx)
        })
        .await
        .is_ok()
    }

    async fn send(&mut self, request: Request<Upload>) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        let mut answer = pin!(self.sender.try_send_request(request));
        poll_fn(|cx| {
            self.poll(cx);
            answer.as_mut().poll(cx)
        })
        .await
    }

    /// Gives it a task of its own.
    fn go_alone(&mut self, connections: &seams::Tasks) -> Option<JoinHandle<()>> {
        self.work.take().map(|work| connections.spawn("connection to a task", work))
    }
}

// === impl Alone ===

impl Drop for Alone {
    fn drop(&mut self) {
        self.0.abort();
    }
}

// === impl Sender ===

impl Sender {
    /// Returns whether the connection accepts a request now.
    fn is_ready(&mut self) -> bool {
        match self {
            Sender::Http1(connection) => connection.is_ready(),
            Sender::Http2(lease) => !lease.sender.is_closed(),
        }
    }

    async fn send(&mut self, request: Request<Upload>) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        match self {
            Sender::Http1(connection) => connection.send(request).await,
            Sender::Http2(lease) => lease.sender.try_send_request(request).await,
        }
    }
}

// === impl Busy ===

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

// === impl UnderWay ===

impl UnderWay {
    fn begin(task: &Arc<Task>, connections: &seams::Tasks) -> UnderWay {
        task.last.store(REQUESTS.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
        UnderWay { task: task.begin(), sender: None, reuse: ConnectionReuse::Never, connections: connections.clone() }
    }

    /// The answer has ended as it should. The request may not have: a task can refuse an upload before it has come.
    fn end(self) {
        let (Busy(task), connections) = (&self.task, &self.connections);
        let Some(mut sender) = self.sender else { return };
        let pin = match (&self.reuse, &sender) {
            (ConnectionReuse::OnlyClient(client), _) => Some(client.pin(task, matches!(sender, Sender::Http2(_)))),
            (ConnectionReuse::AnyClient, Sender::Http1(_)) => None,
            (ConnectionReuse::AnyClient, Sender::Http2(_)) | (ConnectionReuse::Never, _) => return,
        };
        let release = |sender, task: &Arc<Task>, connections: &seams::Tasks| match (pin, sender) {
            (Some(pin), sender) => drop(pin.send(sender)),
            (None, Sender::Http1(connection)) => task.keep(connection, connections),
            (None, Sender::Http2(_)) => {}
        };
        if sender.is_ready() {
            return release(sender, task, connections);
        }
        let Sender::Http1(mut connection) = sender else { return };
        let (task, tasks) = (Arc::clone(task), connections.clone());
        connections.spawn("a connection that is not free yet", async move {
            if timeout(REST_LIMIT, connection.ready()).await == Ok(true) {
                release(Sender::Http1(connection), &task, &tasks);
            }
        });
    }
}

// === impl Answer ===

impl Answer {
    fn new(body: Incoming, under_way: UnderWay) -> Answer {
        let mut answer = Answer { body, under_way: Some(under_way) };
        answer.end_if_whole();
        answer
    }

    fn end_if_whole(&mut self) {
        if self.body.is_end_stream() {
            self.under_way.take().into_iter().for_each(UnderWay::end);
        }
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut frame = Pin::new(&mut self.body).poll_frame(cx);
        if frame.is_pending()
            && let Some(UnderWay { sender: Some(Sender::Http1(connection)), .. }) = &mut self.under_way
        {
            connection.poll(cx);
            frame = Pin::new(&mut self.body).poll_frame(cx);
        }
        match &frame {
            Poll::Ready(None) => self.under_way.take().into_iter().for_each(UnderWay::end),
            Poll::Ready(Some(Ok(_))) => self.end_if_whole(),
            // The connection is of no use any more.
            Poll::Ready(Some(Err(_))) => drop(self.under_way.take()),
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
