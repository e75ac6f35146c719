//! Authentication and cross-origin protection for the web dashboard.
//!
//! A browser sends cookies and client certificates automatically, even if another site triggers the request. Every
//! request must therefore carry a bearer token that the dashboard's JavaScript adds. Another site does not know the
//! token, and the browser does not let it set the `Authorization` header.

use crate::DashboardBackend;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, ORIGIN};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use serde_json::json;

/// A response body from the API or from the dashboard itself.
pub(crate) type Body = Either<Incoming, Full<Bytes>>;

/// Returns true if the request comes from another origin. Browsers send `Origin` with every request that can change
/// something.
pub(crate) fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let is_same_origin = |origin: &str| origin.split_once("://").map(|(_, authority)| authority) == text(HOST);
    text(ORIGIN).is_some_and(|origin| !is_same_origin(origin))
}

/// Returns the request's bearer token. The token is empty if the user authenticates with a client certificate. The
/// `Authorization` header is still required in that case, as proof that the request did not come from another site.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer").map(str::trim)
}

/// Handles `POST /enter`: exchanges the request's bearer token for a session.
pub(crate) fn sign_in(headers: &HeaderMap, backend: &dyn DashboardBackend) -> Response<Body> {
    let Some(session) = bearer_token(headers).and_then(|token| backend.sign_in(token)) else {
        return error_response(
            StatusCode::UNAUTHORIZED,
            "sign-in failed: the link was already used, the login token is invalid or expired, or this node is not a \
             manager",
        );
    };
    json_response(StatusCode::OK, &json!({"Word": session.token, "Name": session.name, "Viewer": session.is_viewer}))
}

/// Builds an error response in the API's format.
pub(crate) fn error_response(status: StatusCode, message: &str) -> Response<Body> {
    json_response(status, &json!({"message": message}))
}

fn json_response(status: StatusCode, body: &serde_json::Value) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::new(Bytes::from(format!("{body}\n")))));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: dashboard-door
    #[test]
    fn cross_origin_is_detected_by_origin_header() {
        for (origin, expected) in [
            (None, false),
            (Some("http://localhost:8377"), false),
            (Some("http://localhost:8378"), true),
            (Some("https://evil.example"), true),
            (Some("null"), true),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, HeaderValue::from_static("localhost:8377"));
            headers.extend(origin.map(|origin| (ORIGIN, HeaderValue::from_static(origin))));
            assert_eq!(is_cross_origin(&headers), expected, "{origin:?}");
        }
    }
}
