//! A separate runtime for work that must not delay other tasks.

use crate::supervision::watched;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

/// A tokio runtime with its own threads. Tokio does not preempt tasks, so a heavy workload delays every other task on
/// the same runtime. On separate threads, the operating system can preempt that workload.
///
/// The threads start on first use and stop when the last clone is dropped. The default value has no threads and runs
/// all work on the caller's runtime.
#[derive(Debug, Clone, Default)]
pub struct DedicatedRuntime(Option<Arc<Pool>>);

#[derive(Debug)]
struct Pool {
    name: &'static str,
    threads: usize,
    /// Holds `None` if the runtime could not be created.
    runtime: OnceLock<Option<Runtime>>,
}

// === impl DedicatedRuntime ===

impl DedicatedRuntime {
    /// Creates a runtime with `threads` threads (at least one) named `name`.
    pub fn new(name: &'static str, threads: usize) -> DedicatedRuntime {
        DedicatedRuntime(Some(Arc::new(Pool { name, threads: threads.max(1), runtime: OnceLock::new() })))
    }

    /// Runs `work`, and all tasks that it spawns, on this runtime. Dropping the returned future cancels the work at its
    /// next await point, so the work may continue briefly after the drop.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        // With the type erased, tokio's code is compiled for each output, and not for each future.
        let work: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(work);
        let Some((pool, runtime)) = self.0.as_ref().and_then(|pool| Some((pool, pool.runtime()?))) else {
            return work.await;
        };
        let work = watched(pool.name, false, work);
        // The runtime lives as long as `self`, so it cannot shut down and cancel the task. An error therefore means
        // that the task panicked.
        AbortOnDropHandle::new(runtime.spawn(work)).await.unwrap_or_else(|error| resume_unwind(error.into_panic()))
    }
}

// === impl Pool ===

impl Pool {
    fn runtime(&self) -> Option<&Runtime> {
        let start = || {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(self.threads).thread_name(self.name).enable_all();
            // tokio returns an error if it runs out of file descriptors, and panics if it cannot spawn threads.
            let built = catch_unwind(AssertUnwindSafe(|| builder.build())).ok().and_then(Result::ok);
            if built.is_none() {
                tracing::warn!(
                    "failed to start the `{}` thread pool (out of threads or file descriptors); its work runs on other threads",
                    self.name
                );
            }
            built
        };
        self.runtime.get_or_init(start).as_ref()
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // Does not wait for the threads to exit: a task must not block, and this code may be running on one of those
        // threads.
        self.runtime.take().flatten().into_iter().for_each(Runtime::shutdown_background);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;
    use tokio::sync::oneshot;

    /// The test's runtime has only one thread, so the test would deadlock if `work` ran there.
    #[tokio::test]
    async fn blocking_work_does_not_stall_the_caller() {
        let runtime = DedicatedRuntime::new("test", 1);
        let ((started_tx, started_rx), (resume_tx, resume_rx)) = (oneshot::channel(), std::sync::mpsc::channel());
        let work = runtime.run(async move {
            started_tx.send(()).unwrap();
            resume_rx.recv().unwrap()
        });
        let meanwhile = async {
            started_rx.await.unwrap();
            resume_tx.send(7).unwrap();
        };
        assert_eq!(tokio::join!(work, meanwhile).0, 7);
    }

    #[tokio::test]
    async fn dropping_the_future_cancels_the_work() {
        let runtime = DedicatedRuntime::new("test", 1);
        let ((started_tx, started_rx), (kept, is_dropped)) = (oneshot::channel(), oneshot::channel::<()>());
        let endless = runtime.run(async move {
            let _kept = kept;
            started_tx.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        tokio::select! {
            biased;
            () = endless => unreachable!(),
            _ = started_rx => {}
        }
        assert!(is_dropped.await.is_err());
    }

    #[tokio::test]
    async fn default_runs_work_on_the_calling_thread() {
        assert_eq!(DedicatedRuntime::default().run(async { thread::current().id() }).await, thread::current().id());
    }
}
