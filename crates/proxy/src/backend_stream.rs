//! Backend connections that fail when the task's container is gone. When a node fails, its containers send no TCP
//! reset. Without this wrapper, a connection to such a container would hang for about 15 minutes while the kernel
//! retransmits.
//!
//! The wrapper also delays write errors, so that the response of a task that has closed its connection is still read.

use crate::reachability::Reachability;
use crate::sent_head::SentHead;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use seams::BoxStream;
use std::future::pending;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long a container must be missing before its connections fail. The delay is needed because the daemon can briefly
/// report a running container as missing. A daemon that has just restarted may not know yet that the container's node
/// is reachable. Also, if several daemons share this proxy, one of them may have stale state.
const MISSING_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// A backend connection that fails once the task's container is gone. Data already received is still delivered; only a
/// read that would block sees the failure.
pub(crate) struct BackendStream {
    stream: BoxStream,
    /// One future that resolves once the container is considered gone. Polling it takes a lock that all threads share,
    /// so it is kept in a set, which polls it only after it was woken.
    gone: FuturesUnordered<BoxFuture<'static, ()>>,
    reachability: Arc<Reachability>,
    /// Whether the last read found no data.
    was_blocked: bool,
    /// Whether a read has reported the end of the stream or an error.
    is_read_closed: bool,
    /// Whether a write has consumed the report of a reset, which the kernel gives only once.
    was_reset: bool,
    pub(crate) sent_head: SentHead,
}

// === impl BackendStream ===

impl BackendStream {
    /// Wraps a stream. `missing` holds the time at which the container was reported as gone.
    pub(crate) fn new(
        stream: BoxStream,
        missing: watch::Receiver<Option<Instant>>,
        reachability: Arc<Reachability>,
    ) -> BackendStream {
        let gone = FuturesUnordered::from_iter([wait_until_gone(missing).boxed()]);
        BackendStream {
            stream,
            gone,
            reachability,
            was_blocked: false,
            is_read_closed: false,
            was_reset: false,
            sent_head: SentHead::default(),
        }
    }

    /// Discards a write to a connection that the task has closed, until all its data has been read. A task may reject
    /// an upload and close at once (RFC 9112, 9.5), and hyper stops reading at the first write error.
    fn delay_error<T>(&mut self, written: Poll<io::Result<T>>, discarded: impl FnOnce() -> T) -> Poll<io::Result<T>> {
        let Poll::Ready(Err(error)) = &written else { return written };
        if self.is_read_closed || !matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) {
            return written;
        }
        self.was_reset |= error.kind() == io::ErrorKind::ConnectionReset;
        Poll::Ready(Ok(discarded()))
    }

    fn has_ended(&mut self, cx: &mut Context<'_>) -> bool {
        // An empty set stays ready.
        self.gone.poll_next_unpin(cx).is_ready()
    }
}

async fn wait_until_gone(mut missing: watch::Receiver<Option<Instant>>) {
    loop {
        let since = missing.wait_for(Option::is_some).await.map(|since| *since);
        // If the channel is closed, the `Backend` was dropped, so there are no requests in flight to abort.
        let Ok(Some(since)) = since else { return pending().await };
        let back = timeout_at(since + MISSING_GRACE_PERIOD, missing.wait_for(Option::is_none)).await;
        if !matches!(back, Ok(Ok(_))) {
            return;
        }
    }
}

impl AsyncRead for BackendStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let space = buf.remaining();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if read.is_ready() && space > 0 && buf.remaining() == space {
            self.is_read_closed = true;
            if self.was_reset {
                // A truncated response must not look complete.
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
        }
        // Only newly arrived data is a sign of life. A slow client may drain the socket long after the host has died.
        if std::mem::replace(&mut self.was_blocked, read.is_pending()) && matches!(read, Poll::Ready(Ok(()))) {
            self.reachability.record_answer();
        }
        if read.is_pending() && self.has_ended(cx) {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the task's container is gone")));
        }
        read
    }
}

impl AsyncWrite for BackendStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.sent_head.on_write(&[IoSlice::new(bytes)]);
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.delay_error(written, || bytes.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sent_head.on_flush();
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.delay_error(flushed, || ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.sent_head.on_write(pieces);
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
        self.delay_error(written, || pieces.iter().map(|piece| piece.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::time::timeout;

    // Promise: proxy-early
    #[tokio::test]
    async fn write_fails_only_after_the_response_is_read() {
        let (missing, (near, mut far)) = (watch::Sender::new(None), duplex(64));
        let reachability = Arc::new(Reachability::new(([10, 0, 0, 2], 80).into()));
        let mut stream = BackendStream::new(Box::new(near), missing.subscribe(), reachability);
        far.write_all(b"413").await.unwrap();
        drop(far);
        stream.write_all(b"upload").await.unwrap();
        assert_eq!(stream.read_to_end(&mut Vec::new()).await.unwrap(), 3);
        assert!(stream.write_all(b"upload").await.is_err());
    }

    // Promise: rollout-lost
    #[tokio::test(start_paused = true)]
    async fn blocked_read_fails_when_container_is_gone() {
        let (missing, (near, mut far)) = (watch::Sender::new(None), duplex(64));
        let reachability = Arc::new(Reachability::new(([10, 0, 0, 2], 80).into()));
        let mut stream = BackendStream::new(Box::new(near), missing.subscribe(), reachability);
        missing.send_replace(Some(Instant::now()));
        assert!(
            timeout(MISSING_GRACE_PERIOD / 2, stream.read_u8()).await.is_err(),
            "the read continues during the grace period"
        );
        missing.send_replace(None);
        assert!(timeout(2 * MISSING_GRACE_PERIOD, stream.read_u8()).await.is_err(), "the container is back");
        far.write_all(b"hi").await.unwrap();
        missing.send_replace(Some(Instant::now()));
        tokio::time::advance(2 * MISSING_GRACE_PERIOD).await;
        let mut received = [0; 2];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"hi", "buffered data is still delivered");
        for _ in 0..2 {
            assert_eq!(stream.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        }
    }
}
