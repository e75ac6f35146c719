//! Tests that a task recovers when `docker system prune` removes its container, networks or image before the task
//! starts. The tests run in virtual time.

use crate::common::{Fixture, task, task_id, with_desired};
use engine::EngineError;
use engine::embedded::EngineCall;
use model::TaskState;

fn not_found() -> EngineError {
    EngineError::NotFound("network back not found".into())
}

// Promise: task-prune
#[tokio::test(start_paused = true)]
async fn task_runs_although_its_network_or_image_was_pruned() {
    for call in [EngineCall::Create, EngineCall::Start] {
        let fixture = Fixture::started(1).await;
        fixture.engine.faults().fail_next(call, 2, not_found());
        fixture.manager().assign(1, vec![task(1, "web")]);
        fixture.until_state(1, TaskState::Running).await;
        assert_eq!((fixture.engine.containers().len(), fixture.engine.starts().len()), (1, 1), "{call:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn task_runs_although_the_removal_of_its_container_was_missed() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![with_desired(task(1, "web"), TaskState::Ready)]);
    fixture.until_state(1, TaskState::Ready).await;
    fixture.engine.faults().lose_events(1);
    fixture.engine.faults().remove_container(&task(1, "web").name());
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    assert_eq!(fixture.manager().status(&task_id(1)).container.unwrap().id, fixture.engine.containers()[0].id);
}

#[tokio::test(start_paused = true)]
async fn task_fails_when_an_object_stays_missing() {
    for (call, state) in [(EngineCall::Create, TaskState::Rejected), (EngineCall::Start, TaskState::Failed)] {
        let fixture = Fixture::started(1).await;
        fixture.engine.faults().fail_next(call, 100, not_found());
        fixture.manager().assign(1, vec![task(1, "web")]);
        fixture.until_state(1, state).await;
        assert!(fixture.manager().status(&task_id(1)).err.ends_with("network back not found"));
    }
}
