//! Bounds the memory of HTTP/2 uploads that the proxy has received but not forwarded.
//!
//! A distant client needs a large flow-control window, which costs memory only while the task reads more slowly than
//! the client sends. hyper cannot shrink the window of an open connection. While the shared budget is exhausted, the
//! proxy therefore stops reading from the connections that have a backlog, and TCP slows their clients down.
//!
//! hyper does not report its buffers either. The backlog is an upper estimate: the bytes read from the connection
//! minus those taken from its request bodies, since the last moment at which all these bodies were empty.

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// The flow-control window of one upload. It allows up to 40 MB/s at a round trip of 100 ms.
pub(crate) const UPLOAD_WINDOW: u32 = 4 << 20;
/// The flow-control window of a client's connection. Seven stalled uploads leave room for the client's others.
pub(crate) const CONNECTION_WINDOW: u32 = 8 * UPLOAD_WINDOW;
/// The backlog that all connections share, in addition to their allowances.
const BUDGET_BYTES: usize = 128 << 20;
/// The backlog that a connection may always have, so that other clients cannot block it.
const ALLOWANCE_BYTES: usize = 64 << 10;
/// How often a paused connection checks whether others have released memory.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a connection may stay paused without forwarding anything. Its task may be waiting for a frame that the
/// proxy does not read (RFC 9113, 5.2.2). This exceeds the longest wait for a task to start.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(120);

/// The used part of the budget. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct UploadBudget(Arc<AtomicUsize>);

/// The unforwarded uploads of one connection.
#[derive(Default)]
pub(crate) struct Backlog(Mutex<BacklogState>);

#[derive(Default)]
struct BacklogState {
    budget: UploadBudget,
    bytes: usize,
    /// The number of request bodies that may have buffered data.
    unread_bodies: usize,
    pause: Option<Pause>,
}

struct Pause {
    last_progress: Instant,
    recheck: Pin<Box<Sleep>>,
    reader: Waker,
}

/// Counts a request body toward the backlog of its connection until dropped.
pub(crate) struct BodyMeter(Arc<BodyState>);

/// Acts as the waker of a body, to notice when data arrives.
struct BodyState {
    backlog: Arc<Backlog>,
    is_unread: AtomicBool,
    is_dropped: AtomicBool,
    reader: AtomicWaker,
}

// === impl Backlog ===

impl Backlog {
    pub(crate) fn new(budget: UploadBudget) -> Backlog {
        Backlog(Mutex::new(BacklogState { budget, bytes: 0, unread_bodies: 0, pause: None }))
    }

    /// Waits until the connection may read.
    pub(crate) fn poll_capacity(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if state.bytes <= ALLOWANCE_BYTES || state.budget.0.load(Ordering::Relaxed) < BUDGET_BYTES {
            state.pause = None;
            return Poll::Ready(Ok(()));
        }
        let pause = state.pause.get_or_insert_with(|| Pause {
            last_progress: Instant::now(),
            recheck: Box::pin(sleep(RECHECK_INTERVAL)),
            reader: cx.waker().clone(),
        });
        while pause.last_progress.elapsed() < PAUSE_TIMEOUT {
            ready!(pause.recheck.as_mut().poll(cx));
            pause.recheck.as_mut().reset(Instant::now() + RECHECK_INTERVAL);
        }
        tracing::warn!("the HTTP proxy's upload buffers are full; closing a connection whose uploads no task reads");
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    pub(crate) fn record_read(&self, bytes: usize) {
        let mut state = self.0.lock();
        // The window bounds the real backlog, however much other traffic the connection has.
        let bytes = (state.bytes + bytes).min(CONNECTION_WINDOW as usize);
        state.set_bytes(bytes);
    }

    /// Clears the backlog if all bodies are empty. Every request that has been read must have its meter by now.
    pub(crate) fn settle(&self) {
        let mut state = self.0.lock();
        if state.unread_bodies == 0 {
            state.set_bytes(0);
        }
    }

    pub(crate) fn meter_body(self: &Arc<Self>) -> BodyMeter {
        let [is_unread, is_dropped] = Default::default();
        let body = BodyState { backlog: Arc::clone(self), is_unread, is_dropped, reader: AtomicWaker::new() };
        body.set_unread(true);
        BodyMeter(Arc::new(body))
    }
}

// === impl BacklogState ===

impl BacklogState {
    fn set_bytes(&mut self, bytes: usize) {
        let [before, after] = [self.bytes, bytes].map(|bytes| bytes.saturating_sub(ALLOWANCE_BYTES));
        self.bytes = bytes;
        if after > before {
            self.budget.0.fetch_add(after - before, Ordering::Relaxed);
        } else if after < before {
            self.budget.0.fetch_sub(before - after, Ordering::Relaxed);
            if let Some(pause) = &mut self.pause {
                pause.last_progress = Instant::now();
                pause.reader.wake_by_ref();
            }
        }
    }
}

impl Drop for BacklogState {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

// === impl BodyMeter ===

impl BodyMeter {
    /// Polls the body with `poll`, and notes whether it is empty.
    pub(crate) fn poll<T>(&self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        self.0.reader.register(cx.waker());
        let polled = poll(&mut Context::from_waker(&Waker::from(Arc::clone(&self.0))));
        self.0.set_unread(polled.is_ready());
        polled
    }

    pub(crate) fn record_forwarded(&self, bytes: usize) {
        let mut state = self.0.backlog.0.lock();
        let bytes = state.bytes.saturating_sub(bytes);
        state.set_bytes(bytes);
    }
}

impl Drop for BodyMeter {
    fn drop(&mut self) {
        self.0.is_dropped.store(true, Ordering::Relaxed);
        self.0.set_unread(false);
    }
}

// === impl BodyState ===

impl BodyState {
    fn set_unread(&self, is_unread: bool) {
        let mut state = self.backlog.0.lock();
        let is_unread = is_unread && !self.is_dropped.load(Ordering::Relaxed);
        state.unread_bodies += usize::from(is_unread);
        state.unread_bodies -= usize::from(self.is_unread.swap(is_unread, Ordering::Relaxed));
        if state.unread_bodies == 0 {
            state.set_bytes(0);
        }
    }
}

impl Wake for BodyState {
    fn wake(self: Arc<Self>) {
        self.set_unread(true);
        self.reader.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use std::future::poll_fn;

    fn stalled(budget: &UploadBudget, bytes: usize) -> (Arc<Backlog>, BodyMeter) {
        let backlog = Arc::new(Backlog::new(budget.clone()));
        backlog.record_read(bytes);
        let meter = backlog.meter_body();
        backlog.settle();
        (backlog, meter)
    }

    fn may_read(backlog: &Backlog) -> bool {
        poll_fn(|cx| backlog.poll_capacity(cx)).now_or_never().is_some()
    }

    // Promise: proxy-flow-control
    #[tokio::test(start_paused = true)]
    async fn exhausted_budget_pauses_only_connections_with_a_backlog() {
        let budget = UploadBudget::default();
        let (backlog, meter) = stalled(&budget, 2 * ALLOWANCE_BYTES);
        assert!(may_read(&backlog));
        let others: Vec<_> = (0..5).map(|_| stalled(&budget, CONNECTION_WINDOW as usize)).collect();
        assert!(!may_read(&backlog));
        meter.record_forwarded(ALLOWANCE_BYTES);
        assert!(may_read(&backlog));
        let began = Instant::now();
        let progress = async {
            sleep(PAUSE_TIMEOUT / 2).await;
            others[0].1.record_forwarded(1);
        };
        let (paused, ()) = tokio::join!(poll_fn(|cx| others[0].0.poll_capacity(cx)), progress);
        assert_eq!((paused.is_err(), began.elapsed().as_secs()), (true, 180));
        drop(others);
        assert_eq!(budget.0.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn body_counts_only_while_it_may_have_data() {
        let (backlog, meter) = stalled(&UploadBudget::default(), 1000);
        let mut waker = Waker::noop().clone();
        let _pending = meter.poll(&Context::from_waker(Waker::noop()), |cx| {
            waker.clone_from(cx.waker());
            Poll::<()>::Pending
        });
        let after_read = || {
            backlog.record_read(7);
            backlog.settle();
            backlog.0.lock().bytes
        };
        assert_eq!(after_read(), 0);
        waker.wake_by_ref();
        assert_eq!(after_read(), 7);
        drop(meter);
        waker.wake();
        assert_eq!(after_read(), 0);
    }
}
