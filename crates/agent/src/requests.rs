//! Serves requests from managers, each in its own async task, with a limit on concurrency.

use crate::AgentContext;
use crate::handle::WorkerHandle;
use futures::{Stream, TryStreamExt as _};
use seams::Tasks;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::transport::Channel;

/// Everything needed to serve a manager's requests: the node's tasks, its engine, and the connection to that manager.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) context: Arc<AgentContext>,
    pub(crate) worker: WorkerHandle,
    pub(crate) channel: Channel,
}

/// Limits the concurrent requests of one kind.
pub(crate) struct RequestLimiter {
    requests: Arc<Semaphore>,
    rejections: Arc<Semaphore>,
}

// === impl RequestLimiter ===

impl RequestLimiter {
    /// Allows `max_requests` concurrent requests. Further requests are rejected, and at most `max_rejections` error
    /// responses are sent concurrently.
    pub(crate) fn new(max_requests: usize, max_rejections: usize) -> RequestLimiter {
        RequestLimiter {
            requests: Arc::new(Semaphore::new(max_requests)),
            rejections: Arc::new(Semaphore::new(max_rejections)),
        }
    }

    /// Serves requests for as long as the manager sends them. The stream item `(id, Some(request))` starts a request,
    /// and `(id, None)` cancels it. The second argument of `handler` is `true` if the request is over the limit and
    /// must be rejected. `limiter_for` selects the limit that applies to a request.
    pub(crate) async fn serve<'a, R, A>(
        limiter_for: impl Fn(&R) -> &'a RequestLimiter,
        incoming: impl Stream<Item = Result<(String, Option<R>), Status>>,
        group: &Tasks,
        name: &'static str,
        handler: impl Fn(R, bool) -> A,
    ) -> Result<(), Status>
    where
        A: Future<Output = ()> + Send + 'static,
    {
        let mut incoming = pin!(incoming);
        let mut in_flight: BTreeMap<String, JoinHandle<()>> = BTreeMap::new();
        while let Some((id, request)) = incoming.try_next().await? {
            let Some(request) = request else {
                if let Some(task) = in_flight.remove(&id) {
                    task.abort();
                }
                continue;
            };
            // A rejection also needs a permit, because its error response uses a gRPC stream. If no permit is left,
            // drop the request: the manager then reports that this node did not respond.
            let Some((permit, over_limit)) = limiter_for(&request).try_acquire() else { continue };
            let response = handler(request, over_limit);
            let task = group.isolated().spawn(name, async move {
                response.await;
                drop(permit);
            });
            in_flight.retain(|_, task| !task.is_finished());
            in_flight.insert(id, task);
        }
        Ok(())
    }

    /// Acquires a request permit, or else a rejection permit. The flag is `true` for a rejection permit.
    fn try_acquire(&self) -> Option<(OwnedSemaphorePermit, bool)> {
        let permit = |semaphore: &Arc<Semaphore>| Arc::clone(semaphore).try_acquire_owned().ok();
        let rejection = || permit(&self.rejections).map(|permit| (permit, true));
        permit(&self.requests).map(|permit| (permit, false)).or_else(rejection)
    }
}
