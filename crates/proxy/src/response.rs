//! Responses that the proxy generates itself. Their body never echoes client input.

use crate::backend;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{Either, Full};
use routes::Redirect;

const MAINTENANCE_PAGE: &str = "<!doctype html><html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\">\
    <title>Down for maintenance</title><body style=\"font-family: sans-serif; text-align: center; margin-top: 30vh\">\
    <h1>Down for maintenance</h1><p>Please try again later.</p></body></html>";

/// The body of a backend's response or of one that the proxy generates.
pub(crate) type Body = Either<backend::BackendBody, Full<Bytes>>;

/// Builds a plain-text response.
pub(crate) fn text_response(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::new(Bytes::from(format!("{text}\n")))));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    // The condition behind this response may be temporary, so it must not be cached.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
        headers.insert(RETRY_AFTER, HeaderValue::from_static("5"));
    }
    response
}

/// Builds the response of a stopped service. An empty `page` selects the default.
pub(crate) fn maintenance(page: &str) -> Response<Body> {
    let page = if page.is_empty() { MAINTENANCE_PAGE } else { page.trim_end() };
    let mut response = text_response(StatusCode::SERVICE_UNAVAILABLE, page);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    response
}

/// Builds a 401 response with a basic auth challenge.
pub(crate) fn unauthorized() -> Response<Body> {
    let mut response = text_response(StatusCode::UNAUTHORIZED, "authentication required");
    response
        .headers_mut()
        .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"password\", charset=\"UTF-8\""));
    response
}

/// Builds a 413 response.
pub(crate) fn payload_too_large() -> Response<Body> {
    text_response(StatusCode::PAYLOAD_TOO_LARGE, "the request body exceeds the size limit of this route")
}

/// Returns the body for a response to a HEAD request.
pub(crate) fn empty_body() -> Body {
    Either::Right(Full::default())
}

/// Builds a redirect. Returns `None` if `to` is not a valid header value.
pub(crate) fn redirect(to: &str, kind: Redirect) -> Option<Response<Body>> {
    let to = HeaderValue::from_str(to).ok()?;
    // 307 and 308 preserve the method and the body.
    let status = match kind {
        Redirect::Permanent => StatusCode::PERMANENT_REDIRECT,
        Redirect::Temporary => StatusCode::TEMPORARY_REDIRECT,
    };
    let mut response = text_response(status, "redirecting");
    response.headers_mut().insert(LOCATION, to);
    Some(response)
}
