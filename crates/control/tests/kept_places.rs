//! Tests that a slot keeps its reservations and host ports while it is without a task for a moment, and that stack
//! copies give way to other services.
use crate::common::*;
use crate::volume_holds::{hold, hold_volume, release};
use crate::volumes::{database, explain, hosts, mounting, node, only_on};
use features::volume_operations::start_move;
use model::*;
use std::sync::Arc;
use swarmlite_control::{Budget, reconcile_services};

const GIB: i64 = 1 << 30;

/// Returns a spec of which only one task fits on a node.
fn large(spec: TaskSpec) -> TaskSpec {
    with_reservation(spec, 0, 5 * GIB)
}

fn large_database() -> (World, ServiceId) {
    let (mut world, db, _) = database();
    world.change_service(&db, |spec| spec.task = Arc::new(large(mounting(&["rows"]))));
    world.settle();
    (world, db)
}

/// Reconciles only this service, as the leader does if the service comes first in a pass.
fn reconcile_first(world: &mut World, service: &ServiceId) {
    let batch = reconcile_services(&world.snapshot(), [service.clone()], world.now, Budget::default());
    world.apply(&batch.transaction).unwrap();
}

fn create_copy(world: &mut World, stack: &str, task: TaskSpec) -> ServiceId {
    world.pass(SECOND);
    let copy = StackCopy { phase: CopyPhase::Deployed, ..StackCopy::default() };
    world.change_cluster(|cluster| _ = cluster.stack_copies.insert(stack.into(), copy));
    let id = world.create_service_with(&format!("{stack}_web"), 1, task, |spec| {
        spec.labels.insert(STACK_LABEL.into(), stack.into());
    });
    world.settle();
    id
}

fn scale(world: &mut World, id: &ServiceId, replicas: u64) {
    world.scale(id, replicas);
    world.settle();
}

fn ids(world: &World, service: &ServiceId) -> Vec<TaskId> {
    world.running(service).iter().map(|task| task.id.clone()).collect()
}

// Promise: kept-place
#[test]
fn backup_keeps_the_reservation_whatever_the_history_limit() {
    for limit in [5, 0] {
        let (mut world, db) = large_database();
        world.set_history_limit(limit);
        let rival = world.create_service("rival", 1, large(only_on("a", image("rival"))));
        let backup = hold(&mut world, None);
        world.run();
        assert_eq!((hosts(&world, &db), hosts(&world, &rival)), (String::new(), String::new()));
        let explanation = explain(&world, &rival).join("\n");
        assert!(explanation.contains("service db keeps its reservation here"), "{explanation}");
        release(&mut world, &backup, OperationOutcome::Succeeded);
        reconcile_first(&mut world, &rival);
        world.run();
        assert_eq!((hosts(&world, &db), hosts(&world, &rival)), ("a".into(), String::new()));
        world.remove_service(&db);
        world.run();
        assert_eq!(hosts(&world, &rival), "a");
    }
}

// Promise: kept-place
#[test]
fn waiting_service_with_data_on_the_node_does_not_get_the_place() {
    for limit in [5, 0] {
        let (mut world, db, _) = database();
        world.set_history_limit(limit);
        let rival = world.create_service("rival", 1, large(only_on("a", mounting(&["files"]))));
        world.settle();
        world.scale(&rival, 0);
        world.settle();
        world.change_service(&db, |spec| spec.task = Arc::new(large(mounting(&["rows"]))));
        world.settle();
        world.scale(&rival, 1);
        world.run();
        // Each round gives the database's task another ID, and so another position among the waiting tasks.
        for _ in 0..8 {
            world.pass(SECOND);
            let backup = hold(&mut world, None);
            world.run();
            release(&mut world, &backup, OperationOutcome::Succeeded);
            world.run();
            assert_eq!([&db, &rival].map(|service| hosts(&world, service)), ["a", ""]);
        }
    }
}

// Promise: kept-place
#[test]
fn service_keeps_no_place_from_its_dependency() {
    let (mut world, old) = large_database();
    world.remove_service(&old);
    world.settle();
    let db = world.create_service_with("db", 1, large(mounting(&["rows"])), |spec| {
        spec.after.insert("migrate".parse().unwrap(), DependencyCondition::Running);
    });
    world.edit_service(&db, |service| service.progress.waits = Some(PendingChange { before: None }));
    world.run();
    let migrate = world.create_service("migrate", 1, large(only_on("a", image("migrate"))));
    world.run();
    assert_eq!(hosts(&world, &migrate), "a");
}

// Promise: kept-place
#[test]
fn sleeping_services_that_do_not_fit_together_take_turns() {
    let (mut world, ..) = database();
    let services = ["wiki", "blog"].map(|name| {
        let task = with_reservation(only_on("b", mounting(&[name])), 0, 3 * GIB);
        let id = world.create_service_with(name, 1, task, |spec| {
            spec.labels.insert(AUTOSCALE_LABEL.into(), "min=0,max=1,idle=10s".into());
        });
        world.settle();
        scale(&mut world, &id, 0);
        id
    });
    let b = node(&world, "b");
    world.change_node(&b, |node| node.description.as_mut().unwrap().resources.memory_bytes = 4 * GIB);
    for id in &services {
        scale(&mut world, id, 1);
        assert_eq!(hosts(&world, id), "b");
        scale(&mut world, id, 0);
    }
}

// Promise: copy-yields
#[test]
fn copy_gives_way_to_a_volume_that_moves() {
    let (mut world, db) = large_database();
    let copy = create_copy(&mut world, "pr-1", large(only_on("b", image("web"))));
    let (b, id) = (node(&world, "b"), world.id().parse().unwrap());
    assert!(start_move(&world.snapshot(), &"rows".parse().unwrap(), Some(&b), None, id, world.now).is_ok());
    let moving = hold(&mut world, Some("b"));
    world.run();
    release(&mut world, &moving, OperationOutcome::Succeeded);
    world.run();
    assert_eq!([&db, &copy].map(|service| hosts(&world, service)), ["b", ""]);
}

// Promise: kept-place
#[test]
fn move_keeps_a_place_on_both_nodes_until_it_has_a_result() {
    let (mut world, db) = large_database();
    let moving = hold(&mut world, Some("b"));
    let [on_a, on_b] = ["a", "b"].map(|host| world.create_service(host, 1, large(only_on(host, image("rival")))));
    world.run();
    assert_eq!((hosts(&world, &on_a), hosts(&world, &on_b)), (String::new(), String::new()));
    release(&mut world, &moving, OperationOutcome::Succeeded);
    reconcile_first(&mut world, &on_b);
    world.run();
    assert_eq!([&db, &on_a, &on_b].map(|service| hosts(&world, service)), ["b", "a", ""]);
}

// Promise: kept-place
#[test]
fn crashed_task_keeps_its_host_port_only_if_it_restarts() {
    for (condition, running) in [(RestartCondition::Any, [1, 0]), (RestartCondition::None, [0, 1])] {
        let mut world = World::with_nodes(1);
        let [web, rival] = ["web", "rival"].map(|name| {
            let task = with_policy(image(name), RestartPolicy { condition: Some(condition), ..Default::default() });
            let id = world.create_service_with(name, 1, task, |spec| spec.endpoint = Some(host_port(80)));
            world.settle();
            id
        });
        world.set_status(&ids(&world, &web)[0], TaskState::Failed);
        reconcile_first(&mut world, &rival);
        world.run_for(60 * SECOND);
        assert_eq!([&web, &rival].map(|service| world.running(service).len()), running);
    }
}

// Promise: kept-place
#[test]
fn sleeping_service_wakes_with_its_bind_mount() {
    let (mut world, ..) = database();
    let mut task = large(image("wiki"));
    let bind = Mount { kind: MountKind::Bind, source: "/tmp/wiki".into(), target: "/data".into(), ..Mount::default() };
    task.container_mut().unwrap().mounts.push(bind);
    let wiki = world.create_service_with("wiki", 1, task, |spec| {
        spec.labels.insert(AUTOSCALE_LABEL.into(), "min=0,max=1,idle=10s".into());
    });
    world.settle();
    let home = hosts(&world, &wiki);
    scale(&mut world, &wiki, 0);
    let rival = world.create_service("rival", 1, large(only_on(&home, image("rival"))));
    world.create_service("more", 8, only_on(&home, image("more")));
    world.settle();
    scale(&mut world, &wiki, 1);
    assert_eq!((hosts(&world, &wiki), hosts(&world, &rival)), (home, String::new()));
}

// Promise: copy-yields
#[test]
fn newest_copy_gives_way_and_returns_whatever_its_restart_policy() {
    let mut world = World::with_nodes(1);
    let never = RestartPolicy { condition: Some(RestartCondition::None), ..Default::default() };
    let small = || with_policy(with_reservation(image("web"), 0, 3 * GIB), never.clone());
    let [older, newer] = ["pr-1", "pr-2"].map(|stack| create_copy(&mut world, stack, small()));
    let unrelated = create_copy(&mut world, "pr-3", with_reservation(image("web"), 1_000_000_000, 0));
    let untouched = (ids(&world, &older), ids(&world, &unrelated));
    let shop = world.create_service("shop", 1, large(image("web")));
    world.settle();
    assert_eq!((world.running(&shop).len(), world.running(&newer).len()), (1, 0));
    assert_eq!((ids(&world, &older), ids(&world, &unrelated)), untouched);
    let reasons: Vec<_> = world.tasks(&newer).iter().filter_map(|task| task.status.stop_reason()).collect();
    assert_eq!(reasons, [StopReason::Preempted]);
    assert_eq!(diagnostics::alerts::missing_capacity(&world.snapshot()).tasks, 0);
    world.remove_service(&shop);
    world.settle();
    assert_eq!(world.running(&newer).len(), 1);
}

// Promise: copy-yields
#[test]
fn copy_gives_way_to_a_failover_and_to_a_larger_update() {
    let mut world = World::with_nodes(2);
    let shop = world.create_service("shop", 1, large(image("web")));
    world.settle();
    let copy = create_copy(&mut world, "pr-1", large(image("web")));
    let lost = world.running(&shop)[0].node_id.clone().unwrap();
    world.node_down(&lost);
    world.run_for(60 * SECOND);
    assert_eq!((world.running(&shop).len(), world.running(&copy).len()), (1, 0));

    let small = create_copy(&mut world, "pr-2", with_reservation(image("web"), 0, 2 * GIB));
    assert_eq!(world.running(&small).len(), 1);
    world.change_service(&shop, |spec| spec.task = Arc::new(with_reservation(image("web:2"), 0, 7 * GIB)));
    world.run_for(60 * SECOND);
    assert_eq!((world.images(&shop), world.running(&small).len()), (vec!["web:2".to_owned()], 0));
}

// Promise: copy-yields
#[test]
fn copy_stays_if_leaving_would_not_help_or_another_copy_waits() {
    let mut world = World::with_nodes(1);
    let copy = create_copy(&mut world, "pr-1", large(image("web")));
    let before = ids(&world, &copy);
    create_copy(&mut world, "pr-2", large(image("web")));
    world.create_service("huge", 1, with_reservation(image("web"), 0, 9 * GIB));
    world.create_service("elsewhere", 1, large(only_on("none", image("web"))));
    world.run_for(60 * SECOND);
    assert_eq!((ids(&world, &copy), before.len()), (before.clone(), 1));
}

// Promise: kept-place
#[test]
fn backup_keeps_the_place_from_a_replica_that_exceeds_max_replicas() {
    for limit in [5, 0] {
        let (mut world, ..) = database();
        world.set_history_limit(limit);
        let mut spec = only_on("a", mounting(&["queue{{.Task.Slot}}"]));
        spec.placement.as_mut().unwrap().max_replicas = 1;
        let queue = world.create_service("queue", 2, spec);
        world.run();
        let slots = |world: &World| Vec::from_iter(world.running(&queue).iter().map(|task| task.slot));
        assert_eq!(slots(&world), [1]);
        let backup = hold_volume(&mut world, "queue1", None);
        world.run();
        assert!(slots(&world).is_empty());
        release(&mut world, &backup, OperationOutcome::Succeeded);
        world.run();
        assert_eq!(slots(&world), [1]);
    }
}
