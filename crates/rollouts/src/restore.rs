//! Returns a stack to its last good version, as far as that endangers no data.

use crate::addresses::{self, Removed};
use crate::data_change::may_have_started;
use crate::defaults::{require_answers, require_ports};
use crate::kept::{Return, renamed_writers};
use crate::probes::routes_of;
use control::change::secret::{self, SecretUpdate};
use control::change::service;
use control::change::stop::services_of;
use control::data_versions::check_references;
use model::{
    KeptReason, PayloadId, RestorePoint, Rollout, RolloutFailure, RouteId, Service, ServiceChange, ServiceId,
    ServiceName, ServiceSpec, Timestamp,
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

impl<'a> Restoration<'a> {
    fn new(state: &'a Snapshot, now: Timestamp) -> Restoration<'a> {
        Restoration { draft: Draft::new(state.clone()), restored: BTreeMap::new(), kept: Vec::new(), state, now }
    }

    /// Builds the rollback of a deployment with these `failures`. The services in `unchanged` have not changed their data.
    pub(crate) fn build(
        state: &'a Snapshot,
        stack: &str,
        (rollout, point, addresses): (&Rollout, &RestorePoint, &Removed),
        failures: &[RolloutFailure],
        unchanged: &BTreeSet<ServiceName>,
        new_id: &dyn Fn() -> ServiceId,
        now: Timestamp,
    ) -> Restoration<'a> {
        let mut own = Restoration::new(state, now);
        let changed = rollout.services.iter().filter(|(_, change)| **change != ServiceChange::Unchanged);
        let staying = changed.filter_map(|(name, _)| match point.services.get(name) {
            Some(good) => {
                let (service, is_data_safe) =
                    (state.service_named(name)?, rollout.is_manual_rollback || unchanged.contains(name));
                Some((
                    name,
                    Return { state, service, good: good.as_ref(), since: point.index, is_data_safe }
                        .reason_to_keep()?,
                ))
            }
            None => Some((name, KeptReason::Unavailable)),
        });
        let renamed = renamed_writers(state, point).into_iter().filter(|_| !rollout.is_manual_rollback);
        let staying: BTreeMap<&ServiceName, KeptReason> = staying.chain(renamed).collect();
        own.kept.extend(staying.iter().map(|(name, reason)| (name.to_string(), *reason)));
        for (good, written) in &point.data {
            let id = (&good.of).into();
            let users = state.services_referencing(&id).map(|service| staying.contains_key(&service.spec.name));
            own.restore_data(good, *written, users.min().unwrap_or(false));
        }
        let dependencies =
            services_of(state, stack).flat_map(|service| service.spec.after.keys()).collect::<BTreeSet<_>>();
        let returning = point.services.iter().filter(|(name, _)| !staying.contains_key(name));
        // A removed service comes last, when the others have released its ports.
        let (present, removed): (Vec<_>, Vec<_>) = returning.partition(|(name, _)| state.service_named(name).is_some());
        for (name, good) in present.into_iter().chain(removed) {
            let step = match (state.service_named(name), good) {
                (None, None) => continue,
                (Some(service), _) if service.progress.rollout.is_none() => None,
                (Some(service), None) => Some(service::remove(&service.id, now)),
                (Some(service), Some(good)) if !good.mode.is_same_kind(&service.spec.mode) => {
                    own.replace_service(service, good, point, addresses, new_id())
                }
                (Some(service), Some(good)) => {
                    // The route of an unchanged service may be all that shows the failure of the changed ones.
                    let is_located = failures.iter().any(|failure| point.services.contains_key(&failure.service));
                    let failure = failures.iter().find(|failure| failure.service == *name || !is_located);
                    let alert = failure.map(|failure| format!("its stack was rolled back: {}", failure.cause));
                    own.restore_service(service, good, alert, dependencies.contains(name))
                }
                (None, Some(good)) => recreation(&own.draft.snapshot(), good, point, addresses, new_id(), now),
            };
            if own.apply(name.as_str(), step.map(|step| own.with_task_checks(name, step))) && good.is_some() {
                own.restored.insert(name.clone(), ServiceChange::Updated);
            }
        }
        own.skip_repeated_jobs(rollout, point, failures);
        own
    }

    /// Restores the unchanged jobs that failed when the deployment ran them again. They had completed before.
    fn skip_repeated_jobs(&mut self, rollout: &Rollout, point: &RestorePoint, failures: &[RolloutFailure]) {
        let is_repeated = |name: &&ServiceName| {
            rollout.services.get(*name) == Some(&ServiceChange::Unchanged) && !point.failing.contains(*name)
        };
        let services = failures.iter().map(|failure| &failure.service).filter(is_repeated);
        for job in services.filter_map(|name| self.state.service_named(name)).filter(|own| own.spec.mode.is_job()) {
            let (mut job, mut step) = (Service::clone(job), Transaction::new(self.now));
            service::skip_run(&mut job);
            step.update(job);
            // Without this step, the job stays failed until the next deployment.
            _ = self.draft.apply(step);
        }
    }

    /// Builds the return of services to the specs that they had before a rollback.
    pub(crate) fn of_newer(state: &'a Snapshot, specs: &[&ServiceSpec], now: Timestamp) -> Restoration<'a> {
        let mut own = Restoration::new(state, now);
        for (spec, service) in specs.iter().filter_map(|spec| Some((spec, state.service_named(&spec.name)?))) {
            let message = "its earlier image does not work on its data, so the newer one returned";
            let step = own.restore_service(service, spec, Some(message.to_owned()), false);
            if own.apply(spec.name.as_str(), step) {
                own.restored.insert(spec.name.clone(), ServiceChange::Updated);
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
                require_answers(&mut service, &routes, &BTreeSet::new(), |id| answering.contains(id));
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
        alert: Option<String>,
        has_dependents: bool,
    ) -> Option<Transaction> {
        let message = "rolled back with its stack, whose deployment failed".to_owned();
        let mut new = service::restore(&self.draft.snapshot(), service, good.clone(), message, self.now)?;
        // Only the service that failed raises an alert.
        new.progress.rollback_reason = alert;
        let rollout = new.progress.rollout.get_or_insert_default();
        (rollout.spec_version, rollout.retries) = (new.spec_version, good.rollback.is_none());
        require_ports(self.state, &mut new, model::DeploymentPolicy::DEPLOY, has_dependents);
        let mut step = Transaction::new(self.now);
        check_references(&mut step, &new.spec);
        step.checks.extend(new.spec.task.payloads().map(|id| Check::Exists { id: id.into() }));
        step.update(new);
        Some(step)
    }

    /// Turns a job back into a service, or the reverse. No update can do that.
    fn replace_service(
        &self,
        service: &Service,
        good: &ServiceSpec,
        point: &RestorePoint,
        removed: &Removed,
        id: ServiceId,
    ) -> Option<Transaction> {
        let mut steps = Draft::new(self.draft.snapshot());
        steps.apply(service::remove(&service.id, self.now)).ok()?;
        steps.apply(recreation(&steps.snapshot(), good, point, removed, id, self.now)?).ok()?;
        Some(steps.merged(self.now))
    }
}

/// Creates a removed service again. No check has protected its secrets and configs from other users in the meantime.
fn recreation(
    state: &Snapshot,
    good: &ServiceSpec,
    point: &RestorePoint,
    removed: &Removed,
    id: ServiceId,
    now: Timestamp,
) -> Option<Transaction> {
    let has_its_data = good.task.payloads().all(|id| is_current_data(state, &id));
    let (mut step, mut new) = service::build(state, id, good.clone(), now).ok().filter(|_| has_its_data)?;
    service::skip_run(&mut new);
    new.progress.data = point.pruned.get(&good.name).cloned().unwrap_or_default();
    addresses::reuse(removed, state, &mut new, &mut step);
    step.create(new);
    Some(step)
}

/// Returns true if the secret or config has the same data as in this version.
pub(crate) fn is_current_data(state: &Snapshot, id: &PayloadId) -> bool {
    let current = state.dependency(&id.of).and_then(|dependency| state.payload(&dependency.payload_id()));
    current.zip(state.payload(id)).is_some_and(|(current, earlier)| current.data == earlier.data)
}
