//! Tests of tasks that continue with the data of a Compose project. The tests run in virtual time.

use crate::common::{Fixture, task, task_id, with_desired};
use engine::{Engine as _, ForeignSettings, Host as _, Volumes as _, data_search};
use model::{
    ComposeMember, DataQuery, ForeignContainer, ForeignMount, Mount, MountKind, Task, TaskData, TaskState, VolumeName,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const DIRECTORY: &str = "/srv/shop/data";
const MINUTE: Duration = Duration::from_secs(60);

fn rows() -> VolumeName {
    "rows".parse().unwrap()
}

fn kind(source: &str) -> MountKind {
    if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume }
}

fn database(n: u8, source: &str, data: TaskData) -> Task {
    let mut task = task(n, "db");
    let mount = Mount { kind: kind(source), source: source.into(), target: "/data".into(), ..Mount::default() };
    Arc::make_mut(&mut task.spec).container_mut().unwrap().mounts = vec![mount];
    task.set_data(data);
    task
}

fn adopting() -> TaskData {
    TaskData { is_exclusive: true, directories: [(rows(), DIRECTORY.into())].into(), ..TaskData::default() }
}

/// Runs a container with the restart policy `always`, and returns its ID.
fn compose_up(fixture: &Fixture, project: &str, service: &str, source: &str) -> String {
    let container = ForeignContainer {
        name: format!("{project}-{service}-1"),
        is_running: true,
        compose: Some(ComposeMember { project: project.into(), service: service.into(), ..ComposeMember::default() }),
        mounts: vec![ForeignMount { kind: kind(source), source: source.into(), target: "/d".into(), read_only: false }],
        ..ForeignContainer::default()
    };
    fixture
        .engine
        .put_foreign(&container, ForeignSettings { restarts_always: true, ..ForeignSettings::default() })
        .unwrap()
}

async fn until_reports(fixture: &Fixture, text: &str) {
    fixture.until(text, |w| w.manager().status(&task_id(1)).err.contains(text)).await;
}

/// Runs task 1, and returns it as a manager stores it.
async fn run(fixture: &Fixture, task: Task) -> Task {
    fixture.manager().assign(1, vec![task.clone()]);
    fixture.until_state(1, TaskState::Running).await;
    Task { status: fixture.manager().status(&task_id(1)), ..task }
}

#[tokio::test(start_paused = true)]
async fn search_reports_data_and_foreign_writers() {
    let fixture = Fixture::started(1).await;
    compose_up(&fixture, "shop", "db", "");
    compose_up(&fixture, "blog", "db", "rows");
    run(&fixture, database(1, "rows", TaskData::default())).await;
    fixture.engine.put_path(DIRECTORY, &["order"]);
    fixture.engine.remove_path("/gone");
    let query = DataQuery {
        volumes: [rows(), "absent".parse().unwrap()].into(),
        paths: [DIRECTORY.into(), "/gone".into()].into(),
        project: Some("shop".into()),
        similar_projects: Default::default(),
    };
    let found = data_search::find(&fixture.engine, &query, &[]).await.unwrap();
    assert_eq!((found.containers.len(), found.volumes.len(), found.paths.len()), (1, 2, 1));
    assert!(found.paths[DIRECTORY].has_data && !found.volumes[&rows()].has_data);
    let writers: Vec<&str> = found.volumes[&rows()].writers.iter().map(|c| c.name.as_str()).collect();
    assert_eq!(writers, ["blog-db-1"]);
}

#[tokio::test(start_paused = true)]
async fn task_waits_for_compose_and_keeps_it_stopped() {
    let exclusive = || TaskData { is_exclusive: true, ..TaskData::default() };
    for (theirs, ours, data) in
        [("rows", "rows", exclusive()), (DIRECTORY, DIRECTORY, exclusive()), (DIRECTORY, "rows", adopting())]
    {
        let fixture = Fixture::started(1).await;
        fixture.engine.put_path(DIRECTORY, &["order"]);
        let db = compose_up(&fixture, "shop", "db", theirs);
        let (web, other) = (compose_up(&fixture, "shop", "web", ""), compose_up(&fixture, "blog", "db", ""));
        let returns = async |id: &str| fixture.engine.foreign_settings(id).await.unwrap().unwrap().restarts_always;
        fixture.manager().assign(1, vec![database(1, ours, data)]);
        until_reports(&fixture, "`docker compose -p shop stop`").await;
        fixture.engine.stop(&other, MINUTE).await.unwrap();
        fixture.engine.stop(&db, MINUTE).await.unwrap();
        fixture.until_state(1, TaskState::Running).await;
        assert!(!returns(&db).await && returns(&web).await);
        fixture.engine.stop(&web, MINUTE).await.unwrap();
        sleep(MINUTE).await;
        assert!(!returns(&web).await && returns(&other).await);
    }
}

#[tokio::test(start_paused = true)]
async fn adopted_directory_is_never_replaced_with_other_data() {
    let fixture = Fixture::started(1).await;
    fixture.engine.remove_path(DIRECTORY);
    fixture.engine.put_volume("rows", &["other"]);
    fixture.manager().assign(1, vec![Task { required_volumes: vec![rows()], ..database(1, "rows", adopting()) }]);
    until_reports(&fixture, "its directory /srv/shop/data is missing").await;
    fixture.engine.put_path(DIRECTORY, &["order"]);
    until_reports(&fixture, "another volume of that name").await;
    fixture.engine.put_volume("rows", &[]);
    fixture.until_state(1, TaskState::Running).await;
    assert!(fixture.engine.write_volume(&task(1, "").name(), "rows", "next"));
    assert_eq!(fixture.engine.path_content(DIRECTORY).unwrap(), ["order", "next"]);
}

#[tokio::test(start_paused = true)]
async fn missing_path_is_created_only_on_request() {
    for (creates_paths, state) in [(true, TaskState::Running), (false, TaskState::Rejected)] {
        let fixture = Fixture::started(1).await;
        fixture.engine.remove_path(DIRECTORY);
        fixture.manager().assign(1, vec![database(1, DIRECTORY, TaskData { creates_paths, ..TaskData::default() })]);
        fixture.until_state(1, state).await;
        assert_eq!(fixture.engine.path_content(DIRECTORY).is_some(), creates_paths);
    }
}

#[tokio::test(start_paused = true)]
async fn volume_is_inherited_only_where_the_image_declares_one() {
    let fixture = Fixture::started(1).await;
    let [declared, dropped] = ["a", "b"].map(|digit| digit.repeat(64).parse::<VolumeName>().unwrap());
    fixture.engine.put_volume(declared.as_str(), &["row"]);
    let inherited_volumes = [("/data".into(), declared.clone()), ("/old".into(), dropped.clone())].into();
    let heir = Task { inherited_volumes, required_volumes: vec![declared.clone(), dropped], ..task(1, "volume:2") };
    let heir = run(&fixture, heir).await;
    assert_eq!(heir.anonymous_volumes().values().collect::<Vec<_>>(), [&declared]);
}

#[tokio::test(start_paused = true)]
async fn kept_volume_outlives_the_unmarked_task_that_created_it() {
    let mut fixture = Fixture::started(1).await;
    let old = with_desired(run(&fixture, task(1, "volume:1")).await, TaskState::Shutdown);
    let volumes = old.anonymous_volumes().clone();
    let mut new = Task { inherited_volumes: volumes.clone(), ..task(2, "volume:2") };
    new.set_data(TaskData { kept_volumes: volumes.clone(), ..TaskData::default() });
    for tasks in [vec![old.clone(), new], vec![old], Vec::new()] {
        fixture.manager().assign(1, tasks);
        sleep(MINUTE).await;
        fixture.stop().await;
        fixture.start().await;
        sleep(MINUTE).await;
    }
    assert!(fixture.engine.containers().is_empty());
    assert!(fixture.engine.volume(&volumes["/data"]).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn unmarked_volume_is_deleted_only_if_the_leader_knew_it() {
    for is_known in [true, false] {
        let fixture = Fixture::started(1).await;
        let stored = run(&fixture, database(1, "", TaskData { is_compose: true, ..TaskData::default() })).await;
        if is_known {
            fixture.manager().assign(1, vec![with_desired(stored, TaskState::Remove)]);
            fixture.until_state(1, TaskState::Shutdown).await;
        }
        fixture.manager().assign(1, Vec::new());
        sleep(MINUTE).await;
        assert_eq!(fixture.engine.volume_names().is_empty(), is_known);
    }
}
