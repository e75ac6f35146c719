//! The services of a deployment with their progress, and the time for which one of them may lack another.

use crate::assess::Assessor;
use crate::phase::{Assessment, Phase, SERVER_PATIENCE};
use control::traffic_ports::serving_tasks;
use model::{FailureAction, PortCheck, PortFault, Service, ServiceChange, Task, Timestamp};
use std::time::Duration;

/// How long a task may keep failing if it could be waiting for something that gives no sign of its progress.
pub(crate) const PATIENCE: Duration = Duration::from_secs(45);

/// A service of the deployment.
pub(crate) struct Judged<'a> {
    pub(crate) service: &'a Service,
    pub(crate) change: ServiceChange,
    pub(crate) assessment: Assessment,
}

impl Judged<'_> {
    pub(crate) fn is_crashing(&self) -> bool {
        matches!(self.assessment.phase, Phase::Retrying | Phase::Crashed)
    }

    pub(crate) fn is_starting(&self) -> bool {
        matches!(self.assessment.phase, Phase::Starting | Phase::Held)
    }

    /// Returns false if the Compose file asks to pause or continue after a failure.
    pub(crate) fn allows_rollback(&self) -> bool {
        let config = self.service.spec.update.clone().unwrap_or_default();
        let is_rolled_back =
            |since: u64| self.service.current_update().is_some_and(|u| u.state.is_rollback() && u.spec_version > since);
        self.service.progress.rollout.as_ref().is_none_or(|rollout| {
            rollout.has_default_action
                || config.failure_action == FailureAction::Rollback
                || is_rolled_back(rollout.spec_version)
        })
    }

    /// Returns true if all of its new tasks run, or have done their work.
    pub(crate) fn has_started(&self) -> bool {
        self.assessment.phase.works() || self.assessment.phase == Phase::Verifying
    }

    /// Returns how a task differs from the old tasks, if it lacks one of their ports.
    pub(crate) fn port_fault(&self, task: &Task) -> Option<PortFault> {
        let old = &self.service.progress.rollout.as_ref()?.old_ports;
        let check = PortCheck {
            ports: old.iter().copied().map(Some).collect(),
            other_ports: old.clone(),
            ..PortCheck::default()
        };
        check.fault(task.status.listeners.as_ref()?)
    }

    /// Returns how long one of its tasks may take to open a port that `client` needs, or `None` if it has.
    fn loading_time(&self, task: &Task, client: &Service) -> Option<Duration> {
        let (listeners, mark) = (task.status.listeners.as_ref()?, self.service.progress.rollout.as_ref());
        let had_listener = mark.is_some_and(|mark| mark.had_listener);
        if !listeners.ports.is_empty() {
            return self.port_fault(task).filter(|fault| fault.patience().is_none()).map(|_| SERVER_PATIENCE);
        }
        let has_own_image = task.spec.image_reference() != client.spec.task.image_reference();
        let is_database = has_own_image && listeners.exposed_port.is_some() && task.writes_data();
        let is_server = had_listener || is_database || client.spec.after.contains_key(&self.service.spec.name);
        (had_listener || self.change == ServiceChange::Created).then_some(if is_server {
            SERVER_PATIENCE
        } else {
            PATIENCE
        })
    }
}

/// Returns when a task began to run, by the managers' clock.
pub(crate) fn running_since(task: &Task) -> Timestamp {
    task.status.running_at.unwrap_or_default().min(task.meta.updated_at).max(task.meta.created_at)
}

/// Returns the time until which the failures of `client` may only show that one of the `running` services is loading.
pub(crate) fn loading_until(assessor: &Assessor<'_>, client: &Service, running: &[&Judged<'_>]) -> Timestamp {
    let ends = running.iter().flat_map(|other| {
        serving_tasks(assessor.snapshot, other.service).filter_map(|task| {
            Some(running_since(task).plus(other.loading_time(task, client)?.min(assessor.rollout.timeout)))
        })
    });
    ends.max().unwrap_or_default()
}
