//! What to do next with a task that is a plugin: as [`crate::step`] for containers, and pure like it. The texts are those of
//! Docker Swarm's (moby daemon/cluster/controllers/plugin).

use crate::step::{ErrorOutcome, MAX_PREPARE_ATTEMPTS, RETRY, TaskGoal, truncate_status_text};
use engine::EngineError;
use model::{TaskState, TaskStatus, Timestamp};

/// What is known of a task's plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObservedPlugin {
    /// Nothing: it has to be looked at.
    Unknown,
    /// It is not there.
    Absent,
    /// There is one of its name that is not this service's.
    Foreign,
    /// Another task of the service has it: it is none of this task's business any more.
    Superseded,
    /// It is there.
    Present {
        /// It runs.
        enabled: bool,
    },
}

/// Everything that decides.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StepInput<'a> {
    pub(crate) goal: TaskGoal,
    pub(crate) status: &'a TaskStatus,
    pub(crate) observed: ObservedPlugin,
    /// It is installed as this task wants it.
    pub(crate) prepared: bool,
    /// It is not to be enabled.
    pub(crate) disabled: bool,
}

/// What comes next.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant)] // a step is returned and consumed immediately, never stored
pub(crate) enum NextStep {
    SetStatus(TaskStatus),
    Do(Action),
}

/// Something to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Look at the plugin.
    Inspect,
    /// Install it, or put the one that is wanted in its place.
    Prepare,
    /// Enable it, or see that it is not enabled.
    Start,
    /// Disable it.
    Stop,
    /// Nothing, until something changes.
    Wait,
    /// Nothing, ever again.
    Finish,
}

/// What comes next for a task.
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
        (_, false) => NextStep::SetStatus(new_status(input, TaskState::Shutdown, "shutdown", now)),
        // Whether the plugin goes is not the task's to say: others of its service may need it.
        (_, true) if input.goal == TaskGoal::Deleted => NextStep::Do(Action::Finish),
        (_, true) => NextStep::Do(Action::Wait),
    }
}

fn step_live(input: StepInput<'_>, now: Timestamp) -> NextStep {
    use TaskState::{Accepted, Assigned, Preparing, Ready, Running, Starting};
    match (input.status.state, input.observed) {
        (state, ObservedPlugin::Present { enabled: true }) if state.is_terminal() => NextStep::Do(Action::Stop),
        (state, _) if state.is_terminal() => NextStep::Do(Action::Wait),
        (state, _) if state <= Assigned => NextStep::SetStatus(new_status(input, Accepted, "accepted", now)),
        (Accepted, _) => NextStep::SetStatus(new_status(input, Preparing, "preparing", now)),
        (_, ObservedPlugin::Superseded) => NextStep::Do(Action::Wait),
        (Preparing, ObservedPlugin::Present { .. }) if input.prepared => {
            NextStep::SetStatus(new_status(input, Ready, "prepared", now))
        }
        (Preparing, _) => NextStep::Do(Action::Prepare),
        // Removed by somebody before it was enabled: nothing is lost by installing it again.
        (Ready, ObservedPlugin::Absent | ObservedPlugin::Foreign) => NextStep::Do(Action::Prepare),
        (Ready, _) if input.goal == TaskGoal::Ready => NextStep::Do(Action::Wait),
        (Ready, _) => NextStep::SetStatus(new_status(input, Starting, "starting", now)),
        (state, ObservedPlugin::Present { enabled }) => match (enabled != input.disabled, state) {
            (true, Running) => NextStep::Do(Action::Wait),
            (true, _) => NextStep::SetStatus(new_status(input, Running, "started", now)),
            (false, Starting) => NextStep::Do(Action::Start),
            (false, _) => NextStep::SetStatus(failure_status(
                input,
                if enabled { "plugin enabled" } else { "plugin disabled" },
                now,
            )),
        },
        (_, _) => NextStep::SetStatus(failure_status(input, "plugin removed", now)),
    }
}

fn new_status(input: StepInput<'_>, state: TaskState, message: &str, now: Timestamp) -> TaskStatus {
    let running_at = input.status.running_at.or((state == TaskState::Running).then_some(now));
    TaskStatus { state, at: now, message: message.to_owned(), running_at, ..TaskStatus::default() }
}

fn failure_status(input: StepInput<'_>, err: &str, now: Timestamp) -> TaskStatus {
    let state = if input.status.state < TaskState::Starting { TaskState::Rejected } else { TaskState::Failed };
    TaskStatus {
        err: truncate_status_text(err.to_owned()),
        message: input.status.message.clone(),
        ..new_status(input, state, "", now)
    }
}

/// What a failed [`Action`] means, when it was tried `attempts` times by now.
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
        Action::Prepare | Action::Start => ErrorOutcome::SetStatus(failure_status(input, &error.to_string(), now)),
        _ => retry(),
    }
}

/// The error of a plugin whose name is taken.
pub(crate) fn name_taken(name: &str) -> EngineError {
    EngineError::Rejected(format!("plugin already exists: {name}"))
}

#[cfg(test)]
mod tests;
