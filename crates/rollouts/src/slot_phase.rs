//! Tells how far one slot of a service is from running the service's spec. The first rule that applies decides.
//!
//! | Rule | Observation | Phase |
//! |---|---|---|
//! | `work_is_done` | A job or a setup service has completed, or a periodic task has exited with 0 | `Ready` |
//! | `task_has_lasted` | The task has run for the monitoring period, and is not expected to exit | `Ready` |
//! | `failure_is_final` | A task has failed, and the restart policy allows no other | `Failed` |
//! | `failure_would_repeat` | A task listens on the wrong port, or its health check cannot run | `Failed` |
//! | `job_has_attempts_left` | A job's task has failed, and the job limits its attempts | `Starting` |
//! | `task_has_crashed` | Any other task has failed | `Retrying` or `Crashed` |
//! | `job_was_stopped` | A job's task has ended without a result | `Failed` |
//! | `task_runs` | The task runs, but not for long enough | `Verifying` |
//! | `no_node_fits` | The task has had no suitable node for [`SHORT_WAIT`] | `Failed` |
//! | | Anything else | `Starting` |

use crate::phase::{Assessment, Phase, SHORT_WAIT, has_elapsed, monitor_period};
use control::eligibility::is_down;
use control::orchestrator::job::{self, SlotState};
use control::orchestrator::restart::{may_restart, restart_delay};
use control::planning::dirty::SpecMatchCache;
use control::planning::slot::{Slot, SlotTask};
use control::setup_service::{has_finished, may_finish};
use control::traffic_ports::entrances;
use model::{RestartCondition, Rollout, Service, ServiceChange, Task, TaskCause, TaskState, Timestamp, limits};
use std::time::Duration;
use store::Snapshot;

/// How much longer than its failed predecessors a task must run.
const PROBATION_MARGIN: Duration = Duration::from_secs(2);
/// The longest time for which a task must run because of its failed predecessors.
pub(crate) const PROBATION_MAX: Duration = limits::RESTART_BACKOFF_RESET_AFTER.saturating_add(PROBATION_MARGIN);
/// A service that exits with 0 and restarts after a longer delay than this does periodic work.
const PERIODIC_DELAY: Duration = Duration::from_secs(10);

const RULES: [fn(&SlotFacts<'_>) -> Option<Phase>; 9] = [
    work_is_done,
    task_has_lasted,
    failure_is_final,
    failure_would_repeat,
    job_has_attempts_left,
    task_has_crashed,
    job_was_stopped,
    task_runs,
    no_node_fits,
];

/// The deployment and the moment for which a slot is assessed.
#[derive(Clone, Copy)]
pub(crate) struct SlotContext<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) rollout: &'a Rollout,
    pub(crate) now: Timestamp,
}

/// The tasks of a slot that have the service's spec.
struct SlotFacts<'a> {
    context: SlotContext<'a>,
    service: &'a Service,
    slot: &'a Slot,
    /// The state of the slot, if the service is a job.
    job: Option<SlotState>,
    /// The task that runs or is going to.
    active: Option<&'a SlotTask>,
    /// The last task that has ended without being told to.
    ended: Option<&'a SlotTask>,
    /// Whether nothing replaces that task.
    is_final: bool,
    /// The task whose failure counts for this deployment.
    failed: Option<&'a SlotTask>,
}

/// Assesses one slot.
pub(crate) fn assess(context: SlotContext<'_>, service: &Service, slot: &Slot, specs: &SpecMatchCache) -> Assessment {
    let facts = SlotFacts::new(context, service, slot, specs);
    let phase = RULES.iter().find_map(|rule| rule(&facts)).unwrap_or(Phase::Starting);
    let failed = facts.failed.filter(|_| phase != Phase::Ready).map(|item| item.task.clone());
    Assessment { phase, failed, warning: None }
}

fn is_hopeless(task: &Task) -> bool {
    matches!(task.status.cause, Some(TaskCause::NotListening | TaskCause::BrokenHealthCheck))
}

impl<'a> SlotFacts<'a> {
    fn new(context: SlotContext<'a>, service: &'a Service, slot: &'a Slot, specs: &SpecMatchCache) -> Self {
        let snapshot = context.snapshot;
        let job = service.spec.mode.is_job().then(|| job::slot_state(snapshot, service, slot));
        let own = slot.present().filter(|item| job.is_some() || specs.is_up_to_date(snapshot, service, &item.task));
        let own: Vec<&SlotTask> = own.collect();
        let active = own.iter().copied().rfind(|item| item.task.is_active());
        let stays_ended = |item: &SlotTask| active.is_none() && !may_restart(service, slot, item);
        // An interruption is no failure, unless nothing replaces the task.
        let has_ended = |item: &&SlotTask| {
            item.ended_on_its_own()
                || has_finished(service, &item.task)
                || item.task.status.cause == Some(TaskCause::Interrupted) && stays_ended(item)
        };
        let ended = own.into_iter().filter(has_ended).max_by_key(|item| item.task.meta.created_at);
        let is_final = ended.is_some_and(stays_ended);
        // An earlier failure counts only if it is still the last word on the slot.
        let is_last = |task: &Task| is_final && slot.newest().is_some_and(|newest| newest.task.id == task.id);
        let is_current = |item: &&SlotTask| item.task.meta.version > context.rollout.index || is_last(&item.task);
        let failed = active.filter(|item| is_hopeless(&item.task)).or(ended.filter(is_current));
        SlotFacts { context, service, slot, job, active, ended, is_final, failed }
    }

    fn is_periodic(&self) -> bool {
        entrances(&self.service.spec).is_empty()
            && !may_finish(self.service, &self.service.spec)
            && (self.is_final || restart_delay(self.service, 0) > PERIODIC_DELAY)
    }

    /// Returns how long a task must run: for the monitoring period, and for longer than the one that failed before it.
    fn probation(&self, task: &Task) -> Duration {
        let earlier = self.ended.filter(|_| task.failures > 0).map(|ended| &ended.task.status);
        let lifetime = earlier.and_then(|status| Some(status.at.since(status.running_at?)));
        let longer =
            lifetime.filter(|time| *time < limits::RESTART_BACKOFF_RESET_AFTER).map(|time| time + PROBATION_MARGIN);
        monitor_period(self.service).max(longer.unwrap_or_default())
    }

    /// Returns true while a running task is expected to exit, because an earlier one finished its work. The service may
    /// have become a server, so only `restart: "no"` extends the wait far beyond the duration of that run.
    fn awaits_exit(&self, item: &SlotTask) -> bool {
        let (service, rollout) = (self.service, self.context.rollout);
        let earlier = self.slot.present().map(|item| &item.task).filter(|task| task.status.state != TaskState::Failed);
        let earlier = earlier.filter(|task| !task.is_active()).max_by_key(|task| task.meta.created_at);
        let Some(run) = earlier.filter(|task| has_finished(service, task)).map(|task| &task.status) else {
            return false;
        };
        let took = run.at.since(run.running_at.unwrap_or(run.at));
        let patience = took.saturating_mul(2).saturating_add(SHORT_WAIT).min(rollout.timeout / 2);
        let listens = item.task.status.listeners.as_ref().is_some_and(|open| !open.ports.is_empty());
        rollout.policy.follows_compose
            && item.task.meta.created_at >= rollout.started_at
            && !service.progress.rollout.as_ref().is_some_and(|rollout| rollout.was_server)
            && (service.spec.task.restart_policy().condition() == RestartCondition::None
                || !listens && !has_elapsed(self.context.now, item.since(), patience))
    }

    fn running(&self) -> Option<&'a SlotTask> {
        self.active.filter(|item| self.job.is_none() && item.task.status.state == TaskState::Running)
    }
}

fn work_is_done(facts: &SlotFacts<'_>) -> Option<Phase> {
    let has_succeeded = |item: &SlotTask| {
        has_finished(facts.service, &item.task) || item.task.status.state == TaskState::Complete && facts.is_periodic()
    };
    let is_done = match &facts.job {
        Some(state) => *state == SlotState::Complete,
        None => facts.ended.is_some_and(has_succeeded),
    };
    is_done.then_some(Phase::Ready)
}

fn task_has_lasted(facts: &SlotFacts<'_>) -> Option<Phase> {
    let item = facts.running()?;
    let node = item.task.node_id.as_ref().and_then(|id| facts.context.snapshot.node(id));
    let has_lasted = has_elapsed(facts.context.now, item.since(), facts.probation(&item.task));
    (has_lasted && !is_down(node) && !facts.awaits_exit(item)).then_some(Phase::Ready)
}

fn failure_is_final(facts: &SlotFacts<'_>) -> Option<Phase> {
    facts.failed.filter(|_| facts.is_final)?;
    Some(Phase::Failed("failed".to_owned()))
}

fn failure_would_repeat(facts: &SlotFacts<'_>) -> Option<Phase> {
    is_hopeless(&facts.failed?.task).then(|| Phase::Failed("failed".to_owned()))
}

fn job_has_attempts_left(facts: &SlotFacts<'_>) -> Option<Phase> {
    facts.failed.filter(|_| facts.job.is_some())?;
    (facts.service.spec.task.restart_policy().max_attempts > Some(0)).then_some(Phase::Starting)
}

fn task_has_crashed(facts: &SlotFacts<'_>) -> Option<Phase> {
    facts.failed?;
    let has_successor = facts.active.is_some_and(|item| item.task.status.state >= TaskState::Starting);
    Some(if has_successor { Phase::Retrying } else { Phase::Crashed })
}

fn job_was_stopped(facts: &SlotFacts<'_>) -> Option<Phase> {
    (facts.job == Some(SlotState::Failed)).then(|| Phase::Failed("was stopped before it completed".to_owned()))
}

fn task_runs(facts: &SlotFacts<'_>) -> Option<Phase> {
    facts.running().map(|_| Phase::Verifying)
}

fn no_node_fits(facts: &SlotFacts<'_>) -> Option<Phase> {
    let (task, rollout) = (&facts.active?.task, facts.context.rollout);
    let has_no_node = match task.status.cause? {
        TaskCause::NoSuitableNode => true,
        // In an update, a lack of capacity can end when an old task has stopped, so it is left to the timeout.
        TaskCause::NoCapacity => rollout.services.values().all(|change| *change == ServiceChange::Created),
        _ => false,
    };
    let has_waited = has_elapsed(facts.context.now, task.meta.updated_at.max(rollout.started_at), SHORT_WAIT);
    (has_no_node && has_waited && rollout.policy.fails_early)
        .then(|| Phase::Failed(format!("cannot be scheduled: {}", task.status.err)))
}
