//! The body of a request on its way to a task, and how far it has come.

use bytes::Bytes;
use http::Request;
use http::header::EXPECT;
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

/// A body; that of a route with limits is watched.
#[derive(Default)]
pub(crate) struct Upload {
    body: Option<Incoming>,
    limits: Option<BodyLimits>,
    /// Where the rest is read that nobody wants; `None` where there is no body.
    tasks: Option<Arc<Tasks>>,
}

/// How long a client may go on sending what nobody wants, and how long it may pause. Who is cut off while he sends does not read the answer
/// (RFC 9112, 9.6).
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);
const DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

struct BodyLimits {
    /// Bytes that may still come.
    remaining_bytes: Option<u64>,
    progress: Arc<UploadProgress>,
}

/// What has become of a body.
pub(crate) struct UploadProgress {
    /// When something of it came last.
    last_data_at: Mutex<Instant>,
    is_too_large: AtomicBool,
}

/// Why a body ends early.
#[derive(Debug, thiserror::Error)]
#[error("the body is longer than its route takes")]
struct BodyTooLarge;

// === impl UploadProgress ===

impl UploadProgress {
    pub(crate) fn begin() -> Arc<UploadProgress> {
        Arc::new(UploadProgress { last_data_at: Mutex::new(Instant::now()), is_too_large: AtomicBool::new(false) })
    }

    /// Whether there was more of it than the route takes.
    pub(crate) fn is_too_large(&self) -> bool {
        self.is_too_large.load(Ordering::Relaxed)
    }

    /// Waits for what comes of the request; `None` when nothing of either has moved for so long.
    pub(crate) async fn with_idle_timeout<T>(&self, limit: Duration, response: impl Future<Output = T>) -> Option<T> {
        let mut response = pin!(response);
        loop {
            let until = *self.last_data_at.lock() + limit;
            match timeout_at(until, response.as_mut()).await {
                Ok(response) => return Some(response),
                Err(_) if *self.last_data_at.lock() + limit <= Instant::now() => return None,
                Err(_) => {}
            }
        }
    }
}

// === impl Upload ===

impl Upload {
    /// With the longest that it may be, where its route has limits.
    pub(crate) fn new(body: Incoming, watch: Option<(Arc<UploadProgress>, Option<u64>)>, tasks: &Tasks) -> Upload {
        let watch = watch.map(|(progress, left)| BodyLimits { remaining_bytes: left, progress });
        let tasks = (!body.is_end_stream()).then(|| Arc::new(tasks.clone()));
        Upload { body: Some(body), limits: watch, tasks }
    }

    /// Is there for as long as something of the body may be left to send.
    pub(crate) fn pending_handle(&self) -> Weak<Tasks> {
        self.tasks.as_ref().map(Arc::downgrade).unwrap_or_default()
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // A task may answer before it has read all.
        if let Some((body, tasks)) = self.body.take().zip(self.tasks.take()) {
            read_to_end(body, &tasks);
        }
    }
}

/// Answers a request without its body, which the client may be sending already.
pub(crate) fn discard(request: Request<Incoming>, tasks: &Tasks) {
    // This one waits to be asked for it, and is not.
    if !request.headers().contains_key(EXPECT) {
        read_to_end(request.into_body(), tasks);
    }
}

fn read_to_end(mut body: Incoming, tasks: &Tasks) {
    if body.is_end_stream() {
        return;
    }
    tasks.spawn("a body that nobody wants", async move {
        let reading = async { while let Ok(Some(Ok(_))) = timeout(DISCARD_IDLE_TIMEOUT, body.frame()).await {} };
        let _in_time = timeout(DISCARD_TIMEOUT, reading).await;
    });
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if let Some(watch) = &mut self.limits {
            *watch.progress.last_data_at.lock() = Instant::now();
            let bytes = frame.iter().flatten().filter_map(Frame::data_ref).map(|data| data.len() as u64).sum();
            match watch.remaining_bytes.map(|left| left.checked_sub(bytes)) {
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
