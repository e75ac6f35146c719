//! Records the `Retry-After` headers of an ACME server (RFC 8555, 6.6), because the errors of `instant-acme` do not
//! include them.

use crate::certificates::MAX_RETRY_AFTER;
use http::header::{DATE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, Response, StatusCode};
use jiff::fmt::rfc2822::DateTimeParser;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The delays that the server requested during one attempt to obtain a certificate.
#[derive(Clone, Default)]
pub(crate) struct RetryAfter(Arc<Mutex<Delays>>);

#[derive(Default)]
struct Delays {
    when_busy: Option<Duration>,
    latest: Option<Duration>,
    was_unavailable: bool,
}

/// Returns whether the status means that the server is overloaded or enforces a rate limit.
pub(crate) fn is_busy(status: StatusCode) -> bool {
    matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
}

// === impl RetryAfter ===

impl RetryAfter {
    /// Records the delay in a response's `Retry-After` header. Also rewrites the header as a number of seconds, capped
    /// at `MAX_RETRY_AFTER`, because `instant-acme` panics on a huge value.
    pub(crate) fn record<B>(&self, response: &mut Response<B>, unix_now: Duration) {
        let delay = parse(response.headers(), unix_now).map(|delay| delay.min(MAX_RETRY_AFTER));
        response.headers_mut().remove(RETRY_AFTER);
        response.headers_mut().extend(delay.map(|delay| (RETRY_AFTER, delay.as_secs().into())));
        let mut delays = self.0.lock();
        delays.latest = delay;
        delays.was_unavailable |= response.status() == StatusCode::SERVICE_UNAVAILABLE;
        if is_busy(response.status()) {
            delays.when_busy = delays.when_busy.max(delay);
        }
    }

    /// Returns the longest delay that came with status 429 or 503.
    pub(crate) fn when_busy(&self) -> Option<Duration> {
        self.0.lock().when_busy
    }

    /// Returns whether a response had status 503, with or without a delay.
    pub(crate) fn was_unavailable(&self) -> bool {
        self.0.lock().was_unavailable
    }

    /// Returns the delay of the latest response.
    pub(crate) fn latest(&self) -> Option<Duration> {
        self.0.lock().latest
    }
}

/// Returns the delay in the `Retry-After` header, which has either seconds or a date.
pub fn parse(headers: &HeaderMap, unix_now: Duration) -> Option<Duration> {
    let text = |name: HeaderName| Some(headers.get(name)?.to_str().ok()?.trim());
    let date = |text: &str| {
        let seconds = DateTimeParser::new().parse_timestamp(text).ok()?.as_second();
        Some(Duration::from_secs(seconds.try_into().ok()?))
    };
    let value = text(RETRY_AFTER).filter(|value| !value.is_empty())?;
    if value.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(value.parse().map_or(Duration::MAX, Duration::from_secs));
    }
    // Measure from the response's `Date` header, because the server's clock may differ from this node's.
    Some(date(value)?.saturating_sub(text(DATE).and_then(date).unwrap_or(unix_now)))
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: certificate-retry-after
    #[test]
    fn seconds_and_dates_are_parsed_and_bounded() {
        let server_time = "Thu, 01 Jan 1970 00:01:30 GMT";
        for (value, date, expected) in [
            ("3", None, Some(3)),
            ("18446744073709551615", None, Some(MAX_RETRY_AFTER.as_secs())),
            ("99999999999999999999999", None, Some(MAX_RETRY_AFTER.as_secs())),
            ("Thu, 01 Jan 1970 00:02:00 GMT", None, Some(60)),
            ("Thu, 01 Jan 1970 00:02:00 GMT", Some(server_time), Some(30)),
            ("Thu, 01 Jan 1970 00:00:01 GMT", None, Some(0)),
            ("-1", None, None),
            ("", None, None),
        ] {
            let mut response = Response::builder().status(503).header(RETRY_AFTER, value).body(()).unwrap();
            response.headers_mut().extend(date.map(|date| (DATE, date.parse().unwrap())));
            let retry_after = RetryAfter::default();
            retry_after.record(&mut response, Duration::from_secs(60));
            assert_eq!(retry_after.when_busy(), expected.map(Duration::from_secs), "{value}");
            let rewritten = response.headers().get(RETRY_AFTER).map(|value| value.to_str().unwrap().parse().unwrap());
            assert_eq!(rewritten, expected, "{value}");
        }
    }
}
