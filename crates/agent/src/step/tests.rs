//! Tests the task state machine: the next step for each combination of goal, task state and observed container.

use super::*;
use crate::testing::test_task;
use model::{Attachment, Limits, ResourceRequirements, TaskSpec};
use proptest::prelude::*;
use std::sync::Arc;

const NOW: Timestamp = Timestamp(7);

fn container(phase: ContainerPhase) -> ContainerState {
    let running = phase == ContainerPhase::Running;
    ContainerState {
        id: "c".into(),
        name: "web.1".into(),
        phase,
        pid: if running { 42 } else { 0 },
        exit_code: (phase == ContainerPhase::Exited).then_some(0),
        ..ContainerState::default()
    }
}

fn created() -> ObservedContainer {
    ObservedContainer::Present(container(ContainerPhase::Created))
}

fn running(health: Health) -> ObservedContainer {
    ObservedContainer::Present(ContainerState { health, ..container(ContainerPhase::Running) })
}

fn exited(code: i64) -> ObservedContainer {
    ObservedContainer::Present(ContainerState { exit_code: Some(code), ..container(ContainerPhase::Exited) })
}

fn status(state: TaskState) -> TaskStatus {
    let container =
        (state >= TaskState::Ready).then(|| ContainerStatus { id: "c".into(), pid: 0, ..Default::default() });
    TaskStatus { state, message: format!("was {state}"), container, ..TaskStatus::default() }
}

fn step_input<'a>(
    task: &'a Task,
    goal: TaskGoal,
    status: &'a TaskStatus,
    observed: &'a ObservedContainer,
) -> StepInput<'a> {
    StepInput {
        may_resume: false,
        task,
        goal,
        status,
        observed,
        was_unhealthy: false,
        is_spared: false,
        was_interrupted: false,
        is_unstarted: false,
        pause: Duration::ZERO,
    }
}

fn step_of(goal: TaskGoal, state: TaskState, observed: &ObservedContainer) -> NextStep {
    let (task, mut status) = (test_task(1), status(state));
    if state == TaskState::Running
        && let Some(c) = &mut status.container
    {
        c.pid = 42;
    }
    step(step_input(&task, goal, &status, observed), NOW)
}

/// Formats a step as one line, such as ``running `started` `` or `wait`.
fn line(step: &NextStep) -> String {
    match step {
        NextStep::Do(Action::Stop { grace, unhealthy }) => {
            format!("stop {}s{}", grace.as_secs(), if *unhealthy { " unhealthy" } else { "" })
        }
        NextStep::Do(action) => format!("{action:?}").to_lowercase(),
        NextStep::SetStatus(s) if s.err.is_empty() => format!("{} `{}`", s.state, s.message),
        NextStep::SetStatus(s) => format!("{} `{}` err `{}`", s.state, s.message, s.err),
    }
}

#[test]
fn only_a_failed_start_has_that_cause() {
    let cause = |observed: ObservedContainer| match step_of(TaskGoal::Running, TaskState::Starting, &observed) {
        NextStep::SetStatus(status) => status.cause,
        NextStep::Do(_) => None,
    };
    let refused = ContainerState { error: "exec failed".into(), ..container(ContainerPhase::Created) };
    assert_eq!(cause(ObservedContainer::Present(refused)), Some(TaskCause::StartFailed));
    assert_eq!(cause(exited(1)), Some(TaskCause::Other));
}

// Promise: network-bootstrap
#[test]
fn pid_is_reported_once_before_the_health_check_passes() {
    let observed = running(Health::Starting);
    let NextStep::SetStatus(status) = step_of(TaskGoal::Running, TaskState::Starting, &observed) else {
        panic!("the PID was not reported");
    };
    assert_eq!(status.container.as_ref().unwrap().pid, 42);
    assert_eq!(line(&step(step_input(&test_task(1), TaskGoal::Running, &status, &observed), NOW)), "wait");
}

// Promise: task-health
#[test]
fn task_lifecycle_transitions() {
    use TaskGoal::{Deleted, Ready as WReady, Removed, Running as WRunning, Stopped};
    use TaskState::*;
    let absent = || ObservedContainer::Absent;
    let failed_start = || {
        ObservedContainer::Present(ContainerState { error: "exec failed".into(), ..container(ContainerPhase::Created) })
    };
    let no_container = "No such container: web.1.0000000000000000000000001";
    let table: Vec<(TaskGoal, TaskState, ObservedContainer, String)> = vec![
        // An unknown state is always inspected first.
        (WRunning, Running, ObservedContainer::Unknown, "inspect".into()),
        (Deleted, Running, ObservedContainer::Unknown, "inspect".into()),
        // Startup.
        (WReady, Assigned, absent(), "accepted `accepted`".into()),
        (WReady, Accepted, absent(), "preparing `preparing`".into()),
        (WReady, Preparing, absent(), "prepare".into()),
        (WReady, Preparing, created(), "ready `prepared`".into()),
        (WReady, Ready, created(), "wait".into()),
        (WRunning, Ready, created(), "starting `starting`".into()),
        (WRunning, Ready, absent(), "prepare".into()),
        (WRunning, Starting, created(), "start".into()),
        (WRunning, Starting, running(Health::None), "running `started`".into()),
        (WRunning, Running, running(Health::None), "wait".into()),
        // With a health check, the task is running once it is healthy.
        (WRunning, Starting, running(Health::Starting), "starting `starting`".into()),
        (WRunning, Starting, running(Health::Healthy), "running `started`".into()),
        (WRunning, Running, running(Health::Starting), "wait".into()),
        (WRunning, Starting, running(Health::Unhealthy), "stop 10s unhealthy".into()),
        (WRunning, Running, running(Health::Unhealthy), "stop 10s unhealthy".into()),
        // Exits.
        (WRunning, Running, exited(0), "complete `finished`".into()),
        (WRunning, Running, exited(1), "failed `was running` err `task: non-zero exit (1)`".into()),
        (WRunning, Starting, exited(3), "failed `was starting` err `task: non-zero exit (3)`".into()),
        (
            WRunning,
            Starting,
            failed_start(),
            "failed `was starting` err `starting container failed: exec failed`".into(),
        ),
        (WRunning, Starting, absent(), format!("failed `was starting` err `{no_container}`")),
        (WRunning, Running, absent(), format!("failed `was running` err `{no_container}`")),
        (
            WRunning,
            Running,
            created(),
            "failed `was running` err `the engine reports that the container was never started`".into(),
        ),
        // A terminal task has no running container and is never restarted.
        (WRunning, Failed, exited(1), "wait".into()),
        (WRunning, Rejected, absent(), "wait".into()),
        (WRunning, Orphaned, running(Health::None), "stop 10s".into()),
        (WReady, Complete, created(), "wait".into()),
        // Shutdown.
        (Stopped, Running, running(Health::None), "stop 10s".into()),
        (Stopped, Running, exited(0), "shutdown `shutdown`".into()),
        (Stopped, Running, absent(), "shutdown `shutdown`".into()),
        (Stopped, Assigned, absent(), "shutdown `shutdown`".into()),
        (Stopped, Ready, created(), "shutdown `shutdown`".into()),
        (Stopped, Shutdown, exited(0), "wait".into()),
        (Stopped, Failed, running(Health::None), "stop 10s".into()),
        (Removed, Shutdown, exited(0), "remove".into()),
        (Removed, Shutdown, absent(), "wait".into()),
        (Removed, Running, running(Health::None), "stop 10s".into()),
        (Deleted, Running, running(Health::None), "stop 10s".into()),
        (Deleted, Running, exited(137), "shutdown `shutdown`".into()),
        (Deleted, Shutdown, exited(137), "remove".into()),
        (Deleted, Failed, exited(1), "remove".into()),
        (Deleted, Shutdown, absent(), "finish".into()),
        (Deleted, Preparing, absent(), "shutdown `shutdown`".into()),
    ];
    for (goal, state, observed, expected) in table {
        assert_eq!(line(&step_of(goal, state, &observed)), expected, "{goal:?} {state} {observed:?}");
    }
}

#[test]
fn unhealthy_container_fails_with_any_exit_code() {
    let (task, status) = (test_task(1), status(TaskState::Running));
    let describe = |observed: &ObservedContainer, was_unhealthy| {
        line(&step(StepInput { was_unhealthy, ..step_input(&task, TaskGoal::Running, &status, observed) }, NOW))
    };
    let text = "failed `was running` err `task: non-zero exit (137): dockerexec: unhealthy container`";
    assert_eq!(describe(&exited(137), true), text);
    let still = ObservedContainer::Present(ContainerState {
        health: Health::Unhealthy,
        exit_code: Some(0),
        ..container(ContainerPhase::Exited)
    });
    assert_eq!(describe(&still, false), text.replace("137", "0"));
}

// Promise: engine-restart
#[test]
fn engine_shutdown_does_not_complete_a_task() {
    let (task, status) = (test_task(1), status(TaskState::Running));
    let describe = |observed: &ObservedContainer| {
        line(&step(StepInput { was_interrupted: true, ..step_input(&task, TaskGoal::Running, &status, observed) }, NOW))
    };
    assert_eq!(describe(&exited(0)), "shutdown `stopped by container engine shutdown`");
    assert_eq!(describe(&exited(143)), "failed `was running` err `task: non-zero exit (143)`");
}

#[test]
fn status_includes_the_engine_error() {
    let observed = ObservedContainer::Present(ContainerState {
        exit_code: Some(128),
        error: "disk on fire".into(),
        ..container(ContainerPhase::Exited)
    });
    assert_eq!(
        line(&step_of(TaskGoal::Running, TaskState::Running, &observed)),
        "failed `was running` err `task: non-zero exit (128): disk on fire`"
    );
}

// Promise: task-memory
#[test]
fn oom_status_names_the_exhausted_limit() {
    let observed = ObservedContainer::Present(ContainerState {
        exit_code: Some(137),
        oom_killed: true,
        ..container(ContainerPhase::Exited)
    });
    let line_of = |task: &Task, was_unhealthy| {
        let status = status(TaskState::Running);
        line(&step(StepInput { was_unhealthy, ..step_input(task, TaskGoal::Running, &status, &observed) }, NOW))
    };
    let mut task = test_task(1);
    let unlimited = "OOMKilled (out of memory: the task has no limit, and the node ran out)";
    assert_eq!(line_of(&task, false), format!("failed `was running` err `task: non-zero exit (137): {unlimited}`"));
    let limits = Some(Limits { memory_bytes: 16 << 20, ..Limits::default() });
    let resources = Some(ResourceRequirements { limits, ..ResourceRequirements::default() });
    task.spec = Arc::new(TaskSpec { resources, ..TaskSpec::default() });
    let limited = "OOMKilled (out of memory: the task's limit is 16 MiB)";
    assert_eq!(line_of(&task, false), format!("failed `was running` err `task: non-zero exit (137): {limited}`"));
    assert_eq!(
        line_of(&task, true),
        format!("failed `was running` err `task: non-zero exit (137): dockerexec: unhealthy container: {limited}`")
    );
    // The engine reports the OOM kill after the task has already failed. The agent appends the cause to the task's
    // error message, but only once.
    let mut status = TaskStatus { err: "task: non-zero exit (137)".into(), ..status(TaskState::Failed) };
    for expected in [format!("failed `was failed` err `task: non-zero exit (137): {limited}`"), "wait".to_owned()] {
        let next = step(step_input(&task, TaskGoal::Running, &status, &observed), NOW);
        assert_eq!(line(&next), expected);
        if let NextStep::SetStatus(next) = next {
            status = next;
        }
    }
    // A child process was killed, but the container exited successfully.
    let survived = ObservedContainer::Present(ContainerState { oom_killed: true, ..container(ContainerPhase::Exited) });
    assert_eq!(line(&step_of(TaskGoal::Running, TaskState::Running, &survived)), "complete `finished`");
}

// Promise: rollout-stop
#[test]
fn draining_delays_the_stop() {
    let (task, status) = (test_task(1), status(TaskState::Running));
    let next = |goal, observed: &ObservedContainer, millis| {
        let pause = Duration::from_millis(millis);
        line(&step(StepInput { pause, ..step_input(&task, goal, &status, observed) }, NOW))
    };
    let up = running(Health::Healthy);
    for goal in [TaskGoal::Stopped, TaskGoal::Removed, TaskGoal::Deleted] {
        assert_eq!([next(goal, &up, 700), next(goal, &up, 0)], ["pause(700ms)", "stop 10s"]);
        assert_eq!(next(goal, &exited(0), 700), "shutdown `shutdown`", "an exited container needs no draining");
    }
}

#[test]
fn status_includes_container_and_ports() {
    let ports = vec![PortStatus { protocol: model::Protocol::Tcp, target_port: 80, published_port: 8080 }];
    let observed =
        ObservedContainer::Present(ContainerState { ports: ports.clone(), ..container(ContainerPhase::Running) });
    let NextStep::SetStatus(status) = step_of(TaskGoal::Running, TaskState::Starting, &observed) else { panic!() };
    assert_eq!(status.container, Some(ContainerStatus { id: "c".into(), pid: 42, ..Default::default() }));
    assert_eq!((status.ports, status.at), (ports, NOW));
    // A manually restarted container has a new process ID. The status is updated, but keeps its timestamp.
    let NextStep::SetStatus(status) = step_of(TaskGoal::Running, TaskState::Running, &observed) else { panic!() };
    assert_eq!((status.state, status.at), (TaskState::Running, Timestamp::default()));
}

#[test]
fn driver_published_ports_are_reported() {
    let port = |published| PortConfig { mode: model::PublishMode::Host, ..model::testing::port(published) };
    let on_ingress = Attachment { network: model::testing::id(1), addresses: Vec::new(), aliases: Vec::new() };
    let mut task = Task { host_ports: vec![port(8443), port(0)], attachments: vec![on_ingress], ..test_task(1) };
    let reported_ports = |task: &Task| {
        let (status, observed) = (status(TaskState::Starting), running(Health::None));
        let NextStep::SetStatus(status) = step(step_input(task, TaskGoal::Running, &status, &observed), NOW) else {
            panic!()
        };
        status.ports.iter().map(|port| port.published_port).collect::<Vec<_>>()
    };
    assert_eq!(reported_ports(&task), [8443]);
    task.attachments.clear();
    assert_eq!(reported_ports(&task), [0; 0], "a task on the host network has no published ports");
}

#[test]
fn errors_are_retried_or_terminal() {
    let long = "x".repeat(5000);
    let unavailable = EngineError::Unreachable { endpoint: "e".into(), reason: "r".into() };
    let hung = EngineError::Timeout { call: "c", after: Duration::from_secs(1) };
    let missing = EngineError::NotFound("No such image: web:9".into());
    let fail = EngineError::Failed("boom".into());
    let busy = EngineError::Busy("still at it".into());
    let rejected = EngineError::Rejected("no".into());
    let stop = Action::Stop { grace: Duration::ZERO, unhealthy: false };
    let describe = |action, error: &EngineError, attempts| {
        let state = if action == Action::Prepare { TaskState::Preparing } else { TaskState::Starting };
        let (task, status, observed) = (test_task(1), status(state), ObservedContainer::Absent);
        match on_error(step_input(&task, TaskGoal::Running, &status, &observed), action, error, attempts, NOW) {
            ErrorOutcome::SetStatus(status) => {
                assert!(status.err.len() <= limits::STATUS_TEXT_BYTES_MAX);
                line(&NextStep::SetStatus(status))
            }
            ErrorOutcome::Retry { after, note } => {
                format!("again after {after:?}{}", if note.is_some() { ", noted" } else { "" })
            }
        }
    };
    assert_eq!(describe(Action::Prepare, &missing, 1), "rejected `was preparing` err `No such image: web:9`");
    assert_eq!(describe(Action::Prepare, &rejected, 1), "rejected `was preparing` err `no`");
    assert_eq!(describe(Action::Prepare, &fail, 1), "again after 200ms, noted");
    assert_eq!(describe(Action::Prepare, &fail, MAX_PREPARE_ATTEMPTS), "rejected `was preparing` err `boom`");
    assert_eq!(describe(Action::Prepare, &unavailable, 1000), "again after 5s, noted");
    assert_eq!(describe(Action::Prepare, &busy, MAX_BUSY_ATTEMPTS - 1), "again after 5s, noted");
    assert_eq!(describe(Action::Prepare, &busy, MAX_BUSY_ATTEMPTS), "rejected `was preparing` err `still at it`");
    assert_eq!(describe(Action::Start, &hung, 2), "again after 400ms, noted");
    assert_eq!(describe(Action::Start, &fail, 1), "failed `was starting` err `starting container failed: boom`");
    assert_eq!(describe(stop, &fail, 100), "again after 5s");
    assert_eq!(describe(Action::Inspect, &fail, 1), "again after 200ms");
    assert!(describe(Action::Start, &EngineError::Failed(long), 1).ends_with("x…`"));
}

#[test]
fn unavailable_or_busy_engine_uses_no_attempt() {
    let unavailable = EngineError::Unreachable { endpoint: "e".into(), reason: "r".into() };
    let (busy, fail) = (EngineError::Busy("still at it".into()), EngineError::Failed("boom".into()));
    let mut failures = FailureCounts::default();
    let counted =
        [&unavailable, &unavailable, &busy, &unavailable, &fail, &busy, &fail].map(|error| failures.add(error));
    assert_eq!(counted, [1, 2, 1, 3, 1, 2, 2]);
}

fn any_observed() -> impl Strategy<Value = ObservedContainer> {
    let phase = prop_oneof![Just(ContainerPhase::Created), Just(ContainerPhase::Running), Just(ContainerPhase::Exited)];
    let health =
        prop_oneof![Just(Health::None), Just(Health::Starting), Just(Health::Healthy), Just(Health::Unhealthy)];
    let present =
        (phase, health, proptest::option::of(-2i64..200), any::<bool>()).prop_map(|(phase, health, exit_code, bad)| {
            let error = if bad { "error".into() } else { String::new() };
            ObservedContainer::Present(ContainerState { health, exit_code, error, ..container(phase) })
        });
    prop_oneof![Just(ObservedContainer::Unknown), Just(ObservedContainer::Absent), present]
}

fn any_goal() -> impl Strategy<Value = TaskGoal> {
    prop_oneof![
        Just(TaskGoal::Ready),
        Just(TaskGoal::Running),
        Just(TaskGoal::Stopped),
        Just(TaskGoal::Removed),
        Just(TaskGoal::Deleted)
    ]
}

proptest! {
    /// Every transition is one that the agent may make, and none leaves a terminal state (invariants S13, S14 and S16
    /// in `docs/internals/specification.md`).
    #[test]
    fn every_transition_is_allowed_for_the_agent(
        goal in any_goal(), state in 2usize..14, observed in any_observed(), was: (bool, bool), attempts in 1u32..50,
    ) {
        let state = TaskState::ALL[state];
        prop_assume!(state != TaskState::Remove);
        let (task, status) = (test_task(1), status(state));
        let (was_unhealthy, was_interrupted) = was;
        let input = StepInput { was_unhealthy, was_interrupted, ..step_input(&task, goal, &status, &observed) };
        let mut moves = Vec::new();
        match step(input, NOW) {
            NextStep::SetStatus(next) => moves.push(next),
            NextStep::Do(action) => {
                let error = EngineError::Failed("x".into());
                if let ErrorOutcome::SetStatus(next) = on_error(input, action, &error, attempts, NOW) {
                    moves.push(next);
                }
                // A stopping or terminal task is never started or prepared.
                if matches!(action, Action::Start | Action::Prepare) {
                    prop_assert!(goal.is_live() && !state.is_terminal());
                }
                if action == Action::Remove {
                    prop_assert!(!goal.is_live());
                }
            }
        }
        for next in moves {
            prop_assert!(TaskState::agent_may_move(state, next.state), "{} -> {}", state, next.state);
        }
    }

    /// If all engine calls succeed, every task converges in a bounded number of steps.
    #[test]
    fn every_task_converges(goal in any_goal(), state in 2usize..14, observed in any_observed()) {
        let mut status = status(TaskState::ALL[state]);
        prop_assume!(status.state != TaskState::Remove);
        let task = test_task(1);
        let (mut observed, mut was_unhealthy, mut pause) = (observed, false, Duration::from_secs(1));
        for _ in 0..20 {
            match step(StepInput { was_unhealthy, pause, ..step_input(&task, goal, &status, &observed) }, NOW) {
                NextStep::Do(Action::Pause(time)) => pause -= time,
                NextStep::SetStatus(next) => status = next,
                NextStep::Do(Action::Inspect | Action::Remove) => observed = ObservedContainer::Absent,
                NextStep::Do(Action::Prepare) => observed = created(),
                NextStep::Do(Action::Start) => observed = running(Health::Healthy),
                NextStep::Do(Action::Stop { unhealthy, .. }) => (observed, was_unhealthy) = (exited(137), was_unhealthy | unhealthy),
                NextStep::Do(Action::Finish) => {
                    prop_assert_eq!(goal, TaskGoal::Deleted);
                    return Ok(());
                }
                NextStep::Do(Action::Wait) => {
                    let is_running = matches!(&observed, ObservedContainer::Present(c) if c.phase == ContainerPhase::Running);
                    let reported_running = status.state == TaskState::Starting || status.state == TaskState::Running;
                    // The status must agree with the container, unless the container runs while the goal is `Ready`.
                    // The agent never causes that case: it starts a container only for the goal `Running`, and a goal
                    // never moves back to `Ready`.
                    prop_assert!(is_running == reported_running || is_running && goal == TaskGoal::Ready);
                    prop_assert!(status.state >= TaskState::Ready);
                    prop_assert!(!is_running || goal.is_live());
                    return Ok(());
                }
            }
        }
        prop_assert!(false, "the task did not converge: {:?} {:?}", status, observed);
    }
}
