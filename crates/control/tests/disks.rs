//! Tests of disk space protection: task placement when a node's disk is nearly full, and default log rotation.

use crate::common::*;
use model::*;
use std::sync::Arc;
use std::time::Duration;

fn set_full(world: &mut World, node: &NodeId, is_full: bool) {
    world.change_node(node, |n| n.description.as_mut().unwrap().is_disk_full = is_full);
}

#[test]
fn tasks_wait_for_a_node_with_disk_space() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    nodes.iter().for_each(|node| set_full(&mut world, node, true));
    let id = world.create_service_with("web", 2, image("v1"), |_| {});
    world.settle();
    assert_eq!(world.tasks(&id)[0].status.err, "no suitable node (disk nearly full on 2 nodes)");
    set_full(&mut world, &nodes[1], false);
    world.settle();
    assert_eq!(world.running(&id).iter().filter(|t| t.node_id.as_ref() == Some(&nodes[1])).count(), 2);
}

#[test]
fn failed_task_restarts_on_its_full_node_only_if_no_other_fits() {
    for other_is_full in [true, false] {
        let mut world = World::with_nodes(2);
        let id = world.create_service("web", 1, image("v1"));
        world.settle();
        let failed = world.running(&id)[0].clone();
        for node in world.node_ids() {
            set_full(&mut world, &node, other_is_full || failed.node_id.as_ref() == Some(&node));
        }
        world.set_status(&failed.id, TaskState::Failed);
        world.run_for(Duration::from_secs(60));
        assert_eq!(world.running(&id)[0].node_id == failed.node_id, other_is_full);
    }
}

#[test]
fn update_completes_on_a_full_node() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut world = World::with_nodes(1);
        let id = world.create_service_with("web", 1, image("v1"), |s| {
            s.update = Some(UpdateConfig { order, ..UpdateConfig::default() });
        });
        world.settle();
        let node = world.node_ids()[0].clone();
        set_full(&mut world, &node, true);
        world.set_image(&id, "v2");
        world.run_for(Duration::from_secs(60));
        assert_eq!(world.images(&id), ["v2"], "{order:?}");
    }
}

#[test]
fn global_task_runs_on_a_full_node() {
    let mut world = World::with_nodes(1);
    let node = world.node_ids()[0].clone();
    set_full(&mut world, &node, true);
    let id = world.create_service_with("web", 1, image("v1"), |s| s.mode = Mode::Global);
    world.settle();
    assert_eq!(world.running(&id).len(), 1);
}

#[test]
fn json_logs_are_rotated_unless_they_have_a_size_limit() {
    let driver = |name: &str, option: Option<&str>| {
        Some(LogDriver { name: name.into(), options: option.map(|key| (key.into(), "1".into())).into_iter().collect() })
    };
    for (is_new_swarm, of_swarm, of_service, rotates) in [
        (true, None, None, true),
        (false, None, None, false),
        (true, driver("json-file", None), None, true),
        (true, driver("syslog", None), driver("json-file", None), true),
        (true, None, driver("json-file", Some("max-size")), false),
        (true, None, driver("syslog", None), false),
    ] {
        let mut world = World::with_nodes(1);
        world.change_cluster(|c| (c.spec.limits_disk_use, c.spec.task_log_driver) = (is_new_swarm, of_swarm.clone()));
        let id = world.create_service_with("web", 1, image("v1"), |s| {
            Arc::make_mut(&mut s.task).log_driver.clone_from(&of_service);
        });
        world.control();
        assert_eq!(world.tasks(&id)[0].inherited.as_ref().is_some_and(|i| i.rotates_logs), rotates);
    }
}
