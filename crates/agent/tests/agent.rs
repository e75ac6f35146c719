//! Tests of the agent through its public API, with a mock manager, the embedded engine and virtual time.
//!
//! The embedded engine simulates containers in memory. Image names such as `exit:1` or `fail:pull` select the behavior.

use crate::common::{Fixture, node_id, task, task_id, with_desired};
use engine::embedded::EngineCall;
use engine::{ContainerPhase, Engine as _, EngineError};
use model::{
    Availability, BugSwitch, Healthcheck, PortConfig, Protocol, PublishMode, RaftTicks, Role, Task, TaskState,
};
use rpc::proto::logs::subscription_message::Body;
use rpc::proto::logs::{LogOptions, Subscription};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::{AgentBugs, Position};
use tokio::time::Instant;

const IN_ORDER: [TaskState; 6] = [
    TaskState::Accepted,
    TaskState::Preparing,
    TaskState::Ready,
    TaskState::Starting,
    TaskState::Running,
    TaskState::Shutdown,
];

fn assert_in_order(states: &[TaskState]) {
    assert!(states.windows(2).all(|w| w[0] < w[1]), "{states:?}");
}

// Promise: agent-names
#[tokio::test(start_paused = true)]
async fn task_runs_with_docker_swarm_name_and_labels() {
    let fixture = Fixture::started(1).await;
    let mut new = task(1, "web:1");
    let spec = Arc::make_mut(&mut new.spec);
    spec.container_mut().unwrap().labels = [("mine".to_owned(), "1".to_owned())].into();
    new.host_ports = vec![PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target_port: 80,
        published_port: 8080,
        mode: PublishMode::Host,
        host_ips: Vec::new(),
        allow_from: Vec::new(),
    }];
    fixture.manager().assign(1, vec![new]);
    fixture.until_state(1, TaskState::Running).await;

    let containers = fixture.engine.containers();
    let [container] = &containers[..] else { panic!("{containers:?}") };
    let name = format!("web.1.{}", task_id(1));
    assert_eq!(container.name, name);
    let labels: Vec<(&str, &str)> = container.labels.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    assert_eq!(
        labels,
        [
            ("com.docker.swarm.node.id", node_id(1).as_str()),
            ("com.docker.swarm.service.id", format!("s{:024}", 1).as_str()),
            ("com.docker.swarm.service.name", "web"),
            ("com.docker.swarm.task", ""),
            ("com.docker.swarm.task.id", task_id(1).as_str()),
            ("com.docker.swarm.task.name", name.as_str()),
            ("com.swarmlite.node", node_id(1).as_str()),
            ("mine", "1"),
        ]
    );
    let status = fixture.manager().status(&task_id(1));
    assert_eq!((status.message.as_str(), status.err.as_str()), ("started", ""));
    let reported = status.container.unwrap();
    assert_eq!((reported.id, reported.pid, reported.exit_code), (container.id.clone(), container.pid, None));
    assert_eq!(status.ports.len(), 1);
    assert_in_order(&fixture.manager().states(&task_id(1)));
    // The agent's local view agrees.
    let tasks = fixture.agent.as_ref().unwrap().tasks();
    assert_eq!((tasks.len(), tasks[0].status.state), (1, TaskState::Running));
}

#[tokio::test(start_paused = true)]
async fn ready_task_is_prepared_but_not_started() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![with_desired(task(1, "web"), TaskState::Ready)]);
    fixture.until_state(1, TaskState::Ready).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!((fixture.running().len(), fixture.engine.containers().len()), (0, 1));
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    assert_eq!(fixture.engine.starts().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn shutdown_keeps_container_and_remove_deletes_it() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web"), task(2, "stubborn"), task(3, "web")]);
    for n in 1..=3 {
        fixture.until_state(n, TaskState::Running).await;
    }
    let down = |n, image: &str| with_desired(task(n, image), TaskState::Shutdown);
    fixture
        .manager()
        .assign(1, vec![down(1, "web"), down(2, "stubborn"), with_desired(task(3, "web"), TaskState::Remove)]);
    for n in 1..=3 {
        fixture.until_state(n, TaskState::Shutdown).await;
    }
    fixture.until("the container of task 3 is removed", |w| w.engine.containers().len() == 2).await;
    let codes: Vec<_> = fixture.engine.containers().iter().map(|c| (c.phase, c.exit_code)).collect();
    assert_eq!(codes, [(ContainerPhase::Exited, Some(0)), (ContainerPhase::Exited, Some(137))]);
    assert_eq!(fixture.manager().status(&task_id(2)).container.unwrap().exit_code, Some(137));
    assert_eq!(fixture.manager().states(&task_id(1)).last(), IN_ORDER.last());
    // Exited containers are removed with their tasks.
    fixture.manager().assign(1, vec![]);
    fixture.until("everything is gone", |w| w.engine.containers().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn unassigned_task_is_removed_at_any_stage() {
    let fixture = Fixture::started(1).await;
    let slow = || task(2, "slow:600000");
    fixture.manager().assign(1, vec![task(1, "web"), slow(), with_desired(task(3, "web"), TaskState::Ready)]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until_state(2, TaskState::Preparing).await;
    fixture.until_state(3, TaskState::Ready).await;
    let started_at = Instant::now();
    fixture.manager().assign(1, vec![]);
    fixture
        .until("everything is gone", |w| {
            w.engine.containers().is_empty() && w.agent.as_ref().unwrap().tasks().is_empty()
        })
        .await;
    // Task 2's image pull would take ten minutes, so the agent must have canceled it.
    fixture.until_state(2, TaskState::Shutdown).await;
    assert!(started_at.elapsed() < Duration::from_secs(5));
}

// Promise: task-error
#[tokio::test(start_paused = true)]
async fn final_states_and_messages_match_docker() {
    let with_health = |n, image: &str| {
        let mut task = task(n, image);
        let healthcheck = Some(Healthcheck { test: vec!["CMD".into(), "x".into()], ..Healthcheck::default() });
        Arc::make_mut(&mut task.spec).container_mut().unwrap().healthcheck = healthcheck;
        task
    };
    let table: Vec<(Task, TaskState, &str, &str)> = vec![
        (task(1, "exit:0"), TaskState::Complete, "finished", ""),
        (task(2, "exit:1"), TaskState::Failed, "started", "task: non-zero exit (1)"),
        (task(3, "exit:7:0"), TaskState::Failed, "starting", "task: non-zero exit (7)"),
        (task(4, "fail:pull"), TaskState::Rejected, "preparing", "No such image: fail:pull"),
        (
            task(5, "fail:create"),
            TaskState::Rejected,
            "preparing",
            "invalid mount config for type \"bind\": bind source path does not exist",
        ),
        (
            task(6, "fail:start"),
            TaskState::Failed,
            "starting",
            "starting container failed: OCI runtime create failed: exec: \"app\": executable file not found in $PATH: unknown",
        ),
        (with_health(7, "web"), TaskState::Running, "started", ""),
        (
            with_health(8, "fail:health"),
            TaskState::Failed,
            "starting",
            "task: non-zero exit (0): dockerexec: unhealthy container",
        ),
    ];
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, table.iter().map(|(task, ..)| task.clone()).collect());
    for (n, (task, state, message, err)) in (1..).zip(&table) {
        fixture.until_state(n, *state).await;
        let status = fixture.manager().status(&task.id);
        assert_eq!((status.message.as_str(), status.err.as_str()), (*message, *err), "{}", task.spec.image_reference());
        assert_in_order(&fixture.manager().states(&task.id));
    }
    // Task 7 stayed in `Starting` until its health check passed, which takes one second.
    let starts = fixture.engine.starts();
    let started = starts.iter().find(|s| s.name.contains("web.7.")).unwrap().at;
    assert!(fixture.manager().status(&task_id(7)).at.0 >= u64::try_from(started.as_nanos()).unwrap() + 1_000_000_000);
}

#[tokio::test(start_paused = true)]
async fn killed_or_removed_container_fails_its_task() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web"), task(2, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until_state(2, TaskState::Running).await;
    let started_at = Instant::now();
    fixture.engine.faults().kill(&task(1, "web").name(), 9);
    fixture.engine.faults().remove_container(&task(2, "web").name());
    fixture.until_state(1, TaskState::Failed).await;
    fixture.until_state(2, TaskState::Failed).await;
    assert!(started_at.elapsed() < Duration::from_secs(1), "engine events must reveal both failures immediately");
    assert_eq!(fixture.manager().status(&task_id(1)).err, "task: non-zero exit (9)");
    assert_eq!(fixture.manager().status(&task_id(2)).err, format!("No such container: {}", task(2, "web").name()));
    // The agent does not restart containers. It is up to the orchestrator to create replacement tasks.
    assert_eq!(fixture.engine.starts().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn resync_recovers_from_a_lost_event() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    // Wait until the container's start events have been delivered, so that the lost event is its exit.
    tokio::time::sleep(Duration::from_secs(1)).await;
    fixture.engine.faults().lose_events(1);
    fixture.engine.faults().kill(&task(1, "web").name(), 9);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(fixture.manager().status(&task_id(1)).state, TaskState::Running);
    fixture.until_state(1, TaskState::Failed).await;
}

// Promise: agent-alone
#[tokio::test(start_paused = true)]
async fn manager_loss_keeps_tasks_and_fails_over_quickly() {
    let fixture = Fixture::started(2).await;
    for manager in &fixture.managers {
        manager.assign(1, vec![task(1, "web"), task(2, "web")]);
    }
    fixture.until_state(2, TaskState::Running).await;
    fixture.manager().set_alive(false);
    let started_at = Instant::now();
    fixture.until("the second manager has the session", |w| w.managers[1].state.lock().heartbeats > 0).await;
    assert!(started_at.elapsed() < Duration::from_secs(1), "{:?}", started_at.elapsed());

    fixture.managers[1].set_alive(false);
    let mut info = fixture.agent.as_ref().unwrap().session();
    let lost = info.wait_for(|i| !i.connected).await.unwrap().clone();
    fixture.engine.faults().kill(&task(2, "web").name(), 1);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(lost.disconnected_for() >= Some(Duration::from_secs(600)));
    assert_eq!(fixture.running(), [task(1, "web").name()]);
    fixture.managers[1].set_alive(true);
    let started_at = Instant::now();
    fixture.until("the failure is reported", |w| w.managers[1].status(&task_id(2)).state == TaskState::Failed).await;
    assert!(started_at.elapsed() < Duration::from_secs(5), "{:?}", started_at.elapsed());
    assert_eq!(fixture.engine.starts().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn agent_backs_off_from_overloaded_manager() {
    let mut fixture = Fixture::new(1);
    fixture.manager().state.lock().unanswered_sessions = Some(Vec::new());
    fixture.start().await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    let attempts = fixture.manager().state.lock().unanswered_sessions.take().unwrap();
    // Each attempt times out after 5 s. The agent then backs off for a random delay of up to 2 s.
    let delays: Vec<Duration> = attempts.windows(2).map(|two| two[1] - two[0] - Duration::from_secs(5)).collect();
    assert!(delays[0] < Duration::from_millis(200), "{delays:?}");
    assert!(delays.iter().any(|delay| *delay > Duration::from_secs(1)), "{delays:?}");
    fixture.until("the agent has a session", |w| w.manager().state.lock().heartbeats > 0).await;
}

#[tokio::test(start_paused = true)]
async fn session_carries_info_heartbeats_and_goodbye() {
    let mut fixture = Fixture::started(1).await;
    let mut info = fixture.agent.as_ref().unwrap().session();
    let info = info.wait_for(|i| i.connected).await.unwrap().clone();
    assert_eq!(info.session_id, "m0-0");
    assert_eq!(info.managers, [("m0".to_owned(), "10.0.0.1:2377".to_owned())]);
    assert_eq!((info.desired_role, info.heartbeat_period), (Some(Role::Worker), Duration::from_millis(500)));
    assert_eq!(info.gossip_keys.len(), 1, "an invalid key is skipped");
    assert_eq!(info.root_certificate_pem, "PEM");
    assert_eq!(info.raft_ticks, Some(RaftTicks { heartbeat: 2, election: 30 }));
    assert_eq!(fixture.connector.session_infos.lock().first(), Some(&info));
    assert_eq!((info.availability, info.disconnected_for()), (Availability::Drain, Some(Duration::ZERO)));
    let heartbeats = |w: &Fixture| w.manager().state.lock().heartbeats;
    let before = heartbeats(&fixture);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!((19..=21).contains(&(heartbeats(&fixture) - before)), "expected a heartbeat every 500 ms");
    assert_eq!(fixture.manager().state.lock().descriptions[0].engine.version, "embedded");
    fixture.stop().await;
    assert_eq!(fixture.manager().state.lock().goodbyes, 1);
}

// Promise: S28
#[tokio::test(start_paused = true)]
async fn stale_manager_is_ignored_and_abandoned() {
    let fixture = Fixture::started(2).await;
    fixture.manager().state.lock().position = Position { term: 3, index: 10, ..Default::default() };
    fixture.manager().assign(3, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    // The second manager has a higher term but an older log, without the task.
    fixture.managers[1].state.lock().position = Position { term: 4, index: 5, ..Default::default() };
    fixture.manager().set_alive(false);
    fixture
        .until("the agent leaves the stale manager", |w| {
            w.connector.failures.lock().iter().any(|f| f.contains("behind"))
        })
        .await;
    assert_eq!((fixture.running().len(), fixture.engine.starts().len()), (1, 1));
    // The manager catches up.
    fixture.managers[1].state.lock().position.index = 20;
    fixture.managers[1].assign(4, vec![]);
    fixture.until("the task is gone", |w| w.engine.containers().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn accept_stale_bug_removes_a_task() {
    let mut fixture = Fixture::new(2);
    fixture.config.injected_bugs = AgentBugs { accept_stale_assignments: BugSwitch::ON, ..AgentBugs::default() };
    fixture.start().await;
    fixture.manager().state.lock().position = Position { term: 3, index: 10, ..Default::default() };
    fixture.manager().assign(3, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.managers[1].state.lock().position = Position { term: 2, index: 5, ..Default::default() };
    fixture.manager().set_alive(false);
    fixture.until("the task is gone", |w| w.engine.containers().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn gap_in_updates_requests_the_complete_set() {
    use rpc::proto::dispatcher::{AssignmentsMessage, assignments_message::Kind};
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    let at = |term, index| Some(Position { term, index, ..Default::default() }.into());
    let put = |n| vec![model::persisted::encode(&task(n, "web")).unwrap().into()];
    let kind = Kind::Incremental.into();
    let good = AssignmentsMessage {
        position: at(1, 2),
        follows: at(1, 1),
        put: put(2),
        kind,
        ..AssignmentsMessage::default()
    };
    fixture.manager().send(good);
    fixture.until_state(2, TaskState::Running).await;
    // Create a gap: the manager has all four tasks, but the agent never receives the update that adds task 3.
    {
        let mut state = fixture.manager().state.lock();
        state.position = Position { term: 1, index: 4, ..Default::default() };
        state.tasks = (1..=4).map(|n| (task_id(n), task(n, "web"))).collect();
    }
    let gap = AssignmentsMessage {
        position: at(1, 4),
        follows: at(1, 3),
        put: put(4),
        kind,
        ..AssignmentsMessage::default()
    };
    fixture.manager().send(gap);
    fixture.until_state(3, TaskState::Running).await;
    fixture.until_state(4, TaskState::Running).await;
    assert_eq!(fixture.manager().state.lock().requested_positions.last(), Some(&None));
    assert_eq!(fixture.engine.starts().len(), 4);
}

// Promise: agent-statuses
#[tokio::test(start_paused = true)]
async fn statuses_are_resent_until_acknowledged() {
    let fixture = Fixture::started(1).await;
    fixture.manager().state.lock().reports_to_reject = 8;
    fixture.manager().assign(1, vec![task(1, "exit:3:100")]);
    fixture.until_state(1, TaskState::Failed).await;
    assert_in_order(&fixture.manager().states(&task_id(1)));
    let reports = fixture.manager().state.lock().reports;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.manager().state.lock().reports, reports, "acknowledged statuses are not resent");
}

#[tokio::test(start_paused = true)]
async fn rejected_status_does_not_block_others() {
    let fixture = Fixture::started(1).await;
    fixture.manager().state.lock().rejected_task = Some(task_id(3));
    fixture.manager().assign(1, (1..=9).map(|n| task(n, "web")).collect());
    for n in (1..=9).filter(|n| *n != 3) {
        fixture.until_state(n, TaskState::Running).await;
    }
    assert_eq!(fixture.running().len(), 9);
    assert_eq!(fixture.connector.failures.lock().len(), 0);
}

// Promise: engine-restart
#[tokio::test(start_paused = true)]
async fn engine_restart_fails_only_killed_tasks() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.engine.faults().stop_engine(false);
    tokio::time::sleep(Duration::from_secs(30)).await;
    fixture.engine.faults().start_engine();
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.manager().status(&task_id(1)).state, TaskState::Running);
    assert_eq!(fixture.engine.starts().len(), 1);
    // A task assigned while the engine is unavailable reports why it is waiting.
    fixture.engine.faults().stop_engine(true);
    fixture.manager().assign(1, vec![task(1, "web"), task(2, "web")]);
    fixture
        .until("the task reports the reason", |w| {
            w.manager().status(&task_id(2)).err.starts_with("cannot reach the container engine")
        })
        .await;
    fixture.engine.faults().start_engine();
    fixture.until_state(2, TaskState::Running).await;
    assert_eq!(fixture.manager().status(&task_id(2)).err, "");
    fixture.until_state(1, TaskState::Failed).await;
    assert_eq!(fixture.manager().status(&task_id(1)).err, "task: non-zero exit (137)");
    assert_eq!(fixture.manager().status(&task_id(1)).cause, Some(model::TaskCause::Interrupted));
}

// Promise: engine-restart
#[tokio::test(start_paused = true)]
async fn engine_shutdown_does_not_complete_a_task() {
    let mut fixture = Fixture::started(1).await;
    let job = |n| with_desired(Task { job_iteration: Some(0), ..task(n, "web") }, TaskState::Complete);
    // The first round restarts only the engine. The second round simulates a host reboot: the agent stops too, and
    // starts again after the engine.
    for (first, is_reboot) in [(1, false), (3, true)] {
        fixture.manager().assign(1, vec![task(first, "web"), job(first + 1)]);
        fixture.until_state(first, TaskState::Running).await;
        fixture.until_state(first + 1, TaskState::Running).await;
        if is_reboot {
            fixture.stop().await;
        }
        fixture.engine.faults().shut_down();
        tokio::time::sleep(Duration::from_secs(1)).await;
        fixture.engine.faults().start_engine();
        if is_reboot {
            fixture.start().await;
        }
        for n in [first, first + 1] {
            fixture.until_state(n, TaskState::Shutdown).await;
            assert_eq!(fixture.manager().status(&task_id(n)).container.unwrap().exit_code, Some(0));
        }
    }
}

// Promise: engine-restart
#[tokio::test(start_paused = true)]
async fn clean_exit_during_agent_restart_completes_task() {
    let mut fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.stop().await;
    fixture.engine.faults().kill(&task(1, "web").name(), 0);
    fixture.start().await;
    fixture.until_state(1, TaskState::Complete).await;
}

#[tokio::test(start_paused = true)]
async fn transient_engine_failures_are_retried() {
    let fixture = Fixture::started(1).await;
    let faults = fixture.engine.faults();
    let boom = || EngineError::Failed("boom".into());
    for call in [EngineCall::Pull, EngineCall::Create] {
        faults.fail_next(call, 1, boom());
    }
    for call in [EngineCall::Create, EngineCall::Start] {
        faults.lose_response_next(call, 1);
    }
    faults.hang_next(EngineCall::Inspect, 1);
    faults.fail_next(EngineCall::List, 1, boom());
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    assert_eq!((fixture.engine.containers().len(), fixture.engine.starts().len()), (1, 1));
    assert_in_order(&fixture.manager().states(&task_id(1)));
    // Failures are also retried while the task is being stopped.
    for call in [EngineCall::Stop, EngineCall::Remove, EngineCall::Inspect] {
        faults.fail_next(call, 2, boom());
    }
    faults.lose_response_next(EngineCall::Remove, 1);
    fixture.manager().assign(1, vec![]);
    fixture
        .until("task 1 is gone", |w| w.engine.containers().is_empty() && w.agent.as_ref().unwrap().tasks().is_empty())
        .await;
    // Persistent engine failures reject the task, so that another node can try.
    faults.fail_next(EngineCall::Create, 100, boom());
    fixture.manager().assign(1, vec![task(2, "web")]);
    fixture.until_state(2, TaskState::Rejected).await;
    assert_eq!(fixture.manager().status(&task_id(2)).err, "boom");
}

// Promise: agent-full-disk
#[tokio::test(start_paused = true)]
async fn full_disk_does_not_stop_tasks() {
    let fixture = Fixture::started(1).await;
    *fixture.disk.broken.lock() = true;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
}

// Promise: daemon-errors
#[tokio::test(start_paused = true)]
async fn damaged_state_file_error_explains_recovery() {
    let fixture = Fixture::new(1);
    fixture.disk.files.lock().insert("/agent/state".into(), bytes::Bytes::from_static(b"\xc1\xc1"));
    let engine = Arc::new(fixture.engine.clone());
    let (config, env, link) = (fixture.config.clone(), fixture.env.clone(), fixture.connector.clone());
    let started = swarmlite_agent::Agent::start(config, env, engine, link, Arc::default(), &fixture.tasks).await;
    let error = started.err().unwrap().to_string();
    assert!(error.contains("/agent/state is damaged") && error.contains("remove it and restart"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn logs_are_published_to_subscribers() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "lines:450")]);
    fixture.until_state(1, TaskState::Running).await;
    let open = |id: &str, n, follow, tail| {
        let options = Some(LogOptions { stdout: true, stderr: true, follow, tail, ..LogOptions::default() });
        Body::Open(Subscription {
            id: id.into(),
            task_id: task_id(n).to_string(),
            node_id: node_id(1).to_string(),
            options,
        })
    };
    let published = |w: &Fixture, id: &str| {
        let state = w.manager().state.lock();
        let batches: Vec<_> =
            state.published.iter().filter(|p| p.subscription_id == id).filter_map(|p| p.batch.clone()).collect();
        let lines: Vec<_> =
            batches.iter().flat_map(|b| &b.lines).map(|l| String::from_utf8_lossy(&l.data).into_owned()).collect();
        (lines, batches.last().is_some_and(|b| b.end), batches.last().map(|b| b.error.clone()).unwrap_or_default())
    };
    fixture.manager().subscribe(open("all", 1, false, -1));
    fixture.until("all lines are published", |w| published(w, "all").1).await;
    let (lines, _, error) = published(&fixture, "all");
    assert_eq!((lines.len(), lines[449].as_str(), error.as_str()), (450, "lines:450: line 450\n", ""));

    fixture.manager().subscribe(open("tail", 1, false, 2));
    fixture.until("the last two lines are published", |w| published(w, "tail").1).await;
    assert_eq!(published(&fixture, "tail").0, ["lines:450: line 449\n", "lines:450: line 450\n"]);

    fixture.manager().subscribe(open("follow", 1, true, 0));
    fixture.manager().subscribe(open("closed", 1, true, 1));
    fixture.until("subscription `closed` has a line", |w| !published(w, "closed").0.is_empty()).await;
    fixture.manager().subscribe(Body::Close("closed".into()));
    tokio::time::sleep(Duration::from_secs(1)).await;
    fixture.engine.faults().kill(&task(1, "").name(), 4);
    fixture.until("subscription `follow` ends", |w| published(w, "follow").1).await;
    assert_eq!(published(&fixture, "follow").0, ["container exited with code 4\n"]);
    assert!(!published(&fixture, "closed").1 && published(&fixture, "closed").0.len() == 1);

    let container = fixture.engine.containers()[0].id.clone();
    fixture.engine.remove(&container).await.expect("failed to remove the container");
    fixture.manager().subscribe(open("removed", 1, false, -1));
    fixture.until("the empty log ends", |w| published(w, "removed").1).await;
    assert_eq!(published(&fixture, "removed"), (Vec::new(), true, String::new()));

    fixture.manager().subscribe(open("silent", 1, true, 0));
    let is_acknowledged =
        |w: &Fixture| w.manager().state.lock().published.iter().any(|p| p.subscription_id == "silent");
    fixture.until("the agent acknowledges the subscription", is_acknowledged).await;

    fixture.manager().subscribe(open("none", 9, true, -1));
    fixture.until("the unknown task is reported", |w| published(w, "none").1).await;
    assert_eq!(published(&fixture, "none").2, "the task was not found on its node");
}
