//! The simulated world of one run: hosts, network, operation history and checker.

use super::checker::Checker;
use super::faults::{FaultKind, Scenario};
use super::manager::Manager;
use super::net::{FIRST_WORKER_ADDR, SimNet};
use super::route_dns::SimDns;
use super::runtime::{now, spawn_outside};
use super::worker::Worker;
use crate::history::{History, WriteId};
use crate::layer3::Bug;
use crate::rng::{PerMille, SeededRand};
use crate::sim_runtime::SimInstant;
use crate::trace;
use invariants::Violation;
use model::{NodeId, Timestamp};
use openraft_rt::Instant as _;
use parking_lot::Mutex;
use seams::RandExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use store::{Commit, Conflict, Snapshot};

/// The initial wall-clock time, since the Unix epoch.
const WALL_EPOCH: Duration = Duration::from_secs(1_700_000_000);
/// How long a worker must be down before the gossip failure detector suspects it.
const SUSPECT_AFTER: Duration = Duration::from_secs(2);

/// All state of one run.
pub(super) struct World {
    pub(super) scenario: Scenario,
    pub(super) bug: Option<Bug>,
    started: SimInstant,
    /// The origin of the tokio instants that the dispatcher uses.
    base: tokio::time::Instant,
    pub(super) net: SimNet,
    /// The DNS provider, if the run has DNS failover.
    pub(super) dns: Option<SimDns>,
    pub(super) managers: Vec<Manager>,
    pub(super) workers: Vec<Arc<Worker>>,
    pub(super) checker: Mutex<Checker>,
    pub(super) run_state: Mutex<RunState>,
    failures: AtomicU64,
}

/// The mutable bookkeeping of a run.
#[derive(Default)]
pub(super) struct RunState {
    pub(super) history: History,
    pub(super) phase: Phase,
    pub(super) finished_users: usize,
    pub(super) active_faults: usize,
    /// The number of faults of each kind.
    pub(super) faults: BTreeMap<FaultKind, u64>,
    last_write_id: WriteId,
    last_raft_id: u64,
}

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Phase {
    /// The cluster is being created.
    #[default]
    Bootstrap,
    /// Users send requests while faults are injected.
    Storm,
    /// Faults have stopped, and the cluster must converge.
    Calm,
}

// === impl World ===

impl World {
    pub(super) fn new(seed: u64, scenario: Scenario, bug: Option<Bug>) -> Arc<World> {
        let rand = |part: &str| SeededRand::new(seed, part);
        let started = now();
        Arc::new_cyclic(|weak: &Weak<World>| {
            let behavior = scenario.disk_behavior(bug == Some(Bug::AckBeforeSync));
            let manager = |slot| Manager::new(weak, slot, slot as u64 + 1, rand(&format!("disk {slot}")), behavior);
            let ids = rand("ids");
            let worker = |n: usize| {
                let id = ids.id25().parse().expect("id25 returns a valid ID");
                Arc::new(Worker::new(id, n, FIRST_WORKER_ADDR + n, rand(&format!("worker {n}"))))
            };
            World {
                bug,
                started,
                // Add a day, so that subtracting a duration cannot underflow on a host that has just booted.
                base: tokio::time::Instant::now() + Duration::from_secs(86_400),
                net: SimNet::new(rand("net"), scenario.conditions),
                managers: (0..scenario.managers).map(manager).collect(),
                workers: (0..scenario.workers).map(worker).collect(),
                dns: SimDns::for_seed(seed, bug),
                checker: Mutex::default(),
                run_state: Mutex::new(RunState { last_raft_id: scenario.managers as u64, ..RunState::default() }),
                failures: AtomicU64::new(scenario.task_failures),
                scenario,
            }
        })
    }

    // --- time ---

    /// Returns the simulated time since the run started.
    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the simulated time as a tokio instant, for the dispatcher.
    pub(super) fn instant(&self) -> tokio::time::Instant {
        self.base + self.elapsed()
    }

    /// Returns the simulated wall-clock time since the Unix epoch, without any host's clock skew.
    pub(super) fn wall(&self) -> Duration {
        WALL_EPOCH + self.elapsed()
    }

    /// Returns the same time as `wall`, as a timestamp.
    pub(super) fn wall_time(&self) -> Timestamp {
        Timestamp::from_unix(self.wall())
    }

    // --- hosts ---

    pub(super) fn manager(&self, slot: usize) -> &Manager {
        &self.managers[slot]
    }

    /// Returns the slot (the index in `managers`) of the manager with this Raft ID.
    pub(super) fn slot_of(&self, raft_id: u64) -> Option<usize> {
        self.managers.iter().position(|m| m.raft_id() == raft_id)
    }

    /// Returns the running leader with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let leading_term = |m: &Manager| m.process().and_then(|l| l.raft.leading_term());
        let leaders = self.managers.iter().enumerate().filter_map(|(slot, m)| Some((leading_term(m)?, slot)));
        leaders.max().map(|(_, slot)| slot)
    }

    pub(super) fn name_of(&self, id: &NodeId) -> String {
        self.workers.iter().find(|w| w.id == *id).map_or_else(|| id.to_string(), |w| w.name.clone())
    }

    /// Models gossip failure detection on the manager in `slot`, and returns the suspected workers. A worker is
    /// suspected if it is down, or if the manager can reach it neither directly nor through another manager.
    pub(super) fn suspects(&self, slot: usize) -> BTreeSet<NodeId> {
        let now = self.elapsed();
        let reaches = |a: usize, w: &Worker| self.net.is_connected(a, w.addr);
        let reachable = |w: &Worker| {
            let relay = |m: usize| m == slot || (self.manager(m).process().is_some() && self.net.is_connected(slot, m));
            (0..self.managers.len()).any(|m| relay(m) && reaches(m, w))
        };
        let is_down = |w: &Worker| w.down_since().is_some_and(|at| now.saturating_sub(at) >= SUSPECT_AFTER);
        self.workers.iter().filter(|w| is_down(w) || !reachable(w)).map(|w| w.id.clone()).collect()
    }

    /// Returns an unused write ID.
    pub(super) fn next_write_id(&self) -> WriteId {
        let mut run_state = self.run_state.lock();
        run_state.last_write_id += 1;
        run_state.last_write_id
    }

    /// Returns an unused Raft ID.
    pub(super) fn next_raft_id(&self) -> u64 {
        let mut run_state = self.run_state.lock();
        run_state.last_raft_id += 1;
        run_state.last_raft_id
    }

    pub(super) fn phase(&self) -> Phase {
        self.run_state.lock().phase
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.run_state.lock().phase = phase;
        self.event("world", format_args!("{phase:?}"));
    }

    /// Returns the probability that a task fails each time it is polled.
    pub(super) fn task_failures(&self) -> PerMille {
        self.failures.load(Ordering::Relaxed)
    }

    pub(super) fn end_task_failures(&self) {
        self.failures.store(0, Ordering::Relaxed);
    }

    /// Spawns a task that belongs to no simulated process.
    pub(super) fn spawn(self: &Arc<Self>, future: impl Future<Output = ()> + Send + 'static) {
        let world = self.clone();
        spawn_outside(future, move |panic| world.report_panic(&panic));
    }

    /// Stops all processes, which releases their references to the world.
    pub(super) fn shut_down(&self) {
        for manager in &self.managers {
            manager.stop();
        }
    }

    // --- observations ---

    pub(super) fn event(&self, actor: &str, message: fmt::Arguments<'_>) {
        trace::set_now(self.elapsed());
        trace::event(actor, message);
    }

    pub(super) fn report_violation(&self, invariant: &'static str, message: String) {
        trace::set_now(self.elapsed());
        self.checker.lock().add(vec![Violation { invariant, message }]);
    }

    /// Reports a failure of the simulation itself, or a panic in the code under test.
    pub(super) fn report_panic(&self, message: &str) {
        self.report_violation("panic", message.to_owned());
    }

    pub(super) fn observe_view(&self, actor: &str, view: &raft::RaftView) {
        trace::set_now(self.elapsed());
        if let Some(reason) = &view.stopped {
            let slot = self.managers.iter().find(|m| m.name == actor);
            if !slot.is_some_and(|m| m.disk.has_failed()) {
                self.report_panic(&format!("the Raft of {actor} stopped: {reason}"));
            }
        }
        self.checker.lock().observe_view(actor, view);
    }

    #[allow(clippy::too_many_arguments)] // the checker needs all inputs and outputs of one apply
    pub(super) fn observe_apply(
        &self,
        actor: &str,
        index: u64,
        command: &[u8],
        before: &Snapshot,
        outcome: &Result<(), Option<Conflict>>,
        commits: &[Arc<Commit>],
        after: &Snapshot,
    ) {
        trace::set_now(self.elapsed());
        let mut checker = self.checker.lock();
        checker.observe_apply(actor, index, Some(command));
        checker.check_apply_result(actor, index, before, command, outcome, after);
        for commit in commits {
            checker.observe_commit(actor, commit, |id| self.name_of(id));
        }
    }

    pub(super) fn observe_advance(&self, actor: &str, index: u64) {
        trace::set_now(self.elapsed());
        self.checker.lock().observe_apply(actor, index, None);
    }

    pub(super) fn observe_restore(&self, actor: &str, index: u64) {
        self.event(actor, format_args!("takes the snapshot of {index}"));
        self.checker.lock().observe_restore(actor, index);
    }

    /// Records that the leader of `term` proposed a command from its control loops or failure detection.
    pub(super) fn observe_decision(&self, term: u64, command: &[u8]) {
        trace::set_now(self.elapsed());
        self.checker.lock().observe_decision(term, command);
    }

    /// Records that the leader of `term` started its control loops after applying `index`.
    pub(super) fn observe_leader_start(&self, term: u64, index: u64) {
        trace::set_now(self.elapsed());
        self.checker.lock().observe_leader_start(term, index);
    }

    pub(super) fn check_acknowledged(&self, index: u64, command: &[u8]) {
        trace::set_now(self.elapsed());
        self.checker.lock().check_acknowledged(index, command);
    }
}
