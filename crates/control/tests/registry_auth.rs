//! Tests of renewing a service's registry credentials.
use crate::common::*;
use model::*;
use swarmlite_control::change::registry_auth;

fn auth() -> RegistryAuth {
    RegistryAuth("new".into())
}

fn renew(world: &mut World, id: &ServiceId) {
    let tx = registry_auth::renew(&world.snapshot(), &world.service(id), &auth(), world.now).unwrap();
    world.apply(&tx).unwrap();
    world.settle();
}

#[test]
fn renewal_keeps_running_tasks_and_applies_to_replacements() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 1, image("web:1"));
    world.settle();
    world.scale(&id, 2);
    world.settle();
    let before = world.running(&id);
    renew(&mut world, &id);
    assert_eq!(world.running(&id), before);
    assert!(registry_auth::renew(&world.snapshot(), &world.service(&id), &auth(), world.now).unwrap().is_empty());
    for task in &before {
        world.set_status(&task.id, TaskState::Failed);
    }
    world.settle();
    let renewed = world.running(&id).iter().filter(|task| task.spec.registry_auth() == Some(&auth())).count();
    assert_eq!((renewed, world.update_state(&id)), (2, None));
    assert_eq!(world.service(&id).previous_spec.unwrap().task.registry_auth(), Some(&auth()));
}

#[test]
fn rollback_target_is_renewed_only_in_the_same_repository() {
    for (next, expected) in [("one.example:5000/web:2", Some(auth())), ("one.example:5001/web", None)] {
        let mut world = World::with_nodes(1);
        let id = world.create_service("web", 1, image("one.example:5000/web"));
        world.settle();
        world.set_image(&id, next);
        world.settle();
        let before = world.service(&id);
        renew(&mut world, &id);
        let after = world.service(&id);
        let target = after.previous_spec.unwrap().task;
        assert_eq!((target.image_reference(), target.registry_auth()), ("one.example:5000/web", expected.as_ref()));
        assert_eq!(after.update_status, before.update_status);
    }
}

#[test]
fn renewal_does_not_rerun_a_one_shot_task() {
    let mut world = World::with_nodes(1);
    let policy = RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() };
    let id = world.create_service("setup", 1, with_policy(image("done"), policy));
    world.settle();
    world.scale(&id, 2);
    world.settle();
    let before = world.tasks(&id);
    renew(&mut world, &id);
    assert_eq!(world.tasks(&id), before);
}

#[test]
fn renewal_does_not_rerun_completed_job() {
    let mut world = World::with_nodes(1);
    let id = world.create_service_with("migrate", 1, image("web:1"), |spec| spec.mode = Mode::GlobalJob);
    world.run();
    let task = world.running(&id)[0].id.clone();
    world.set_status(&task, TaskState::Complete);
    world.settle();
    let before = world.tasks(&id);
    renew(&mut world, &id);
    assert_eq!(world.tasks(&id), before);
}
