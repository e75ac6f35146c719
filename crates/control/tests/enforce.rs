//! Tests of the constraint enforcer, which evicts tasks whose node no longer meets their requirements.
use crate::common::*;
use model::*;

const CPU: i64 = 1_000_000_000;

fn constrained(image_name: &str, texts: &[&str]) -> TaskSpec {
    let constraints = texts.iter().map(|t| t.parse().unwrap()).collect();
    TaskSpec { placement: Some(Placement { constraints, ..Placement::default() }), ..image(image_name) }
}

fn set_label(world: &mut World, node: &NodeId, key: &str, value: &str) {
    world.change_node(node, |n| _ = n.spec.labels.insert(key.into(), value.into()));
}

// Promise: place-leave
#[test]
fn task_is_evicted_when_node_violates_constraint() {
    // Each case is (constraint, change that satisfies it, change that violates it).
    type Change = fn(&mut Node);
    let table: [(&str, Change, Change); 5] = [
        (
            "node.labels.disk==ssd",
            |n| _ = n.spec.labels.insert("disk".into(), "ssd".into()),
            |n| _ = n.spec.labels.remove("disk"),
        ),
        ("node.role==manager", |n| n.spec.role = Role::Manager, |n| n.spec.role = Role::Worker),
        ("node.ip==10.0.0.0/8", |n| n.status.addr = "10.1.2.3".into(), |n| n.status.addr = "192.168.1.1".into()),
        (
            "node.hostname==alpha",
            |n| n.description.as_mut().unwrap().hostname = "alpha".into(),
            |n| n.description.as_mut().unwrap().hostname = "beta".into(),
        ),
        (
            "engine.labels.tier!=test",
            |n| n.description.as_mut().unwrap().engine.labels.clear(),
            |n| _ = n.description.as_mut().unwrap().engine.labels.insert("tier".into(), "test".into()),
        ),
    ];
    for (constraint, fit, unfit) in table {
        let mut world = World::with_nodes(2);
        let nodes = world.node_ids();
        nodes.iter().for_each(|n| world.change_node(n, fit));
        let id = world.create_service("web", 2, constrained("nginx", &[constraint]));
        let free = world.create_service("free", 2, image("nginx"));
        world.settle();
        let old = world.running(&id).into_iter().find(|t| t.node_id.as_ref() == Some(&nodes[0])).unwrap();
        world.change_node(&nodes[0], unfit);
        world.control();
        let evicted = world.snapshot().task(&old.id).unwrap().clone();
        assert_eq!((evicted.desired, evicted.status.state), (TaskState::Shutdown, TaskState::Running), "{constraint}");
        assert_eq!(evicted.status.err, "assigned node no longer meets constraints");
        let new = world.active(&id).into_iter().find(|t| t.slot == old.slot).unwrap();
        assert_eq!(
            (new.desired, new.run_after),
            (TaskState::Ready, None),
            "the replacement starts once the old task has stopped"
        );
        world.settle();
        assert!(world.running(&id).iter().all(|t| t.node_id.as_ref() == Some(&nodes[1])), "{constraint}");
        assert_eq!(world.running(&id).len(), 2);
        assert_eq!(world.tasks(&free).len(), 2, "unconstrained tasks stay: {constraint}");
    }
}

#[test]
fn evicted_task_is_pending_until_a_node_fits() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    set_label(&mut world, &nodes[0], "disk", "ssd");
    let id = world.create_service("db", 1, constrained("db", &["node.labels.disk==ssd"]));
    world.settle();
    set_label(&mut world, &nodes[0], "disk", "hdd");
    world.settle();
    assert_eq!(world.running(&id).len(), 0);
    let waiting = world.active(&id);
    assert_eq!(waiting[0].status.err, "no suitable node (scheduling constraints not satisfied on 2 nodes)");
    set_label(&mut world, &nodes[1], "disk", "ssd");
    world.settle();
    assert_eq!(world.running(&id)[0].node_id.as_ref(), Some(&nodes[1]));
}

// Promise: place-leave
#[test]
fn paused_node_keeps_tasks_until_active() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    nodes.iter().for_each(|n| set_label(&mut world, n, "disk", "ssd"));
    let id = world.create_service("db", 2, constrained("db", &["node.labels.disk==ssd"]));
    world.settle();
    world.set_availability(&nodes[0], Availability::Pause);
    set_label(&mut world, &nodes[0], "disk", "hdd");
    world.settle();
    let on_first = |w: &World| w.running(&id).iter().filter(|t| t.node_id.as_ref() == Some(&nodes[0])).count();
    assert_eq!(on_first(&world), 1);
    world.set_availability(&nodes[0], Availability::Active);
    world.settle();
    assert_eq!((on_first(&world), world.running(&id).len()), (0, 2));
}

#[test]
fn new_leader_enforces_missed_node_change() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    nodes.iter().for_each(|n| set_label(&mut world, n, "disk", "ssd"));
    let id = world.create_service("db", 2, constrained("db", &["node.labels.disk==ssd"]));
    world.settle();
    set_label(&mut world, &nodes[0], "disk", "hdd");
    world.change_leader();
    world.settle();
    assert!(world.running(&id).iter().all(|t| t.node_id.as_ref() == Some(&nodes[1])));
}

// Promise: place-leave
#[test]
fn newest_tasks_leave_a_shrunken_node() {
    let mut world = World::with_nodes(1);
    let node = world.node_ids()[0].clone();
    world.change_node(&node, |n| {
        let named = |v: &str| GenericResource::Named { kind: "gpu".into(), value: v.into() };
        n.description.as_mut().unwrap().generic = vec![named("a"), named("b")];
    });
    let first = world.create_service("first", 1, with_reservation(image("v1"), CPU, 0));
    world.settle();
    world.pass(SECOND);
    let second = world.create_service("second", 2, with_reservation(image("v1"), CPU, 0));
    world.settle();
    world.change_node(&node, |n| n.description.as_mut().unwrap().resources.nano_cpus = 2 * CPU);
    world.run();
    assert_eq!((world.running(&first).len(), world.running(&second).len()), (1, 1));
    let gpu = world.create_service("gpu", 2, {
        let generic = vec![GenericRequest { kind: "gpu".into(), amount: 1 }];
        TaskSpec { resources: Some(ResourceRequirements { generic, ..Default::default() }), ..image("gpu") }
    });
    world.run();
    assert_eq!(world.running(&gpu).len(), 2);
    world.change_node(&node, |n| n.description.as_mut().unwrap().generic.truncate(1));
    world.run();
    let left = world.running(&gpu);
    assert_eq!(left.len(), 1);
    assert_eq!(left[0].generic, [GenericResource::Named { kind: "gpu".into(), value: "a".into() }]);
    world.change_node(&node, |n| n.description.as_mut().unwrap().resources.nano_cpus = 4 * CPU);
    world.run();
    assert_eq!(world.running(&second).len(), 2, "the node grows again and takes the pending task");
}

/// Adding a constraint to a service takes effect through a rolling update. If a node later stops meeting the
/// constraint, the service's tasks on that node are evicted immediately, even if they predate the constraint.
// Promise: update-placement
#[test]
fn later_constraint_is_enforced_on_old_tasks() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    nodes.iter().for_each(|n| set_label(&mut world, n, "disk", "ssd"));
    let id = world.create_service("db", 2, image("db"));
    world.settle();
    let before: Vec<TaskId> = world.running(&id).iter().map(|t| t.id.clone()).collect();
    let placement = constrained("db", &["node.labels.disk==ssd"]).placement;
    world.change_service(&id, |s| std::sync::Arc::make_mut(&mut s.task).placement = placement);
    world.settle();
    let after: Vec<TaskId> = world.running(&id).iter().map(|t| t.id.clone()).collect();
    assert_eq!(before, after, "the nodes meet the constraint, so no task is replaced");
    set_label(&mut world, &nodes[0], "disk", "hdd");
    world.settle();
    assert!(world.running(&id).iter().all(|t| t.node_id.as_ref() == Some(&nodes[1])));
    assert_eq!(world.running(&id).len(), 2);
}

/// When a constraint is removed from a service, existing tasks keep running and the constraint no longer applies to
/// them. This matches SwarmKit, which checks only the service's current spec (swarmkit#2857).
// Promise: update-placement
#[test]
fn removed_constraint_evicts_no_task() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    nodes.iter().for_each(|n| set_label(&mut world, n, "disk", "ssd"));
    let id = world.create_service_with("db", 2, constrained("db", &["node.labels.disk==ssd"]), |_| {});
    world.settle();
    let before: Vec<TaskId> = world.running(&id).iter().map(|t| t.id.clone()).collect();
    let placement = constrained("db", &["node.role==worker"]).placement;
    world.change_service(&id, |s| std::sync::Arc::make_mut(&mut s.task).placement = placement);
    world.settle();
    nodes.iter().for_each(|n| set_label(&mut world, n, "disk", "hdd"));
    world.settle();
    let after: Vec<TaskId> = world.running(&id).iter().map(|t| t.id.clone()).collect();
    assert_eq!(before, after, "the ssd constraint no longer applies");
}

// Promise: update-placement
#[test]
fn unmet_new_constraint_rolls_out_gradually() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    let id = world.create_service("web", 4, image("web"));
    world.settle();
    set_label(&mut world, &nodes[1], "disk", "ssd");
    let placement = constrained("web", &["node.labels.disk==ssd"]).placement;
    world.change_service(&id, |s| std::sync::Arc::make_mut(&mut s.task).placement = placement);
    world.run();
    assert!(world.running(&id).len() >= 3, "one at a time");
    world.settle();
    assert!(world.running(&id).iter().all(|t| t.node_id.as_ref() == Some(&nodes[1])));
    assert_eq!(world.running(&id).len(), 4);
}

#[test]
fn global_task_follows_node_labels() {
    let mut world = World::with_nodes(3);
    let nodes = world.node_ids();
    nodes.iter().for_each(|n| set_label(&mut world, n, "disk", "ssd"));
    let spec = constrained("agent", &["node.labels.disk==ssd"]);
    let id = world.create_service_with("agent", 0, spec, |s| s.mode = Mode::Global);
    world.settle();
    assert_eq!(world.running(&id).len(), 3);
    assert!(world.running(&id).iter().all(|t| t.for_node == t.node_id));
    set_label(&mut world, &nodes[1], "disk", "hdd");
    world.settle();
    let on: Vec<NodeId> = world.running(&id).iter().filter_map(|t| t.node_id.clone()).collect();
    assert_eq!(on, [nodes[0].clone(), nodes[2].clone()], "no replacement runs on another node");
    set_label(&mut world, &nodes[1], "disk", "ssd");
    world.settle();
    assert_eq!(world.running(&id).len(), 3);
}

// Promise: place-global
#[test]
fn unfit_global_task_is_pending_with_reason() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    world.change_node(&nodes[0], |n| n.description.as_mut().unwrap().resources.nano_cpus = CPU / 2);
    let spec = with_reservation(image("agent"), CPU, 0);
    let id = world.create_service_with("agent", 0, spec, |s| s.mode = Mode::Global);
    world.settle();
    let tasks = world.active(&id);
    let waiting: Vec<_> = tasks.iter().filter(|t| t.node_id.is_none()).collect();
    assert_eq!((waiting.len(), waiting[0].for_node.as_ref()), (1, Some(&nodes[0])));
    assert_eq!(waiting[0].status.err, "insufficient resources on 1 node");
    let running = world.running(&id);
    assert_eq!(running.len(), 1);
    world.change_node(&nodes[0], |n| n.description.as_mut().unwrap().resources.nano_cpus = CPU);
    world.control();
    let placed = world.active(&id).into_iter().find(|t| t.node_id.as_ref() == Some(&nodes[0])).unwrap();
    assert_eq!(placed.status.message, "scheduler confirmed task can run on preassigned node");
    world.settle();
    assert_eq!(world.running(&id).len(), 2);
}
