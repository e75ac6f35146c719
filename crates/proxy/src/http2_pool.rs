//! A pool of HTTP/2 connections to one backend (a swarm task). Clients share these connections, so the pool must
//! prevent one client from using up a connection's flow-control window and stalling the others.
//!
//! For responses, the proxy sets the window sizes. It makes the connection window larger than all stream windows
//! combined. For request bodies, the backend sets the window sizes, and one unread body can fill the connection window.
//! The pool therefore lets only one client at a time send request bodies on a connection.

use crate::upload::Upload;
use hyper::client::conn::http2::SendRequest;
use parking_lot::Mutex;
use seams::Tasks;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::{self, Handle};
use tokio::time::sleep;

/// The maximum number of concurrent requests on one connection. Many servers have the same limit, so additional
/// requests would have to wait.
pub(crate) const MAX_STREAMS: u32 = 100;
/// The flow control window of a stream: the maximum number of unread bytes that the proxy buffers for one response.
pub(crate) const STREAM_WINDOW: u32 = 1 << 20;
/// Interval between two checks for idle connections. A connection that is idle in two consecutive checks is closed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The flow control window of a connection. It leaves capacity even if all streams are stalled.
pub(crate) const CONNECTION_WINDOW: u32 = (MAX_STREAMS + 1) * STREAM_WINDOW;

/// Identifies a client by its connection to the proxy and its IP address. The address is needed because a trusted proxy
/// can forward the requests of several clients over one connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientId {
    pub(crate) connection: u64,
    pub(crate) address: IpAddr,
}

/// The shared HTTP/2 connections to one task.
#[derive(Default)]
pub(crate) struct Http2Pool(Arc<Mutex<PoolState>>);

#[derive(Default)]
struct PoolState {
    /// Oldest first.
    connections: Vec<PooledConnection>,
    has_idle_check: bool,
}

struct PooledConnection {
    sender: SendRequest<Upload>,
    stream_limit: Arc<AtomicUsize>,
    /// Each request in flight holds a clone.
    streams: Arc<()>,
    /// The only client that may currently send request bodies on this connection. The reference expires when that
    /// client's uploads have ended.
    uploader: Weak<ClientId>,
    /// The runtime that drives the connection.
    runtime: runtime::Id,
    was_idle: bool,
}

/// A permit to send one request on a connection. Hold it until the response ends, so that the request counts toward the
/// connection's stream limit.
pub(crate) struct Http2Lease {
    pub(crate) sender: SendRequest<Upload>,
    /// The maximum number of concurrent streams that the backend allows on this connection.
    pub(crate) stream_limit: Arc<AtomicUsize>,
    _stream: Option<Arc<()>>,
    _uploader: Option<Arc<ClientId>>,
}

// === impl Http2Pool ===

impl Http2Pool {
    /// Leases a connection that runs on the current tokio runtime. `uploader` identifies the client if the request has
    /// a body, and is `None` otherwise.
    pub(crate) fn lease(&self, uploader: Option<ClientId>) -> Option<Http2Lease> {
        let runtime = Handle::current().id();
        let mut state = self.0.lock();
        let found = state.connections.iter_mut().rev().find(|one| one.runtime == runtime && one.accepts(uploader))?;
        Some(found.lease(uploader))
    }

    /// Adds a new connection and leases it.
    pub(crate) fn add(
        &self,
        Http2Lease { sender, stream_limit, .. }: Http2Lease,
        uploader: Option<ClientId>,
        tasks: &Tasks,
    ) -> Http2Lease {
        let (streams, runtime) = (Arc::default(), Handle::current().id());
        let mut connection =
            PooledConnection { sender, stream_limit, streams, uploader: Weak::new(), runtime, was_idle: false };
        let lease = connection.lease(uploader);
        let mut state = self.0.lock();
        state.connections.push(connection);
        if !std::mem::replace(&mut state.has_idle_check, true) {
            tasks.spawn("idle HTTP/2 connections", close_idle(Arc::downgrade(&self.0)));
        }
        lease
    }

    /// Closes each connection as soon as its requests have ended.
    pub(crate) fn clear(&self) {
        self.0.lock().connections.clear();
    }
}

/// Closes idle connections until only the newest one of each runtime is left.
async fn close_idle(state: Weak<Mutex<PoolState>>) {
    loop {
        sleep(IDLE_CHECK_INTERVAL).await;
        let Some(state) = state.upgrade() else { return };
        let mut state = state.lock();
        let mut runtimes = Vec::new();
        state.connections.reverse();
        state.connections.retain_mut(|connection| {
            if connection.sender.is_closed() {
                return false;
            }
            if !runtimes.contains(&connection.runtime) {
                runtimes.push(connection.runtime);
                return true;
            }
            let is_idle = Arc::strong_count(&connection.streams) == 1;
            !(std::mem::replace(&mut connection.was_idle, is_idle) && is_idle)
        });
        state.connections.reverse();
        if state.connections.len() == runtimes.len() {
            state.has_idle_check = false;
            return;
        }
    }
}

// === impl PooledConnection ===

impl PooledConnection {
    fn accepts(&self, uploader: Option<ClientId>) -> bool {
        Arc::strong_count(&self.streams) <= self.stream_limit.load(Ordering::Relaxed).min(MAX_STREAMS as usize)
            && uploader.is_none_or(|new| self.uploader.upgrade().is_none_or(|current| *current == new))
            && !self.sender.is_closed()
    }

    fn lease(&mut self, uploader: Option<ClientId>) -> Http2Lease {
        self.was_idle = false;
        let uploader = uploader.map(|new| self.uploader.upgrade().unwrap_or_else(|| Arc::new(new)));
        if let Some(uploader) = &uploader {
            self.uploader = Arc::downgrade(uploader);
        }
        Http2Lease {
            sender: self.sender.clone(),
            stream_limit: Arc::clone(&self.stream_limit),
            _stream: Some(Arc::clone(&self.streams)),
            _uploader: uploader,
        }
    }
}

// === impl Http2Lease ===

impl Http2Lease {
    /// Wraps a connection that is in no pool.
    pub(crate) fn exclusive(sender: SendRequest<Upload>) -> Http2Lease {
        Http2Lease {
            sender,
            stream_limit: Arc::new(AtomicUsize::new(MAX_STREAMS as usize)),
            _stream: None,
            _uploader: None,
        }
    }
}
