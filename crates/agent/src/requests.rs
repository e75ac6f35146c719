//! Requests of managers: each is answered in a task of its own, and there are never too many.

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

/// What answers a manager: this node's tasks and its engine, on a connection to that manager.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) context: Arc<AgentContext>,
    pub(crate) worker: WorkerHandle,
    pub(crate) channel: Channel,
}

/// Room for requests of one kind.
pub(crate) struct RequestLimiter {
    requests: Arc<Semaphore>,
    rejections: Arc<Semaphore>,
}

// === impl RequestLimiter ===

impl RequestLimiter {
    /// For so many answers at once, and so many refusals when there are more requests.
    pub(crate) fn new(max_requests: usize, max_rejections: usize) -> RequestLimiter {
        RequestLimiter {
            requests: Arc::new(Semaphore::new(max_requests)),
            rejections: Arc::new(Semaphore::new(max_rejections)),
        }
    }

    /// Has requests answered for as long as the manager hands them out. It tells a request's id, and the request, or nothing when
    /// nobody wants the answer any more. `answer` is also told whether there is only room for a refusal.
    pub(crate) async fn serve<R, A>(
        &self,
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
            // Even a refusal takes a stream. Without an answer, whoever asked hears that this node did not.
            let Some((permit, over_limit)) = self.try_acquire() else { continue };
            let response = handler(request, over_limit);
            let task = group.spawn(name, async move {
                response.await;
                drop(permit);
            });
            in_flight.retain(|_, task| !task.is_finished());
            in_flight.insert(id, task);
        }
        Ok(())
    }

    /// A place, and whether it is only one for a refusal.
    fn try_acquire(&self) -> Option<(OwnedSemaphorePermit, bool)> {
        let permit = |semaphore: &Arc<Semaphore>| Arc::clone(semaphore).try_acquire_owned().ok();
        let rejection = || permit(&self.rejections).map(|permit| (permit, true));
        permit(&self.requests).map(|permit| (permit, false)).or_else(rejection)
    }
}
