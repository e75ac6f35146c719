//! The state machine of a container task: a pure function of the task's goal, its current status, and the observed
//! container.
//!
//! The states and their texts are SwarmKit's (agent/exec/controller.go, moby daemon/cluster/executor/container). A task
//! becomes `Rejected` if it cannot be prepared, and `Failed` if it fails from `Starting` onward. In both cases, the
//! status keeps its previous `message`, and `err` describes the failure.

use crate::validate;
use engine::{ContainerPhase, ContainerState, EngineError, Health};
use model::{ContainerStatus, PortConfig, PortStatus, Task, TaskCause, TaskState, TaskStatus, Timestamp, limits};
use seams::Backoff;
use std::time::Duration;

/// Maximum attempts to prepare a task when the engine reports a failure. After that the task is rejected, so that it
/// can be tried on another node.
pub const MAX_PREPARE_ATTEMPTS: u32 = 5;
/// Maximum attempts to create a container while the engine is still creating another with the same name, or while
/// its files cannot be downloaded. With the [`RETRY`] backoff, these attempts take about an hour.
pub const MAX_BUSY_ATTEMPTS: u32 = 720;
/// The unit in which users usually specify memory limits.
const MIB: i64 = 1 << 20;
/// Backoff between attempts of an engine call.
pub const RETRY: Backoff = Backoff { initial: Duration::from_millis(200), max: Duration::from_secs(5) };

/// The state that the agent should bring a task to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskGoal {
    /// Prepared, but not started yet.
    Ready,
    /// Running.
    Running,
    /// Stopped, with its container kept for its logs.
    Stopped,
    /// Stopped and its container removed. The agent still reports its status.
    Removed,
    /// No longer assigned: stop it, remove its container, and delete its record.
    Deleted,
}

/// The observed state of a task's container.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant)] // one value per task, which usually holds the large variant
pub enum ObservedContainer {
    /// The container must be inspected.
    Unknown,
    /// The container does not exist.
    Absent,
    /// The container exists.
    Present(ContainerState),
}

/// The inputs of [`step`].
#[derive(Debug, Clone, Copy)]
pub struct StepInput<'a> {
    /// The task.
    pub task: &'a Task,
    /// The task's goal.
    pub goal: TaskGoal,
    /// The task's current status.
    pub status: &'a TaskStatus,
    /// The observed container.
    pub observed: &'a ObservedContainer,
    /// Whether the agent stopped the container because it was unhealthy. The agent has to remember this, because not
    /// every engine still reports a stopped container as unhealthy.
    pub was_unhealthy: bool,
    /// Whether the engine has found the container unhealthy, and the agent lets it count as starting.
    pub is_spared: bool,
    /// Whether the container appears to have been ended from outside, such as by a shutdown of the engine.
    pub was_interrupted: bool,
    /// Whether it is certain that the container never started. Such a container is recreated if it disappears.
    pub is_unstarted: bool,
    /// Whether the task may resume the container of an earlier task. It then gets its container only when it starts.
    pub may_resume: bool,
    /// How long to wait before reporting the task as running, or before stopping it. The delay lets a new container
    /// start listening, and lets a stopping container drain its connections.
    pub pause: Duration,
}

/// The next step for a task.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant)] // a return value that is never stored
pub enum NextStep {
    /// Set the task's status.
    SetStatus(TaskStatus),
    /// Perform an action.
    Do(Action),
}

/// An operation for the task's runner, which is the loop that calls [`step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Find and inspect the container.
    Inspect,
    /// Pull the image and create the container.
    Prepare,
    /// Start the container.
    Start,
    /// Wait for this long.
    Pause(Duration),
    /// Stop the container.
    Stop {
        /// Time between the signal and the kill.
        grace: Duration,
        /// Whether the reason is a failed health check.
        unhealthy: bool,
    },
    /// Remove the container.
    Remove,
    /// Wait until something changes.
    Wait,
    /// End the runner.
    Finish,
}

/// How to handle a failed engine call.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant)] // a return value that is never stored
pub enum ErrorOutcome {
    /// Retry the action.
    Retry {
        /// The delay before the retry.
        after: Duration,
        /// The error to show in the task's status meanwhile, if it affects the task.
        note: Option<String>,
    },
    /// Set the task's status.
    SetStatus(TaskStatus),
}

/// Counts an action's consecutive failures by kind. Failures due to an unavailable or busy engine have their own
/// counters, so that they do not count toward [`MAX_PREPARE_ATTEMPTS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FailureCounts {
    unavailable: u32,
    busy: u32,
    others: u32,
}

// === impl FailureCounts ===

impl FailureCounts {
    /// Records a failure and returns the count for its kind.
    pub fn add(&mut self, error: &EngineError) -> u32 {
        let count = match error {
            EngineError::Busy(_) => &mut self.busy,
            error if error.is_unavailable() => &mut self.unavailable,
            _ => &mut self.others,
        };
        *count = count.saturating_add(1);
        *count
    }
}

// === impl TaskGoal ===

impl TaskGoal {
    /// Returns the goal for an assigned task's desired state.
    pub fn from_desired(desired: TaskState) -> TaskGoal {
        match desired {
            TaskState::Running | TaskState::Complete => TaskGoal::Running,
            TaskState::Remove => TaskGoal::Removed,
            d if d < TaskState::Running => TaskGoal::Ready,
            _ => TaskGoal::Stopped,
        }
    }

    /// Returns whether the task should run, now or later.
    pub fn is_live(self) -> bool {
        matches!(self, TaskGoal::Ready | TaskGoal::Running)
    }
}

/// Returns the next step for a task: an action, or a status transition that [`TaskState::agent_may_move`] allows.
pub fn step(input: StepInput<'_>, now: Timestamp) -> NextStep {
    if *input.observed == ObservedContainer::Unknown {
        return NextStep::Do(Action::Inspect);
    }
    if let Some(status) = late_oom_status(input) {
        return NextStep::SetStatus(status);
    }
    if input.goal.is_live() { step_live(input, now) } else { step_stopping(input, now) }
}

/// Adds the OOM cause to a failed task's status. The kernel may report the exit and the OOM kill separately, so the
/// engine can learn of the OOM kill shortly after the exit.
fn late_oom_status(input: StepInput<'_>) -> Option<TaskStatus> {
    let ObservedContainer::Present(container) = input.observed else { return None };
    let is_failed = |status: &TaskStatus| status.state == TaskState::Failed;
    if !container.oom_killed || container.phase != ContainerPhase::Exited || !is_failed(input.status) {
        return None;
    }
    let updated = exit_status(input, container, input.status.at);
    (is_failed(&updated) && updated.err != input.status.err).then_some(updated)
}

fn step_stopping(input: StepInput<'_>, now: Timestamp) -> NextStep {
    let ObservedContainer::Present(container) = input.observed else {
        return match (input.status.state.is_terminal(), input.goal) {
            (false, _) => NextStep::SetStatus(new_status(input, TaskState::Shutdown, "shutdown", now)),
            (true, TaskGoal::Deleted) => NextStep::Do(Action::Finish),
            (true, _) => NextStep::Do(Action::Wait),
        };
    };
    if container.phase == ContainerPhase::Running {
        return if input.pause.is_zero() { stop(input, false) } else { NextStep::Do(Action::Pause(input.pause)) };
    }
    match (input.status.state.is_terminal(), input.goal) {
        (false, _) => NextStep::SetStatus(new_status(input, TaskState::Shutdown, "shutdown", now)),
        (true, TaskGoal::Removed | TaskGoal::Deleted) => NextStep::Do(Action::Remove),
        (true, _) => NextStep::Do(Action::Wait),
    }
}

fn step_live(input: StepInput<'_>, now: Timestamp) -> NextStep {
    use TaskState::{Accepted, Assigned, Preparing, Ready, Starting};
    match (input.status.state, input.observed) {
        (state, ObservedContainer::Present(c)) if state.is_terminal() && c.phase == ContainerPhase::Running => {
            stop(input, false)
        }
        (state, _) if state.is_terminal() => NextStep::Do(Action::Wait),
        (state, _) if state <= Assigned => NextStep::SetStatus(match validate::validate_task(input.task) {
            Ok(()) => new_status(input, Accepted, "accepted", now),
            Err(reason) => {
                TaskStatus { message: "resolving controller failed".to_owned(), ..failure_status(input, reason, now) }
            }
        }),
        (Accepted, _) => NextStep::SetStatus(new_status(input, Preparing, "preparing", now)),
        (Preparing, observed) if input.may_resume || matches!(observed, ObservedContainer::Present(_)) => {
            NextStep::SetStatus(new_status(input, Ready, "prepared", now))
        }
        // If a `Ready` task has no container, a user removed the container. It never ran, so it is safe to recreate.
        (Preparing | Ready, _) => {
            if matches!(input.observed, ObservedContainer::Absent) && !input.may_resume {
                NextStep::Do(Action::Prepare)
            } else if input.goal == TaskGoal::Ready {
                NextStep::Do(Action::Wait)
            } else {
                NextStep::SetStatus(new_status(input, Starting, "starting", now))
            }
        }
        (_, ObservedContainer::Present(container)) => step_started(input, container, now),
        (Starting, _) if input.is_unstarted || input.status.container.is_none() => NextStep::Do(Action::Prepare),
        (_, _) => NextStep::SetStatus(failure_status(input, format!("No such container: {}", input.task.name()), now)),
    }
}

/// Returns the next step for a `Starting` or `Running` task that has a container.
fn step_started(input: StepInput<'_>, container: &ContainerState, now: Timestamp) -> NextStep {
    let running = input.status.state == TaskState::Running;
    let has_failed_check = matches!(input.status.cause, Some(TaskCause::NotListening | TaskCause::NotAnswering));
    match container.phase {
        ContainerPhase::Running if has_failed_check => stop(input, false),
        ContainerPhase::Exited if has_failed_check => {
            let status = failure_status(input, input.status.err.clone(), now);
            NextStep::SetStatus(TaskStatus { cause: input.status.cause, ..status })
        }
        ContainerPhase::Exited => NextStep::SetStatus(exit_status(input, container, now)),
        // The engine stores the error of a failed start with the container.
        ContainerPhase::Created if !container.error.is_empty() => {
            NextStep::SetStatus(start_failure_status(input, &container.error, now))
        }
        ContainerPhase::Created if running => {
            let reason = "the engine reports that the container was never started".to_owned();
            NextStep::SetStatus(failure_status(input, reason, now))
        }
        ContainerPhase::Created => NextStep::Do(Action::Start),
        ContainerPhase::Running if container.health == Health::Unhealthy => stop(input, true),
        // A user may have restarted the container: the task is the same, but the process and perhaps the ports are new.
        ContainerPhase::Running if running => report_new_process(input, "started", now),
        // Report the PID while the health check is still pending. A PID tells the managers that the container has
        // started and can receive connections from the other replicas.
        ContainerPhase::Running if container.health == Health::Starting => report_new_process(input, "starting", now),
        ContainerPhase::Running if !input.pause.is_zero() => NextStep::Do(Action::Pause(input.pause)),
        ContainerPhase::Running => NextStep::SetStatus(new_status(input, TaskState::Running, "started", now)),
    }
}

/// Reports the container's process and ports if they have changed, and a failing check that does not end its start. The
/// state and timestamp of the status stay the same.
fn report_new_process(input: StepInput<'_>, message: &str, now: Timestamp) -> NextStep {
    let mut status = new_status(input, input.status.state, message, now);
    let reports_check = input.is_spared && status.state == TaskState::Starting;
    if reports_check {
        // A check's output can be as confidential as a log.
        status.err = format!(
            "its health check fails, but it may still be preparing its data; for the check's output, run `docker inspect \
             {}` on its node",
            input.task.name()
        );
    }
    let has_new_error = reports_check && status.err != input.status.err;
    if status.container == input.status.container && status.ports == input.status.ports && !has_new_error {
        NextStep::Do(Action::Wait)
    } else {
        NextStep::SetStatus(TaskStatus { at: input.status.at, ..status })
    }
}

fn exit_status(input: StepInput<'_>, container: &ContainerState, now: Timestamp) -> TaskStatus {
    let unhealthy = input.was_unhealthy || container.health == Health::Unhealthy;
    // An unknown exit code must not count as success.
    let code = container.exit_code.unwrap_or(-1);
    if code == 0 && !unhealthy && container.error.is_empty() {
        // Many processes exit with code 0 on a stop signal, without having finished their work.
        if input.was_interrupted {
            return new_status(input, TaskState::Shutdown, "stopped by container engine shutdown", now);
        }
        return new_status(input, TaskState::Complete, "finished", now);
    }
    let out_of_memory = container.oom_killed.then(|| oom_message(input.task));
    let cause = if unhealthy { "dockerexec: unhealthy container" } else { &container.error };
    let causes = [Some(cause.to_owned()).filter(|c| !c.is_empty()), out_of_memory];
    let causes: String = causes.into_iter().flatten().map(|cause| format!(": {cause}")).collect();
    let status = failure_status(input, format!("task: non-zero exit ({code}){causes}"), now);
    match container.failed_check.as_ref().filter(|_| unhealthy) {
        Some((code, output)) if cannot_run(*code, output) => {
            TaskStatus { cause: Some(TaskCause::BrokenHealthCheck), ..status }
        }
        Some(_) => TaskStatus { cause: Some(TaskCause::Unhealthy), ..status },
        None if input.was_interrupted && !unhealthy && !container.oom_killed => {
            TaskStatus { cause: Some(TaskCause::Interrupted), ..status }
        }
        None => status,
    }
}

/// Returns true if a health check's program is missing or not executable. A shell then exits with 126 or 127. The
/// engine reports -1, as it does for a timeout, and tells the two apart only in its text (moby daemon/health.go).
pub(crate) fn cannot_run(code: i64, output: &model::LastLines) -> bool {
    matches!(code, 126 | 127) || code == -1 && output.lines().any(|line| line.contains("OCI runtime exec failed"))
}

/// Describes an OOM kill, and whether the task's limit or the node's memory was exhausted.
fn oom_message(task: &Task) -> String {
    let limit = task.spec.resources.as_ref().and_then(|r| r.limits.as_ref()).map_or(0, |l| l.memory_bytes);
    match limit {
        1.. if limit % MIB == 0 => format!("OOMKilled (out of memory: the task's limit is {} MiB)", limit / MIB),
        1.. => format!("OOMKilled (out of memory: the task's limit is {limit} bytes)"),
        _ => "OOMKilled (out of memory: the task has no limit, and the node ran out)".to_owned(),
    }
}

fn stop(input: StepInput<'_>, unhealthy: bool) -> NextStep {
    let grace = input.task.stop_grace_period();
    NextStep::Do(Action::Stop { grace, unhealthy })
}

/// Returns the status that follows `previous`, without a container.
pub(crate) fn next_status(previous: &TaskStatus, state: TaskState, message: &str, now: Timestamp) -> TaskStatus {
    let running_at = previous.running_at.or((state == TaskState::Running).then_some(now));
    TaskStatus { state, at: now, message: message.to_owned(), running_at, ..TaskStatus::default() }
}

/// Like [`next_status`], for a task that has failed.
pub(crate) fn failed_status(previous: &TaskStatus, err: String, now: Timestamp) -> TaskStatus {
    let state = if previous.state < TaskState::Starting { TaskState::Rejected } else { TaskState::Failed };
    let status = next_status(previous, state, &previous.message, now);
    TaskStatus { err: truncate_status_text(err), cause: Some(TaskCause::Other), ..status }
}

pub(crate) fn new_status(input: StepInput<'_>, state: TaskState, message: &str, now: Timestamp) -> TaskStatus {
    with_container(input, next_status(input.status, state, message, now))
}

fn with_container(input: StepInput<'_>, status: TaskStatus) -> TaskStatus {
    let (container, ports) = match input.observed {
        ObservedContainer::Present(c) => {
            // A user can mount a volume by a name that looks anonymous. Such a volume must never be deleted.
            let is_named = |path: &str| input.task.spec.mount_at(path).is_some_and(|mount| !mount.source.is_empty());
            let mut anonymous_names = c.anonymous_volumes.clone();
            anonymous_names.retain(|path, _| !is_named(path));
            let status = ContainerStatus {
                id: c.id.clone(),
                pid: c.pid,
                exit_code: c.exit_code,
                anonymous_volumes: anonymous_names.keys().cloned().collect(),
                anonymous_names,
                non_local_volumes: c.non_local_volumes.clone(),
                last_lines: model::LastLines::default(),
                resumption: input
                    .status
                    .container
                    .as_ref()
                    .filter(|old| old.id == c.id)
                    .and_then(|old| old.resumption.clone()),
            };
            let ports = if c.phase == ContainerPhase::Running { ports(input.task, c) } else { Vec::new() };
            (Some(status), ports)
        }
        // Keep the container's last status after it is gone, for later inspection of the task.
        _ => (input.status.container.clone().map(|c| ContainerStatus { pid: 0, ..c }), Vec::new()),
    };
    TaskStatus { container, ports, ..status }
}

/// Returns the container's host-mode ports. If the task also has ingress ports, the network driver publishes the
/// host-mode ports and the engine does not list them. In that case they are taken from the task.
fn ports(task: &Task, container: &ContainerState) -> Vec<PortStatus> {
    if !container.ports.is_empty() || task.attachments.is_empty() {
        return container.ports.clone();
    }
    let fixed = task.host_ports.iter().filter(|port| port.fixed().is_some());
    let open = |port: &PortConfig| PortStatus {
        protocol: port.protocol,
        target_port: port.target_port,
        published_port: port.published_port,
    };
    fixed.map(open).collect()
}

fn failure_status(input: StepInput<'_>, err: String, now: Timestamp) -> TaskStatus {
    with_container(input, failed_status(input.status, err, now))
}

/// Decides how to handle an [`Action`] that has failed `attempts` times with this kind of error (see
/// [`FailureCounts`]).
pub fn on_error(
    input: StepInput<'_>,
    action: Action,
    error: &EngineError,
    attempts: u32,
    now: Timestamp,
) -> ErrorOutcome {
    // Show the error in the task's status only if it keeps the container from being prepared or started. A task that is
    // already running is unaffected by an unavailable engine.
    let blocks_task = matches!(action, Action::Prepare | Action::Start);
    let retry = || ErrorOutcome::Retry {
        after: RETRY.delay(attempts),
        note: blocks_task.then(|| truncate_status_text(format!("{error} (retrying)"))),
    };
    if error.is_unavailable() {
        return retry();
    }
    match action {
        Action::Prepare if matches!(error, EngineError::Failed(_)) && attempts < MAX_PREPARE_ATTEMPTS => retry(),
        Action::Prepare | Action::Start if matches!(error, EngineError::Busy(_)) && attempts < MAX_BUSY_ATTEMPTS => {
            retry()
        }
        Action::Prepare => ErrorOutcome::SetStatus(failure_status(input, error.to_string(), now)),
        Action::Start => ErrorOutcome::SetStatus(start_failure_status(input, &error.to_string(), now)),
        // Inspecting, stopping and removing must succeed eventually, so retry indefinitely.
        _ => retry(),
    }
}

/// Returns the status of a task whose container failed to start. The error is Docker's (moby
/// daemon/cluster/executor/container/controller.go).
fn start_failure_status(input: StepInput<'_>, reason: &str, now: Timestamp) -> TaskStatus {
    let status = failure_status(input, format!("starting container failed: {reason}"), now);
    TaskStatus { cause: Some(TaskCause::StartFailed), ..status }
}

/// Truncates a text to the status size limit, at a character boundary.
pub(crate) fn truncate_status_text(mut text: String) -> String {
    if text.len() > limits::STATUS_TEXT_BYTES_MAX {
        let end =
            (0..=limits::STATUS_TEXT_BYTES_MAX - '…'.len_utf8()).rev().find(|i| text.is_char_boundary(*i)).unwrap_or(0);
        text.truncate(end);
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests;
