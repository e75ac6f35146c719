//! Counters of API responses, for metrics.

use http::StatusCode;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of responses in each status class, from 1xx to 5xx.
#[derive(Debug, Default)]
pub struct ResponseCounts([AtomicU64; 5]);

// === impl ResponseCounts ===

impl ResponseCounts {
    pub(crate) fn add(&self, status: StatusCode) {
        // A proxied response may have a status outside these classes, which is not counted.
        let class = usize::from(status.as_u16() / 100).checked_sub(1).and_then(|class| self.0.get(class));
        if let Some(count) = class {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the count of each class.
    pub fn get(&self) -> [u64; 5] {
        self.0.each_ref().map(|count| count.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: health-metrics
    #[test]
    fn responses_are_counted_by_status_class() {
        let counts = ResponseCounts::default();
        for status in [101, 200, 204, 404, 409, 500, 999] {
            counts.add(StatusCode::from_u16(status).expect("a status"));
        }
        assert_eq!(counts.get(), [1, 2, 0, 2, 1]);
    }
}
