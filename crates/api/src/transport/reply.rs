//! Constructors for responses: JSON, empty, streaming and errors.

use bytes::Bytes;
use docker_api::{ErrorResponse, Failure};
use http::{HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use serde::Serialize;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

/// The error type of a body.
pub(crate) type BodyError = std::io::Error;
/// The body of every response, and of requests forwarded to the engine.
pub(crate) type Body = BoxBody<Bytes, BodyError>;
/// An HTTP response.
pub(crate) type Reply = Response<Body>;

/// The size of the parts in which [`json_array`] sends a long list.
const ARRAY_PART_BYTES: usize = 256 << 10;

/// Returns a JSON array whose items are created only as fast as the client reads them.
pub(crate) fn json_array<T: Serialize>(items: impl Iterator<Item = T> + Send + Sync + 'static) -> Reply {
    let mut items = items.enumerate();
    // Returns the next part, and whether it is the last.
    let mut fill = move |mut part: Vec<u8>| {
        while part.len() < ARRAY_PART_BYTES {
            let Some((number, item)) = items.next() else {
                part.extend_from_slice(b"]\n");
                return (part, true);
            };
            part.extend((number > 0).then_some(b','));
            serde_json::to_writer(&mut part, &item).expect("bodies are maps with string keys, which always encode");
        }
        (part, false)
    };
    match fill(b"[".to_vec()) {
        (whole, true) => json_bytes(StatusCode::OK, whole),
        first => {
            let parts = std::iter::successors(Some(first), move |(_, is_last)| (!is_last).then(|| fill(Vec::new())));
            let frames = futures::stream::iter(parts.map(|(part, _)| Ok(Frame::data(Bytes::from(part)))));
            json_bytes(StatusCode::OK, Bytes::new()).map(|_| StreamBody::new(frames).boxed())
        }
    }
}

/// Creates a body from bytes.
pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed()
}

/// Creates a 200 response with a JSON body.
pub(crate) fn json(value: &impl Serialize) -> Reply {
    json_with(StatusCode::OK, value)
}

/// Creates a response with the given status and a JSON body.
pub(crate) fn json_with(status: StatusCode, value: &impl Serialize) -> Reply {
    let mut bytes = serde_json::to_vec(value).expect("bodies are maps with string keys, which always encode");
    bytes.push(b'\n');
    json_bytes(status, bytes)
}

/// Creates a response from JSON that is already serialized.
pub(crate) fn json_bytes(status: StatusCode, bytes: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(full(bytes));
    *reply.status_mut() = status;
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    reply
}

/// Creates an empty 200 response.
pub(crate) fn empty() -> Reply {
    Response::new(full(Bytes::new()))
}

/// Creates a 200 response that streams JSON lines.
pub(crate) fn lines(lines: mpsc::Receiver<Bytes>) -> Reply {
    let frames = futures::StreamExt::map(ReceiverStream::new(lines), |line| Ok(Frame::data(line)));
    let mut reply = Response::new(StreamBody::new(frames).boxed());
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    reply
}

/// The means to declare a streamed response complete.
pub(crate) struct Completion(oneshot::Sender<()>);

impl Completion {
    /// Lets the response end normally.
    pub(crate) fn confirm(self) {
        let _the_client_is_gone = self.0.send(());
    }
}

/// Like [`lines`], but aborts the response after its last chunk unless its completion was confirmed. A channel also
/// closes if its sender fails or the daemon stops, which a client must not take for the end.
pub(crate) fn confirmed(chunks: mpsc::Receiver<Bytes>) -> (Reply, Completion) {
    use futures::StreamExt;
    let (completion, is_complete) = oneshot::channel();
    let failure = futures::stream::once(async {
        is_complete.await.err()?;
        // Let the connection write its buffer, which an error discards.
        tokio::task::yield_now().await;
        Some(Err(BodyError::other("the stream is incomplete")))
    });
    let frames = |body| http_body_util::BodyStream::new(body).chain(failure.filter_map(std::future::ready));
    (lines(chunks).map(|body| Body::new(StreamBody::new(frames(body)))), Completion(completion))
}

/// Creates a 301 redirect.
pub(crate) fn redirect(url: &str) -> Reply {
    let mut reply = empty();
    *reply.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(url) = HeaderValue::from_str(url) {
        reply.headers_mut().insert(header::LOCATION, url);
    }
    reply
}

/// A body that keeps a guard alive until the body is dropped.
struct GuardedBody<T> {
    body: Body,
    _guard: T,
}

/// Keeps `guard` alive for as long as the response body.
pub(crate) fn with_guard<T: Send + Sync + Unpin + 'static>(reply: Reply, guard: T) -> Reply {
    reply.map(|body| GuardedBody { body, _guard: guard }.boxed())
}

/// Holds `permit` until the response body is dropped. These permits limit the number of open streams.
pub(crate) fn with_permit(reply: Reply, permit: Option<OwnedSemaphorePermit>) -> Reply {
    match permit {
        None => reply,
        Some(permit) => with_guard(reply, permit),
    }
}

impl<T: Unpin> http_body::Body for GuardedBody<T> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, BodyError>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

/// Creates a response with Docker's error body.
pub(crate) fn failure(failure: &Failure) -> Reply {
    let status = StatusCode::from_u16(failure.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    json_with(status, &ErrorResponse { message: failure.message.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn json_array_is_complete_at_every_part_boundary() {
        for count in 0..6 {
            let items = vec!["x".repeat(ARRAY_PART_BYTES / 2); count];
            let body = json_array(items.clone().into_iter()).into_body().collect().await.unwrap().to_bytes();
            assert!(serde_json::from_slice::<Vec<String>>(&body).unwrap() == items, "{count} items");
        }
    }

    #[tokio::test]
    async fn json_array_encodes_only_what_is_read() {
        let items = (0..3).map(|n| if n == 2 { panic!("nobody reads this") } else { "x".repeat(ARRAY_PART_BYTES) });
        let first = json_array(items).into_body().frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(first.len(), ARRAY_PART_BYTES + 3);
    }
}
