//! Tests that when a node cannot start a task, the replacement is scheduled on another node.

use crate::common::*;
use model::*;
use std::sync::Arc;

/// Fails the task on one of two nodes, and returns whether its replacement is on the same node.
fn retries_on_same_node(spread_by_zone: bool, state: TaskState, exit_code: Option<i64>) -> bool {
    let mut world = World::with_nodes(2);
    for (node, zone) in world.node_ids().iter().zip(["a", "b"]) {
        world.change_node(node, |n| _ = n.spec.labels.insert("zone".into(), zone.into()));
    }
    let id = world.create_service_with("web", 2, image("v1"), |s| {
        let preferences = spread_by_zone.then(|| Preference::Spread("node.labels.zone".into())).into_iter().collect();
        Arc::make_mut(&mut s.task).placement = Some(Placement { preferences, ..Placement::default() });
    });
    world.control();
    let failed = world.tasks(&id)[0].clone();
    let container = (state == TaskState::Failed).then(|| ContainerStatus { exit_code, ..ContainerStatus::default() });
    world.set_status_with(&failed.id, state, |status| status.container = container);
    world.settle();
    world.running(&id).iter().find(|t| t.slot == failed.slot).unwrap().node_id == failed.node_id
}

#[test]
fn task_that_never_started_is_retried_on_another_node() {
    for spread_by_zone in [false, true] {
        assert!(!retries_on_same_node(spread_by_zone, TaskState::Rejected, None));
        assert!(!retries_on_same_node(spread_by_zone, TaskState::Failed, None));
    }
}

#[test]
fn one_crash_does_not_unbalance_the_service() {
    assert!(retries_on_same_node(false, TaskState::Failed, Some(1)));
}
