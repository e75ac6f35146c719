//! The store that all components of a manager use. Reads are local unless the caller asks for a linearizable read.
//! Writes (proposals) are forwarded to the leader.

use crate::storage::store_machine::decode_conflict;
use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use raft::{Member, Raft, RaftView, TokioRuntime};
use rpc::Channels;
use rpc::proto::cluster as pb;
use rpc::proto::cluster::cluster_client::ClusterClient;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use store::{Changes, ProposeError, ReadError, Snapshot, Store, StoreClient, Transaction};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::transport::Channel;

/// How long a write or a read waits for a leader. This is shorter than Docker's 25 s, because elections are faster:
/// about 1 s in Swarmlite, and 10 s in Docker.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before retrying a request, unless the leader changes sooner.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// The timeout for the request that [`stay_connected`] sends. A reachable follower responds immediately.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval for re-establishing lost connections to other managers.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(10);
/// How long this manager caches the leader's list of lagging (unresponsive or stalled) Raft members. Every linearizable
/// read refreshes it.
const LAGGING_TTL: Duration = Duration::from_secs(30);

/// [`StoreClient`] over Raft.
pub(crate) struct RaftStore {
    raft: Raft<TokioRuntime>,
    views: watch::Receiver<RaftView>,
    store: Arc<Store>,
    channels: Channels,
    /// A random number that is new for every start of the manager, from which its epochs are derived.
    run: u64,
    /// The read index request that has not been sent yet. Readers that arrive in the meantime share it.
    next_read: Arc<Mutex<Option<SharedRead>>>,
    /// Locked while a read index request is in flight, so that only one is sent at a time.
    reading: Arc<tokio::sync::Mutex<()>>,
    lagging: Arc<Mutex<LaggingMembers>>,
}

/// The lagging members in the leader's last response, each with the times of the first and the last response that had it.
#[derive(Default)]
struct LaggingMembers(BTreeMap<u64, (Instant, Instant)>);

impl LaggingMembers {
    fn lag(&self, raft_id: u64) -> Option<Duration> {
        self.0.get(&raft_id).filter(|(_, last)| last.elapsed() < LAGGING_TTL).map(|(first, last)| *last - *first)
    }

    fn record(&mut self, members: BTreeSet<u64>) {
        let now = Instant::now();
        let first = |id: u64| self.lag(id).map_or(now, |_| self.0[&id].0);
        self.0 = members.into_iter().map(|id| (id, (first(id), now))).collect();
    }
}

type SharedRead = Shared<BoxFuture<'static, Result<u64, ReadError>>>;

/// The outcome of one attempt to propose.
enum Attempt<T> {
    Committed(T),
    /// The proposal was not sent, or the target is not the leader. It is safe to retry.
    Retry,
    /// The proposal was sent, and its outcome is unknown.
    Unknown(String),
}

// === impl RaftStore ===

impl RaftStore {
    pub(crate) fn new(
        raft: Raft<TokioRuntime>,
        views: watch::Receiver<RaftView>,
        store: Arc<Store>,
        channels: Channels,
        run: u64,
    ) -> Arc<RaftStore> {
        let (next_read, reading, lagging) = Default::default();
        Arc::new(RaftStore { raft, views, store, channels, run, next_read, reading, lagging })
    }

    /// Adds this leader's [`model::Epoch`] to an encoded transaction. A leader that restarts may continue its term, so
    /// the term alone would not tell a restored machine from the original.
    fn stamp(&self, transaction: &[u8]) -> Bytes {
        Transaction::stamp(transaction, self.run.wrapping_add(self.views.borrow().term).max(1))
    }

    /// Returns for how long the leader has been reporting a member as lagging, if it recently did.
    pub(crate) fn lag(&self, raft_id: u64) -> Option<Duration> {
        self.lagging.lock().unwrap_or_else(PoisonError::into_inner).lag(raft_id)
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
                    classify(self.raft.propose(self.stamp(&bytes), time_left(deadline)).await)?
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
            None => Ok(Attempt::Unknown("invalid response from the leader".into())),
        }
    }

    /// Waits until this manager has applied a committed proposal, so that the caller reads its own write. Returns `Ok`
    /// even after a timeout, because the proposal is already committed.
    async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<u64, ProposeError> {
        if self.raft.wait_applied(index, time_left(deadline)).await.is_err() {
            tracing::debug!(index, "timed out waiting for this manager to apply a committed change");
        }
        Ok(index)
    }

    /// Asks the current leader for the read index: the log index that this manager must apply before it serves a
    /// linearizable read. A slow request is not retried unless the leader changes, because a retry would take just as
    /// long.
    async fn read_index(
        raft: Raft<TokioRuntime>,
        mut views: watch::Receiver<RaftView>,
        channels: Channels,
        cached: Arc<Mutex<LaggingMembers>>,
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
                        Some((_, member)) => request_read_index(&raft, &channels, &member).await,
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
                    cached.lock().unwrap_or_else(PoisonError::into_inner).record(lagging);
                    return Ok(index);
                }
                // The views end before Raft stops, when the manager shuts down.
                if view.stopped.is_some() || views.has_changed().is_err() {
                    return Err(ReadError::NotManager);
                }
                wait_for_leader_change(&mut views, &view).await;
            }
        };
        let response = raft.adaptive_timeout(LEADER_TIMEOUT, confirmed).await;
        response.unwrap_or_else(|| Err(ReadError::NoLeader { waited: started.elapsed() }))
    }

    /// Returns the next read index request. The request is sent only after this call, so its response covers every
    /// write acknowledged so far. All readers that arrive before the request is sent share it.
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
            // The request is about to be sent, so stop sharing it with new readers. Its response may miss writes that
            // are acknowledged after this point.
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
            Ok(()) if self.raft.state_loss().is_some() || self.raft.differs_from_leader() => Err(ReadError::NotManager),
            Ok(()) => Ok(self.store.snapshot()),
            Err(raft::WaitError::Timeout { .. }) => Err(ReadError::NoLeader { waited: started.elapsed() }),
            Err(raft::WaitError::Stopped(_)) => Err(ReadError::NotManager),
        }
    }

    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        self.propose_via_leader(&transaction).await
    }

    fn checkpoint(&self, index: u64) -> Option<store::Checkpoint> {
        self.store.checkpoint(index)
    }

    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

/// A store that is bound to one Raft term. The leader uses it for all of its own decisions: the control loops, failure
/// detection, key and CA rotation, and manager changes. A proposal is appended to this manager's log in that term, or
/// not at all.
///
/// A leader plans from the state that it has seen. If its proposal could be appended in a later term, the new leader
/// might make a similar proposal without knowing of the first. Together, the two could replace twice as many tasks as
/// allowed, or remove one task slot too many. A transaction's version checks do not prevent this, because the two
/// proposals may have no object in common.
///
/// Restricting proposals to one term does prevent it. An entry of this term precedes the first entry of every later
/// leader, and a new leader applies its first entry before it decides anything ([`crate::leader`]). By then, each
/// proposal of this term either is visible to the new leader or can never be committed.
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
        let stamped = self.store.stamp(&transaction.encode()?);
        let outcome = self.store.raft.propose_in_term(self.term, stamped, LEADER_TIMEOUT).await;
        if matches!(outcome, Err(raft::ProposeError::NotLeader { .. })) {
            return Err(ProposeError::Deposed { term: self.term });
        }
        match classify(outcome)? {
            Attempt::Committed(index) => Ok(index),
            Attempt::Unknown(reason) => Err(ProposeError::Unknown { reason }),
            // The leader is rejecting proposals because it is transferring leadership or cannot reach a majority. It
            // might keep its leadership, so do not return `Deposed`.
            Attempt::Retry => Err(ProposeError::NoLeader { waited: Duration::ZERO }),
        }
    }

    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

/// Handles `Cluster.Propose`. It proposes only locally, so that no proposal is forwarded twice.
pub(crate) async fn propose_locally(store: &RaftStore, transaction: &[u8]) -> pb::ProposeResponse {
    use pb::propose_response::Outcome;
    let raft = &store.raft;
    let outcome = match raft.propose(store.stamp(transaction), LEADER_TIMEOUT).await {
        Ok(applied) if applied.response.is_empty() => {
            // The caller responds to its client once it has applied the entry itself.
            raft.announce_commit(applied.index);
            Outcome::Applied(applied.index)
        }
        Ok(applied) => Outcome::Conflict(applied.response.to_vec()),
        Err(raft::ProposeError::NotLeader { leader } | raft::ProposeError::NotAccepting { leader }) => {
            Outcome::NotLeader(not_leader(leader))
        }
        Err(raft::ProposeError::Stopped(_)) => Outcome::NotLeader(not_leader(None)),
        Err(raft::ProposeError::Unknown { reason }) => Outcome::Unknown(reason),
        // This should not happen, because every proposer checks the size before it sends.
        Err(e @ raft::ProposeError::TooLarge { .. }) => Outcome::Unknown(e.to_string()),
    };
    pb::ProposeResponse { outcome: Some(outcome) }
}

/// Returns a client for another manager's `Cluster` service, or `None` if its node ID or address is invalid.
pub(crate) fn cluster_client(channels: &Channels, member: &Member) -> Option<ClusterClient<Channel>> {
    let node = member.node_id.parse().ok()?;
    Some(rpc::cluster_client(channels.manager_node(&member.addr, &node).ok()?))
}

/// Maintains connections to the other managers, so that the connection to the next leader is already open after an
/// election. A handshake is slow on hosts that are short of CPU.
pub(crate) async fn stay_connected(channels: Channels, mut views: watch::Receiver<RaftView>) {
    loop {
        let view = views.borrow_and_update().clone();
        let others = view.nodes.iter().filter(|(id, _)| **id != view.raft_id && Some(**id) != view.leader);
        let calls = others.map(async |(_, member)| {
            // The only purpose of this call is to open the connection. A follower responds to it immediately.
            let Some(mut client) = cluster_client(&channels, member) else { return };
            let _connected = timeout(CONNECT_TIMEOUT, client.read_index(pb::ReadIndexRequest::default())).await;
        });
        futures::future::join_all(calls).await;
        let others = views.wait_for(|now| (&now.nodes, now.leader) != (&view.nodes, view.leader));
        if let Ok(Err(_stopped)) = timeout(RECONNECT_INTERVAL, others).await {
            return;
        }
    }
}

/// Returns the leader hint for a caller that asked the wrong manager.
pub(crate) fn not_leader(leader: Option<(u64, Member)>) -> pb::NotLeader {
    pb::NotLeader { leader_addr: leader.map(|(_, m)| m.addr).unwrap_or_default() }
}

/// Returns the read index and the lagging members.
async fn request_read_index(
    raft: &Raft<TokioRuntime>,
    channels: &Channels,
    leader: &Member,
) -> Option<(u64, BTreeSet<u64>)> {
    let raft::Witness { raft_id, term } = raft.witness().await?;
    let mut client = cluster_client(channels, leader)?;
    match client.read_index(pb::ReadIndexRequest { raft_id, term }).await {
        Ok(response) => {
            let pb::ReadIndexResponse { outcome, behind: lagging } = response.into_inner();
            match outcome? {
                pb::read_index_response::Outcome::Index(index) => {
                    Some((index, lagging.into_iter().collect::<BTreeSet<_>>()))
                }
                pb::read_index_response::Outcome::NotLeader(_) => None,
            }
        }
        Err(status) => {
            tracing::debug!(
                leader = leader.addr,
                error = rpc::describe(&status),
                "failed to get the leader's commit index for an up-to-date read; retrying"
            );
            None
        }
    }
}

/// Classifies the result of a proposal to this manager's own log.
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
        None => ProposeError::Unknown { reason: "invalid response from the leader (possibly a newer release)".into() },
    }
}

/// Waits up to [`RETRY_INTERVAL`] for the leadership to differ from that in `seen`. Other changes to the view are
/// ignored: a rejected request itself changes the view, and would trigger its own retry.
async fn wait_for_leader_change(views: &mut watch::Receiver<RaftView>, seen: &RaftView) {
    let leadership = |v: &RaftView| (v.term, v.role, v.leader, v.stopped.is_some());
    let changed = async {
        // If the views have ended, returning at once would make the caller retry in a busy loop.
        if views.wait_for(|now| leadership(now) != leadership(seen)).await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    let _either_is_fine = tokio::time::timeout(RETRY_INTERVAL, changed).await;
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retry_pauses_after_the_views_have_ended() {
        let view = RaftView {
            raft_id: 1,
            term: 1,
            role: raft::Role::Leader,
            leader: Some(1),
            last_applied: None,
            last_log: None,
            snapshot: None,
            purged: None,
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
            nodes: Default::default(),
            followers: Default::default(),
            applied_term: 0,
            hung: BTreeSet::new(),
            quorum_silent_for: None,
            stopped: None,
            broken: false,
        };
        let (mut views, started) = (watch::channel(view.clone()).1, Instant::now());
        wait_for_leader_change(&mut views, &view).await;
        assert!(started.elapsed() >= RETRY_INTERVAL);
    }
}
