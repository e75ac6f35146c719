//! The leader's side of one stream of append requests and their responses.
//!
//! openraft treats a log entry as sent once the request stream has taken it. If the request stream outlived the
//! response stream, it would keep taking entries that are never acknowledged. [`AppendStream`] therefore owns both
//! streams, so that they are always dropped together. openraft then passes the unacknowledged entries to the next
//! stream.
//!
//! A receipt is a message in which the peer reports how many bytes it has received. If the peer supports receipts,
//! large appends are sent in chunks, paced by a [`SendWindow`]. The stream then times out only if neither receipts nor
//! responses arrive. Without receipts, each append is sent whole, and the timeout grows with the bytes in flight.

use super::RECEIPTS_HEADER;
use super::batcher::Batcher;
use super::error::{C, RpcError, network_error, status_error, timeout_error};
use super::send_window::SendWindow;
use crate::types::encode;
use crate::wire::decode_append_result;
use bytes::Bytes;
use futures::channel::mpsc;
use futures::stream::{self, Peekable};
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::alias::InstantOf;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use openraft::type_config::TypeConfigExt as _;
use rpc::proto::raft as proto;
use rpc::proto::raft::raft_client::RaftClient;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

type Requests = mpsc::Receiver<proto::AppendRequest>;
type AppendOutcome = Result<AppendResult<C>, RpcError>;

/// The first append of a stream is sent immediately if it has at most this size. A larger append waits until the
/// response headers show whether the peer supports receipts.
const MAX_EARLY_BYTES: usize = 16 << 10;
/// The throughput that the timeout assumes if the peer does not support receipts.
const MIN_BYTES_PER_SECOND: u32 = 16 << 10;

/// An append stream that a peer has accepted.
pub(super) struct AppendStream<S: Stream> {
    /// openraft's requests, or `None` when it has no more for this stream.
    input: Option<Batcher<Peekable<S>>>,
    /// The channel to the transport, which takes one message at a time. `None` when everything is sent.
    out: Option<mpsc::Sender<proto::AppendRequest>>,
    /// The unsent remainder of the current append.
    rest: Option<Bytes>,
    responses: Streaming<proto::AppendResponse>,
    /// The sizes of the appends that were taken from openraft and have no response yet.
    in_flight: VecDeque<usize>,
    /// Set if the peer supports receipts.
    window: Option<SendWindow>,
    /// When the current wait for the peer started, as measured by Raft's clock (see `adaptive_clock`).
    waiting_since: InstantOf<C>,
    /// How long the peer may stay unresponsive.
    timeout: Duration,
}

// === impl AppendStream ===

impl<S> AppendStream<S>
where
    S: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
{
    /// Opens a stream whose first request is `first`.
    pub(super) async fn open(
        mut client: RaftClient<Channel>,
        request: impl FnOnce(Requests) -> Request<Requests>,
        first: AppendEntriesRequest<C>,
        input: S,
        awaited_commit: watch::Receiver<u64>,
        timeout: Duration,
    ) -> Result<AppendStream<S>, RpcError> {
        let (mut out, requests) = mpsc::channel(0);
        let (mut rest, mut window) = (Some(encode_request(&first)?), SendWindow::new());
        let bytes = rest.as_ref().map_or(0, Bytes::len);
        if let Some(body) = rest.take_if(|body| body.len() <= MAX_EARLY_BYTES) {
            window.on_sent(bytes, Instant::now());
            let message = proto::AppendRequest { body: body.into(), more: false };
            // The channel has capacity for one message.
            out.start_send(message).map_err(|e| network_error(&std::io::Error::other(e)))?;
        }
        // If the first request is also the last, end the request stream right away. This saves a round trip: openraft
        // waits for the response stream to end, which happens only after the request stream has ended.
        let mut input = input.peekable();
        let ended = rest.is_none() && matches!(Pin::new(&mut input).peek().now_or_never(), Some(None));
        let input = Batcher::new(&first, input, awaited_commit);
        // Dropping the sender here, before the call, signals the end of the stream to the transport.
        let (input, out) = ((!ended).then_some(input), (!ended).then_some(out));
        let call = client.stream_append(request(requests));
        let response = C::timeout(timeout, call).await.map_err(|_| timeout_error(timeout))?.map_err(status_error)?;
        let window = response.metadata().contains_key(RECEIPTS_HEADER).then_some(window);
        Ok(AppendStream {
            input,
            out,
            rest,
            responses: response.into_inner(),
            in_flight: [bytes].into(),
            window,
            waiting_since: C::now(),
            timeout,
        })
    }

    /// Returns the stream of responses. Polling it also takes and sends requests.
    pub(super) fn responses(self) -> impl Stream<Item = AppendOutcome> + Send {
        stream::unfold(Some(self), async |appends| {
            let mut appends = appends?;
            let response = appends.next().await?;
            let appends = response.is_ok().then_some(appends);
            Some((response, appends))
        })
    }

    async fn next(&mut self) -> Option<AppendOutcome> {
        loop {
            let is_idle = self.in_flight.is_empty();
            let expects_response = !is_idle || self.out.is_none();
            let timeout = self.current_timeout();
            let can_send = self.rest.is_some() && self.window.as_ref().is_none_or(SendWindow::is_open);
            tokio::select! {
                biased;
                response = self.responses.message() => match self.on_response(response) {
                    PeerEvent::Progress => {}
                    PeerEvent::Response(response) => return Some(response),
                    PeerEvent::End => return None,
                },
                is_ready = sender_ready(&mut self.out), if can_send => self.send(is_ready),
                append = next_of(&mut self.input, is_idle), if self.rest.is_none() && self.input.is_some() => {
                    if let Err(e) = self.enqueue(append) {
                        return Some(Err(e));
                    }
                }
                () = C::sleep_until(self.waiting_since + timeout), if expects_response => return Some(Err(timeout_error(timeout))),
            }
        }
    }

    fn current_timeout(&self) -> Duration {
        let unconfirmed_bytes = if self.window.is_some() { 0 } else { self.in_flight.iter().sum::<usize>() };
        self.timeout + Duration::from_secs(unconfirmed_bytes as u64) / MIN_BYTES_PER_SECOND
    }

    fn on_response(&mut self, response: Result<Option<proto::AppendResponse>, Status>) -> PeerEvent {
        self.waiting_since = C::now();
        let response = match response {
            Ok(Some(response)) => response,
            Ok(None) => return PeerEvent::End,
            Err(status) => return PeerEvent::Response(Err(status_error(status))),
        };
        if let Some(window) = &mut self.window {
            window.on_ack(response.received, Instant::now());
            if response.body.is_empty() {
                return PeerEvent::Progress;
            }
        }
        self.in_flight.pop_front();
        PeerEvent::Response(decode_append_result(&response.body).map_err(|e| network_error(&e)))
    }

    /// Accepts openraft's next request, or records the end of its input.
    fn enqueue(&mut self, append: Option<AppendEntriesRequest<C>>) -> Result<(), RpcError> {
        if self.in_flight.is_empty() {
            self.waiting_since = C::now();
        }
        match append {
            Some(append) => {
                let body = encode_request(&append)?;
                self.in_flight.push_back(body.len());
                self.rest = Some(body);
            }
            None => (self.input, self.out) = (None, None),
        }
        Ok(())
    }

    /// Sends the next chunk. If the transport is closed, sending stops without an error, because the response stream
    /// reports the cause.
    fn send(&mut self, is_ready: bool) {
        let (Some(out), Some(mut rest), true) = (&mut self.out, self.rest.take(), is_ready) else {
            (self.input, self.out) = (None, None);
            return;
        };
        let chunk = match &mut self.window {
            Some(window) => {
                let chunk = rest.split_to(rest.len().min(window.chunk_size()));
                window.on_sent(chunk.len(), Instant::now());
                chunk
            }
            None => std::mem::take(&mut rest),
        };
        let more = !rest.is_empty();
        self.rest = more.then_some(rest);
        if out.start_send(proto::AppendRequest { body: chunk.into(), more }).is_err() {
            (self.input, self.out, self.rest) = (None, None, None);
        }
    }
}

enum PeerEvent {
    /// A receipt.
    Progress,
    Response(AppendOutcome),
    End,
}

fn encode_request(append: &AppendEntriesRequest<C>) -> Result<Bytes, RpcError> {
    encode(append).map(Bytes::from).map_err(|e| network_error(&e))
}

/// Waits until the transport can take a message. Returns false if it is closed.
pub(super) async fn sender_ready<M>(out: &mut Option<mpsc::Sender<M>>) -> bool {
    match out {
        Some(out) => poll_fn(|cx| out.poll_ready(cx)).await.is_ok(),
        None => false,
    }
}

async fn next_of<S>(input: &mut Option<Batcher<S>>, is_idle: bool) -> Option<AppendEntriesRequest<C>>
where
    S: Stream<Item = AppendEntriesRequest<C>> + Unpin,
{
    match input {
        Some(input) => input.next(is_idle).await,
        None => None,
    }
}
