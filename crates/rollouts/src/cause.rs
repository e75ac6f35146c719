//! Describes why a service has failed.

use model::{RestartCondition, RolloutFailure, Service, Task, TaskCause, TaskState};

/// Describes the failure of a service. `summary` completes a sentence that starts with the service's name.
pub fn failure(service: &Service, summary: &str, task: Option<&Task>) -> RolloutFailure {
    let name = service.spec.name.clone();
    let details = task.map(|task| format!(": {}", task_failure(task))).unwrap_or_default();
    RolloutFailure {
        cause: format!("service {name} {summary}{details}"),
        service: name,
        task: task.map(|task| task.id.clone()),
        last_lines: task.and_then(|task| task.status.last_lines()).cloned().unwrap_or_default(),
    }
}

fn task_failure(task: &Task) -> String {
    let status = &task.status;
    let check = task.spec.container().and_then(|container| container.healthcheck.as_ref());
    let has_start_period = check.and_then(|check| check.start_period).is_some_and(|period| !period.is_zero());
    let advice = match status.cause {
        _ if status.state == TaskState::Complete => {
            // Only a change of the policy shows that a service that kept running is now meant to end.
            let has_no_restart =
                task.spec.restart.as_ref().is_some_and(|own| own.condition() == RestartCondition::None);
            let policy = if has_no_restart { "on-failure" } else { "\"no\"" };
            return format!(
                "its task exited with code 0; keep the command in the foreground, or set `restart: {policy}` if it \
                 should run only once"
            );
        }
        Some(TaskCause::Interrupted) => "; its node or Docker Engine was restarted",
        Some(TaskCause::BrokenHealthCheck) => "; the program of the health check cannot be run in this image",
        Some(TaskCause::Unhealthy) if status.running_at.is_some() => "",
        Some(TaskCause::Unhealthy) if has_start_period => {
            "; the health check never passed, even after its start_period"
        }
        Some(TaskCause::Unhealthy) => {
            "; the health check never passed: if the application needs time to start, set healthcheck.start_period"
        }
        _ => "",
    };
    format!("{}{advice}", status.err.trim_start_matches("task: "))
}
