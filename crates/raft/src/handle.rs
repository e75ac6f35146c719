//! [`Raft`], the handle to this manager's Raft member. It starts and stops the member, proposes commands and confirms
//! linearizable reads. It also reports the member's view ([`RaftView`]): its role, term, peers and log positions.

#[cfg(test)]
mod tests;

mod leader_checks;
mod maintenance;

use crate::adaptive_clock::AdaptiveInstant;
use crate::check_quorum::CheckQuorum;
use crate::config::RaftConfig;
use crate::disk_full::DiskFull;
use crate::disk_monitor::{DiskMonitor, MonitoredLog};
use crate::error::{InitializeError, ProposeError, ReadError, StartError, WaitError};
use crate::log::{LogAdapter, LogStore, MetaKey};
use crate::panics::{describe_fatal, final_metrics};
use crate::peer::{PeerCall, PeerError, PeerNetwork, PeerTransport, TransportState, decode_header};
use crate::peer_checks::{MemberHealth, PeerChecks, ReportSender};
use crate::proposals::ProposalQueue;
use crate::runtime::ClockHandle;
use crate::snapshot_file::SnapshotFiles;
use crate::state_loss::{StateLoss, check_storage};
use crate::state_machine::{StateMachine, StateMachineAdapter};
use crate::types::{Command, Member, Snapshot, TypeConfig, decode, encode};
use crate::view::{RaftView, Role, StallTracker, ViewFingerprint, track_stalls};
use crate::wire::encode_append_result;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{Either, select};
use maintenance::Maintenance;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError};
use openraft::network::RaftNetworkFactory;
use openraft::raft::VoteRequest;
use openraft::{LinearizerOption, RaftMetrics};
use openraft_rt::{AsyncRuntime, WatchReceiver as _};
use openraft_rt_tokio::TokioRuntime;
use parking_lot::Mutex;
use rand::Rng as _;
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// While only log positions change, [`Raft::watch`] publishes at most one view per interval.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which a pending read checks for a membership change.
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// openraft's error for a read that it cannot confirm.
type ReadIndexError<RT> = RaftError<TypeConfig<RT>, LinearizableReadError<TypeConfig<RT>>>;

/// A handle to a Raft member in this process. Clones refer to the same member.
pub struct Raft<RT: AsyncRuntime = TokioRuntime> {
    pub(crate) inner: openraft::Raft<TypeConfig<RT>, StateMachineAdapter<RT>>,
    pub(crate) config: Arc<RaftConfig>,
    pub(crate) stalls: Arc<StallTracker<RT>>,
    pub(crate) clock: Arc<ClockHandle>,
    pub(crate) check_quorum: Arc<CheckQuorum>,
    pub(crate) checks: Arc<PeerChecks>,
    /// The Raft ID of the last leader that sent an append, and the time of that append.
    last_leader: Arc<Mutex<Option<(u64, AdaptiveInstant)>>>,
    proposals: Arc<ProposalQueue<RT>>,
    /// Lets background tasks detect that the last handle was dropped.
    handles: Arc<()>,
    disk_full: DiskFull,
    /// Signals that a leader's stream to this member has ended.
    pub(crate) stream_ends: tokio::sync::watch::Sender<()>,
    /// The highest committed index that a follower has waited for.
    pub(crate) awaited_commit: tokio::sync::watch::Sender<u64>,
}

/// The components of a member.
pub struct RaftParts {
    /// The member's Raft ID: random, nonzero, and never reused after the member is removed or loses its disk.
    pub raft_id: u64,
    /// The settings.
    pub config: RaftConfig,
    /// The log.
    pub log: Arc<dyn LogStore>,
    /// The state machine. It must be empty, because it is restored from the snapshot and the log.
    pub machine: Arc<dyn StateMachine>,
    /// The disk for snapshot files.
    pub disk: Arc<dyn seams::Disk>,
    /// The directory for snapshot files, which must contain nothing else.
    pub snapshot_dir: PathBuf,
}

/// An acknowledged command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The command's log index, which the local state machine has applied.
    pub index: u64,
    /// The state machine's response.
    pub response: Bytes,
}

// === impl Raft ===

impl<RT: AsyncRuntime> Clone for Raft<RT> {
    fn clone(&self) -> Self {
        Raft {
            inner: self.inner.clone(),
            config: self.config.clone(),
            stalls: self.stalls.clone(),
            clock: self.clock.clone(),
            check_quorum: self.check_quorum.clone(),
            checks: self.checks.clone(),
            last_leader: self.last_leader.clone(),
            proposals: self.proposals.clone(),
            handles: self.handles.clone(),
            disk_full: self.disk_full.clone(),
            stream_ends: self.stream_ends.clone(),
            awaited_commit: self.awaited_commit.clone(),
        }
    }
}

impl<RT: AsyncRuntime> std::fmt::Debug for Raft<RT> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Raft").field("raft_id", self.inner.node_id()).finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime> Raft<RT> {
    /// Starts a member from its disk. With an empty disk, it waits to be [initialized](Raft::initialize) or added by a
    /// leader.
    ///
    /// # Errors
    /// Fails if the settings are inconsistent, or the log or the snapshot is damaged.
    pub async fn start_with_transport(
        parts: RaftParts,
        transport: Arc<dyn PeerTransport>,
    ) -> Result<Raft<RT>, StartError> {
        let (shared, limit) = (TransportState::new(&parts.config), parts.config.append_timeout);
        let network = PeerNetwork::new(transport.clone(), shared.clone());
        let send_report: ReportSender = Box::new(move |target, member, report| {
            let transport = transport.clone();
            Box::pin(async move {
                RT::timeout(limit, transport.call(target, &member, PeerCall::Check(report))).await.ok()?.ok()
            })
        });
        Raft::start_with_network(parts, network, shared, send_report).await
    }

    pub(crate) async fn start_with_network<N>(
        parts: RaftParts,
        network: N,
        TransportState { addresses, check_quorum, acknowledgments }: TransportState,
        send_report: ReportSender,
    ) -> Result<Raft<RT>, StartError>
    where
        N: RaftNetworkFactory<TypeConfig<RT>>,
        N::Network: openraft::network::NetSnapshot<TypeConfig<RT>, SnapshotData = Bytes>,
    {
        let config = parts.config.to_openraft().map_err(StartError::Config)?;
        let disk_full = parts.log.disk_full();
        let files = SnapshotFiles::new(parts.disk, parts.snapshot_dir).reporting_to(disk_full.clone());
        let stored = LogAdapter::<RT>::new(parts.log.clone());
        let floors = stored.meta(MetaKey::Floors, "the positions of the other managers").await;
        acknowledgments.restore(floors.map_err(|e| StartError::Storage(e.to_string()))?.unwrap_or_default());
        let started_at = check_storage(&files, stored).await?.last_index;
        let clock = ClockHandle::start::<RT>(&parts.config);
        let checks = Arc::new(PeerChecks {
            run: RT::thread_rng().next_u64(),
            started_at,
            machine: parts.machine.clone(),
            disk: DiskMonitor::new(clock.clone(), started_at),
            acknowledgments,
            peers: Mutex::default(),
            loss: Mutex::default(),
        });
        let log: Arc<dyn LogStore> = Arc::new(MonitoredLog { inner: parts.log, monitor: checks.disk.clone() });
        let machine = StateMachineAdapter::new(parts.machine, files, addresses);
        let inner =
            clock.scope(openraft::Raft::new(parts.raft_id, config, network, LogAdapter::new(log.clone()), machine));
        let inner = inner
            .await
            .map_err(|e| StartError::Storage(e.fatal().map_or_else(|| e.to_string(), describe_fatal::<RT>)))?;
        let raft = Raft {
            proposals: Arc::new(ProposalQueue::start(inner.clone())),
            inner,
            config: Arc::new(parts.config),
            stalls: Arc::default(),
            clock,
            check_quorum,
            checks,
            last_leader: Arc::default(),
            handles: Arc::default(),
            disk_full,
            stream_ends: Default::default(),
            awaited_commit: Default::default(),
        };
        let (handles, log) = (Arc::downgrade(&raft.handles), Arc::downgrade(&log));
        let maintenance =
            Maintenance { raft: Raft { handles: Arc::default(), ..raft.clone() }, handles, log, send_report };
        drop(RT::spawn(seams::essential("raft maintenance", maintenance.run())));
        Ok(raft)
    }

    /// Returns this member's Raft ID.
    pub fn raft_id(&self) -> u64 {
        *self.inner.node_id()
    }

    /// Returns whether a write failed because the disk is full. The member then stops, and can be started again once
    /// there is space.
    pub fn ran_out_of_space(&self) -> bool {
        self.disk_full.is_set()
    }

    /// Returns how this member has lost state, if it has. It then answers nothing, and stops.
    pub fn state_loss(&self) -> Option<StateLoss> {
        self.checks.loss()
    }

    /// Stops this member because of a loss that the caller has found.
    pub fn record_state_loss(&self, loss: StateLoss) {
        self.checks.record_loss(loss);
    }

    /// Returns the health of this member, and of those that answered its last check.
    pub fn member_health(&self) -> BTreeMap<u64, MemberHealth> {
        let mut members = self.checks.peers.lock().clone();
        members.insert(self.raft_id(), MemberHealth { disk: self.checks.disk.health(), differs: false });
        members
    }

    /// Returns whether this member's state differed from the leader's at the last check.
    pub fn differs_from_leader(&self) -> bool {
        let leader = || self.with_metrics(|m| m.current_leader);
        let differing: Vec<u64> =
            self.checks.peers.lock().iter().filter(|(_, peer)| peer.differs).map(|(id, _)| *id).collect();
        differing.into_iter().any(|id| Some(id) == leader())
    }

    /// Returns the last other leader that this member has heard from, and for how long it has been silent. Time in which
    /// this process was stalled does not count.
    pub fn previous_leader(&self) -> Option<(Member, Duration)> {
        let (id, at) = (*self.last_leader.lock())?;
        Some((self.view().nodes.remove(&id)?, self.clock.now().running_since(&at)))
    }

    /// Returns this member's settings.
    pub fn config(&self) -> &RaftConfig {
        &self.config
    }

    /// Initializes a new group with this member as its only voter.
    ///
    /// # Errors
    /// Fails if the disk already holds a group.
    pub async fn initialize(&self, me: Member) -> Result<(), InitializeError> {
        let members = BTreeMap::from([(self.raft_id(), me)]);
        match self.inner.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(_)) => Err(InitializeError::AlreadyInitialized),
            Err(RaftError::Fatal(e)) => Err(InitializeError::Stopped(e.to_string())),
        }
    }

    /// Returns whether this member belongs to a group, that is, whether its disk holds a log or a vote.
    ///
    /// # Errors
    /// Fails if the member has stopped.
    pub async fn is_initialized(&self) -> Result<bool, WaitError> {
        self.inner.is_initialized().await.map_err(|e| WaitError::Stopped(e.to_string()))
    }

    /// Proposes a command and waits up to `limit` until it is applied locally.
    ///
    /// # Errors
    /// [`ProposeError::Unknown`] if the command may have been applied or may be applied later. With any other error,
    /// the command was not appended.
    pub async fn propose(&self, command: Bytes, limit: Duration) -> Result<Applied, ProposeError> {
        self.propose_inner(None, command, limit).await
    }

    /// Like [`Raft::propose`], but appends the command only in `term`. In a later term the command is rejected, even if
    /// this member is the leader again. Leaders propose their own decisions this way, so that a stale decision can
    /// never be appended after a later leader's first entry. Once a new leader has applied its first entry, it has
    /// therefore seen every decision of earlier leaders.
    ///
    /// # Errors
    /// As for [`Raft::propose`]. [`ProposeError::NotLeader`] means that the term has ended permanently.
    pub async fn propose_in_term(&self, term: u64, command: Bytes, limit: Duration) -> Result<Applied, ProposeError> {
        self.propose_inner(Some(term), command, limit).await
    }

    async fn propose_inner(&self, term: Option<u64>, command: Bytes, limit: Duration) -> Result<Applied, ProposeError> {
        if command.len() > crate::COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: command.len() });
        }
        // If Raft has already stopped at this point, the command was certainly not sent. If the stop is detected later,
        // the command may have been sent.
        if let Some(reason) = self.stop_reason() {
            return Err(ProposeError::Stopped(reason));
        }
        let written = async {
            // After a process stall, wait until the leader has read its followers' pending responses. Until then it
            // would reject the proposal.
            self.clock.wait_after_stall::<RT>().await;
            self.proposals.write(term, Command(command)).await
        };
        match RT::timeout(limit, written).await {
            Ok(Some(Ok(done))) => Ok(Applied { index: done.log_id.index, response: done.data.0 }),
            Ok(Some(Err(e))) => Err(self.write_error(e)),
            Ok(None) => {
                let why = self.stop_reason().unwrap_or_else(|| "no response".into());
                Err(ProposeError::Unknown { reason: format!("Raft stopped: {why}") })
            }
            Err(_) => Err(ProposeError::Unknown { reason: format!("not confirmed by Raft within {limit:?}") }),
        }
    }

    fn write_error(&self, error: ClientWriteError<TypeConfig<RT>>) -> ProposeError {
        match error {
            ClientWriteError::ForwardToLeader(to) => match to.reason {
                ForwardReason::NotLeader => ProposeError::NotLeader { leader: self.leader_hint(&to) },
                ForwardReason::LeadershipTransfer | ForwardReason::LeaseExpired => {
                    ProposeError::NotAccepting { leader: self.leader_hint(&to) }
                }
            },
            ClientWriteError::LogEntryDiscarded(_) => {
                ProposeError::Unknown { reason: "this manager lost leadership before it confirmed the change".into() }
            }
            e @ (ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)) => {
                ProposeError::Unknown { reason: e.to_string() }
            }
        }
    }

    /// Returns the leader that an error names. Returns `None` if the error names this member, because this member has
    /// just reported that it is not the leader.
    pub(crate) fn leader_hint(&self, to: &ForwardToLeader<TypeConfig<RT>>) -> Option<(u64, Member)> {
        to.leader_id.zip(to.leader_node.clone()).filter(|(id, _)| *id != self.raft_id())
    }

    /// Waits for a response from other members for up to `limit` on the adaptive clock. That clock pauses while the
    /// process is stalled and slows down while managers respond late. A response that arrived during a stall is
    /// therefore read before the timeout fires.
    pub async fn adaptive_timeout<F: Future + Send>(&self, limit: Duration, response: F) -> Option<F::Output> {
        self.clock.timeout::<RT, F>(limit, response).await
    }

    /// Returns the log index that a linearizable read must observe. Before returning, this member confirms with a
    /// majority that it is still the leader. Concurrent callers share a round of heartbeats. Wait for the index with
    /// [`Raft::wait_applied`], on this or another manager.
    ///
    /// # Errors
    /// Fails if this member is not the leader, or no majority confirms it within `limit` on the [adaptive
    /// clock](Raft::adaptive_timeout).
    pub async fn read_index(&self, limit: Duration) -> Result<u64, ReadError> {
        if let Some(reason) = self.stop_reason() {
            return Err(ReadError::Stopped(reason));
        }
        // A majority must acknowledge heartbeats sent from now on. Make one attempt that lasts for the whole `limit`.
        // With several shorter attempts, each would have to ignore late acknowledgments from the previous attempt.
        let majority = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(limit);
        match self.adaptive_timeout(limit, self.confirm_read_index(majority)).await {
            Some(Ok(index)) => Ok(index),
            Some(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to)))) => {
                Err(ReadError::NotLeader { leader: self.leader_hint(&to) })
            }
            Some(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | None => {
                Err(ReadError::NoQuorum { waited: limit })
            }
            Some(Err(RaftError::Fatal(e))) => Err(ReadError::Stopped(e.to_string())),
        }
    }

    /// Returns the read index once a majority confirms it. openraft checks for a majority only when a response arrives,
    /// and none arrives if the other members have left the group. The request is therefore repeated after each
    /// membership change.
    async fn confirm_read_index(&self, majority: LinearizerOption) -> Result<u64, ReadIndexError<RT>> {
        let membership_id = || *self.inner.metrics().borrow_watched().membership_config.log_id();
        loop {
            let membership_at_start = membership_id();
            let response = pin!(self.inner.get_read_linearizer(majority.clone()));
            let changed = pin!(async {
                while membership_id() == membership_at_start {
                    RT::sleep(MEMBERSHIP_POLL_INTERVAL).await;
                }
            });
            if let Either::Left((response, _)) = select(response, changed).await {
                return response.map(|linearizer| linearizer.read_log_id().index());
            }
        }
    }

    /// Waits until the local state machine has applied `index`.
    ///
    /// # Errors
    /// Fails if `limit` elapses or the member stops.
    pub async fn wait_applied(&self, index: u64, limit: Duration) -> Result<(), WaitError> {
        let mut progress = self.inner.watch_apply_progress();
        let reached =
            |applied: &Option<_>| applied.as_ref().is_some_and(|id: &crate::types::LogId<RT>| id.index >= index);
        if reached(&progress.get()) {
            return Ok(());
        }
        match RT::timeout(limit, progress.wait_until(reached)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(WaitError::Stopped(self.stop_reason().unwrap_or_else(|| "it was shut down".into()))),
            Err(_) => Err(WaitError::Timeout { what: format!("log entry {index} to be applied"), waited: limit }),
        }
    }

    /// Returns this member's current view of the group.
    pub fn view(&self) -> RaftView {
        let mut view = self.with_metrics(|metrics| RaftView::new::<RT>(metrics, &self.stalls, self.clock.now()));
        if let Some(failure) = view.stopped.as_ref().and_then(|_| self.checks.disk.failure()) {
            (view.stopped, view.broken) = (Some(failure), true);
        }
        RaftView { hung: self.checks.hung(view.raft_id), ..view }
    }

    /// Waits until the view meets a condition, and returns that view.
    ///
    /// # Errors
    /// Fails if `limit` elapses or the member stops.
    pub async fn wait_view(
        &self,
        what: &str,
        limit: Duration,
        condition: impl Fn(&RaftView) -> bool + Send + Sync,
    ) -> Result<RaftView, WaitError> {
        let mut metrics = self.inner.metrics();
        let met = async {
            loop {
                drop(metrics.borrow_and_update());
                let view = self.view();
                if condition(&view) {
                    return Ok(view);
                }
                if let Some(reason) = view.stopped {
                    return Err(WaitError::Stopped(reason));
                }
                if metrics.changed().await.is_err() {
                    return Err(WaitError::Stopped("it was shut down".into()));
                }
            }
        };
        let waited = RT::timeout(limit, met).await;
        waited.unwrap_or_else(|_| Err(WaitError::Timeout { what: what.into(), waited: limit }))
    }

    /// Returns the current term if this member is the leader.
    pub fn leading_term(&self) -> Option<u64> {
        self.with_metrics(|m| {
            (m.state == openraft::ServerState::Leader && m.running_state.is_ok()).then_some(m.current_term)
        })
    }

    /// Returns why the member has stopped, or `None` if it is running.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        let stopped = self.with_metrics(|m| m.running_state.as_ref().err().map(describe_fatal::<RT>));
        stopped.or_else(|| self.state_loss().map(|loss| loss.to_string()))
    }

    /// Triggers a purge of the log through `index`, without waiting for it. Only entries that a snapshot covers are
    /// purged. A leader postpones the purge while it is replicating those entries to a follower.
    ///
    /// # Errors
    /// Fails if the member has stopped.
    pub async fn purge_log(&self, index: u64) -> Result<(), WaitError> {
        self.inner.trigger().purge_log(index).await.map_err(|e| WaitError::Stopped(e.to_string()))
    }

    /// Triggers a snapshot without waiting for it.
    ///
    /// # Errors
    /// Fails if the member has stopped.
    pub async fn trigger_snapshot(&self) -> Result<(), WaitError> {
        self.inner.trigger().snapshot().await.map_err(|e| WaitError::Stopped(e.to_string()))
    }

    /// Starts an election now, unless the pre-vote finds a live leader. For tests, and for a member that knows that its
    /// leader is gone.
    ///
    /// # Errors
    /// Fails if the member has stopped.
    pub async fn campaign(&self) -> Result<(), WaitError> {
        self.inner.trigger().elect(true).await.map_err(|e| WaitError::Stopped(e.to_string()))
    }

    /// Transfers leadership, if this member has it and a successor is available, and then stops. Each step waits up to
    /// `limit`.
    pub async fn shutdown(&self, limit: Duration) {
        if self.view().role == Role::Leader {
            match self.transfer_leadership(limit).await {
                Ok(to) => tracing::info!(to, "transferred leadership"),
                Err(e) => tracing::info!(error = %e, "stopping without transferring leadership"),
            }
        }
        // The next start needs the snapshot, and no other member could replace it.
        if self.view().voters.len() == 1 && RT::timeout(limit, self.repair_snapshot()).await.is_err() {
            tracing::warn!(?limit, "the check of the Raft snapshot did not finish in time; continuing the shutdown");
        }
        if RT::timeout(limit, self.inner.shutdown()).await.is_err() {
            tracing::warn!(?limit, "Raft did not stop in time; continuing the shutdown");
        }
    }

    /// Stops immediately, like a crash, without transferring leadership.
    pub async fn abort(&self) {
        if let Err(e) = self.inner.shutdown().await {
            tracing::warn!(error = %e, "Raft stopped with an error");
        }
    }

    /// Handles a peer's request.
    ///
    /// # Errors
    /// Fails if the request cannot be decoded or this member has stopped.
    pub async fn handle(&self, call: PeerCall) -> Result<Bytes, PeerError> {
        self.clock.scope(self.dispatch(call)).await
    }

    async fn dispatch(&self, call: PeerCall) -> Result<Bytes, PeerError> {
        if let Some(loss) = self.state_loss() {
            return Err(stopped(loss));
        }
        let vote_request = |body: &[u8]| {
            let request: VoteRequest<TypeConfig<RT>> = parse(body)?;
            let may_vote =
                self.checks.acknowledgments.may_vote::<RT>(request.vote.leader_id.voted_for, request.last_log_id);
            may_vote.then_some(request).ok_or_else(|| PeerError::Failed("the candidate has lost log entries".into()))
        };
        match call {
            PeerCall::Append(body) => {
                let append = parse(&body)?;
                self.admit_append(&append)?;
                let result = self.inner.append_entries(append).await.map_err(stopped)?;
                Ok(encode_append_result::<RT>(result)?.into())
            }
            PeerCall::Vote(body) => encode_response(self.inner.vote(vote_request(&body)?).await),
            PeerCall::PreVote(body) => {
                let request = vote_request(&body)?;
                self.check_quorum.pre_vote_from(request.vote.leader_id.voted_for);
                encode_response(self.inner.pre_vote(request).await)
            }
            PeerCall::TransferLeader(body) => encode_response(self.inner.handle_transfer_leader(parse(&body)?).await),
            PeerCall::Check(body) => Ok(self.checks.answer(&self.view(), &body)?),
            PeerCall::Snapshot { header, state } => {
                let (vote, meta) = decode_header::<RT>(&header)?;
                self.admit_snapshot(vote, meta.last_log_id, state.clone()).await?;
                let snapshot = Snapshot::<RT> { meta, snapshot: state };
                encode_response(self.inner.install_full_snapshot(vote, snapshot).await)
            }
        }
    }
}

pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, PeerError> {
    Ok(decode("a peer's request", body)?)
}

fn encode_response<T: Serialize, E: std::fmt::Display>(result: Result<T, E>) -> Result<Bytes, PeerError> {
    Ok(encode(&result.map_err(stopped)?)?.into())
}

fn stopped(cause: impl std::fmt::Display) -> PeerError {
    PeerError::Failed(format!("the peer's Raft has stopped: {cause}"))
}

impl Raft<TokioRuntime> {
    /// Returns a receiver for this member's view. Updates end when the member stops or `tasks` is shut down.
    ///
    /// A new view is published only when the member's state changes, so elapsed times in a view (such as the time since
    /// a follower responded) can be stale. Log positions may also lag briefly. Call [`Raft::view`] for current values.
    pub fn watch(&self, tasks: &seams::Tasks) -> tokio::sync::watch::Receiver<RaftView> {
        let (mut metrics, clock) = (self.inner.metrics(), self.clock.clone());
        let (first, mut fingerprint) = {
            let m = metrics.borrow_and_update();
            (RaftView::new::<TokioRuntime>(&m, &self.stalls, clock.now()), ViewFingerprint::new(&m))
        };
        let (out, receiver) = tokio::sync::watch::channel(first);
        let (stalls, mut group) = (self.stalls.clone(), self.inner.server_metrics());
        tasks.spawn("raft view", async move {
            // openraft publishes metrics for every heartbeat, and several times per commit. Each view wakes all
            // watchers, so only a change of the term, role, leader or membership is published without delay.
            let mut group_changed = false;
            while metrics.changed().await.is_ok() {
                let changed = {
                    let m = metrics.borrow_and_update();
                    track_stalls(&m, &stalls, clock.now());
                    fingerprint.update(&m).then(|| RaftView::new::<TokioRuntime>(&m, &stalls, clock.now()))
                };
                let Some(view) = changed else { continue };
                if out.send(view).is_err() {
                    return;
                }
                // Pause to limit the rate of views, but end the pause early if `group` reports a new term, role, leader
                // or membership. After such a change, skip the next pause too. openraft updates `group` before
                // `metrics`, so it can take two views for the change to appear.
                if !std::mem::take(&mut group_changed) {
                    group_changed = tokio::time::timeout(PROGRESS_INTERVAL, group.changed()).await.is_ok();
                }
            }
            let last = final_metrics::<TokioRuntime>(&metrics.borrow_watched()).into_owned();
            if fingerprint.update(&last) {
                out.send(RaftView::new::<TokioRuntime>(&last, &stalls, clock.now())).ok();
            }
        });
        receiver
    }
}

impl<RT: AsyncRuntime> Raft<RT> {
    /// Calls `read` with openraft's current metrics. If openraft's core task has panicked, the metrics show the member
    /// as stopped.
    pub(crate) fn with_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig<RT>>) -> T) -> T {
        let mut metrics = self.inner.metrics();
        drop(metrics.borrow_and_update());
        let has_ended = metrics.changed().now_or_never().is_some_and(|changed| changed.is_err());
        let metrics = metrics.borrow_watched();
        if has_ended { read(&final_metrics::<RT>(&metrics)) } else { read(&metrics) }
    }
}
