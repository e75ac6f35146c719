//! One run of the loops on a private copy of the state, from one thing that happens to the next.

use super::agents::SimulatedAgents;
use super::record::{Recorder, RunRecord};
use super::{DryRunOptions, DryRunOutcome};
use crate::{Budget, ReconcileKey, affected, expand, reconcile_services};
use model::{Service, ServiceId, TaskState, Timestamp, UpdateState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Conflict, Event, Object, Snapshot, Store, Transaction};

/// What a run came to.
pub(super) struct RunResult {
    /// The state after the direct changes.
    pub(super) changed: Snapshot,
    /// The state in the end.
    pub(super) end: Snapshot,
    /// How it ended.
    pub(super) outcome: DryRunOutcome,
    /// What happened on the way.
    pub(super) records: RunRecord,
}

/// Rounds of the loops at one point in time. They come to rest in a few; this is for a mistake in them.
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

/// Commits the transactions and lets things take their course.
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
        // A leader that saw nothing of what came before: what is waited for is in the state, not in its timers.
        touched: [ReconcileKey::All].into(),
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

    /// Runs the loops until they have nothing to do now, as the driver does.
    fn reconcile_until_idle(&mut self) -> Result<(), DryRunOutcome> {
        for _ in 0..MAX_ROUNDS {
            let snapshot = self.store.snapshot();
            let fired: Vec<ServiceId> =
                self.timers.iter().filter(|(_, at)| **at <= self.now).map(|(s, _)| s.clone()).collect();
            let mut services = expand(&snapshot, &std::mem::take(&mut self.touched));
            fired.iter().for_each(|s| _ = self.timers.remove(s));
            services.extend(fired);
            if services.is_empty() {
                return Ok(());
            }
            self.task_visits += services.iter().map(|s| snapshot.tasks_of_service(s).count() + 1).sum::<usize>();
            if self.task_visits > self.options.task_visits_max {
                return Err(DryRunOutcome::TooMuchWork(self.options.task_visits_max));
            }
            let batch = reconcile_services(&snapshot, services.clone(), self.now, Budget::default());
            services.iter().for_each(|s| _ = self.timers.remove(s));
            let idle = batch.transaction.is_empty();
            // What did nothing is not asked again at once, whatever it says: time has to pass.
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
        // Nobody else writes to this copy; a check that failed would be a mistake of the loops, and shows as one that repeats
        // itself until the rounds are over.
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

    /// True when a service that asked to be woken is on its way somewhere. Others only look again some day: a schedule's next
    /// time, or tasks of a node that may come back.
    fn has_pending_timer(&self, snapshot: &Snapshot) -> bool {
        self.timers.keys().any(|id| is_converging(snapshot, id, &self.agents))
    }

    /// True when nothing but a change from outside could make everything as it is wanted.
    fn needs_intervention(&self, snapshot: &Snapshot) -> bool {
        let paused = |s: &Service| {
            let state = s.current_update().map(|u| u.state);
            state.is_some_and(|s| s.is_in_progress() || matches!(s, UpdateState::Paused | UpdateState::RollbackPaused))
        };
        snapshot.unplaced_tasks().next().is_some() || snapshot.services().any(|s| paused(s))
    }
}

fn is_converging(snapshot: &Snapshot, id: &ServiceId, agents: &SimulatedAgents) -> bool {
    let service = snapshot.service(id);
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
