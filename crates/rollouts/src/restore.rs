//! Returns a stack to its last good version, as far as that endangers no data.

use crate::defaults::{require_answers, require_ports};
use crate::probes::routes_of;
use compact::Collect;
use control::change::secret::{self, SecretUpdate};
use control::change::service;
use control::change::stop::services_of;
use control::data_versions::check_references;
use control::setup_service::may_finish;
use model::{
    KeptReason, PayloadId, RestorePoint, Rollout, RolloutFailure, RouteId, Service, ServiceChange, ServiceId,
    ServiceName, ServiceSpec, Task, TaskCause, TaskSpec, TaskState, Timestamp,
};
use std::collections::{BTreeMap, BTreeSet};
use store::{Check, Draft, Snapshot, Transaction};

/// An automatic rollback that is being built.
pub(crate) struct Restoration<'a> {
    /// The changes. Those of secrets and configs come first.
    pub(crate) draft: Draft,
    /// The services to judge afterward.
    pub(crate) restored: BTreeMap<ServiceName, ServiceChange>,
    /// The objects that stay as they are.
    pub(crate) kept: Vec<(String, KeptReason)>,
    state: &'a Snapshot,
    now: Timestamp,
}

/// Returns true if the task's container has started, or its node may be starting it now.
fn may_have_started(task: &Task) -> bool {
    let has_exited = task.status.container.as_ref().is_some_and(|container| container.exit_code.is_some());
    let is_released = task.node_id.is_some() && !task.is_held_back() && !task.status.state.is_terminal();
    (task.has_started() || has_exited || is_released) && task.status.cause != Some(TaskCause::StartFailed)
}

/// Returns the named volumes and the host paths to which a task can write data.
fn written_sources(spec: &TaskSpec) -> BTreeSet<&str> {
    spec.written_sources().filter(|source| !source.is_empty()).collect_set()
}

/// Returns true if a pulled image other than that of `good` may have started on existing data after the index `since`.
fn may_have_converted(state: &Snapshot, service: &Service, good: &ServiceSpec, since: u64) -> bool {
    let image = model::image_key(good.task.image_reference());
    let is_other_pulled = |spec: &TaskSpec| {
        spec.container()
            .is_some_and(|container| !container.is_image_pushed && model::image_key(&container.image) != image)
    };
    if service.spec.mode.is_job() || !is_other_pulled(&service.spec.task) {
        return false;
    }
    let new =
        || state.tasks_of_service(&service.id).filter(|task| task.meta.version > since && is_other_pulled(&task.spec));
    // The task history may have dropped the task that failed.
    let is_unknown = new().any(|task| task.failures > 0) && !new().any(|task| task.status.state > TaskState::Running);
    // New anonymous volumes have no data to convert. Only the rollback attaches the old ones again.
    let has_data = |task: &Task| {
        !written_sources(&task.spec).is_empty()
            || (task.failures == 0 || task.data().is_compose) && !task.inherited_volumes.is_empty()
    };
    new().any(|task| has_data(task) && (is_unknown || may_have_started(task)))
}

/// Returns each new service that may have converted the data of a pruned one, and that pruned service.
fn renamed_writers<'p>(state: &Snapshot, point: &'p RestorePoint) -> Vec<(&'p ServiceName, KeptReason)> {
    let pruned = point.services.values().flatten().filter(|good| state.service_named(&good.name).is_none());
    let owners =
        pruned.flat_map(|good| written_sources(&good.task).into_iter().map(move |source| (source, good))).collect_map();
    let mut staying = Vec::new();
    for name in point.services.iter().filter(|(_, good)| good.is_none()).map(|(name, _)| name) {
        let Some(new) = state.service_named(name) else { continue };
        for good in written_sources(&new.spec.task).into_iter().filter_map(|source| owners.get(source).copied()) {
            if may_have_converted(state, new, good, point.index) {
                staying.extend([(name, KeptReason::ConvertedData), (&good.name, KeptReason::Unavailable)]);
            }
        }
    }
    staying
}

/// Returns why a service must not return to the spec `good`, or be removed if it had none.
fn reason_to_keep(state: &Snapshot, service: &Service, good: Option<&ServiceSpec>, since: u64) -> Option<KeptReason> {
    let tasks = || state.tasks_of_service(&service.id);
    let was_scaled_to_zero = |deployed: u64| service.spec_version != deployed && service.spec.replicas() == Some(0);
    if service.progress.rollout.as_ref().is_none_or(|rollout| was_scaled_to_zero(rollout.spec_version)) {
        return Some(KeptReason::ChangedSince);
    }
    let Some(good) = good else {
        let is_running_job =
            service.spec.mode.is_job() && tasks().any(|task| task.is_active() && may_have_started(task));
        let has_volumes = service.kept_volumes().next().is_none() && tasks().any(|task| task.has_anonymous_volumes());
        return is_running_job
            .then_some(KeptReason::RunningJob)
            .or(has_volumes.then_some(KeptReason::AnonymousVolumes));
    };
    let of_good = tasks().filter(|task| task.spec.matches_ignoring_data_versions(&good.task));
    let was_server = service.progress.rollout.as_ref().is_some_and(|rollout| rollout.was_server);
    let is_complete = |task: &Task| task.status.state == TaskState::Complete;
    let last = of_good.filter(|t| t.meta.version <= since || is_complete(t)).max_by_key(|task| task.meta.created_at);
    if may_finish(service, good) && !was_server && last.is_some_and(|task| is_complete(task)) {
        return Some(KeptReason::RunsOnce);
    }
    may_have_converted(state, service, good, since).then_some(KeptReason::ConvertedData)
}

impl<'a> Restoration<'a> {
    /// Builds the rollback of a deployment with these `failures`.
    pub(crate) fn build(
        state: &'a Snapshot,
        stack: &str,
        (rollout, point): (&Rollout, &RestorePoint),
        failures: &[RolloutFailure],
        new_id: &dyn Fn() -> ServiceId,
        now: Timestamp,
    ) -> Restoration<'a> {
        let mut own =
            Restoration { draft: Draft::new(state.clone()), restored: BTreeMap::new(), kept: Vec::new(), state, now };
        let changed = rollout.services.iter().filter(|(_, change)| **change != ServiceChange::Unchanged);
        let staying = changed.filter_map(|(name, _)| match point.services.get(name) {
            Some(good) => Some((name, reason_to_keep(state, state.service_named(name)?, good.as_ref(), point.index)?)),
            None => Some((name, KeptReason::Unavailable)),
        });
        let staying: BTreeMap<&ServiceName, KeptReason> = staying.chain(renamed_writers(state, point)).collect_map();
        own.kept.extend(staying.iter().map(|(name, reason)| (name.to_string(), *reason)));
        for (good, written) in &point.data {
            let id = (&good.of).into();
            let users = state.services_referencing(&id).map(|service| staying.contains_key(&service.spec.name));
            own.restore_data(good, *written, users.min().unwrap_or(false));
        }
        let dependencies = services_of(state, stack).flat_map(|service| service.spec.after.keys()).collect_set();
        let returning = point.services.iter().filter(|(name, _)| !staying.contains_key(name));
        // A removed service comes last, when the others have released its ports.
        let (present, removed): (Vec<_>, Vec<_>) = returning.partition(|(name, _)| state.service_named(name).is_some());
        for (name, good) in present.into_iter().chain(removed) {
            let step = match (state.service_named(name), good) {
                (None, None) => continue,
                (Some(service), _) if service.progress.rollout.is_none() => None,
                (Some(service), None) => Some(service::remove(&service.id, now)),
                (Some(service), Some(good)) => {
                    // The route of an unchanged service may be all that shows the failure of the changed ones.
                    let is_located = failures.iter().any(|failure| point.services.contains_key(&failure.service));
                    let failure = failures.iter().find(|failure| failure.service == *name || !is_located);
                    own.restore_service(service, good, failure, dependencies.contains(name))
                }
                (None, Some(good)) => own.recreate_service(good, point, new_id()),
            };
            if own.apply(name.as_str(), step.map(|step| own.with_task_checks(name, step))) && good.is_some() {
                own.restored.insert(name.clone(), ServiceChange::Updated);
            }
        }
        own
    }

    /// Lets the tasks that serve these routes stay until the restored ones answer them too.
    pub(crate) fn keep_answering(&mut self, stack: &str, answering: &BTreeSet<&RouteId>) {
        let (state, mut step) = (self.draft.snapshot(), Transaction::new(self.now));
        for (service, routes) in routes_of(&state, stack) {
            if self.restored.contains_key(&service.spec.name) {
                let mut service = service.clone();
                require_answers(&mut service, &routes, |id| answering.contains(id));
                step.update(service);
            }
        }
        // The step was built from the state to which it applies, so it cannot conflict.
        _ = self.draft.apply(step);
    }

    /// Applies the step that restores an object, or else records that the object stays. Returns whether it applied.
    fn apply(&mut self, name: &str, step: Option<Transaction>) -> bool {
        let is_applied = step.is_some_and(|step| self.draft.apply(step).is_ok());
        if !is_applied {
            self.kept.push((name.to_owned(), KeptReason::Unavailable));
        }
        is_applied
    }

    /// Makes a step fail if the service has changed, or if one of its waiting tasks has been told to start.
    fn with_task_checks(&self, name: &ServiceName, mut step: Transaction) -> Transaction {
        let Some(service) = self.state.service_named(name) else { return step };
        step.check(Check::Unchanged { id: (&service.id).into(), version: service.meta.version });
        for task in self.state.tasks_of_service(&service.id).filter(|task| task.is_active() && !may_have_started(task))
        {
            step.check(Check::Unchanged { id: (&task.id).into(), version: task.meta.version });
        }
        step
    }

    fn restore_data(&mut self, good: &PayloadId, written: u64, has_only_kept_users: bool) {
        let state = self.draft.snapshot();
        let Some(current) = state.dependency(&good.of).filter(|_| !is_current_data(&state, good)) else { return };
        let name = current.spec.name.as_str();
        if current.data_version != written || has_only_kept_users {
            let reason = if has_only_kept_users { KeptReason::UsedByKeptService } else { KeptReason::ChangedSince };
            return self.kept.push((name.to_owned(), reason));
        }
        let step = state.payload(good).and_then(|payload| {
            let (version, labels) = (current.meta.version, current.spec.labels.clone());
            let update = SecretUpdate { version, labels, data: Some(payload.data.clone()) };
            let mut step = secret::update(&state, &current, update, self.now).ok()?;
            control::route_settings::update_config(&state, &current, &payload.data, &mut step).ok().map(|()| step)
        });
        self.apply(name, step);
    }

    fn restore_service(
        &self,
        service: &Service,
        good: &ServiceSpec,
        failure: Option<&RolloutFailure>,
        has_dependents: bool,
    ) -> Option<Transaction> {
        let message = "rolled back with its stack, whose deployment failed".to_owned();
        let mut new = service::restore(&self.draft.snapshot(), service, good.clone(), message, self.now)?;
        // Only the service that failed raises an alert.
        new.progress.rollback_reason = failure.map(|failure| format!("its stack was rolled back: {}", failure.cause));
        let rollout = new.progress.rollout.get_or_insert_default();
        (rollout.spec_version, rollout.retries) = (new.spec_version, good.rollback.is_none());
        require_ports(self.state, &mut new, model::DeploymentPolicy::DEPLOY, has_dependents);
        let mut step = Transaction::new(self.now);
        check_references(&mut step, &new.spec);
        step.checks.extend(new.spec.task.payloads().map(|id| Check::Exists { id: id.into() }));
        step.update(new);
        Some(step)
    }

    /// Creates a pruned service again. No check has protected its secrets and configs from other users in the meantime.
    fn recreate_service(&self, good: &ServiceSpec, point: &RestorePoint, id: ServiceId) -> Option<Transaction> {
        let state = self.draft.snapshot();
        let has_its_data = good.task.payloads().all(|id| is_current_data(&state, &id));
        let (mut step, mut new) = service::build(&state, id, good.clone(), self.now).ok().filter(|_| has_its_data)?;
        service::skip_run(&mut new);
        new.progress.data = point.pruned.get(&good.name).cloned().unwrap_or_default();
        step.create(new);
        Some(step)
    }
}

/// Returns true if the secret or config has the same data as in this version.
pub(crate) fn is_current_data(state: &Snapshot, id: &PayloadId) -> bool {
    let current = state.dependency(&id.of).and_then(|dependency| state.payload(&dependency.payload_id()));
    current.zip(state.payload(id)).is_some_and(|(current, earlier)| current.data == earlier.data)
}
