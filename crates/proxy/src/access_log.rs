//! One line for each request, for whoever looks for one.

use crate::forward::MatchedService;
use crate::headers::Client;
use crate::response::Body;
use http::header::HOST;
use http::{HeaderValue, Method, Request, Response, Uri};
use tokio::time::Instant;

/// What a line says of the request.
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

    /// Once the answer's head is there.
    pub(crate) fn end(self, response: &Response<Body>) {
        let AccessLogEntry { since, client, method, host, uri } = self;
        let host = host.as_ref().and_then(|host| host.to_str().ok()).or(uri.host()).unwrap_or_default();
        // What follows a question mark may be a password.
        let path = uri.path();
        let service = response.extensions().get::<MatchedService>().map_or("", |service| &service.0);
        let (status, ms) = (response.status().as_u16(), since.elapsed().as_millis());
        // What clients have written is quoted.
        tracing::info!(client = %client.address.to_canonical(), %method, host, path, status, ms, service, "request");
    }
}
