//! Table-driven tests of the scheduler's filters, which exclude the nodes that cannot run a task. Each case lists the
//! nodes, the task's requirements, and the expected placement or error.
use crate::common::*;
use model::*;
use std::sync::Arc;

const GIB: i64 = 1 << 30;

type OnNode = fn(&mut Node);
type OnService = fn(&mut TaskSpec);

struct Case {
    name: &'static str,
    /// The setup of each of the three nodes.
    nodes: [OnNode; 3],
    replicas: u64,
    requires: OnService,
    /// The number of tasks on each node, and the error of the pending tasks.
    expected: ([usize; 3], &'static str),
}

fn unchanged(_: &mut Node) {}

fn describe(node: &mut Node) -> &mut NodeDescription {
    node.description.as_mut().unwrap()
}

fn placed_by(placement: Placement) -> Option<Placement> {
    Some(placement)
}

fn constraints(task: &mut TaskSpec, texts: &[&str]) {
    let constraints = texts.iter().map(|t| t.parse().unwrap()).collect();
    task.placement = placed_by(Placement { constraints, ..Placement::default() });
}

fn generic(task: &mut TaskSpec, kind: &str, amount: i64) {
    let generic = vec![GenericRequest { kind: kind.into(), amount }];
    task.resources = Some(ResourceRequirements { generic, ..ResourceRequirements::default() });
}

fn volume(task: &mut TaskSpec, driver: &str) {
    let mount =
        Mount { source: "data".into(), target: "/data".into(), volume_driver: driver.into(), ..Mount::default() };
    task.container_mut().unwrap().mounts.push(mount);
}

fn names(node: &mut Node, kind: &str, names: &[&str]) {
    let named = |n: &&str| GenericResource::Named { kind: kind.into(), value: (*n).into() };
    describe(node).generic = names.iter().map(named).collect();
}

fn amount(node: &mut Node, kind: &str, amount: i64) {
    describe(node).generic = vec![GenericResource::Discrete { kind: kind.into(), amount }];
}

fn plugin(node: &mut Node, kind: &str, name: &str) {
    describe(node).engine.plugins.push((kind.into(), name.into()));
}

fn label(node: &mut Node, key: &str, value: &str) {
    node.spec.labels.insert(key.into(), value.into());
}

fn cases() -> Vec<Case> {
    vec![
        Case {
            name: "a paused or unavailable node gets no tasks",
            nodes: [|n| n.spec.availability = Availability::Pause, |n| n.status.state = NodeState::Unknown, unchanged],
            replicas: 2,
            requires: |_| {},
            expected: ([0, 0, 2], ""),
        },
        Case {
            name: "memory is reserved on each node until it runs out",
            nodes: [unchanged, |n| describe(n).resources.memory_bytes = GIB, |n| n.description = None],
            replicas: 4,
            requires: |t| *t = with_reservation(t.clone(), 0, 4 * GIB),
            expected: ([2, 0, 0], "no suitable node (insufficient resources on 3 nodes)"),
        },
        Case {
            name: "named generic resources are assigned individually",
            nodes: [|n| names(n, "gpu", &["a", "b", "c"]), |n| names(n, "gpu", &["x", "y"]), unchanged],
            replicas: 3,
            requires: |t| generic(t, "gpu", 2),
            expected: ([1, 1, 0], "no suitable node (insufficient resources on 3 nodes)"),
        },
        Case {
            name: "discrete generic resources are counted",
            nodes: [|n| amount(n, "ssd", 5), |n| amount(n, "ssd", 1), |n| amount(n, "gpu", 9)],
            replicas: 3,
            requires: |t| generic(t, "ssd", 2),
            expected: ([2, 0, 0], "no suitable node (insufficient resources on 3 nodes)"),
        },
        Case {
            name: "a volume driver must be installed, with or without the latest tag",
            nodes: [
                |n| plugin(n, "Volume", "nfs:latest"),
                |n| plugin(n, "Network", "nfs"),
                |n| plugin(n, "Volume", "nfs"),
            ],
            replicas: 4,
            requires: |t| volume(t, "nfs"),
            expected: ([2, 0, 2], ""),
        },
        Case {
            name: "no node has the driver",
            nodes: [unchanged, unchanged, |n| plugin(n, "Volume", "nfs:v2")],
            replicas: 1,
            requires: |t| volume(t, "nfs"),
            expected: ([0, 0, 0], "no suitable node (missing plugin on 3 nodes)"),
        },
        Case {
            name: "local volumes and those without a driver need no plugin",
            nodes: [unchanged, unchanged, unchanged],
            replicas: 3,
            requires: |t| {
                volume(t, "local");
                volume(t, "");
            },
            expected: ([1, 1, 1], ""),
        },
        Case {
            name: "a log driver must be installed if the engine lists its drivers",
            nodes: [|n| plugin(n, "Log", "json-file"), |n| plugin(n, "Log", "syslog"), unchanged],
            replicas: 4,
            requires: |t| t.log_driver = Some(LogDriver { name: "syslog".into(), ..LogDriver::default() }),
            expected: ([0, 2, 2], ""),
        },
        Case {
            name: "the log driver none needs no plugin",
            nodes: [|n| plugin(n, "Log", "json-file"), unchanged, unchanged],
            replicas: 3,
            requires: |t| t.log_driver = Some(LogDriver { name: "none".into(), ..LogDriver::default() }),
            expected: ([1, 1, 1], ""),
        },
        Case {
            name: "all constraints have to be met",
            nodes: [
                |n| label(n, "disk", "ssd"),
                |n| {
                    label(n, "disk", "SSD");
                    n.spec.role = Role::Manager;
                },
                |n| n.spec.role = Role::Manager,
            ],
            replicas: 1,
            requires: |t| constraints(t, &["node.labels.disk == ssd", "node.role != worker"]),
            expected: ([0, 1, 0], ""),
        },
        Case {
            name: "no node meets a constraint with an unknown key",
            nodes: [unchanged, unchanged, |n| n.spec.availability = Availability::Drain],
            replicas: 1,
            requires: |t| constraints(t, &["node.color != red"]),
            expected: (
                [0, 0, 0],
                "no suitable node (scheduling constraints not satisfied on 2 nodes; 1 node not available for new tasks)",
            ),
        },
        Case {
            name: "platforms",
            nodes: [|n| describe(n).platform.architecture = "aarch64".into(), unchanged, |n| n.description = None],
            replicas: 1,
            requires: |t| {
                let arm = Platform { architecture: "arm64".into(), os: "linux".into() };
                t.placement = placed_by(Placement { platforms: vec![arm], ..Placement::default() });
            },
            expected: ([1, 0, 0], ""),
        },
        Case {
            name: "the per-node replica limit",
            nodes: [unchanged, unchanged, |n| n.spec.availability = Availability::Pause],
            replicas: 6,
            requires: |t| t.placement = placed_by(Placement { max_replicas: 2, ..Placement::default() }),
            expected: (
                [2, 2, 0],
                "no suitable node (max replicas per node limit exceed; 1 node not available for new tasks)",
            ),
        },
        Case {
            name: "each node is attributed to the first filter that rejects it",
            nodes: [
                |n| describe(n).resources.memory_bytes = 0,
                |n| plugin(n, "Log", "json-file"),
                |n| n.spec.availability = Availability::Drain,
            ],
            replicas: 1,
            requires: |t| {
                *t = with_reservation(t.clone(), 0, GIB);
                t.log_driver = Some(LogDriver { name: "syslog".into(), ..LogDriver::default() });
                constraints(t, &["node.labels.none == x"]);
            },
            expected: (
                [0, 0, 0],
                "no suitable node (1 node not available for new tasks; insufficient resources on 1 node; missing plugin on 1 node)",
            ),
        },
    ]
}

// Promise: place-filters
#[test]
fn filters_place_tasks_or_explain_why_not() {
    for case in cases() {
        let mut world = World::with_nodes(3);
        let nodes = world.node_ids();
        for (id, change) in nodes.iter().zip(case.nodes) {
            world.change_node(id, change);
        }
        let mut task = image("nginx");
        (case.requires)(&mut task);
        let id = world.create_service("web", case.replicas, task);
        world.run();
        let tasks = world.active(&id);
        let on = |node: &NodeId| tasks.iter().filter(|t| t.node_id.as_ref() == Some(node)).count();
        let waiting: Vec<&Arc<Task>> = tasks.iter().filter(|t| t.node_id.is_none()).collect();
        let error = waiting.first().map_or("", |t| t.status.err.as_str());
        assert_eq!(([on(&nodes[0]), on(&nodes[1]), on(&nodes[2])], error), case.expected, "{}", case.name);
        assert!(waiting.iter().all(|t| t.status.err == error && t.status.state == TaskState::Pending), "{}", case.name);
    }
}

/// Returns the generic resources assigned to each task of a service.
fn assigned_resources(world: &World, id: &ServiceId) -> Vec<String> {
    let mut assigned: Vec<String> = Vec::new();
    for task in world.active(id) {
        let names = task.generic.iter().map(|g| match g {
            GenericResource::Named { kind, value } => format!("{kind} {value}"),
            GenericResource::Discrete { kind, amount } => format!("{amount} {kind}"),
        });
        assigned.push(names.collect::<Vec<_>>().join(", "));
    }
    assigned.sort();
    assigned
}

// Promise: S19
#[test]
fn generic_resources_are_assigned_and_reused() {
    let mut world = World::with_nodes(1);
    let node = world.node_ids()[0].clone();
    world.change_node(&node, |n| {
        names(n, "gpu", &["a", "b", "c"]);
        describe(n).generic.push(GenericResource::Discrete { kind: "ssd".into(), amount: 4 });
    });
    let mut spec = image("v1");
    let generic =
        vec![GenericRequest { kind: "gpu".into(), amount: 1 }, GenericRequest { kind: "ssd".into(), amount: 2 }];
    spec.resources = Some(ResourceRequirements { generic, ..ResourceRequirements::default() });
    let id = world.create_service("train", 3, spec);
    world.run();
    assert_eq!(
        assigned_resources(&world, &id),
        ["", "gpu a, 2 ssd", "gpu b, 2 ssd"],
        "no ssd is left for the third task"
    );
    // An update reuses the resources of the previous task.
    world.scale(&id, 2);
    world.settle();
    world.set_image(&id, "v2");
    world.settle();
    assert_eq!(world.images(&id), ["v2", "v2"]);
    assert_eq!(assigned_resources(&world, &id), ["gpu a, 2 ssd", "gpu b, 2 ssd"]);
    // Resources that are released go to pending tasks.
    let other = world.create_service("other", 1, {
        let mut spec = image("other");
        spec.resources = Some(ResourceRequirements {
            generic: vec![GenericRequest { kind: "gpu".into(), amount: 2 }],
            ..ResourceRequirements::default()
        });
        spec
    });
    world.run();
    assert_eq!(assigned_resources(&world, &other), [""]);
    world.scale(&id, 1);
    world.settle();
    assert_eq!(world.running(&other).len(), 1);
}
