//! The job orchestrator, for services whose tasks run to completion (SwarmKit orchestrator/jobs). Each update of a job
//! starts a new run (iteration). A scheduled job instead starts a run at each scheduled time.
//!
//! The state of a run is not stored; it is derived from the run's tasks. A run has one slot for each required
//! completion (for a global job, one for each node). A slot is complete when one of its tasks has succeeded and none is
//! active. It has failed when no task has succeeded and the restart policy allows no further attempt. Otherwise it is
//! in progress.

use crate::eligibility::{Eligibility, eligibility};
use crate::orchestrator::global;
use crate::orchestrator::restart::may_restart;
use crate::planning::context::ServiceContext;
use crate::planning::slot::{self, RestartState, Slot, SlotTask, Slots, StopMode};
use crate::rehearsal::suspends_schedule;
use model::{Concurrency, Mode, Service, SlotId, SlotKey, TaskState, limits};
use std::collections::BTreeSet;
use store::Snapshot;

/// The state of one slot of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotState {
    /// A task of the slot succeeded, and none is active.
    Complete,
    /// The slot failed and is not restarted.
    Failed,
    /// The slot has a task that runs or will run.
    InProgress,
}

/// Creates the slots of active runs, stops the tasks of other runs, and prunes old runs. One pass creates at most
/// `context.slot_budget` slots. Returns true if more are needed.
pub(crate) fn reconcile(context: &ServiceContext<'_>, slots: &mut Slots) -> bool {
    stop_other_runs(context, slots);
    let mut more = false;
    for run in &context.runs {
        let fresh = slots.values().filter(|s| s.items.iter().any(|i| i.is_new())).count();
        let budget = context.slot_budget.saturating_sub(fresh);
        more |= match context.service.spec.mode {
            Mode::ReplicatedJob { max_concurrent, .. } => {
                fill_slots(context, slots, *run, max_concurrent, context.service.completions_of(*run), budget)
            }
            _ => global::reconcile_iteration(context, slots, *run, may_start(context, *run)),
        };
    }
    prune_runs(context, slots);
    more
}

/// Returns the active runs, oldest first. A job without a schedule has only its latest run.
pub fn active_runs(snapshot: &Snapshot, service: &Service, slots: &Slots) -> BTreeSet<u64> {
    if !service.spec.mode.is_job() || service.progress.is_run_skipped || suspends_schedule(snapshot, service) {
        return BTreeSet::new();
    }
    let Some(cron) = &service.spec.cron else {
        return [service.progress.job.map_or(0, |j| j.iteration)].into();
    };
    // An update of a scheduled job affects future runs, not the current one.
    let Some(state) = &service.progress.cron else { return BTreeSet::new() };
    let Some(last) = state.started else { return BTreeSet::new() };
    let mut runs = BTreeSet::from([last]);
    if cron.concurrency != Concurrency::Replace {
        // An earlier run is in `state.open` if it was unfinished when the latest run started. All other earlier runs
        // stay finished, even if the nodes or the service change later.
        let was_open = |r: &u64| state.open.contains_key(r);
        let is_active =
            |r: &u64| was_open(r) && !is_finished(snapshot, service, slots, *r) && !is_being_pruned(slots, *r);
        runs.extend(runs_of(slots).filter(|r| *r < last && is_active(r)));
    }
    runs
}

/// Returns the run of each occupied slot, with duplicates.
pub(crate) fn runs_of(slots: &Slots) -> impl Iterator<Item = u64> {
    slots.values().filter(|s| s.is_occupied()).filter_map(|s| s.key.run)
}

/// Returns true if the run has no work left.
pub(crate) fn is_finished(snapshot: &Snapshot, service: &Service, slots: &Slots, run: u64) -> bool {
    let mut states = slot_states(snapshot, service, slots, run);
    match service.spec.mode {
        Mode::ReplicatedJob { .. } => {
            let ended = states.filter(|s| *s != SlotState::InProgress).count();
            ended as u64 >= service.completions_of(run)
        }
        _ => states.all(|s| s != SlotState::InProgress),
    }
}

/// Returns true if the run is partly pruned, which happens when pruning takes several transactions. Slot 0 is created
/// first and pruned first. A run is therefore partly pruned if it has higher slots but no slot 0.
fn is_being_pruned(slots: &Slots, run: u64) -> bool {
    let numbers =
        slots.values().filter(|s| s.key.run == Some(run) && s.is_occupied()).filter_map(|s| match s.key.slot {
            SlotId::Number(n) => Some(n),
            SlotId::Node(_) => None,
        });
    numbers.min().is_some_and(|lowest| lowest > 0)
}

/// Returns true if a global job may still create tasks for this run. A scheduled job creates tasks only for its latest
/// run, and only within `missed_run_window` of the run's start. A node that joins or returns after that waits for the
/// next run.
fn may_start(context: &ServiceContext<'_>, run: u64) -> bool {
    let (Some(cron), Some(job)) = (&context.service.spec.cron, context.service.progress.job) else { return true };
    run == job.iteration && context.now.since(job.last_execution) <= cron.missed_run_window
}

fn slot_states(snapshot: &Snapshot, service: &Service, slots: &Slots, run: u64) -> impl Iterator<Item = SlotState> {
    let of_run = slots.values().filter(move |s| s.key.run == Some(run) && s.is_occupied());
    of_run.map(move |s| slot_state(snapshot, service, s))
}

/// Returns the state of a slot of a job.
pub fn slot_state(snapshot: &Snapshot, service: &Service, slot: &Slot) -> SlotState {
    let open =
        || slot.key.node().is_none_or(|id| eligibility(snapshot, id, &service.spec.task) == Eligibility::Eligible);
    let succeeded = |i: &SlotTask| i.task.status.state == TaskState::Complete;
    // Check for active tasks before checking for success: a task that was replaced when its node went down may later
    // report success while its replacement is still running.
    let is_active = match slot.is_wanted() {
        true => slot.present().any(|i| i.is_wanted() && !succeeded(i)),
        false => slot.newest().is_some_and(|newest| may_restart(service, slot, newest) && open()),
    };
    if is_active {
        SlotState::InProgress
    } else if slot.present().any(succeeded) {
        SlotState::Complete
    } else {
        SlotState::Failed
    }
}

/// Creates tasks for one run of a replicated job, in the lowest free slots. `max_concurrent` limits the slots in
/// progress, and `total` limits the slots of the whole run. Returns true if more than `budget` tasks were needed.
fn fill_slots(
    context: &ServiceContext<'_>,
    slots: &mut Slots,
    run: u64,
    max_concurrent: u64,
    total: u64,
    budget: usize,
) -> bool {
    let (mut in_progress, mut ended) = (0_u64, 0_u64);
    slot_states(context.snapshot, context.service, slots, run)
        .for_each(|s| *if s == SlotState::InProgress { &mut in_progress } else { &mut ended } += 1);
    let max_concurrent = if max_concurrent == 0 { total } else { max_concurrent };
    let missing =
        max_concurrent.saturating_sub(in_progress).min(total.saturating_sub(ended).saturating_sub(in_progress));
    let key = |n| SlotKey { run: Some(run), slot: SlotId::Number(n) };
    let is_free = |n: &u64| slots.get(&key(*n)).is_none_or(|s| !s.is_occupied());
    let to_create = usize::try_from(missing).unwrap_or(usize::MAX).min(budget);
    let free: Vec<u64> = (0..total).filter(is_free).take(to_create).collect();
    for n in free {
        slot::get_or_insert(slots, key(n)).add(context, RestartState::default());
    }
    missing > to_create as u64
}

/// Stops the active tasks of runs that are no longer active. A job without a schedule deletes these tasks, as Docker
/// does. A scheduled job keeps them in its history.
fn stop_other_runs(context: &ServiceContext<'_>, slots: &mut Slots) {
    let stop = if context.service.spec.cron.is_some() { StopMode::Shutdown } else { StopMode::Remove };
    for slot in slots.values_mut().filter(|s| s.key.run.is_none_or(|run| !context.runs.contains(&run))) {
        let is_active = |i: &&mut SlotTask| i.is_wanted() && !i.task.status.state.is_terminal();
        // A rollback lets a migration finish, because half of one is worse than either version.
        let may_finish = |i: &&mut SlotTask| {
            context.service.progress.is_run_skipped && i.task.node_id.is_some() && !i.task.is_held_back()
        };
        slot.present_mut().filter(|i| is_active(i) && !may_finish(i)).for_each(|i| i.stop(stop));
    }
}

/// Removes the tasks of finished runs beyond the history limit.
fn prune_runs(context: &ServiceContext<'_>, slots: &mut Slots) {
    let keep = runs_kept(context.snapshot, context.service);
    let Some(keep) = keep.filter(|_| !context.service.progress.is_run_skipped) else { return };
    let runs: BTreeSet<u64> = runs_of(slots).collect();
    let is_done =
        |run: &u64| !context.runs.contains(run) || is_finished(context.snapshot, context.service, slots, *run);
    let finished = runs.into_iter().rev().filter(is_done);
    // The tasks of the last run are the only record of that run. If they were deleted, the run would start again.
    let last = context.runs.last().copied();
    let gone: Vec<u64> = finished.skip(keep).filter(|r| Some(*r) != last).collect();
    for slot in slots.values_mut().filter(|s| s.key.run.is_some_and(|run| gone.contains(&run))) {
        slot.present_mut().for_each(|i| i.stop(StopMode::Remove));
    }
}

/// Returns how many finished runs keep their tasks, or `None` for all.
fn runs_kept(snapshot: &Snapshot, service: &Service) -> Option<usize> {
    let limit = snapshot.cluster().map_or(limits::TASK_HISTORY_DEFAULT, |c| c.spec.task_history_retention_limit);
    match (&service.spec.cron, &service.spec.mode) {
        (Some(cron), _) => Some(usize::try_from(cron.history).unwrap_or(usize::MAX)),
        // As in Docker, a global job keeps no earlier runs.
        (None, Mode::GlobalJob) => Some(0),
        // Docker keeps all runs of a replicated job. Swarmlite applies the task history limit instead.
        (None, _) => usize::try_from(limit).ok(),
    }
}
