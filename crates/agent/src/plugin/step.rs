//! The state machine of a plugin task: a pure function, like [`crate::step`] for containers. The status texts match
//! Docker Swarm's (moby daemon/cluster/controllers/plugin).

use crate::step::{
    ErrorOutcome, MAX_PREPARE_ATTEMPTS, RETRY, TaskGoal, failed_status, next_status, truncate_status_text,
};
use engine::EngineError;
use model::{TaskState, TaskStatus, Timestamp};

/// The observed state of a task's plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObservedPlugin {
    /// The plugin must be inspected.
    Unknown,
    /// The plugin is not installed.
    Absent,
    /// A plugin with this name is installed, but it does not belong to the task's service.
    Foreign,
    /// Another task of the service owns the plugin, so this task must leave it alone.
    Superseded,
    /// The plugin is installed.
    Present {
        /// Whether it is enabled.
        enabled: bool,
    },
}

/// The inputs of [`step`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct StepInput<'a> {
    pub(crate) goal: TaskGoal,
    pub(crate) status: &'a TaskStatus,
    pub(crate) observed: ObservedPlugin,
    /// Whether the plugin is installed as this task specifies.
    pub(crate) prepared: bool,
    /// Whether the spec requires the plugin to stay disabled.
    pub(crate) disabled: bool,
}

/// The next step for a plugin task.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant)] // a step is returned and consumed immediately, never stored
pub(crate) enum NextStep {
    SetStatus(TaskStatus),
    Do(Action),
}

/// An operation for the runner to perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Inspect the plugin.
    Inspect,
    /// Install or upgrade the plugin.
    Prepare,
    /// Enable the plugin, or disable it if the spec says so.
    Start,
    /// Disable the plugin.
    Stop,
    /// Wait until something changes.
    Wait,
    /// End the runner.
    Finish,
}

/// Returns the next step for a plugin task.
pub(crate) fn step(input: StepInput<'_>, now: Timestamp) -> NextStep {
    match input.observed {
        ObservedPlugin::Unknown => NextStep::Do(Action::Inspect),
        _ if input.goal.is_live() => step_live(input, now),
        _ => step_stopping(input, now),
    }
}

fn step_stopping(input: StepInput<'_>, now: Timestamp) -> NextStep {
    match (input.observed, input.status.state.is_terminal()) {
        (ObservedPlugin::Present { enabled: true }, _) => NextStep::Do(Action::Stop),
        (_, false) => NextStep::SetStatus(next_status(input.status, TaskState::Shutdown, "shutdown", now)),
        // The task does not remove the plugin, because other tasks of its service may need it.
        (_, true) if input.goal == TaskGoal::Deleted => NextStep::Do(Action::Finish),
        (_, true) => NextStep::Do(Action::Wait),
    }
}

fn step_live(input: StepInput<'_>, now: Timestamp) -> NextStep {
    use TaskState::{Accepted, Assigned, Preparing, Ready, Running, Starting};
    match (input.status.state, input.observed) {
        (state, ObservedPlugin::Present { enabled: true }) if state.is_terminal() => NextStep::Do(Action::Stop),
        (state, _) if state.is_terminal() => NextStep::Do(Action::Wait),
        (state, _) if state <= Assigned => NextStep::SetStatus(next_status(input.status, Accepted, "accepted", now)),
        (Accepted, _) => NextStep::SetStatus(next_status(input.status, Preparing, "preparing", now)),
        (_, ObservedPlugin::Superseded) => NextStep::Do(Action::Wait),
        (Preparing, ObservedPlugin::Present { .. }) if input.prepared => {
            NextStep::SetStatus(next_status(input.status, Ready, "prepared", now))
        }
        (Preparing, _) => NextStep::Do(Action::Prepare),
        // A user removed the plugin before it was enabled, so it is safe to install it again.
        (Ready, ObservedPlugin::Absent | ObservedPlugin::Foreign) => NextStep::Do(Action::Prepare),
        (Ready, _) if input.goal == TaskGoal::Ready => NextStep::Do(Action::Wait),
        (Ready, _) => NextStep::SetStatus(next_status(input.status, Starting, "starting", now)),
        (state, ObservedPlugin::Present { enabled }) => match (enabled != input.disabled, state) {
            (true, Running) => NextStep::Do(Action::Wait),
            (true, _) => NextStep::SetStatus(next_status(input.status, Running, "started", now)),
            (false, Starting) => NextStep::Do(Action::Start),
            (false, _) => {
                let err = if enabled { "plugin enabled" } else { "plugin disabled" };
                NextStep::SetStatus(failed_status(input.status, err.to_owned(), now))
            }
        },
        (_, _) => NextStep::SetStatus(failed_status(input.status, "plugin removed".to_owned(), now)),
    }
}

/// Decides how to handle an [`Action`] that has failed `attempts` times.
pub(crate) fn on_error(
    input: StepInput<'_>,
    action: Action,
    error: &EngineError,
    attempts: u32,
    now: Timestamp,
) -> ErrorOutcome {
    let blocks_task = matches!(action, Action::Prepare | Action::Start);
    let retry = || ErrorOutcome::Retry {
        after: RETRY.delay(attempts),
        note: blocks_task.then(|| truncate_status_text(error.to_string())),
    };
    if error.is_unavailable() {
        return retry();
    }
    match action {
        Action::Prepare if matches!(error, EngineError::Failed(_)) && attempts < MAX_PREPARE_ATTEMPTS => retry(),
        Action::Prepare | Action::Start => ErrorOutcome::SetStatus(failed_status(input.status, error.to_string(), now)),
        _ => retry(),
    }
}

/// Returns the error for a plugin name that is already in use.
pub(crate) fn name_taken(name: &str) -> EngineError {
    EngineError::Rejected(format!("plugin already exists: {name}"))
}

#[cfg(test)]
mod tests;
