//! The connection over which a volume is sent or received, and its timeouts.

use crate::connector::ManagerConnector;
use engine::VolumeWork;
use model::{DataChannel, VolumeFailure};
use seams::BoxStream;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::Instant;

/// The time limit for connecting, which may include waiting for the other node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// A transfer fails after this long without traffic or local progress. The timeout is long because one node is idle
/// while the other flushes its disk. If a node goes down, the manager notices long before this timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The interval at which a transfer's activity is checked.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for the other node to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to the other node of a transfer.
pub(super) struct Connection {
    pub(super) stream: BoxStream,
    traffic_bytes: Arc<AtomicU64>,
}

/// Ends a transfer that has stalled.
pub(super) struct Watchdog<'a> {
    traffic_bytes: Arc<AtomicU64>,
    work: &'a VolumeWork,
}

/// A stream that counts the bytes in both directions.
struct CountingStream {
    inner: BoxStream,
    bytes: Arc<AtomicU64>,
}

// === impl Connection ===

impl Connection {
    pub(super) async fn open(
        connector: &dyn ManagerConnector,
        channel: &DataChannel,
    ) -> Result<Connection, VolumeFailure> {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connector.connect_volume_data(channel)).await;
        let inner = connected.map_err(|_| {
            VolumeFailure::transient(format!(
                "failed to open a connection for volume data through the manager at {} within {CONNECT_TIMEOUT:?}",
                channel.manager
            ))
        })??;
        let traffic_bytes = Arc::new(AtomicU64::new(0));
        Ok(Connection { stream: Box::new(CountingStream { inner, bytes: Arc::clone(&traffic_bytes) }), traffic_bytes })
    }

    pub(super) fn watchdog<'a>(&self, work: &'a VolumeWork) -> Watchdog<'a> {
        Watchdog { traffic_bytes: Arc::clone(&self.traffic_bytes), work }
    }

    /// Shuts down the write side of the connection, then waits for the other node to close its side. Dropping the
    /// connection earlier could discard the last message.
    pub(super) async fn close(mut self) {
        let close = async {
            self.stream.shutdown().await?;
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
        };
        // Ignore errors. If the last message is lost, the other node reports the failure.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close).await;
    }
}

// === impl Watchdog ===

impl Watchdog<'_> {
    /// Runs `transfer` until it ends or has been idle for [`IDLE_TIMEOUT`].
    pub(super) async fn run(
        self,
        transfer: impl Future<Output = Result<u64, VolumeFailure>>,
    ) -> Result<u64, VolumeFailure> {
        let mut transfer = pin!(transfer);
        let (mut counters, mut active_at) = ((0, 0), Instant::now());
        while active_at.elapsed() < IDLE_TIMEOUT {
            if let Ok(result) = tokio::time::timeout(ACTIVITY_INTERVAL, &mut transfer).await {
                return result;
            }
            let current = (self.traffic_bytes.load(Ordering::Relaxed), self.work.done_bytes());
            if current != counters {
                (counters, active_at) = (current, Instant::now());
            }
        }
        Err(VolumeFailure::transient(format!(
            "the transfer made no progress for {} minutes; check the disks and the network of both nodes",
            IDLE_TIMEOUT.as_secs() / 60
        )))
    }
}

// === impl CountingStream ===

impl AsyncRead for CountingStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.inner).poll_read(cx, buf);
        self.bytes.fetch_add((buf.filled().len() - before) as u64, Ordering::Relaxed);
        polled
    }
}

impl AsyncWrite for CountingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.inner).poll_write(cx, data);
        if let Poll::Ready(Ok(count)) = polled {
            self.bytes.fetch_add(count as u64, Ordering::Relaxed);
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
