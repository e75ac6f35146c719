//! Asks many nodes at once.

use futures::{StreamExt as _, stream};
use std::time::Duration;

/// The maximum number of concurrent calls to nodes for one API request.
pub(crate) const CONCURRENT_CALLS_MAX: usize = 128;

/// Runs the calls concurrently, and returns the results that arrive within `limit`.
pub(crate) async fn collect_within<T>(limit: Duration, calls: Vec<impl Future<Output = Option<T>>>) -> Vec<T> {
    let results = stream::iter(calls).buffer_unordered(CONCURRENT_CALLS_MAX).take_until(tokio::time::sleep(limit));
    results.collect::<Vec<_>>().await.into_iter().flatten().collect()
}
