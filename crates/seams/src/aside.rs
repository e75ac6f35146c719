//! Threads for work that must not keep other work waiting.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, OnceLock};
use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

/// Threads with one runtime, beside the caller's. A runtime runs its tasks in turn, each until it waits: one that has thousands of them,
/// or one that computes for long, is late with all the others. The system is fairer to threads.
///
/// They are started when they are first needed, and end with the last clone. The default has none: all runs where it is given.
#[derive(Debug, Clone, Default)]
pub struct Aside(Option<Arc<Pool>>);

#[derive(Debug)]
struct Pool {
    name: &'static str,
    threads: usize,
    /// `None` in it when the system gave no threads.
    runtime: OnceLock<Option<Runtime>>,
}

// === impl Aside ===

impl Aside {
    /// So many threads of this name; one at least.
    pub fn new(name: &'static str, threads: usize) -> Aside {
        Aside(Some(Arc::new(Pool { name, threads: threads.max(1), runtime: OnceLock::new() })))
    }

    /// Does the work there, and so all tasks that it starts. When this is dropped the work ends at its next await point, which may be
    /// a moment later.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let Some(runtime) = self.0.as_ref().and_then(|pool| pool.runtime()) else { return work.await };
        // Nothing else cancels it, as the runtime lives as long as `self`.
        AbortOnDropHandle::new(runtime.spawn(work)).await.unwrap_or_else(|error| resume_unwind(error.into_panic()))
    }
}

// === impl Pool ===

impl Pool {
    fn runtime(&self) -> Option<&Runtime> {
        let start = || {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(self.threads).thread_name(self.name).enable_all();
            // Without files tokio fails, and without threads it panics.
            let built = catch_unwind(AssertUnwindSafe(|| builder.build())).ok().and_then(Result::ok);
            if built.is_none() {
                tracing::warn!("the system gives no threads or files for `{}`: other threads do its work", self.name);
            }
            built
        };
        self.runtime.get_or_init(start).as_ref()
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // To wait for the threads is not allowed in a task, and this may be one of theirs.
        self.runtime.take().flatten().into_iter().for_each(Runtime::shutdown_background);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;
    use tokio::sync::oneshot;

    /// This test's runtime has one thread, which the work would never give back.
    #[tokio::test]
    async fn work_that_does_not_wait_keeps_nobody_else_waiting() {
        let aside = Aside::new("test", 1);
        let ((began, has_begun), (go_on, may_go_on)) = (oneshot::channel(), std::sync::mpsc::channel());
        let work = aside.run(async move {
            began.send(()).unwrap();
            may_go_on.recv().unwrap()
        });
        let meanwhile = async {
            has_begun.await.unwrap();
            go_on.send(7).unwrap();
        };
        assert_eq!(tokio::join!(work, meanwhile).0, 7);
    }

    #[tokio::test]
    async fn work_ends_when_nobody_waits_for_it() {
        let aside = Aside::new("test", 1);
        let ((began, has_begun), (kept, is_dropped)) = (oneshot::channel(), oneshot::channel::<()>());
        let endless = aside.run(async move {
            let _kept = kept;
            began.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        tokio::select! {
            biased;
            () = endless => unreachable!(),
            _ = has_begun => {}
        }
        assert!(is_dropped.await.is_err());
    }

    #[tokio::test]
    async fn without_threads_work_is_done_where_it_is_given() {
        assert_eq!(Aside::default().run(async { thread::current().id() }).await, thread::current().id());
    }
}
