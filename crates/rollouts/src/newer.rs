//! Returns a service to the image that it had before a rollback, if the earlier one does not work on its data.
//!
//! Nothing tells beforehand whether an image can read the files of its successor, so a rollback tries it.

use crate::assess::Assessor;
use crate::data_change::{has_data, is_other_image, possible_converters};

use crate::kept::Return;
use crate::phase::Phase;
use control::change::stop::services_of;
use model::{KeptReason, RolloutFailure, STACK_LABEL, Service, ServiceName, ServiceSpec, Task, TaskState};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::Snapshot;

/// Returns the specs in `before` of the services with data to which the rollback to `after` gives another image.
pub(crate) fn replaced_specs(before: &Snapshot, after: &Snapshot, stack: &str) -> BTreeMap<ServiceName, ServiceSpec> {
    let replaced = services_of(before, stack).filter(|old| {
        let has_data = || before.tasks_of_service(&old.id).any(|task| has_data(task) || task.has_anonymous_volumes());
        let is_replaced =
            after.service(&old.id).is_some_and(|new| is_other_image(&new.spec.task, &old.effective_spec().task));
        is_replaced && !old.spec.mode.is_job() && has_data()
    });
    replaced.map(|old| (old.spec.name.clone(), old.effective_spec().clone())).collect()
}

/// Returns the services whose earlier images have failed in a rollback that ended with `failures`, each with its newer
/// spec. One that starts, but whose route fails, returns only if its newer image is not among the `earlier` failures.
pub(crate) fn returning<'a>(
    assessor: &Assessor<'a>,
    failures: &[RolloutFailure],
    earlier: &[RolloutFailure],
) -> Vec<&'a ServiceSpec> {
    let is_among =
        |failures: &[RolloutFailure], spec: &ServiceSpec| failures.iter().any(|own| own.service == spec.name);
    let returns = |spec: &&ServiceSpec| {
        let service = assessor.snapshot.service_named(&spec.name).filter(|own| own.progress.rollout.is_some());
        match service.map(|service| assessor.assess(service).phase) {
            None => false,
            Some(Phase::Retrying | Phase::Crashed | Phase::Failed(_)) => true,
            Some(phase) => is_among(failures, spec) && !(phase.works() && is_among(earlier, spec)),
        }
    };
    let all = assessor.rollout.newer.values().filter(|_| !failures.is_empty()).filter(returns);
    let (failed, proven): (Vec<_>, Vec<_>) = all.partition(|spec| is_among(earlier, spec));
    // An image that has failed is the last resort, because its service may only lack another one's data.
    let lacks_database = || assessor.broken_services().any(|other| other.spec.task.writes_data());
    if !proven.is_empty() || lacks_database() { proven } else { failed }
}

/// Returns true if a user's rollback of a Compose service to `earlier` would give a database an image that may be unable
/// to read its data, although the newer image works. The earlier one may even start, and find no data.
///
/// An application goes back, although it may have data too: its image serves a route of the stack.
/// It is what the user wants back, and the route checks notice if it no longer works.
pub fn downgrades_database(state: &Snapshot, service: &Service, earlier: &ServiceSpec) -> bool {
    let serves_route =
        |other: &Service| other.spec.has_routes() && !is_other_image(&other.spec.task, &service.spec.task);
    let stack = service.spec.labels.get(STACK_LABEL).map_or("", String::as_str);
    service.progress.data.is_compose
        && service.progress.canary.is_none()
        && possible_converters(state, service, earlier, 0).into_iter().any(shows_that_image_works)
        && !services_of(state, stack).any(serves_route)
}

/// Returns true if the task is no part of a crash loop: it is the first one and still prepares its data, it has been
/// ready after at most one crash, or it ran for long before it crashed.
fn shows_that_image_works(task: &Task) -> bool {
    let Some(since) = task.status.running_at else { return task.may_prepare_data() && task.failures == 0 };
    match task.status.state {
        TaskState::Failed => task.status.at.since(since) >= model::limits::RESTART_BACKOFF_RESET_AFTER,
        _ => task.failures <= 1,
    }
}

/// Returns the warnings about a manual rollback from `before` to `after`: the reasons for which an automatic one would
/// keep a service, and the jobs for which it does not wait.
pub fn rollback_warnings(before: &Snapshot, after: &Snapshot, stack: &str) -> Vec<String> {
    let warnings = services_of(before, stack).filter_map(|service| {
        let (name, good) = (&service.spec.name, after.service_named(&service.spec.name).map(|good| &good.spec));
        if good.is_some_and(|good| good.task.matches_ignoring_data_versions(&service.spec.task)) {
            return None;
        }
        let reason = Return { state: before, service, good, since: 0, is_data_safe: false }.hazard()?;
        let remedy = match reason {
            KeptReason::ConvertedData => "; if the earlier image does not start, the newer one returns",
            // Every deployment that removes them says so.
            KeptReason::AnonymousVolumes => return None,
            _ => "",
        };
        Some(format!("the rollback includes service {name}, although {}{remedy}", reason.message()))
    });
    let running = services_of(before, stack).filter(|job| {
        let is_running = |task: &Arc<Task>| task.status.state == TaskState::Running;
        let stays = after.service(&job.id).is_some();
        job.spec.mode.is_job() && stays && before.tasks_of_service(&job.id).any(is_running)
    });
    let of_jobs = running.map(|job| {
        let name = &job.spec.name;
        format!(
            "job {name} is running, and fails if the rollback restarts a service that it uses: check its result with \
             `swarmlite service ps {name}`"
        )
    });
    warnings.chain(of_jobs).collect()
}
