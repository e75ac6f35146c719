//! Who may come in.
//!
//! A browser sends cookies and certificates with whatever any page asks of it. So nothing here counts but a word that the page itself has to
//! put into each request, which no other site's page knows, nor may send.

use crate::DashboardBackend;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, ORIGIN};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use serde_json::json;

/// The API's answer, or one of ours.
pub(crate) type Body = Either<Incoming, Full<Bytes>>;

/// Whether another site's page asks. A browser says where a page is from that asks for more than to see something.
pub(crate) fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let is_same_origin = |origin: &str| origin.split_once("://").map(|(_, authority)| authority) == text(HOST);
    text(ORIGIN).is_some_and(|origin| !is_same_origin(origin))
}

/// The word that a request says. It may be empty, and has to be said: a page of another site cannot do that.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer").map(str::trim)
}

/// `POST /enter`
pub(crate) fn sign_in(headers: &HeaderMap, backend: &dyn DashboardBackend) -> Response<Body> {
    let Some(session) = bearer_token(headers).and_then(|token| backend.sign_in(token)) else {
        return error_response(
            StatusCode::UNAUTHORIZED,
            "nobody gets in with this: the link was used, the login has ended, or this node is no manager",
        );
    };
    json_response(StatusCode::OK, &json!({"Word": session.token, "Name": session.name, "Viewer": session.is_viewer}))
}

/// No, in the API's form.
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
