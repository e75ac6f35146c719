//! Tests that when a node cannot start a task, tasks go to other nodes and users learn the reason.

use crate::common::*;
use diagnostics::alerts::{AlertInputs, problems};
use diagnostics::why::explain_service;
use model::*;
use std::sync::Arc;
use swarmlite_control::start_fault;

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

fn report(world: &mut World, node: &NodeId, report: Option<StartFailures>) {
    world.change_node(node, |n| n.description.as_mut().unwrap().start_failures = report);
}

fn missing_chains(is_on_trial: bool) -> Option<StartFailures> {
    Some(StartFailures { cause: StartFault::Firewall, is_on_trial, services: Vec::new() })
}

fn running_on(world: &World, service: &ServiceId, node: &NodeId) -> usize {
    world.running(service).iter().filter(|t| t.node_id.as_ref() == Some(node)).count()
}

// Promise: node-failing
#[test]
fn failing_node_keeps_its_tasks_and_gets_no_new_ones() {
    for (mark, expected) in [(missing_chains(false), 0), (missing_chains(true), 2), (None, 2)] {
        let mut world = World::with_nodes(2);
        let node = world.node_ids().remove(0);
        let old = world.create_service("old", 2, image("v1"));
        world.settle();
        report(&mut world, &node, mark);
        let new = world.create_service("new", 4, image("v1"));
        world.settle();
        assert_eq!(world.running(&new).len(), 4);
        assert_eq!((running_on(&world, &old, &node), running_on(&world, &new, &node)), (1, expected));
    }
}

#[test]
fn failing_node_gets_the_tasks_that_fit_nowhere_else() {
    let mut world = World::with_nodes(2);
    let node = world.node_ids().remove(0);
    report(&mut world, &node, missing_chains(false));
    let global = world.create_service_with("global", 1, image("v1"), |s| s.mode = Mode::Global);
    let tied = world.create_service_with("tied", 1, image("v1"), |s| {
        let constraints = vec![format!("node.id=={node}").parse().unwrap()];
        Arc::make_mut(&mut s.task).placement = Some(Placement { constraints, ..Placement::default() });
    });
    world.settle();
    assert_eq!((running_on(&world, &global, &node), running_on(&world, &tied, &node)), (1, 1));
}

#[test]
fn unknown_cause_counts_only_if_the_services_run_elsewhere() {
    for (replicas, expected) in [(2, Some(StartFault::Unknown)), (0, None)] {
        let mut world = World::with_nodes(2);
        let node = world.node_ids().remove(0);
        let ids = [world.create_service("a", 2, image("v1")), world.create_service("b", replicas, image("v1"))];
        world.settle();
        let services = ids.iter().map(|id| (id.clone(), world.service(id).spec_version)).collect();
        report(&mut world, &node, Some(StartFailures { services, ..StartFailures::default() }));
        let snapshot = world.snapshot();
        assert_eq!(start_fault(&snapshot, snapshot.node(&node).unwrap()), expected);
    }
}

// Promise: node-failing
#[test]
fn alert_and_explanation_name_the_remedy() {
    let mut world = World::with_nodes(1);
    let node = world.node_ids().remove(0);
    world.change_node(&node, |n| n.description.as_mut().unwrap().hostname = "h1".into());
    report(&mut world, &node, missing_chains(false));
    let id = world.create_service("web", 1, image("v1"));
    world.control();
    let expected = "node h1 cannot start tasks: Docker's iptables chains are missing; run `systemctl restart docker` \
                    on that node, and avoid `flush ruleset` in /etc/nftables.conf";
    let snapshot = world.snapshot();
    let all = problems(&snapshot, &AlertInputs::default(), 60 * SECOND, world.now);
    let alert = all.iter().find(|c| c.key.kind == "node-failing").unwrap();
    assert_eq!((alert.key.subject.as_str(), alert.message(&snapshot, world.now).as_str()), ("h1", expected));
    let lines = explain_service(&snapshot, snapshot.service(&id).unwrap(), world.now).lines;
    assert!(lines.iter().any(|line| line == expected), "{lines:?}");
}

// Promise: internal-errors
#[test]
fn internal_error_raises_an_alert_at_once_even_on_a_drained_node() {
    let mut world = World::with_nodes(1);
    let node = world.node_ids().remove(0);
    world.change_node(&node, |n| {
        n.spec.availability = Availability::Drain;
        n.description.as_mut().unwrap().last_fault = Some("the daemon panicked at a.rs:7".into());
    });
    let snapshot = world.snapshot();
    let all = problems(&snapshot, &AlertInputs::default(), 60 * SECOND, world.now);
    let alert = all.iter().find(|c| c.key.kind == "node-failing").unwrap();
    assert!(alert.wait.is_zero() && alert.message(&snapshot, world.now).contains("the daemon panicked at a.rs:7"));
}
