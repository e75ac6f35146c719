//! A thread-per-core pool for serving connections.

use crate::Tasks;
use std::io;
use std::num::NonZero;
use std::sync::mpsc;
use std::thread::{Builder, available_parallelism};
use tokio::runtime::{self, Handle};
use tokio_util::sync::CancellationToken;

/// A pool of threads, each with its own runtime, so that work on one thread never wakes another thread. The default
/// value has no threads and runs all tasks on the caller's runtime.
#[derive(Debug, Default)]
pub struct ThreadPerCore {
    runtimes: Vec<Handle>,
    /// Stops the threads.
    stop: CancellationToken,
}

// === impl ThreadPerCore ===

impl ThreadPerCore {
    /// Creates a pool with one thread per CPU. The calling thread becomes one of the pool's threads, so its runtime
    /// should be single-threaded.
    ///
    /// # Errors
    /// Fails if the system is out of threads or file descriptors.
    pub fn start(name: &str) -> io::Result<ThreadPerCore> {
        let count = available_parallelism().map_or(1, NonZero::get);
        let mut threads = ThreadPerCore { runtimes: vec![Handle::current()], stop: CancellationToken::new() };
        for _ in 1..count {
            let (stop, (ready, started)) = (threads.stop.clone(), mpsc::sync_channel(1));
            // The deterministic simulation tests never call `start`, so it may spawn real threads.
            //
            // Build the runtime on the new thread. If it were built here, a failed `spawn` would drop it inside the
            // caller's runtime, which tokio forbids.
            Builder::new().name(name.to_owned()).spawn(move || {
                match runtime::Builder::new_current_thread().enable_all().build() {
                    Ok(runtime) => {
                        let _ = ready.send(Ok(runtime.handle().clone()));
                        runtime.block_on(stop.cancelled());
                    }
                    Err(error) => drop(ready.send(Err(error))),
                }
            })?;
            threads.runtimes.push(started.recv().map_err(io::Error::other)??);
        }
        Ok(threads)
    }

    /// Like [`Tasks::spawn_graceful`], but on the thread with the fewest tasks. Tasks that `task` spawns stay on that
    /// thread and count toward its load.
    pub fn spawn_graceful(&self, tasks: &Tasks, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.runtimes.iter().min_by_key(|thread| thread.metrics().num_alive_tasks()).map(Handle::enter);
        tasks.spawn_graceful(name, task);
    }
}

impl Drop for ThreadPerCore {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::thread;
    use tokio::sync::{Barrier, mpsc};

    #[tokio::test]
    async fn tasks_are_spread_across_all_threads() {
        let (threads, tasks) = (ThreadPerCore::start("test").unwrap(), Tasks::new());
        let count = 3 * threads.runtimes.len();
        let (barrier, (sender, mut receiver)) = (Arc::new(Barrier::new(count)), mpsc::unbounded_channel());
        for _ in 0..count {
            let (barrier, sender) = (Arc::clone(&barrier), sender.clone());
            threads.spawn_graceful(&tasks, "a task", async move {
                sender.send(format!("{:?}", thread::current().id())).unwrap();
                barrier.wait().await;
            });
        }
        drop(sender);
        let mut by_thread: BTreeMap<String, usize> = BTreeMap::new();
        while let Some(thread) = receiver.recv().await {
            *by_thread.entry(thread).or_default() += 1;
        }
        assert_eq!(by_thread.into_values().collect::<Vec<_>>(), vec![3; threads.runtimes.len()]);
    }

    #[tokio::test]
    async fn empty_pool_runs_tasks_on_the_calling_thread() {
        let (tasks, here) = (Tasks::new(), thread::current().id());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        ThreadPerCore::default()
            .spawn_graceful(&tasks, "a task", async move { sender.send(thread::current().id()).unwrap() });
        assert_eq!(receiver.await.unwrap(), here);
    }
}
