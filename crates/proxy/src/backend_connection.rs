//! One connection from the proxy to a task.

use crate::http2_pool::Http2Lease;
use crate::upload::Upload;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use tokio::task::JoinHandle;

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

/// A connection for one request.
pub(crate) enum Sender {
    Http1(Connection),
    Http2(Http2Lease),
}

// === impl Connection ===

impl Connection {
    pub(crate) fn new(
        sender: http1::SendRequest<Upload>,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Connection {
        Connection { sender, work: Some(Box::pin(work)), alone: None }
    }

    /// Drives the connection in a task of its own until it is dropped, so that a request and its response can stream concurrently.
    pub(crate) fn run_concurrently(&mut self, connections: &seams::Tasks) {
        if let Some(task) = self.go_alone(connections) {
            self.alone = Some(Alone(task));
        }
    }

    /// Moves it on as far as it goes now.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) {
        if self.work.as_mut().is_some_and(|work| work.as_mut().poll(cx).is_ready()) {
            self.work = None;
        }
    }

    /// Whether it takes a request now.
    pub(crate) fn is_ready(&mut self) -> bool {
        self.poll(&mut Context::from_waker(Waker::noop()));
        self.sender.is_ready()
    }

    /// Resolves once it takes a request; false if it never will.
    pub(crate) async fn ready(&mut self) -> bool {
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
    pub(crate) fn go_alone(&mut self, connections: &seams::Tasks) -> Option<JoinHandle<()>> {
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
    pub(crate) fn is_ready(&mut self) -> bool {
        match self {
            Sender::Http1(connection) => connection.is_ready(),
            Sender::Http2(lease) => !lease.sender.is_closed(),
        }
    }

    pub(crate) async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        match self {
            Sender::Http1(connection) => connection.send(request).await,
            Sender::Http2(lease) => lease.sender.try_send_request(request).await,
        }
    }
}
