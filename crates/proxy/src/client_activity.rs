//! Tracks the activity of a client's connection, to decide when it may close.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The requests and writes of one connection.
#[derive(Default)]
pub(crate) struct ClientActivity {
    begun: AtomicUsize,
    ended: AtomicUsize,
    writes: AtomicUsize,
    /// Notified when the first request starts.
    started: Notify,
}

/// Counts a request as open until its response ends or the client disconnects.
pub(crate) struct OpenRequest(Arc<ClientActivity>);

impl ClientActivity {
    pub(crate) fn begin_request(self: &Arc<Self>) -> OpenRequest {
        if self.begun.fetch_add(1, Ordering::Relaxed) == 0 {
            self.started.notify_one();
        }
        OpenRequest(Arc::clone(self))
    }

    pub(crate) fn record_write(&self) {
        self.writes.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits for the first request.
    pub(crate) async fn first_request(&self) {
        while self.begun.load(Ordering::Relaxed) == 0 {
            self.started.notified().await;
        }
    }

    /// Waits until no request has been open for `duration`.
    pub(crate) async fn idle_for(&self, duration: Duration) {
        loop {
            let ended = self.ended.load(Ordering::Relaxed);
            sleep(duration).await;
            if self.begun.load(Ordering::Relaxed) == ended {
                return;
            }
        }
    }

    /// Waits until no request has been open and nothing has been written for `duration`.
    pub(crate) async fn silent_for(&self, duration: Duration) {
        loop {
            let writes = self.writes.load(Ordering::Relaxed);
            self.idle_for(duration).await;
            if self.writes.load(Ordering::Relaxed) == writes {
                return;
            }
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::Relaxed);
    }
}
