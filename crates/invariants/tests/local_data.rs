//! Tests that the checks of S51 and S52 detect violations, and allow their exceptions.

use model::*;
use std::sync::Arc;
use store::{Change, Event, Object, Store, Transaction};
use swarmlite_invariants::{LocalDataChecker, VolumeChecker};

const NONE: [&str; 0] = [];

fn mount(kind: MountKind, source: &str) -> Mount {
    Mount { kind, source: source.into(), target: "/data".into(), ..Mount::default() }
}

fn anonymous_names() -> AnonymousVolumes {
    [("/data".to_owned(), "a".repeat(64).parse().unwrap())].into()
}

fn record(task: &mut Task, host: &str, source: DataSource) {
    let left = LeftData { node: testing::node(host).id, hostname: host.into(), source };
    task.set_data(TaskData { left_behind: vec![left], ..TaskData::default() });
}

fn start_empty(service: &mut Service) {
    service.spec.labels.insert(OnNodeLoss::LABEL.into(), "start-empty".into());
}

fn update(task: &mut Task) {
    Arc::make_mut(&mut task.spec).container_mut().unwrap().image = "db:2".into();
}

/// Runs a task with the mount on the drained node `a`, deletes it, and assigns its successor to node `b`. `edit`
/// changes the service and the successor first. Returns the violated invariants.
fn violated(mount: &Mount, edit: impl FnOnce(&mut Service, &mut Task)) -> Vec<&'static str> {
    let (mut a, b, mut service) = (testing::node("a"), testing::node("b"), testing::service("db"));
    a.spec.availability = Availability::Drain;
    Arc::make_mut(&mut service.spec.task).container_mut().unwrap().mounts = vec![mount.clone()];
    let first = Task {
        id: testing::id(1),
        service_id: service.id.clone(),
        node_id: Some(a.id.clone()),
        spec: service.spec.task.clone(),
        status: TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() },
        ..testing::task()
    };
    let mut running = first.clone();
    (running.status.state, running.status.running_at) = (TaskState::Running, Some(Timestamp(1)));
    if mount.source.is_empty() {
        running.status.container.get_or_insert_default().anonymous_names = anonymous_names();
    }
    let mut next = Task { id: testing::id(2), node_id: Some(b.id.clone()), ..first.clone() };
    edit(&mut service, &mut next);
    let replacement = [Change::Remove((&first.id).into()), Change::Put(next.into())];
    let objects: [Object; 5] = [a.into(), b.into(), service.into(), first.into(), running.into()];

    let (store, mut found) = (Store::new(), Vec::new());
    let (mut data, mut volumes) = (LocalDataChecker::default(), VolumeChecker::default());
    for (index, change) in (1..).zip(objects.into_iter().map(Change::Put).chain(replacement)) {
        let (before, mut stream) = (store.snapshot(), store.changes());
        store.apply(index, &Transaction { changes: vec![change], ..Transaction::default() }).unwrap();
        let Some(Event::Commit(commit)) = stream.try_next() else { panic!("nothing was changed") };
        found.extend(data.observe(&before, &commit, &store.snapshot()));
        found.extend(volumes.observe(&before, &commit, &store.snapshot()));
    }
    found.into_iter().map(|violation| violation.invariant).collect()
}

#[test]
fn task_leaves_a_bind_mount() {
    let (bind, source) = (mount(MountKind::Bind, "/srv/db"), || DataSource::Bind("/srv/db".into()));
    assert_eq!(violated(&bind, |_, task| update(task)), ["S51"]);
    assert_eq!(violated(&bind, |_, task| record(task, "b", source())), ["S51"]);
    assert_eq!(violated(&bind, |_, task| record(task, "a", source())), NONE);
    assert_eq!(violated(&bind, |service, _| start_empty(service)), NONE);
    assert_eq!(violated(&bind, |service, _| service.spec.mode = Mode::Global), NONE);
    let shared = [("/srv/db".to_owned(), PathLocation { is_shared: true, ..PathLocation::default() })];
    assert_eq!(violated(&bind, |service, _| service.progress.data.paths = shared.into()), NONE);
    assert_eq!(violated(&Mount { read_only: true, ..bind }, |_, _| {}), NONE);
}

#[test]
fn scale_down_does_not_excuse_data_that_is_left_behind() {
    for replicas in [0, 1] {
        let scale = |service: &mut Service, _: &mut Task| service.spec.mode = Mode::Replicated { replicas };
        assert_eq!(violated(&mount(MountKind::Bind, "/srv/db"), scale), ["S51"], "{replicas} replicas");
    }
}

#[test]
fn task_leaves_an_anonymous_volume() {
    let volume = mount(MountKind::Volume, "");
    assert_eq!(violated(&volume, |_, _| {}), ["S51"]);
    assert_eq!(violated(&volume, |_, task| record(task, "a", DataSource::Anonymous("/data".into()))), NONE);
    assert_eq!(violated(&volume, |_, task| update(task)), NONE);
}

#[test]
fn task_leaves_a_pinned_volume() {
    let volume = mount(MountKind::Volume, "rows");
    assert_eq!(violated(&volume, |service, _| start_empty(service)), ["S51"]);
    let found = violated(&volume, |service, task| {
        start_empty(service);
        record(task, "a", DataSource::Volume("rows".parse().unwrap()));
    });
    assert_eq!(found, NONE);
}

#[test]
fn update_drops_the_anonymous_volume_of_a_compose_service() {
    for (inherited, expected) in [(AnonymousVolumes::new(), vec!["S52"]), (anonymous_names(), Vec::new())] {
        let found = violated(&mount(MountKind::Volume, ""), |service, task| {
            service.progress.data.is_compose = true;
            (task.node_id, task.inherited_volumes) = (Some(testing::node("a").id), inherited);
            update(task);
        });
        assert_eq!(found, expected);
    }
}
