//! Tests that volumes outlive the containers of their tasks, and survive a prune while no task runs. The tests run in
//! virtual time.

use crate::common::{Fixture, node_id, task, task_id, with_desired};
use engine::Volumes as _;
use model::{Mount, Parked, StopReason, Task, TaskData, TaskState, Timestamp};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a task that mounts `source`, or an anonymous volume if that is empty.
fn database(n: u8, source: &str) -> Task {
    let mut task = task(n, "db");
    let mount = Mount { source: source.into(), target: "/data".into(), ..Mount::default() };
    Arc::make_mut(&mut task.spec).container_mut().unwrap().mounts = vec![mount];
    task
}

/// Runs task 1 and writes to its volume. Returns the task as a manager stores it, and the volume's name.
async fn start(source: &str) -> (Fixture, Task, String) {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![database(1, source)]);
    fixture.until_state(1, TaskState::Running).await;
    let task = Task { status: fixture.manager().status(&task_id(1)), ..database(1, source) };
    let volume = task.anonymous_volumes().get("/data").map_or(source.to_owned(), ToString::to_string);
    assert!(fixture.engine.write_volume(&task.name(), &volume, "row"));
    (fixture, task, volume)
}

fn successor(old: &Task, source: &str) -> Task {
    Task { inherited_volumes: old.anonymous_volumes().clone(), ..database(2, source) }
}

fn stopped_for_operation(task: &Task) -> Task {
    let mut task = with_desired(task.clone(), TaskState::Shutdown);
    task.status.set_stop_reason(StopReason::VolumeOperation);
    task
}

async fn keepers(fixture: &Fixture) -> usize {
    sleep(SECOND).await;
    fixture.engine.kept_volumes(node_id(1).as_str()).await.unwrap().len()
}

// Promise: volume-prune
#[tokio::test(start_paused = true)]
async fn volume_survives_a_prune_until_the_next_task_runs() {
    for source in ["rows", ""] {
        for window in ["operation", "update", "sleep", "crash"] {
            let (mut fixture, old, volume) = start(source).await;
            assert_eq!(keepers(&fixture).await, 0);
            let standby = with_desired(successor(&old, source), TaskState::Ready);
            let tasks = match window {
                "operation" => vec![stopped_for_operation(&old)],
                "update" => vec![with_desired(old.clone(), TaskState::Shutdown), standby],
                "sleep" => vec![Task { parked: Some(Parked::Asleep), ..with_desired(old.clone(), TaskState::Remove) }],
                _ => {
                    fixture.engine.faults().kill(&old.name(), 1);
                    sleep(SECOND).await;
                    vec![old.clone()]
                }
            };
            fixture.manager().assign(1, tasks);
            let prune = |w: &Fixture| {
                w.engine.prune_volumes();
                w.running().is_empty()
            };
            fixture.until("the task has stopped", prune).await;
            fixture.stop().await;
            fixture.engine.stop_keepers();
            fixture.start().await;
            sleep(SECOND).await;
            fixture.engine.prune_volumes();
            sleep(600 * SECOND).await;
            fixture.engine.prune_volumes();

            let new = successor(&old, source);
            fixture.manager().assign(1, vec![new.clone()]);
            fixture.until_state(2, TaskState::Running).await;
            assert!(fixture.engine.write_volume(&new.name(), &volume, "next"), "{window}");
            assert_eq!(fixture.engine.volume_content(&volume).unwrap(), ["row", "next"], "{window}");
            assert_eq!(keepers(&fixture).await, 0, "{window}");
        }
    }
}

// Promise: data-prune
#[tokio::test(start_paused = true)]
async fn pinned_volume_is_protected_before_the_leader_has_named_it() {
    let (fixture, mut task, volume) = start("rows").await;
    task.set_data(TaskData { marks: [(volume.parse().unwrap(), Timestamp::default())].into(), ..TaskData::default() });
    fixture.manager().assign(1, vec![task]);
    assert_eq!(keepers(&fixture).await, 0);
    fixture.manager().assign(1, Vec::new());
    sleep(10 * SECOND).await;
    fixture.engine.prune_volumes();
    assert_eq!(fixture.engine.volume_content(&volume).unwrap(), ["row"]);
}

#[tokio::test(start_paused = true)]
async fn keeper_ends_after_the_volume_has_moved_away() {
    let (fixture, old, _) = start("rows").await;
    fixture.manager().assign(1, vec![stopped_for_operation(&old)]);
    assert_eq!(keepers(&fixture).await, 1);
    sleep(16 * 60 * SECOND).await;
    assert_eq!(keepers(&fixture).await, 0);
}

#[tokio::test(start_paused = true)]
async fn parked_task_keeps_its_container_until_it_is_deleted() {
    let (fixture, old, volume) = start("").await;
    fixture.manager().assign(1, vec![Task { parked: Some(Parked::Stopped), ..with_desired(old, TaskState::Remove) }]);
    assert_eq!((keepers(&fixture).await, fixture.running().len(), fixture.engine.containers().len()), (0, 0, 1));
    fixture.manager().assign(1, Vec::new());
    fixture.until("the volume is deleted", |w| w.engine.volume_content(&volume).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn volume_with_an_anonymous_looking_name_is_not_deleted() {
    let (fixture, _, volume) = start(&"a".repeat(64)).await;
    fixture.manager().assign(1, Vec::new());
    sleep(10 * SECOND).await;
    assert!(fixture.engine.containers().is_empty());
    assert_eq!(fixture.engine.volume_content(&volume).unwrap(), ["row"]);
}
