//! Spaces the requests to Route 53, which rejects more than five per second from one AWS account.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

const INTERVAL: Duration = Duration::from_millis(210);

/// A queue of requests. Clones share the queue, and the time of its latest request.
#[derive(Clone, Default)]
pub(crate) struct Pacer(Arc<Mutex<Option<Instant>>>);

// === impl Pacer ===

impl Pacer {
    /// Waits until the caller may send one request.
    pub(super) async fn wait(&self) {
        let mut latest = self.0.lock().await;
        if let Some(at) = *latest {
            sleep_until(at + INTERVAL).await;
        }
        *latest = Some(Instant::now());
    }
}
