//! Moves a request or a TCP connection to another task if its task does not answer.
//!
//! The proxy never gives up on a task early unless another one has accepted a connection. A connection attempt races
//! against others once it is overdue, as in RFC 8305. A request that was already sent is repeated at most once, if HTTP
//! allows it, and only if its task is [silent](crate::reachability) or has closed a pooled connection.

use crate::backend::{BackendBody, ReadyConnection};
use crate::backend_stream::BackendStream;
use crate::pool::{BackendPool, Candidates, PoolMember};
use crate::reachability::Prober;
use crate::retry::Retry;
use crate::snapshot::RoutingSnapshot;
use crate::sticky::Session;
use crate::upload::Upload;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::{Request, Response};
use seams::{Net, Tasks};
use std::borrow::Cow;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The delay before a request whose task is silent looks for another task again.
const REPLACEMENT_DELAY: Duration = Duration::from_millis(500);

/// A function that finds the backends of a request in a routing snapshot.
type PoolLookup<'a> = dyn for<'s> Fn(&'s RoutingSnapshot, &Request<Upload>) -> Option<&'s BackendPool> + Sync + 'a;

/// The means to reach the tasks that can serve one request.
#[derive(Clone, Copy)]
pub(crate) struct Failover<'a> {
    pub(crate) net: &'a dyn Net,
    pub(crate) prober: &'a Prober,
    pub(crate) connections: &'a Tasks,
    pub(crate) snapshot: &'a watch::Receiver<Arc<RoutingSnapshot>>,
    pub(crate) backends_in: &'a PoolLookup<'a>,
    pub(crate) session: Session<'a>,
}

/// One request's pass over the tasks of a pool.
pub(crate) struct Attempts<'a> {
    failover: Failover<'a>,
    candidates: Candidates<'a>,
    /// The task that accepted a connection in place of the previous one.
    replacement: Option<PoolMember>,
    /// The connection to that task.
    opened: Option<BackendStream>,
    /// Whether a task may have received the request already, in any pass. If so, the next failure is final (RFC 9110,
    /// 9.2.2).
    is_repeated: &'a mut bool,
}

/// The reason why a backend did not respond.
pub(crate) enum SendError {
    /// No part of the request was sent, so it can go to another backend.
    NotSent(Box<Request<Upload>>, io::Error),
    /// The backend did not answer, and the next task has already accepted a connection for the request.
    Replaced(Box<Request<Upload>>),
    /// The backend may have processed the request.
    ConnectionLost(hyper::Error),
}

/// Connects to `first`, or to one of `others` if that is faster. Fails as soon as the attempt to `first` fails.
///
/// An overdue attempt may have lost only one packet, which must not end a sticky session or change the canaries' share.
/// Only equivalent tasks therefore join the race until `first` is silent.
pub(crate) async fn connect<'a>(
    first: &'a PoolMember,
    others: &Candidates<'a>,
    net: &dyn Net,
    prober: &Prober,
) -> io::Result<(&'a PoolMember, BackendStream)> {
    let reachability = &first.backend.reachability;
    let _waiting = prober.watch(reachability);
    // The races are boxed, so that they do not enlarge the future of every connection attempt.
    let if_overdue = async {
        sleep(reachability.connect_delay()).await;
        prober.suspect(reachability);
        Box::pin(race(others.clone().equivalent_to(first), net, prober)).await
    };
    let if_silent = async {
        reachability.until_silent().await;
        Box::pin(race(others.clone().instead_of(first), net, prober)).await
    };
    tokio::select! {
        biased;
        opened = first.backend.open_stream(net) => opened.map(|stream| (first, stream)),
        Some(other) = if_overdue => Ok(other),
        Some(other) = if_silent => Ok(other),
    }
}

/// Returns the first task that accepts a connection. Starts another attempt whenever one fails or is overdue.
async fn race<'a>(
    mut candidates: Candidates<'a>,
    net: &dyn Net,
    prober: &Prober,
) -> Option<(&'a PoolMember, BackendStream)> {
    let mut attempts = FuturesUnordered::new();
    loop {
        let ended = match candidates.next() {
            Some(task) => {
                attempts.push(open(task, net));
                let reachability = &task.backend.reachability;
                let Ok(ended) = timeout(reachability.connect_delay(), attempts.next()).await else {
                    prober.suspect(reachability);
                    candidates = candidates.instead_of(task);
                    continue;
                };
                ended
            }
            None => attempts.next().await,
        };
        if let (task, Ok(stream)) = ended? {
            return Some((task, stream));
        }
    }
}

async fn open<'a>(task: &'a PoolMember, net: &dyn Net) -> (&'a PoolMember, io::Result<BackendStream>) {
    (task, task.backend.open_stream(net).await)
}

// === impl Failover ===

impl<'a> Failover<'a> {
    /// Begins a pass over `pool`, starting with the member at index `pinned`, if given.
    pub(crate) fn attempts(
        self,
        pool: &'a BackendPool,
        pinned: Option<usize>,
        is_repeated: &'a mut bool,
    ) -> Attempts<'a> {
        let candidates = pool.candidates(pinned, self.session);
        Attempts { failover: self, candidates, replacement: None, opened: None, is_repeated }
    }

    /// Waits until `task` is silent and another task has accepted a connection. Never resolves without a retry.
    async fn replace(
        &self,
        task: &PoolMember,
        retry: Option<&Retry>,
    ) -> (PoolMember, BackendStream, Box<Request<Upload>>) {
        let Some(retry) = retry else { return pending().await };
        let reachability = &task.backend.reachability;
        loop {
            reachability.until_silent().await;
            // The request may have waited for so long that an address of its pool now belongs to another service.
            let current = Arc::clone(&self.snapshot.borrow());
            if let Some(request) = retry.request()
                && let Some(pool) = (self.backends_in)(&current, &request)
            {
                let others = pool.candidates(None, self.session).instead_of(task);
                let found = Box::pin(race(others, self.net, self.prober)).await;
                if let Some((other, stream)) = found.filter(|_| reachability.is_silent()) {
                    return (other.clone(), stream, request);
                }
            }
            sleep(REPLACEMENT_DELAY).await;
        }
    }
}

// === impl Attempts ===

impl<'a> Attempts<'a> {
    /// Returns the task for the next call of [`Attempts::send`].
    pub(crate) fn next_task(&mut self) -> Option<Cow<'a, PoolMember>> {
        match self.replacement.take() {
            Some(task) => Some(Cow::Owned(task)),
            None => self.candidates.next().map(Cow::Borrowed),
        }
    }

    /// Sends a request over HTTP/1 or HTTP/2, according to `request.version()`. Returns as soon as the response head
    /// has arrived.
    pub(crate) async fn send(
        &mut self,
        task: &PoolMember,
        mut request: Request<Upload>,
    ) -> Result<Response<BackendBody>, SendError> {
        let (failover, backend) = (self.failover, &task.backend);
        // A request that cannot be repeated is watched too, so that later requests avoid a silent task.
        let _waiting = failover.prober.watch(&backend.reachability);
        // A retry gets a new connection, because the other pooled ones may be closed too. This also ends the loop.
        let mut may_reuse = self.opened.is_none() && !*self.is_repeated;
        loop {
            let load = backend.track_request();
            let reused = if std::mem::take(&mut may_reuse) { backend.reuse(&request).await } else { None };
            let is_new = reused.is_none();
            let connection = match reused {
                Some(connection) => connection,
                // The future is boxed, because it is large and most requests reuse a connection.
                None => match Box::pin(self.new_connection(task, &request)).await {
                    Ok(Some(connection)) => connection,
                    Ok(None) => return Err(SendError::Replaced(Box::new(request))),
                    Err(error) => return Err(SendError::NotSent(Box::new(request), error)),
                },
            };
            let retry = if *self.is_repeated { None } else { Retry::of(&request, connection.sent_head()) };
            let ended = {
                // Pin the futures here, so that `select!` moves only references.
                let sending = pin!(connection.send(request, load));
                let replacing = pin!(failover.replace(task, retry.as_ref()));
                tokio::select! {
                    biased;
                    sent = sending => Ok(sent),
                    replacement = replacing => Err(replacement),
                }
            };
            request = match ended {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(mut error)) => match (error.take_message(), retry.and_then(|retry| Some(*retry.request()?))) {
                    // The backend had closed the pooled connection.
                    (Some(unsent), _) if !is_new => unsent,
                    // It closed the connection while the request was in transit, or because of the request.
                    (None, Some(again)) if !is_new => {
                        *self.is_repeated = true;
                        again
                    }
                    (Some(unsent), _) => {
                        return Err(SendError::NotSent(Box::new(unsent), io::Error::other(error.into_error())));
                    }
                    (None, _) => return Err(SendError::ConnectionLost(error.into_error())),
                },
                Err((other, stream, again)) => {
                    (self.replacement, self.opened, *self.is_repeated) = (Some(other), Some(stream), true);
                    return Err(SendError::Replaced(again));
                }
            };
        }
    }

    /// Returns a new connection to `task`, or `None` if another task has replaced it.
    async fn new_connection(
        &mut self,
        task: &PoolMember,
        request: &Request<Upload>,
    ) -> io::Result<Option<ReadyConnection>> {
        let Failover { net, prober, connections, .. } = self.failover;
        let (connected, stream) = match self.opened.take() {
            Some(stream) => (task, stream),
            None => connect(task, &self.candidates, net, prober).await?,
        };
        if connected.backend.id != task.backend.id {
            (self.replacement, self.opened) = (Some(connected.clone()), Some(stream));
            return Ok(None);
        }
        task.backend.prepare(stream, request, connections).await.map(Some)
    }
}
