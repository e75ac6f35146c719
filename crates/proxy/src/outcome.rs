//! Follows a request to its end, and counts what the status code does not show: a task that sends nothing, a response
//! that breaks off, and the status of a gRPC call.

use crate::metrics::Counter;
use crate::upload::UploadProgress;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use model::RequestCounts;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// A request counts as abandoned only if the task had sent nothing for this long.
const ABANDONED_AFTER: Duration = Duration::from_millis(500);
/// The gRPC status codes that OpenTelemetry counts as server errors: `UNKNOWN`, `DEADLINE_EXCEEDED`, `UNIMPLEMENTED`,
/// `INTERNAL`, `UNAVAILABLE` and `DATA_LOSS`.
const GRPC_SERVER_ERRORS: [u8; 6] = [2, 4, 12, 13, 14, 15];

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Succeeded,
    /// The task blamed the request.
    Rejected,
    Failed,
}

/// Counts the outcome of one attempt to send a request to a task.
#[derive(Default)]
pub(crate) struct OutcomeTracker {
    route: Option<Counter>,
    task: Option<Counter>,
    upload: Option<Arc<UploadProgress>>,
    /// Whether the outcome has been counted.
    is_settled: bool,
    /// Whether the response must end with a gRPC status.
    needs_grpc_status: bool,
    /// When the current wait for the task began.
    silent_since: Option<Instant>,
    /// The number of stall bounds that the request has reached.
    stalls: usize,
    timer: Option<Pin<Box<Sleep>>>,
}

/// A running stall timer that the requests of one client connection pass on to each other. Starting a timer for each
/// request would often cost a system call, with which Tokio wakes its own driver.
#[derive(Default)]
pub(crate) struct SpareTimer(Mutex<Option<Pin<Box<Sleep>>>>);

/// Returns true for the content type of gRPC. That of gRPC-Web does not count: it has no HTTP trailers, and also works
/// over HTTP/1.1.
pub(crate) fn has_grpc_type(headers: &HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

fn grpc_outcome(headers: &HeaderMap) -> Option<Outcome> {
    let code = headers.get("grpc-status")?.to_str().ok().and_then(|code| code.parse::<u8>().ok());
    Some(match code {
        Some(0) => Outcome::Succeeded,
        Some(code) if !GRPC_SERVER_ERRORS.contains(&code) => Outcome::Rejected,
        _ => Outcome::Failed,
    })
}

impl OutcomeTracker {
    pub(crate) fn new(route: Option<Counter>, task: Option<Counter>, upload: Option<Arc<UploadProgress>>) -> Self {
        let mut tracker = OutcomeTracker::default();
        (tracker.route, tracker.task, tracker.upload) = (route, task, upload);
        tracker
    }

    /// Awaits the response head, and counts the stalls meanwhile. Borrows the timer of `spare`, if given.
    pub(crate) async fn await_head<T>(&mut self, spare: Option<&SpareTimer>, head: impl Future<Output = T>) -> T {
        if let Some(spare) = spare {
            self.timer = spare.0.lock().take();
        }
        let mut head = pin!(head);
        let head = poll_fn(|cx| {
            let polled = head.as_mut().poll(cx);
            self.observe(polled.is_pending(), cx);
            polled
        })
        .await;
        // A timer may fire early, but not late. One for a later bound is therefore not passed on.
        if let Some(spare) = spare.filter(|_| self.stalls == 0) {
            *spare.0.lock() = self.timer.take();
        }
        head
    }

    /// Counts what the response head reveals. The caller counts a 5xx status, together with the request.
    pub(crate) fn begin_response<B>(&mut self, response: &Response<B>) {
        self.is_settled = response.status().is_server_error();
        self.needs_grpc_status = has_grpc_type(response.headers());
        let rejected = response.status().is_client_error().then_some(Outcome::Rejected);
        if let Some(outcome) = rejected.or_else(|| grpc_outcome(response.headers())) {
            self.settle(outcome);
        }
    }

    /// Counts the end of the response body.
    pub(crate) fn end_response(&mut self, trailers: Option<&HeaderMap>) {
        let otherwise = if self.needs_grpc_status { Outcome::Failed } else { Outcome::Succeeded };
        self.settle(trailers.and_then(grpc_outcome).unwrap_or(otherwise));
    }

    /// Counts a response body that broke off, unless the client's upload caused that.
    pub(crate) fn break_off(&mut self) {
        self.is_settled |= self.upload.as_ref().is_some_and(|upload| upload.is_aborted() || upload.is_too_large());
        self.settle(Outcome::Failed);
    }

    /// Notes whether the proxy is waiting for the task. If so, wakes `cx` when the wait reaches the next stall bound.
    pub(crate) fn observe(&mut self, is_waiting: bool, cx: &mut Context<'_>) {
        if !is_waiting || self.task.is_none() {
            self.silent_since = None;
            return;
        }
        while let Some(bound) = RequestCounts::STALL_BOUNDS.get(self.stalls) {
            let due = *self.silent_since.get_or_insert_with(Instant::now) + *bound;
            // Move the timer only after it has fired, so that a busy stream does not reset it for every frame.
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
            if timer.as_mut().poll(cx).is_pending() {
                return;
            }
            self.timer = None;
            if self.awaits_client() {
                self.silent_since = None;
            } else if Instant::now() >= due {
                self.task.iter().for_each(|task| task.update(|counts| counts.stalled[self.stalls] += 1));
                self.stalls += 1;
            }
        }
    }

    /// Returns true if the task may be silent only because the client has not sent its whole request.
    fn awaits_client(&self) -> bool {
        self.upload.as_ref().is_some_and(|upload| upload.awaits_client() || upload.is_aborted())
    }

    fn settle(&mut self, outcome: Outcome) {
        if std::mem::replace(&mut self.is_settled, true) {
            return;
        }
        for counter in self.route.iter().chain(&self.task) {
            match outcome {
                Outcome::Succeeded => {}
                Outcome::Rejected => counter.update(|counts| counts.rejected += 1),
                Outcome::Failed => counter.update(|counts| counts.errors += 1),
            }
        }
    }
}

impl Drop for OutcomeTracker {
    fn drop(&mut self) {
        if self.silent_since.is_some_and(|since| since.elapsed() >= ABANDONED_AFTER) && !self.awaits_client() {
            self.task.iter().for_each(|task| task.update(|counts| counts.abandoned += 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Meter, MeterSubject, Metrics};
    use model::testing::id;
    use tokio::time::{sleep, timeout};

    fn tracker(metrics: &Metrics) -> OutcomeTracker {
        let meter = Meter::new(id(1), MeterSubject::Task(id(1)));
        OutcomeTracker::new(None, Some(metrics.begin(&meter).counter()), None)
    }

    fn counts(metrics: &Metrics) -> RequestCounts {
        metrics.take_sample().services.into_values().flat_map(|service| service.tasks.into_values()).next().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_uninterrupted_silence_is_a_stall() {
        let metrics = Metrics::new();
        let mut request = tracker(&metrics);
        for _ in 0..5 {
            request.await_head(None, sleep(Duration::from_secs(2))).await;
        }
        assert_eq!(counts(&metrics).stalled, [0; 6]);
        timeout(Duration::from_secs(11), request.await_head(None, std::future::pending::<()>())).await.unwrap_err();
        assert_eq!(counts(&metrics).stalled, [1, 1, 1, 0, 0, 0]);
        drop(request);
        assert_eq!(counts(&metrics).abandoned, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn shared_timer_reports_each_stall_on_time() {
        let (metrics, spare) = (Metrics::new(), SpareTimer::default());
        for (millis, stalls) in [(2000, 0), (2000, 0), (2600, 1), (5100, 2), (2600, 1), (1, 0)] {
            tracker(&metrics).await_head(Some(&spare), sleep(Duration::from_millis(millis))).await;
            assert_eq!(counts(&metrics).stalled.iter().sum::<u64>(), stalls, "a response after {millis} ms");
        }
        assert!(spare.0.lock().is_some());
    }

    #[tokio::test]
    async fn grpc_status_counts_once_from_headers_or_trailers() {
        let status = |code: &str| HeaderMap::from_iter([("grpc-status".parse().unwrap(), code.parse().unwrap())]);
        for (kind, head, trailer, expected) in [
            ("application/grpc", Some("0"), None, (0, 0)),
            ("application/grpc", None, Some("0"), (0, 0)),
            ("application/grpc", Some("13"), None, (1, 0)),
            ("application/grpc+proto", None, Some("14"), (1, 0)),
            ("application/grpc", None, Some("5"), (0, 1)),
            ("application/grpc", None, None, (1, 0)),
            ("application/grpc-web", Some("2"), None, (1, 0)),
            ("application/grpc-web", None, None, (0, 0)),
        ] {
            let (metrics, mut response) = (Metrics::new(), Response::new(()));
            *response.headers_mut() = head.map(status).unwrap_or_default();
            response.headers_mut().insert(CONTENT_TYPE, kind.parse().unwrap());
            let mut request = tracker(&metrics);
            request.begin_response(&response);
            request.end_response(trailer.map(status).as_ref());
            request.end_response(None);
            let counts = counts(&metrics);
            assert_eq!((counts.errors, counts.rejected), expected, "{kind} {head:?} {trailer:?}");
        }
    }
}
