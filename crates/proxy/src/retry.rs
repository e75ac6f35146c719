//! Keeps what is needed to send a request again.
//!
//! hyper consumes the request that it sends, and a copy takes about ten allocations, although retries are rare. An HTTP/1
//! connection therefore records the encoded head in a buffer that it reuses, and a retry parses that.

use crate::affinity::ClientContext;
use crate::backend::MAX_HEADERS;
use crate::sent_head::SentHead;
use crate::upload::{Upload, is_repeatable};
use futures::FutureExt as _;
use http::header::CONNECTION;
use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::future::pending;

/// The means to repeat a request.
pub(crate) enum Retry {
    Recorded(SentHead, Option<ClientContext>),
    Copied(Box<Request<Upload>>),
}

fn copy(request: &Request<Upload>) -> Request<Upload> {
    let mut copy = Request::new(Upload::default());
    (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
    (*copy.version_mut(), *copy.headers_mut()) = (request.version(), request.headers().clone());
    *copy.extensions_mut() = request.extensions().clone();
    copy
}

/// Parses a head with hyper's server, because nothing else can restore the case of the header names.
fn parse(head: &[u8]) -> Option<Request<Upload>> {
    let parsed = Mutex::new(None);
    let service = service_fn(|request: Request<Incoming>| {
        *parsed.lock() = Some(request.map(|_| Upload::default()));
        pending::<Result<Response<String>, Infallible>>()
    });
    let mut builder = http1::Builder::new();
    // The proxy has added headers to those that it accepts.
    builder.preserve_header_case(true).max_headers(2 * MAX_HEADERS).header_read_timeout(None);
    builder.serve_connection(TokioIo::new(tokio::io::join(head, tokio::io::sink())), service).now_or_never();
    parsed.into_inner()
}

// === impl Retry ===

impl Retry {
    /// Prepares the retry of a request that is about to be sent. Returns `None` unless it is repeatable.
    pub(crate) fn of(request: &Request<Upload>, head: Option<&SentHead>) -> Option<Retry> {
        // hyper rewrites the version and `Connection` for a backend that has responded with HTTP/1.0.
        let head = head.filter(|_| !request.headers().contains_key(CONNECTION));
        is_repeatable(request).then(|| match head.filter(|head| head.record_next()) {
            Some(head) => Retry::Recorded(head.clone(), request.extensions().get().cloned()),
            None => Retry::Copied(Box::new(copy(request))),
        })
    }

    /// Returns the request, or `None` if the connection has not tried to write it.
    pub(crate) fn request(&self) -> Option<Box<Request<Upload>>> {
        match self {
            Retry::Copied(request) => Some(Box::new(copy(request))),
            Retry::Recorded(head, client) => {
                let mut request = parse(&head.bytes())?;
                *request.version_mut() = Version::HTTP_11;
                request.headers_mut().remove(CONNECTION);
                if let Some(client) = client {
                    client.clone().attach_to(&mut request);
                }
                Some(Box::new(request))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::IoSlice;

    #[test]
    fn rest_of_an_earlier_upload_is_never_taken_for_the_request() {
        let (head, request) = (SentHead::default(), Request::get("/own").body(Upload::default()).unwrap());
        head.on_write(&[IoSlice::new(b"POST / HTTP/1.1\r\n")]);
        let retry = Retry::of(&request, Some(&head)).unwrap();
        head.on_write(&[IoSlice::new(b"GET /other HTTP/1.1\r\n\r\nGET /own HTTP/1.1\r\n\r\n")]);
        assert_eq!(retry.request().unwrap().uri(), "/own");
    }

    #[test]
    fn largest_head_is_recorded_once() {
        let head = SentHead::default();
        let retry = Retry::of(&Request::default(), Some(&head)).unwrap();
        assert!(retry.request().is_none());
        let lines = format!("X-Long: {}\r\n", "x".repeat(240)).repeat(MAX_HEADERS + 9);
        let text = format!("GET / HTTP/1.1\r\n{lines}\r\n");
        [0, 100].into_iter().for_each(|sent| head.on_write(&[IoSlice::new(&text.as_bytes()[sent..])]));
        assert_eq!(retry.request().unwrap().headers().len(), MAX_HEADERS + 9);
    }
}
