//! A simulated manager: production Raft, store and control loops on a simulated disk and network. This module replaces
//! the node crate's glue code, which uses tonic and tokio's clock.

use super::client::{SimLeaderStore, SimStore};
use super::disk::{DiskBehavior, SimDisk};
use super::net::{Addr, SimTransport, call};
use super::runtime::{GroupRuntime, TaskGroup, sleep};
use super::world::World;
use crate::rng::SeededRand;
use bytes::Bytes;
use dispatcher::{DispatcherBugs, LivenessInputs, SessionRecords, evaluate_liveness};
use model::{BugSwitch, NodeId, TaskId, TaskState, TaskStatus, Timestamp};
use node::{StoreBugs, StoreMachine, decode_conflict};
use parking_lot::Mutex;
use raft::{ApplyError, Member, Raft, RaftConfig, RaftParts, Role, SnapshotFn, StateMachine};
use rpc::proto::cluster::SessionReport;
use seams::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use store::{Changes, Event, ProposeError, Store, StoreClient as _, Transaction};
use tokio::sync::oneshot;

/// A timeout that never expires during a run.
pub(super) const FOREVER: Duration = Duration::from_secs(86_400);
/// How long a new leader waits for a majority to confirm its leadership, as in the node crate.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a new leader tries again to catch up with the log, as in the node crate.
const CATCH_UP_RETRY_DELAY: Duration = Duration::from_millis(250);
const FAILURE_DETECTION_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of attempts to commit task statuses, as in the dispatcher crate.
const CONFLICTS_MAX: usize = 20;
const SESSION_REPORT_TIMEOUT: Duration = Duration::from_millis(700);

/// A manager's host, which outlives its processes.
pub(super) struct Manager {
    slot: Addr,
    pub(super) name: String,
    pub(super) disk: SimDisk,
    raft_id: Mutex<u64>,
    process: Mutex<Option<Arc<ManagerProcess>>>,
    /// The offset of its wall clock from the correct time.
    pub(super) clock_error_ms: Arc<AtomicI64>,
}

/// One run of a manager's daemon, from start to crash.
pub(super) struct ManagerProcess {
    pub(super) slot: Addr,
    pub(super) name: String,
    pub(super) raft_id: u64,
    pub(super) raft: Raft<GroupRuntime>,
    pub(super) store: Arc<Store>,
    pub(super) client: Arc<SimStore>,
    pub(super) group: Arc<TaskGroup>,
    clock: Arc<SkewedClock>,
    /// The latest term in which this process saw a leader. Task assignments carry this term as part of their version.
    /// They cannot use the current Raft term: until a term has a leader, a manager that crashes may restart in an
    /// earlier term.
    leader_term: AtomicU64,
    /// Set while this process is the leader.
    leader_state: Mutex<Option<Arc<LeaderState>>>,
}

/// A leader's in-memory state.
struct LeaderState {
    since: tokio::time::Instant,
    sessions: Mutex<SessionRecords>,
    store: Arc<SimLeaderStore>,
}

/// Clears the leader state when leadership ends, including by cancellation.
struct StepDownGuard<'a>(&'a ManagerProcess);

/// A host's wall clock, with an adjustable error.
struct SkewedClock {
    world: std::sync::Weak<World>,
    error_ms: Arc<AtomicI64>,
}

/// Wraps the production state machine and reports every call to the checker.
struct ObservedStateMachine {
    inner: StoreMachine,
    store: Arc<Store>,
    changes: Mutex<Changes>,
    world: std::sync::Weak<World>,
    name: String,
}

/// The error for a heartbeat or status report that was not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReportRejected;

// === impl Manager ===

impl Manager {
    pub(super) fn new(
        world: &std::sync::Weak<World>,
        slot: Addr,
        raft_id: u64,
        rand: SeededRand,
        behavior: DiskBehavior,
    ) -> Manager {
        let name = format!("m{slot}");
        Manager {
            slot,
            disk: SimDisk::new(name.clone(), world.clone(), rand, behavior),
            name,
            raft_id: Mutex::new(raft_id),
            process: Mutex::new(None),
            clock_error_ms: Arc::default(),
        }
    }

    /// Returns the running process, if any.
    pub(super) fn process(&self) -> Option<Arc<ManagerProcess>> {
        self.process.lock().clone()
    }

    pub(super) fn raft_id(&self) -> u64 {
        *self.raft_id.lock()
    }

    /// Returns this manager's Raft membership record.
    pub(super) fn member(&self) -> Member {
        Member { addr: self.name.clone(), node_id: self.name.clone() }
    }

    /// Starts the process and waits until it is running.
    pub(super) async fn start(&self, world: &Arc<World>) {
        let group = TaskGroup::new();
        let (done, started) = oneshot::channel();
        let parts = (self.slot, self.name.clone(), self.raft_id(), self.disk.clone(), self.clock_error_ms.clone());
        let (task_world, task_group) = (world.clone(), group.clone());
        group.spawn(async move {
            let _receiver_dropped = done.send(ManagerProcess::start(&task_world, task_group, parts).await);
        });
        match started.await {
            Ok(Ok(process)) => {
                world.event(&self.name, format_args!("is up as {:x}", process.raft_id));
                *self.process.lock() = Some(process);
            }
            Ok(Err(error)) => world.report_panic(&format!("{} does not start: {error}", self.name)),
            Err(_) => world.report_panic(&format!("{} does not start", self.name)),
        }
    }

    /// Kills the process. If `power` is true, the host also loses power, and unsynced writes may be lost.
    pub(super) fn crash(&self, world: &World, power: bool) {
        let Some(process) = self.process.lock().take() else { return };
        process.group.kill();
        let lost = if power { self.disk.crash() } else { (self.disk.process_exited(), 0).1 };
        world.event(&self.name, format_args!("crashes, and loses {lost} writes"));
        world.checker.lock().forget_process(&self.name);
    }

    /// Stops the process at the end of the run.
    pub(super) fn stop(&self) {
        if let Some(process) = self.process.lock().take() {
            process.group.kill();
        }
    }

    /// Replaces the host with a new one that has an empty disk and a new Raft ID.
    pub(super) fn replace(&self, raft_id: u64) {
        self.disk.wipe();
        *self.raft_id.lock() = raft_id;
    }
}

// === impl ManagerProcess ===

type ProcessParts = (Addr, String, u64, SimDisk, Arc<AtomicI64>);

impl ManagerProcess {
    async fn start(
        world: &Arc<World>,
        group: Arc<TaskGroup>,
        parts: ProcessParts,
    ) -> Result<Arc<ManagerProcess>, String> {
        let (slot, name, raft_id, disk, error_ms) = parts;
        let store = Arc::new(Store::new());
        let weak = Arc::downgrade(world);
        let drop_checks = BugSwitch::new(world.bug == Some(crate::layer3::Bug::DropChecks));
        let machine = ObservedStateMachine {
            inner: StoreMachine::new(store.clone(), StoreBugs { drop_checks }),
            changes: Mutex::new(store.changes()),
            store: store.clone(),
            world: weak.clone(),
            name: name.clone(),
        };
        let parts = RaftParts {
            raft_id,
            config: RaftConfig {
                snapshot_every: world.scenario.snapshot_every,
                keep_behind_snapshot: world.scenario.keep_behind_snapshot,
                ..RaftConfig::default()
            },
            log: Arc::new(disk.clone()),
            machine: Arc::new(machine),
            disk: Arc::new(disk),
            snapshot_dir: "/snapshots".into(),
        };
        let wire = Arc::new(SimTransport { from: slot, world: weak.clone() });
        let raft = Raft::<GroupRuntime>::start_with_transport(parts, wire).await.map_err(|e| e.to_string())?;
        let client = Arc::new(SimStore::new(weak.clone(), slot, raft.clone(), store.clone()));
        let clock = Arc::new(SkewedClock { world: weak, error_ms });
        let (leader_term, leader_state) = (AtomicU64::new(0), Mutex::new(None));
        let process = Arc::new(ManagerProcess {
            slot,
            name,
            raft_id,
            raft,
            store,
            client,
            group,
            clock,
            leader_term,
            leader_state,
        });
        process.group.spawn(process.clone().report_views(world.clone()));
        process.group.spawn(process.clone().lead_when_leader(world.clone()));
        Ok(process)
    }

    /// Runs `work` in this process. Returns `None` if the process dies first.
    pub(super) async fn run<R, Fut>(self: &Arc<Self>, work: impl FnOnce(Arc<ManagerProcess>) -> Fut) -> Option<R>
    where
        R: Send + 'static,
        Fut: Future<Output = R> + Send + 'static,
    {
        let (done, outcome) = oneshot::channel();
        let work = work(self.clone());
        self.group.spawn(async move {
            let _receiver_dropped = done.send(work.await);
        });
        outcome.await.ok()
    }

    /// Passes every Raft view to the checker.
    async fn report_views(self: Arc<Self>, world: Arc<World>) {
        let observe = |view: &raft::RaftView| {
            world.observe_view(&self.name, view);
            if view.leader.is_some() {
                self.leader_term.fetch_max(view.term, Ordering::Relaxed);
            }
            false
        };
        let _ended = self.raft.wait_view("the end", FOREVER, observe).await;
    }

    /// Runs the leader tasks whenever this manager is the leader, as the node crate does.
    async fn lead_when_leader(self: Arc<Self>, world: Arc<World>) {
        loop {
            let Ok(view) = self.raft.wait_view("leadership", FOREVER, |v| v.role == Role::Leader).await else { return };
            let term = view.term;
            world.event(&self.name, format_args!("leads in term {term}"));
            tokio::select! {
                biased;
                lost = self.raft.wait_view("its end", FOREVER, |v| !v.leads_in(term)) => if lost.is_err() { return },
                () = self.lead(&world, term) => {}
            }
            world.event(&self.name, format_args!("leads no more in term {term}"));
        }
    }

    async fn lead(&self, world: &Arc<World>, term: u64) {
        while self.catch_up().await.is_err() {
            sleep(CATCH_UP_RETRY_DELAY).await;
        }
        world.event(&self.name, format_args!("is confirmed"));
        world.observe_leader_start(term, self.store.snapshot().index());
        let store = Arc::new(SimLeaderStore::new(self.client.clone(), term));
        let bugs = world.bug.map(|bug| bug.switches().control).unwrap_or_default();
        let settings = control_drivers::reconcile::DriverSettings { sleep: |pause| Box::pin(sleep(pause)), bugs };
        let loops = async {
            tokio::join!(
                control_drivers::reconcile::run(store.clone(), self.clock.clone(), settings),
                self.detect_failures(world, store.clone()),
            );
        };
        match &world.dns {
            Some(dns) => {
                tokio::join!(loops, dns.lead(world, &*store, &*self.clock, bugs));
            }
            None => loops.await,
        }
    }

    async fn catch_up(&self) -> Result<(), String> {
        let index = self.raft.read_index(CONFIRM_TIMEOUT).await.map_err(|e| e.to_string())?;
        self.raft.wait_applied(index, CONFIRM_TIMEOUT).await.map_err(|e| e.to_string())
    }

    /// Runs failure detection periodically, as the dispatcher does.
    async fn detect_failures(&self, world: &Arc<World>, store: Arc<SimLeaderStore>) {
        let leader_state = Arc::new(LeaderState { since: world.instant(), sessions: Mutex::default(), store });
        *self.leader_state.lock() = Some(leader_state.clone());
        let _step_down = StepDownGuard(self);
        let bugs = DispatcherBugs {
            count_down_as_ready: BugSwitch::new(world.bug == Some(crate::layer3::Bug::CountDownAsReady)),
            disable_mass_failure_guard: BugSwitch::new(world.bug == Some(crate::layer3::Bug::ForgetBrake)),
            ..DispatcherBugs::default()
        };
        loop {
            let snapshot = self.store.snapshot();
            let suspects = world.suspects(self.slot);
            let decision = {
                let mut sessions = leader_state.sessions.lock();
                sessions.retain_members(&snapshot);
                let input = LivenessInputs {
                    sessions: &sessions,
                    suspects: &suspects,
                    unresponsive: &suspects,
                    leader_since: leader_state.since,
                    now: world.instant(),
                    wall: self.wall(),
                    injected_bugs: bugs,
                };
                evaluate_liveness(&snapshot, input)
            };
            if !decision.transaction.is_empty() {
                let (tx, now) = (&decision.transaction, world.instant());
                world.checker.lock().check_mass_failure_guard(&self.name, &snapshot, tx, leader_state.since, now);
                let _retried_next_round = leader_state.store.propose(decision.transaction).await;
            }
            sleep(FAILURE_DETECTION_INTERVAL).await;
        }
    }

    /// Returns the host's wall-clock time.
    pub(super) fn wall(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }

    // --- requests from workers ---

    /// Forwards a worker's heartbeat to the leader.
    pub(super) async fn heartbeat(self: Arc<Self>, world: Arc<World>, node: NodeId) -> Result<(), ReportRejected> {
        let Some(leader) = self.leader(&world) else { return Err(ReportRejected) };
        let leader_world = world.clone();
        let forward = move |process: Arc<ManagerProcess>| async move { process.record_heartbeat(&leader_world, &node) };
        call(&world, self.slot, leader, SESSION_REPORT_TIMEOUT, forward).await.unwrap_or(Err(ReportRejected))
    }

    fn record_heartbeat(&self, world: &World, node: &NodeId) -> Result<(), ReportRejected> {
        let leader_state = self.leader_state.lock().clone().ok_or(ReportRejected)?;
        let report = SessionReport { node_id: node.to_string(), addr: "10.0.0.1".into(), ..Default::default() };
        let now = world.instant();
        leader_state.sessions.lock().record(node, &report, None, now);
        world.checker.lock().record_heartbeat(node, now);
        Ok(())
    }

    /// Returns a node's tasks from this manager's local state, and the version (term and log index) of that state.
    pub(super) fn assignments(&self, node: &NodeId) -> (agent::Position, Vec<Arc<model::Task>>) {
        let snapshot = self.store.snapshot();
        let position = agent::Position {
            term: self.leader_term.load(Ordering::Relaxed),
            index: snapshot.index(),
            ..Default::default()
        };
        let assigned = snapshot.tasks_on_node(node).filter(|t| t.status.state >= TaskState::Assigned);
        (position, assigned.map(model::Task::for_agent).collect())
    }

    /// Forwards task statuses to the leader and waits until they are committed.
    pub(super) async fn report(
        self: Arc<Self>,
        world: Arc<World>,
        node: NodeId,
        statuses: BTreeMap<TaskId, TaskStatus>,
    ) -> Result<(), ReportRejected> {
        let Some(leader) = self.leader(&world) else { return Err(ReportRejected) };
        let write = move |process: Arc<ManagerProcess>| async move { process.write_statuses(&node, &statuses).await };
        call(&world, self.slot, leader, Duration::from_secs(3), write).await.unwrap_or(Err(ReportRejected))
    }

    /// Commits statuses to the current task objects, as the dispatcher does. Drops any status that would move a task
    /// backward.
    async fn write_statuses(
        &self,
        node: &NodeId,
        statuses: &BTreeMap<TaskId, TaskStatus>,
    ) -> Result<(), ReportRejected> {
        for _ in 0..CONFLICTS_MAX {
            let Some(store) = self.leader_state.lock().as_ref().map(|r| r.store.clone()) else {
                return Err(ReportRejected);
            };
            let mut snapshot = self.store.snapshot();
            if statuses.keys().any(|id| snapshot.task(id).is_none_or(|t| t.node_id.as_ref() != Some(node))) {
                snapshot = self.client.current().await.map_err(|_| ReportRejected)?;
            }
            let mut transaction = Transaction::new(self.wall());
            for (id, status) in statuses {
                let Some(task) = snapshot.task(id).filter(|t| t.node_id.as_ref() == Some(node)) else { continue };
                let allowed = TaskState::agent_may_move(task.status.state, status.state);
                if allowed && task.status != *status {
                    transaction.update(model::Task { status: status.clone(), ..model::Task::clone(task) });
                }
            }
            if transaction.is_empty() {
                return Ok(());
            }
            match store.propose(transaction).await {
                Ok(_) => return Ok(()),
                Err(ProposeError::Conflict(_)) => {}
                Err(_) => return Err(ReportRejected),
            }
        }
        Err(ReportRejected)
    }

    fn leader(&self, world: &World) -> Option<usize> {
        self.raft.view().leader.and_then(|id| world.slot_of(id))
    }
}

impl Drop for StepDownGuard<'_> {
    fn drop(&mut self) {
        *self.0.leader_state.lock() = None;
    }
}

impl Clock for SkewedClock {
    fn unix_now(&self) -> Duration {
        let error = self.error_ms.load(Ordering::Relaxed);
        let now = self.world.upgrade().map(|w| w.wall()).unwrap_or_default();
        let offset = Duration::from_millis(error.unsigned_abs());
        if error < 0 { now.saturating_sub(offset) } else { now + offset }
    }
}

// === impl ObservedStateMachine ===

impl StateMachine for ObservedStateMachine {
    fn apply(&self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        let before = self.store.snapshot();
        let response = self.inner.apply(index, command)?;
        if let Some(world) = self.world.upgrade() {
            let outcome = if response.is_empty() { Ok(()) } else { Err(decode_conflict(&response)) };
            let mut commits = Vec::new();
            while let Some(event) = self.changes.lock().try_next() {
                if let Event::Commit(commit) = event {
                    commits.push(commit);
                }
            }
            world.observe_apply(&self.name, index, command, &before, &outcome, &commits, &self.store.snapshot());
        }
        Ok(response)
    }

    fn advance(&self, index: u64) {
        self.inner.advance(index);
        self.world.upgrade().into_iter().for_each(|w| w.observe_advance(&self.name, index));
    }

    fn snapshot(&self) -> SnapshotFn {
        self.inner.snapshot()
    }

    fn restore(&self, bytes: &[u8]) -> Result<(), String> {
        self.inner.restore(bytes)?;
        self.world.upgrade().into_iter().for_each(|w| w.observe_restore(&self.name, self.store.snapshot().index()));
        Ok(())
    }

    fn has_forked_from(&self, bytes: &[u8]) -> bool {
        self.inner.has_forked_from(bytes)
    }

    fn old_snapshots_kept(&self) -> usize {
        self.inner.old_snapshots_kept()
    }
}
