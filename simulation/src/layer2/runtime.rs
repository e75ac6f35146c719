//! Extends the simulated runtime with a task group for each process. A group can be killed at any await point,
//! like a crash, or paused, like SIGSTOP.

use crate::sim_runtime::{SimInstant, SimRuntime};
use futures::FutureExt as _;
use openraft_rt::{AsyncRuntime, Instant as _, OptionalSend};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The managers' runtime: a [`SimRuntime`] in which a task inherits the group of the task that spawned it.
#[derive(Debug)]
pub(super) struct GroupRuntime(SimRuntime);

/// The tasks of one process.
#[derive(Default)]
pub(super) struct TaskGroup(Mutex<GroupState>);

#[derive(Default)]
struct GroupState {
    dead: bool,
    paused: bool,
    tasks: Vec<Weak<dyn Kill>>,
    /// The length of `tasks` at which finished tasks are pruned.
    prune_at: usize,
    /// Tasks that became runnable during a pause.
    parked: Vec<Waker>,
    panic: Option<String>,
}

trait Kill: Send + Sync {
    fn kill(&self);
}

/// Holds a task's future so that the group can drop it. Empty after the task is killed.
struct FutureSlot<F>(Mutex<Option<Pin<Box<F>>>>);

struct GroupFuture<F> {
    slot: Arc<FutureSlot<F>>,
    group: Arc<TaskGroup>,
}

thread_local! {
    /// The group of the task that is being polled.
    static CURRENT_GROUP: RefCell<Option<Arc<TaskGroup>>> = const { RefCell::new(None) };
}

// === impl TaskGroup ===

impl TaskGroup {
    pub(super) fn new() -> Arc<TaskGroup> {
        Arc::default()
    }

    /// Drops every task at its current await point.
    pub(super) fn kill(&self) {
        let tasks = {
            let mut state = self.0.lock();
            state.dead = true;
            state.parked.clear();
            std::mem::take(&mut state.tasks)
        };
        tasks.iter().filter_map(Weak::upgrade).for_each(|task| task.kill());
    }

    /// Stops polling the group's tasks.
    pub(super) fn pause(&self) {
        self.0.lock().paused = true;
    }

    /// Resumes polling. Wakes the waiting tasks in the order in which they became runnable.
    pub(super) fn resume(&self) {
        let parked = {
            let mut state = self.0.lock();
            state.paused = false;
            std::mem::take(&mut state.parked)
        };
        parked.into_iter().for_each(Waker::wake);
    }

    /// Returns the message of the first panic in this group.
    pub(super) fn panic(&self) -> Option<String> {
        self.0.lock().panic.clone()
    }

    /// Spawns a task in this group.
    pub(super) fn spawn<F>(self: &Arc<Self>, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        drop(SimRuntime::spawn(self.adopt(future)));
    }

    fn adopt<F: Future + Send + 'static>(self: &Arc<Self>, future: F) -> GroupFuture<F> {
        let slot = Arc::new(FutureSlot(Mutex::new(Some(Box::pin(future)))));
        let mut state = self.0.lock();
        if state.dead {
            slot.kill();
        }
        if state.tasks.len() >= state.prune_at.max(64) {
            state.tasks.retain(|task| task.strong_count() > 0);
            state.prune_at = 2 * state.tasks.len();
        }
        let task: Weak<FutureSlot<F>> = Arc::downgrade(&slot);
        state.tasks.push(task);
        drop(state);
        GroupFuture { slot, group: self.clone() }
    }
}

impl<F: Send> Kill for FutureSlot<F> {
    fn kill(&self) {
        let future = self.0.lock().take();
        // Drop outside the lock, because destructors may wake or spawn tasks.
        drop(future);
    }
}

// === impl GroupFuture ===

impl<F: Future> Future for GroupFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.get_mut();
        {
            let mut state = this.group.0.lock();
            if state.paused {
                state.parked.push(cx.waker().clone());
                return Poll::Pending;
            }
        }
        let Some(mut future) = this.slot.0.lock().take() else { return Poll::Pending };
        let before = CURRENT_GROUP.replace(Some(this.group.clone()));
        let polled = std::panic::catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx)));
        CURRENT_GROUP.set(before);
        match polled {
            Ok(Poll::Ready(output)) => Poll::Ready(output),
            Ok(Poll::Pending) => {
                if !this.group.0.lock().dead {
                    *this.slot.0.lock() = Some(future);
                }
                Poll::Pending
            }
            Err(payload) => {
                this.group.0.lock().panic.get_or_insert_with(|| panic_text(&*payload));
                std::panic::resume_unwind(payload)
            }
        }
    }
}

// === impl GroupRuntime ===

impl AsyncRuntime for GroupRuntime {
    type JoinError = <SimRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <SimRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <SimRuntime as AsyncRuntime>::Sleep;
    type Instant = SimInstant;
    type TimeoutError = <SimRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <SimRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <SimRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <SimRuntime as AsyncRuntime>::Mpsc;
    type Watch = <SimRuntime as AsyncRuntime>::Watch;
    type Oneshot = <SimRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <SimRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match CURRENT_GROUP.with_borrow(Clone::clone) {
            Some(group) => SimRuntime::spawn(group.adopt(future)),
            None => SimRuntime::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        SimRuntime::sleep(duration)
    }

    fn sleep_until(deadline: SimInstant) -> Self::Sleep {
        SimRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        SimRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: SimInstant, future: F) -> Self::Timeout<R, F> {
        SimRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        SimRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SimRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        GroupRuntime(SimRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

/// Spawns a task that belongs to no process. If it panics, `on_panic` receives the message.
pub(super) fn spawn_outside<F>(future: F, on_panic: impl FnOnce(String) + Send + 'static)
where
    F: Future<Output = ()> + Send + 'static,
{
    drop(SimRuntime::spawn(async move {
        if let Err(payload) = AssertUnwindSafe(future).catch_unwind().await {
            on_panic(panic_text(&*payload));
        }
    }));
}

/// Sleeps in simulated time.
pub(super) async fn sleep(duration: Duration) {
    SimRuntime::sleep(duration).await;
}

/// Returns the future's output, or `None` if it does not complete within `limit`.
pub(super) async fn within<F: Future + Send>(limit: Duration, future: F) -> Option<F::Output> {
    SimRuntime::timeout(limit, future).await.ok()
}

/// Returns the simulated time.
pub(super) fn now() -> SimInstant {
    SimInstant::now()
}

/// Extracts the message from a panic payload.
pub(super) fn panic_text(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|s| (*s).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no text".into())
}
