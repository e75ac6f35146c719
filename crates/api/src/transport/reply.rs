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
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;

/// The error type of a body.
pub(crate) type BodyError = std::io::Error;
/// The body of every response, and of requests forwarded to the engine.
pub(crate) type Body = BoxBody<Bytes, BodyError>;
/// An HTTP response.
pub(crate) type Reply = Response<Body>;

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
