//! Work on tokio's blocking pool.

use std::any::Any;
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use tokio::task::{JoinError, JoinHandle};

type Output = Box<dyn Any + Send>;

thread_local! {
    static IS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Makes this thread run its blocking work as ordinary tasks. In a simulation, a real thread would finish at a
/// simulated time that differs between runs.
pub fn run_blocking_work_inline() {
    IS_INLINE.set(true);
}

/// Like `tokio::task::spawn_blocking`, and equally outside the simulation. The types are erased, so that tokio's code for
/// tasks is compiled once and not for each caller.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send + Unpin {
    let mut thread = spawn_erased(Box::new(|| Box::new(work())));
    poll_fn(move |context| {
        Pin::new(&mut thread).poll(context).map_ok(|output| *output.downcast().expect("the work returns a T"))
    })
}

#[allow(clippy::disallowed_methods)] // the callers of `spawn_blocking` are checked instead
fn spawn_erased(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    if IS_INLINE.get() { tokio::spawn(async move { work() }) } else { tokio::task::spawn_blocking(work) }
}
