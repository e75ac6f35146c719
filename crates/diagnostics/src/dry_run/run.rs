//! A discrete-event simulation of the control loops on a private copy of the state.

use super::agents::SimulatedAgents;
use super::moves;
use super::record::{Recorder, RunRecord};
use super::{DryRunOptions, DryRunOutcome};
use control::{Budget, ReconcileKey, affected, expand, reconcile_services};
use model::{Service, ServiceId, TaskState, Timestamp, UpdateState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Conflict, Event, Object, Snapshot, Store, Transaction};

/// The result of a simulated run.
pub(super) struct RunResult {
    /// The state right after the user's transactions.
    pub(super) changed: Snapshot,
    /// The final state.
    pub(super) end: Snapshot,
    /// How the run ended.
    pub(super) outcome: DryRunOutcome,
    /// The events of the run.
    pub(super) records: RunRecord,
}

/// The maximum number of reconcile rounds at one instant. The loops converge in a few rounds, so this only guards
/// against a bug.
const MAX_ROUNDS: usize = 10_000;

struct Simulation<'a> {
    store: Arc<Store>,
    changes: Changes,
    index: u64,
    start: Timestamp,
    now: Timestamp,
    touched: BTreeSet<ReconcileKey>,
    timers: BTreeMap<ServiceId, Timestamp>,
    agents: SimulatedAgents,
    recorder: Recorder,
    task_changes: usize,
    task_visits: usize,
    options: &'a DryRunOptions,
}

/// Commits the transactions and simulates their effects.
pub(super) fn run(
    snapshot: &Snapshot,
    transactions: &[Transaction],
    now: Timestamp,
    options: &DryRunOptions,
) -> Result<RunResult, Conflict> {
    let store: Arc<Store> = snapshot.clone().into();
    let mut index = snapshot.index();
    for transaction in transactions {
        index += 1;
        store.apply(index, transaction)?;
    }
    let changed = store.snapshot();
    let agents = SimulatedAgents::new(&changed, now);
    let recorder = Recorder::new(snapshot, &changed, &agents, options.steps_max);
    let changes = store.changes();
    let mut run = Simulation {
        store,
        changes,
        index,
        start: now,
        now,
        // Start like a new leader: all pending work is derived from the state, not from timers.
        touched: BTreeSet::from([ReconcileKey::All]),
        timers: BTreeMap::new(),
        agents,
        recorder,
        task_changes: 0,
        task_visits: 0,
        options,
    };
    let outcome = run.run_to_end();
    let end = run.store.snapshot();
    Ok(RunResult { changed, records: run.recorder.finish(run.now.since(run.start)), end, outcome })
}

impl Simulation<'_> {
    fn run_to_end(&mut self) -> DryRunOutcome {
        loop {
            if let Err(outcome) = self.reconcile_until_idle() {
                return outcome;
            }
            let snapshot = self.store.snapshot();
            if self.agents.next_at().is_none() && !self.has_pending_timer(&snapshot) {
                return if self.needs_intervention(&snapshot) {
                    DryRunOutcome::Waiting
                } else {
                    DryRunOutcome::Settled
                };
            }
            let next = self.timers.values().copied().chain(self.agents.next_at()).min();
            let Some(next) = next else { return DryRunOutcome::Waiting };
            if next.since(self.start) > self.options.horizon {
                return DryRunOutcome::TimedOut(self.options.horizon);
            }
            self.now = next.max(self.now);
            let reports = self.agents.report(&snapshot, self.now);
            if !reports.is_empty() {
                self.commit(&reports);
            }
        }
    }

    /// Runs the control loops until they have no immediate work, as the leader does in `driver.rs`.
    fn reconcile_until_idle(&mut self) -> Result<(), DryRunOutcome> {
        for _ in 0..MAX_ROUNDS {
            let snapshot = self.store.snapshot();
            let fired: Vec<ServiceId> =
                self.timers.iter().filter(|(_, at)| **at <= self.now).map(|(s, _)| s.clone()).collect();
            let mut services = expand(&snapshot, &std::mem::take(&mut self.touched));
            fired.iter().for_each(|s| _ = self.timers.remove(s));
            services.extend(fired);
            if services.is_empty() {
                let Some(step) = moves::next_step(&snapshot, self.now) else { return Ok(()) };
                self.commit(&step);
                continue;
            }
            self.task_visits += services.iter().map(|s| snapshot.tasks_of_service(s).count() + 1).sum::<usize>();
            if self.task_visits > self.options.task_visits_max {
                return Err(DryRunOutcome::TooMuchWork(self.options.task_visits_max));
            }
            let batch = reconcile_services(&snapshot, services.clone(), self.now, Budget::default());
            services.iter().for_each(|s| _ = self.timers.remove(s));
            let idle = batch.transaction.is_empty();
            // If this round changed nothing, delay any immediate wake-up, so that simulated time advances.
            let soonest = if idle { self.now.plus(Duration::from_millis(100)) } else { self.now };
            self.timers.extend(batch.wakes.into_iter().map(|(s, at)| (s, at.max(soonest))));
            if !idle {
                self.commit(&batch.transaction);
            }
            if self.task_changes > self.options.task_changes_max {
                return Err(DryRunOutcome::TooLarge(self.options.task_changes_max));
            }
        }
        Err(DryRunOutcome::TooLarge(self.task_changes))
    }

    fn commit(&mut self, transaction: &Transaction) {
        self.index += 1;
        // Nothing else writes to this store, so only a bug in the control loops can cause a conflict. If the conflict
        // repeats, `MAX_ROUNDS` ends the run.
        let _no_conflict = self.store.apply(self.index, transaction);
        let snapshot = self.store.snapshot();
        while let Some(event) = self.changes.try_next() {
            let Event::Commit(commit) = event else { continue };
            for delta in &commit.deltas {
                self.touched.extend(affected(delta));
                match (&delta.before, &delta.after) {
                    (_, Some(Object::Task(task))) => self.agents.observe(task, self.now),
                    (Some(Object::Task(task)), None) => self.agents.cancel(&task.id),
                    _ => continue,
                }
                self.task_changes += 1;
            }
            self.recorder.observe(&commit, &snapshot, &self.agents, self.now.since(self.start));
        }
    }

    /// Returns true if a service with a timer is still converging. Other timers, such as those for a cron schedule or
    /// for a node's return, do not prolong the simulation.
    fn has_pending_timer(&self, snapshot: &Snapshot) -> bool {
        self.timers.keys().any(|id| is_converging(snapshot, id, &self.agents))
    }

    /// Returns true if only an external change could bring the swarm to its desired state.
    fn needs_intervention(&self, snapshot: &Snapshot) -> bool {
        let paused = |s: &Service| {
            let state = s.current_update().map(|u| u.state);
            state.is_some_and(|s| s.is_in_progress() || matches!(s, UpdateState::Paused | UpdateState::RollbackPaused))
        };
        snapshot.unplaced_tasks().next().is_some() || snapshot.services().any(|s| paused(s) && !s.is_stopped())
    }
}

fn is_converging(snapshot: &Snapshot, id: &ServiceId, agents: &SimulatedAgents) -> bool {
    let service = snapshot.service(id);
    if service.is_some_and(|s| s.holds_back_tasks()) {
        return snapshot
            .tasks_of_service(id)
            .any(|t| t.is_active() && !t.is_held_back() && service.is_some_and(|s| s.is_stopped()));
    }
    let updating = service.and_then(|s| s.current_update()).is_some_and(|u| u.state.is_in_progress());
    let rebalancing = service.is_some_and(|s| s.progress.is_moving());
    let is_changing = |t: &model::Task| {
        let ended = t.status.state.is_terminal();
        if t.should_run() {
            t.run_after.is_some()
                || ended && t.desired != TaskState::Complete
                || agents.is_on_ready_node(t) && is_starting(t)
        } else {
            !ended && agents.is_on_ready_node(t)
        }
    };
    updating || rebalancing || snapshot.tasks_of_service(id).any(|t| is_changing(t))
}

fn is_starting(task: &model::Task) -> bool {
    !task.status.state.is_terminal() && task.status.state < TaskState::Running
}
