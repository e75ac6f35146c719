//! What stands between a connection and hyper, so that clients find what Go's server gives them: heads are read as Go reads them
//! ([`Head`]), an idle connection stays open while there is room, and a client that has closed its half still gets its answer.
//!
//! Hyper is handed one request at a time: the next one when the answer to the last has ended, so that nothing of it is read before
//! it is clear whether the connection has become a tunnel.

use crate::reply::{Reply, with_guard};
use crate::request_head::{BodyLength, RequestHead};
use crate::timeout_stream::TimeoutStream;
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

/// How long a client may take to send a request's head from its first byte on, and how long a connection may at least be idle.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How soon a client that has closed its half is looked after again.
const DISCONNECT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes that are read at once.
const READ_BYTES: usize = 16 << 10;
/// What hyper reads in the place of a request that is refused: whoever answers finds the reason in the [`Exchange`].
const PLACEHOLDER_REQUEST: Bytes = Bytes::from_static(b"GET / HTTP/1.1\r\nhost: refused\r\nconnection: close\r\n\r\n");

/// How far a connection's request and its answer are: shared by who reads the one and who gives the other.
#[derive(Clone, Default)]
pub(crate) struct Exchange(Arc<Mutex<ExchangeState>>);

#[derive(Default)]
struct ExchangeState {
    turn: Turn,
    /// Why the request that is answered is none.
    rejection: Option<Failure>,
    /// Its answer may go on for as long as the client likes.
    streaming: bool,
    /// The reader, which waits for its turn.
    reader: Option<Waker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Turn {
    /// The next request may come.
    #[default]
    Client,
    /// One is being answered.
    Server,
    /// There are no more requests: all bytes are a tunnel's.
    Tunnel,
}

/// The end of an answer, when it is dropped.
struct ResponseGuard(Exchange);

/// The connection as hyper sees it.
pub(crate) struct GoCompatStream {
    stream: TimeoutStream,
    exchange: Exchange,
    /// Who is gone cannot be written to, and a socket on this machine knows at once. Over the network nobody can tell a client
    /// that has closed its half from one that is gone.
    local: bool,
    /// Whether others need the room.
    crowded: Box<dyn Fn() -> bool + Send + Sync>,
    /// What was read, and not looked at yet but for so many bytes.
    input: BytesMut,
    scanned: usize,
    /// What hyper is to have next.
    next: Bytes,
    phase: ReadPhase,
    /// The client sends no more.
    eof: bool,
    /// Something of an answer is on its way still, and whether the reader waits for that.
    unflushed: bool,
    reader_awaits_flush: bool,
    timer: Option<Pin<Box<Sleep>>>,
}

/// What the next byte that was read belongs to.
#[derive(Clone, Copy)]
enum ReadPhase {
    Head,
    Body(BodyLength),
    /// Something that is read when the request before it was answered.
    NextTurn,
    /// Nothing that anybody reads.
    Discarded,
}

// === impl Exchange ===

impl Exchange {
    /// A request was handed on, or refused.
    fn begin_request(&self, rejection: Option<Failure>) {
        let mut state = self.0.lock();
        (state.turn, state.rejection, state.streaming) = (Turn::Server, rejection, false);
    }

    /// Why the request is none, if it is none.
    pub(crate) fn take_rejection(&self) -> Option<Failure> {
        self.0.lock().rejection.take()
    }

    /// Says whether the answer may go on for as long as the client likes.
    pub(crate) fn streaming(&self, lasts: bool) {
        self.0.lock().streaming = lasts;
    }

    /// The answer, with whose end it is the client's turn again.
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

    /// Whose turn it is. Whoever asks while it is the server's is woken when it is not any more.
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
    /// `crowded` says whether idle connections must make room for others.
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

    /// Reads more; false when there is no more.
    fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if !self.eof {
            self.input.reserve(READ_BYTES);
            self.eof = ready!(poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.input))? == 0;
        }
        Poll::Ready(Ok(!self.eof))
    }

    /// Waits for (more of) a head; false when none will come, or it took too long.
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

    /// While the client is being answered: ready when it is gone.
    fn poll_disconnected(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.check_expiry(cx)?;
        // Whoever has asked for something else already is there.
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

    /// Hands on a head, or what stands for one that is refused.
    fn submit_head(&mut self, head: Result<RequestHead, Failure>) {
        self.timer = None;
        (self.next, self.phase) = match head {
            Ok(head) => {
                self.exchange.begin_request(None);
                (head.bytes, ReadPhase::Body(head.body))
            }
            Err(rejection) => {
                tracing::debug!(error = %rejection, "a request was refused");
                self.exchange.begin_request(Some(rejection));
                self.input.clear();
                (PLACEHOLDER_REQUEST, ReadPhase::Discarded)
            }
        };
    }
}

impl AsyncRead for GoCompatStream {
    /// Without a byte it is the end: nobody will ask any more.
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
                    // Hyper takes the end of the client's half for the end of all until the answer is on its way.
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

    /// Hyper asks for it when it has nothing more to write.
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
