//! Tests the lifecycle that Compose users expect: setup services, interruptions and the conditions of dependencies.
use crate::common::*;
use model::*;
use swarmlite_control::unmet_dependency;

fn compose_service(world: &mut World, name: &str, edit: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
    let id = world.create_service_with("app", 1, TaskSpec { restart: None, ..image(name) }, edit);
    world.edit_service(&id, |service| service.progress.data.is_compose = true);
    id
}

fn on_failure(name: &str, max_attempts: Option<u64>) -> TaskSpec {
    let condition = Some(RestartCondition::OnFailure);
    with_policy(image(name), RestartPolicy { condition, max_attempts, ..RestartPolicy::default() })
}

#[test]
fn finished_service_stays_finished() {
    let mut world = World::with_nodes(2);
    let id = compose_service(&mut world, "done/2s", |_| {});
    world.run_for(SECOND * 30);
    let node = world.tasks(&id)[0].node_id.clone().unwrap();
    world.set_availability(&node, Availability::Drain);
    world.run_for(SECOND * 30);
    world.node_down(&node);
    world.change_leader();
    world.run_for(SECOND * 30);
    assert_eq!(world.tasks(&id).len(), 1);
}

#[test]
fn crash_port_or_policy_restarts_a_compose_service() {
    for (name, has_port, has_policy) in [("crash/2s", false, false), ("done/2s", true, false), ("done/2s", false, true)]
    {
        let mut world = World::with_nodes(1);
        let id = compose_service(&mut world, name, |spec| {
            spec.endpoint = has_port.then(|| host_port(80));
            std::sync::Arc::make_mut(&mut spec.task).restart = has_policy.then(RestartPolicy::default);
        });
        world.run_for(SECOND * 30);
        assert!(world.tasks(&id).len() > 1, "{name} {has_port} {has_policy}");
    }
}

#[test]
fn finished_task_fails_no_update_in_a_stack() {
    for (is_in_stack, expected) in [(true, UpdateState::Completed), (false, UpdateState::Paused)] {
        let mut world = World::with_nodes(1);
        let id = world.create_service_with("seed", 2, on_failure("done/1s", None), |spec| {
            spec.labels.extend(is_in_stack.then(|| (STACK_LABEL.to_owned(), "shop".to_owned())));
        });
        world.run_for(SECOND * 30);
        world.set_image(&id, "done/2s");
        world.run_for(SECOND * 30);
        assert_eq!(world.update_state(&id).unwrap().0, expected);
    }
}

#[test]
fn interruption_uses_no_restart_attempt() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 1, on_failure("v1", Some(1)));
    for cause in [TaskCause::Interrupted, TaskCause::Interrupted, TaskCause::Other, TaskCause::Other] {
        world.run_for(SECOND * 30);
        let task = world.running(&id)[0].id.clone();
        world.set_status_with(&task, TaskState::Failed, |status| status.cause = Some(cause));
    }
    world.run_for(SECOND * 30);
    assert!(world.active(&id).is_empty());
}

#[test]
fn start_rules_relax_the_wait_for_a_dependency() {
    let mut world = World::with_nodes(1);
    let db = world.create_service("db", 1, image("v1"));
    world.control();
    let (task, name) = (world.tasks(&db)[0].id.clone(), world.service(&db).spec.name);
    let started = StartRules { started: [name.clone()].into(), ..StartRules::default() };
    let optional = StartRules { optional: [name.clone()].into(), ..StartRules::default() };
    let are_met = |world: &World| {
        [None, Some(&started), Some(&optional)].map(|rules| {
            let mut web = testing::service("web");
            web.spec.after.insert(name.clone(), DependencyCondition::Running);
            web.progress.start_rules = rules.cloned().map(Box::new);
            unmet_dependency(&world.snapshot(), &web).is_none()
        })
    };
    assert_eq!(are_met(&world), [false, false, false]);
    world.set_status_with(&task, TaskState::Starting, |status| status.container.get_or_insert_default().pid = 7);
    assert_eq!(are_met(&world), [false, true, false]);
    world.set_status(&task, TaskState::Failed);
    assert_eq!(are_met(&world), [false, true, true]);
}
