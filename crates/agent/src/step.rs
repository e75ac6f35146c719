//! What to do next with a task: a pure function of what is wanted, what was reached, and what the engine shows.
//!
//! The states and their texts are SwarmKit's (agent/exec/controller.go, moby daemon/cluster/executor/container). A task is
//! `Rejected` when it could not be prepared and `Failed` when it ended badly once it was to be started; the message of the last
//! good state stays, and the error says what went wrong.

use crate::validate;
use engine::{ContainerPhase, ContainerState, EngineError, Health};
use model::{ContainerStatus, PortConfig, PortStatus, Task, TaskState, TaskStatus, Timestamp, limits};
use seams::Backoff;
use std::time::Duration;

/// Attempts to prepare a task when the engine itself fails; then another node may do better.
pub const MAX_PREPARE_ATTEMPTS: u32 = 5;
/// Attempts to create a container whose name the engine holds for one that it does not show: an hour of them.
pub const MAX_BUSY_ATTEMPTS: u32 = 720;
/// People give limits in these.
const MIB: i64 = 1 << 20;
/// Between two attempts of a call.
pub const RETRY: Backoff = Backoff { initial: Duration::from_millis(200), max: Duration::from_secs(5) };

/// What is wanted of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskGoal {
    /// Prepared, but not started yet.
    Ready,
    /// Running.
    Running,
    /// Stopped; its container is kept for its output.
    Stopped,
    /// Stopped, and its container removed; the agent still answers for its status.
    Removed,
    /// It is not in the set any more: stopped, removed and forgotten.
    Deleted,
}

/// What is known of a task's container.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant)] // one value per task, which usually holds the large variant
pub enum ObservedContainer {
    /// Nothing: it has to be looked at.
    Unknown,
    /// It is not there.
    Absent,
    /// It is there.
    Present(ContainerState),
}

/// Everything that decides.
#[derive(Debug, Clone, Copy)]
pub struct StepInput<'a> {
    /// The task.
    pub task: &'a Task,
    /// What is wanted of it.
    pub goal: TaskGoal,
    /// What was reached.
    pub status: &'a TaskStatus,
    /// What the engine showed.
    pub observed: &'a ObservedContainer,
    /// Its container was stopped because it was unhealthy (engines differ in what they say of a stopped container's health).
    pub was_unhealthy: bool,
    /// Its container was stopped because its engine was, as far as can be told.
    pub was_interrupted: bool,
    /// Its container is known never to have been started, so another one can take its place.
    pub is_unstarted: bool,
    /// It goes on like this for so long: it was just started and cannot be spoken to yet, or it is to stop and others still speak to it.
    pub pause: Duration,
}

/// What comes next.
#[derive(Debug, Clone, PartialEq)]
pub enum NextStep {
    /// The task has this status now.
    SetStatus(TaskStatus),
    /// Something has to be done.
    Do(Action),
}

/// Something to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Find its container and look at it.
    Inspect,
    /// Pull the image and create the container.
    Prepare,
    /// Start the container.
    Start,
    /// Leave the container alone for so long.
    Pause(Duration),
    /// Stop the container; `unhealthy` when that is why.
    Stop {
        /// Time between the signal and the kill.
        grace: Duration,
        /// It is stopped because it is unhealthy.
        unhealthy: bool,
    },
    /// Remove the container.
    Remove,
    /// Nothing, until something changes.
    Wait,
    /// Nothing, ever again.
    Finish,
}

/// What a failed call means for its task.
#[derive(Debug, Clone, PartialEq)]
pub enum ErrorOutcome {
    /// Try again after this pause; `note` is what to tell people meanwhile.
    Retry {
        /// The pause.
        after: Duration,
        /// The error, as far as it is the task's business.
        note: Option<String>,
    },
    /// The task has this status now.
    SetStatus(TaskStatus),
}

/// How often an action has failed in a row. Each kind of failure counts for itself: an hour without the engine, or of
/// waiting for it, is no failure of the task's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FailureCounts {
    unavailable: u32,
    busy: u32,
    others: u32,
}

// === impl FailureCounts ===

impl FailureCounts {
    /// Counts one more, and says how many of its kind there were.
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
    /// What the desired state of a task in the set asks for.
    pub fn from_desired(desired: TaskState) -> TaskGoal {
        match desired {
            TaskState::Running | TaskState::Complete => TaskGoal::Running,
            TaskState::Remove => TaskGoal::Removed,
            d if d < TaskState::Running => TaskGoal::Ready,
            _ => TaskGoal::Stopped,
        }
    }

    /// True when the task should run, now or later.
    pub fn is_live(self) -> bool {
        matches!(self, TaskGoal::Ready | TaskGoal::Running)
    }
}

/// What comes next for a task. The result is a status that [`TaskState::agent_may_move`] allows the agent, or an action.
pub fn step(input: StepInput<'_>, now: Timestamp) -> NextStep {
    if *input.observed == ObservedContainer::Unknown {
        return NextStep::Do(Action::Inspect);
    }
    if let Some(status) = late_oom_status(input) {
        return NextStep::SetStatus(status);
    }
    if input.goal.is_live() { step_live(input, now) } else { step_stopping(input, now) }
}

/// Where the kernel tells a container's end and its want of memory on different ways, an engine may know the second a moment later.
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
        (Preparing, ObservedContainer::Present(_)) => NextStep::SetStatus(new_status(input, Ready, "prepared", now)),
        // Ready without a container: somebody removed it before it was started. Nothing is lost by making another.
        (Preparing | Ready, _) => {
            if matches!(input.observed, ObservedContainer::Absent) {
                NextStep::Do(Action::Prepare)
            } else if input.goal == TaskGoal::Ready {
                NextStep::Do(Action::Wait)
            } else {
                NextStep::SetStatus(new_status(input, Starting, "starting", now))
            }
        }
        (_, ObservedContainer::Present(container)) => step_started(input, container, now),
        (Starting, _) if input.is_unstarted => NextStep::Do(Action::Prepare),
        (_, _) => NextStep::SetStatus(failure_status(input, format!("No such container: {}", input.task.name()), now)),
    }
}

/// In `Starting` or `Running`, with a container.
fn step_started(input: StepInput<'_>, container: &ContainerState, now: Timestamp) -> NextStep {
    let running = input.status.state == TaskState::Running;
    match container.phase {
        ContainerPhase::Exited => NextStep::SetStatus(exit_status(input, container, now)),
        // An engine keeps the error of a failed start with the container.
        ContainerPhase::Created if running || !container.error.is_empty() => {
            let reason = match container.error.as_str() {
                "" => "the container was never started".to_owned(),
                reason => start_failure_message(reason),
            };
            NextStep::SetStatus(failure_status(input, reason, now))
        }
        ContainerPhase::Created => NextStep::Do(Action::Start),
        ContainerPhase::Running if container.health == Health::Unhealthy => stop(input, true),
        ContainerPhase::Running if running => {
            let status = new_status(input, TaskState::Running, "started", now);
            // Somebody restarted the container by hand: a new process, maybe new ports, the same task.
            let same = status.container == input.status.container && status.ports == input.status.ports;
            if same {
                NextStep::Do(Action::Wait)
            } else {
                NextStep::SetStatus(TaskStatus { at: input.status.at, ..status })
            }
        }
        ContainerPhase::Running if container.health == Health::Starting => NextStep::Do(Action::Wait),
        ContainerPhase::Running if !input.pause.is_zero() => NextStep::Do(Action::Pause(input.pause)),
        ContainerPhase::Running => NextStep::SetStatus(new_status(input, TaskState::Running, "started", now)),
    }
}

fn exit_status(input: StepInput<'_>, container: &ContainerState, now: Timestamp) -> TaskStatus {
    let unhealthy = input.was_unhealthy || container.health == Health::Unhealthy;
    // An engine that does not know how a container ended must not make it a success.
    let code = container.exit_code.unwrap_or(-1);
    if code == 0 && !unhealthy && container.error.is_empty() {
        // Many programs end so when they are told to stop: they have not done what they were there for.
        if input.was_interrupted {
            return new_status(input, TaskState::Shutdown, "stopped with the container engine", now);
        }
        return new_status(input, TaskState::Complete, "finished", now);
    }
    let out_of_memory = container.oom_killed.then(|| oom_message(input.task));
    let cause = if unhealthy { "dockerexec: unhealthy container" } else { &container.error };
    let causes = [Some(cause.to_owned()).filter(|c| !c.is_empty()), out_of_memory];
    let causes: String = causes.into_iter().flatten().map(|cause| format!(": {cause}")).collect();
    failure_status(input, format!("task: non-zero exit ({code}){causes}"), now)
}

/// The engine's word for it, and whose memory it was.
fn oom_message(task: &Task) -> String {
    let limit = task.spec.resources.as_ref().and_then(|r| r.limits.as_ref()).map_or(0, |l| l.memory_bytes);
    match limit {
        1.. if limit % MIB == 0 => format!("OOMKilled (out of memory: the task's limit is {} MiB)", limit / MIB),
        1.. => format!("OOMKilled (out of memory: the task's limit is {limit} bytes)"),
        _ => "OOMKilled (out of memory: the task has no limit, the node had no more)".to_owned(),
    }
}

fn stop(input: StepInput<'_>, unhealthy: bool) -> NextStep {
    let grace = input.task.spec.stop_grace_period();
    NextStep::Do(Action::Stop { grace, unhealthy })
}

fn new_status(input: StepInput<'_>, state: TaskState, message: &str, now: Timestamp) -> TaskStatus {
    let (container, ports) = match input.observed {
        ObservedContainer::Present(c) => {
            let status = ContainerStatus {
                id: c.id.clone(),
                pid: c.pid,
                exit_code: c.exit_code,
                anonymous_volumes: c.anonymous_volumes.clone(),
                non_local_volumes: c.non_local_volumes.clone(),
            };
            let ports = if c.phase == ContainerPhase::Running { ports(input.task, c) } else { Vec::new() };
            (Some(status), ports)
        }
        // What is known of a container outlives it, for whoever looks at the task later.
        _ => (input.status.container.clone().map(|c| ContainerStatus { pid: 0, ..c }), Vec::new()),
    };
    let running_at = input.status.running_at.or((state == TaskState::Running).then_some(now));
    TaskStatus { state, at: now, message: message.to_owned(), running_at, container, ports, ..TaskStatus::default() }
}

/// The node's own ports that lead to the container. An engine does not show those that the network publishes for it, beside ports that are
/// open on every node.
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
    let state = if input.status.state < TaskState::Starting { TaskState::Rejected } else { TaskState::Failed };
    TaskStatus {
        err: truncate_status_text(err),
        message: input.status.message.clone(),
        ..new_status(input, state, "", now)
    }
}

/// What a failed [`Action`] means, when it has failed like this `attempts` times by now ([`FailureCounts`]).
pub fn on_error(
    input: StepInput<'_>,
    action: Action,
    error: &EngineError,
    attempts: u32,
    now: Timestamp,
) -> ErrorOutcome {
    // A task that waits for its container says why; one that runs does not suffer from an engine that is away.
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
        Action::Prepare if matches!(error, EngineError::Busy(_)) && attempts < MAX_BUSY_ATTEMPTS => retry(),
        Action::Prepare => ErrorOutcome::SetStatus(failure_status(input, error.to_string(), now)),
        Action::Start => ErrorOutcome::SetStatus(failure_status(input, start_failure_message(&error.to_string()), now)),
        // Whatever else fails (looking, stopping, removing) has to be done all the same.
        _ => retry(),
    }
}

/// Docker's words for a container that could not be started (moby daemon/cluster/executor/container/controller.go).
fn start_failure_message(reason: &str) -> String {
    format!("starting container failed: {reason}")
}

/// Cuts a text at the limit, at a character's end.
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
