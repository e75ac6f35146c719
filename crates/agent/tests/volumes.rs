//! Tests that a new task does not start while an old task that writes to the same volume is still shutting down. The
//! tests run in virtual time.

use crate::common::{Fixture, task, task_id, with_desired};
use engine::embedded::EngineCall;
use engine::{EngineError, Volumes as _};
use model::{Mount, MountKind, Task, TaskState, testing};
use std::sync::Arc;
use std::time::Duration;

/// Returns a task of the given service. The task mounts the volume and takes 40 s to stop.
fn writer(n: u8, service: u64, volume: &str) -> Task {
    let mut task = Task { service_id: testing::id(service), ..task(n, "stubborn") };
    let container = Arc::make_mut(&mut task.spec).container_mut().unwrap();
    container.stop_grace_period = Some(Duration::from_secs(40));
    container.mounts =
        vec![Mount { kind: MountKind::Volume, source: volume.into(), target: "/data".into(), ..Mount::default() }];
    task
}

fn reader(n: u8, service: u64, volume: &str) -> Task {
    let mut task = writer(n, service, volume);
    Arc::make_mut(&mut task.spec).container_mut().unwrap().mounts[0].read_only = true;
    task
}

async fn world_running(tasks: Vec<Task>) -> Fixture {
    let (fixture, count) = (Fixture::started(1).await, tasks.len());
    fixture.manager().assign(1, tasks);
    fixture.until("all tasks are running", |w| w.running().len() == count).await;
    fixture.until_state(1, TaskState::Running).await;
    fixture
}

/// Waits until task 2 reports that it waits for task 1.
async fn until_second_waits(fixture: &Fixture) {
    let expected = format!(
        "waiting for volume data-1: container {} of an earlier task still uses it and has to stop first",
        task(1, "").name()
    );
    fixture.until("the task reports why it is waiting", |w| w.manager().status(&task_id(2)).err == expected).await;
}

/// Waits until task 2 runs, and checks that it never ran at the same time as task 1.
async fn until_second_runs_alone(fixture: &Fixture) {
    let second = [task(2, "").name()];
    let runs_alone = |w: &Fixture| {
        assert!(w.running().len() <= 1, "two writers: {:?}", w.running());
        w.running() == second
    };
    fixture.until("the second task runs", runs_alone).await;
    fixture.until_state(2, TaskState::Running).await;
    assert_eq!(fixture.manager().status(&task_id(2)).err, "");
}

// Promise: task-volume-writers
#[tokio::test(start_paused = true)]
async fn new_task_waits_for_the_old_writer_to_stop() {
    for desired in [Some(TaskState::Shutdown), Some(TaskState::Remove), None] {
        let old = writer(1, 1, "data-{{.Task.Slot}}");
        let fixture = world_running(vec![old.clone()]).await;
        let old = desired.map(|desired| with_desired(old, desired));
        fixture.manager().assign(1, old.into_iter().chain([writer(2, 2, "data-1")]).collect());
        until_second_waits(&fixture).await;
        until_second_runs_alone(&fixture).await;
    }
}

// Promise: task-volume-writers
#[tokio::test(start_paused = true)]
async fn restarted_agent_still_waits_for_a_removed_task() {
    let mut fixture = world_running(vec![writer(1, 1, "data-1")]).await;
    fixture.manager().assign(1, vec![writer(2, 2, "data-1")]);
    until_second_waits(&fixture).await;
    fixture.stop().await;
    fixture.start().await;
    until_second_runs_alone(&fixture).await;
}

#[tokio::test(start_paused = true)]
async fn waiting_task_survives_a_prune_and_engine_errors() {
    let fixture = world_running(vec![writer(1, 1, "data-1")]).await;
    fixture.manager().assign(1, vec![writer(2, 2, "data-1")]);
    until_second_waits(&fixture).await;
    fixture.engine.faults().remove_container(&task(2, "").name());
    fixture.engine.faults().fail_next(EngineCall::List, 10, EngineError::Failed("busy".into()));
    until_second_runs_alone(&fixture).await;
}

#[tokio::test(start_paused = true)]
async fn another_services_writer_does_not_end_the_wait() {
    let backup = writer(3, 3, "data-1");
    let fixture = world_running(vec![writer(1, 1, "data-1"), backup.clone()]).await;
    fixture.manager().assign(1, vec![writer(2, 2, "data-1"), backup]);
    until_second_waits(&fixture).await;
    fixture.until_state(2, TaskState::Running).await;
    assert!(!fixture.running().contains(&task(1, "").name()));
}

// Promise: task-volume-writers
#[tokio::test(start_paused = true)]
async fn deliberate_sharing_does_not_wait() {
    let stopping = |task| with_desired(task, TaskState::Shutdown);
    for (name, others, new) in [
        ("start-first", vec![writer(1, 1, "data")], writer(2, 1, "data")),
        ("two services", vec![writer(1, 1, "data")], writer(2, 2, "data")),
        ("replicas", vec![stopping(writer(1, 1, "data")), writer(3, 1, "data")], writer(2, 1, "data")),
        ("another volume", vec![stopping(writer(1, 1, "other"))], writer(2, 2, "data")),
        ("old task only reads", vec![stopping(reader(1, 1, "data"))], writer(2, 2, "data")),
        ("new task only reads", vec![stopping(writer(1, 1, "data"))], reader(2, 2, "data")),
    ] {
        let fixture = world_running(others.iter().map(|t| with_desired(t.clone(), TaskState::Running)).collect()).await;
        fixture.manager().assign(1, others.into_iter().chain([new]).collect());
        fixture.until_state(2, TaskState::Running).await;
        assert!(fixture.running().contains(&task(1, "").name()), "{name}");
    }
}

// Promise: update-anonymous-volumes
#[tokio::test(start_paused = true)]
async fn status_lists_anonymous_volumes() {
    let fixture = world_running(vec![writer(1, 1, "")]).await;
    assert_eq!(fixture.manager().status(&task_id(1)).container.unwrap().anonymous_volumes, ["/data"]);
}

#[tokio::test(start_paused = true)]
async fn container_is_not_created_while_a_required_volume_is_missing() {
    let rows: model::VolumeName = "rows".parse().unwrap();
    let needs_rows = |n| Task { required_volumes: vec![rows.clone()], ..writer(n, 1, "rows") };
    let reports = |w: &Fixture, n| w.manager().status(&task_id(n)).err.contains("`swarmlite volume restore rows`");
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![needs_rows(1), Task { job_iteration: Some(1), ..needs_rows(3) }]);
    fixture.until("both tasks report the missing volume", |w| reports(w, 1) && reports(w, 3)).await;
    fixture.until_state(3, TaskState::Rejected).await;

    fixture.manager().assign(1, vec![with_desired(needs_rows(1), TaskState::Shutdown), needs_rows(2)]);
    fixture.until_state(1, TaskState::Shutdown).await;
    fixture.until("the next task waits too", |w| reports(w, 2)).await;
    assert!(fixture.engine.volume(&rows).await.unwrap().is_none());

    fixture.engine.volume_create(&rows, &[].into()).await.unwrap();
    until_second_runs_alone(&fixture).await;
}
