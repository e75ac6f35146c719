//! Tests of rolling updates and rollbacks.
use crate::common::*;
use model::*;
use std::sync::Arc;
use std::time::Duration;

fn config(f: impl FnOnce(&mut UpdateConfig)) -> Option<UpdateConfig> {
    let mut config = UpdateConfig::default();
    f(&mut config);
    Some(config)
}

fn count(world: &World, id: &ServiceId, image: &str) -> usize {
    world.images(id).iter().filter(|i| *i == image).count()
}

/// Runs the cluster for the given time. Returns the observed task counts as (minimum running, maximum running, maximum
/// starting).
fn watch(world: &mut World, id: &ServiceId, until: Duration) -> (usize, usize, usize) {
    let end = world.now.plus(until);
    let (mut fewest, mut most, mut in_flight) = (usize::MAX, 0, 0);
    while world.now < end {
        world.control();
        world.agents();
        let running = world.running(id).len();
        let waiting = world.active(id).iter().filter(|t| t.status.state != TaskState::Running).count();
        (fewest, most, in_flight) = (fewest.min(running), most.max(running), in_flight.max(waiting));
        world.pass(Duration::from_millis(100));
    }
    (fewest, most, in_flight)
}

// Promise: update-policy
#[test]
fn update_replaces_one_task_at_a_time() {
    let mut world = World::with_nodes(3);
    let id = world.create_service("web", 4, image("v1"));
    world.settle();
    assert_eq!(world.update_state(&id), None, "creating a service is not an update");
    world.set_image(&id, "v2");
    world.control();
    assert_eq!(world.update_state(&id), Some((UpdateState::Updating, "update in progress".into())));
    let (fewest, most, in_flight) = watch(&mut world, &id, SECOND * 5);
    assert_eq!((fewest, most, in_flight), (3, 4, 1));
    assert_eq!(count(&world, &id, "v2"), 4);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Updating, "the last task is still being monitored");
    world.settle();
    assert_eq!(world.update_state(&id), Some((UpdateState::Completed, "update completed".into())));
    assert!(world.service(&id).update_status.unwrap().completed_at.is_some());
}

#[test]
fn parallelism_and_delay_are_honored() {
    let mut world = World::with_nodes(3);
    let id = world.create_service_with("web", 6, image("v1"), |s| {
        s.update = config(|c| (c.parallelism, c.delay) = (2, SECOND * 20));
    });
    world.settle();
    world.set_image(&id, "v2");
    assert_eq!(watch(&mut world, &id, SECOND * 10), (4, 6, 2));
    assert_eq!(count(&world, &id, "v2"), 2);
    watch(&mut world, &id, SECOND * 20);
    assert_eq!(count(&world, &id, "v2"), 4);
    watch(&mut world, &id, SECOND * 20);
    assert_eq!(count(&world, &id, "v2"), 6);
    // A parallelism of 0 replaces all tasks concurrently.
    world.change_service(&id, |s| {
        s.update = config(|c| c.parallelism = 0);
        Arc::make_mut(&mut s.task).container_mut().unwrap().image = "v3".into();
    });
    assert_eq!(watch(&mut world, &id, SECOND * 2), (0, 6, 6));
    assert_eq!(count(&world, &id, "v3"), 6);
}

#[test]
fn only_force_replaces_unchanged_tasks() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 2, image("v1"));
    world.settle();
    let before = world.running(&id);
    world.change_service(&id, |s| drop(s.labels.insert("colour".into(), "blue".into())));
    world.settle();
    assert_eq!(world.running(&id), before);
    assert_eq!(world.update_state(&id), None);
    world.change_service(&id, |s| Arc::make_mut(&mut s.task).force_update += 1);
    world.settle();
    assert!(world.running(&id).iter().all(|t| before.iter().all(|b| b.id != t.id)));
}

#[test]
fn host_port_change_replaces_tasks() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 2, image("v1"));
    world.settle();
    world.change_service(&id, |s| s.endpoint = Some(host_port(8080)));
    world.settle();
    assert!(world.running(&id).iter().all(|t| t.host_ports.len() == 1));
}

#[test]
fn failing_update_pauses() {
    // Each case is (bad image, old tasks left running). If the new task is rejected, all four old tasks keep running.
    // If the new task runs and then ends, it has already replaced one old task. The failure then pauses the update
    // before the next old task is stopped.
    for (bad, left) in [("crash", 3), ("reject", 4), ("done", 3)] {
        let mut world = World::with_nodes(3);
        let id = world.create_service("web", 4, image("v1"));
        world.settle();
        world.set_image(&id, bad);
        world.run_for(SECOND * 60);
        let (state, message) = world.update_state(&id).unwrap();
        assert_eq!(state, UpdateState::Paused, "{bad}");
        let failed = message.strip_prefix("update paused due to failure or early termination of task ").unwrap();
        assert_eq!(failed.len(), 25);
        assert_eq!(count(&world, &id, "v1"), left, "{bad}");
        world.change_leader();
        world.run_for(SECOND * 60);
        assert_eq!(count(&world, &id, "v1"), left, "a new leader leaves it paused");
        // A new spec resumes the paused update.
        world.set_image(&id, "v3");
        world.settle();
        assert_eq!(world.images(&id), ["v3"; 4]);
        assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Completed);
    }
}

#[test]
fn failure_after_monitor_period_does_not_pause() {
    let mut world = World::with_nodes(3);
    let id = world.create_service_with("web", 3, image("v1"), |s| s.update = config(|c| c.delay = SECOND * 30));
    world.settle();
    world.set_image(&id, "v2");
    world.run_for(SECOND * 20);
    let new = world.running(&id).into_iter().find(|t| t.spec.image_reference() == "v2").unwrap();
    world.set_status(&new.id, TaskState::Failed);
    world.run_for(SECOND * 6);
    // The failed task is replaced by an ordinary restart. A failure of that replacement does not count against the
    // update either.
    let restarted = world.running(&id).into_iter().find(|t| t.slot == new.slot).unwrap();
    world.set_status(&restarted.id, TaskState::Failed);
    world.settle();
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Completed);
    assert_eq!(world.images(&id), ["v2"; 3]);
}

#[test]
fn monitor_period_ignores_node_clock_skew() {
    for ahead in [Duration::from_millis(50), SECOND * 30] {
        let mut world = World::with_nodes(1);
        let id = world.create_service("web", 1, image("v1"));
        world.settle();
        world.set_image(&id, "v2");
        world.run();
        let (new, ran) = (world.running(&id)[0].id.clone(), world.now.plus(ahead));
        world.set_status_with(&new, TaskState::Running, |status| status.running_at = Some(ran));
        world.run();
        assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Updating, "{ahead:?}");
        world.run_for(SECOND * 6);
        assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Completed, "{ahead:?}");
    }
}

#[test]
fn failure_ratio_and_continue_tolerate_failures() {
    let mut world = World::with_nodes(3);
    let id = world.create_service_with("web", 3, image("v1"), |s| {
        s.update = config(|c| c.failure_action = FailureAction::Continue);
    });
    world.settle();
    world.set_image(&id, "crash");
    world.run_for(SECOND * 60);
    assert!(world.active(&id).iter().all(|t| t.spec.image_reference() == "crash"));
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Completed);

    let mut world = World::with_nodes(3);
    let id = world.create_service_with("web", 4, image("v1"), |s| {
        s.update = config(|c| c.max_failure_ratio_ppm = 250_000);
    });
    world.settle();
    world.set_image(&id, "v2");
    world.run();
    let new = world.running(&id).into_iter().find(|t| t.spec.image_reference() == "v2").unwrap();
    world.set_status(&new.id, TaskState::Failed);
    world.settle();
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Completed, "one failure in four is tolerated");
}

#[test]
fn failing_update_rolls_back_if_configured() {
    let mut world = World::with_nodes(3);
    let id = world.create_service_with("web", 4, image("v1"), |s| {
        s.update = config(|c| c.failure_action = FailureAction::Rollback);
    });
    world.settle();
    world.set_image(&id, "crash");
    world.run();
    let (state, message) = world.update_state(&id).unwrap();
    assert_eq!(state, UpdateState::RollbackStarted);
    assert!(message.starts_with("update rolled back due to failure or early termination of task "), "{message}");
    world.settle();
    assert_eq!(world.update_state(&id), Some((UpdateState::RollbackCompleted, "rollback completed".into())));
    assert_eq!(world.images(&id), ["v1"; 4]);
    assert_eq!(world.service(&id).spec.task.image_reference(), "v1");
}

#[test]
fn rollback_respects_current_host_policy() {
    let mut world = World::with_nodes(2);
    let mut spec = image("v1");
    spec.container_mut().unwrap().host_access.privileged = true;
    let id = world.create_service_with("web", 2, spec, |s| {
        s.update = config(|c| c.failure_action = FailureAction::Rollback);
    });
    world.settle();
    world.change_service(&id, |s| {
        let container = Arc::make_mut(&mut s.task).container_mut().unwrap();
        (container.image, container.host_access.privileged) = ("crash".into(), false);
    });
    world.run_for(SECOND * 60);
    let (state, message) = world.update_state(&id).unwrap();
    assert_eq!(state, UpdateState::Paused, "{message}");
    assert!(!world.service(&id).spec.task.container().unwrap().host_access.privileged);
}

// Promise: loops-stateless
#[test]
fn update_survives_leader_change_at_every_step() {
    let mut world = World::with_nodes(3);
    let id = world.create_service("web", 5, image("v1"));
    world.settle();
    world.set_image(&id, "v2");
    let mut created = 0;
    for _ in 0..200 {
        world.change_leader();
        world.control();
        world.agents();
        created = created.max(world.tasks(&id).len());
        assert!(world.running(&id).len() >= 4);
    }
    assert_eq!(world.images(&id), ["v2"; 5]);
    assert_eq!(world.tasks(&id).len(), 10, "each slot was replaced once: no leader started over");
    world.settle();
}

#[test]
fn update_follows_concurrent_spec_changes() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 4, image("v1"));
    world.settle();
    world.set_image(&id, "v2");
    world.control();
    world.agents();
    world.set_image(&id, "v3");
    world.control();
    world.scale(&id, 6);
    world.settle();
    assert_eq!(world.images(&id), ["v3"; 6]);
    world.set_image(&id, "v4");
    world.control();
    world.set_image(&id, "v3"); // revert before the update gets far
    world.settle();
    assert_eq!(world.images(&id), ["v3"; 6]);
}

#[test]
fn update_replaces_unschedulable_tasks() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 3, with_reservation(image("v1"), 64_000_000_000, 0));
    world.run();
    assert!(world.running(&id).is_empty());
    // The update waits for tasks that cannot be scheduled, but only up to a timeout.
    world.change_service(&id, |s| Arc::make_mut(&mut s.task).force_update += 1);
    world.run();
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Updating);
    world.run_for(limits::UPDATE_SCHEDULING_TIMEOUT);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Completed);
    world.change_service(&id, |s| Arc::make_mut(&mut s.task).resources = None);
    world.settle();
    assert_eq!(world.running(&id).len(), 3);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Completed);
    assert_eq!(world.tasks(&id).len(), 3, "tasks that were never assigned are deleted");
}

#[test]
fn start_first_keeps_all_replicas_running() {
    let mut world = World::with_nodes(2);
    let start_first = |s: &mut ServiceSpec| s.update = config(|c| c.order = UpdateOrder::StartFirst);
    let id = world.create_service_with("web", 3, image("v1"), start_first);
    world.settle();
    world.set_image(&id, "v2");
    let (fewest, most, _) = watch(&mut world, &id, SECOND * 10);
    assert_eq!((fewest, most), (3, 4));
    world.settle();
    assert_eq!(world.images(&id), ["v2"; 3]);
    // A failed replacement leaves the old task running.
    world.set_image(&id, "reject");
    world.run_for(SECOND * 60);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Paused);
    assert_eq!(count(&world, &id, "v2"), 3);
    // The spec changes again during the update.
    world.set_image(&id, "v3");
    world.control();
    world.set_image(&id, "v4");
    world.settle();
    assert_eq!(world.images(&id), ["v4"; 3]);
}

#[test]
fn start_first_backs_off_after_late_failure() {
    let mut world = World::with_nodes(1);
    let id = world.create_service_with("web", 1, image("v1"), |s| {
        s.update = config(|c| (c.order, c.failure_action) = (UpdateOrder::StartFirst, FailureAction::Continue));
    });
    world.settle();
    world.set_image(&id, "reject");
    world.control();
    // The new task runs for longer than its monitoring period before it fails. The test does not run the control loops
    // in between, so they never see the new task running and do not stop the old one.
    let first = world.active(&id).into_iter().find(|t| t.spec.image_reference() == "reject").unwrap();
    world.set_status(&first.id, TaskState::Running);
    world.pass(SECOND * 10);
    world.set_status(&first.id, TaskState::Failed);
    let attempts = |world: &World| world.tasks(&id).iter().filter(|t| t.spec.image_reference() == "reject").count();
    world.run_for(SECOND * 9);
    assert_eq!(attempts(&world), 2, "after two failures the delay is 10 s");
    world.run_for(SECOND * 2);
    assert_eq!(attempts(&world), 3);
    assert_eq!(world.images(&id), ["v1"]);
}

#[test]
fn node_failure_does_not_stop_update() {
    let mut world = World::with_nodes(3);
    let id = world.create_service("web", 6, image("v1"));
    world.settle();
    world.set_image(&id, "v2");
    world.control();
    world.agents();
    let node = world.node_ids()[1].clone();
    world.node_down(&node);
    world.settle();
    assert_eq!(world.images(&id), ["v2"; 6]);
    world.node_up(&node);
    world.settle();
}

// Promise: loops-stateless
#[test]
fn zero_history_still_detects_failures() {
    // The update tolerates two failures among its four tasks, and counts them from the failed tasks in the store. Those
    // tasks must therefore be kept during the update, even with a history limit of 0.
    for history in [0, 1, 5] {
        let mut world = World::with_nodes(3);
        world.set_history_limit(history);
        let id = world.create_service_with("web", 4, image("v1"), |s| {
            s.update = config(|c| (c.max_failure_ratio_ppm, c.failure_action) = (500_000, FailureAction::Rollback));
        });
        world.settle();
        world.set_image(&id, "crash");
        world.settle();
        let (state, _) = world.update_state(&id).unwrap();
        assert_eq!((state, count(&world, &id, "v1")), (UpdateState::RollbackCompleted, 4), "history {history}");
    }
}

// Promise: update-watch
#[test]
fn last_task_is_monitored_beyond_the_delay() {
    // Each case is (delay, monitor, run time of the last task before it fails, whether the failure counts).
    for (delay, monitor, age, counts) in [
        (0, 5, 4, true),
        (0, 5, 6, false),
        (20, 5, 19, true),
        (20, 5, 20, true),
        (20, 5, 22, false),
        (5, 20, 19, true),
        (5, 20, 21, false),
    ] {
        let seconds = Duration::from_secs;
        let mut world = World::with_nodes(1);
        let id = world.create_service_with("web", 1, image("v1"), |s| {
            s.update = config(|c| (c.delay, c.monitor) = (seconds(delay), Some(seconds(monitor))));
        });
        world.settle();
        world.set_image(&id, &format!("crash/{age}s"));
        world.run_for(seconds(60));
        let expected = if counts { UpdateState::Paused } else { UpdateState::Completed };
        assert_eq!(world.update_state(&id).unwrap().0, expected, "{delay} {monitor} {age}");
    }
}

// Promise: loops-stateless
#[test]
fn update_outcome_ignores_leader_changes() {
    let outcome = |image_after: &str, action, order, change_at: usize| {
        let mut world = World::with_nodes(3);
        let id = world.create_service_with("web", 4, image("v1"), |s| {
            s.update = config(|c| (c.parallelism, c.failure_action, c.order) = (2, action, order));
            s.rollback = config(|c| c.order = order);
        });
        world.settle();
        world.set_image(&id, image_after);
        for step in 0..120 {
            if step == change_at {
                world.change_leader();
                world.pass(Duration::from_millis(300)); // the election takes this long
            }
            world.control();
            world.agents();
            world.pass(Duration::from_millis(200));
        }
        let left = |t: &Task| (t.slot, t.spec.image_reference().to_owned(), t.spec_version);
        let active: Vec<_> = world.active(&id).iter().map(|t| left(t)).collect();
        let service = world.service(&id);
        (
            world.update_state(&id).unwrap().0,
            active,
            service.spec.task.image_reference().to_owned(),
            service.spec_version,
        )
    };
    for image_after in ["v2", "reject"] {
        for action in [FailureAction::Pause, FailureAction::Rollback] {
            for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
                let undisturbed = outcome(image_after, action, order, usize::MAX);
                for change_at in 0..60 {
                    let disturbed = outcome(image_after, action, order, change_at);
                    assert_eq!(disturbed, undisturbed, "{image_after} {action:?} {order:?}, at step {change_at}");
                }
            }
        }
    }
}

// Promise: update-same
#[test]
fn equivalent_spec_replaces_no_task() {
    let mut world = World::with_nodes(2);
    let two_ports = |first: u16, second: u16| {
        let ports = [first, second].into_iter().flat_map(|port| host_port(port).ports).collect();
        Some(EndpointSpec { mode: EndpointMode::Vip, ports })
    };
    let id = world.create_service_with("web", 2, image("nginx"), |s| s.endpoint = two_ports(80, 81));
    world.settle();
    let tasks = |world: &World| -> Vec<TaskId> { world.tasks(&id).iter().map(|t| t.id.clone()).collect() };
    let before = tasks(&world);
    let explicit_defaults: [fn(&mut TaskSpec); 4] = [
        |t| t.container_mut().unwrap().stop_grace_period = Some(SECOND * 10),
        |t| t.resources = Some(ResourceRequirements::default()),
        |t| t.restart = Some(RestartPolicy { delay: Some(SECOND * 5), ..RestartPolicy::default() }),
        |t| t.container_mut().unwrap().image = "nginx:latest".into(),
    ];
    for set_default in explicit_defaults {
        world.change_service(&id, |s| set_default(Arc::make_mut(&mut s.task)));
        world.settle();
        assert_eq!((tasks(&world), world.update_state(&id)), (before.clone(), None));
    }
    world.change_service(&id, |s| s.endpoint = two_ports(81, 80));
    world.settle();
    assert_eq!(tasks(&world), before);
    let stored = world.service(&id).spec.task.container().unwrap().stop_grace_period;
    assert_eq!(stored, Some(SECOND * 10), "the spec keeps the value that the user set");
    world.change_service(&id, |s| s.endpoint = two_ports(81, 82));
    world.settle();
    assert!(world.running(&id).iter().all(|t| !before.contains(&t.id)), "a different port replaces the tasks");
}
