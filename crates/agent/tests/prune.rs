//! `docker system prune` removes a waiting task's container, networks and image. Virtual time.

use crate::common::{World, task, task_id, wanted};
use engine::EngineError;
use engine::embedded::Call;
use model::TaskState;

fn not_found() -> EngineError {
    EngineError::NotFound("network back not found".into())
}

// Promise: task-prune
#[tokio::test(start_paused = true)]
async fn task_runs_although_its_network_or_image_was_pruned() {
    for call in [Call::Create, Call::Start] {
        let world = World::started(1).await;
        world.engine.faults().fail_next(call, 2, not_found());
        world.manager().assign(1, vec![task(1, "web")]);
        world.until_state(1, TaskState::Running).await;
        assert_eq!((world.engine.containers().len(), world.engine.starts().len()), (1, 1), "{call:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn task_runs_although_the_removal_of_its_container_was_missed() {
    let world = World::started(1).await;
    world.manager().assign(1, vec![wanted(task(1, "web"), TaskState::Ready)]);
    world.until_state(1, TaskState::Ready).await;
    world.engine.faults().lose_events(1);
    world.engine.faults().vanish(&task(1, "web").name());
    world.manager().assign(1, vec![task(1, "web")]);
    world.until_state(1, TaskState::Running).await;
    assert_eq!(world.manager().status(&task_id(1)).container.unwrap().id, world.engine.containers()[0].id);
}

#[tokio::test(start_paused = true)]
async fn task_fails_when_an_object_stays_missing() {
    for (call, state) in [(Call::Create, TaskState::Rejected), (Call::Start, TaskState::Failed)] {
        let world = World::started(1).await;
        world.engine.faults().fail_next(call, 100, not_found());
        world.manager().assign(1, vec![task(1, "web")]);
        world.until_state(1, state).await;
        assert!(world.manager().status(&task_id(1)).err.ends_with("network back not found"));
    }
}
