//! Tests of how tasks behave with hung containers and with slow or unavailable engines, in virtual time.

use crate::common::{Fixture, task, task_id, with_desired};
use engine::EngineError;
use engine::embedded::EngineCall;
use model::TaskState;
use std::time::Duration;
use tokio::time::Instant;

// Promise: engine-hangs
#[tokio::test(start_paused = true)]
async fn hung_container_does_not_block_others() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web"), task(2, "web"), task(3, "web")]);
    for n in 1..=3 {
        fixture.until_state(n, TaskState::Running).await;
    }
    let faults = fixture.engine.faults();
    faults.hang_container(&task(1, "web").name(), Duration::from_secs(300));
    // Events are still delivered when listing containers hangs.
    faults.hang_next(EngineCall::List, 1000);
    tokio::time::sleep(Duration::from_secs(50)).await;
    for n in 2..=3 {
        let started_at = Instant::now();
        faults.kill(&task(n, "web").name(), 9);
        fixture.until_state(n, TaskState::Failed).await;
        assert!(started_at.elapsed() < Duration::from_secs(1), "{:?}", started_at.elapsed());
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
    // A hung container is not treated as missing.
    assert_eq!(fixture.manager().status(&task_id(1)).state, TaskState::Running);
}

// Promise: engine-slow
#[tokio::test(start_paused = true)]
async fn slow_engine_call_is_awaited_and_reported() {
    let fixture = Fixture::started(1).await;
    let faults = fixture.engine.faults();
    for (n, (call, expected)) in (1..).zip([
        (EngineCall::Pull, "the engine is still pulling the image after 60 s"),
        (EngineCall::Create, "the engine is still creating the container after 60 s"),
        (EngineCall::Start, "the engine is still starting the container after 60 s"),
    ]) {
        faults.slow(call, Duration::from_secs(600));
        fixture.manager().assign(1, vec![task(n, "web")]);
        tokio::time::sleep(Duration::from_secs(55)).await;
        assert_eq!(fixture.manager().status(&task_id(n)).err, "");
        fixture.until("the status reports the delay", |w| w.manager().status(&task_id(n)).err == expected).await;
        tokio::time::sleep(Duration::from_secs(530)).await;
        fixture.until_state(n, TaskState::Running).await;
        assert_eq!(fixture.manager().status(&task_id(n)).err, "");
        faults.clear();
    }
    assert_eq!(fixture.engine.starts().len(), 3);
}

// Promise: engine-slow
#[tokio::test(start_paused = true)]
async fn slow_starts_block_nothing_and_can_be_canceled() {
    let fixture = Fixture::started(1).await;
    let faults = fixture.engine.faults();
    faults.slow(EngineCall::Start, Duration::from_secs(3000));
    let slow = || (1..=40).map(|n| task(n, "web"));
    fixture.manager().assign(1, slow().collect());
    fixture.until_state(40, TaskState::Starting).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    faults.slow(EngineCall::Start, Duration::ZERO);
    let started_at = Instant::now();
    fixture.manager().assign(1, slow().chain([task(41, "web")]).collect());
    fixture.until_state(41, TaskState::Running).await;
    assert!(started_at.elapsed() < Duration::from_secs(15), "{:?}", started_at.elapsed());
    fixture.manager().assign(1, vec![]);
    let started_at = Instant::now();
    fixture.until("everything is gone", |w| w.engine.containers().is_empty()).await;
    assert!(started_at.elapsed() < Duration::from_secs(30), "{:?}", started_at.elapsed());
}

// Promise: engine-slow
#[tokio::test(start_paused = true)]
async fn create_retries_while_name_is_reserved() {
    let fixture = Fixture::started(1).await;
    let busy = EngineError::Busy("the engine is still creating the container".into());
    fixture.engine.faults().fail_next(EngineCall::Create, 20, busy.clone());
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture
        .until("the status reports the delay", |w| w.manager().status(&task_id(1)).err == format!("{busy} (retrying)"))
        .await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    fixture.until_state(1, TaskState::Running).await;
}

// Promise: engine-restart
#[tokio::test(start_paused = true)]
async fn outage_does_not_use_up_attempts() {
    let fixture = Fixture::started(1).await;
    let faults = fixture.engine.faults();
    let failed = || EngineError::Failed("boom".into());
    faults.fail_next(EngineCall::Pull, 6, EngineError::Unreachable { endpoint: "e".into(), reason: "r".into() });
    faults.fail_next(EngineCall::Pull, 1, failed());
    faults.fail_next(EngineCall::Create, 6, EngineError::Busy("the engine is still creating the container".into()));
    faults.fail_next(EngineCall::Create, 1, failed());
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
}

// Promise: agent-leaves
#[tokio::test(start_paused = true)]
async fn leaving_takes_one_grace_period() {
    let mut fixture = Fixture::started(1).await;
    fixture.manager().assign(1, (1..=50).map(|n| task(n, "stubborn")).collect());
    for n in 1..=50 {
        fixture.until_state(n, TaskState::Running).await;
    }
    fixture.stop().await;
    let started_at = Instant::now();
    swarmlite_agent::remove_everything(&fixture.config, &fixture.env, &fixture.engine).await.unwrap();
    assert!(fixture.engine.containers().is_empty());
    assert!(started_at.elapsed() < Duration::from_secs(12), "{:?}", started_at.elapsed());
}

/// Returns whether the agent is connected to a manager, and the ID of its most recent session.
fn session(fixture: &Fixture) -> (bool, String) {
    let info = fixture.agent.as_ref().unwrap().session().borrow().clone();
    (info.connected, info.session_id)
}

// Promise: engine-away
#[tokio::test(start_paused = true)]
async fn long_engine_outage_suspends_the_session() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web"), task(2, "web")]);
    for n in 1..=2 {
        fixture.until_state(n, TaskState::Running).await;
    }
    let (_, first) = session(&fixture);
    let faults = fixture.engine.faults();
    // The session survives several short outages, each about as long as an engine restart or upgrade. Only a continuous
    // outage of a minute ends the session.
    for _ in 0..3 {
        faults.stop_engine(false);
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(session(&fixture), (true, first.clone()));
        faults.start_engine();
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    faults.stop_engine(false);
    tokio::time::sleep(Duration::from_secs(55)).await;
    assert_eq!(session(&fixture), (true, first.clone()));
    fixture.until("the session ends", |w| !session(w).0).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let heartbeats = || fixture.manager().state.lock().heartbeats;
    let before = heartbeats();
    fixture.manager().assign(1, vec![task(1, "web"), with_desired(task(2, "web"), TaskState::Shutdown)]);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!((session(&fixture), heartbeats()), ((false, first.clone()), before));
    assert!(fixture.connector.failures.lock().is_empty(), "no manager failure is reported");

    faults.start_engine();
    let started_at = Instant::now();
    fixture.until("there is another session", |w| session(w).0).await;
    assert!(started_at.elapsed() < Duration::from_secs(3), "{:?}", started_at.elapsed());
    assert_ne!(session(&fixture).1, first);
    fixture.until_state(2, TaskState::Shutdown).await;
    assert_eq!(fixture.manager().status(&task_id(1)).state, TaskState::Running);
    assert_eq!((fixture.running(), fixture.engine.starts().len()), (vec![task(1, "web").name()], 2));
}

// Promise: engine-away
#[tokio::test(start_paused = true)]
async fn partly_responsive_engine_keeps_the_session() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    let before = session(&fixture);
    let faults = fixture.engine.faults();
    faults.hang_next(EngineCall::Events, 1000);
    faults.hang_next(EngineCall::List, 1000);
    faults.hang_container(&task(1, "web").name(), Duration::from_secs(3000));
    // End the current event stream.
    faults.stop_engine(false);
    faults.start_engine();
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(session(&fixture), before);
    // Now the engine accepts connections but responds to nothing.
    faults.hang_next(EngineCall::Describe, 1000);
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(!session(&fixture).0);
}

#[tokio::test(start_paused = true)]
async fn hung_engine_with_open_events_is_unavailable() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    let faults = fixture.engine.faults();
    faults.hang_next(EngineCall::List, 1000);
    faults.hang_next(EngineCall::Describe, 30);
    tokio::time::sleep(Duration::from_secs(180)).await;
    assert!(!session(&fixture).0);
    // The engine responds again after the last hung call.
    tokio::time::sleep(Duration::from_secs(600)).await;
    fixture.until("there is a session", |w| session(w).0).await;
}

#[tokio::test(start_paused = true)]
async fn agent_stops_without_ever_reaching_the_engine() {
    let mut fixture = Fixture::new(1);
    fixture.engine.faults().stop_engine(false);
    fixture.start().await;
    fixture.until("there is a session", |w| session(w).0).await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(!session(&fixture).0);
    fixture.stop().await;
}

// Promise: internal-errors
#[tokio::test(start_paused = true)]
async fn panic_leaves_no_false_status_and_no_container() {
    let fixture = Fixture::started(1).await;
    let faults = fixture.engine.faults();
    for (n, call, limit) in [(1, EngineCall::Logs, 1), (2, EngineCall::Inspect, 11)] {
        fixture.manager().assign(1, vec![task(n, "web")]);
        fixture.until_state(n, TaskState::Running).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let killed_at = Instant::now();
        faults.panic_next(call, 2);
        faults.kill(&task(n, "web").name(), 9);
        fixture.until_state(n, TaskState::Failed).await;
        assert!(killed_at.elapsed() < Duration::from_secs(limit), "{call:?}: {:?}", killed_at.elapsed());
        fixture.manager().assign(1, Vec::new());
        fixture.until("the container is removed", |w| w.engine.containers().is_empty()).await;
    }
}

// Promise: internal-errors
#[tokio::test(start_paused = true)]
async fn fault_of_a_process_is_reported_at_once() {
    let fixture = Fixture::started(1).await;
    for fault in [Some("the daemon panicked".to_owned()), None] {
        let since = Instant::now();
        fixture.networks.last_fault.send_replace(fault.clone());
        let is_reported =
            |w: &Fixture| w.manager().state.lock().descriptions.last().is_some_and(|d| d.last_fault == fault);
        fixture.until("the manager knows", is_reported).await;
        assert!(since.elapsed() < Duration::from_secs(1), "{:?}", since.elapsed());
    }
}
