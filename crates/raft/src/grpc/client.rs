//! The client side of the Raft transport: openraft's network traits implemented over gRPC.

use super::append_stream::AppendStream;
use super::error::{C, RpcError, network_error, status_error, timeout_error};
use super::heartbeat_stream::HeartbeatStream;
use super::{Dial, RECEIPTS_HEADER, TARGET_HEADER, snapshots};
use crate::check_quorum::Lane;
use crate::config::RaftConfig;
use crate::peer::{TransportState, VOTE_TIMEOUT};
use crate::peer_checks::ReportSender;
use crate::types::{Member, Snapshot, Vote, decode, encode};
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::network::v2::RaftNetworkV2;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::TypeConfigExt as _;
use openraft::{OptionalSend, RaftNetworkFactory};
use openraft_rt_tokio::TokioRuntime;
use parking_lot::Mutex;
use rpc::proto::raft as proto;
use rpc::proto::raft::raft_client::RaftClient;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The maximum number of cached channels, far more than a group has members.
const MAX_CACHED_CHANNELS: usize = 256;

/// openraft's network implementation over gRPC. Clones share their channels.
#[derive(Clone)]
pub(crate) struct GrpcNetwork {
    append_timeout: Duration,
    snapshot_timeout: Duration,
    shared: TransportState,
    channels: ChannelCache,
    /// See `Raft::announce_commit`.
    pub(super) awaited_commit: watch::Sender<u64>,
}

/// The open channels to other members. All [`GrpcPeer`] clients on this node share them.
#[derive(Clone)]
struct ChannelCache {
    dial: Arc<dyn Dial>,
    open: Arc<Mutex<ChannelMap>>,
}

type ChannelMap = BTreeMap<(u64, Lane), (Member, u64, Channel)>;

/// A client for one member.
pub(crate) struct GrpcPeer {
    target: u64,
    lane: Lane,
    shared: TransportState,
    channels: ChannelCache,
    append_timeout: Duration,
    snapshot_timeout: Duration,
    awaited_commit: watch::Receiver<u64>,
    heartbeats: Option<(Route, HeartbeatStream)>,
    /// Whether the last snapshot transfer failed.
    snapshot_failed: bool,
}

/// The member and the [`Dial::generation`] for which a stream was opened.
type Route = (Option<Member>, u64);

/// The result of connecting to a member.
pub(super) enum ConnectOutcome {
    Connected,
    /// Nothing listens at the member's address.
    Refused,
    TimedOut,
    Failed,
}

fn is_connection_refused(status: &Status) -> bool {
    std::iter::successors(std::error::Error::source(status), |error| error.source())
        .filter_map(|error| error.downcast_ref::<std::io::Error>())
        .any(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}

// === impl GrpcNetwork ===

impl GrpcNetwork {
    pub(crate) fn new(config: &RaftConfig, dial: Arc<dyn Dial>, shared: TransportState) -> GrpcNetwork {
        let RaftConfig { append_timeout, snapshot_timeout, .. } = *config;
        GrpcNetwork {
            append_timeout,
            snapshot_timeout,
            shared,
            channels: ChannelCache { dial, open: Arc::default() },
            awaited_commit: watch::Sender::new(0),
        }
    }

    fn peer(&self, target: u64, member: &Member, lane: Lane) -> GrpcPeer {
        self.shared.addresses.insert(target, member);
        let (shared, channels) = (self.shared.clone(), self.channels.clone());
        let GrpcNetwork { append_timeout, snapshot_timeout, .. } = *self;
        GrpcPeer {
            target,
            lane,
            shared,
            channels,
            append_timeout,
            snapshot_timeout,
            awaited_commit: self.awaited_commit.subscribe(),
            heartbeats: None,
            snapshot_failed: false,
        }
    }

    pub(super) fn report_sender(self) -> ReportSender {
        Box::new(move |target, member, report| {
            // The caller's address may be outdated, and must not replace a known one.
            let peer = self.peer(target, &self.shared.addresses.get(target).unwrap_or(member), Lane::Heartbeat);
            Box::pin(async move {
                let (mut client, request) =
                    (peer.client().ok()?, peer.request(proto::CheckMessage { body: report.into() }));
                let response = tokio::time::timeout(peer.append_timeout, client.check(request)).await.ok()?.ok()?;
                Some(response.into_inner().body.into())
            })
        })
    }

    /// Drops the channels to former members, whose Raft IDs are never used again. Calls in flight continue.
    pub(super) fn retain_channels(&self, is_member: impl Fn(&u64) -> bool) {
        self.channels.open.lock().retain(|(id, _), _| is_member(id));
    }

    /// Connects to a member, unless the connections already exist.
    pub(super) async fn connect(&self, target: u64, member: &Member) -> ConnectOutcome {
        for lane in [Lane::Bulk, Lane::Heartbeat] {
            let peer = self.peer(target, member, lane);
            let Ok(mut client) = peer.client() else { return ConnectOutcome::Failed };
            // Channels connect on first use, so make a call. An empty append stream has no effect on the peer.
            let empty = peer.request(stream::empty::<proto::AppendRequest>());
            match tokio::time::timeout(self.append_timeout, client.stream_append(empty)).await {
                Ok(Ok(_)) => {}
                Ok(Err(status)) if is_connection_refused(&status) => return ConnectOutcome::Refused,
                Ok(Err(_)) => return ConnectOutcome::Failed,
                Err(_) => return ConnectOutcome::TimedOut,
            }
        }
        ConnectOutcome::Connected
    }
}

impl RaftNetworkFactory<C> for GrpcNetwork {
    type Network = GrpcPeer;

    async fn new_client(&mut self, target: u64, node: &Member) -> GrpcPeer {
        self.peer(target, node, Lane::Bulk)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> GrpcPeer {
        self.peer(target, node, Lane::Heartbeat)
    }
}

// === impl ChannelCache ===

impl ChannelCache {
    fn generation(&self) -> u64 {
        self.dial.generation().map_or(0, |g| *g.borrow())
    }

    fn get(&self, target: u64, member: Member, lane: Lane) -> Result<Channel, String> {
        let generation = self.generation();
        let mut open = self.open.lock();
        if let Some((known, cached_generation, channel)) = open.get(&(target, lane))
            && (known, *cached_generation) == (&member, generation)
        {
            return Ok(channel.clone());
        }
        let channel = self.dial.channel(target, &member).map_err(|e| {
            tracing::error!(target, addr = member.addr, error = %e, "cannot dial a manager");
            format!("cannot dial {}: {e}", member.addr)
        })?;
        if open.len() >= MAX_CACHED_CHANNELS {
            open.clear();
        }
        open.insert((target, lane), (member, generation, channel.clone()));
        Ok(channel)
    }
}

/// Resolves when [`Dial::generation`] changes, which means that existing channels must be replaced because their TLS
/// certificate was renewed.
fn generation_changed(dial: &dyn Dial) -> impl Future<Output = ()> + Send + 'static {
    let mut generation = dial.generation();
    generation.iter_mut().for_each(watch::Receiver::mark_unchanged);
    async move {
        let changed = match &mut generation {
            Some(generation) => generation.changed().await.is_ok(),
            None => false,
        };
        if !changed {
            std::future::pending().await
        }
    }
}

// === impl GrpcPeer ===

impl GrpcPeer {
    fn client(&self) -> Result<RaftClient<Channel>, RpcError> {
        let unreachable = |text: String| RPCError::Unreachable(Unreachable::from_string(text));
        let member =
            self.shared.addresses.get(self.target).ok_or_else(|| {
                unreachable(format!("the manager with Raft id {} has left the Raft group", self.target))
            })?;
        let channel = self.channels.get(self.target, member, self.lane).map_err(unreachable)?;
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(crate::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(crate::MESSAGE_BYTES_MAX))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(TARGET_HEADER, MetadataValue::from(self.target));
        request
    }

    fn request_with_receipts<T>(&self, message: T) -> Request<T> {
        let mut request = self.request(message);
        request.metadata_mut().insert(RECEIPTS_HEADER, MetadataValue::from_static("1"));
        request
    }

    /// Sends a heartbeat, reusing the previous heartbeat's stream if it still works. The caller applies the timeout.
    async fn heartbeat(&mut self, append: AppendEntriesRequest<C>) -> Result<AppendResult<C>, RpcError> {
        let message = proto::AppendRequest { body: encode(&append).map_err(|e| network_error(&e))?, more: false };
        let route = (self.shared.addresses.get(self.target), self.channels.generation());
        let reused = match self.heartbeats.take() {
            Some((opened_for, stream)) if opened_for == route => stream.send(message.clone()).await.ok(),
            _ => None,
        };
        let (response, stream) = match reused {
            Some(exchange) => exchange,
            None => HeartbeatStream::open(self.client()?, |requests| self.request(requests), message).await?,
        };
        // The peer ends the stream after a rejection.
        self.heartbeats = response.is_ok().then_some((route, stream));
        Ok(response)
    }

    async fn unary<B: DeserializeOwned, R>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<tonic::Response<R>, Status>> + Send,
        body: impl FnOnce(R) -> Vec<u8>,
    ) -> Result<B, RpcError> {
        let response = C::timeout(limit, call).await.map_err(|_| timeout_error(limit))?.map_err(status_error)?;
        decode("a peer's response", &body(response.into_inner())).map_err(|e| network_error(&e))
    }
}

impl RaftNetworkV2<C> for GrpcPeer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RpcError> {
        let response = self.stream_append(stream::iter([rpc]), option).await?.next().await;
        response.ok_or_else(|| Unreachable::from_string("the peer closed the stream without a response"))?
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<C>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // Wait for the first request before dialing, because openraft implements its retry backoff by delaying that
            // request. Dialing first would retry an unreachable peer, and log each failure, in a busy loop.
            let mut input = input;
            let Some(first) = input.next().await else { return Ok(Box::pin(stream::empty()) as BoxStream<'s, _>) };
            // Pause appends if this leader has lost its majority. Checking once per stream is enough, because openraft
            // calls `stream_append` again for every heartbeat and retry. A replication stream that is already open has
            // nothing to send, because the log does not grow without a majority.
            let term = first.vote.leader_id.term;
            self.shared.check_quorum.allows(term, self.target, self.lane).map_err(|e| Unreachable::new(&e))?;
            let observe = self.shared.acknowledgments.observer::<TokioRuntime>(self.target, term);
            if self.lane == Lane::Heartbeat {
                let limit = self.append_timeout;
                let response =
                    tokio::time::timeout(limit, self.heartbeat(first)).await.map_err(|_| timeout_error(limit))??;
                observe(&response);
                return Ok(Box::pin(stream::iter([Ok::<_, RpcError>(response)])) as BoxStream<'s, _>);
            }
            // End the stream when its channel must be replaced. openraft sends the remaining requests on the next
            // stream. Subscribe before `self.client()` selects the channel, so that no generation change is missed.
            let input = input.take_until(Box::pin(generation_changed(&*self.channels.dial)));
            let request = |requests| self.request_with_receipts(requests);
            let (client, awaited) = (self.client()?, self.awaited_commit.clone());
            let appends = AppendStream::open(client, request, first, input, awaited, self.append_timeout).await?;
            Ok(Box::pin(appends.responses().inspect_ok(observe)) as BoxStream<'s, _>)
        })
    }

    async fn vote(&mut self, rpc: VoteRequest<C>, _option: RPCOption) -> Result<VoteResponse<C>, RpcError> {
        let mut client = self.client()?;
        let request = self.request(proto::VoteRequest { body: encode(&rpc).map_err(|e| network_error(&e))? });
        let response = self.unary(VOTE_TIMEOUT, client.vote(request), |r: proto::VoteResponse| r.body).await?;
        Ok(self.shared.acknowledgments.screen_vote(self.target, response))
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RpcError> {
        let mut client = self.client()?;
        let request = self.request(proto::VoteRequest { body: encode(&rpc).map_err(|e| network_error(&e))? });
        let response = self.unary(option.hard_ttl(), client.pre_vote(request), |r: proto::VoteResponse| r.body).await?;
        Ok(self.shared.acknowledgments.screen_vote(self.target, response))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RpcError> {
        let mut client = self.client()?;
        let request = self.request(proto::TransferLeaderRequest { body: encode(&req).map_err(|e| network_error(&e))? });
        let call = client.transfer_leader(request);
        self.unary(option.hard_ttl(), call, |r: proto::TransferLeaderResponse| r.body).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<TokioRuntime>,
        snapshot: Snapshot<TokioRuntime>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let header =
            crate::peer::encode_header::<TokioRuntime>(&vote, &snapshot.meta).map_err(|e| network_error(&e))?;
        let client = self.client()?;
        let sent = snapshots::send(
            client,
            |m| self.request_with_receipts(m),
            header,
            snapshot.snapshot,
            self.snapshot_timeout,
        );
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            response = sent => response,
        };
        // openraft retries frequently and logs nothing, so log the first failure of each series.
        let failed_before = std::mem::replace(&mut self.snapshot_failed, response.is_err());
        if !failed_before && let Err(error) = &response {
            let addr = self.shared.addresses.get(self.target).map(|member| member.addr).unwrap_or_default();
            // A peer's rejection is also `Unreachable` (see `status_error`), so log only the cause.
            let cause = match error {
                RPCError::Unreachable(unreachable) => std::error::Error::source(unreachable),
                RPCError::Network(network) => std::error::Error::source(network),
                _ => None,
            };
            let error = cause.map_or_else(|| error.to_string(), |cause| cause.to_string());
            tracing::warn!(addr, %error, "failed to send a Raft snapshot to a manager; retrying");
        }
        Ok(decode("a peer's response", &response?).map_err(|e| network_error(&e))?)
    }
}
