//! Decides the outcome of a deployment from the assessments of its services.

use crate::assess::Assessor;
use crate::cause::failure;
use crate::judged::{Judged, PATIENCE, loading_until};
use crate::phase::Phase;
use crate::probes::ProbeRound;
use crate::route_check::{RouteCheck, RouteVerdict};
use crate::slot_phase::PROBATION_MAX;
use control::planning::effective_config;
use control::traffic_ports::serving_tasks;
use diagnostics::why::explain_service;
use model::{RolloutFailure, RouteRecord, ServiceChange, Task, TaskState, Timestamp};
use std::sync::Arc;
use std::time::Duration;

/// The exit code after `SIGKILL`, and how long the engine may take to add that a lack of memory caused it.
const KILLED: i64 = 137;
const OOM_REPORT_TIME: Duration = Duration::from_secs(1);
/// The maximum number of failures in an outcome.
const FAILURES_MAX: usize = 5;

/// The outcome of a deployment.
#[derive(Clone)]
pub(crate) struct Verdict {
    /// The failures. A deployment without any has succeeded.
    pub(crate) failures: Vec<RolloutFailure>,
    /// Whether everything that the deployment changed works. A rollback could then repair nothing.
    pub(crate) changes_work: bool,
    /// Whether the failed services allow a rollback.
    pub(crate) may_roll_back: bool,
    /// Whether the only failures are routes that are new or did not answer before. No other version repairs those.
    pub(crate) were_routes_broken: bool,
}

/// The judgment of a deployment at one moment.
#[derive(Default)]
pub(crate) struct Judgment {
    /// The outcome, or `None` if it is not certain yet.
    pub(crate) verdict: Option<Verdict>,
    /// Whether the routes are to be probed.
    pub(crate) needs_probes: bool,
}

/// Judges a deployment. `records` have the results of the `latest` round of probes.
pub(crate) fn judge(
    assessor: &Assessor<'_>,
    stack: &str,
    latest: Option<&ProbeRound>,
    records: &[RouteRecord],
) -> Judgment {
    let mut all = Vec::new();
    for (name, change) in &assessor.rollout.services {
        let Some(service) = assessor.snapshot.service_named(name) else {
            let cause = format!(
                "service {name} was removed before it converged, by another command or because its stack copy expired"
            );
            let removed = RolloutFailure { service: name.clone(), cause, task: None, last_lines: Default::default() };
            let verdict = Verdict {
                failures: vec![removed],
                changes_work: false,
                may_roll_back: false,
                were_routes_broken: false,
            };
            return Judgment { verdict: Some(verdict), ..Judgment::default() };
        };
        all.push(Judged { service, change: *change, assessment: assessor.assess(service) });
    }
    // A service that was failing before is judged like an unchanged one, because it says nothing about the changes.
    let (changed, unchanged): (Vec<&Judged<'_>>, Vec<&Judged<'_>>) =
        all.iter().partition(|own| own.change != ServiceChange::Unchanged && !was_failing(assessor, own));
    let routes = RouteCheck::new(assessor, stack, &changed);
    let verdict = match routes.as_ref().map_or(RouteVerdict::Passed, |check| check.verdict(latest, records)) {
        RouteVerdict::Failed(failures) => Some(of_routes(failures, &changed)),
        RouteVerdict::Pending if changed.iter().all(|own| own.assessment.phase.works()) => None,
        RouteVerdict::Pending | RouteVerdict::Passed => of_services(assessor, &all, &changed, &unchanged),
    };
    let verdict = match (verdict, &routes) {
        (Some(verdict), Some(check)) if verdict.failures.is_empty() => match check.server_errors(latest, records) {
            RouteVerdict::Passed => Some(verdict),
            RouteVerdict::Pending => None,
            RouteVerdict::Failed(mut failures) => {
                failures.truncate(FAILURES_MAX);
                Some(Verdict { failures, may_roll_back: false, were_routes_broken: true, ..verdict })
            }
        },
        (verdict, _) => verdict,
    };
    Judgment { verdict, needs_probes: routes.is_some_and(|check| check.needs_probes(latest)) }
}

fn was_failing(assessor: &Assessor<'_>, own: &Judged<'_>) -> bool {
    assessor.rollout.restore.as_ref().is_some_and(|point| point.failing.contains(&own.service.spec.name))
}

/// Returns the verdict on routes that have stopped answering. If their own services did not change, any of the
/// `changed` ones may be the cause.
fn of_routes(mut failures: Vec<RolloutFailure>, changed: &[&Judged<'_>]) -> Verdict {
    let has_failed = |own: &Judged<'_>| failures.iter().any(|failure| failure.service == own.service.spec.name);
    let is_located = changed.iter().any(|own| has_failed(own));
    let may_roll_back = changed.iter().filter(|own| !is_located || has_failed(own)).all(|own| own.allows_rollback());
    failures.truncate(FAILURES_MAX);
    Verdict { failures, changes_work: false, may_roll_back, were_routes_broken: false }
}

/// Returns the verdict on the services, or `None` if it is not certain yet.
fn of_services<'a>(
    assessor: &Assessor<'_>,
    all: &'a [Judged<'a>],
    changed: &[&'a Judged<'a>],
    unchanged: &[&'a Judged<'a>],
) -> Option<Verdict> {
    let all_changed = Vec::from_iter(all.iter().filter(|own| own.change != ServiceChange::Unchanged));
    let evidence = if changed.is_empty() { &all_changed[..] } else { changed };
    let changes_work = evidence.iter().all(|own| own.assessment.phase.works());
    let mut failed = certain_failures(assessor, changed, &all_changed);
    // A service that was broken before must not keep the changes from being judged, because they may repair it.
    if changed.iter().all(|own| own.assessment.phase.works() || own.assessment.phase == Phase::Waiting) {
        let watched = if unchanged.iter().any(|own| own.is_crashing()) { assess_watched(assessor) } else { Vec::new() };
        failed = certain_failures(assessor, unchanged, &Vec::from_iter(all.iter().chain(&watched)));
    }
    if all.iter().all(|own| own.assessment.phase.works()) {
        let unrouted = all.iter().filter_map(|own| match &own.assessment.phase {
            Phase::Unrouted(summary) => Some((own, summary.clone())),
            _ => None,
        });
        failed = unrouted.collect();
    } else if failed.is_empty() {
        failed = timed_out(assessor, all)?;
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
    let is_new_failure = failed.iter().any(|(own, _)| !was_failing(assessor, own));
    let may_roll_back = !is_parked && is_new_failure && failed.iter().all(|(own, _)| own.allows_rollback());
    let failures = failed.iter().map(|(own, summary)| failure(own.service, summary, own.assessment.failed.as_deref()));
    Some(Verdict {
        failures: failures.take(FAILURES_MAX).collect(),
        changes_work,
        may_roll_back,
        were_routes_broken: false,
    })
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
    let running = Vec::from_iter(others.iter().copied().filter(|other| other.has_started()));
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
    let can_return = rollout.restore.is_some() || rollout.newer.contains_key(&own.service.spec.name);
    let has_nothing_to_lose = !can_return || !rollout.policy.fails_early;
    let earliest = has_nothing_to_lose.then(|| rollout.started_at.plus(PATIENCE.min(rollout.timeout)));
    loading_until(assessor, own.service, running).max(earliest.unwrap_or_default())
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
        let stopping = snapshot.tasks_of_service(&own.service.id);
        let stopping = stopping.filter(|task| !task.should_run() && task.status.state == TaskState::Running);
        let grace = stopping.map(|task| task.stop_grace_period()).max().unwrap_or_default();
        // A task must outlast one that failed before the deployment. That wait is the leader's, not the service's.
        let is_on_probation = own.assessment.phase == Phase::Verifying
            && own.assessment.failed.is_none()
            && serving_tasks(snapshot, own.service).any(|task| task.failures > 0);
        let monitor = config.monitor.unwrap_or_default();
        let verification = if is_on_probation { monitor.max(PROBATION_MAX) } else { monitor };
        let pauses = config.delay.saturating_add(verification).saturating_add(grace);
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
