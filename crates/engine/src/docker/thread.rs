//! Runs long blocking work on a thread of its own, where it cannot exhaust the blocking pool and may enter a namespace.

use crate::EngineError;
use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{self, BoxStream, StreamExt as _};
use std::thread::{Builder, Thread};
use tokio::sync::{mpsc, oneshot};

/// The result of a thread's work. It is an error if the thread panics.
pub(super) type Outcome = BoxFuture<'static, Result<(), EngineError>>;

/// Starts a thread. `work` must return once nobody listens to it, because nothing else stops it.
pub(super) fn spawn(
    name: &'static str,
    work: impl FnOnce() -> Result<(), EngineError> + Send + 'static,
) -> Result<(Thread, Outcome), EngineError> {
    let (done, outcome) = oneshot::channel();
    let spawned = Builder::new().name(name.into()).spawn(move || drop(done.send(work())));
    let handle = spawned.map_err(|error| EngineError::Failed(format!("failed to start the thread {name}: {error}")))?;
    let panicked = move |_| Err(EngineError::Failed(format!("internal error: the thread {name} panicked")));
    Ok((handle.thread().clone(), outcome.map(move |result| result.unwrap_or_else(panicked)).boxed()))
}

/// Streams what a thread sends, and then its error, if any.
pub(super) fn output<T: Send + 'static>(
    mut sent: mpsc::Receiver<T>,
    outcome: Outcome,
) -> BoxStream<'static, Result<T, EngineError>> {
    stream::poll_fn(move |cx| sent.poll_recv(cx)).map(Ok).chain(failure(outcome)).boxed()
}

/// Returns a stream that has only the error of `outcome`, if any.
pub(super) fn failure<T: Send + 'static>(outcome: Outcome) -> BoxStream<'static, Result<T, EngineError>> {
    stream::once(outcome).filter_map(|result| std::future::ready(result.err().map(Err))).boxed()
}
