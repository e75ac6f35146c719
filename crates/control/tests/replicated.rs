//! Tests of replicated services: creating tasks, scaling, and deleting tasks that are no longer needed. Each replica
//! occupies a numbered slot.
use crate::common::*;
use model::*;
use std::collections::{BTreeMap, BTreeSet};

fn slots(world: &World, id: &ServiceId) -> Vec<u64> {
    world.running(id).iter().map(|t| t.slot).collect()
}

// Promise: loops-commit
#[test]
fn hundred_replicas_are_placed_in_one_commit() {
    let mut world = World::with_nodes(10);
    let id = world.create_service("web", 100, image("nginx"));
    world.control();
    assert_eq!(world.commits, 1);
    let tasks = world.tasks(&id);
    assert_eq!(tasks.len(), 100);
    let mut per_node: BTreeMap<NodeId, usize> = BTreeMap::new();
    for task in &tasks {
        assert_eq!(task.status.state, TaskState::Assigned);
        assert_eq!(task.desired, TaskState::Running);
        assert_eq!(task.status.message, "scheduler assigned task to node");
        *per_node.entry(task.node_id.clone().unwrap()).or_default() += 1;
    }
    assert!(per_node.values().all(|n| *n == 10), "{per_node:?}");
    world.settle();
}

// Promise: limit-transaction
#[test]
fn large_plan_is_split_into_transactions() {
    let mut world = World::with_nodes(3);
    let id = world.create_service("web", 3_000, image("nginx"));
    world.control();
    assert!(world.commits > 1 && world.commits < 10, "{} commits", world.commits);
    let slots: BTreeSet<u64> = world.tasks(&id).iter().map(|t| t.slot).collect();
    assert_eq!(slots, (1..=3_000).collect());
}

#[test]
fn new_tasks_take_the_lowest_free_slots() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 4, image("nginx"));
    world.settle();
    assert_eq!(slots(&world, &id), [1, 2, 3, 4]);
    // Each node runs two tasks. Scaling down removes the second task from each node: slots 3 and 4.
    world.scale(&id, 2);
    world.settle();
    assert_eq!(slots(&world, &id), [1, 2]);
    world.scale(&id, 3);
    world.settle();
    assert_eq!(slots(&world, &id), [1, 2, 3]);
}

#[test]
fn scale_down_removes_stopped_slots_first() {
    let mut world = World::with_nodes(3);
    let id = world.create_service("web", 3, image("nginx"));
    world.settle();
    let first = world.tasks(&id)[0].clone();
    world.set_status(&first.id, TaskState::Failed);
    world.control();
    world.scale(&id, 2);
    world.settle();
    assert_eq!(slots(&world, &id), [2, 3]);
}

#[test]
fn scale_down_removes_from_fullest_node() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 3, image("nginx"));
    world.settle();
    world.add_node();
    world.scale(&id, 4);
    world.settle();
    assert_eq!(world.running(&id)[3].node_id.as_ref(), world.node_ids().last());
    world.scale(&id, 2);
    world.settle();
    let nodes: BTreeSet<_> = world.running(&id).iter().map(|t| t.node_id.clone()).collect();
    assert_eq!(nodes.len(), 2, "one copy stays on each node");
}

// Promise: L5
#[test]
fn removed_service_leaves_no_tasks() {
    let mut world = World::with_nodes(3);
    let id = world.create_service("web", 5, image("nginx"));
    world.settle();
    world.remove_service(&id);
    world.control();
    assert!(world.tasks(&id).iter().all(|t| t.desired == TaskState::Remove));
    assert_eq!(world.tasks(&id).len(), 5, "agents stop them first");
    world.settle();
    assert!(world.tasks(&id).is_empty());
}

#[test]
fn pending_tasks_are_deleted_with_their_service() {
    let mut world = World::with_nodes(0);
    let id = world.create_service("web", 2, image("nginx"));
    world.control();
    assert_eq!(world.tasks(&id)[0].status.err, "no suitable node");
    world.remove_service(&id);
    world.control();
    assert!(world.tasks(&id).is_empty());
}

#[test]
fn service_removal_does_not_wait_for_down_node() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 1, image("nginx"));
    world.settle();
    let node = world.node_ids()[0].clone();
    world.node_down(&node);
    world.control();
    world.remove_service(&id);
    world.control();
    assert!(world.tasks(&id).is_empty());
}

// Promise: S30
#[test]
fn history_is_bounded_per_slot() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 2, image("crash"));
    world.run_for(SECOND * 300);
    let mut per_slot: BTreeMap<u64, usize> = BTreeMap::new();
    world.tasks(&id).iter().for_each(|t| *per_slot.entry(t.slot).or_default() += 1);
    assert_eq!(per_slot, [(1, 5), (2, 5)].into());
}

#[test]
fn scaling_to_zero_and_back_reuses_no_id() {
    let mut world = World::with_nodes(2); // the invariant checker detects reused IDs
    let id = world.create_service("web", 3, image("nginx"));
    for replicas in [0, 3, 0, 2, 0, 3] {
        world.settle();
        world.scale(&id, replicas);
    }
    world.settle();
    assert_eq!(slots(&world, &id), [1, 2, 3]);
}

#[test]
fn stale_plan_conflicts_after_any_input_change() {
    type Change = fn(&mut World, &ServiceId);
    let table: [(&str, Change, Change); 6] = [
        ("the same plan was already applied", |_, _| {}, |w, _| w.control()),
        ("the service was changed", |_, _| {}, |w, id| w.scale(id, 4)),
        (
            "the service was changed and reconciled",
            |_, _| {},
            |w, id| {
                w.set_image(id, "v2");
                w.control();
            },
        ),
        ("the service was removed", |_, _| {}, |w, id| w.remove_service(id)),
        (
            "a node was drained",
            |_, _| {},
            |w, _| {
                let node = w.node_ids()[0].clone();
                w.set_availability(&node, Availability::Drain);
            },
        ),
        (
            "a node is back",
            |w, _| {
                w.settle();
                let node = w.node_ids()[0].clone();
                w.node_down(&node);
            },
            |w, _| {
                let node = w.node_ids()[0].clone();
                w.node_up(&node);
            },
        ),
    ];
    for (case, before, between) in table {
        let mut world = World::with_nodes(2);
        let id = world.create_service("web", 2, image("v1"));
        before(&mut world, &id);
        let stale_plan = world.plan();
        assert!(!stale_plan.is_empty(), "{case}");
        between(&mut world, &id);
        assert!(world.apply(&stale_plan).is_err(), "{case}");
    }
}

#[test]
fn task_stopped_with_its_engine_is_restarted() {
    let policy = RestartPolicy {
        condition: Some(RestartCondition::OnFailure),
        max_attempts: Some(1),
        ..RestartPolicy::default()
    };
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 1, with_policy(image("nginx"), policy));
    world.settle();
    for _ in 0..3 {
        let task = world.running(&id)[0].id.clone();
        world.set_status(&task, TaskState::Shutdown);
        world.settle();
        assert_eq!(world.running(&id).len(), 1);
    }
}
