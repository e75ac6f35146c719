//! The middlewares that act on responses: error pages, response headers and compression.

use crate::client_body::ClientBody;
use crate::compress::BodyEncoder;
use crate::failover::{Failover, SendError};
use crate::forward::Forwarder;
use crate::headers::strip_hop_by_hop;
use crate::middleware::{PassedSteps, RequestHead, change_headers};
use crate::response::Body;
use crate::snapshot::RoutingSnapshot;
use crate::sticky::Session;
use crate::upload::Upload;
use http::header::{
    CONTENT_LENGTH, HOST, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, RANGE, RETRY_AFTER,
    WWW_AUTHENTICATE,
};
use http::{Request, Response, StatusCode, Version};
use http_body_util::Either;
use routes::{ErrorPages, MiddlewareStep, Protocol};
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for the response head of an error page. If it expires, the client receives the original response.
const ERROR_PAGE_TIMEOUT: Duration = Duration::from_secs(5);

// === impl Forwarder ===

impl Forwarder {
    /// Applies middlewares to the response, in reverse order. Only the steps that ran for the request apply.
    pub(crate) async fn finish_response(
        &self,
        snapshot: &RoutingSnapshot,
        passed: &PassedSteps<'_>,
        mut response: Response<Body>,
    ) -> Response<ClientBody> {
        let mut sets_headers = !passed.skips_headers;
        for step in passed.steps.iter().rev() {
            match (step, &passed.request) {
                (MiddlewareStep::ResponseHeaders(desired), _) if sets_headers => {
                    change_headers(response.headers_mut(), desired);
                }
                (MiddlewareStep::ErrorPages(pages), Some(request)) if pages.handles(response.status().as_u16()) => {
                    let page = Box::pin(self.error_page(snapshot, pages, request, response.status()));
                    let Ok(Some(mut page)) = timeout(ERROR_PAGE_TIMEOUT, page).await else { continue };
                    // Copy these headers from the original response to the error page. Without `WWW-Authenticate`, a
                    // browser would not prompt for a password.
                    for name in [WWW_AUTHENTICATE, RETRY_AFTER] {
                        for value in response.headers().get_all(&name) {
                            page.headers_mut().append(&name, value.clone());
                        }
                    }
                    (response, sets_headers) = (page, true);
                }
                _ => {}
            }
        }
        let encoder =
            passed.compression.and_then(|(settings, encoding)| BodyEncoder::start(settings, encoding, &mut response));
        response.map(|body| ClientBody { encoder, ..body.into() })
    }

    /// Requests an error page. Does not wait for a task to become ready, and does not scale the error page service up
    /// from zero.
    async fn error_page(
        &self,
        snapshot: &RoutingSnapshot,
        pages: &ErrorPages,
        original: &RequestHead,
        status: StatusCode,
    ) -> Option<Response<Body>> {
        let new_status = StatusCode::from_u16(pages.status(status.as_u16())).ok()?;
        if status.is_informational() || new_status.is_informational() {
            return None;
        }
        let mut request = page_request(pages, original, status)?;
        let failover = Failover {
            net: self.connector.for_protocol(pages.backend.protocol, false),
            prober: &self.prober,
            connections: &self.connections,
            snapshot: &self.snapshot,
            // `pages` refers to its service by an index that is valid only in its own snapshot.
            backends_in: &|now, _| now.error_backends(&pages.backend).filter(|_| std::ptr::eq(now, snapshot)),
            session: Session::default(),
        };
        let mut is_repeated = false;
        let mut attempts = failover.attempts(snapshot.error_backends(&pages.backend)?, None, &mut is_repeated);
        while let Some(task) = attempts.next_task() {
            request = match attempts.send(&task, request).await {
                Ok(mut page) => {
                    strip_hop_by_hop(page.headers_mut());
                    (*page.status_mut(), *page.version_mut()) = (new_status, Version::HTTP_11);
                    page.extensions_mut().remove::<hyper::ext::ReasonPhrase>();
                    return Some(page.map(Either::Left));
                }
                Err(SendError::NotSent(request, _) | SendError::Replaced(request)) => *request,
                Err(SendError::ConnectionLost(_)) => return None,
            };
        }
        None
    }
}

/// Builds the GET request for an error page.
fn page_request(pages: &ErrorPages, original: &RequestHead, status: StatusCode) -> Option<Request<Upload>> {
    let mut headers = original.headers.clone();
    strip_hop_by_hop(&mut headers);
    // Remove the headers that apply only to the original request. They could make the backend return an empty or
    // partial error page.
    for name in [CONTENT_LENGTH, RANGE, IF_MATCH, IF_NONE_MATCH, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE] {
        headers.remove(name);
    }
    let (mut request, mut uri) =
        (Request::new(Upload::default()), pages.path_and_query(status.as_u16(), &original.url));
    if pages.backend.protocol == Protocol::H2c {
        uri = format!("http://{}{uri}", headers.remove(HOST)?.to_str().ok()?);
        *request.version_mut() = Version::HTTP_2;
    }
    (*request.uri_mut(), *request.headers_mut()) = (uri.parse().ok()?, headers);
    Some(request)
}
