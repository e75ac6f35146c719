//! Backend connections that belong to one client.
//!
//! NTLM and Negotiate (RFC 4559) authenticate a connection, not a request. A backend connection that has carried such credentials never
//! returns to the shared pool: it stays pinned to the client's connection and closes with it.

use crate::headers::Client;
use crate::task::{Sender, Task};
use http::header::{AUTHORIZATION, PROXY_AUTHORIZATION};
use http::{HeaderMap, Request, Version};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

/// Prefixes of the schemes that authenticate a connection. `nego` covers `Negotiate` and `Nego2`.
const CONNECTION_SCHEMES: [&[u8]; 3] = [b"ntlm", b"nego", b"kerberos"];
/// Idle backend connections that one client connection may keep. The oldest is closed first.
const PINNED_MAX: usize = 6;

/// The idle backend connections that are pinned to one client connection, oldest first.
#[derive(Default)]
pub(crate) struct PinnedConnections(Mutex<Vec<PinnedConnection>>);

struct PinnedConnection {
    task: Weak<Task>,
    client: IpAddr,
    is_http2: bool,
    /// Yields the connection once it has sent the rest of its last request.
    sender: oneshot::Receiver<Sender>,
}

/// A request extension that identifies the client of the request.
#[derive(Clone)]
pub(crate) struct ClientContext {
    pinned: Arc<PinnedConnections>,
    client: Client,
}

/// Returns whether the headers carry credentials that authenticate the whole connection.
pub(crate) fn authenticates_connection(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(AUTHORIZATION).iter().chain(headers.get_all(PROXY_AUTHORIZATION));
    values.any(|value| {
        let value = value.as_bytes().trim_ascii_start();
        CONNECTION_SCHEMES
            .iter()
            .any(|scheme| value.get(..scheme.len()).is_some_and(|s| s.eq_ignore_ascii_case(scheme)))
    })
}

/// Returns the index of the task to which the request's client has a pinned connection.
pub(crate) fn pinned_task<B>(request: &Request<B>, tasks: &[&Arc<Task>]) -> Option<usize> {
    let context = request.extensions().get::<ClientContext>()?;
    let pinned = context.pinned.0.lock();
    let mut usable = pinned.iter().rev().filter(|pinned| context.may_use(pinned, request));
    usable.find_map(|pinned| tasks.iter().position(|task| pinned.leads_to(task)))
}

// === impl PinnedConnection ===

impl PinnedConnection {
    fn leads_to(&self, task: &Arc<Task>) -> bool {
        std::ptr::eq(self.task.as_ptr(), Arc::as_ptr(task))
    }
}

// === impl ClientContext ===

impl ClientContext {
    pub(crate) fn new(pinned: &Arc<PinnedConnections>, client: Client) -> ClientContext {
        ClientContext { pinned: Arc::clone(pinned), client }
    }

    /// Returns whether both requests came from the same address over the same connection.
    pub(crate) fn is_same_client(&self, other: &ClientContext) -> bool {
        Arc::ptr_eq(&self.pinned, &other.pinned) && self.client.address == other.client.address
    }

    /// Removes the client's newest pinned connection to the task. The receiver fails if the connection has become unusable.
    pub(crate) fn take<B>(&self, task: &Arc<Task>, request: &Request<B>) -> Option<oneshot::Receiver<Sender>> {
        let mut all = self.pinned.0.lock();
        let index = all.iter().rposition(|pinned| pinned.leads_to(task) && self.may_use(pinned, request))?;
        Some(all.remove(index).sender)
    }

    /// Reserves a connection to the task for the client's next request. The caller sends the connection once it is ready.
    pub(crate) fn pin(&self, task: &Arc<Task>, is_http2: bool) -> oneshot::Sender<Sender> {
        let (ready, sender) = oneshot::channel();
        let mut all = self.pinned.0.lock();
        if all.len() == PINNED_MAX {
            all.remove(0);
        }
        all.push(PinnedConnection { task: Arc::downgrade(task), client: self.client.address, is_http2, sender });
        ready
    }

    /// A proxy in front may send the requests of several users over one connection, even from one address. Behind such a proxy, a
    /// pinned connection only continues a handshake, and a request without credentials never inherits a login.
    fn may_use<B>(&self, pinned: &PinnedConnection, request: &Request<B>) -> bool {
        pinned.client == self.client.address
            && pinned.is_http2 == (request.version() == Version::HTTP_2)
            && (!self.client.is_behind_proxy || authenticates_connection(request.headers()))
    }
}
