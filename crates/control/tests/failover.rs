//! Tests that a node that returns in time keeps its tasks. `World` also checks this on every commit, as `S47`.

use crate::common::*;
use crate::volumes::{database, mounting, set_label};
use model::*;
use std::sync::Arc;
use swarmlite_control::{Budget, InjectedBugs, reconcile_with_bugs};

fn world(nodes: usize) -> World {
    let mut world = World::with_nodes(nodes);
    world.withholds_provisional_stops = true;
    world
}

/// Lets the service start, and returns one of its running tasks.
fn started(world: &mut World, service: &ServiceId) -> Arc<Task> {
    world.run_for(20 * SECOND);
    world.running(service)[0].clone()
}

fn node_of(task: &Task) -> NodeId {
    task.node_id.clone().unwrap()
}

/// Takes the task's node away for three seconds, during which `meanwhile` happens.
fn hiccup(world: &mut World, task: &Task, meanwhile: impl FnOnce(&mut World)) {
    world.node_down(&node_of(task));
    world.run_for(3 * SECOND);
    assert_eq!(states(world, task), (TaskState::Shutdown, TaskState::Running));
    meanwhile(world);
    world.node_up(&node_of(task));
    world.run_for(10 * SECOND);
}

/// Returns the task's desired and observed state.
fn states(world: &World, task: &Task) -> (TaskState, TaskState) {
    world.snapshot().task(&task.id).map(|task| (task.desired, task.status.state)).unwrap()
}

/// Asserts that the task is as it was, and that its slot has no other task.
fn assert_kept(world: &World, task: &Task) {
    assert_eq!(states(world, task), (task.desired, TaskState::Running));
    let in_slot = world.tasks(&task.service_id).into_iter().filter(|other| other.slot_key() == task.slot_key());
    assert_eq!(in_slot.map(|other| other.id.clone()).collect::<Vec<_>>(), std::slice::from_ref(&task.id));
}

fn assert_stopped(world: &World, task: &Task) {
    assert_eq!(states(world, task), (TaskState::Shutdown, TaskState::Shutdown));
}

// Promise: S47
#[test]
fn task_is_kept_if_its_node_returns_before_the_replacement_runs() {
    let mut world = world(2);
    let id = world.create_service("web", 1, image("slow/10s"));
    let task = started(&mut world, &id);
    // The second replacement must not get the ID of the first.
    for _ in 0..2 {
        hiccup(&mut world, &task, |world| assert_eq!(world.active(&id)[0].status.state, TaskState::Preparing));
        assert_kept(&world, &task);
    }
    world.settle();
}

#[test]
fn task_that_cannot_run_elsewhere_is_kept() {
    type Case = (usize, u64, fn(&mut ServiceSpec));
    let cases: [Case; 7] = [
        (1, 1, |_| {}),
        (2, 1, |spec| spec.mode = Mode::Global),
        (2, 2, |spec| spec.endpoint = Some(host_port(80))),
        (2, 2, |spec| spec.task = Arc::new(with_reservation(image("v1"), 3_000_000_000, 0))),
        (2, 1, |spec| spec.task = Arc::new(mounting(&["rows"]))),
        // The third replica is pending, and must not take the place of the lost task.
        (2, 3, |spec| Arc::make_mut(&mut spec.task).placement.get_or_insert_default().max_replicas = 1),
        (2, 1, |spec| {
            let never = RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() };
            spec.task = Arc::new(with_policy(image("v1"), never));
        }),
    ];
    for (number, (nodes, replicas, configure)) in cases.into_iter().enumerate() {
        println!("case {number}");
        let mut world = world(nodes);
        let id = world.create_service_with("web", replicas, image("v1"), configure);
        let task = started(&mut world, &id);
        for _ in 0..2 {
            hiccup(&mut world, &task, |world| world.run_for(3600 * SECOND));
            assert_kept(&world, &task);
        }
        world.settle();
    }
}

#[test]
fn kept_job_runs_once() {
    let mut world = world(1);
    let job = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    let id = world.create_service_with("job", 1, image("done/60s"), |spec| spec.mode = job);
    let task = started(&mut world, &id);
    hiccup(&mut world, &task, |_| {});
    assert_kept(&world, &task);
    world.settle();
    assert_eq!((world.tasks(&id).len(), states(&world, &task)), (1, (TaskState::Complete, TaskState::Complete)));
}

#[test]
fn running_replacement_wins() {
    let mut world = world(2);
    let id = world.create_service("web", 1, image("v1"));
    let task = started(&mut world, &id);
    hiccup(&mut world, &task, |world| assert!(!world.snapshot().task(&task.id).unwrap().is_stop_provisional()));
    assert_stopped(&world, &task);
    assert_ne!(world.running(&id)[0].node_id, task.node_id);
}

#[test]
fn task_that_did_not_survive_leaves_its_replacement_alone() {
    let mut world = world(2);
    let id = world.create_service("web", 1, image("slow/10s"));
    let task = started(&mut world, &id);
    world.node_down(&node_of(&task));
    world.run_for(3 * SECOND);
    let replacement = world.active(&id)[0].id.clone();
    world.node_up(&node_of(&task));
    world.run_for(SECOND / 2);
    world.set_status(&task.id, TaskState::Failed);
    world.settle();
    assert_eq!(world.running(&id)[0].id, replacement);
}

#[test]
fn task_that_is_reported_dead_late_is_replaced_without_attempts_left() {
    for (seconds, expected) in [(50, 1), (600, 0)] {
        let mut world = world(1);
        let once = RestartPolicy { max_attempts: Some(1), ..RestartPolicy::default() };
        let id = world.create_service("web", 1, with_policy(image("v1"), once));
        let first = started(&mut world, &id);
        world.set_status(&first.id, TaskState::Failed);
        let last = started(&mut world, &id);
        hiccup(&mut world, &last, |_| {});
        assert_eq!(states(&world, &last), (TaskState::Running, TaskState::Running));
        world.run_for(seconds * SECOND);
        world.set_status(&last.id, TaskState::Failed);
        world.run_for(60 * SECOND);
        assert_eq!(world.running(&id).len(), expected, "reported after {seconds} s");
    }
}

#[test]
fn task_that_is_reported_dead_late_does_not_fail_its_update() {
    for (seconds, expected) in [(50, UpdateState::Updating), (600, UpdateState::Paused)] {
        let mut world = world(1);
        let update = UpdateConfig { monitor: Some(3600 * SECOND), ..UpdateConfig::default() };
        let id = world.create_service_with("web", 1, image("v1"), |spec| spec.update = Some(update));
        world.settle();
        world.set_image(&id, "v2");
        let kept = started(&mut world, &id);
        hiccup(&mut world, &kept, |_| {});
        world.run_for(seconds * SECOND);
        world.set_status(&kept.id, TaskState::Failed);
        let replacement = started(&mut world, &id);
        assert_eq!(world.update_state(&id).unwrap().0, expected, "reported after {seconds} s");
        world.set_status(&replacement.id, TaskState::Failed);
        world.run_for(SECOND);
        assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Paused, "the replacement's failure counts");
    }
}

#[test]
fn outdated_or_drained_task_is_stopped() {
    for is_drained in [false, true] {
        let mut world = world(1);
        let id = world.create_service("web", 1, image("v1"));
        let task = started(&mut world, &id);
        hiccup(&mut world, &task, |world| match is_drained {
            true => world.set_availability(&node_of(&task), Availability::Drain),
            false => world.set_image(&id, "v2"),
        });
        assert_stopped(&world, &task);
        world.set_availability(&node_of(&task), Availability::Active);
        world.settle();
        assert_eq!(world.images(&id), [if is_drained { "v1" } else { "v2" }]);
    }
}

#[test]
fn replacement_with_another_copy_of_the_volume_wins_once_it_has_a_node() {
    let (mut world, db, a) = database();
    world.withholds_provisional_stops = true;
    set_label(&mut world, &db, "start-empty");
    let task = started(&mut world, &db);
    world.node_down(&a);
    world.control();
    assert_eq!(world.active(&db)[0].status.state, TaskState::Assigned);
    world.node_up(&a);
    world.pass(2 * SECOND);
    world.control();
    world.settle();
    assert_stopped(&world, &task);
}

#[test]
#[should_panic(expected = "S47")]
fn invariant_catches_the_injected_bug() {
    let mut world = world(2);
    let id = world.create_service("web", 1, image("v1"));
    let task = started(&mut world, &id);
    world.node_down(&node_of(&task));
    let bugs = InjectedBugs { drop_lost_tasks: BugSwitch::ON, ..InjectedBugs::default() };
    let batch = reconcile_with_bugs(&world.snapshot(), [id], world.now, Budget::default(), bugs);
    world.apply(&batch.transaction).unwrap();
}

#[test]
#[should_panic(expected = "S60")]
fn invariant_catches_a_start_beside_an_awaited_task() {
    let mut world = world(2);
    let id = world.create_service("db", 1, image("v1"));
    let task = started(&mut world, &id);
    world.change_service(&id, |spec| drop(spec.labels.insert(model::OnNodeLoss::LABEL.into(), "wait".into())));
    world.node_down(&node_of(&task));
    world.run();
    let snapshot = world.snapshot();
    let mut next = Task::clone(snapshot.unplaced_tasks().next().expect("the replacement waits"));
    next.node_id = snapshot.nodes().map(|node| node.id.clone()).find(|node| *node != node_of(&task));
    (next.desired, next.status.state) = (TaskState::Running, TaskState::Assigned);
    let mut tx = store::Transaction::new(world.now);
    tx.update(next);
    world.apply(&tx).unwrap();
}
