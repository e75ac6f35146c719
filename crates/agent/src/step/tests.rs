use super::*;
use crate::testing::a_task;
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

fn created() -> Seen {
    Seen::Present(container(ContainerPhase::Created))
}

fn running(health: Health) -> Seen {
    Seen::Present(ContainerState { health, ..container(ContainerPhase::Running) })
}

fn exited(code: i64) -> Seen {
    Seen::Present(ContainerState { exit_code: Some(code), ..container(ContainerPhase::Exited) })
}

fn status(state: TaskState) -> TaskStatus {
    let container =
        (state >= TaskState::Ready).then(|| ContainerStatus { id: "c".into(), pid: 0, ..Default::default() });
    TaskStatus { state, message: format!("was {state}"), container, ..TaskStatus::default() }
}

fn view<'a>(task: &'a Task, wanted: Wanted, status: &'a TaskStatus, seen: &'a Seen) -> View<'a> {
    View {
        task,
        wanted,
        status,
        seen,
        was_unhealthy: false,
        was_interrupted: false,
        is_unstarted: false,
        pause: Duration::ZERO,
    }
}

fn step_of(wanted: Wanted, state: TaskState, seen: &Seen) -> Step {
    let (task, mut status) = (a_task(1), status(state));
    if state == TaskState::Running
        && let Some(c) = &mut status.container
    {
        c.pid = 42;
    }
    step(view(&task, wanted, &status, seen), NOW)
}

/// `running "started"`, `failed "…" err`, `wait`: one line for a step.
fn line(step: &Step) -> String {
    match step {
        Step::Do(Action::Stop { grace, unhealthy }) => {
            format!("stop {}s{}", grace.as_secs(), if *unhealthy { " unhealthy" } else { "" })
        }
        Step::Do(action) => format!("{action:?}").to_lowercase(),
        Step::Move(s) if s.err.is_empty() => format!("{} `{}`", s.state, s.message),
        Step::Move(s) => format!("{} `{}` err `{}`", s.state, s.message, s.err),
    }
}

// Promise: task-health
#[test]
fn the_life_of_a_task() {
    use TaskState::*;
    use Wanted::{Forgotten, Ready as WReady, Removed, Running as WRunning, Stopped};
    let absent = || Seen::Absent;
    let failed_start =
        || Seen::Present(ContainerState { error: "exec failed".into(), ..container(ContainerPhase::Created) });
    let no_container = "No such container: web.1.0000000000000000000000001";
    let table: Vec<(Wanted, TaskState, Seen, String)> = vec![
        // Nothing is decided without having looked.
        (WRunning, Running, Seen::Unknown, "look".into()),
        (Forgotten, Running, Seen::Unknown, "look".into()),
        // Up.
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
        // With a health check it runs once it is healthy.
        (WRunning, Starting, running(Health::Starting), "wait".into()),
        (WRunning, Starting, running(Health::Healthy), "running `started`".into()),
        (WRunning, Running, running(Health::Starting), "wait".into()),
        (WRunning, Starting, running(Health::Unhealthy), "stop 10s unhealthy".into()),
        (WRunning, Running, running(Health::Unhealthy), "stop 10s unhealthy".into()),
        // Ends.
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
        (WRunning, Running, created(), "failed `was running` err `the container was never started`".into()),
        // After its end nothing runs, and nothing is started again.
        (WRunning, Failed, exited(1), "wait".into()),
        (WRunning, Rejected, absent(), "wait".into()),
        (WRunning, Orphaned, running(Health::None), "stop 10s".into()),
        (WReady, Complete, created(), "wait".into()),
        // Down.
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
        (Forgotten, Running, running(Health::None), "stop 10s".into()),
        (Forgotten, Running, exited(137), "shutdown `shutdown`".into()),
        (Forgotten, Shutdown, exited(137), "remove".into()),
        (Forgotten, Failed, exited(1), "remove".into()),
        (Forgotten, Shutdown, absent(), "finish".into()),
        (Forgotten, Preparing, absent(), "shutdown `shutdown`".into()),
    ];
    for (wanted, state, seen, expected) in table {
        assert_eq!(line(&step_of(wanted, state, &seen)), expected, "{wanted:?} {state} {seen:?}");
    }
}

#[test]
fn an_unhealthy_container_that_was_stopped_is_a_failure_whatever_its_code() {
    let (task, status) = (a_task(1), status(TaskState::Running));
    let says = |seen: &Seen, was_unhealthy| {
        line(&step(View { was_unhealthy, ..view(&task, Wanted::Running, &status, seen) }, NOW))
    };
    let text = "failed `was running` err `task: non-zero exit (137): dockerexec: unhealthy container`";
    assert_eq!(says(&exited(137), true), text);
    let still = Seen::Present(ContainerState {
        health: Health::Unhealthy,
        exit_code: Some(0),
        ..container(ContainerPhase::Exited)
    });
    assert_eq!(says(&still, false), text.replace("137", "0"));
}

// Promise: engine-restart
#[test]
fn what_was_stopped_with_its_engine_has_not_finished() {
    let (task, status) = (a_task(1), status(TaskState::Running));
    let says =
        |seen: &Seen| line(&step(View { was_interrupted: true, ..view(&task, Wanted::Running, &status, seen) }, NOW));
    assert_eq!(says(&exited(0)), "shutdown `stopped with the container engine`");
    assert_eq!(says(&exited(143)), "failed `was running` err `task: non-zero exit (143)`");
}

#[test]
fn the_engines_error_is_part_of_the_text() {
    let seen = Seen::Present(ContainerState {
        exit_code: Some(128),
        error: "disk on fire".into(),
        ..container(ContainerPhase::Exited)
    });
    assert_eq!(
        line(&step_of(Wanted::Running, TaskState::Running, &seen)),
        "failed `was running` err `task: non-zero exit (128): disk on fire`"
    );
}

// Promise: task-memory
#[test]
fn want_of_memory_is_named_with_whose_memory_it_was() {
    let seen =
        Seen::Present(ContainerState { exit_code: Some(137), oom_killed: true, ..container(ContainerPhase::Exited) });
    let line_of = |task: &Task, was_unhealthy| {
        let status = status(TaskState::Running);
        line(&step(View { was_unhealthy, ..view(task, Wanted::Running, &status, &seen) }, NOW))
    };
    let mut task = a_task(1);
    let unlimited = "OOMKilled (out of memory: the task has no limit, the node had no more)";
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
    // It is told a moment later: the same failure, with its cause, once.
    let mut status = TaskStatus { err: "task: non-zero exit (137)".into(), ..status(TaskState::Failed) };
    for expected in [format!("failed `was failed` err `task: non-zero exit (137): {limited}`"), "wait".to_owned()] {
        let next = step(view(&task, Wanted::Running, &status, &seen), NOW);
        assert_eq!(line(&next), expected);
        if let Step::Move(next) = next {
            status = next;
        }
    }
    // A process of its was killed, and it got over that.
    let over = Seen::Present(ContainerState { oom_killed: true, ..container(ContainerPhase::Exited) });
    assert_eq!(line(&step_of(Wanted::Running, TaskState::Running, &over)), "complete `finished`");
}

// Promise: rollout-stop
#[test]
fn a_container_that_others_still_seek_is_stopped_later() {
    let (task, status) = (a_task(1), status(TaskState::Running));
    let next = |wanted, seen: &Seen, millis| {
        let pause = Duration::from_millis(millis);
        line(&step(View { pause, ..view(&task, wanted, &status, seen) }, NOW))
    };
    let up = running(Health::Healthy);
    for wanted in [Wanted::Stopped, Wanted::Removed, Wanted::Forgotten] {
        assert_eq!([next(wanted, &up, 700), next(wanted, &up, 0)], ["pause(700ms)", "stop 10s"]);
        assert_eq!(next(wanted, &exited(0), 700), "shutdown `shutdown`", "there is nothing to wait for");
    }
}

#[test]
fn a_status_carries_container_and_ports() {
    let ports = vec![PortStatus { protocol: model::Protocol::Tcp, target_port: 80, published_port: 8080 }];
    let seen = Seen::Present(ContainerState { ports: ports.clone(), ..container(ContainerPhase::Running) });
    let Step::Move(status) = step_of(Wanted::Running, TaskState::Starting, &seen) else { panic!() };
    assert_eq!(status.container, Some(ContainerStatus { id: "c".into(), pid: 42, ..Default::default() }));
    assert_eq!((status.ports, status.at), (ports, NOW));
    // A container restarted by hand has another process id: the status follows, the time of the start stays.
    let Step::Move(status) = step_of(Wanted::Running, TaskState::Running, &seen) else { panic!() };
    assert_eq!((status.state, status.at), (TaskState::Running, Timestamp::default()));
}

#[test]
fn ports_that_the_network_publishes_are_told_though_the_engine_shows_none() {
    let port = |published| PortConfig { mode: model::PublishMode::Host, ..model::testing::port(published) };
    let on_ingress = Attachment { network: model::testing::id(1), addresses: Vec::new(), aliases: Vec::new() };
    let mut task = Task { host_ports: vec![port(8443), port(0)], attachments: vec![on_ingress], ..a_task(1) };
    let told = |task: &Task| {
        let (status, seen) = (status(TaskState::Starting), running(Health::None));
        let Step::Move(status) = step(view(task, Wanted::Running, &status, &seen), NOW) else { panic!() };
        status.ports.iter().map(|port| port.published_port).collect::<Vec<_>>()
    };
    assert_eq!(told(&task), [8443]);
    task.attachments.clear();
    assert_eq!(told(&task), [0; 0], "on the host's own network there are none");
}

#[test]
fn a_failure_is_retried_or_final() {
    let long = "x".repeat(5000);
    let away = EngineError::Unreachable { endpoint: "e".into(), reason: "r".into() };
    let hung = EngineError::Timeout { call: "c", after: Duration::from_secs(1) };
    let missing = EngineError::NotFound("No such image: web:9".into());
    let fail = EngineError::Failed("boom".into());
    let busy = EngineError::Busy("still at it".into());
    let refused = EngineError::Refused("no".into());
    let stop = Action::Stop { grace: Duration::ZERO, unhealthy: false };
    let says = |action, error: &EngineError, attempts| {
        let state = if action == Action::Prepare { TaskState::Preparing } else { TaskState::Starting };
        let (task, status, seen) = (a_task(1), status(state), Seen::Absent);
        match on_error(view(&task, Wanted::Running, &status, &seen), action, error, attempts, NOW) {
            Verdict::Move(status) => {
                assert!(status.err.len() <= limits::STATUS_TEXT_BYTES_MAX);
                line(&Step::Move(status))
            }
            Verdict::Retry { after, note } => {
                format!("again after {after:?}{}", if note.is_some() { ", noted" } else { "" })
            }
        }
    };
    assert_eq!(says(Action::Prepare, &missing, 1), "rejected `was preparing` err `No such image: web:9`");
    assert_eq!(says(Action::Prepare, &refused, 1), "rejected `was preparing` err `no`");
    assert_eq!(says(Action::Prepare, &fail, 1), "again after 200ms, noted");
    assert_eq!(says(Action::Prepare, &fail, PREPARE_ATTEMPTS_MAX), "rejected `was preparing` err `boom`");
    assert_eq!(says(Action::Prepare, &away, 1000), "again after 5s, noted");
    assert_eq!(says(Action::Prepare, &busy, BUSY_ATTEMPTS_MAX - 1), "again after 5s, noted");
    assert_eq!(says(Action::Prepare, &busy, BUSY_ATTEMPTS_MAX), "rejected `was preparing` err `still at it`");
    assert_eq!(says(Action::Start, &hung, 2), "again after 400ms, noted");
    assert_eq!(says(Action::Start, &fail, 1), "failed `was starting` err `starting container failed: boom`");
    assert_eq!(says(stop, &fail, 100), "again after 5s");
    assert_eq!(says(Action::Look, &fail, 1), "again after 200ms");
    assert!(says(Action::Start, &EngineError::Failed(long), 1).ends_with("x…`"));
}

#[test]
fn an_engine_that_was_away_or_busy_costs_no_attempt() {
    let away = EngineError::Unreachable { endpoint: "e".into(), reason: "r".into() };
    let (busy, fail) = (EngineError::Busy("still at it".into()), EngineError::Failed("boom".into()));
    let mut failures = Failures::default();
    let counted = [&away, &away, &busy, &away, &fail, &busy, &fail].map(|error| failures.add(error));
    assert_eq!(counted, [1, 2, 1, 3, 1, 2, 2]);
}

fn any_seen() -> impl Strategy<Value = Seen> {
    let phase = prop_oneof![Just(ContainerPhase::Created), Just(ContainerPhase::Running), Just(ContainerPhase::Exited)];
    let health =
        prop_oneof![Just(Health::None), Just(Health::Starting), Just(Health::Healthy), Just(Health::Unhealthy)];
    let present =
        (phase, health, proptest::option::of(-2i64..200), any::<bool>()).prop_map(|(phase, health, exit_code, bad)| {
            let error = if bad { "error".into() } else { String::new() };
            Seen::Present(ContainerState { health, exit_code, error, ..container(phase) })
        });
    prop_oneof![Just(Seen::Unknown), Just(Seen::Absent), present]
}

fn any_wanted() -> impl Strategy<Value = Wanted> {
    prop_oneof![
        Just(Wanted::Ready),
        Just(Wanted::Running),
        Just(Wanted::Stopped),
        Just(Wanted::Removed),
        Just(Wanted::Forgotten)
    ]
}

proptest! {
    /// S13, S14, S16: every move is one that the agent may make, and none leads out of an end.
    #[test]
    fn every_move_is_the_agents_to_make(
        wanted in any_wanted(), state in 2usize..14, seen in any_seen(), was: (bool, bool), attempts in 1u32..50,
    ) {
        let state = TaskState::ALL[state];
        prop_assume!(state != TaskState::Remove);
        let (task, status) = (a_task(1), status(state));
        let (was_unhealthy, was_interrupted) = was;
        let view = View { was_unhealthy, was_interrupted, ..view(&task, wanted, &status, &seen) };
        let mut moves = Vec::new();
        match step(view, NOW) {
            Step::Move(next) => moves.push(next),
            Step::Do(action) => {
                let error = EngineError::Failed("x".into());
                if let Verdict::Move(next) = on_error(view, action, &error, attempts, NOW) {
                    moves.push(next);
                }
                // Nothing is started or prepared that should stop, or that has ended.
                if matches!(action, Action::Start | Action::Prepare) {
                    prop_assert!(wanted.is_live() && !state.is_terminal());
                }
                if action == Action::Remove {
                    prop_assert!(!wanted.is_live());
                }
            }
        }
        for next in moves {
            prop_assert!(TaskState::agent_may_move(state, next.state), "{} -> {}", state, next.state);
        }
    }

    /// With an engine that does what it is told, every task gets where it should be in a bounded number of steps.
    #[test]
    fn every_task_gets_where_it_should(wanted in any_wanted(), state in 2usize..14, seen in any_seen()) {
        let mut status = status(TaskState::ALL[state]);
        prop_assume!(status.state != TaskState::Remove);
        let task = a_task(1);
        let (mut seen, mut was_unhealthy, mut pause) = (seen, false, Duration::from_secs(1));
        for _ in 0..20 {
            match step(View { was_unhealthy, pause, ..view(&task, wanted, &status, &seen) }, NOW) {
                Step::Do(Action::Pause(time)) => pause -= time,
                Step::Move(next) => status = next,
                Step::Do(Action::Look | Action::Remove) => seen = Seen::Absent,
                Step::Do(Action::Prepare) => seen = created(),
                Step::Do(Action::Start) => seen = running(Health::Healthy),
                Step::Do(Action::Stop { unhealthy, .. }) => (seen, was_unhealthy) = (exited(137), was_unhealthy | unhealthy),
                Step::Do(Action::Finish) => {
                    prop_assert_eq!(wanted, Wanted::Forgotten);
                    return Ok(());
                }
                Step::Do(Action::Wait) => {
                    let is_running = matches!(&seen, Seen::Present(c) if c.phase == ContainerPhase::Running);
                    let says_so = status.state == TaskState::Starting || status.state == TaskState::Running;
                    // A desired state never falls back to `Ready`, so a container that runs then is none of the agent's.
                    prop_assert!(is_running == says_so || is_running && wanted == Wanted::Ready);
                    prop_assert!(status.state >= TaskState::Ready);
                    prop_assert!(!is_running || wanted.is_live());
                    return Ok(());
                }
            }
        }
        prop_assert!(false, "it goes round in circles: {:?} {:?}", status, seen);
    }
}
