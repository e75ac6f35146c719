//! The client side of a volume transfer between two nodes. Each node opens a gRPC stream to a manager and sends a
//! ticket (an access token for the transfer). The manager then relays the data. This module wraps the gRPC stream as a
//! byte stream.

use super::relay::PEER_TIMEOUT;
use crate::channels::Channels;
use crate::proto::volume::data_message::Body;
use crate::proto::volume::{DataEnd, DataMessage};
use crate::server::DATA_CHUNK_BYTES;
use crate::services::volume_data_client;
use crate::status::describe;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use model::{DataChannel, VolumeFailure};
use seams::{BoxStream, Tasks};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, PollSender};
use tonic::Streaming;

/// The number of messages that are queued in each direction.
const QUEUE_LENGTH: usize = 4;
/// The timeout for connecting to the manager and waiting there for the other node.
const CONNECT_TIMEOUT: Duration = PEER_TIMEOUT.saturating_add(Duration::from_secs(10));
/// How long the connection stays open after the stream is dropped, so that the other node can read the last bytes.
const LINGER_TIMEOUT: Duration = Duration::from_secs(60);
/// The end reason that is reported when the response stream ends without an error.
const PEER_CLOSED: &str = "the other node closed the data connection";

/// The byte stream to the other node.
struct DataStream {
    outgoing: PollSender<Body>,
    incoming: mpsc::Receiver<Body>,
    /// The unread part of the last message.
    unread: Bytes,
    /// Whether the other node has sent all its bytes.
    is_read_closed: bool,
    /// Whether this node has sent all its bytes.
    is_write_closed: bool,
    /// The reason why the transfer ended. It is set before the two queues close.
    end_reason: Arc<OnceLock<String>>,
}

/// Opens a new connection to `channel.manager`. Waits until the other node has connected too, and returns a stream to
/// that node. The connection's tasks run on the caller's runtime.
///
/// Shutting the stream down closes only the writing direction, and the other node then reads the end of the stream. If
/// the stream is dropped without a shutdown, the other node reads all written bytes and then an error.
///
/// # Errors
/// A retryable failure if the manager is unreachable or rejects the ticket, or if the other node does not connect.
pub async fn connect(channels: &Channels, channel: &DataChannel) -> Result<BoxStream, VolumeFailure> {
    let failed = |reason: String| {
        VolumeFailure::transient(format!("cannot transfer the volume through manager {}: {reason}", channel.manager))
    };
    let (outgoing, mut to_send) = mpsc::channel(QUEUE_LENGTH);
    let ended = CancellationToken::new();
    let requests = stream::iter([Body::Ticket(channel.ticket.clone())])
        .chain(stream::poll_fn(move |cx| to_send.poll_recv(cx)))
        .map(|body| DataMessage { body: Some(body) })
        .take_until(ended.clone().cancelled_owned());
    let mut client = volume_data_client(channels.open_for_bulk_data(channel.manager));
    let responses = timeout(CONNECT_TIMEOUT, client.connect(requests))
        .await
        .map_err(|_elapsed| failed(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs())))?
        .map_err(|status| failed(describe(&status)))?
        .into_inner();

    let (received, incoming) = mpsc::channel(QUEUE_LENGTH);
    let end_reason = Arc::new(OnceLock::new());
    let reason = Arc::clone(&end_reason);
    // The task must outlive the `DataStream`, so it gets its own task group. It ends at most `LINGER_TIMEOUT` after the
    // stream is dropped.
    Tasks::new().spawn("volume data", async move {
        let linger = async {
            received.closed().await;
            sleep(LINGER_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = linger => {}
            text = receive(responses, &received) => drop(reason.set(text)),
        }
        ended.cancel();
        drop(client);
    });
    Ok(Box::new(DataStream {
        outgoing: PollSender::new(outgoing),
        incoming,
        unread: Bytes::new(),
        is_read_closed: false,
        is_write_closed: false,
        end_reason,
    }))
}

/// Queues the other node's messages until the response ends, and returns the reason for the end.
async fn receive(mut responses: Streaming<DataMessage>, received: &mpsc::Sender<Body>) -> String {
    loop {
        match responses.message().await {
            // The send fails once the `DataStream` is dropped. Discard the message and keep the connection open,
            // because the other node may not have read all of this node's bytes yet.
            Ok(Some(DataMessage { body: Some(body) })) => _ = received.send(body).await,
            Ok(Some(DataMessage { body: None })) => {
                return "the other node sent an unknown message; check that all nodes run the same release".into();
            }
            Ok(None) => return PEER_CLOSED.into(),
            Err(status) => return format!("the transfer through the manager stopped: {}", describe(&status)),
        }
    }
}

// === impl DataStream ===

impl DataStream {
    fn error(&self, kind: io::ErrorKind) -> io::Error {
        io::Error::new(kind, self.end_reason.get().map_or("the transfer ended unexpectedly", String::as_str))
    }

    /// Queues a message, which is built only once the queue has room.
    fn poll_send(&mut self, cx: &mut Context<'_>, body: impl FnOnce() -> Body) -> Poll<io::Result<()>> {
        let sent = ready!(self.outgoing.poll_reserve(cx)).and_then(|()| self.outgoing.send_item(body()));
        Poll::Ready(sent.map_err(|_closed| self.error(io::ErrorKind::BrokenPipe)))
    }
}

impl AsyncRead for DataStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.unread.is_empty() && !self.is_read_closed {
            match ready!(self.incoming.poll_recv(cx)) {
                Some(Body::Data(data)) => self.unread = data,
                Some(Body::End(_)) => self.is_read_closed = true,
                Some(Body::Ticket(_)) => {
                    let message = "protocol error: the other node tried to start the transfer twice";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, message)));
                }
                None => return Poll::Ready(Err(self.error(io::ErrorKind::ConnectionAborted))),
            }
        }
        let length = self.unread.len().min(buf.remaining());
        buf.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for DataStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_write_closed {
            let message = "internal error: tried to send data after closing the connection";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::BrokenPipe, message)));
        }
        let chunk = &buf[..buf.len().min(DATA_CHUNK_BYTES as usize)];
        self.poll_send(cx, || Body::Data(Bytes::copy_from_slice(chunk))).map_ok(|()| chunk.len())
    }

    /// Does nothing, because queued messages are sent without a flush.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_write_closed {
            let sent = ready!(self.poll_send(cx, || Body::End(DataEnd {})));
            // The other node may close its stream first, once it has read everything that it expects. That is not an
            // error.
            if self.end_reason.get().is_none_or(|reason| reason != PEER_CLOSED) {
                sent?;
            }
            self.is_write_closed = true;
        }
        Poll::Ready(Ok(()))
    }
}
