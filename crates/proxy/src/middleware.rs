//! The header changes that middlewares apply to requests and responses.

use crate::target::RequestTarget;
use http::header::{ORIGIN, VARY};
use http::{HeaderMap, HeaderName, HeaderValue};
use routes::{Cors, MiddlewareStep};
use std::collections::BTreeMap;

/// Sets these headers. An empty value removes the header.
pub(crate) fn change_headers(headers: &mut HeaderMap, desired: &BTreeMap<String, String>) {
    for (name, value) in desired {
        // A route with an invalid header is closed, so parsing should not fail here.
        let (Ok(name), Ok(header)) = (name.parse::<HeaderName>(), HeaderValue::from_bytes(value.as_bytes())) else {
            continue;
        };
        if value.is_empty() { drop(headers.remove(name)) } else { drop(headers.insert(name, header)) }
    }
}

/// Sets the response headers of the middleware steps that the request has passed, in reverse order.
pub(crate) fn change_response(headers: &mut HeaderMap, passed: &[MiddlewareStep]) {
    for step in passed.iter().rev() {
        if let MiddlewareStep::ResponseHeaders(desired) = step {
            change_headers(headers, desired);
        }
    }
}

/// Returns the current path in normal form, with the query. Traefik's middlewares see this form, so that `//admin` and `/%61dmin`
/// cannot evade a rule for `/admin`.
pub(crate) fn normal_target(request_target: &RequestTarget) -> Option<String> {
    let target = request_target.origin_uri()?;
    let path = routes::normal_path(target.path())?;
    Some(target.query().map_or_else(|| path.clone(), |query| format!("{path}?{query}")))
}

/// Adds the CORS headers from [`Cors::preflight_headers`] or [`Cors::response_headers`].
pub(crate) fn add_cors_headers(
    headers: &mut HeaderMap,
    cors: &Cors,
    origin: Option<&HeaderValue>,
    headers_for: fn(&Cors, &str) -> Vec<(&'static str, String)>,
) {
    if cors.varies_by_origin() && !headers.get_all(VARY).iter().any(|known| known == ORIGIN.as_str()) {
        headers.append(VARY, HeaderValue::from_name(ORIGIN));
    }
    let Some(origin) = origin.and_then(|origin| origin.to_str().ok()) else { return };
    for (name, value) in headers_for(cors, origin) {
        // The value comes from a label and may be invalid.
        if let Ok(value) = HeaderValue::from_str(&value) {
            headers.insert(HeaderName::from_static(name), value);
        }
    }
}
