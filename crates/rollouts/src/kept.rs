//! Decides which services an automatic rollback leaves as they are. The first rule that applies gives the reason.
//!
//! | Rule | Observation |
//! |---|---|
//! | `job_is_running` | The rollback would remove a job that runs |
//! | `volumes_would_go` | It would remove a service with anonymous volumes |
//! | `would_run_again` | It would start the earlier version of a setup service |
//! | `data_may_be_converted` | A pulled image has started on the service's data, which is not known to be unchanged |
//!
//! Before these, a service that another command has changed is always kept.

use crate::data_change::{may_have_started, possible_converters, written_sources};
use control::setup_service::may_finish;
use model::{KeptReason, RestorePoint, Service, ServiceName, ServiceSpec, Task, TaskState};
use std::collections::BTreeMap;
use store::Snapshot;

const RULES: [fn(&Return<'_>) -> Option<KeptReason>; 4] =
    [job_is_running, volumes_would_go, would_run_again, data_may_be_converted];

/// The return of a service to an earlier version.
pub(crate) struct Return<'a> {
    pub(crate) state: &'a Snapshot,
    pub(crate) service: &'a Service,
    /// The earlier spec, or `None` if the service did not exist.
    pub(crate) good: Option<&'a ServiceSpec>,
    /// The log index up to which the earlier version ran.
    pub(crate) since: u64,
    /// Whether the earlier image is known to be able to read the service's data.
    pub(crate) is_data_safe: bool,
}

impl Return<'_> {
    /// Returns why the return may do harm.
    pub(crate) fn hazard(&self) -> Option<KeptReason> {
        RULES.iter().find_map(|rule| rule(self))
    }

    /// Returns why an automatic rollback must leave the service as it is.
    pub(crate) fn reason_to_keep(&self) -> Option<KeptReason> {
        let service = self.service;
        let was_scaled_to_zero = |deployed: u64| service.spec_version != deployed && service.spec.replicas() == Some(0);
        let is_changed = service.progress.rollout.as_ref().is_none_or(|mark| was_scaled_to_zero(mark.spec_version));
        is_changed.then_some(KeptReason::ChangedSince).or_else(|| self.hazard())
    }

    /// Returns true if the service is removed, even if another one with its name is created.
    pub(crate) fn removes_service(&self) -> bool {
        self.good.is_none_or(|good| !good.mode.is_same_kind(&self.service.spec.mode))
    }

    fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.state.tasks_of_service(&self.service.id).map(AsRef::as_ref)
    }
}

fn job_is_running(own: &Return<'_>) -> Option<KeptReason> {
    let is_running =
        own.service.spec.mode.is_job() && own.tasks().any(|task| task.is_active() && may_have_started(task));
    (own.removes_service() && is_running).then_some(KeptReason::RunningJob)
}

fn volumes_would_go(own: &Return<'_>) -> Option<KeptReason> {
    let has_volumes = own.service.kept_volumes().next().is_none() && own.tasks().any(Task::has_anonymous_volumes);
    (own.removes_service() && has_volumes).then_some(KeptReason::AnonymousVolumes)
}

fn would_run_again(own: &Return<'_>) -> Option<KeptReason> {
    let was_server = own.service.progress.rollout.as_ref().is_some_and(|mark| mark.was_server);
    let good = own.good.filter(|good| may_finish(own.service, good) && !was_server)?;
    let is_complete = |task: &Task| task.status.state == TaskState::Complete;
    let of_good = own.tasks().filter(|task| task.spec.matches_ignoring_data_versions(&good.task));
    let last = of_good.filter(|t| t.meta.version <= own.since || is_complete(t)).max_by_key(|t| t.meta.created_at)?;
    is_complete(last).then_some(KeptReason::RunsOnce)
}

fn data_may_be_converted(own: &Return<'_>) -> Option<KeptReason> {
    let good = own.good.filter(|_| !own.is_data_safe)?;
    (!possible_converters(own.state, own.service, good, own.since).is_empty()).then_some(KeptReason::ConvertedData)
}

/// Returns each new service that may have converted the data of a pruned one, and that pruned service.
pub(crate) fn renamed_writers<'p>(state: &Snapshot, point: &'p RestorePoint) -> Vec<(&'p ServiceName, KeptReason)> {
    let pruned = point.services.values().flatten().filter(|good| state.service_named(&good.name).is_none());
    let owners = pruned
        .flat_map(|good| written_sources(&good.task).into_iter().map(move |source| (source, good)))
        .collect::<BTreeMap<_, _>>();
    let mut staying = Vec::new();
    for name in point.services.iter().filter(|(_, good)| good.is_none()).map(|(name, _)| name) {
        let Some(new) = state.service_named(name) else { continue };
        for good in written_sources(&new.spec.task).into_iter().filter_map(|source| owners.get(source).copied()) {
            if !possible_converters(state, new, good, point.index).is_empty() {
                staying.extend([(name, KeptReason::ConvertedData), (&good.name, KeptReason::Unavailable)]);
            }
        }
    }
    staying
}
