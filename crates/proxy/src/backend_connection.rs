//! An HTTP/1.1 or HTTP/2 connection from the proxy to a backend.

use crate::http2_pool::Http2Lease;
use crate::sent_head::SentHead;
use crate::upload::Upload;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderValue, Method, Request, Response};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1};
use seams::Tasks;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// An HTTP/1.1 connection to a backend. The Tokio task that handles the request also polls the connection, which avoids
/// waking another thread.
pub(crate) struct Http1Connection {
    sender: http1::SendRequest<Upload>,
    /// The future that drives the connection. `None` once it has been spawned or has finished.
    driver: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// The spawned driver, if any.
    background: Option<AbortOnDrop>,
    /// The group for the connection's background work. The connection keeps it, because cloning it for each request
    /// would take a lock that all threads share.
    pub(crate) tasks: Tasks,
    sent_head: SentHead,
}

/// Aborts a spawned task when dropped.
struct AbortOnDrop(JoinHandle<()>);

/// A backend connection that can send one request.
pub(crate) enum BackendSender {
    Http1(Http1Connection),
    Http2(Http2Lease),
}

// === impl Http1Connection ===

impl Http1Connection {
    pub(crate) fn new(
        sender: http1::SendRequest<Upload>,
        driver: impl Future<Output = ()> + Send + 'static,
        tasks: Tasks,
        sent_head: SentHead,
    ) -> Http1Connection {
        Http1Connection { sender, driver: Some(Box::pin(driver)), background: None, tasks, sent_head }
    }

    /// Drives the connection in a separate Tokio task, so that a request and its response can stream concurrently. The
    /// task is aborted when `self` is dropped.
    pub(crate) fn run_concurrently(&mut self) {
        if let Some(task) = self.spawn_driver() {
            self.background = Some(AbortOnDrop(task));
        }
    }

    /// Returns the recorder of request heads, unless another task drives the connection and may write at any moment.
    pub(crate) fn sent_head(&self) -> Option<&SentHead> {
        self.driver.is_some().then_some(&self.sent_head)
    }

    /// Drives the connection until it would block.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) {
        if self.driver.as_mut().is_some_and(|driver| driver.as_mut().poll(cx).is_ready()) {
            self.driver = None;
        }
    }

    /// Returns true if the connection accepts a request now.
    pub(crate) fn is_ready(&mut self) -> bool {
        self.poll(&mut Context::from_waker(Waker::noop()));
        self.sender.is_ready()
    }

    /// Returns true if the connection accepted a request when it was last polled. If the backend has closed it since,
    /// sending fails before anything is written, and returns the request.
    pub(crate) fn was_ready(&self) -> bool {
        self.sender.is_ready()
    }

    /// Waits until the connection accepts a request. Returns false if it has closed.
    pub(crate) async fn ready(&mut self) -> bool {
        poll_fn(|cx| {
            self.poll(cx);
            // hyper notices a completed write only on the next poll.
            self.poll(cx);
            self.sender.poll_ready(cx)
        })
        .await
        .is_ok()
    }

    /// Waits until `deadline`. Returns false if the backend closes the idle connection before then.
    pub(crate) async fn stays_open_until(&mut self, deadline: Instant) -> bool {
        let closed = poll_fn(|cx| {
            self.poll(cx);
            if self.sender.is_closed() { Poll::Ready(()) } else { Poll::Pending }
        });
        timeout_at(deadline, closed).await.is_err()
    }

    async fn send(
        &mut self,
        mut request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        if request.body().is_end_stream() && matches!(*request.method(), Method::POST | Method::PUT | Method::PATCH) {
            // hyper sends no length for an empty body, but servers may require one for these methods (RFC 9110, 8.6).
            request.headers_mut().remove(TRANSFER_ENCODING);
            request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        let mut response = pin!(self.sender.try_send_request(request));
        poll_fn(|cx| {
            self.poll(cx);
            response.as_mut().poll(cx)
        })
        .await
    }

    /// Moves the driver to a separate task.
    pub(crate) fn spawn_driver(&mut self) -> Option<JoinHandle<()>> {
        self.driver.take().map(|driver| self.tasks.spawn("backend connection", driver))
    }
}

// === impl AbortOnDrop ===

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

// === impl BackendSender ===

impl BackendSender {
    /// Returns whether the connection accepts a request now.
    pub(crate) fn is_ready(&mut self) -> bool {
        match self {
            BackendSender::Http1(connection) => connection.is_ready(),
            BackendSender::Http2(lease) => !lease.sender.is_closed(),
        }
    }

    pub(crate) async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        match self {
            BackendSender::Http1(connection) => connection.send(request).await,
            BackendSender::Http2(lease) => lease.sender.try_send_request(request).await,
        }
    }
}
