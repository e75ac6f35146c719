//! Tests of how the scheduler chooses a node: reservations, host ports, platforms and spreading. Each test runs all
//! control loops on a simulated cluster.
use crate::common::*;
use model::*;

const CPU: i64 = 1_000_000_000;
const GIB: i64 = 1 << 30;

fn err(world: &World, id: &ServiceId) -> String {
    let pending: Vec<_> = world.active(id).into_iter().filter(|t| t.node_id.is_none()).collect();
    assert!(!pending.is_empty(), "expected at least one pending task");
    assert!(pending.iter().all(|t| t.status.state == TaskState::Pending));
    pending[0].status.err.clone()
}

// Promise: S19
#[test]
fn reservations_limit_tasks_per_node() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("db", 6, with_reservation(image("postgres"), 2 * CPU, GIB));
    world.run();
    assert_eq!(world.running(&id).len(), 4);
    assert_eq!(err(&world, &id), "no suitable node (insufficient resources on 2 nodes)");
    world.set_availability(&world.node_ids()[0].clone(), Availability::Pause);
    world.run();
    assert_eq!(
        err(&world, &id),
        "no suitable node (1 node not available for new tasks; insufficient resources on 1 node)"
    );
    world.add_node();
    world.settle();
    assert_eq!(world.running(&id).len(), 6, "a new node takes the pending tasks");
}

// Promise: place-freed
#[test]
fn freed_resources_go_to_pending_tasks() {
    let mut world = World::with_nodes(1);
    let a = world.create_service("a", 4, with_reservation(image("a"), CPU, 0));
    let b = world.create_service("b", 2, with_reservation(image("b"), 2 * CPU, 0));
    world.run();
    assert_eq!((world.running(&a).len(), world.running(&b).len()), (4, 0));
    world.scale(&a, 2);
    world.control();
    assert!(world.active(&b).iter().all(|t| t.node_id.is_none()), "stopping tasks still hold their reservations");
    world.run();
    assert_eq!((world.running(&a).len(), world.running(&b).len()), (2, 1));
    world.remove_service(&a);
    world.run();
    assert_eq!(world.running(&b).len(), 2);
}

#[test]
fn update_reuses_old_task_reservations() {
    let mut world = World::with_nodes(2);
    let id = world.create_service("db", 4, with_reservation(image("v1"), 2 * CPU, 4 * GIB));
    world.settle();
    world.set_image(&id, "v2");
    world.settle();
    assert_eq!(world.images(&id), ["v2"; 4]);
}

#[test]
fn shrunken_node_keeps_only_tasks_that_fit() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("db", 2, with_reservation(image("v1"), 2 * CPU, 0));
    world.settle();
    let node = world.node_ids()[0].clone();
    world.change_node(&node, |n| n.description.as_mut().unwrap().resources.nano_cpus = 3 * CPU);
    world.scale(&id, 3);
    world.run();
    assert_eq!(world.running(&id).len(), 1, "the newest task was evicted");
    assert_eq!(err(&world, &id), "no suitable node (insufficient resources on 1 node)");
    let free = world.create_service("free", 1, image("nginx"));
    world.run();
    assert_eq!(world.running(&free).len(), 1, "a task without reservations still fits");
}

// Promise: S20
#[test]
fn host_port_is_exclusive_per_node() {
    let mut world = World::with_nodes(2);
    let id = world.create_service_with("lb", 3, image("v1"), |s| s.endpoint = Some(host_port(8080)));
    world.run();
    assert_eq!(world.running(&id).len(), 2);
    assert_eq!(err(&world, &id), "no suitable node (host-mode port already in use on 2 nodes)");
    world.scale(&id, 2);
    world.settle();
    world.set_image(&id, "v2");
    world.settle();
    assert_eq!(world.images(&id), ["v2"; 2]);
    // With published port 0, Docker Engine chooses a free port, so tasks can share a node.
    let any = world.create_service_with("any", 5, image("v1"), |s| s.endpoint = Some(host_port(0)));
    world.run();
    assert_eq!(world.running(&any).len(), 5);
}

// Promise: place-filters
#[test]
fn images_run_on_their_platforms_only() {
    let mut world = World::with_nodes(2);
    let arm = world.node_ids()[1].clone();
    world.change_node(&arm, |n| n.description.as_mut().unwrap().platform.architecture = "aarch64".into());
    let platform = |a: &str| Platform { architecture: a.into(), os: "linux".into() };
    let on = |platforms: Vec<Platform>| TaskSpec {
        placement: Some(Placement { platforms, ..Placement::default() }),
        ..image("nginx")
    };
    let a = world.create_service("a", 2, on(vec![platform("arm64")]));
    let b = world.create_service("b", 2, on(vec![platform("amd64"), platform("arm64")]));
    let c = world.create_service("c", 1, on(vec![platform("s390x")]));
    world.run();
    assert!(world.running(&a).iter().all(|t| t.node_id.as_ref() == Some(&arm)));
    assert_eq!((world.running(&a).len(), world.running(&b).len()), (2, 2));
    assert_eq!(err(&world, &c), "no suitable node (unsupported platform on 2 nodes)");
}

// Promise: image-platforms
#[test]
fn pushed_image_runs_only_on_nodes_that_can_load_a_variant() {
    let mut world = World::with_nodes(3);
    let nodes = world.node_ids();
    for (id, architecture) in nodes.iter().zip(["x86_64", "aarch64", "s390x"]) {
        world.change_node(id, |node| node.description.as_mut().unwrap().platform.architecture = architecture.into());
    }
    let id: Digest = format!("sha256:{}", "a".repeat(64)).parse().unwrap();
    let mut task = image(&format!("web:1@{id}"));
    task.container_mut().unwrap().is_image_pushed = true;
    let [platform, arm] = ["amd64", "arm64"].map(|name| Platform { architecture: name.into(), os: "linux".into() });
    let (meta, tags, size, pushed_at) = Default::default();
    let record = Image { manifest: id.clone(), id, meta, tags, platform, other_platforms: vec![arm], size, pushed_at };
    world.commit(|tx| _ = tx.create(record));
    let web = world.create_service("web", 4, task);
    world.run();
    let running = world.running(&web);
    let tasks_on = |id: &NodeId| running.iter().filter(|task| task.node_id.as_ref() == Some(id)).count();
    assert_eq!(nodes.iter().map(tasks_on).collect::<Vec<_>>(), [2, 2, 0]);
}

// Promise: place-spread
#[test]
fn service_spread_outranks_total_load() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    world.set_availability(&nodes[1], Availability::Pause);
    let a = world.create_service("a", 4, image("a"));
    world.settle();
    world.set_availability(&nodes[1], Availability::Active);
    let b = world.create_service("b", 2, image("b"));
    world.settle();
    let of_b = |n: &NodeId| world.running(&b).iter().filter(|t| t.node_id.as_ref() == Some(n)).count();
    assert_eq!((of_b(&nodes[0]), of_b(&nodes[1])), (1, 1), "one each, though the first node has four already");
    assert_eq!(world.running(&a).len(), 4);
}

// Promise: place-spread
#[test]
fn node_with_repeated_failures_is_avoided() {
    let mut world = World::with_nodes(2);
    let nodes = world.node_ids();
    // The second node is busy, so the first one is preferred.
    world.set_availability(&nodes[0], Availability::Pause);
    let busy = world.create_service("busy", 3, image("nginx"));
    world.settle();
    world.set_availability(&nodes[0], Availability::Active);
    let id = world.create_service_with("web", 1, image("web"), |s| s.backoff.on = false);
    for failures in 0..5 {
        world.run_for(SECOND * 6);
        let task = world.running(&id)[0].clone();
        assert_eq!(task.node_id.as_ref(), Some(&nodes[0]), "after {failures} failures");
        world.set_status(&task.id, TaskState::Failed);
    }
    world.run_for(SECOND * 6);
    assert_eq!(world.running(&id)[0].node_id.as_ref(), Some(&nodes[1]));
    assert_eq!(world.running(&busy).len(), 3);
}

// Promise: L9
#[test]
fn pending_reason_is_written_once() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("db", 3, with_reservation(image("db"), 64 * CPU, 0));
    world.run();
    let commits = world.commits;
    let version = world.tasks(&id)[0].meta.version;
    world.change_leader();
    world.run();
    let other = world.create_service("web", 1, image("nginx"));
    world.settle();
    assert_eq!(world.tasks(&id)[0].meta.version, version);
    assert_eq!((world.commits, world.running(&other).len()), (commits + 1, 1));
}

#[test]
fn unrelated_tasks_do_not_rewrite_pending_reason() {
    let mut world = World::with_nodes(1);
    let placement = Placement { constraints: vec!["node.labels.disk==ssd".parse().unwrap()], ..Placement::default() };
    let big = with_reservation(image("db"), 1_500_000_000, 0);
    let db = world.create_service("db", 1, TaskSpec { placement: Some(placement), ..big.clone() });
    world.settle();
    let reason = world.tasks(&db)[0].status.err.clone();
    assert_eq!(reason, "no suitable node (scheduling constraints not satisfied on 1 node)");
    world.create_service("web", 2, big);
    world.control_and_verify();
    world.settle();
    assert_eq!(world.tasks(&db)[0].status.err, reason);
}

#[test]
fn migrated_task_restarts_next_to_its_bind_mount() {
    use swarmlite_control::change::import::{self, History, PastTask};
    let mut world = World::with_nodes(2);
    // Put an unrelated task on `origin`. Without the bind mount, the scheduler would then prefer the empty node.
    let other = world.create_service("other", 1, image("v1"));
    world.settle();
    let origin = world.running(&other)[0].node_id.clone();
    let mut task = image("v1");
    let mount = Mount { kind: MountKind::Bind, source: "/srv".into(), target: "/data".into(), ..Mount::default() };
    task.container_mut().unwrap().mounts.push(mount);
    let spec = ServiceSpec { name: "app".parse().unwrap(), task: task.into(), ..world.service(&other).spec };
    let (id, node, state) = (world.id().parse().unwrap(), origin.clone(), TaskState::Shutdown);
    let tasks = vec![PastTask { id, slot: 1, node, state, non_local_volumes: Vec::new() }];
    let (id, history): (ServiceId, _) = (world.id().parse().unwrap(), History { tasks, ..History::default() });
    world.apply_unchecked(&import::create(&world.snapshot(), id.clone(), spec, history, world.now).unwrap());
    assert!(world.tasks(&id).iter().any(|task| task.status.message == "stopped to migrate from Docker Swarm"));
    for exit in [TaskState::Failed, TaskState::Complete, TaskState::Failed, TaskState::Failed] {
        world.pass(std::time::Duration::from_secs(1));
        world.run_for(std::time::Duration::from_secs(60));
        let running = world.running(&id)[0].clone();
        assert_eq!(running.node_id, origin);
        world.set_status(&running.id, exit);
    }
}
