//! The dashboard's static files and security headers.

use crate::auth::{Body, error_response};
use bytes::Bytes;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName};
use http::{HeaderValue, Method, Response, StatusCode};
use http_body_util::{Either, Full};

/// The path, content type and content of each file.
const FILES: &[(&str, &str, &[u8])] = &[
    ("/", "text/html", include_bytes!("../pages/index.html")),
    ("/style.css", "text/css", include_bytes!("../pages/style.css")),
    ("/icon.svg", "image/svg+xml", include_bytes!("../pages/icon.svg")),
    ("/main.js", "text/javascript", include_bytes!("../pages/main.js")),
    ("/api.js", "text/javascript", include_bytes!("../pages/api.js")),
    ("/access.js", "text/javascript", include_bytes!("../pages/access.js")),
    ("/audit.js", "text/javascript", include_bytes!("../pages/audit.js")),
    ("/dom.js", "text/javascript", include_bytes!("../pages/dom.js")),
    ("/detail.js", "text/javascript", include_bytes!("../pages/detail.js")),
    ("/words.js", "text/javascript", include_bytes!("../pages/words.js")),
    ("/swarm.js", "text/javascript", include_bytes!("../pages/swarm.js")),
    ("/board.js", "text/javascript", include_bytes!("../pages/board.js")),
    ("/pin.js", "text/javascript", include_bytes!("../pages/pin.js")),
    ("/plan.js", "text/javascript", include_bytes!("../pages/plan.js")),
    ("/services.js", "text/javascript", include_bytes!("../pages/services.js")),
    ("/service.js", "text/javascript", include_bytes!("../pages/service.js")),
    ("/stack.js", "text/javascript", include_bytes!("../pages/stack.js")),
    ("/nodes.js", "text/javascript", include_bytes!("../pages/nodes.js")),
    ("/output.js", "text/javascript", include_bytes!("../pages/output.js")),
    ("/others.js", "text/javascript", include_bytes!("../pages/others.js")),
    ("/volumes.js", "text/javascript", include_bytes!("../pages/volumes.js")),
    ("/alerts.js", "text/javascript", include_bytes!("../pages/alerts.js")),
    ("/canary.js", "text/javascript", include_bytes!("../pages/canary.js")),
    ("/chart.js", "text/javascript", include_bytes!("../pages/chart.js")),
    ("/deploy.js", "text/javascript", include_bytes!("../pages/deploy.js")),
    ("/edit.js", "text/javascript", include_bytes!("../pages/edit.js")),
    ("/history.js", "text/javascript", include_bytes!("../pages/history.js")),
    ("/routes.js", "text/javascript", include_bytes!("../pages/routes.js")),
    ("/stats.js", "text/javascript", include_bytes!("../pages/stats.js")),
    ("/autoscale.js", "text/javascript", include_bytes!("../pages/autoscale.js")),
    ("/pairs.js", "text/javascript", include_bytes!("../pages/pairs.js")),
    ("/secret.js", "text/javascript", include_bytes!("../pages/secret.js")),
    ("/versions.js", "text/javascript", include_bytes!("../pages/versions.js")),
    ("/events.js", "text/javascript", include_bytes!("../pages/events.js")),
    ("/backups.js", "text/javascript", include_bytes!("../pages/backups.js")),
    ("/retired.js", "text/javascript", include_bytes!("../pages/retired.js")),
];

/// The headers of every response. The content security policy allows only the dashboard's own scripts, styles and
/// images. This blocks script injection through names, labels and logs.
const HEADERS: [(HeaderName, &str); 6] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    (HeaderName::from_static("x-content-type-options"), "nosniff"),
    (HeaderName::from_static("referrer-policy"), "no-referrer"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    // The files are small and change between releases.
    (CACHE_CONTROL, "no-store"),
];

/// Serves a static file.
pub(crate) fn serve_file(method: &Method, path: &str) -> Response<Body> {
    let Some((_, content_type, bytes)) = FILES.iter().find(|(known, ..)| *known == path) else {
        return error_response(StatusCode::NOT_FOUND, "page not found");
    };
    if !matches!(*method, Method::GET | Method::HEAD) {
        let mut response = error_response(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let mut response = Response::new(Either::Right(Full::new(Bytes::from_static(bytes))));
    if let Ok(content_type) = HeaderValue::from_str(&format!("{content_type}; charset=utf-8")) {
        response.headers_mut().insert(CONTENT_TYPE, content_type);
    }
    response
}

/// Adds the security headers to a response.
pub(crate) fn with_security_headers(mut response: Response<Body>) -> Response<Body> {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
