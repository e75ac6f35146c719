//! Tests of the tasks that restart while an update is paused or blocked.

use crate::common::*;
use model::*;
use std::sync::Arc;

/// Creates a service with the image `v1` on two nodes, and pauses an update to an image that cannot be pulled.
fn paused(task: TaskSpec, configure: impl FnOnce(&mut ServiceSpec)) -> (World, ServiceId) {
    let mut world = World::with_nodes(2);
    let id = world.create_service_with("web", 2, task, configure);
    world.settle();
    pause(&mut world, &id, "reject");
    (world, id)
}

fn pause(world: &mut World, id: &ServiceId, image: &str) {
    world.set_image(id, image);
    world.run_for(SECOND * 60);
    assert_eq!(world.update_state(id).unwrap().0, UpdateState::Paused);
}

fn crash_all(world: &mut World, id: &ServiceId) {
    for task in world.running(id) {
        world.set_status(&task.id, TaskState::Failed);
    }
    world.change_leader();
    world.run_for(SECOND * 600);
}

#[test]
fn crashed_tasks_keep_the_spec_that_worked() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let (mut world, id) = paused(image("v1"), |s| s.update = Some(UpdateConfig { order, ..Default::default() }));
        // More crashes than the task history holds.
        for _ in 0..8 {
            crash_all(&mut world, &id);
            assert_eq!(world.images(&id), ["v1"; 2], "{order:?}");
        }
        assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Paused);
        world.set_image(&id, "v3");
        world.settle();
        assert_eq!(world.images(&id), ["v3"; 2], "{order:?}");
    }
}

#[test]
fn tasks_keep_their_spec_when_a_node_is_drained_or_lost() {
    for (is_global, is_drained) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut world, id) = paused(image("v1"), |s| {
            if is_global {
                s.mode = Mode::Global;
            }
        });
        for node in world.node_ids() {
            if is_drained {
                world.set_availability(&node, Availability::Drain)
            } else {
                world.node_down(&node)
            }
            world.run_for(SECOND * 60);
            if is_drained {
                world.set_availability(&node, Availability::Active)
            } else {
                world.node_up(&node)
            }
            world.run_for(SECOND * 60);
            assert_eq!(world.images(&id), ["v1"; 2], "global: {is_global}, drained: {is_drained}");
        }
    }
}

#[test]
fn repeated_spec_keeps_its_backoff_and_attempt_limit() {
    let policy = RestartPolicy { max_attempts: Some(2), ..Default::default() };
    let (mut world, id) = paused(with_policy(image("v1"), policy), |_| {});
    crash_all(&mut world, &id);
    assert!(world.running(&id).iter().all(|task| task.failures == 1));
    crash_all(&mut world, &id);
    assert_eq!(world.images(&id), ["v1"; 2]);
    crash_all(&mut world, &id);
    assert!(world.active(&id).is_empty());
}

#[test]
fn slot_does_not_go_back_after_the_new_spec_has_run() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 1, image("v1"));
    world.settle();
    pause(&mut world, &id, "crash");
    world.run_for(SECOND * 600);
    let version = world.service(&id).spec_version;
    assert!(world.tasks(&id).iter().filter(|task| task.should_run()).all(|task| task.spec_version == version));
}

fn constrain(world: &mut World, id: &ServiceId, text: &str) {
    world.change_service(id, |s| Arc::make_mut(&mut s.task).placement = Some(constraint(text)));
}

#[test]
fn old_version_obeys_a_constraint_that_did_not_replace_its_task() {
    for is_paused in [true, false] {
        let mut world = World::with_nodes(2);
        let id = world.create_service("web", 1, image("v1"));
        world.settle();
        let first = world.running(&id)[0].clone();
        let node = first.node_id.clone().unwrap();
        constrain(&mut world, &id, &format!("node.id=={node}"));
        world.settle();
        assert_eq!(world.running(&id)[0].id, first.id);

        let name = if is_paused { "reject" } else { "v2" };
        let memory = if is_paused { 0 } else { 1 << 40 };
        world.change_service(&id, |s| {
            let placement = s.task.placement.clone();
            s.task = Arc::new(TaskSpec { placement, ..with_reservation(image(name), 0, memory) });
        });
        world.run_for(SECOND * 60);
        assert_eq!(world.update_state(&id).unwrap().0 == UpdateState::Paused, is_paused);

        world.node_down(&node);
        world.run_for(SECOND * 600);
        assert!(world.tasks(&id).iter().all(|task| task.node_id.as_ref().is_none_or(|on| *on == node)), "{name}");
        world.node_up(&node);
        world.run_for(SECOND * 600);
        assert_eq!(world.images(&id), ["v1"], "{name}");
        assert_eq!(world.running(&id)[0].node_id, Some(node), "{name}");
    }
}

#[test]
fn old_version_ignores_a_constraint_that_its_node_does_not_meet() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 1, image("v1"));
    world.settle();
    constrain(&mut world, &id, "node.labels.missing==true");
    world.run_for(SECOND * 60);
    crash_all(&mut world, &id);
    assert_eq!(world.images(&id), ["v1"]);
}
