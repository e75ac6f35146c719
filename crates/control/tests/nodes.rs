//! Tests of task replacement. They cover restart policies and backoff after a task fails, and what happens to tasks
//! when their node is down, drained, paused or removed.
use crate::common::*;
use model::*;
use std::time::Duration;

// Promise: node-lost
#[test]
fn down_node_tasks_are_replaced_immediately() {
    let mut world = World::with_nodes(3);
    let id = world.create_service("web", 3, image("nginx"));
    world.settle();
    let lost = world.running(&id)[0].clone();
    let node = lost.node_id.clone().unwrap();
    world.node_down(&node);
    world.run();
    assert_eq!(world.running(&id).len(), 3, "without any delay");
    assert!(world.running(&id).iter().all(|t| t.node_id.as_ref() != Some(&node)));
    let old = world.snapshot().task(&lost.id).unwrap().clone();
    assert_eq!((old.desired, old.status.state), (TaskState::Shutdown, TaskState::Running));
    // When the node returns, its old task is stopped and no task moves back.
    world.node_up(&node);
    world.settle();
    assert_eq!(world.snapshot().task(&lost.id).unwrap().status.state, TaskState::Shutdown);
    assert!(world.running(&id).iter().all(|t| t.node_id.as_ref() != Some(&node)));
}

// Promise: node-lost
#[test]
fn down_node_tasks_are_orphaned_after_a_day() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 1, image("nginx"));
    world.settle();
    let lost = world.running(&id)[0].clone();
    let node = lost.node_id.as_ref().unwrap();
    world.node_down(node);
    let state = |w: &World| w.snapshot().task(&lost.id).unwrap().status.state;
    world.run_for(SECOND * 3600);
    // Editing the node does not restart the 24-hour timer.
    world.set_availability(node, Availability::Drain);
    world.run_for(SECOND * (23 * 3600 - 1));
    assert_eq!(state(&world), TaskState::Running);
    world.run_for(SECOND * 2);
    assert_eq!(state(&world), TaskState::Orphaned);
}

// Promise: node-drained
#[test]
fn drain_stops_tasks_before_replacements_run() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 2, image("nginx"));
    world.settle();
    let old = world.running(&id)[0].clone();
    let node = old.node_id.clone().unwrap();
    world.set_availability(&node, Availability::Drain);
    world.control();
    let new = world.active(&id).into_iter().find(|t| t.slot == old.slot && t.id != old.id).unwrap();
    assert_eq!((new.desired, new.run_after), (TaskState::Ready, None));
    assert_ne!(new.node_id.as_ref(), Some(&node));
    world.settle();
    assert_eq!(world.running(&id).len(), 2);
    assert_eq!(world.snapshot().tasks_on_node(&node).filter(|t| t.is_active()).count(), 0);
    // Once active again, the node takes new tasks, but existing tasks do not move back to it.
    world.set_availability(&node, Availability::Active);
    world.settle();
    assert_eq!(world.snapshot().tasks_on_node(&node).filter(|t| t.is_active()).count(), 0);
    world.scale(&id, 4);
    world.settle();
    assert_eq!(world.snapshot().tasks_on_node(&node).filter(|t| t.is_active()).count(), 2);
}

// Promise: restart-waits
#[test]
fn replacement_waits_out_grace_on_down_node() {
    let mut world = World::with_nodes(2);
    let mut spec = image("db");
    spec.container_mut().unwrap().stop_grace_period = Some(SECOND * 90);
    let id = world.create_service("db", 1, spec);
    world.settle();
    let node = world.running(&id)[0].node_id.clone().unwrap();
    // The agent does not respond. As long as the node is marked ready, the replacement waits for the agent to report
    // that the old task has stopped.
    world.offline.insert(node.clone());
    world.set_availability(&node, Availability::Drain);
    world.run_for(SECOND * 600);
    assert!(world.running(&id).is_empty());
    // The node is marked down long after the stop grace period ended, so the replacement starts immediately.
    world.node_down(&node);
    world.run();
    assert_eq!(world.running(&id).len(), 1);

    // Drain the task's new node too. This time the node goes down just after the stop request, so the replacement waits
    // until the grace period and a short margin have passed.
    let node = world.running(&id)[0].node_id.clone().unwrap();
    world.add_node();
    world.offline.insert(node.clone());
    world.set_availability(&node, Availability::Drain);
    world.run_for(SECOND * 5);
    world.node_down(&node);
    world.run_for(SECOND * 89);
    assert!(world.running(&id).is_empty());
    world.change_leader();
    world.run_for(SECOND * 2);
    assert_eq!(world.running(&id).len(), 1);
}

// Promise: node-drained
#[test]
fn paused_node_keeps_tasks_and_gets_no_more() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 2, image("nginx"));
    world.settle();
    let node = world.node_ids()[0].clone();
    world.set_availability(&node, Availability::Pause);
    world.scale(&id, 5);
    world.settle();
    assert_eq!(world.snapshot().tasks_on_node(&node).filter(|t| t.is_active()).count(), 1);
    assert_eq!(world.running(&id).len(), 5);
}

#[test]
fn removed_node_tasks_are_orphaned_and_replaced() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 1, image("nginx"));
    world.settle();
    let lost = world.running(&id)[0].clone();
    world.remove_node(lost.node_id.as_ref().unwrap());
    world.settle();
    assert_eq!(world.snapshot().task(&lost.id).unwrap().status.state, TaskState::Orphaned);
    assert_eq!(world.running(&id).len(), 1);
}

// Promise: restart-policy
#[test]
fn failed_task_restarts_after_default_delay() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 1, image("nginx"));
    world.settle();
    let old = world.running(&id)[0].clone();
    world.set_status(&old.id, TaskState::Failed);
    world.run();
    let new = world.active(&id)[0].clone();
    assert_eq!(
        (new.desired, new.status.state),
        (TaskState::Ready, TaskState::Ready),
        "the replacement is prepared during the delay"
    );
    assert_eq!(new.run_after, Some(world.now.plus(SECOND * 5)));
    assert_eq!(world.snapshot().task(&old.id).unwrap().desired, TaskState::Shutdown);
    world.run_for(SECOND * 4);
    assert!(world.running(&id).is_empty());
    world.run_for(SECOND);
    assert_eq!(world.running(&id)[0].id, new.id);
}

// Promise: restart-policy
#[test]
fn restart_policies_limit_restarts() {
    let policy = |condition, max_attempts, window: u64| RestartPolicy {
        condition: Some(condition),
        delay: Some(SECOND * 10),
        max_attempts: Some(max_attempts),
        window: Some(Duration::from_secs(window)),
    };
    use RestartCondition::{Any, None, OnFailure};
    // Each case is (policy, image, tasks created in ten minutes, whether a task is still active). `usize::MAX` means
    // that the restarts never stop.
    let table = [
        (policy(None, 0, 0), "crash", 1, false),
        (policy(None, 0, 0), "nginx", 1, true),
        (policy(OnFailure, 0, 0), "done", 1, false),
        (policy(OnFailure, 2, 0), "crash", 3, false),
        (policy(Any, 3, 0), "done", 4, false),
        (policy(Any, 3, 0), "reject", 4, false),
        // At most two failures fit into the 15-second window, so the limit of three attempts is never reached.
        (policy(Any, 3, 15), "crash", usize::MAX, true),
        (policy(Any, 0, 0), "crash", usize::MAX, true),
    ];
    for (policy, image_name, created, is_active) in table {
        let mut world = World::with_nodes(1);
        let task = with_policy(image(image_name), policy.clone());
        let id = world.create_service_with("web", 1, task, |s| s.backoff.on = false); // as in Docker
        world.run_for(SECOND * 600);
        let tasks = world.tasks(&id);
        assert_eq!(tasks.iter().any(|t| t.should_run()), is_active, "{policy:?} {image_name}");
        if created == usize::MAX {
            assert!(tasks.iter().all(|t| world.now.since(t.meta.created_at) < SECOND * 100), "{policy:?} {image_name}");
        } else {
            assert_eq!(tasks.len(), created, "{policy:?} {image_name}");
        }
        // A new leader does not reset the number of restart attempts.
        world.change_leader();
        world.control();
        assert_eq!(world.tasks(&id).len(), tasks.len());
    }
}

// Promise: restart-policy
#[test]
fn restart_delay_handles_leader_and_clock_change() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 1, image("nginx"));
    world.settle();
    let old = world.running(&id)[0].id.clone();
    world.set_status(&old, TaskState::Failed);
    world.run();
    world.pass(SECOND * 3);
    world.change_leader();
    world.run();
    assert!(world.running(&id).is_empty(), "the new leader keeps the delay");
    world.now = Timestamp(world.now.0 - 3_600_000_000_000);
    world.change_leader();
    world.run();
    assert_eq!(world.running(&id).len(), 1, "a clock set back by an hour does not extend the delay");
}

#[test]
fn update_revives_finished_slot() {
    let mut world = World::with_nodes(1);
    let none = RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() };
    let id = world.create_service("job", 2, with_policy(image("done"), none));
    world.settle();
    assert!(world.active(&id).is_empty());
    world.set_image(&id, "nginx");
    world.settle();
    assert_eq!(world.running(&id).len(), 2);
}

/// Returns the first `count` restart delays, in seconds, of a service whose task always fails.
fn restart_delays(world: &mut World, id: &ServiceId, count: usize) -> Vec<u64> {
    let mut delays: Vec<(TaskId, u64)> = Vec::new();
    while delays.len() < count {
        world.change_leader();
        world.run();
        let waiting = world.active(id)[0].clone();
        if let Some(at) = waiting.run_after.filter(|_| delays.iter().all(|(seen, _)| *seen != waiting.id)) {
            delays.push((waiting.id.clone(), at.since(waiting.meta.created_at).as_secs()));
        }
        world.now = world.next_event().expect("a restart is scheduled").max(world.now);
    }
    delays.into_iter().map(|(_, delay)| delay).collect()
}

// Promise: restart-pause
#[test]
fn restart_delay_grows_with_failures() {
    let seconds = Duration::from_secs;
    let on = |max| Backoff { on: true, max: seconds(max) };
    let off = Backoff { on: false, ..Backoff::default() };
    for (delay, backoff, expected) in [
        (5, Backoff::default(), [5, 10, 20, 40, 80, 160, 300, 300]),
        (5, on(30), [5, 10, 20, 30, 30, 30, 30, 30]),
        (5, off, [5; 8]),
        (600, Backoff::default(), [600; 8]), // longer than the maximum, so the policy's delay applies
    ] {
        for image_name in ["crash", "reject"] {
            let mut world = World::with_nodes(2);
            world.set_history_limit(1); // the failure count must survive pruning of the failed tasks
            let policy = RestartPolicy { delay: Some(seconds(delay)), ..RestartPolicy::default() };
            let id =
                world.create_service_with("web", 1, with_policy(image(image_name), policy), |s| s.backoff = backoff);
            assert_eq!(restart_delays(&mut world, &id, 8), expected, "{delay} {backoff:?} {image_name}");
        }
    }
}

// Promise: restart-pause
#[test]
fn backoff_resets_after_long_run_or_update() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 1, image("nginx"));
    let fail_after = |world: &mut World, ran: Duration| {
        world.settle();
        world.pass(ran);
        let task = world.running(&id)[0].id.clone();
        world.set_status(&task, TaskState::Failed);
        world.control();
        let next = world.active(&id)[0].clone();
        (next.run_after.map_or(0, |at| at.since(world.now).as_secs()), next.failures)
    };
    assert_eq!(fail_after(&mut world, SECOND * 3600), (5, 1));
    assert_eq!(fail_after(&mut world, SECOND), (10, 2));
    assert_eq!(fail_after(&mut world, SECOND * 59), (20, 3));
    assert_eq!(fail_after(&mut world, SECOND * 61), (5, 1));
    assert_eq!(fail_after(&mut world, SECOND), (10, 2));
    // A drain neither counts as a failure nor resets the count.
    let node = world.active(&id)[0].node_id.clone().unwrap();
    world.set_availability(&node, Availability::Drain);
    world.control();
    assert_eq!(world.active(&id)[0].failures, 2);
    world.settle();
    assert_eq!(fail_after(&mut world, SECOND), (20, 3));
    world.set_image(&id, "v2");
    assert_eq!(fail_after(&mut world, SECOND * 10), (5, 1));
    // A task that completes has not failed, so it restarts without backoff.
    world.set_image(&id, "done");
    world.run_for(SECOND * 300);
    assert!(world.tasks(&id).iter().all(|t| t.failures == 0 || t.spec.image_reference() != "done"));
}
