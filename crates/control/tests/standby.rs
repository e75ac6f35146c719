//! Tests that an update pulls the new image before stopping the old task. To do so, the update creates the replacement
//! task early but holds it back from starting. Such a task is called a standby.

use crate::common::*;
use model::*;
use std::sync::Arc;

const GIB: i64 = 1 << 30;

type SpecChange = fn(&mut ServiceSpec);

/// Returns variants of a service with one replica. In most of them, the old and the new task compete for a port, a
/// reservation or the replica limit of the only node.
fn variants() -> Vec<(&'static str, SpecChange)> {
    vec![
        ("plain", |_| {}),
        ("global", |s| s.mode = Mode::Global),
        ("host port", |s| s.endpoint = Some(host_port(80))),
        ("global with a host port", |s| (s.mode, s.endpoint) = (Mode::Global, Some(host_port(80)))),
        ("whole node", |s| s.task = Arc::new(with_reservation(image("v1"), 4_000_000_000, 8 * GIB))),
        ("one per node", one_per_node),
        ("the only GPU", |s| {
            let generic = vec![GenericRequest { kind: "gpu".into(), amount: 1 }];
            Arc::make_mut(&mut s.task).resources = Some(ResourceRequirements { generic, ..Default::default() });
        }),
    ]
}

fn one_per_node(spec: &mut ServiceSpec) {
    Arc::make_mut(&mut spec.task).placement = Some(Placement { max_replicas: 1, ..Placement::default() });
}

/// Runs `check` with a running service of each variant, in both update orders.
fn for_each_variant(check: impl Fn(&mut World, &ServiceId, &str)) {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        for (name, vary) in variants() {
            let mut world = World::with_nodes(1);
            let gpu = GenericResource::Discrete { kind: "gpu".into(), amount: 1 };
            world.change_node(&world.node_ids()[0], |n| n.description.as_mut().unwrap().generic = vec![gpu]);
            let id = world.create_service_with("web", 1, image("v1"), |s| {
                vary(s);
                s.update = Some(UpdateConfig { order, ..UpdateConfig::default() });
            });
            world.settle();
            check(&mut world, &id, &format!("{name}, {order:?}"));
        }
    }
}

fn state(world: &World, id: &ServiceId) -> UpdateState {
    world.update_state(id).unwrap().0
}

fn standbys(world: &World, id: &ServiceId) -> Vec<Arc<Task>> {
    world.active(id).into_iter().filter(|t| t.is_held_back()).collect()
}

// Promise: update-pull-first
#[test]
fn old_task_runs_until_the_image_is_pulled() {
    for_each_variant(|world, id, name| {
        world.set_image(id, "slow/600s");
        world.run_for(SECOND * 590);
        assert_eq!(world.images(id), ["v1"], "{name}");
        world.change_leader();
        world.settle();
        assert_eq!(world.images(id), ["slow/600s"], "{name}");
        assert_eq!((world.tasks(id).len(), state(world, id)), (2, UpdateState::Completed), "{name}");
    });
}

// Promise: update-pull-first
#[test]
fn missing_image_pauses_the_update_and_keeps_the_old_task() {
    for_each_variant(|world, id, name| {
        let old = world.running(id);
        world.set_image(id, "reject");
        world.run_for(SECOND * 600);
        assert_eq!((world.running(id), state(world, id)), (old, UpdateState::Paused), "{name}");
        world.set_image(id, "v2");
        world.run_for(SECOND * 60);
        assert_eq!(world.images(id), ["v2"], "{name}");
    });
}

#[test]
fn rollback_after_a_missing_image_restarts_nothing() {
    for_each_variant(|world, id, name| {
        let old = world.running(id);
        world.change_service(id, |s| s.update.as_mut().unwrap().failure_action = FailureAction::Rollback);
        world.set_image(id, "reject");
        world.run_for(SECOND * 60);
        assert_eq!((world.running(id), state(world, id)), (old, UpdateState::RollbackCompleted), "{name}");
    });
}

#[test]
fn reverting_during_the_pull_restarts_nothing() {
    for_each_variant(|world, id, name| {
        let old = world.running(id);
        world.set_image(id, "slow/600s");
        world.run_for(SECOND * 30);
        world.set_image(id, "v1");
        world.settle();
        assert_eq!(world.active(id), old, "{name}");
    });
}

#[test]
fn standby_takes_over_when_the_old_task_fails() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 1, image("v1"));
    world.settle();
    world.set_image(&id, "slow/60s");
    world.run();
    let standby = standbys(&world, &id)[0].id.clone();
    world.set_status(&world.running(&id)[0].id, TaskState::Failed);
    world.settle();
    assert_eq!(world.running(&id)[0].id, standby);
}

#[test]
fn old_task_stays_when_the_standbys_node_is_lost() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 1, image("v1"));
    world.settle();
    let (first, second) = (world.node_ids()[0].clone(), world.add_node());
    world.set_availability(&first, Availability::Pause);
    world.set_image(&id, "v2");
    world.control();
    world.set_status(&standbys(&world, &id)[0].id, TaskState::Ready);
    world.stop_daemon(&second);
    world.run();
    assert_eq!(world.images(&id), ["v1"]);
    world.node_down(&second);
    world.run_for(SECOND * 60);
    assert_eq!(world.images(&id), ["v1"]);
    world.set_availability(&first, Availability::Active);
    world.settle();
    assert_eq!(world.images(&id), ["v2"]);
}

#[test]
fn old_task_stays_when_the_new_one_fits_nowhere() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("web", 1, with_reservation(image("v1"), 0, GIB));
    world.settle();
    world.change_service(&id, |s| s.task = Arc::new(with_reservation(image("v2"), 0, 100 * GIB)));
    world.run_for(SECOND * 600);
    assert_eq!(world.images(&id), ["v1"]);
    assert_eq!(standbys(&world, &id)[0].status.err, "no suitable node (insufficient resources on 2 nodes)");
}

#[test]
fn old_task_stays_when_stopping_it_would_not_end_the_wait() {
    let reserving = |gib| Arc::new(with_reservation(image("v1"), 0, gib * GIB));
    // `db` and `other` are updated at the same time, on a node with 8 GiB. Each case is (GiB of the new `db` task,
    // replicas of `other`, GiB per `other` task). In case 1, `other` is scaled beyond the node's memory. In case 2, a
    // single `other` task needs more memory than the node has. In case 3, stopping the old `db` task would let `other`
    // fit, but the new `db` task can never fit.
    for (new_gib, other_replicas, other_gib) in [(7, 9, 2), (7, 1, 100), (100, 1, 7)] {
        let mut world = World::with_nodes(1);
        let db = world.create_service_with("db", 1, image("v1"), |s| s.task = reserving(2));
        let other = world.create_service_with("other", 1, image("v1"), |s| s.task = reserving(2));
        world.settle();
        let before = (world.running(&db), world.running(&other)[0].clone());
        world.change_service(&db, |s| s.task = reserving(new_gib));
        world.change_service(&other, |s| {
            (s.mode, s.task) = (Mode::Replicated { replicas: other_replicas }, reserving(other_gib));
        });
        world.run_for(SECOND * 60);
        assert_eq!(world.running(&db), before.0, "{new_gib} {other_replicas} {other_gib}");
        assert!(world.running(&other).contains(&before.1), "{new_gib} {other_replicas} {other_gib}");
    }
}

#[test]
fn services_can_swap_their_host_ports() {
    let mut world = World::with_nodes(1);
    let a = world.create_service_with("a", 1, image("v1"), |s| s.endpoint = Some(host_port(80)));
    let b = world.create_service_with("b", 1, image("v1"), |s| s.endpoint = Some(host_port(81)));
    world.settle();
    world.change_service(&a, |s| s.endpoint = Some(host_port(81)));
    world.change_service(&b, |s| s.endpoint = Some(host_port(80)));
    world.run_for(SECOND * 60);
    let port = |id| world.running(id)[0].host_ports[0].published_port;
    assert_eq!((port(&a), port(&b)), (81, 80));
}

#[test]
fn old_task_counts_toward_max_replicas_per_node() {
    let mut world = World::with_nodes(1);
    let id = world.create_service_with("web", 1, image("v1"), one_per_node);
    world.settle();
    // Add load to the first node, so that the scheduler places the standby on the second node.
    world.create_service("other", 1, image("v1"));
    world.settle();
    let second = world.add_node();
    world.set_image(&id, "slow/60s");
    world.run();
    assert_eq!(standbys(&world, &id)[0].node_id, Some(second));
    world.scale(&id, 2);
    world.run();
    assert_eq!(world.active(&id).iter().filter(|t| t.node_id.is_none()).count(), 1);
    world.run_for(SECOND * 200);
    assert_eq!(world.images(&id), ["slow/60s"; 2]);
}

#[test]
fn retries_after_a_registry_outage_respect_the_parallelism() {
    let mut world = World::with_nodes(2);
    let id = world.create_service_with("web", 4, image("v1"), |s| {
        s.update = Some(UpdateConfig { failure_action: FailureAction::Continue, ..UpdateConfig::default() });
    });
    world.settle();
    world.set_image(&id, "reject");
    world.run_for(SECOND * 60);
    assert_eq!(world.images(&id), ["v1"; 4]);
    world.all_images_succeed = true;
    world.pass(SECOND * 600);
    for _ in 0..100 {
        world.control();
        assert!(world.running(&id).len() >= 3, "{}", list(world.tasks(&id).into_iter()));
        world.agents();
    }
    assert_eq!(world.images(&id), ["reject"; 4]);
}
