//! The store as everybody on this manager sees it: reads from the local state, linearizable on request, and proposals that
//! find the leader wherever it is.

use crate::store_machine::decode_conflict;
use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use raft::{Member, Raft, RaftView, TokioRuntime};
use rpc::Channels;
use rpc::proto::cluster as pb;
use rpc::proto::cluster::cluster_client::ClusterClient;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use store::{Changes, ProposeError, ReadError, Snapshot, Store, StoreClient, Transaction};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::transport::Channel;

/// How long a write or a read waits for a leader. Docker's proposal timeout is 25 s with elections of 10 s; ours take one.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two looks for a leader when the view does not change by itself.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// For an answer that comes at once, or never.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How soon a connection to another manager that was lost is made again.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(10);
/// How long it holds what a leader said of the others. Every linearizable read asks anew.
const LAGGING_TTL: Duration = Duration::from_secs(30);

/// [`StoreClient`] over Raft.
pub(crate) struct RaftStore {
    raft: Raft<TokioRuntime>,
    views: watch::Receiver<RaftView>,
    store: Arc<Store>,
    channels: Channels,
    /// The question for a read index that is being prepared; readers that come meanwhile share it.
    next_read: Arc<Mutex<Option<SharedRead>>>,
    /// Held by the question that is under way.
    reading: Arc<tokio::sync::Mutex<()>>,
    /// Members that do not keep up, as the leader said with its last answer, and when.
    lagging: LaggingMembers,
}

type LaggingMembers = Arc<Mutex<Option<(Instant, BTreeSet<u64>)>>>;

type SharedRead = Shared<BoxFuture<'static, Result<u64, ReadError>>>;

/// A question to another manager without an answer that settles it.
enum Attempt<T> {
    Committed(T),
    /// It was not sent, or the asked one does not lead: ask again.
    Retry,
    /// It was sent, and nobody knows what came of it.
    Unknown(String),
}

// === impl RaftStore ===

impl RaftStore {
    pub(crate) fn new(
        raft: Raft<TokioRuntime>,
        views: watch::Receiver<RaftView>,
        store: Arc<Store>,
        channels: Channels,
    ) -> Arc<RaftStore> {
        let (next_read, reading, lagging) = Default::default();
        Arc::new(RaftStore { raft, views, store, channels, next_read, reading, lagging })
    }

    /// Whether the leader said of a member, when it was asked a moment ago, that it does not keep up.
    pub(crate) fn is_lagging(&self, raft_id: u64) -> bool {
        let cached = self.lagging.lock().unwrap_or_else(PoisonError::into_inner);
        cached.as_ref().is_some_and(|(at, lagging)| at.elapsed() < LAGGING_TTL && lagging.contains(&raft_id))
    }

    async fn propose_via_leader(&self, transaction: &Transaction) -> Result<u64, ProposeError> {
        let bytes = transaction.encode()?;
        let started = Instant::now();
        let deadline = started + LEADER_TIMEOUT;
        let mut views = self.views.clone();
        loop {
            let view = views.borrow_and_update().clone();
            let attempt = match view.leader_member() {
                Some((id, _)) if id == view.raft_id => {
                    control::check_state_quota(&self.store.snapshot(), transaction)?;
                    classify(self.raft.propose(bytes.clone(), time_left(deadline)).await)?
                }
                Some((_, member)) => self.propose_to(&member, bytes.clone(), deadline).await?,
                None => Attempt::Retry,
            };
            match attempt {
                Attempt::Committed(index) => return self.wait_applied(index, deadline).await,
                Attempt::Unknown(reason) => return Err(ProposeError::Unknown { reason }),
                Attempt::Retry if view.stopped.is_some() => return Err(ProposeError::NotManager),
                Attempt::Retry => {}
            }
            if Instant::now() >= deadline {
                return Err(ProposeError::NoLeader { waited: started.elapsed() });
            }
            wait_for_leader_change(&mut views, &view).await;
        }
    }

    async fn propose_to(&self, leader: &Member, bytes: Bytes, deadline: Instant) -> Result<Attempt<u64>, ProposeError> {
        let Some(mut client) = cluster_client(&self.channels, leader) else { return Ok(Attempt::Retry) };
        let request = pb::ProposeRequest { transaction: bytes.to_vec() };
        let response = match timeout_at(deadline, client.propose(request)).await {
            Err(_) => return Ok(Attempt::Unknown(format!("the leader at {} did not answer in time", leader.addr))),
            Ok(Err(status)) if rpc::not_sent(&status) => {
                self.channels.evict(&leader.addr);
                return Ok(Attempt::Retry);
            }
            Ok(Err(status)) => {
                self.channels.evict(&leader.addr);
                let reason = format!("the call to the leader at {} failed: {}", leader.addr, rpc::describe(&status));
                return Ok(Attempt::Unknown(reason));
            }
            Ok(Ok(response)) => response.into_inner(),
        };
        match response.outcome {
            Some(pb::propose_response::Outcome::Applied(index)) => Ok(Attempt::Committed(index)),
            Some(pb::propose_response::Outcome::Conflict(bytes)) => Err(conflict(&bytes)),
            Some(pb::propose_response::Outcome::NotLeader(_)) => Ok(Attempt::Retry),
            Some(pb::propose_response::Outcome::Unknown(reason)) => Ok(Attempt::Unknown(reason)),
            None => Ok(Attempt::Unknown("the leader's answer could not be understood".into())),
        }
    }

    /// The proposal is committed; waits until this manager has applied it too, so that its caller reads its own write.
    /// Being late does not unmake the commit.
    async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<u64, ProposeError> {
        if self.raft.wait_applied(index, time_left(deadline)).await.is_err() {
            tracing::debug!(index, "committed, but not applied here in time");
        }
        Ok(index)
    }

    /// Asks the leader, wherever it is, for an index that a linearizable read must have applied. A slow answer is waited for as long as
    /// nobody else leads: to ask again would take as long.
    async fn read_index(
        raft: Raft<TokioRuntime>,
        mut views: watch::Receiver<RaftView>,
        channels: Channels,
        cached: LaggingMembers,
        started: Instant,
    ) -> Result<u64, ReadError> {
        let confirmed = async {
            loop {
                let view = views.borrow_and_update().clone();
                let attempt = async {
                    match view.leader_member() {
                        Some((id, _)) if id == view.raft_id => {
                            raft.read_index(LEADER_TIMEOUT).await.ok().map(|index| (index, raft.lagging_members()))
                        }
                        Some((_, member)) => request_read_index(&channels, &member).await,
                        None => None,
                    }
                };
                let mut later = views.clone();
                let response = tokio::select! {
                    biased;
                    response = attempt => response,
                    _leader_changed = later.wait_for(|now| now.leader != view.leader) => None,
                };
                if let Some((index, lagging)) = response {
                    *cached.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), lagging));
                    return Ok(index);
                }
                if view.stopped.is_some() {
                    return Err(ReadError::NotManager);
                }
                wait_for_leader_change(&mut views, &view).await;
            }
        };
        let response = raft.adaptive_timeout(LEADER_TIMEOUT, confirmed).await;
        response.unwrap_or_else(|| Err(ReadError::NoLeader { waited: started.elapsed() }))
    }

    /// A question that is sent after this call began; shared by all readers that come before it is sent.
    fn shared_read_index(&self) -> SharedRead {
        let mut next = self.next_read.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(prepared) = next.as_ref() {
            return prepared.clone();
        }
        let (raft, views, channels) = (self.raft.clone(), self.views.clone(), self.channels.clone());
        let (reading, slot, lagging) = (self.reading.clone(), self.next_read.clone(), self.lagging.clone());
        let started = Instant::now();
        let request = async move {
            let guard = timeout_at(started + LEADER_TIMEOUT, reading.lock()).await;
            // From here on it is too late to share: what was acknowledged meanwhile may be missing in the answer.
            slot.lock().unwrap_or_else(PoisonError::into_inner).take();
            let _guard = guard.map_err(|_| ReadError::NoLeader { waited: started.elapsed() })?;
            Self::read_index(raft, views, channels, lagging, started).await
        };
        let request = request.boxed().shared();
        *next = Some(request.clone());
        request
    }
}

#[async_trait]
impl StoreClient for RaftStore {
    fn local(&self) -> Snapshot {
        self.store.snapshot()
    }

    async fn current(&self) -> Result<Snapshot, ReadError> {
        let started = Instant::now();
        let index = self.shared_read_index().await?;
        match self.raft.wait_applied(index, LEADER_TIMEOUT).await {
            Ok(()) => Ok(self.store.snapshot()),
            Err(raft::WaitError::Timeout { .. }) => Err(ReadError::NoLeader { waited: started.elapsed() }),
            Err(raft::WaitError::Stopped(_)) => Err(ReadError::NotManager),
        }
    }

    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        self.propose_via_leader(&transaction).await
    }

    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

/// The store as one term's leader sees it, for everything that a leader does of its own accord: the control loops, the
/// judgement of nodes, the changes of keys, of the root and of the managers. What it proposes is appended to this manager's log
/// in that term, or nowhere.
///
/// Its plans are made from what this leader knows. Handed to its successor, or to itself in a later term, they could meet plans
/// that were made there: twice as many tasks replaced as are allowed to be, a slot too many closed. The checks of a transaction
/// do not prevent that, because what two plans change may have no object in common. An entry of this term, however, stands
/// before the first entry of every later leader, and a new leader applies that one before it decides anything
/// ([`crate::leader`]). So each of these plans is known to all later ones, and none comes after them.
pub(crate) struct LeaderStore {
    store: Arc<RaftStore>,
    term: u64,
}

impl LeaderStore {
    pub(crate) fn new(store: Arc<RaftStore>, term: u64) -> LeaderStore {
        LeaderStore { store, term }
    }
}

#[async_trait]
impl StoreClient for LeaderStore {
    fn local(&self) -> Snapshot {
        self.store.local()
    }

    async fn current(&self) -> Result<Snapshot, ReadError> {
        self.store.current().await
    }

    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        let outcome = self.store.raft.propose_in_term(self.term, transaction.encode()?, LEADER_TIMEOUT).await;
        if matches!(outcome, Err(raft::ProposeError::NotLeader { .. })) {
            return Err(ProposeError::Deposed { term: self.term });
        }
        match classify(outcome)? {
            Attempt::Committed(index) => Ok(index),
            Attempt::Unknown(reason) => Err(ProposeError::Unknown { reason }),
            // The term may go on: a successor did not take over, or the majority is heard again.
            Attempt::Retry => Err(ProposeError::NoLeader { waited: Duration::ZERO }),
        }
    }

    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

/// Answers `Cluster.Propose`: proposes here, without looking elsewhere, so that no proposal travels twice.
pub(crate) async fn propose_locally(raft: &Raft<TokioRuntime>, transaction: Bytes) -> pb::ProposeResponse {
    use pb::propose_response::Outcome;
    let outcome = match raft.propose(transaction, LEADER_TIMEOUT).await {
        Ok(applied) if applied.response.is_empty() => Outcome::Applied(applied.index),
        Ok(applied) => Outcome::Conflict(applied.response.to_vec()),
        Err(raft::ProposeError::NotLeader { leader } | raft::ProposeError::NotAccepting { leader }) => {
            Outcome::NotLeader(not_leader(leader))
        }
        Err(raft::ProposeError::Stopped(_)) => Outcome::NotLeader(not_leader(None)),
        Err(raft::ProposeError::Unknown { reason }) => Outcome::Unknown(reason),
        // Every proposer checks the size before it sends.
        Err(e @ raft::ProposeError::TooLarge { .. }) => Outcome::Unknown(e.to_string()),
    };
    pb::ProposeResponse { outcome: Some(outcome) }
}

/// A client for the `Cluster` service of another manager; `None` when its entry in the Raft group is not one of ours.
pub(crate) fn cluster_client(channels: &Channels, member: &Member) -> Option<ClusterClient<Channel>> {
    let node = member.node_id.parse().ok()?;
    Some(rpc::cluster_client(channels.manager_node(&member.addr, &node).ok()?))
}

/// Keeps connections to the other managers: the next leader is one of them, and a handshake takes long where machines are short of CPU.
pub(crate) async fn stay_connected(channels: Channels, mut views: watch::Receiver<RaftView>) {
    loop {
        let view = views.borrow_and_update().clone();
        let others = view.nodes.iter().filter(|(id, _)| **id != view.raft_id && Some(**id) != view.leader);
        let calls = others.map(async |(_, member)| {
            // Who does not lead says so at once.
            let Some(mut client) = cluster_client(&channels, member) else { return };
            let _connected = timeout(CONNECT_TIMEOUT, client.read_index(pb::ReadIndexRequest {})).await;
        });
        futures::future::join_all(calls).await;
        let others = views.wait_for(|now| (&now.nodes, now.leader) != (&view.nodes, view.leader));
        if let Ok(Err(_stopped)) = timeout(RECONNECT_INTERVAL, others).await {
            return;
        }
    }
}

/// Who leads, for a caller that asked the wrong manager.
pub(crate) fn not_leader(leader: Option<(u64, Member)>) -> pb::NotLeader {
    pb::NotLeader { leader_addr: leader.map(|(_, m)| m.addr).unwrap_or_default() }
}

/// The index, and who does not keep up.
async fn request_read_index(channels: &Channels, leader: &Member) -> Option<(u64, BTreeSet<u64>)> {
    let mut client = cluster_client(channels, leader)?;
    match client.read_index(pb::ReadIndexRequest {}).await {
        Ok(response) => {
            let pb::ReadIndexResponse { outcome, behind: lagging } = response.into_inner();
            match outcome? {
                pb::read_index_response::Outcome::Index(index) => Some((index, lagging.into_iter().collect())),
                pb::read_index_response::Outcome::NotLeader(_) => None,
            }
        }
        Err(status) => {
            tracing::debug!(leader = leader.addr, error = rpc::describe(&status), "the leader gave no read index");
            None
        }
    }
}

/// What came of a proposal to this manager's own log.
fn classify(outcome: Result<raft::Applied, raft::ProposeError>) -> Result<Attempt<u64>, ProposeError> {
    match outcome {
        Ok(applied) if applied.response.is_empty() => Ok(Attempt::Committed(applied.index)),
        Ok(applied) => Err(conflict(&applied.response)),
        Err(raft::ProposeError::NotLeader { .. } | raft::ProposeError::NotAccepting { .. }) => Ok(Attempt::Retry),
        Err(raft::ProposeError::Unknown { reason }) => Ok(Attempt::Unknown(reason)),
        Err(raft::ProposeError::Stopped(_)) => Err(ProposeError::NotManager),
        Err(raft::ProposeError::TooLarge { bytes }) => Err(store::TransactionTooLarge { changes: 0, bytes }.into()),
    }
}

fn conflict(bytes: &[u8]) -> ProposeError {
    match decode_conflict(bytes) {
        Some(conflict) => conflict.into(),
        None => ProposeError::Unknown { reason: "the outcome was written by a newer release".into() },
    }
}

/// Until another leader is known than `seen`, or a moment has passed. Any change of the view would be too often: asking a
/// member that just refused changes its view.
async fn wait_for_leader_change(views: &mut watch::Receiver<RaftView>, seen: &RaftView) {
    let leadership = |v: &RaftView| (v.term, v.role, v.leader, v.stopped.is_some());
    let changed = views.wait_for(|now| leadership(now) != leadership(seen));
    let _either_is_fine = tokio::time::timeout(RETRY_INTERVAL, changed).await;
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
