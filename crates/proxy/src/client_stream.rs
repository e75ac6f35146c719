//! Wraps a client's connection to add two HTTP/1 features that hyper's server lacks: lenient parsing of request
//! targets, and interim responses such as 103 Early Hints. For HTTP/2, it enforces the upload budget and closes the
//! connection in stages.

use crate::client_activity::ClientActivity;
use crate::headers::strip_hop_by_hop;
use crate::request_scanner::{BodyFraming, RequestScanner};
use crate::upload_budget::{Backlog, UploadBudget};
use bytes::{Buf as _, Bytes};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Request, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

/// How much an HTTP/2 client may send on a connection that the proxy has closed. It covers an upload in transit.
const MAX_IGNORED_BYTES: usize = 2 * crate::upload_budget::UPLOAD_WINDOW as usize;

/// The size limit of the interim response queue. While the queue is full, new interim responses are dropped.
const INTERIM_BYTES_MAX: usize = 64 << 10;

/// The state that a [`ClientStream`] shares with the handler of its requests.
#[derive(Default)]
pub(crate) struct StreamControl {
    /// How the body of the latest request is delimited. The handler sets this value, and the stream takes it.
    framing: Mutex<Option<BodyFraming>>,
    /// Encoded interim responses that the stream has not taken yet.
    interim: Mutex<Vec<u8>>,
    interim_taken: Notify,
    /// Whether the connection uses HTTP/2. The first request sets it.
    is_http2: OnceLock<bool>,
    pub(crate) activity: Arc<ClientActivity>,
    pub(crate) backlog: Arc<Backlog>,
}

/// A client's connection, as hyper reads and writes it.
pub(crate) struct ClientStream<S> {
    stream: S,
    control: Arc<StreamControl>,
    /// Finds the bytes of a request target that must be percent-encoded for hyper to accept them.
    scanner: RequestScanner,
    /// Bytes received from the client that the scanner has not seen yet.
    unscanned: Bytes,
    /// Scanned bytes that hyper has not read yet.
    scanned: Bytes,
    /// Bytes of interim responses that have been taken from the queue but not written yet.
    interim: Bytes,
    is_write_closed: bool,
    /// The input that was read after that.
    ignored_bytes: usize,
}

// === impl StreamControl ===

impl StreamControl {
    pub(crate) fn new(budget: UploadBudget) -> StreamControl {
        StreamControl { backlog: Arc::new(Backlog::new(budget)), ..StreamControl::default() }
    }

    pub(crate) fn is_http1(&self) -> bool {
        self.is_http2.get() == Some(&false)
    }

    /// Informs the stream about the request's body. Must be called before hyper reads from the stream again.
    pub(crate) fn begin(&self, request: &mut Request<Incoming>) {
        if !*self.is_http2.get_or_init(|| request.version() == Version::HTTP_2) {
            *self.framing.lock() = Some(BodyFraming::of(request));
        } else if !request.body().is_end_stream() {
            request.extensions_mut().insert(Arc::new(self.backlog.meter_body()));
        }
    }

    /// Subscribes to the backend's interim responses to the request.
    pub(crate) fn relay_interim<B>(self: Arc<Self>, request: &mut Request<B>) {
        hyper::ext::on_informational(request, move |response| self.queue(response.status(), response.headers()));
    }

    /// Waits until the stream has taken all queued interim responses, so that the final response cannot overtake them.
    pub(crate) async fn interim_sent(&self) {
        while !self.interim.lock().is_empty() {
            self.interim_taken.notified().await;
        }
    }

    fn queue(&self, status: StatusCode, headers: &HeaderMap) {
        let mut queue = self.interim.lock();
        // hyper sends 100 Continue itself.
        if status == StatusCode::CONTINUE || queue.len() >= INTERIM_BYTES_MAX {
            return;
        }
        let mut headers = headers.clone();
        strip_hop_by_hop(&mut headers);
        headers.remove(CONTENT_LENGTH);
        let reason = status.canonical_reason().unwrap_or_default();
        queue.extend(format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).bytes());
        for (name, value) in &headers {
            // Write the name in title case, because hyper does not expose its original case.
            let mut previous = b'-';
            for byte in name.as_str().bytes() {
                queue.push(if previous == b'-' { byte.to_ascii_uppercase() } else { byte });
                previous = byte;
            }
            queue.extend([b": ", value.as_bytes(), b"\r\n"].concat());
        }
        queue.extend(b"\r\n");
    }
}

// === impl ClientStream ===

impl<S> ClientStream<S> {
    pub(crate) fn new(stream: S, control: Arc<StreamControl>) -> ClientStream<S> {
        let [unscanned, scanned, interim] = Default::default();
        ClientStream {
            stream,
            control,
            scanner: RequestScanner::default(),
            unscanned,
            scanned,
            interim,
            is_write_closed: false,
            ignored_bytes: 0,
        }
    }
}

impl<S: AsyncWrite + Unpin> ClientStream<S> {
    fn poll_write_interim(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.interim.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.interim))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.interim.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.scanned.is_empty() {
            if this.scanner == RequestScanner::HeadEnd {
                this.scanner.resume(this.control.framing.lock().take());
            }
            if this.unscanned.is_empty() {
                // Read directly into hyper's buffer, to avoid copying bytes that need no encoding.
                let start = buf.filled().len();
                if this.control.is_http1() {
                    ready!(Pin::new(&mut this.stream).poll_read(cx, buf))?;
                } else {
                    ready!(this.control.backlog.poll_capacity(cx))?;
                    ready!(Pin::new(&mut this.stream).poll_read(cx, buf))?;
                    this.control.backlog.record_read(buf.filled().len() - start);
                }
                let end = start + this.scanner.advance(&buf.filled()[start..]);
                this.unscanned = Bytes::copy_from_slice(&buf.filled()[end..]);
                buf.set_filled(end);
                if end > start || this.unscanned.is_empty() {
                    return Poll::Ready(Ok(()));
                }
            }
            this.scanned = match this.scanner.advance(&this.unscanned) {
                0 => format!("%{:02X}", this.unscanned.get_u8()).into(),
                unchanged => this.unscanned.split_to(unchanged),
            };
        }
        buf.put_slice(&this.scanned.split_to(this.scanned.len().min(buf.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_interim(cx))?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        self.control.activity.record_write();
        Poll::Ready(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_interim(cx))?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        self.control.activity.record_write();
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Writes the queued interim responses, and flushes the stream.
    ///
    /// hyper calls this after each poll of the request handler, but only when its own write buffer is empty. If the
    /// handler is still running, the previous response is therefore fully written and the next has not started. It is
    /// then safe to insert an interim response.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_interim(cx))?;
        let queued = std::mem::take(&mut *self.control.interim.lock());
        if !queued.is_empty() {
            self.interim = queued.into();
            self.control.interim_taken.notify_one();
            ready!(self.poll_write_interim(cx))?;
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Closes the write side, and waits for an HTTP/2 client to close its own. Such a client sends window updates while
    /// it reads. A closed socket would answer them with a reset, and drop the rest of the response.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_write_closed {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            self.is_write_closed = true;
        }
        while self.control.is_http2.get() == Some(&true) && self.ignored_bytes < MAX_IGNORED_BYTES {
            let mut space = [0; 1024];
            let mut ignored = ReadBuf::new(&mut space);
            if ready!(Pin::new(&mut self.stream).poll_read(cx, &mut ignored)).is_err() || ignored.filled().is_empty() {
                break;
            }
            self.ignored_bytes += ignored.filled().len();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncWriteExt as _, duplex};

    /// Feeds `input` to hyper, at most `read_size` bytes at a time. Returns the target and body of each parsed request.
    async fn parse(input: &[u8], read_size: usize) -> Vec<(String, String)> {
        let (client, server) = duplex(read_size);
        let (control, parsed) = (Arc::<StreamControl>::default(), Arc::<Mutex<Vec<_>>>::default());
        let stream = TokioIo::new(ClientStream::new(server, Arc::clone(&control)));
        let service = hyper::service::service_fn(|mut request| {
            control.begin(&mut request);
            let parsed = Arc::clone(&parsed);
            async move {
                let target = request.uri().to_string();
                let body = request.into_body().collect().await?.to_bytes();
                parsed.lock().push((target, String::from_utf8(body.to_vec()).unwrap()));
                Ok::<_, hyper::Error>(http::Response::new(String::new()))
            }
        });
        let serving = hyper::server::conn::http1::Builder::new().half_close(true).serve_connection(stream, service);
        let (mut reader, mut writer) = tokio::io::split(client);
        let writing = async {
            writer.write_all(input).await?;
            writer.shutdown().await
        };
        let mut sink = tokio::io::sink();
        let _closed = tokio::join!(serving, writing, tokio::io::copy(&mut reader, &mut sink));
        parsed.lock().clone()
    }

    // Promise: proxy-transparent
    #[tokio::test]
    async fn only_request_targets_are_encoded() {
        let body = "GET /<?\" HTTP/1.1\r\n\r\n";
        let length = body.len();
        let input = [
            format!("POST /<a>`\"?q=\"<`> HTTP/1.1\r\nX: \"<\r\nContent-Length: {length}\r\n\r\n{body}\r\n").as_bytes(),
            b"GET /?q=caf\xe9 HTTP/1.1\n\n",
            b"POST /?\" HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n",
            format!("{length:x}\r\n{body}\r\n{length:X}\r\n{body}\r\n0\r\n\r\n").as_bytes(),
            b"GET /?\"last\" HTTP/1.1\r\n\r\n",
        ]
        .concat();
        let expected = [
            ("/%3Ca%3E%60\"?q=%22%3C`%3E", body),
            ("/?q=caf%E9", ""),
            ("/?%22", &body.repeat(2)),
            ("/?%22last%22", ""),
        ];
        let expected = expected.map(|(target, body)| (target.to_owned(), body.to_owned()));
        for read_size in (1..64).chain([4096]) {
            assert_eq!(parse(&input, read_size).await, expected, "reads of {read_size} bytes");
        }
        assert_eq!(parse("GET /é?é HTTP/1.1\r\n\r\n".as_bytes(), 4096).await[0].0, "/é?é");
    }

    // Promise: proxy-unclear
    #[tokio::test]
    async fn ambiguous_framing_never_changes_a_body() {
        let body = "\r\n\r\nGET /?\" HTTP/1.1\r\n\r\n";
        let chunk = format!("{:x}", body.len());
        for framed in [
            format!("Transfer-Encoding: chunked\r\n\r\n{chunk};a=\"b\"\r\n{body}\r\n0\r\n\r\n"),
            format!("Transfer-Encoding: chunked\r\n\r\n{chunk} \r\n{body}\r\n0\r\nX: a \"?\"\r\n\r\n"),
            format!("Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n{chunk}\r\n{body}\r\n0\r\n\r\n"),
            format!("Upgrade: other\r\nContent-Length: {}\r\n\r\n{body}", body.len()),
        ] {
            for read_size in [1, 7, 4096] {
                let parsed = parse(format!("POST / HTTP/1.1\r\n{framed}").as_bytes(), read_size).await;
                assert_eq!(parsed, [("/".to_owned(), body.to_owned())], "{framed:?}");
            }
        }
    }
}
