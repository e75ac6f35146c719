//! Tests the report that containers fail to start because of the node. They run in virtual time.

use crate::common::{Fixture, task, task_id};
use engine::EngineError;
use engine::embedded::EngineCall;
use model::{StartFault, TaskState};

fn reported(fixture: &Fixture) -> Option<StartFault> {
    let state = fixture.manager().state.lock();
    state.descriptions.last()?.start_failures.as_ref().map(|report| report.cause)
}

#[tokio::test(start_paused = true)]
async fn missing_chains_are_reported_until_the_engine_restarts() {
    let fixture = Fixture::started(1).await;
    let error = EngineError::Failed("iptables: No chain/target/match by that name.".into());
    fixture.engine.faults().fail_next(EngineCall::Start, 1, error);
    fixture.manager().assign(1, vec![task(1, "web:1")]);
    fixture.until_state(1, TaskState::Failed).await;
    let err = fixture.manager().status(&task_id(1)).err;
    assert!(err.contains("by that name. (Docker's iptables chains are missing; run `systemctl restart"), "{err}");
    fixture.until("the fault is reported", |f| reported(f) == Some(StartFault::Firewall)).await;
    fixture.engine.faults().stop_engine(false);
    fixture.until("the engine is reported", |f| reported(f) == Some(StartFault::EngineDown)).await;
    fixture.engine.faults().start_engine();
    fixture.until("the report is withdrawn", |f| reported(f).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn lost_engine_rules_are_reported_although_tasks_start() {
    let fixture = Fixture::started(1).await;
    fixture.networks.engine_rules_lost.send_replace(true);
    fixture.until("the fault is reported", |f| reported(f) == Some(StartFault::Firewall)).await;
    fixture.manager().assign(1, vec![task(1, "web:1")]);
    fixture.until_state(1, TaskState::Running).await;
    assert_eq!(reported(&fixture), Some(StartFault::Firewall));
    fixture.networks.engine_rules_lost.send_replace(false);
    fixture.until("the report is withdrawn", |f| reported(f).is_none()).await;
}
