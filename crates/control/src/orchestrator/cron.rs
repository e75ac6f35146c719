//! Scheduled jobs: decides when each run starts.
//!
//! The service stores the time up to which its schedule has been processed (`considered_until`). The transaction that
//! starts a run also advances this timestamp. After a leader change, the new leader continues from the timestamp: it
//! repeats no run, and it detects the runs that were missed.

use crate::orchestrator::job;
use crate::planning::slot::Slots;
use crate::rehearsal::suspends_schedule;
use model::{Concurrency, CronSpec, CronState, JobRun, Service, Timestamp, limits};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

/// The maximum number of missed runs that are counted after one outage. Further missed runs are skipped without being
/// counted.
const MAX_COUNTED_MISSES: usize = 1000;
/// How far `considered_until` may be ahead of the current time. Normal clock skew between managers stays below this
/// limit.
///
/// A timestamp that is further ahead was written while a clock was wrong, and is reset to the current time. The reset
/// may run a job twice. Without it, the job would not run at all until the wrong timestamp was reached.
const MAX_CLOCK_AHEAD: Duration = Duration::from_secs(600);

/// The result of advancing a schedule.
pub(crate) struct CronOutcome {
    /// The updated service, which records any run that was started or skipped. `None` if the service is unchanged.
    pub(crate) service: Option<Service>,
    /// When to check the schedule again. It is `now` if another run may already be due.
    pub(crate) wake_at: Option<Timestamp>,
}

/// Advances the service's schedule by at most one run.
pub(crate) fn advance(snapshot: &Snapshot, service: &Service, slots: &Slots, now: Timestamp) -> CronOutcome {
    let Some(cron) = service.spec.cron.as_ref().filter(|_| service.spec.mode.is_job()) else {
        let stale = service.progress.cron.is_some().then(|| {
            let mut service = service.clone();
            service.progress.cron = None;
            service
        });
        return CronOutcome { service: stale, wake_at: None };
    };
    if service.progress.stop.is_some() || suspends_schedule(snapshot, service) {
        return CronOutcome { service: None, wake_at: None };
    }
    let mut state = current_state(service, cron, now);
    let oldest = Timestamp(now.0.saturating_sub(u64::try_from(cron.missed_run_window.as_nanos()).unwrap_or(u64::MAX)));
    skip_missed(cron, &mut state, oldest);
    let forced = service.spec.task.force_update > state.forced;
    state.forced = service.spec.task.force_update;
    let next = cron.next_after(state.considered_until);
    let due = next.filter(|at| *at <= now);
    let mut starts = forced;
    if let Some(at) = due {
        state.considered_until = at;
        starts |= may_start(snapshot, service, cron, &state, slots);
        state.left_out += u64::from(!starts);
    }
    let wake_at = if due.is_some() { Some(now) } else { next };
    if !starts && service.progress.cron.as_ref() == Some(&state) {
        return CronOutcome { service: None, wake_at };
    }
    let mut service = service.clone();
    if starts {
        let iteration = next_iteration(&service, slots);
        state.open = match cron.concurrency {
            Concurrency::Replace => BTreeMap::new(),
            Concurrency::Allow | Concurrency::Forbid => unfinished_runs(snapshot, &service, slots),
        };
        state.open.insert(iteration, service.spec.mode.completions());
        state.started = Some(iteration);
        service.progress.job = Some(JobRun { iteration, last_execution: now });
    }
    service.progress.cron = Some(state);
    CronOutcome { service: Some(service), wake_at }
}

/// Returns the schedule's progress. A new schedule starts at the time of the update that set it.
fn current_state(service: &Service, cron: &CronSpec, now: Timestamp) -> CronState {
    let followed = format!("{} {}", cron.schedule, cron.timezone);
    let began = service.meta.updated_at.min(now);
    let mut state = match &service.progress.cron {
        Some(state) => state.clone(),
        None => CronState { forced: service.spec.task.force_update, ..CronState::default() },
    };
    if state.followed != followed {
        state.considered_until = state.considered_until.max(began);
        state.followed = followed;
    }
    if state.considered_until.since(now) > MAX_CLOCK_AHEAD {
        state.considered_until = now;
    }
    state
}

/// Skips the scheduled times before `oldest`.
fn skip_missed(cron: &CronSpec, state: &mut CronState, oldest: Timestamp) {
    for _ in 0..MAX_COUNTED_MISSES {
        let Some(at) = cron.next_after(state.considered_until).filter(|at| *at < oldest) else { return };
        state.considered_until = at;
        state.left_out += 1;
    }
    let before_oldest = Timestamp(oldest.0.saturating_sub(1));
    state.considered_until = state.considered_until.max(before_oldest);
}

fn may_start(snapshot: &Snapshot, service: &Service, cron: &CronSpec, state: &CronState, slots: &Slots) -> bool {
    let is_running = |run: &u64| !job::is_finished(snapshot, service, slots, *run);
    match cron.concurrency {
        Concurrency::Forbid => !state.started.is_some_and(|run| is_running(&run)),
        Concurrency::Allow => {
            job::active_runs(snapshot, service, slots).iter().filter(|r| is_running(r)).count() < limits::CRON_RUNS_MAX
        }
        Concurrency::Replace => true,
    }
}

/// Returns the unfinished runs and the number of completions that each requires.
fn unfinished_runs(snapshot: &Snapshot, service: &Service, slots: &Slots) -> BTreeMap<u64, u64> {
    let runs = job::active_runs(snapshot, service, slots).into_iter();
    let is_running = runs.filter(|run| !job::is_finished(snapshot, service, slots, *run));
    is_running.map(|run| (run, service.completions_of(run))).collect()
}

/// Returns the iteration number of the next run. This is usually the current number plus one. However, a service update
/// increments the number without starting a run. The next run then takes that unused number.
fn next_iteration(service: &Service, slots: &Slots) -> u64 {
    let Some(job) = service.progress.job else { return 0 };
    let started = service.progress.cron.as_ref().and_then(|c| c.started);
    let used = started == Some(job.iteration) || job::runs_of(slots).any(|run| run >= job.iteration);
    if used { job.iteration + 1 } else { job.iteration }
}
