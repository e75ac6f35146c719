//! The access log, with one line for each request.

use crate::forward::MatchedService;
use crate::headers::Client;
use crate::response::Body;
use http::header::HOST;
use http::{HeaderValue, Method, Request, Response, Uri};
use tokio::time::Instant;

/// The request fields of an access log line.
pub(crate) struct AccessLogEntry {
    since: Instant,
    client: Client,
    method: Method,
    host: Option<HeaderValue>,
    uri: Uri,
}

// === impl AccessLogEntry ===

impl AccessLogEntry {
    pub(crate) fn begin<B>(request: &Request<B>, client: Client) -> AccessLogEntry {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        AccessLogEntry { since: Instant::now(), client, method, host: request.headers().get(HOST).cloned(), uri }
    }

    /// Writes the line once the response head is available.
    pub(crate) fn end(self, response: &Response<Body>) {
        let AccessLogEntry { since, client, method, host, uri } = self;
        let host = host.as_ref().and_then(|host| host.to_str().ok()).or(uri.host()).unwrap_or_default();
        // Omit the query, which may contain credentials.
        let path = uri.path();
        let service = response.extensions().get::<MatchedService>().map_or("", |service| &service.0);
        let (status, ms) = (response.status().as_u16(), since.elapsed().as_millis());
        // Client-supplied strings are logged in quotes.
        tracing::info!(client = %client.address.to_canonical(), %method, host, path, status, ms, service, "request");
    }
}
