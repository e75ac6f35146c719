//! What the proxy itself answers: one sentence, and never anything that the client has sent.

use crate::backend;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{Either, Full};
use routes::Redirect;

/// A task's answer, or the proxy's own.
pub(crate) type Body = Either<backend::BackendBody, Full<Bytes>>;

/// A sentence.
pub(crate) fn text_response(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::new(Bytes::from(format!("{text}\n")))));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    // What is true now may be false in a second.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
        headers.insert(RETRY_AFTER, HeaderValue::from_static("5"));
    }
    response
}

/// Asks for a name and a password.
pub(crate) fn unauthorized() -> Response<Body> {
    let mut response = text_response(StatusCode::UNAUTHORIZED, "this page is for those who have a password");
    response
        .headers_mut()
        .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"password\", charset=\"UTF-8\""));
    response
}

/// For a request that is longer than its route takes.
pub(crate) fn payload_too_large() -> Response<Body> {
    text_response(StatusCode::PAYLOAD_TOO_LARGE, "the request is longer than this route takes")
}

/// What HEAD is answered: a task has left out its body itself.
pub(crate) fn without_body(body: Body) -> Body {
    if let Either::Right(_) = body { Either::Right(Full::default()) } else { body }
}

/// The same page elsewhere; `None` when that is no address.
pub(crate) fn redirect(to: &str, kind: Redirect) -> Option<Response<Body>> {
    let to = HeaderValue::from_str(to).ok()?;
    // The method and what was sent go there, too.
    let status = match kind {
        Redirect::Permanent => StatusCode::PERMANENT_REDIRECT,
        Redirect::Temporary => StatusCode::TEMPORARY_REDIRECT,
    };
    let mut response = text_response(status, "this page is elsewhere");
    response.headers_mut().insert(LOCATION, to);
    Some(response)
}
