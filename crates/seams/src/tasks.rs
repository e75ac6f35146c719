//! Groups of async tasks that are stopped together.

use crate::supervision::watched;
use std::future::Future;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A task whose type is erased, so that tokio's code for tasks is compiled once and not for each of them.
type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A group of async tasks that are stopped and awaited together. Every task is spawned in a group, so none outlives its
/// owner unnoticed. A panic in a task restarts the process, unless the task is [isolated](Tasks::isolated).
#[derive(Clone, Default, Debug)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    is_isolated: bool,
}

// === impl Tasks ===

impl Tasks {
    /// Creates an empty group.
    pub fn new() -> Tasks {
        Tasks::default()
    }

    /// Creates a separate group that also stops when this one does.
    pub fn child(&self) -> Tasks {
        Tasks { tracker: TaskTracker::new(), stop: self.stop.child_token(), is_isolated: self.is_isolated }
    }

    /// Returns a handle to the same group for tasks that serve one connection or request. A panic ends only such a task,
    /// so that a client cannot restart the process. The children of the handle are isolated too.
    #[must_use]
    pub fn isolated(&self) -> Tasks {
        Tasks { is_isolated: true, ..self.clone() }
    }

    /// Spawns a task that is dropped at its next await point when the group stops. Use [`Tasks::spawn_graceful`] for a
    /// task that must clean up.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn_boxed(name, Box::pin(task), Some(self.stop.clone()))
    }

    /// Spawns a task that runs to completion. The task must watch [`Tasks::stopped`] itself.
    pub fn spawn_graceful(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        self.spawn_boxed(name, Box::pin(task), None)
    }

    #[allow(clippy::disallowed_methods)] // the only place that spawns tasks
    fn spawn_boxed(&self, name: &'static str, task: BoxedTask, stop: Option<CancellationToken>) -> JoinHandle<()> {
        tracing::trace!(task = name, "task started");
        let is_essential = !self.is_isolated;
        tokio::spawn(self.tracker.track_future(async move {
            let task = pin!(run_until(task, stop));
            watched(name, is_essential, task).await;
        }))
    }

    /// Resolves when the group is signaled to stop.
    pub async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    /// Returns whether the group has been signaled to stop.
    pub fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Signals every task to stop, without waiting.
    pub fn stop(&self) {
        self.stop.cancel();
        self.tracker.close();
    }

    /// Signals every task to stop and waits up to `timeout`. Returns false if some tasks are still running.
    pub async fn shutdown(&self, timeout: Duration) -> bool {
        self.stop();
        tokio::time::timeout(timeout, self.tracker.wait()).await.is_ok()
    }
}

/// Runs a task to completion, or until `stop` is signaled.
async fn run_until(task: BoxedTask, stop: Option<CancellationToken>) {
    let Some(stop) = stop else { return task.await };
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = task => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn child_stops_with_its_parent_or_independently() {
        let parent = Tasks::new();
        let (a, b) = (parent.child(), parent.child());
        a.spawn("a", std::future::pending());
        b.spawn("b", std::future::pending());
        assert!(a.shutdown(Duration::from_secs(5)).await);
        assert!(!b.is_stopped());
        parent.stop();
        assert!(b.is_stopped());
    }
}
