//! Tests of what the task of a Compose service keeps of an earlier container. They run in virtual time.

use crate::common::{Fixture, task, task_id, with_desired};
use engine::embedded::EngineCall;
use engine::{Engine as _, EngineError, Execs as _, ExtractOptions, ForeignSettings};
use futures::StreamExt as _;
use model::{ComposeMember, ForeignContainer, Mount, MountKind, STACK_LABEL, Task, TaskData, TaskState};
use std::sync::Arc;
use std::time::Duration;

const FILES: [&str; 2] = ["/tmp/app.db-wal", "/tmp/other"];

/// Returns a task of the only replica of `shop_db`, which mounts a single file.
fn replica(n: u8, image: &str) -> Task {
    let mut task = Task { slot: 1, service_name: "shop_db".parse().unwrap(), ..task(n, image) };
    let container = Arc::make_mut(&mut task.spec).container_mut().unwrap();
    container.labels.insert(STACK_LABEL.into(), "shop".into());
    let (source, target) = ("/srv/app.db".into(), "/tmp/app.db".into());
    container.mounts.push(Mount { kind: MountKind::Bind, source, target, ..Mount::default() });
    task.set_data(TaskData { is_compose: true, ..TaskData::default() });
    task
}

fn container(fixture: &Fixture, n: u8) -> String {
    fixture.manager().status(&task_id(n)).container.unwrap().id
}

/// Creates `FILES`, as empty directories.
async fn write(fixture: &Fixture, id: &str) {
    for path in FILES {
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_size(0);
        archive.append_data(&mut header, &path[1..], std::io::empty()).unwrap();
        let content = futures::stream::iter([archive.into_inner().unwrap().into()]).boxed();
        fixture.engine.extract_archive(id, "/", ExtractOptions::default(), content).await.unwrap();
    }
}

/// Runs task `n`, and returns which of `FILES` it has.
async fn files(fixture: &Fixture, n: u8) -> [bool; 2] {
    fixture.until_state(n, TaskState::Running).await;
    let has = async |path| fixture.engine.stat_path(&container(fixture, n), path).await.is_ok();
    [has(FILES[0]).await, has(FILES[1]).await]
}

/// Runs task 1 until it has written its files and crashed.
async fn crashed() -> (Fixture, Task) {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![replica(1, "db")]);
    fixture.until_state(1, TaskState::Running).await;
    write(&fixture, &container(&fixture, 1)).await;
    fixture.engine.faults().kill(&container(&fixture, 1), 137);
    fixture.until_state(1, TaskState::Failed).await;
    (fixture, with_desired(replica(1, "db"), TaskState::Shutdown))
}

#[tokio::test(start_paused = true)]
async fn restart_keeps_the_container_and_an_update_the_companions() {
    let mut forced = replica(2, "db");
    Arc::make_mut(&mut forced.spec).force_update += 1;
    for (next, expected) in [
        (replica(2, "db"), [true, true]),
        (replica(2, "db:2"), [true, false]),
        (forced, [true, false]),
        (Task { slot: 2, ..replica(2, "db") }, [false, false]),
        (Task { job_iteration: Some(1), ..replica(2, "db") }, [false, false]),
        (Task { data: None, ..replica(2, "db") }, [false, false]),
    ] {
        let (fixture, first) = crashed().await;
        fixture.manager().assign(1, vec![first, next.clone()]);
        assert_eq!(files(&fixture, 2).await, expected, "{next:?}");
        assert_eq!(container(&fixture, 1) == container(&fixture, 2), expected[1]);
        assert_eq!(fixture.running(), [next.name()]);
    }
}

#[tokio::test(start_paused = true)]
async fn resumed_container_outlives_its_creator_and_the_agent() {
    let (mut fixture, first) = crashed().await;
    fixture.manager().assign(1, vec![first, replica(2, "db")]);
    fixture.until_state(2, TaskState::Running).await;
    fixture.manager().assign(1, vec![replica(2, "db")]);
    tokio::time::sleep(Duration::from_mins(5)).await;
    fixture.stop().await;
    fixture.start().await;
    tokio::time::sleep(Duration::from_mins(5)).await;
    assert_eq!((fixture.running(), fixture.engine.starts().len()), (vec![replica(2, "db").name()], 2));

    fixture.engine.faults().kill(&container(&fixture, 2), 3);
    fixture.until_state(2, TaskState::Failed).await;
    assert_eq!(fixture.manager().status(&task_id(2)).container.unwrap().exit_code, Some(3));
    fixture.manager().assign(1, Vec::new());
    fixture.until("the container is removed", |f| f.engine.containers().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn without_managers_only_a_container_that_was_seen_running_restarts() {
    let mut fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![replica(1, "db")]);
    fixture.until_state(1, TaskState::Running).await;
    let id = container(&fixture, 1);
    fixture.manager().set_alive(false);
    fixture.engine.faults().kill(&id, 137);
    fixture.until("it runs again", |f| f.engine.starts().len() == 2).await;

    fixture.stop().await;
    fixture.engine.faults().kill(&id, 137);
    fixture.start().await;
    tokio::time::sleep(Duration::from_mins(5)).await;
    assert_eq!(fixture.engine.starts().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn chosen_name_passes_to_the_running_container() {
    let named = |n, image| {
        let mut task = replica(n, image);
        Arc::make_mut(&mut task.spec)
            .container_mut()
            .unwrap()
            .labels
            .insert(labels::CONTAINER_NAME.into(), "db".into());
        task
    };
    let fixture = Fixture::started(1).await;
    let mut tasks = Vec::new();
    for (n, image) in [(1, "db"), (2, "db"), (3, "db:2")] {
        fixture.manager().assign(1, [tasks.clone(), vec![named(n, image)]].concat());
        fixture.until_state(n, TaskState::Running).await;
        fixture.until("it has the name", |f| f.running() == ["db"]).await;
        fixture.engine.faults().kill("db", 1);
        fixture.until_state(n, TaskState::Failed).await;
        tasks.push(with_desired(named(n, image), TaskState::Shutdown));
    }
    assert_eq!(fixture.engine.containers().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn task_waits_for_its_files_and_is_no_source_before_it_starts() {
    let (fixture, first) = crashed().await;
    fixture.engine.faults().fail_next(EngineCall::Exec, 1000, EngineError::Failed("no space left".into()));
    fixture.manager().assign(1, vec![first.clone(), replica(2, "db:2")]);
    let remedy = format!("no space left (retrying); to start without them, run `docker rm {}`", first.name());
    fixture.until("it waits", |f| f.manager().status(&task_id(2)).err.contains(&remedy)).await;
    let second = with_desired(replica(2, "db:2"), TaskState::Shutdown);
    fixture.manager().assign(1, vec![first.clone(), second.clone()]);
    fixture.until_state(2, TaskState::Shutdown).await;
    assert_eq!(fixture.engine.starts().len(), 1);
    fixture.engine.faults().clear();
    fixture.manager().assign(1, vec![first, second, replica(3, "db")]);
    assert_eq!(files(&fixture, 3).await, [true, true]);
}

#[tokio::test(start_paused = true)]
async fn removal_of_the_source_discards_a_partial_copy() {
    let (fixture, first) = crashed().await;
    fixture.engine.faults().lose_response_next(EngineCall::Exec, 1);
    fixture.manager().assign(1, vec![first, replica(2, "db:2")]);
    fixture.until("it waits", |f| f.manager().status(&task_id(2)).err.contains("docker rm")).await;
    fixture.engine.faults().remove_container(&container(&fixture, 1));
    assert_eq!(files(&fixture, 2).await, [false, false]);
}

#[tokio::test(start_paused = true)]
async fn only_the_first_task_gets_the_companions_of_compose() {
    let fixture = Fixture::started(1).await;
    let compose = Some(ComposeMember { project: "shop".into(), service: "db".into(), ..ComposeMember::default() });
    let old = ForeignContainer { name: "shop-db-1".into(), is_running: true, compose, ..ForeignContainer::default() };
    let old = fixture.engine.put_foreign(&old, ForeignSettings::default()).unwrap();
    write(&fixture, &old).await;
    fixture.engine.stop(&old, Duration::from_secs(10)).await.unwrap();
    fixture.manager().assign(1, vec![replica(1, "db")]);
    assert_eq!(files(&fixture, 1).await, [true, false]);
    fixture.engine.faults().remove_container(&container(&fixture, 1));
    fixture.until_state(1, TaskState::Failed).await;
    fixture.manager().assign(1, vec![with_desired(replica(1, "db"), TaskState::Shutdown), replica(2, "db")]);
    assert_eq!(files(&fixture, 2).await, [false, false]);
}
