//! Tests that the first replica of a Compose service keeps its host name.

use crate::common::*;
use model::*;
use std::time::Duration;

/// The default of service `shop_queue`. Users have data under it, so it must never change.
const DEFAULT: &str = "ebe579e910f5";

fn create(world: &mut World, stack: &str, is_compose: bool, spec: TaskSpec) -> ServiceId {
    let id = world.create_service(&format!("{stack}_queue"), 1, spec);
    world.edit_service(&id, |service| {
        service.spec.labels.insert(STACK_LABEL.into(), stack.into());
        service.progress.data.is_compose = is_compose;
    });
    id
}

/// Returns the host names of the running tasks in the order of their slots, with `-` for a container's ID.
fn names(world: &mut World, id: &ServiceId) -> Vec<String> {
    world.settle();
    let mut tasks = world.running(id);
    tasks.sort_by_key(|task| task.slot);
    tasks.iter().map(|task| task.data().hostname.clone().unwrap_or_else(|| "-".into())).collect()
}

fn crash(world: &mut World, id: &ServiceId) {
    for task in world.running(id) {
        world.set_status(&task.id, TaskState::Failed);
    }
    world.run_for(Duration::from_secs(30));
}

fn report_container(world: &mut World, id: &ServiceId, container: &str) {
    let mut task = Task::clone(&world.running(id)[0]);
    task.status.container.get_or_insert_default().id = container.into();
    world.commit(|tx| _ = tx.update(task));
}

// Promise: S52
#[test]
fn name_outlasts_crashes_updates_failovers_scaling_and_the_service() {
    let mut world = World::with_nodes(2);
    let id = create(&mut world, "shop", true, image("queue"));
    assert_eq!(names(&mut world, &id), [DEFAULT]);
    crash(&mut world, &id);
    assert_eq!(names(&mut world, &id), [DEFAULT]);
    world.set_image(&id, "queue:2");
    assert_eq!(names(&mut world, &id), [DEFAULT]);
    world.node_down(world.running(&id)[0].node_id.as_ref().unwrap());
    assert_eq!(names(&mut world, &id), [DEFAULT]);
    world.scale(&id, 2);
    world.settle();
    crash(&mut world, &id);
    assert_eq!(names(&mut world, &id), [DEFAULT, "-"]);
    world.scale(&id, 1);
    assert_eq!(names(&mut world, &id), [DEFAULT]);
    world.remove_service(&id);
    let id = create(&mut world, "shop", true, image("queue"));
    assert_eq!(names(&mut world, &id), [DEFAULT]);
}

#[test]
fn task_of_an_earlier_release_keeps_running_and_passes_its_name_on() {
    let mut world = World::with_nodes(1);
    let id = create(&mut world, "shop", true, image("queue"));
    world.settle();
    report_container(&mut world, &id, "0123456789abcdef");
    // Releases up to 0.5.0 stored no host name, so the container had its ID.
    let mut task = Task::clone(&world.running(&id)[0]);
    let data = TaskData { hostname: None, ..task.data().clone() };
    task.set_data(data);
    let (mut service, mut tx) = (world.service(&id), store::Transaction::new(world.now));
    service.progress.data.hostname = None;
    tx.update(task).update(service);
    world.apply_unchecked(&tx);
    let running = world.running(&id);
    world.settle();
    assert_eq!(world.running(&id), running);
    for replicas in [0, 1] {
        world.scale(&id, replicas);
        world.settle();
    }
    assert_eq!(names(&mut world, &id), ["0123456789ab"]);
}

#[test]
fn spec_and_other_clients_keep_their_names() {
    type Edit = fn(&mut TaskSpec);
    let edits: [(bool, Edit); 4] = [
        (false, |_| {}),
        (true, |spec| spec.container_mut().unwrap().hostname = "rabbit".into()),
        (true, |spec| {
            spec.networks =
                vec![NetworkRequest { network: NetworkTarget::Host, aliases: vec![], options: Default::default() }];
        }),
        (true, |spec| {
            let (kind, source) = (MountKind::Bind, "/var/run/docker.sock".to_owned());
            spec.container_mut().unwrap().mounts =
                vec![Mount { kind, target: source.clone(), source, ..Mount::default() }];
        }),
    ];
    for (is_compose, edit) in edits {
        let (mut world, mut spec) = (World::with_nodes(2), image("queue"));
        edit(&mut spec);
        let id = create(&mut world, "shop", is_compose, spec);
        assert_eq!(names(&mut world, &id), ["-"]);
        assert_eq!(world.service(&id).progress.data.hostname, None);
    }
}

#[test]
fn only_replica_in_another_slot_shares_its_name_with_no_other() {
    let mut world = World::with_nodes(2);
    let id = create(&mut world, "shop", true, image("queue"));
    world.scale(&id, 2);
    world.settle();
    let first = world.running(&id).into_iter().find(|task| task.slot == 1).unwrap();
    world.set_status(&first.id, TaskState::Failed);
    world.scale(&id, 1);
    world.settle();
    crash(&mut world, &id);
    assert_eq!((names(&mut world, &id), world.running(&id)[0].slot), (vec![DEFAULT.to_owned()], 2));
    world.scale(&id, 2);
    assert_eq!(names(&mut world, &id), ["-", DEFAULT]);
}

#[test]
fn copy_has_the_name_of_its_original_except_on_a_shared_network() {
    for (is_compose, is_shared) in [(true, false), (false, false), (true, true), (false, true)] {
        let (mut world, mut spec) = (World::with_nodes(2), image("queue"));
        let original = create(&mut world, "shop", true, image("queue"));
        world.edit_service(&original, |service| service.progress.data.hostname = Some("taken-over".into()));
        let copy = StackCopy { source: "shop".into(), phase: CopyPhase::Deployed, ..StackCopy::default() };
        world.change_cluster(|cluster| _ = cluster.stack_copies.insert("pr".into(), copy));
        let mut network = testing::network("back");
        network.spec.labels.extend((!is_shared).then(|| (STACK_LABEL.to_owned(), "pr".to_owned())));
        let target = NetworkTarget::Swarm(network.id.clone());
        spec.networks = vec![NetworkRequest { network: target, aliases: vec![], options: Default::default() }];
        world.commit(|tx| _ = tx.create(network));
        let id = create(&mut world, "pr", is_compose, spec);
        assert_eq!(names(&mut world, &original), ["taken-over"]);
        assert_eq!(names(&mut world, &id) == ["taken-over"], !is_shared);
        world.remove_service(&original);
        crash(&mut world, &id);
        assert_eq!(names(&mut world, &id) == ["taken-over"], !is_shared);
    }
}
