//! Runs long computations over the state on the blocking pool, with limited concurrency.

use crate::Api;
use docker_api::Failure;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The maximum number of concurrent dry runs and diagnoses (such as `service why`) per manager. They are expensive: a
/// dry run scans all tasks and simulates how the control loops react to the change.
pub(crate) const COMPUTATIONS_MAX: usize = 2;
/// Lists with more tasks than this are serialized on the blocking pool, because serializing can take seconds and must
/// not delay Raft heartbeats.
pub(crate) const LONG_LIST_THRESHOLD: usize = 2_000;

// === impl Api ===

impl Api {
    /// Runs a computation that may take seconds on a large swarm. It runs on the blocking pool, with limited
    /// concurrency.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        run_bounded(self.shared.computations.clone(), work).await
    }
}

/// Runs `work` on the blocking pool. The permit is held until `work` finishes, even if this future is dropped, so
/// clients cannot exceed the limit by disconnecting.
pub(crate) async fn run_bounded<T: Send + 'static>(
    permits: Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let stopping = |_| Failure::new(503, "the daemon is stopping");
    let permit = permits.acquire_owned().await.map_err(stopping)?;
    #[allow(clippy::disallowed_methods)]
    // The work is a pure function, so it does not affect the determinism of simulations.
    let done = seams::spawn_blocking(move || {
        let done = work();
        drop(permit);
        done
    });
    done.await.map_err(|e| Failure::new(500, format_args!("the computation failed: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn abandoned_work_holds_permit_until_done() {
        let permits = Arc::new(Semaphore::new(1));
        let (end, ended) = mpsc::channel::<()>();
        let (begin, mut begun) = tokio::sync::oneshot::channel::<()>();
        let first = run_bounded(permits.clone(), move || {
            let _ = begin.send(());
            ended.recv()
        });
        tokio::select! {
            biased;
            _ = first => panic!("the work finished before it was unblocked"),
            begun = &mut begun => begun.expect("the work started"),
        }
        // The caller's future has been dropped, as when a client disconnects.
        assert_eq!(permits.available_permits(), 0);
        end.send(()).expect("the work is still running");
        assert_eq!(run_bounded(permits.clone(), || 7).await, Ok(7));
        let panicked = run_bounded(permits.clone(), || panic!("on purpose")).await;
        assert!(panicked.map_err(|f| f.status) == Err::<(), _>(500));
        assert_eq!(permits.available_permits(), 1);
    }
}
