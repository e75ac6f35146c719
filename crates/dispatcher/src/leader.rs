//! The leader's side of the dispatcher. Each node's agent sends heartbeats and task statuses to one manager, which
//! forwards them to the leader in reports. The leader commits the statuses, and marks nodes down when their heartbeats
//! stop.

use crate::liveness::{LivenessInputs, MassFailureGuard, SessionRecords, evaluate_liveness, heartbeat_period};
use crate::pace;
use crate::status::{self, ReportedStatus};
use crate::{DispatcherBugs, GRACE_PERIODS, MASS_FAILURE_PERIODS, MAX_DESCRIPTION_BYTES, ReportError};
use futures::future::BoxFuture;
use model::{Node, NodeDescription, NodeId, Timestamp};
use parking_lot::Mutex;
use rpc::proto::cluster::{Accepted, ReportRequest};
use seams::Clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use store::{Change, Object, ProposeError, Snapshot, StoreClient, Transaction};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

/// Capacity of the queue of reports that wait to be committed.
const QUEUE_CAPACITY: usize = 1_024;
/// Maximum number of statuses per transaction. An encoded task is about 1 KiB. A transaction that is too large is split
/// in half.
const MAX_STATUSES_PER_COMMIT: usize = 1_000;
/// Maximum number of retries after a conflicting change to the same tasks.
const MAX_CONFLICTS: usize = 20;
/// Delay after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A liveness check that is delayed by more than this duration indicates that the process stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);
/// The longest interval between liveness checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Accepts the managers' reports while this manager is the leader. Each manager has one instance for its whole
/// lifetime.
pub struct LeaderReports {
    clock: Arc<dyn Clock>,
    injected_bugs: DispatcherBugs,
    /// Set while this manager leads.
    leader_state: Mutex<Option<LeaderState>>,
    mass_failure_guard: watch::Sender<Option<MassFailureGuard>>,
    /// Whether the warning about an active mass-failure guard has been logged.
    has_warned: AtomicBool,
    /// Whether the last liveness check found that many heartbeats arrive late.
    was_overloaded: AtomicBool,
}

#[derive(Clone)]
struct LeaderState {
    /// Accepts proposals only during this leadership term.
    store: Arc<dyn StoreClient>,
    sessions: Arc<Mutex<SessionRecords>>,
    session_reported: Arc<Notify>,
    statuses: mpsc::Sender<PendingReport>,
}

struct PendingReport {
    reports: Vec<ReportedStatus>,
    done: oneshot::Sender<Result<u32, ReportError>>,
}

// === impl LeaderReports ===

impl LeaderReports {
    /// Creates an instance that is not leading yet.
    pub fn new(clock: Arc<dyn Clock>, injected_bugs: DispatcherBugs) -> Arc<LeaderReports> {
        let (leader_state, mass_failure_guard, has_warned) =
            (Mutex::new(None), watch::Sender::new(None), AtomicBool::new(false));
        let was_overloaded = AtomicBool::new(false);
        Arc::new(LeaderReports { clock, injected_bugs, leader_state, mass_failure_guard, has_warned, was_overloaded })
    }

    /// Subscribes to the mass-failure guard. The guard is active (`Some`) while more than half of the ready nodes are
    /// unresponsive. During that time, the leader waits longer before it marks a node down.
    pub fn mass_failure_guard(&self) -> watch::Receiver<Option<MassFailureGuard>> {
        self.mass_failure_guard.subscribe()
    }

    /// Accepts a manager's report, and returns once its statuses are committed. The caller must have verified the
    /// manager's certificate.
    ///
    /// # Errors
    /// [`ReportError::NotLeader`] unless [`LeaderReports::lead`] is running, and [`ReportError::Unavailable`] if the
    /// commit fails.
    pub async fn report(&self, request: ReportRequest) -> Result<Accepted, ReportError> {
        let not_leader = || ReportError::NotLeader { leader_addr: String::new() };
        let leader_state = self.leader_state.lock().clone().ok_or_else(not_leader)?;
        let (mut rejected, needs_description) = self.record(&leader_state, &request);
        let reports: Vec<ReportedStatus> = request.statuses.iter().filter_map(ReportedStatus::from_manager).collect();
        rejected += u32::try_from(request.statuses.len() - reports.len()).unwrap_or(u32::MAX);
        if !reports.is_empty() {
            let (done, outcome) = oneshot::channel();
            leader_state.statuses.send(PendingReport { reports, done }).await.map_err(|_| not_leader())?;
            rejected += outcome.await.map_err(|_| not_leader())??;
        }
        Ok(Accepted { refused: rejected, untold: needs_description })
    }

    /// Acts as the leader until the returned future is dropped. Run it for exactly as long as this manager leads.
    ///
    /// `suspects` are the nodes that gossip's failure detector suspects. Gossip also has its own fast heartbeats, which
    /// are separate from the agents' heartbeats. `unresponsive` are the nodes whose fast heartbeats have stopped.
    ///
    /// `store` must accept proposals only in this leadership term, and must not forward them to a new leader. A deposed
    /// leader receives no more heartbeats, so it would propose to mark all nodes down.
    pub fn lead(
        &self,
        store: Arc<dyn StoreClient>,
        suspects: watch::Receiver<BTreeSet<NodeId>>,
        unresponsive: watch::Receiver<BTreeSet<NodeId>>,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (sender, queue) = mpsc::channel(QUEUE_CAPACITY);
            let leader_state =
                LeaderState { store, sessions: Arc::default(), session_reported: Arc::default(), statuses: sender };
            *self.leader_state.lock() = Some(leader_state.clone());
            let _step_down = StepDownGuard(self);
            let detect_failures = self.detect_failures(&leader_state, suspects, unresponsive);
            tokio::join!(self.write_statuses(&*leader_state.store, queue), detect_failures);
        })
    }

    /// Returns whether the node has had a session during this leadership.
    pub fn has_heard(&self, node: &NodeId) -> bool {
        self.leader_state.lock().as_ref().is_some_and(|state| state.sessions.lock().get(node).is_some())
    }

    /// Records that the previous leader's machine does not answer, and when its last Raft message arrived.
    pub fn record_lost_leader(&self, node: NodeId, silent_since: Instant) {
        if let Some(leader_state) = &*self.leader_state.lock() {
            leader_state.sessions.lock().lost_leader = Some((node, silent_since));
            leader_state.session_reported.notify_one();
        }
    }

    /// Records session reports. Returns the number rejected, and the nodes whose description must be resent.
    fn record(&self, leader_state: &LeaderState, request: &ReportRequest) -> (u32, Vec<String>) {
        let snapshot = leader_state.store.local();
        let now = Instant::now();
        let (mut rejected, mut needs_description) = (0, Vec::new());
        let mut sessions = leader_state.sessions.lock();
        for report in &request.sessions {
            // Reject nodes that are not in the swarm, so that `sessions` cannot grow without bound.
            let Some(stored) = report.node_id.parse::<NodeId>().ok().and_then(|id| snapshot.node(&id)) else {
                rejected += 1;
                continue;
            };
            let readable = (1..=MAX_DESCRIPTION_BYTES).contains(&report.description.len());
            let description: Option<NodeDescription> =
                readable.then(|| model::persisted::decode(&report.description).ok()).flatten();
            // A manager of the previous release gives a session to a node of any release.
            let (node, is_described) = (stored.id.clone(), description.is_some());
            let recorded = sessions.get(&node).and_then(|session| session.description.as_ref());
            let newest = description.as_ref().or(recorded).or(stored.description.as_ref());
            if newest.is_some_and(|newest| stored.check_format(newest.reads_format).is_err()) {
                rejected += 1;
                needs_description.extend((!is_described).then(|| report.node_id.clone()));
                continue;
            }
            if !sessions.record(&node, report, description, now) {
                needs_description.push(report.node_id.clone());
            }
            if let Some([one, other]) = sessions.detect_clone(&node, now) {
                tracing::warn!(
                    %node,
                    "two hosts use the same node ID, at {one} and at {other}; if one is a clone of the other, run \
                     `swarmlite leave --force` on the clone, and join it again"
                );
            }
        }
        for node in request.overdue.iter().filter_map(|id| id.parse::<NodeId>().ok()) {
            sessions.record_overdue(&node, now);
        }
        drop(sessions);
        if !request.sessions.is_empty() || !request.overdue.is_empty() {
            leader_state.session_reported.notify_one();
        }
        (rejected, needs_description)
    }

    fn wall_clock(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }

    // --- statuses ---

    /// Commits queued statuses. Statuses that arrive during a commit are batched into the next one, so an idle leader
    /// commits immediately and a busy leader commits large batches.
    async fn write_statuses(&self, store: &dyn StoreClient, mut queue: mpsc::Receiver<PendingReport>) {
        while let Some(first) = queue.recv().await {
            let mut reports = first.reports;
            let mut waiting = vec![first.done];
            while reports.len() < MAX_STATUSES_PER_COMMIT {
                let Ok(next) = queue.try_recv() else { break };
                reports.extend(next.reports);
                waiting.push(next.done);
            }
            let outcome = self.commit(store, &reports).await;
            for done in waiting {
                let _receiver_dropped = done.send(outcome.clone());
            }
            // If the batch was not full, pause so that more statuses can accumulate. In a large swarm statuses arrive
            // constantly, and a small commit costs every manager almost as much as a large one.
            if reports.len() < MAX_STATUSES_PER_COMMIT {
                let nodes = store.local().nodes().len();
                pace::throttle(nodes).await;
            }
        }
    }

    async fn commit(&self, store: &dyn StoreClient, reports: &[ReportedStatus]) -> Result<u32, ReportError> {
        let mut todo = vec![reports];
        let mut rejected = 0;
        let mut conflicts = 0;
        while let Some(part) = todo.pop() {
            let (mut transaction, mut part_rejected) =
                status::status_transaction(&store.local(), part, self.wall_clock());
            if part_rejected > 0 {
                // The rejections may be wrong: if this manager has lost leadership, its local state may lack the newest
                // tasks. An agent never resends a rejected status, so check again with a linearizable read.
                let current = store.current().await;
                let current = current.map_err(|e| ReportError::Unavailable { reason: e.to_string() })?;
                (transaction, part_rejected) = status::status_transaction(&current, part, self.wall_clock());
            }
            let outcome = if transaction.is_empty() { Ok(0) } else { store.propose(transaction).await };
            match outcome {
                Ok(_index) => rejected += part_rejected,
                Err(ProposeError::Conflict(_)) if conflicts < MAX_CONFLICTS => {
                    conflicts += 1;
                    todo.push(part);
                }
                Err(ProposeError::TooLarge(_)) if part.len() > 1 => {
                    // `todo` is a stack. Commit the earlier half first, to keep each task's statuses in order.
                    let (early, late) = part.split_at(part.len() / 2);
                    todo.push(late);
                    todo.push(early);
                }
                Err(ProposeError::TooLarge(error)) => {
                    tracing::error!(
                        task = %part[0].task,
                        bytes = error.bytes,
                        "dropping a task status that is too large for the Raft log; the task keeps its previous status"
                    );
                    rejected += 1;
                }
                Err(error) => return Err(ReportError::Unavailable { reason: error.to_string() }),
            }
        }
        Ok(rejected)
    }

    // --- liveness ---

    async fn detect_failures(
        &self,
        leader_state: &LeaderState,
        mut suspects: watch::Receiver<BTreeSet<NodeId>>,
        mut unresponsive: watch::Receiver<BTreeSet<NodeId>>,
    ) {
        let mut leader_since = Instant::now();
        let mut changes = leader_state.store.changes().of_cluster_and_nodes();
        loop {
            let suspected = suspects.borrow_and_update().clone();
            let unresponsive_now = unresponsive.borrow_and_update().clone();
            // Discard the queued store events. The liveness check below covers all of them.
            while changes.try_next().is_some_and(|event| !matches!(event, store::Event::Closed)) {}
            let checked_at = Instant::now();
            let wake_at = self.check_liveness(leader_state, &suspected, &unresponsive_now, &mut leader_since).await;
            let nodes = leader_state.store.local().nodes().len();
            pace::throttle(nodes).await;
            tokio::select! {
                biased;
                () = leader_state.session_reported.notified() => {}
                Ok(()) = suspects.changed() => {}
                Ok(()) = unresponsive.changed() => {}
                // A node was added, or another component wrote its status.
                event = changes.next() => if matches!(event, store::Event::Closed) { return },
                () = tokio::time::sleep_until(wake_at) => {}
            }
            // A stalled manager receives no heartbeats. Do not count that time against the nodes.
            let overslept = Instant::now().saturating_duration_since(wake_at);
            if overslept > STALL_THRESHOLD {
                tracing::warn!(
                    ?overslept,
                    "this manager was stalled; extending the nodes' heartbeat deadlines by the duration of the stall"
                );
                leader_since += overslept;
                leader_state.sessions.lock().lost_leader = None;
                leader_state.sessions.lock().extend_deadlines(&leader_state.store.local(), overslept);
            }
            // After a long stall, the agents have given up their connections and gossip suspects every node, so the
            // nodes look as if they had crashed. Give them the time to reconnect that a new leader gives them. This
            // also covers a stall during a commit, which `overslept` does not include.
            let grace = heartbeat_period(&leader_state.store.local()) * GRACE_PERIODS;
            if checked_at.elapsed() > MAX_CHECK_INTERVAL + grace {
                leader_since = Instant::now();
            }
        }
    }

    async fn check_liveness(
        &self,
        leader_state: &LeaderState,
        suspects: &BTreeSet<NodeId>,
        unresponsive: &BTreeSet<NodeId>,
        leader_since: &mut Instant,
    ) -> Instant {
        let snapshot = leader_state.store.local();
        let now = Instant::now();
        let decision = {
            let mut sessions = leader_state.sessions.lock();
            sessions.retain_members(&snapshot);
            sessions.track_suspects(suspects, now);
            let inputs = LivenessInputs {
                sessions: &sessions,
                suspects,
                unresponsive,
                leader_since: *leader_since,
                now,
                wall: self.wall_clock(),
                injected_bugs: self.injected_bugs,
            };
            evaluate_liveness(&snapshot, inputs)
        };
        if !self.was_overloaded.swap(decision.is_overloaded, Ordering::Relaxed) && decision.is_overloaded {
            tracing::warn!(
                "the heartbeats of many nodes arrive late: a node is now marked down only after {MASS_FAILURE_PERIODS} missed heartbeats; check the managers' CPU load and network"
            );
        }
        // Nodes appear unresponsive to a new leader until their first heartbeats arrive. Do not warn during that time.
        let period = heartbeat_period(&snapshot);
        let is_new_leader = now.saturating_duration_since(*leader_since) < period * GRACE_PERIODS;
        if self.publish_guard(decision.mass_failure_guard, is_new_leader) && decision.mass_failure_guard.is_none() {
            // The mass-failure guard was just released. Nodes do not all return at the same moment, so give those that
            // are still missing a full heartbeat timeout from now.
            *leader_since = now;
            leader_state.sessions.lock().extend_deadlines(&snapshot, Duration::MAX);
            return now;
        }
        let latest = now + MAX_CHECK_INTERVAL;
        if decision.transaction.is_empty() {
            return decision.wake_at.map_or(latest, |at| at.min(latest));
        }
        let changed_nodes = nodes_with_new_state(&snapshot, &decision.transaction);
        match leader_state.store.propose(decision.transaction).await {
            Ok(_) => {
                for node in changed_nodes {
                    tracing::info!(node = %node.id, state = ?node.status.state, message = node.status.message, "node state changed");
                }
                Instant::now()
            }
            Err(ProposeError::Conflict(_)) => Instant::now(),
            Err(error) => {
                tracing::debug!(%error, "failed to commit node status changes to the Raft log; retrying");
                Instant::now() + RETRY_DELAY
            }
        }
    }

    /// Publishes the guard's state and logs changes. Returns whether it was activated or released.
    fn publish_guard(&self, mass_failure_guard: Option<MassFailureGuard>, is_new_leader: bool) -> bool {
        let changed = self.mass_failure_guard.send_if_modified(|old| {
            std::mem::replace(old, mass_failure_guard).is_some() != mass_failure_guard.is_some()
        });
        match mass_failure_guard {
            Some(MassFailureGuard { unresponsive, ready })
                if !is_new_leader && !self.has_warned.swap(true, Ordering::Relaxed) =>
            {
                tracing::warn!(
                    silent = unresponsive,
                    ready,
                    "more than half of the ready nodes went silent at the same time: until they return, a node is \
                     marked down only after {MASS_FAILURE_PERIODS} missed heartbeats; check this manager's network"
                )
            }
            None if self.has_warned.swap(false, Ordering::Relaxed) => {
                tracing::info!(
                    "enough of the silent nodes have returned or are down; the normal heartbeat timeout \
                     applies again"
                )
            }
            _ => {}
        }
        changed
    }
}

/// Clears the leader state when dropped. Later reports are rejected, and waiting ones fail.
struct StepDownGuard<'a>(&'a LeaderReports);

impl Drop for StepDownGuard<'_> {
    fn drop(&mut self) {
        *self.0.leader_state.lock() = None;
        self.0.mass_failure_guard.send_replace(None);
    }
}

/// Returns the new version of each node whose state the transaction changes.
fn nodes_with_new_state(snapshot: &Snapshot, transaction: &Transaction) -> Vec<Arc<Node>> {
    let put = transaction.changes.iter().filter_map(|change| match change {
        Change::Put(Object::Node(node)) => Some(node),
        _ => None,
    });
    let changed_nodes = put.filter(|n| snapshot.node(&n.id).is_some_and(|old| old.status.state != n.status.state));
    changed_nodes.cloned().collect()
}
