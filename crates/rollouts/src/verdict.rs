//! Decides the outcome of a deployment from the assessments of its services.

use crate::assess::{Assessment, Assessor, Phase};
use crate::cause::failure;
use control::planning::effective_config;
use control::traffic_ports::serving_tasks;
use diagnostics::why::explain_service;
use model::{FailureAction, RolloutFailure, Service, ServiceChange, Task, Timestamp};
use std::sync::Arc;
use std::time::Duration;

/// How long a task may keep failing if it could be waiting for something that gives no sign of its progress.
const PATIENCE: Duration = Duration::from_secs(45);
/// Replaces [`PATIENCE`] while a service with data has not opened the port that its image exposes.
const DATABASE_PATIENCE: Duration = Duration::from_secs(300);
/// The exit code after `SIGKILL`, and how long the engine may take to add that a lack of memory caused it.
const KILLED: i64 = 137;
const OOM_REPORT_TIME: Duration = Duration::from_secs(1);
/// The maximum number of failures in an outcome.
const FAILURES_MAX: usize = 5;

/// The outcome of a deployment.
pub(crate) struct Verdict {
    /// The failures. A deployment without any has succeeded.
    pub(crate) failures: Vec<RolloutFailure>,
    /// Whether everything that the deployment changed works. A rollback could then repair nothing.
    pub(crate) changes_work: bool,
    /// Whether the failed services allow a rollback.
    pub(crate) may_roll_back: bool,
}

/// A service of the deployment.
struct Judged<'a> {
    service: &'a Service,
    change: ServiceChange,
    assessment: Assessment,
}

impl Judged<'_> {
    fn is_crashing(&self) -> bool {
        matches!(self.assessment.phase, Phase::Retrying | Phase::Crashed)
    }

    fn is_starting(&self) -> bool {
        matches!(self.assessment.phase, Phase::Starting | Phase::Held)
    }

    /// Returns false if the Compose file asks to pause or continue after a failure.
    fn allows_rollback(&self) -> bool {
        let config = self.service.spec.update.clone().unwrap_or_default();
        let is_rolled_back =
            |since: u64| self.service.current_update().is_some_and(|u| u.state.is_rollback() && u.spec_version > since);
        self.service.progress.rollout.as_ref().is_none_or(|rollout| {
            rollout.has_default_action
                || config.failure_action == FailureAction::Rollback
                || is_rolled_back(rollout.spec_version)
        })
    }
}

/// Returns the outcome, or `None` if it is not certain yet.
pub(crate) fn decide(assessor: &Assessor<'_>) -> Option<Verdict> {
    let mut all = Vec::new();
    for (name, change) in &assessor.rollout.services {
        let Some(service) = assessor.snapshot.service_named(name) else {
            let cause = format!(
                "service {name} was removed before it converged, by another command or because its stack copy expired"
            );
            let removed = RolloutFailure { service: name.clone(), cause, task: None, last_lines: Default::default() };
            return Some(Verdict { failures: vec![removed], changes_work: false, may_roll_back: false });
        };
        all.push(Judged { service, change: *change, assessment: assessor.assess(service) });
    }
    let (changed, unchanged): (Vec<&Judged<'_>>, Vec<&Judged<'_>>) =
        all.iter().partition(|own| own.change != ServiceChange::Unchanged);
    let changes_work = changed.iter().all(|own| own.assessment.phase.works());
    let mut failed = certain_failures(assessor, &changed, &changed);
    // A service that was broken before must not keep the changes from being judged, because they may repair it.
    if changed.iter().all(|own| own.assessment.phase.works() || own.assessment.phase == Phase::Waiting) {
        let watched = if unchanged.iter().any(|own| own.is_crashing()) { assess_watched(assessor) } else { Vec::new() };
        failed = certain_failures(assessor, &unchanged, &Vec::from_iter(all.iter().chain(&watched)));
    }
    if all.iter().all(|own| own.assessment.phase.works()) {
        let unrouted = all.iter().filter_map(|own| match &own.assessment.phase {
            Phase::Unrouted(summary) => Some((own, summary.clone())),
            _ => None,
        });
        failed = unrouted.collect();
    } else if failed.is_empty() {
        failed = timed_out(assessor, &all)?;
    }
    let may_be_oom = |task: &Task| {
        task.status.container.as_ref().is_some_and(|container| container.exit_code == Some(KILLED))
            && !assessor.has_elapsed(task.meta.updated_at, OOM_REPORT_TIME)
            && task.failures == 0
    };
    if failed.iter().any(|(own, _)| own.assessment.failed.as_deref().is_some_and(may_be_oom)) {
        return None;
    }
    // Canaries can wait for days. A crash of another service that late says nothing about the deployment.
    let is_parked = all.iter().any(|own| own.assessment.phase == Phase::AwaitingPromotion)
        && assessor.has_elapsed(assessor.rollout.started_at, assessor.rollout.timeout.saturating_mul(2));
    let may_roll_back = !is_parked && failed.iter().all(|(own, _)| own.allows_rollback());
    let failures = failed.iter().map(|(own, summary)| failure(own.service, summary, own.assessment.failed.as_deref()));
    Some(Verdict { failures: failures.take(FAILURES_MAX).collect(), changes_work, may_roll_back })
}

/// Assesses the services that are not judged. A crashing task may lack one of them, such as a database during its backup.
fn assess_watched<'a>(assessor: &Assessor<'a>) -> Vec<Judged<'a>> {
    let services = assessor.rollout.watched.keys().filter_map(|name| assessor.snapshot.service_named(name));
    services
        .map(|service| Judged { service, change: ServiceChange::Unchanged, assessment: assessor.assess(service) })
        .collect()
}

/// Returns those of the `candidates` that have failed for certain, each with a summary. A crash is a failure only once
/// none of the `others` could be what the task lacked.
fn certain_failures<'a>(
    assessor: &Assessor<'_>,
    candidates: &[&'a Judged<'a>],
    others: &[&Judged<'_>],
) -> Vec<(&'a Judged<'a>, String)> {
    let hopeless = candidates.iter().filter_map(|own| match &own.assessment.phase {
        Phase::Failed(summary) => Some((*own, summary.clone())),
        _ => None,
    });
    let hopeless: Vec<_> = hopeless.collect();
    if !hopeless.is_empty() || others.iter().any(|other| other.is_starting()) {
        return hopeless;
    }
    let running =
        others.iter().filter(|other| other.assessment.phase.works() || other.assessment.phase == Phase::Verifying);
    let running: Vec<&Judged<'_>> = running.copied().collect();
    // Only a service that listens, or a job, can be what another one waits for.
    let can_be_awaited =
        |task: &&Arc<Task>| task.should_run() && task.status.listeners.as_ref().is_none_or(|l| !l.ports.is_empty());
    let unscheduled = running.iter().filter(|other| other.service.spec.cron.is_none());
    let tasks = unscheduled.flat_map(|other| assessor.snapshot.tasks_of_service(&other.service.id));
    let settled_at = tasks.filter(can_be_awaited).map(|task| task.meta.updated_at).max().unwrap_or_default();
    let mut failed = Vec::new();
    for own in candidates.iter().filter(|own| own.is_crashing()) {
        let Some(task) = own.assessment.failed.as_deref() else { continue };
        // A long-running task often exits once when a service that it uses is replaced. Its successor decides.
        if own.change == ServiceChange::Unchanged && task.meta.created_at < assessor.rollout.started_at {
            continue;
        }
        let patience_ends = patience_end(assessor, own, &running);
        if task.meta.created_at < settled_at || assessor.now < patience_ends {
            return Vec::new();
        }
        if own.assessment.phase == Phase::Crashed || task.meta.updated_at >= patience_ends {
            failed.push((*own, "failed".to_owned()));
        }
    }
    failed
}

/// Returns the time until which a service may keep crashing although all others run.
fn patience_end(assessor: &Assessor<'_>, own: &Judged<'_>, running: &[&Judged<'_>]) -> Timestamp {
    let rollout = assessor.rollout;
    // Without a version to return to, nothing is gained by haste, and the database may be in another stack.
    let has_nothing_to_lose = rollout.restore.is_none() || !rollout.policy.fails_early;
    let mut end =
        if has_nothing_to_lose { rollout.started_at.plus(PATIENCE.min(rollout.timeout)) } else { Timestamp::default() };
    for other in running {
        let had_listener = other.service.progress.rollout.as_ref().is_some_and(|rollout| rollout.had_listener);
        for task in serving_tasks(assessor.snapshot, other.service) {
            let Some(listeners) = task.status.listeners.as_ref().filter(|listeners| listeners.ports.is_empty()) else {
                continue;
            };
            let has_own_image = task.spec.image_reference() != own.service.spec.task.image_reference();
            let is_database = had_listener || has_own_image && listeners.exposed_port.is_some() && task.writes_data();
            if had_listener || other.change == ServiceChange::Created {
                let since =
                    task.status.running_at.unwrap_or_default().min(task.meta.updated_at).max(task.meta.created_at);
                end = end.max(since.plus(rollout.timeout.min(if is_database { DATABASE_PATIENCE } else { PATIENCE })));
            }
        }
    }
    end
}

/// Returns the services that hold the deployment up, if they have made no progress for its timeout.
fn timed_out<'a>(assessor: &Assessor<'_>, all: &'a [Judged<'a>]) -> Option<Vec<(&'a Judged<'a>, String)>> {
    let (snapshot, rollout) = (assessor.snapshot, assessor.rollout);
    let is_busy =
        |own: &&Judged<'_>| matches!(own.assessment.phase, Phase::Starting | Phase::Verifying) || own.is_crashing();
    let mut late: Vec<&Judged<'_>> = all.iter().filter(is_busy).collect();
    if late.is_empty() && !all.iter().any(|own| matches!(own.assessment.phase, Phase::Held | Phase::AwaitingPromotion))
    {
        late.extend(all.iter().filter(|own| own.assessment.phase == Phase::Waiting));
    }
    let is_late = |own: &&Judged<'_>| {
        // Another attempt of a failed task is no progress.
        let is_progress =
            |task: &&Arc<Task>| task.should_run() && task.failures == 0 && own.assessment.failed.is_none();
        let tasks = snapshot.tasks_of_service(&own.service.id).filter(is_progress).map(|task| task.meta.updated_at);
        let copy = snapshot
            .cluster()
            .filter(|_| snapshot.is_of_stack_copy(own.service))
            .map(|cluster| cluster.meta.updated_at);
        let since = tasks.chain(copy).fold(own.service.meta.updated_at.max(rollout.started_at), Timestamp::max);
        let config = effective_config(own.service);
        let pauses = config.delay.saturating_add(config.monitor.unwrap_or_default());
        assessor.has_elapsed(since, rollout.timeout.saturating_add(pauses))
    };
    if late.is_empty() || !late.iter().all(is_late) {
        return None;
    }
    let describe = |own: &'a Judged<'a>| {
        let why = explain_service(snapshot, own.service, assessor.now);
        let reasons = why.lines.iter().take(1).chain(why.route_faults.iter().map(|fault| &fault.message));
        let (timeout, reasons) = (diagnostics::why::format_duration(rollout.timeout), Vec::from_iter(reasons.cloned()));
        (own, format!("did not converge within {timeout}: {}", reasons.join("; ")))
    };
    Some(late.into_iter().take(FAILURES_MAX).map(describe).collect())
}
