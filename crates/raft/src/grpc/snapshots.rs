//! Sends a snapshot to a peer in chunks. The peer replies with receipts, which are messages that report how many bytes
//! it has received. The sender uses them to match its rate to the available bandwidth.

use super::RECEIPTS_HEADER;
use super::append_stream::sender_ready;
use super::error::{RpcError, status_error, timeout_error};
use super::send_window::SendWindow;
use bytes::Bytes;
use futures::channel::mpsc;
use openraft::errors::{RPCError, Unreachable};
use rpc::proto::raft as proto;
use rpc::proto::raft::raft_client::RaftClient;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

type Chunks = mpsc::Receiver<proto::SnapshotChunk>;

/// How long to wait for the peer to accept the call. A peer that supports receipts accepts immediately. A peer without
/// receipts responds only at the end of the transfer. If this timeout expires, the sender assumes that the peer does
/// not support receipts.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The chunk size for a peer without receipts.
const CHUNK_BYTES: usize = 64 << 10;

/// Sends a snapshot and returns the peer's response. The transfer has no overall limit; it fails only after
/// `idle_timeout` without progress.
pub(super) async fn send(
    mut client: RaftClient<Channel>,
    request: impl FnOnce(Chunks) -> Request<Chunks>,
    header: Vec<u8>,
    state: Bytes,
    idle_timeout: Duration,
) -> Result<Vec<u8>, RpcError> {
    let (out, chunks) = mpsc::channel(0);
    let mut out = Some(out);
    let mut call = pin!(client.install_snapshot(request(chunks)));
    let mut responses = None;
    let (total, mut rest, mut header) = (state.len(), state, Some(header));
    // `None` for a peer without receipts.
    let mut window = Some(SendWindow::new());
    let started = Instant::now();
    let mut last_progress = started;
    loop {
        let open = window.as_ref().is_none_or(SendWindow::is_open);
        tokio::select! {
            biased;
            accepted = &mut call, if responses.is_none() => {
                let accepted = accepted.map_err(status_error)?;
                window = window.filter(|_| accepted.metadata().contains_key(RECEIPTS_HEADER));
                responses = Some(accepted.into_inner());
            }
            response = next_response(&mut responses), if responses.is_some() => match response.map_err(status_error)? {
                Some(response) if response.body.is_empty() => {
                    last_progress = Instant::now();
                    if let Some(window) = &mut window {
                        window.on_ack(response.received, last_progress);
                    }
                }
                Some(response) => return Ok(response.body),
                None => {
                    let text = "the peer closed the stream without a response";
                    return Err(RPCError::Unreachable(Unreachable::from_string(text)));
                }
            },
            is_ready = sender_ready(&mut out), if out.is_some() && open => {
                let offset = total - rest.len();
                let chunk_size = window.as_ref().map_or(CHUNK_BYTES, SendWindow::chunk_size);
                let data = rest.split_to(rest.len().min(chunk_size));
                match &mut window {
                    Some(window) => window.on_sent(data.len(), Instant::now()),
                    // This peer sends no receipts. The transport is ready for more data, which shows that the peer has
                    // read earlier data.
                    None => last_progress = Instant::now(),
                }
                let chunk = proto::SnapshotChunk {
                    header: header.take().unwrap_or_default(),
                    total_bytes: if offset == 0 { total as u64 } else { 0 },
                    offset: offset as u64,
                    crc32c: crc32c::crc32c(&data),
                    data: data.into(),
                };
                let sent = is_ready && out.as_mut().is_some_and(|out| out.start_send(chunk).is_ok());
                // If the transport is closed, the response reports why.
                out = out.filter(|_| sent && !rest.is_empty());
            }
            () = sleep_until(started + ACCEPT_TIMEOUT), if responses.is_none() && window.is_some() => window = None,
            () = sleep_until(last_progress + idle_timeout) => return Err(timeout_error(idle_timeout)),
        }
    }
}

async fn next_response(
    responses: &mut Option<Streaming<proto::SnapshotResponse>>,
) -> Result<Option<proto::SnapshotResponse>, Status> {
    match responses {
        Some(responses) => responses.message().await,
        None => Ok(None),
    }
}
