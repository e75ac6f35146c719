//! A stream adapter that makes hyper behave like Go's HTTP server, which Docker uses:
//!
//! - The request line and headers (the *head*) are parsed as in Go. See [`RequestHead`].
//! - Idle connections stay open while the server has spare capacity.
//! - A client that half-closes its connection still gets its response.
//!
//! Input that follows a request is either the next request or, after a connection upgrade, tunnel data. Only the
//! response decides which it is. The adapter therefore passes one request at a time to hyper, and withholds further
//! input until the response has ended.

use crate::transport::reply::{Reply, with_guard};
use crate::transport::request_head::{BodyLength, RequestHead};
use crate::transport::timeout_stream::TimeoutStream;
use bytes::{Buf as _, Bytes, BytesMut};
use docker_api::Failure;
use http::StatusCode;
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use tokio_util::io::poll_read_buf;

/// The timeout for receiving a request head, measured from the head's first byte. An idle connection also stays open
/// for at least this long.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check whether a client that half-closed its connection has disconnected.
const DISCONNECT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The size of one read.
const READ_BYTES: usize = 16 << 10;
/// The request that hyper reads in place of a malformed one. The hyper service then takes the actual error from the
/// [`Exchange`] and responds with it.
const PLACEHOLDER_REQUEST: Bytes = Bytes::from_static(b"GET / HTTP/1.1\r\nhost: refused\r\nconnection: close\r\n\r\n");

/// The progress of a connection's current request and response, shared by the [`GoCompatStream`] and the hyper service.
#[derive(Clone, Default)]
pub(crate) struct Exchange(Arc<Mutex<ExchangeState>>);

#[derive(Default)]
struct ExchangeState {
    turn: Turn,
    /// The error of the current request, if it is malformed.
    rejection: Option<Failure>,
    /// Whether the response is an open-ended stream.
    streaming: bool,
    /// The waker of the stream's reader, which is woken when `turn` changes.
    reader: Option<Waker>,
}

/// The side of the connection that sends next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Turn {
    /// The client may send the next request.
    #[default]
    Client,
    /// The server is responding.
    Server,
    /// The connection was upgraded, and all further bytes belong to the tunnel.
    Tunnel,
}

/// Sets the turn back to [`Turn::Client`] when the response body is dropped, so that the next request can be read.
struct ResponseGuard(Exchange);

/// A client connection, adapted for hyper.
pub(crate) struct GoCompatStream {
    stream: TimeoutStream,
    exchange: Exchange,
    /// Whether this is a Unix socket, where an empty write immediately detects a disconnected client. Over TCP, a
    /// half-close is indistinguishable from a disconnect.
    local: bool,
    /// Returns whether idle connections must be closed to free capacity.
    crowded: Box<dyn Fn() -> bool + Send + Sync>,
    /// Unprocessed input. Its first `scanned` bytes have been searched for the end of the head.
    input: BytesMut,
    scanned: usize,
    /// The bytes to pass to hyper next.
    next: Bytes,
    phase: ReadPhase,
    /// Whether the client has closed its sending side.
    eof: bool,
    /// Whether part of a response has not been flushed yet.
    unflushed: bool,
    reader_awaits_flush: bool,
    timer: Option<Pin<Box<Sleep>>>,
}

/// The part of the protocol that the next input byte belongs to.
#[derive(Clone, Copy)]
enum ReadPhase {
    Head,
    Body(BodyLength),
    /// Input that follows a complete request. It is read only after the current response has ended.
    NextTurn,
    /// Input after a rejected request, which is never read.
    Discarded,
}

// === impl Exchange ===

impl Exchange {
    /// Records that a request was passed to hyper, or rejected.
    fn begin_request(&self, rejection: Option<Failure>) {
        let mut state = self.0.lock();
        (state.turn, state.rejection, state.streaming) = (Turn::Server, rejection, false);
    }

    /// Takes the error of the current request, if it is malformed.
    pub(crate) fn take_rejection(&self) -> Option<Failure> {
        self.0.lock().rejection.take()
    }

    /// Sets whether the response is an open-ended stream.
    pub(crate) fn streaming(&self, is_streaming: bool) {
        self.0.lock().streaming = is_streaming;
    }

    /// Wraps a response so that the turn passes back to the client when the response ends. A 101 response switches to
    /// [`Turn::Tunnel`] instead.
    pub(crate) fn track_response(&self, reply: Reply) -> Reply {
        if reply.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.set_turn(Turn::Tunnel);
            return reply;
        }
        with_guard(reply, ResponseGuard(self.clone()))
    }

    fn set_turn(&self, turn: Turn) {
        let mut state = self.0.lock();
        state.turn = turn;
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }

    /// Returns the current turn. During the server's turn, the caller is woken when the turn changes.
    fn turn(&self, cx: &Context<'_>) -> Turn {
        let mut state = self.0.lock();
        if state.turn == Turn::Server {
            state.reader = Some(cx.waker().clone());
        }
        state.turn
    }
}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        self.0.set_turn(Turn::Client);
    }
}

// === impl GoCompatStream ===

impl GoCompatStream {
    /// `crowded` returns whether idle connections must be closed to free capacity.
    pub(crate) fn new(
        stream: TimeoutStream,
        exchange: Exchange,
        local: bool,
        crowded: impl Fn() -> bool + Send + Sync + 'static,
    ) -> GoCompatStream {
        GoCompatStream {
            stream,
            exchange,
            local,
            crowded: Box::new(crowded),
            input: BytesMut::new(),
            scanned: 0,
            next: Bytes::new(),
            phase: ReadPhase::Head,
            eof: false,
            unflushed: false,
            reader_awaits_flush: false,
            timer: None,
        }
    }

    /// Reads more input. Returns false at the end of the stream.
    fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if !self.eof {
            self.input.reserve(READ_BYTES);
            self.eof = ready!(poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.input))? == 0;
        }
        Poll::Ready(Ok(!self.eof))
    }

    /// Waits for more bytes of a request head. Returns false at the end of the stream or on timeout.
    fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let started = !self.input.is_empty();
        if let Poll::Ready(more) = self.poll_more(cx)? {
            if !started {
                self.timer = None;
            }
            return Poll::Ready(Ok(more));
        }
        loop {
            ready!(self.poll_timer(cx, HEAD_TIMEOUT));
            if started || (self.crowded)() {
                return Poll::Ready(Ok(false));
            }
        }
    }

    /// Becomes ready if the client disconnects while the server is responding.
    fn poll_disconnected(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.check_expiry(cx)?;
        // A client that has pipelined another request is still connected.
        if !self.input.is_empty() || (!self.eof && ready!(self.poll_more(cx))?) {
            return Poll::Pending;
        }
        loop {
            let disconnected = match self.local {
                true => matches!(Pin::new(&mut self.stream).poll_write(cx, &[]), Poll::Ready(Err(_))),
                false => self.exchange.0.lock().streaming,
            };
            if disconnected {
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_timer(cx, DISCONNECT_POLL_INTERVAL));
        }
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>, time: Duration) -> Poll<()> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(time)));
        ready!(timer.as_mut().poll(cx));
        self.timer = None;
        Poll::Ready(())
    }

    /// Passes a request head to hyper. A rejected head is replaced with `PLACEHOLDER_REQUEST`.
    fn submit_head(&mut self, head: Result<RequestHead, Failure>) {
        self.timer = None;
        (self.next, self.phase) = match head {
            Ok(head) => {
                self.exchange.begin_request(None);
                (head.bytes, ReadPhase::Body(head.body))
            }
            Err(rejection) => {
                tracing::debug!(error = %rejection, "rejected a malformed request");
                self.exchange.begin_request(Some(rejection));
                self.input.clear();
                (PLACEHOLDER_REQUEST, ReadPhase::Discarded)
            }
        };
    }
}

impl AsyncRead for GoCompatStream {
    /// A read of zero bytes tells hyper that no more requests will follow.
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.next.is_empty() {
            let phase = this.phase;
            match phase {
                ReadPhase::Head => match RequestHead::take(&mut this.input, &mut this.scanned).transpose() {
                    Some(head) => this.submit_head(head),
                    None if ready!(this.poll_head(cx))? => {}
                    None => return Poll::Ready(Ok(())),
                },
                ReadPhase::Body(body) if body.is_done() => this.phase = ReadPhase::NextTurn,
                ReadPhase::Body(mut body) if !this.input.is_empty() => {
                    let len = body.consume(&this.input);
                    this.phase = ReadPhase::Body(body);
                    this.next = this.input.split_to(len).freeze();
                }
                ReadPhase::Body(_) if ready!(this.poll_more(cx))? => {}
                ReadPhase::Body(_) => return Poll::Ready(Ok(())),
                ReadPhase::NextTurn | ReadPhase::Discarded => match this.exchange.turn(cx) {
                    // Do not read until the response is flushed. Before the flush, hyper would mistake the client's
                    // half-close for a disconnect.
                    Turn::Client if this.unflushed => {
                        this.reader_awaits_flush = true;
                        return Poll::Pending;
                    }
                    Turn::Client if matches!(phase, ReadPhase::Discarded) => return Poll::Ready(Ok(())),
                    Turn::Client => (this.phase, this.timer) = (ReadPhase::Head, None),
                    Turn::Server => {
                        ready!(this.poll_disconnected(cx))?;
                        return Poll::Ready(Ok(()));
                    }
                    Turn::Tunnel if this.input.is_empty() => return Pin::new(&mut this.stream).poll_read(cx, buf),
                    Turn::Tunnel => this.next = this.input.split().freeze(),
                },
            }
        }
        let len = this.next.len().min(buf.remaining());
        buf.put_slice(&this.next[..len]);
        this.next.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for GoCompatStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.unflushed = true;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unflushed = true;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Hyper calls this when it has nothing more to write.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.unflushed = false;
        if std::mem::take(&mut self.reader_awaits_flush) {
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
