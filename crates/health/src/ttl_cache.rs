//! A short-lived cache, so that the cost of a query does not grow with the number of clients.

use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Caches one value for a fixed time.
pub(crate) struct TtlCache<T> {
    ttl: Duration,
    last: Mutex<Option<(Instant, T)>>,
}

// === impl TtlCache ===

impl<T: Clone> TtlCache<T> {
    pub(crate) fn new(ttl: Duration) -> TtlCache<T> {
        TtlCache { ttl, last: Mutex::new(None) }
    }

    /// Returns the cached value, or computes a new one. Concurrent callers wait for the same computation.
    pub(crate) async fn get(&self, compute: impl Future<Output = T>) -> T {
        let mut last = self.last.lock().await;
        if let Some((at, value)) = &*last
            && at.elapsed() < self.ttl
        {
            return value.clone();
        }
        let value = compute.await;
        *last = Some((Instant::now(), value.clone()));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    // Promise: health-cheap
    #[tokio::test(start_paused = true)]
    async fn value_is_computed_once_per_ttl() {
        let (cache, computed) = (TtlCache::new(Duration::from_secs(1)), AtomicU32::new(0));
        let get = || {
            cache.get(async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                computed.fetch_add(1, Ordering::Relaxed)
            })
        };
        for second in 0..3 {
            let (a, b, c) = tokio::join!(get(), get(), get());
            assert_eq!([a, b, c, get().await], [second; 4]);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
