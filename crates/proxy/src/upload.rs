//! A request body that is streamed to a backend, with its size limit and progress.

use crate::upload_budget::BodyMeter;
use bytes::Bytes;
use http::header::EXPECT;
use http::{Method, Request};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use seams::Tasks;
use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// A request body that is sent to a backend. If `limits` is set, its size and progress are tracked.
#[derive(Default)]
pub(crate) struct Upload {
    body: Option<Incoming>,
    limits: Option<BodyLimits>,
    /// Set if the body arrives over HTTP/2.
    meter: Option<Arc<BodyMeter>>,
    /// Used to drain an unread body in the background. `None` if the request has no body.
    tasks: Option<Arc<Tasks>>,
}

/// The total and idle timeouts for draining an unread request body. The proxy drains the body instead of closing the
/// connection, because a client that is still sending could otherwise miss the response (RFC 9112, 9.6).
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);
const DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// An upload is stalled once the client has sent no data for this long. If the request then fails, the failure is not
/// counted as a backend error.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);

struct BodyLimits {
    remaining_bytes: Option<u64>,
    progress: Arc<UploadProgress>,
}

/// The progress of an upload.
pub(crate) struct UploadProgress {
    last_data_at: Mutex<Instant>,
    is_too_large: AtomicBool,
    /// Whether the upload is waiting for the client to send more data.
    awaits_client: AtomicBool,
    /// Whether the client aborted the body, or sent an invalid one.
    is_aborted: AtomicBool,
}

/// The error for a body that exceeds its route's limit.
#[derive(Debug, thiserror::Error)]
#[error("the request body exceeds the size limit of its route")]
struct BodyTooLarge;

// === impl UploadProgress ===

impl UploadProgress {
    pub(crate) fn begin() -> Arc<UploadProgress> {
        Arc::new(UploadProgress {
            last_data_at: Mutex::new(Instant::now()),
            is_too_large: AtomicBool::new(false),
            awaits_client: AtomicBool::new(false),
            is_aborted: AtomicBool::new(false),
        })
    }

    /// Returns true if the client has aborted or stalled the upload.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_aborted() || (self.awaits_client() && self.last_data_at.lock().elapsed() >= STALL_THRESHOLD)
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Ordering::Relaxed)
    }

    pub(crate) fn awaits_client(&self) -> bool {
        self.awaits_client.load(Ordering::Relaxed)
    }

    /// Returns true if the body exceeded the route's limit.
    pub(crate) fn is_too_large(&self) -> bool {
        self.is_too_large.load(Ordering::Relaxed)
    }

    /// Waits for `response`. Returns `None` if the timeout `limit` expires first. Each chunk of the request body
    /// restarts the timeout.
    pub(crate) async fn with_idle_timeout<T>(&self, limit: Duration, response: impl Future<Output = T>) -> Option<T> {
        let (mut response, began) = (pin!(response), Instant::now());
        let deadline = || began.max(*self.last_data_at.lock()) + limit;
        loop {
            match timeout_at(deadline(), response.as_mut()).await {
                Ok(response) => return Some(response),
                Err(_) if deadline() <= Instant::now() => return None,
                Err(_) => {}
            }
        }
    }
}

// === impl Upload ===

impl Upload {
    /// Wraps the body of a request. `watch` holds the progress tracker and the route's size limit.
    pub(crate) fn wrap(
        mut request: Request<Incoming>,
        watch: Option<(Arc<UploadProgress>, Option<u64>)>,
        tasks: &Tasks,
    ) -> Request<Upload> {
        let watch = watch.map(|(progress, left)| BodyLimits { remaining_bytes: left, progress });
        let tasks = (!request.body().is_end_stream()).then(|| Arc::new(tasks.clone()));
        let meter = request.extensions_mut().remove();
        request.map(|body| Upload { body: Some(body), limits: watch, meter, tasks })
    }

    pub(crate) fn progress(&self) -> Option<Arc<UploadProgress>> {
        self.limits.as_ref().map(|limits| Arc::clone(&limits.progress))
    }

    /// Restarts the route's timeout at `start`.
    pub(crate) fn restart_timeout(&self, start: Instant) {
        if let Some(limits) = &self.limits {
            *limits.progress.last_data_at.lock() = start;
        }
    }

    /// Returns a weak reference that shows whether the upload is still in progress. It cannot be upgraded if the body
    /// is empty or this `Upload` has been dropped.
    pub(crate) fn pending_handle(&self) -> Weak<Tasks> {
        self.tasks.as_ref().map(Arc::downgrade).unwrap_or_default()
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // Drain the rest of the body, because a backend may respond before it has read all of it.
        if let Some((body, tasks)) = self.body.take().zip(self.tasks.take()) {
            read_to_end(body, &tasks);
        }
    }
}

/// Returns true if the request may be sent again: it has a safe method and no body (RFC 9110, 9.2.2).
pub(crate) fn is_repeatable(request: &Request<Upload>) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS) && request.body().is_end_stream()
}

/// Drains the body of a request that is not forwarded, because the client may already be sending it.
pub(crate) fn discard(request: Request<Incoming>, tasks: &Tasks) {
    // A client that sent `Expect` withholds the body until it receives 100 Continue. Do not read such a body, because
    // reading makes hyper send 100 Continue.
    if !request.headers().contains_key(EXPECT) {
        read_to_end(request.into_body(), tasks);
    }
}

fn read_to_end(mut body: Incoming, tasks: &Tasks) {
    if body.is_end_stream() {
        return;
    }
    tasks.spawn("discard request body", async move {
        let reading = async { while let Ok(Some(Ok(_))) = timeout(DISCARD_IDLE_TIMEOUT, body.frame()).await {} };
        let _in_time = timeout(DISCARD_TIMEOUT, reading).await;
    });
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Upload { body: Some(body), meter, .. } = &mut *self else { return Poll::Ready(None) };
        let polled = match meter {
            Some(meter) => meter.poll(cx, |cx| Pin::new(body).poll_frame(cx)),
            None => Pin::new(body).poll_frame(cx),
        };
        if let Some(BodyLimits { progress, .. }) = &self.limits {
            progress.awaits_client.store(polled.is_pending(), Ordering::Relaxed);
            progress.is_aborted.fetch_or(matches!(polled, Poll::Ready(Some(Err(_)))), Ordering::Relaxed);
        }
        let frame = ready!(polled);
        let bytes: usize = frame.iter().flatten().filter_map(Frame::data_ref).map(Bytes::len).sum();
        if let Some(meter) = &self.meter {
            meter.record_forwarded(bytes);
        }
        if let Some(watch) = &mut self.limits {
            *watch.progress.last_data_at.lock() = Instant::now();
            match watch.remaining_bytes.map(|left| left.checked_sub(bytes as u64)) {
                Some(None) => {
                    watch.progress.is_too_large.store(true, Ordering::Relaxed);
                    return Poll::Ready(Some(Err(BodyTooLarge.into())));
                }
                Some(left) => watch.remaining_bytes = left,
                None => {}
            }
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}
