//! Setup services: the services of a stack that are no jobs, but whose work is done once they exit with 0.
//!
//! A Compose file does not mark them. The restart supervisor, the updater, deployments and their rollbacks all decide
//! with the functions of this module.

use crate::planning::effective_config;
use model::{RestartCondition, STACK_LABEL, Service, ServiceSpec, Task, TaskState};

/// Returns true if `spec`, a version of the service, may be that of a setup service: no client expects it to keep
/// running, and its file does not ask for a restart after a success.
pub fn may_finish(service: &Service, spec: &ServiceSpec) -> bool {
    let stays_exited = match &spec.task.restart {
        Some(policy) => policy.condition() != RestartCondition::Any && spec.labels.contains_key(STACK_LABEL),
        None => service.progress.data.is_compose,
    };
    let has_clients = spec.has_routes() || spec.endpoint.iter().any(|endpoint| !endpoint.ports.is_empty());
    stays_exited && !has_clients && !spec.mode.is_job()
}

/// Returns true if the task has done the work of a setup service. A deployment's task has not if it replaces a server
/// and exits within its monitoring period.
pub fn has_finished(service: &Service, task: &Task) -> bool {
    let status = &task.status;
    let replaces_server = service.progress.rollout.as_ref().is_some_and(|rollout| rollout.was_server);
    let is_early =
        || status.running_at.is_none_or(|at| status.at.since(at) <= effective_config(service).monitor_period());
    status.state == TaskState::Complete && may_finish(service, &service.spec) && !(replaces_server && is_early())
}
