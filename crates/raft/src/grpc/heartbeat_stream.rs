//! The leader's side of a stream that carries one heartbeat at a time.
//!
//! openraft requests a new stream for each heartbeat, but opening a gRPC stream is more work for both sides than
//! handling the heartbeat. The transport therefore keeps one stream open and reuses it.
//!
//! The leader uses heartbeat responses to confirm linearizable reads, so a late response must never be mistaken for the
//! response to a newer heartbeat. The future that sends a heartbeat therefore owns the stream until the response
//! arrives, and canceling that future closes the stream.

use super::error::{C, RpcError, network_error, status_error};
use crate::wire::decode_append_result;
use futures::channel::mpsc;
use openraft::raft::AppendResult;
use rpc::proto::raft as proto;
use rpc::proto::raft::raft_client::RaftClient;
use std::io;
use tonic::transport::Channel;
use tonic::{Request, Streaming};

type Requests = mpsc::Receiver<proto::AppendRequest>;
/// The response to a heartbeat, and the stream for the next one.
type Exchange = Result<(AppendResult<C>, HeartbeatStream), RpcError>;

/// An open stream with no heartbeat in flight.
pub(super) struct HeartbeatStream {
    requests: mpsc::Sender<proto::AppendRequest>,
    responses: Streaming<proto::AppendResponse>,
}

impl HeartbeatStream {
    /// Sends a heartbeat on a new stream.
    pub(super) async fn open(
        mut client: RaftClient<Channel>,
        request: impl FnOnce(Requests) -> Request<Requests>,
        heartbeat: proto::AppendRequest,
    ) -> Exchange {
        let (mut requests, receiver) = mpsc::channel(1);
        requests.start_send(heartbeat).map_err(|_| closed())?;
        let responses = client.stream_append(request(receiver)).await.map_err(status_error)?.into_inner();
        HeartbeatStream { requests, responses }.receive().await
    }

    /// Sends the next heartbeat.
    pub(super) async fn send(mut self, heartbeat: proto::AppendRequest) -> Exchange {
        self.requests.start_send(heartbeat).map_err(|_| closed())?;
        self.receive().await
    }

    async fn receive(mut self) -> Exchange {
        let response = self.responses.message().await.map_err(status_error)?.ok_or_else(closed)?;
        Ok((decode_append_result(&response.body).map_err(|e| network_error(&e))?, self))
    }
}

fn closed() -> RpcError {
    network_error(&io::Error::other("the other manager closed the Raft heartbeat stream"))
}
