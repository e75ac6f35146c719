//! The server side of the Raft transport: passes the gRPC requests of peers to the local member.

use super::TARGET_HEADER;
use super::fast_failover::StreamEndSignal;
use super::receipts::{ReceiveProgress, respond, wants_receipts};
use crate::handle::Raft;
use crate::peer::{PeerCall, PeerError};
use crate::types::{TypeConfig, decode};
use crate::wire::encode_append_result;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, stream};
use openraft::raft::AppendEntriesRequest;
use openraft_rt_tokio::TokioRuntime;
use rpc::proto::raft as proto;
use rpc::proto::raft::raft_server::{Raft as RaftRpc, RaftServer};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

/// The gRPC service for peers. The authorization layer has already restricted every method to managers of this cluster.
#[derive(Clone)]
pub struct RaftService {
    raft: Raft,
    /// Limits incoming snapshots to one at a time, because each is held in memory.
    installing: Arc<Semaphore>,
}

// === impl RaftService ===

impl RaftService {
    pub(crate) fn new(raft: Raft) -> RaftService {
        RaftService { raft, installing: Arc::new(Semaphore::new(1)) }
    }

    pub(crate) fn into_server(self) -> RaftServer<RaftService> {
        RaftServer::new(self)
            .max_decoding_message_size(crate::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(crate::MESSAGE_BYTES_MAX)
    }

    /// Rejects a call that is addressed to a different Raft ID. A node that rejoins gets a new Raft ID but may keep its
    /// address, and it must not respond to calls for its old ID.
    fn check_target<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let target = request.metadata().get(TARGET_HEADER).and_then(|v| v.to_str().ok()).unwrap_or("nobody");
        match target.parse() == Ok(self.raft.raft_id()) {
            true => Ok(()),
            false => Err(Status::failed_precondition(format!(
                "the request is for Raft id {target}, but its address now belongs to {} with Raft id {}",
                self.describe_node(),
                self.raft.raft_id()
            ))),
        }
    }

    /// Names this manager in an error for a peer. Its node ID and address are unknown until it is in the Raft group.
    fn describe_node(&self) -> String {
        let view = self.raft.view();
        match view.nodes.get(&view.raft_id) {
            Some(member) => format!("node {} ({})", member.node_id, member.addr),
            None => "another manager".to_owned(),
        }
    }

    /// Returns the interval between receipts, which are progress messages sent while a request is processed. The
    /// interval is short enough for several receipts to arrive within the peer's timeout.
    fn receipt_interval(&self) -> Duration {
        self.raft.config().append_timeout / 4
    }

    async fn call(&self, call: PeerCall) -> Result<Vec<u8>, Status> {
        self.raft.handle(call).await.map(Vec::from).map_err(|e| match e {
            PeerError::Unreachable(text) => Status::unavailable(text),
            PeerError::Failed(text) => Status::internal(text),
        })
    }

    async fn receive(
        &self,
        mut chunks: Streaming<proto::SnapshotChunk>,
        progress: watch::Sender<ReceiveProgress>,
    ) -> Result<PeerCall, Status> {
        let (limit, idle_timeout) = (self.raft.config().snapshot_bytes_max as u64, self.raft.config().snapshot_timeout);
        let mut state = Vec::new();
        let (mut header, mut total) = (None, 0);
        while let Some(chunk) = timeout(idle_timeout, chunks.message())
            .await
            .map_err(|_| Status::deadline_exceeded(format!("no Raft snapshot data received for {idle_timeout:?}")))??
        {
            if header.is_none() {
                header = Some(chunk.header);
                total = chunk.total_bytes;
            }
            if total > limit {
                return Err(Status::resource_exhausted(format!(
                    "a snapshot of {total} bytes exceeds the receiving manager's built-in limit of {limit} bytes"
                )));
            }
            if chunk.offset != state.len() as u64 || chunk.offset + chunk.data.len() as u64 > total {
                return Err(Status::invalid_argument(format!(
                    "unexpected Raft snapshot chunk at offset {} after {} of {total} bytes",
                    chunk.offset,
                    state.len()
                )));
            }
            if crc32c::crc32c(&chunk.data) != chunk.crc32c {
                return Err(Status::data_loss(format!(
                    "checksum mismatch in the received Raft snapshot at offset {}",
                    chunk.offset
                )));
            }
            state.extend_from_slice(&chunk.data);
            progress.send_replace(ReceiveProgress { bytes: state.len() as u64, requests: 1 });
        }
        match header {
            Some(header) if state.len() as u64 == total => {
                Ok(PeerCall::Snapshot { header: header.into(), state: Bytes::from(state) })
            }
            _ => Err(Status::invalid_argument(format!("got only {} of {total} Raft snapshot bytes", state.len()))),
        }
    }
}

#[tonic::async_trait]
impl RaftRpc for RaftService {
    type StreamAppendStream = BoxStream<'static, Result<proto::AppendResponse, Status>>;
    type InstallSnapshotStream = BoxStream<'static, Result<proto::SnapshotResponse, Status>>;

    async fn stream_append(
        &self,
        request: Request<Streaming<proto::AppendRequest>>,
    ) -> Result<Response<Self::StreamAppendStream>, Status> {
        self.check_target(&request)?;
        let (with_receipts, interval) = (wants_receipts(&request), self.receipt_interval());
        let (progress, progress_rx) = watch::channel(ReceiveProgress::default());
        let raft = self.raft.clone();
        let appends = stream::unfold((request.into_inner(), progress), next_append);
        // The end of a stream may mean that the leader has died. Heartbeat streams count too, because a follower of an
        // idle cluster may have no replication stream. An empty stream only tests the connection.
        let mut end_signal = None;
        let appends = appends.take_while(move |append| {
            end_signal.get_or_insert_with(|| StreamEndSignal(raft.stream_ends.clone()));
            std::future::ready(raft.admit_append(append).is_ok())
        });
        let responses = self.raft.inner.stream_append(appends).map(|response| {
            let result = response.map_err(|e| Status::unavailable(format!("Raft has stopped: {e}")))?;
            encode_append_result(result).map_err(|e| Status::internal(e.to_string()))
        });
        let message = |body, received| proto::AppendResponse { body, received };
        Ok(respond(with_receipts, interval, responses.boxed(), progress_rx, message))
    }

    async fn vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteResponse>, Status> {
        self.check_target(&request)?;
        let body = self.call(PeerCall::Vote(request.into_inner().body.into())).await?;
        Ok(Response::new(proto::VoteResponse { body }))
    }

    async fn pre_vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteResponse>, Status> {
        self.check_target(&request)?;
        let body = self.call(PeerCall::PreVote(request.into_inner().body.into())).await?;
        Ok(Response::new(proto::VoteResponse { body }))
    }

    async fn check(&self, request: Request<proto::CheckMessage>) -> Result<Response<proto::CheckMessage>, Status> {
        self.check_target(&request)?;
        let body = self.call(PeerCall::Check(request.into_inner().body.into())).await?;
        Ok(Response::new(proto::CheckMessage { body }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotChunk>>,
    ) -> Result<Response<Self::InstallSnapshotStream>, Status> {
        self.check_target(&request)?;
        let Ok(permit) = self.installing.clone().try_acquire_owned() else {
            return Err(Status::unavailable("the receiving manager is busy with another Raft snapshot"));
        };
        let (with_receipts, interval) = (wants_receipts(&request), self.receipt_interval());
        let (progress, progress_rx) = watch::channel(ReceiveProgress::default());
        let service = self.clone();
        let installed = async move {
            let _permit = permit;
            let call = service.receive(request.into_inner(), progress).await?;
            service.call(call).await
        };
        let message = |body, received| proto::SnapshotResponse { body, received };
        Ok(respond(with_receipts, interval, stream::once(installed).boxed(), progress_rx, message))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferLeaderRequest>,
    ) -> Result<Response<proto::TransferLeaderResponse>, Status> {
        self.check_target(&request)?;
        let body = self.call(PeerCall::TransferLeader(request.into_inner().body.into())).await?;
        Ok(Response::new(proto::TransferLeaderResponse { body }))
    }
}

type AppendSource = (Streaming<proto::AppendRequest>, watch::Sender<ReceiveProgress>);

/// Returns the next append, reassembled from its chunks. Returns `None` if the connection ends or a message is invalid.
async fn next_append(
    (mut from, progress): AppendSource,
) -> Option<(AppendEntriesRequest<TypeConfig<TokioRuntime>>, AppendSource)> {
    let mut body = Vec::new();
    loop {
        let chunk = match from.message().await {
            Ok(chunk) => chunk?,
            Err(status) => {
                tracing::debug!(%status, "a leader's stream ended");
                return None;
            }
        };
        progress.send_modify(|progress| {
            progress.bytes += chunk.body.len() as u64;
            progress.requests += u64::from(!chunk.more);
        });
        if body.len() + chunk.body.len() > crate::MESSAGE_BYTES_MAX {
            tracing::error!(
                max = crate::MESSAGE_BYTES_MAX,
                "a Raft replication request is too large: the leader may be running a different release"
            );
            return None;
        }
        match body.is_empty() {
            true => body = chunk.body,
            false => body.extend_from_slice(&chunk.body),
        }
        if !chunk.more {
            break;
        }
    }
    match decode("an append", &body) {
        Ok(append) => Some((append, (from, progress))),
        Err(e) => {
            tracing::error!(error = %e, "invalid Raft replication request: the leader may run a different release");
            None
        }
    }
}
