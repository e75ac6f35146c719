//! State and helpers that the proxy's middlewares share: header changes, path normalization and CORS.

use crate::headers::remove_with_aliases;
use crate::target::RequestTarget;
use http::header::{ORIGIN, VARY};
use http::{HeaderMap, HeaderName, HeaderValue};
use routes::{Compression, Cors, Encoding, MiddlewareStep};
use std::collections::BTreeMap;

/// The middleware steps that have already run for a request, and the state needed to process the response.
#[derive(Default)]
pub(crate) struct PassedSteps<'a> {
    pub(crate) steps: &'a [MiddlewareStep],
    /// The negotiated compression.
    pub(crate) compression: Option<(&'a Compression, Encoding)>,
    /// Set if the request has passed through an `errors` middleware, which serves custom error pages.
    pub(crate) request: Option<Box<RequestHead>>,
    /// Whether to skip the middlewares that set response headers. Set if no task responded and the proxy generated an
    /// error response itself. Headers meant for the task's responses could make that error cacheable.
    pub(crate) skips_headers: bool,
}

/// The URL and headers of the client's request, saved for fetching a custom error page.
pub(crate) struct RequestHead {
    /// The absolute URL as the first `errors` middleware saw it.
    pub(crate) url: String,
    /// The headers after all middlewares have run. Credentials that a middleware removed are therefore absent.
    pub(crate) headers: HeaderMap,
}

/// Sets these headers. An empty value removes the header.
pub(crate) fn change_headers(headers: &mut HeaderMap, desired: &BTreeMap<String, String>) {
    for (name, value) in desired {
        // Parsing should not fail: a route with an invalid header label rejects requests before they get here.
        let (Ok(name), Ok(header)) = (name.parse::<HeaderName>(), HeaderValue::from_bytes(value.as_bytes())) else {
            continue;
        };
        if value.is_empty() { drop(headers.remove(name)) } else { drop(headers.insert(name, header)) }
    }
}

/// Like [`change_headers`], but a rule for `X-Role` also removes `X_Role`, which many applications read as the same
/// header. A rule for `X_Role` affects only that spelling, so that a route can remove it and keep `X-Role`.
pub(crate) fn change_request_headers(headers: &mut HeaderMap, desired: &BTreeMap<String, String>) {
    let names: Vec<&String> = desired.keys().filter(|name| !name.contains('_')).collect();
    remove_with_aliases(headers, &names);
    change_headers(headers, desired);
}

/// Returns the current path, normalized and followed by the query. As in Traefik, middlewares see the normalized path,
/// so that `//admin` and `/%61dmin` cannot evade a rule for `/admin`.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn underscore_spelling_cannot_bypass_request_header_rule() {
        for (name, value, expected) in
            [("X-Role", "", None), ("X-Role", "guest", Some("guest")), ("X_Role", "", Some("admin"))]
        {
            let mut headers = HeaderMap::new();
            headers.insert("x-role", HeaderValue::from_static("admin"));
            headers.insert("x_role", HeaderValue::from_static("admin"));
            change_request_headers(&mut headers, &[(name.to_owned(), value.to_owned())].into());
            assert_eq!(headers.get("x-role").map(|value| value.to_str().unwrap()), expected, "{name}={value}");
            assert!(!headers.contains_key("x_role"), "{name}={value}");
        }
    }
}
