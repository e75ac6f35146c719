//! What a peer is told of what it sends, beside the answers: how much has arrived, and that somebody is at work on it. From receipts it
//! knows a slow link, or a slow disk behind it, from one that is dead.

use super::RECEIPTS_HEADER;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::{Request, Response, Status};

/// A receipt is given when so many bytes have come since the last one, or answer.
const RECEIPT_BYTES: u64 = 4 << 10;

/// What has arrived on one stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ReceiveProgress {
    pub(super) bytes: u64,
    /// Requests that are whole.
    pub(super) requests: u64,
}

/// Answers with receipts between them.
struct AckStream<A> {
    responses: A,
    responded: u64,
    progress: watch::Receiver<ReceiveProgress>,
    /// More may arrive.
    open: bool,
    /// Up to which byte the peer was told.
    reported: u64,
    /// None are wanted without it. While a request waits for its answer, a receipt says so as often as that.
    interval: Option<Duration>,
}

/// Whether the caller wants receipts.
pub(super) fn wants_receipts<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(RECEIPTS_HEADER)
}

/// The response to a call whose answers are `answers`, with receipts if they are `wanted`. `message` makes a message of an answer and of how
/// many bytes had arrived by then; without an answer it is a receipt.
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
