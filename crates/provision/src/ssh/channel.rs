//! `AsyncRead` and `AsyncWrite` adapters for the HTTP/2 streams of an SSH tunnel.
//!
//! A tunnel runs HTTP/2 over the input and output of `ssh`, with one stream for each connection to the daemon. HTTP/2
//! provides flow control and half-close for each stream. The alternative, one SSH session per connection, would start a
//! process each time. Also, `sshd` allows only ten concurrent sessions per login by default.

use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The limit on concurrent connections in a tunnel. Further connections wait.
pub(super) const MAX_STREAMS: u32 = 256;
/// The limit on data in flight on one stream.
pub(super) const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The limit on data in flight in a tunnel. It is the sum of all stream windows, so that stalled streams do not block
/// the others.
pub(super) const TUNNEL_WINDOW_BYTES: u32 = MAX_STREAMS * STREAM_WINDOW_BYTES;
/// The maximum size of a frame. With the default of 16 KiB, each end would make several times as many system calls.
pub(super) const FRAME_BYTES: u32 = 128 << 10;

/// Enlarges a pipe of the tunnel. Linux's default of 64 KiB is less than one frame, so the processes at its ends would
/// take turns instead of running in parallel. The tunnel also works if this fails, or if the file is not a pipe.
pub(super) fn enlarge_pipe(pipe: impl AsFd) {
    #[cfg(target_os = "linux")]
    let _ = nix::fcntl::fcntl(pipe, nix::fcntl::FcntlArg::F_SETPIPE_SZ(1 << 20));
    #[cfg(not(target_os = "linux"))]
    let _ = pipe;
}

/// The receiving direction of a stream.
pub(super) enum Reader {
    /// The response headers have not arrived yet. The client writes without waiting for them, to save a round trip.
    Waiting(ResponseFuture),
    /// The body, and the part of its last frame that has not been read.
    Open(RecvStream, Bytes),
}

/// The sending direction of a stream.
pub(super) struct Writer(pub(super) SendStream<Bytes>);

impl AsyncRead for Reader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut *self {
                Reader::Waiting(response) => {
                    let response = ready!(Pin::new(response).poll(cx)).map_err(io::Error::other)?;
                    *self = Reader::Open(response.into_body(), Bytes::new());
                }
                Reader::Open(body, unread) if unread.is_empty() => match ready!(body.poll_data(cx)) {
                    Some(frame) => *unread = frame.map_err(io::Error::other)?,
                    None => return Poll::Ready(Ok(())),
                },
                Reader::Open(body, unread) => {
                    let count = unread.len().min(buf.remaining());
                    buf.put_slice(&unread.split_to(count));
                    // If the stream has failed, the next read reports it.
                    let _ = body.flow_control().release_capacity(count);
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

impl AsyncWrite for Writer {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if buf.is_empty() {
            return Poll::Ready(Ok(0));
        }
        self.0.reserve_capacity(buf.len());
        while self.0.capacity() == 0 {
            ready!(self.0.poll_capacity(cx)).ok_or(io::ErrorKind::BrokenPipe)?.map_err(io::Error::other)?;
        }
        let count = self.0.capacity().min(buf.len());
        self.0.send_data(Bytes::copy_from_slice(&buf[..count]), false).map_err(io::Error::other)?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The task that drives the HTTP/2 connection sends queued data on its own.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // This fails only if the direction is already closed.
        let _ = self.0.send_data(Bytes::new(), true);
        Poll::Ready(Ok(()))
    }
}
