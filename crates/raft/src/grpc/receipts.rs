//! Adds receipts to the response stream of a Raft gRPC call. A receipt is a progress message that reports how many
//! bytes the server has received. The server sends receipts while data arrives and while it processes a request. They
//! let the client distinguish a slow link or disk from a dead peer.

use super::RECEIPTS_HEADER;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::{Request, Response, Status};

/// A receipt is sent once this many bytes have arrived since the last receipt or response.
const RECEIPT_BYTES: u64 = 4 << 10;

/// The data received on one stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ReceiveProgress {
    pub(super) bytes: u64,
    /// The number of complete requests.
    pub(super) requests: u64,
}

/// A stream of responses interleaved with receipts.
struct AckStream<A> {
    responses: A,
    responded: u64,
    progress: watch::Receiver<ReceiveProgress>,
    /// Whether more data may arrive.
    open: bool,
    /// The byte count last reported to the peer.
    reported: u64,
    /// The interval between receipts while a request awaits its response, or `None` if the peer wants no receipts.
    interval: Option<Duration>,
}

/// Returns whether the caller requested receipts.
pub(super) fn wants_receipts<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(RECEIPTS_HEADER)
}

/// Builds the response stream of a call, with receipts if the caller requested them. `message` builds a message from a
/// response body and the number of bytes received so far. A message with an empty body is a receipt.
pub(super) fn respond<A, R>(
    with_receipts: bool,
    interval: Duration,
    responses: A,
    progress: watch::Receiver<ReceiveProgress>,
    message: fn(Vec<u8>, u64) -> R,
) -> Response<BoxStream<'static, Result<R, Status>>>
where
    A: Stream<Item = Result<Vec<u8>, Status>> + Send + Unpin + 'static,
    R: 'static,
{
    let interval = with_receipts.then_some(interval);
    let acks = AckStream { responses, responded: 0, progress, open: true, reported: 0, interval };
    let messages = stream::unfold(acks, async |mut acks| {
        let next = acks.next().await?;
        Some((next, acks))
    });
    let messages = messages.map(move |next| next.map(|(body, received)| message(body, received)));
    let mut response = Response::new(messages.boxed());
    if with_receipts {
        response.metadata_mut().insert(RECEIPTS_HEADER, tonic::metadata::MetadataValue::from_static("1"));
    }
    response
}

// === impl AckStream ===

impl<A: Stream<Item = Result<Vec<u8>, Status>> + Unpin> AckStream<A> {
    async fn next(&mut self) -> Option<Result<(Vec<u8>, u64), Status>> {
        loop {
            let (interval, open) = (self.interval.unwrap_or_default(), self.interval.is_some() && self.open);
            let is_processing = self.interval.is_some() && self.progress.borrow().requests > self.responded;
            tokio::select! {
                biased;
                response = self.responses.next() => {
                    self.responded += 1;
                    return Some(response?.map(|body| (body, self.report())));
                }
                more = self.progress.changed(), if open => {
                    self.open = more.is_ok();
                    if self.progress.borrow().bytes >= self.reported + RECEIPT_BYTES {
                        return Some(Ok((Vec::new(), self.report())));
                    }
                }
                () = sleep(interval), if is_processing => return Some(Ok((Vec::new(), self.report()))),
            }
        }
    }

    fn report(&mut self) -> u64 {
        self.reported = self.progress.borrow().bytes;
        self.reported
    }
}
