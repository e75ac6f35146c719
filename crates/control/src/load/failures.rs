//! Tracks whether many requests for a route fail, and since when.
//!
//! The share of errors is a moving average over requests, not over time. A route with one request per minute is
//! therefore judged like a busy one, only more slowly.

use model::{RequestCounts, Timestamp};
use std::time::Duration;

/// The weight that the earlier requests keep with each new request. Three errors in a row exceed [`FAILING_SHARE`].
const KEPT_PER_REQUEST: f64 = 0.8;
/// The least weight that the earlier requests keep with each report, because each proxy sends its own report.
const KEPT_PER_REPORT_MIN: f64 = 0.5;
/// A route starts failing at this share of errors.
const FAILING_SHARE: f64 = 0.4;
/// A route stops failing below this share of errors.
const RECOVERED_SHARE: f64 = 0.2;
/// A route has also recovered if its latest request succeeded, and none has failed for this long.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// Errors are no longer reported after this long without a request.
const SILENCE_MAX: Duration = Duration::from_secs(3600);

/// The recent errors of a route.
#[derive(Debug, Clone, Default)]
pub struct FailureTracker {
    share: f64,
    failing_since: Option<Timestamp>,
    last_error_at: Timestamp,
    /// Whether a report without errors arrived after the last error.
    has_succeeded: bool,
}

/// A period in which many requests fail.
#[derive(Debug, Clone, Copy)]
pub struct Failures {
    /// When the period began.
    pub since: Timestamp,
    /// When the latest error was recorded.
    pub last_error_at: Timestamp,
    /// The share of errors among the latest requests, from 0 to 1.
    pub share: f64,
}

impl FailureTracker {
    /// Adds the requests of one proxy's report.
    pub(super) fn record(&mut self, counts: &RequestCounts, now: Timestamp) {
        // A response that breaks off can be reported later than its request.
        let requests = counts.requests.max(counts.errors);
        if requests == 0 {
            return;
        }
        if self.has_recovered(now) {
            *self = FailureTracker::default();
        }
        let kept = KEPT_PER_REQUEST.powi(i32::try_from(requests).unwrap_or(i32::MAX)).max(KEPT_PER_REPORT_MIN);
        self.share = self.share * kept + counts.errors as f64 / requests as f64 * (1.0 - kept);
        self.has_succeeded = counts.errors == 0;
        if !self.has_succeeded {
            self.last_error_at = now;
        }
        let threshold = if self.failing_since.is_some() { RECOVERED_SHARE } else { FAILING_SHARE };
        self.failing_since = (self.share >= threshold).then(|| self.failing_since.unwrap_or(now).min(now));
    }

    /// Returns the period of failures, unless it is over.
    pub fn current(&self, now: Timestamp) -> Option<Failures> {
        let is_over = self.has_recovered(now) || now.since(self.last_error_at) > SILENCE_MAX;
        let since = self.failing_since.filter(|_| !is_over)?;
        Some(Failures { since, last_error_at: self.last_error_at, share: self.share })
    }

    fn has_recovered(&self, now: Timestamp) -> bool {
        self.has_succeeded && now.since(self.last_error_at) >= RECOVERY_TIME
    }
}
