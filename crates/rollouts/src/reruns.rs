//! Starts the services that `docker compose up` would start although their specs are unchanged.
//!
//! Compose starts every exited container. Here, a service that has finished its work runs again only if the deployment
//! changes something, so that repeating a deployment has no effect.

use control::change::stop::services_of;
use control::orchestrator::job::{self, SlotState};
use control::orchestrator::restart::may_restart;
use control::planning::slot::{self, Slot};
use control::setup_service::has_finished;
use model::Service;
use store::Snapshot;

/// The deployment of a stack that turns `before` into `after`.
pub(crate) struct Reruns<'a> {
    before: &'a Snapshot,
    after: &'a Snapshot,
    replaces_any_task: bool,
}

/// Returns true if the deployment gives the service new tasks.
fn replaces_tasks(before: &Snapshot, after: &Snapshot, service: &Service) -> bool {
    let has_new_data =
        |id| before.dependency(&id).map(|d| d.data_version) != after.dependency(&id).map(|d| d.data_version);
    before.service(&service.id).is_none_or(|old| {
        !old.spec.task.is_equivalent_ignoring_auth(&service.spec.task)
            || service.spec.task.dependencies().any(has_new_data)
    })
}

impl<'a> Reruns<'a> {
    pub(crate) fn new(before: &'a Snapshot, after: &'a Snapshot, stack: &str) -> Reruns<'a> {
        let replaces_any_task = services_of(after, stack).any(|service| replaces_tasks(before, after, service));
        Reruns { before, after, replaces_any_task }
    }

    /// Returns true if the service needs new tasks that the deployment does not give it anyway.
    pub(crate) fn is_due(&self, service: &Service) -> bool {
        let (&Reruns { before, after, replaces_any_task }, progress) = (self, &service.progress);
        if progress.stop.is_some() || progress.canary.is_some() || progress.waits.is_some() {
            return false;
        }
        // A rollback has restored the job without a run, so nothing shows that its work is done.
        if progress.is_run_skipped {
            return replaces_any_task;
        }
        let (rules, run) = (progress.start_rules.as_deref(), progress.job.map(|job| job.iteration));
        let slots = slot::load(after, &service.id);
        let slots = || slots.values().filter(|slot| slot.key.run == run && slot.is_occupied());
        if service.spec.mode.is_job() {
            return replaces_any_task
                && service.spec.cron.is_none()
                && rules.is_some_and(|rules| rules.is_implied_job)
                && slots().next().is_some()
                && slots().all(|slot| job::slot_state(after, service, slot) == SlotState::Complete);
        }
        let dependencies = rules.iter().flat_map(|rules| &rules.restarts_with);
        let mut dependencies = dependencies.filter_map(|name| after.service_named(name));
        let needs_start = |slot: &Slot| {
            slot.newest().is_some_and(|last| {
                !last.task.is_active()
                    && !may_restart(service, slot, last)
                    && (replaces_any_task || !has_finished(service, &last.task))
            })
        };
        // A forced update replaces all replicas, so those that still run would pay for one that has ended.
        !replaces_tasks(before, after, service)
            && slots().next().is_some()
            && (slots().all(needs_start) || dependencies.any(|other| replaces_tasks(before, after, other)))
    }
}
