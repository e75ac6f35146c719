//! Runs Raft over a custom [`PeerTransport`], which the simulation uses instead of gRPC. The transport carries requests
//! between members ([`PeerCall`]) as opaque bytes.

use crate::acknowledgments::Acknowledgments;
use crate::check_quorum::{CheckQuorum, Lane};
use crate::config::RaftConfig;
use crate::disk_monitor::HUNG_AFTER;
use crate::types::{Member, Snapshot, SnapshotMeta, TypeConfig, Vote, decode, encode};
use crate::wire::decode_append_result;
use async_trait::async_trait;
use bytes::Bytes;
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::network::v2::RaftNetworkV2;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::TypeConfigExt as _;
use openraft::{OptionalSend, RaftNetworkFactory};
use openraft_rt::{AsyncRuntime, Select2};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

/// A request from one member to another. The bytes are openraft's messages, encoded as MessagePack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerCall {
    /// Log entries, or none for a heartbeat.
    Append(Bytes),
    /// A candidate asks for a vote.
    Vote(Bytes),
    /// A member asks whether it would get a vote.
    PreVote(Bytes),
    /// The leader asks a follower to take over.
    TransferLeader(Bytes),
    /// A member compares its log, state and disk with the recipient's.
    Check(Bytes),
    /// A whole snapshot.
    Snapshot {
        /// The leader's Raft vote (its term and ID) and the snapshot's log position.
        header: Bytes,
        /// The state.
        state: Bytes,
    },
}

/// An error for a request that got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The request did not reach the peer, as far as is known.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The request may have reached the peer, or the peer rejected it.
    #[error("{0}")]
    Failed(String),
}

/// Carries requests to other members. The receiver passes them to [`Raft::handle`](crate::Raft::handle).
#[async_trait]
pub trait PeerTransport: Send + Sync + 'static {
    /// Sends a request and waits for the response. The caller applies the timeout.
    async fn call(&self, target: u64, member: &Member, call: PeerCall) -> Result<Bytes, PeerError>;
}

/// The members' addresses, from the latest known membership. openraft does not create a new client when a member's
/// address changes, so every call looks the address up here.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerAddresses(Arc<Mutex<BTreeMap<u64, Member>>>);

/// The maximum number of stored addresses, far more than a group has members.
const MAX_PEER_ADDRESSES: usize = 256;

/// How long a candidate waits for a vote. The voter must sync it first, so the election timeout may be far too short.
pub(crate) const VOTE_TIMEOUT: Duration = HUNG_AFTER;

/// The state that a member shares with its transport.
#[derive(Clone)]
pub(crate) struct TransportState {
    pub(crate) addresses: PeerAddresses,
    pub(crate) check_quorum: Arc<CheckQuorum>,
    pub(crate) acknowledgments: Acknowledgments,
}

impl TransportState {
    pub(crate) fn new(config: &RaftConfig) -> TransportState {
        let check_quorum = Arc::new(CheckQuorum::new(config));
        TransportState {
            addresses: PeerAddresses::default(),
            check_quorum,
            acknowledgments: Acknowledgments::default(),
        }
    }
}

/// openraft's network implementation over a [`PeerTransport`].
pub(crate) struct PeerNetwork<RT> {
    transport: Arc<dyn PeerTransport>,
    shared: TransportState,
    runtime: PhantomData<fn() -> RT>,
}

/// A client for one member.
pub(crate) struct Peer<RT> {
    transport: Arc<dyn PeerTransport>,
    target: u64,
    lane: Lane,
    shared: TransportState,
    runtime: PhantomData<fn() -> RT>,
}

pub(crate) fn encode_header<RT: AsyncRuntime>(vote: &Vote<RT>, meta: &SnapshotMeta<RT>) -> std::io::Result<Vec<u8>> {
    encode(&(vote, meta))
}

pub(crate) fn decode_header<RT: AsyncRuntime>(bytes: &[u8]) -> std::io::Result<(Vote<RT>, SnapshotMeta<RT>)> {
    decode("a snapshot's header", bytes)
}

impl From<std::io::Error> for PeerError {
    fn from(error: std::io::Error) -> PeerError {
        PeerError::Failed(error.to_string())
    }
}

// === impl PeerAddresses ===

impl PeerAddresses {
    /// Records one member's address.
    pub(crate) fn insert(&self, id: u64, member: &Member) {
        self.0.lock().insert(id, member.clone());
    }

    /// Records the addresses of `members`. Other stored addresses are kept, because they may belong to a newer
    /// membership that is not applied yet. They are dropped only once the map exceeds `MAX_PEER_ADDRESSES`.
    pub(crate) fn insert_all<'a>(&self, members: impl Iterator<Item = (&'a u64, &'a Member)>) {
        let mut addresses = self.0.lock();
        if addresses.len() > MAX_PEER_ADDRESSES {
            addresses.clear();
        }
        addresses.extend(members.map(|(id, member)| (*id, member.clone())));
    }

    /// Looks up a member.
    pub(crate) fn get(&self, id: u64) -> Option<Member> {
        self.0.lock().get(&id).cloned()
    }
}

// === impl PeerNetwork ===

impl<RT: AsyncRuntime> PeerNetwork<RT> {
    pub(crate) fn new(transport: Arc<dyn PeerTransport>, shared: TransportState) -> PeerNetwork<RT> {
        PeerNetwork { transport, shared, runtime: PhantomData }
    }

    fn peer(&self, target: u64, member: &Member, lane: Lane) -> Peer<RT> {
        self.shared.addresses.insert(target, member);
        let shared = self.shared.clone();
        Peer { transport: self.transport.clone(), target, lane, shared, runtime: PhantomData }
    }
}

impl<RT: AsyncRuntime> RaftNetworkFactory<TypeConfig<RT>> for PeerNetwork<RT> {
    type Network = Peer<RT>;

    async fn new_client(&mut self, target: u64, node: &Member) -> Peer<RT> {
        self.peer(target, node, Lane::Bulk)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Peer<RT> {
        self.peer(target, node, Lane::Heartbeat)
    }
}

// === impl Peer ===

type Rpc<RT> = RPCError<TypeConfig<RT>>;

impl<RT: AsyncRuntime> Peer<RT> {
    async fn exchange<R: DeserializeOwned>(&self, limit: Duration, call: PeerCall) -> Result<R, Rpc<RT>> {
        Ok(decode("a peer's response", &self.send(limit, call).await?).map_err(|e| NetworkError::new(&e))?)
    }

    async fn send(&self, limit: Duration, call: PeerCall) -> Result<Bytes, Rpc<RT>> {
        let Some(member) = self.shared.addresses.get(self.target) else {
            return Err(RPCError::Unreachable(Unreachable::from_string("the peer is no longer in the Raft group")));
        };
        let response = self.transport.call(self.target, &member, call);
        match TypeConfig::<RT>::timeout(limit, response).await {
            Ok(Ok(bytes)) => Ok(bytes),
            Ok(Err(e @ PeerError::Unreachable(_))) => Err(RPCError::Unreachable(Unreachable::new(&e))),
            Ok(Err(e @ PeerError::Failed(_))) => Err(RPCError::Network(NetworkError::new(&e))),
            Err(_) => Err(RPCError::Network(NetworkError::from_string(format!("no answer within {limit:?}")))),
        }
    }

    fn body<T: Serialize>(&self, message: &T) -> Result<Bytes, Rpc<RT>> {
        encode(message).map(Bytes::from).map_err(|e| RPCError::Network(NetworkError::new(&e)))
    }
}

impl<RT: AsyncRuntime> RaftNetworkV2<TypeConfig<RT>> for Peer<RT> {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig<RT>>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig<RT>>, Rpc<RT>> {
        let term = rpc.vote.leader_id.term;
        self.shared.check_quorum.allows(term, self.target, self.lane).map_err(|e| Unreachable::new(&e))?;
        let observe = self.shared.acknowledgments.observer::<RT>(self.target, term);
        let response = self.send(option.hard_ttl(), PeerCall::Append(self.body(&rpc)?)).await?;
        Ok(decode_append_result::<RT>(&response).inspect(observe).map_err(|e| NetworkError::new(&e))?)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig<RT>>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig<RT>>, Rpc<RT>> {
        let call = PeerCall::Vote(encode(&rpc).map_err(|e| NetworkError::new(&e))?.into());
        Ok(self.shared.acknowledgments.screen_vote(self.target, self.exchange(VOTE_TIMEOUT, call).await?))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig<RT>>, Rpc<RT>> {
        let call = PeerCall::PreVote(encode(&rpc).map_err(|e| NetworkError::new(&e))?.into());
        Ok(self.shared.acknowledgments.screen_vote(self.target, self.exchange(option.hard_ttl(), call).await?))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig<RT>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig<RT>>, Rpc<RT>> {
        let call = PeerCall::TransferLeader(self.body(&req)?);
        self.exchange(option.hard_ttl(), call).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<RT>,
        snapshot: Snapshot<RT>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig<RT>>, StreamingError<TypeConfig<RT>>> {
        let header =
            encode_header::<RT>(&vote, &snapshot.meta).map_err(|e| StreamingError::Network(NetworkError::new(&e)))?;
        let call = PeerCall::Snapshot { header: header.into(), state: snapshot.snapshot };
        let sent = Box::pin(self.exchange(option.hard_ttl(), call));
        match TypeConfig::<RT>::select2(Box::pin(cancel), sent).await {
            Select2::First(closed) => Err(StreamingError::Closed(closed)),
            Select2::Second(response) => Ok(response?),
        }
    }
}
