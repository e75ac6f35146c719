//! Reports the progress and the effects of a deployment.

use crate::status::Reporter;
use control::change::stop::services_of;
use control::load::SharedLoad;
use control::{routing, stack_record};
use diagnostics::route_state::{RouteEvidence, RouteState};
use diagnostics::why::explain_service;
use docker_api::{DeploymentFailure, DeploymentProgress, KeptObject, ServiceRolloutProgress};
use model::{KeptReason, RolloutFailure, RouteId, RouteRecord, Service, Timestamp};
use rollouts::{Assessment, Assessor, Phase};
use std::collections::BTreeSet;
use store::Snapshot;

/// Returns a value that changes whenever the stack's record, its set of services or one of their specs does. Any change
/// but a removal raises the index, and a removal lowers the count.
pub fn revision(state: &Snapshot, stack: &str) -> String {
    let record = stack_record(state, stack).map(|record| record.meta.version);
    let indexes =
        Vec::from_iter(services_of(state, stack).map(|service| service.meta.last_user_change()).chain(record));
    format!("{}.{}", indexes.iter().max().unwrap_or(&0), indexes.len())
}

/// Returns the routes that the stack has in `before`, and that no service has in `after`.
pub fn removed_routes(before: &Snapshot, after: &Snapshot, stack: &str) -> Vec<String> {
    let Some(policy) = before.cluster().map(|cluster| &cluster.spec.policy.routes) else { return Vec::new() };
    let routes = |service: &Service| {
        let native = service.spec.routes.iter().map(|route| (route.host.to_string(), route.path.clone()));
        let hosts = service.spec.has_traefik_routes.then(|| routing::hosts(&service.spec, policy));
        Vec::from_iter(native.chain(hosts.into_iter().flatten().map(|host| (host.to_string(), String::new()))))
    };
    let mut removed = services_of(before, stack).flat_map(routes).collect::<BTreeSet<_>>();
    for service in services_of(after, stack).chain(after.services().map(AsRef::as_ref)) {
        if removed.is_empty() {
            break;
        }
        routes(service).iter().for_each(|route| _ = removed.remove(route));
    }
    removed.into_iter().map(|(host, path)| host + &path).collect()
}

/// Returns the warning about one of the [`removed_routes`].
pub fn removed_route_warning(route: &str) -> String {
    format!("this deployment removes the route {route}; if that is a mistake, check the label swarmlite.route")
}

/// Returns the error of a `swarmlite rollback` that changes a job, if no leader can skip the job's run.
pub fn old_job_error(job: &str) -> String {
    format!(
        "the old version of job {job} would run again, because the managers cannot judge this deployment: to allow \
         that, use `swarmlite stack rollback`"
    )
}

/// Returns the progress of a version's deployment, by default of the latest. Returns `None` if no leader has judged it.
pub fn progress(
    state: &Snapshot,
    stack: &str,
    version: Option<u64>,
    may_read_logs: bool,
    load: &SharedLoad,
    now: Timestamp,
) -> Option<DeploymentProgress> {
    let all = stack_record(state, stack)?.rollouts.clone()?;
    let version = version.unwrap_or(all.latest.version);
    let (outcome, assessor) = (all.versions.get(&version)?, Assessor::new(state, &all.latest, now));
    let failure = |failure: &RolloutFailure| DeploymentFailure {
        service: failure.service.to_string(),
        cause: failure.cause.clone(),
        task_id: failure.task.as_ref().map(ToString::to_string).unwrap_or_default(),
        task_error: failure.task.iter().flat_map(|id| state.task(id)).map(|task| task.status.err.as_str()).collect(),
        lines: failure.last_lines.lines().filter(|_| may_read_logs).map(str::to_owned).collect(),
    };
    let kept = |(name, why): &(String, KeptReason)| {
        let needs_newer = outcome.needs_newer.iter().any(|own| own.as_str() == name);
        let reason = if needs_newer { "its earlier image does not work on its data" } else { why.message() };
        KeptObject { name: name.clone(), reason: reason.to_owned(), needs_newer }
    };
    let mut report = DeploymentProgress {
        stack: stack.to_owned(),
        version,
        state: outcome.state?.as_str().to_owned(),
        failures: outcome.failures.iter().map(failure).collect(),
        restored: outcome.restored,
        kept: outcome.kept.iter().map(kept).collect(),
        ..DeploymentProgress::default()
    };
    let (is_active, mut is_busy) = (outcome.state?.is_active(), false);
    for service in services_of(state, stack) {
        let is_judged = version == all.latest.version && all.latest.services.contains_key(&service.spec.name);
        if is_active && !is_judged {
            continue;
        }
        let Assessment { phase, failed, warning } = assessor.assess(service);
        report.warnings.extend(warning.or_else(|| lasting_run(state, service).filter(|_| is_judged)));
        is_busy |= !(phase.works() || matches!(phase, Phase::AwaitingPromotion | Phase::Waiting));
        report.awaiting_promotion.extend((phase == Phase::AwaitingPromotion).then(|| service.spec.name.to_string()));
        report.progress.extend(is_judged.then(|| {
            ServiceRolloutProgress {
                name: service.spec.name.to_string(),
                is_ready: phase.works(),
                message: describe(state, service, &phase, now),
                // An old task may crash while a changed database restarts, which is no fault of the release.
                last_failure: failed
                    .filter(|task| task.spec.matches_ignoring_data_versions(&service.spec.task))
                    .map(|task| failure(&rollouts::failure(service, "has a failed task", Some(&task)))),
            }
        }));
    }
    if version == all.latest.version {
        add_routes(&mut report, &all.routes, is_active);
    }
    report.awaiting_promotion.retain(|_| is_active && !is_busy);
    if !is_active || !report.awaiting_promotion.is_empty() {
        report.services = Reporter::new(state, load, now).services(services_of(state, stack));
        report.urls =
            Vec::from_iter(report.services.iter().flat_map(|service| service.urls.clone()).collect::<BTreeSet<_>>());
    }
    Some(report)
}

/// Returns the warning for a job that a rollback has restored after the other version of it had completed.
fn lasting_run(state: &Snapshot, job: &Service) -> Option<String> {
    let tasks = job.progress.is_run_skipped.then(|| state.tasks_of_service(&job.id))?;
    let newest = tasks.max_by_key(|task| task.meta.created_at)?;
    let has_run = newest.status.state == model::TaskState::Complete
        && !newest.spec.matches_ignoring_data_versions(&job.spec.task);
    let has_undone = |restore: &model::VolumeOperation| {
        restore.details.rollback.is_some()
            && restore.restored_stack() == job.spec.labels.get(model::STACK_LABEL).map(String::as_str)
            && restore.stopped_at.is_some_and(|at| newest.meta.created_at < at)
    };
    (has_run && !state.volume_operations().any(|operation| has_undone(operation))).then(|| {
        format!(
            "job {} ran before the rollback, which does not undo a migration or any other of its effects",
            job.spec.name
        )
    })
}

/// Adds the routes that do not answer: as the progress of their services, or else as warnings.
fn add_routes(report: &mut DeploymentProgress, routes: &[RouteRecord], is_active: bool) {
    for route @ RouteRecord { id: RouteId { service, url, .. }, .. } in routes {
        match (RouteEvidence { probe: Some(route), errors: None }).state() {
            RouteState::StoppedAnswering(answer) | RouteState::Unproven(answer)
                if is_active && (route.has_answered || answer.is_server_error()) =>
            {
                let (name, message) = (service.to_string(), format!("GET {url} {answer}"));
                let line = ServiceRolloutProgress { name, message, ..ServiceRolloutProgress::default() };
                match report.progress.iter_mut().find(|own| own.name == line.name) {
                    Some(own) if own.is_ready => *own = line,
                    Some(_) => {}
                    None => report.progress.push(line),
                }
            }
            RouteState::StoppedAnswering(answer) | RouteState::Unproven(answer) if report.failures.is_empty() => {
                report.warnings.extend(
                    (!is_active).then(|| format!("GET {url} {answer}: see `swarmlite service logs {service}`")),
                );
            }
            _ => {}
        }
    }
}

fn describe(state: &Snapshot, service: &Service, phase: &Phase, now: Timestamp) -> String {
    let explain = || {
        let why = explain_service(state, service, now);
        let task = why.tasks.iter().find(|task| task.state < model::TaskState::Running).map(|task| task.line.clone());
        task.or(why.route_faults.into_iter().next().map(|fault| fault.message)).or(why.lines.into_iter().next())
    };
    let text = match phase {
        Phase::Ready | Phase::Unrouted(_) => match control::inactivity::Inactivity::of(state, service) {
            Some(reason) => return reason.to_string(),
            None if service.progress.is_run_skipped => "restored without a run",
            None if service.spec.mode.is_job() => "job complete",
            None => "ready",
        },
        Phase::AwaitingPromotion => "canary: waiting for promotion",
        Phase::Verifying => "running; verifying that the tasks are stable",
        Phase::Retrying | Phase::Crashed => "a task failed; trying again",
        Phase::Failed(_) => "failed",
        Phase::Waiting => return control::unmet_dependency(state, service).unwrap_or_default(),
        Phase::Held | Phase::Starting => return explain().unwrap_or_default(),
    };
    text.to_owned()
}
