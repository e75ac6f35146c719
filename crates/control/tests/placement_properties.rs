//! Property test of placement. It generates random services and node changes, and checks that every task is on a valid
//! node, no resource is assigned twice, and the cluster converges. The harness checks the invariants after each commit,
//! and task placement after each run of the control loops.
use crate::common::*;
use model::*;
use proptest::prelude::*;
use std::sync::Arc;

const CPU: i64 = 1_000_000_000;

/// The requirements of a generated service.
#[derive(Debug, Clone)]
struct Requirements {
    replicas: u64,
    global: bool,
    disk: Option<bool>,
    zone: Option<u8>,
    spread: u8,
    max_replicas: u64,
    half_cpus: i64,
    gpus: i64,
    ssds: i64,
    port: bool,
    volume: bool,
    start_first: bool,
}

#[derive(Debug, Clone)]
enum Op {
    Create(Requirements),
    Change(usize, Requirements),
    Image(usize, u8),
    Disk(usize, bool),
    Zone(usize, u8),
    Cpus(usize, i64),
    Generic(usize, u8, i64),
    Plugin(usize),
    Availability(usize, u8),
    Down(usize),
    Up(usize),
    Add,
    Remove(usize),
    Leader,
    Agents,
    Control,
    Pass(u32),
}

fn requirements() -> impl Strategy<Value = Requirements> {
    let maybe = |n: f64| prop::bool::weighted(n);
    let placement =
        (prop::option::weighted(0.4, any::<bool>()), prop::option::weighted(0.3, 0..3_u8), 0..3_u8, 0..3_u64);
    let needs = (0..4_i64, 0..3_i64, 0..3_i64);
    (0..6_u64, maybe(0.2), placement, needs, maybe(0.2), maybe(0.2), maybe(0.3)).prop_map(
        |(replicas, global, placement, needs, port, volume, start_first)| {
            let ((disk, zone, spread, max_replicas), (half_cpus, gpus, ssds)) = (placement, needs);
            Requirements {
                replicas,
                global,
                disk,
                zone,
                spread,
                max_replicas,
                half_cpus,
                gpus,
                ssds,
                port,
                volume,
                start_first,
            }
        },
    )
}

fn op() -> impl Strategy<Value = Op> {
    let i = 0..6_usize;
    prop_oneof![
        4 => requirements().prop_map(Op::Create),
        3 => (i.clone(), requirements()).prop_map(|(i, needs)| Op::Change(i, needs)),
        2 => (i.clone(), 0..3_u8).prop_map(|(i, image)| Op::Image(i, image)),
        3 => (i.clone(), any::<bool>()).prop_map(|(i, ssd)| Op::Disk(i, ssd)),
        2 => (i.clone(), 0..3_u8).prop_map(|(i, zone)| Op::Zone(i, zone)),
        2 => (i.clone(), 0..9_i64).prop_map(|(i, n)| Op::Cpus(i, n)),
        3 => (i.clone(), 0..4_u8, 0..5_i64).prop_map(|(i, gpus, ssds)| Op::Generic(i, gpus, ssds)),
        1 => i.clone().prop_map(Op::Plugin),
        2 => (i.clone(), 0..3_u8).prop_map(|(i, to)| Op::Availability(i, to)),
        1 => i.clone().prop_map(Op::Down),
        1 => i.clone().prop_map(Op::Up),
        1 => Just(Op::Add),
        1 => i.prop_map(Op::Remove),
        1 => Just(Op::Leader),
        8 => Just(Op::Agents),
        8 => Just(Op::Control),
        3 => (0..70_u32).prop_map(Op::Pass),
    ]
}

fn task(requirements: &Requirements) -> TaskSpec {
    let disk =
        requirements.disk.map(|ssd| if ssd { "node.labels.disk == ssd" } else { "node.labels.disk != ssd" }.to_owned());
    let zone = requirements.zone.map(|z| format!("node.labels.zone == z{z}"));
    let preferences = ["node.labels.zone", "node.labels.disk"].into_iter().take(requirements.spread.into());
    let placement = Placement {
        constraints: disk.into_iter().chain(zone).map(|c| c.parse().unwrap()).collect(),
        preferences: preferences.map(|p| Preference::Spread(p.into())).collect(),
        max_replicas: requirements.max_replicas,
        ..Placement::default()
    };
    let generic = [("gpu", requirements.gpus), ("ssd", requirements.ssds)].into_iter().filter(|(_, n)| *n > 0);
    let mut task = image("v1");
    task.placement = Some(placement);
    task.resources = Some(ResourceRequirements {
        reservations: Some(Resources { nano_cpus: requirements.half_cpus * CPU / 2, memory_bytes: 0 }),
        generic: generic.map(|(kind, amount)| GenericRequest { kind: kind.into(), amount }).collect(),
        ..ResourceRequirements::default()
    });
    if requirements.volume {
        task.container_mut().unwrap().mounts = vec![Mount { volume_driver: "nfs".into(), ..Mount::default() }];
    }
    task
}

fn configure(spec: &mut ServiceSpec, requirements: &Requirements) {
    spec.endpoint = requirements.port.then(|| host_port(8080));
    let order = if requirements.start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
    spec.update = Some(UpdateConfig { order, ..UpdateConfig::default() });
}

fn pick<T: Clone>(all: &[T], i: usize) -> Option<T> {
    all.get(i % all.len().max(1)).cloned()
}

fn set_generic(node: &mut Node, gpus: u8, ssds: i64) {
    let named = (0..gpus).map(|i| GenericResource::Named { kind: "gpu".into(), value: format!("g{i}") });
    let counted = (ssds > 0).then(|| GenericResource::Discrete { kind: "ssd".into(), amount: ssds });
    node.description.as_mut().unwrap().generic = named.chain(counted).collect();
}

fn change_node(world: &mut World, i: usize, f: impl FnOnce(&mut Node)) {
    if let Some(id) = pick(&world.node_ids(), i) {
        world.change_node(&id, f);
    }
}

fn step(world: &mut World, services: &mut usize, op: Op) {
    let ids: Vec<ServiceId> = world.snapshot().services().map(|s| s.id.clone()).collect();
    match op {
        Op::Create(requirements) if ids.len() < 4 => {
            *services += 1;
            world.create_service_with(&format!("s{services}"), requirements.replicas, task(&requirements), |s| {
                configure(s, &requirements);
                if requirements.global {
                    s.mode = Mode::Global;
                }
            });
        }
        Op::Create(_) => {}
        Op::Change(i, requirements) => {
            let Some(id) = pick(&ids, i) else { return };
            world.change_service(&id, |s| {
                s.task = Arc::new(task(&requirements));
                configure(s, &requirements);
                if let Mode::Replicated { replicas } = &mut s.mode {
                    *replicas = requirements.replicas;
                }
            });
        }
        Op::Image(i, to) => _ = pick(&ids, i).map(|id| world.set_image(&id, ["v2", "crash", "v3"][usize::from(to)])),
        Op::Disk(i, ssd) => change_node(world, i, |n| {
            n.spec.labels.insert("disk".into(), if ssd { "ssd" } else { "hdd" }.into());
        }),
        Op::Zone(i, zone) => change_node(world, i, |n| _ = n.spec.labels.insert("zone".into(), format!("z{zone}"))),
        Op::Cpus(i, n) => change_node(world, i, |node| {
            node.description.as_mut().unwrap().resources.nano_cpus = n * CPU / 2;
        }),
        Op::Generic(i, gpus, ssds) => change_node(world, i, |n| set_generic(n, gpus, ssds)),
        Op::Plugin(i) => change_node(world, i, |n| {
            n.description.as_mut().unwrap().engine.plugins = vec![("Volume".into(), "nfs".into())];
        }),
        Op::Availability(i, to) => {
            let to = [Availability::Active, Availability::Pause, Availability::Drain][usize::from(to)];
            change_node(world, i, |n| n.spec.availability = to);
        }
        Op::Down(i) => _ = pick(&world.node_ids(), i).map(|id| world.node_down(&id)),
        Op::Up(i) => _ = pick(&world.node_ids(), i).map(|id| world.node_up(&id)),
        Op::Add if world.node_ids().len() < 6 => _ = world.add_node(),
        Op::Remove(i) if world.node_ids().len() > 1 => {
            _ = pick(&world.node_ids(), i).map(|id| world.remove_node(&id));
        }
        Op::Add | Op::Remove(_) => {}
        Op::Leader => world.change_leader(),
        Op::Agents => _ = world.agents(),
        Op::Control => world.control(),
        Op::Pass(seconds) => world.pass(SECOND * seconds),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 250, max_shrink_iters: 3000, ..ProptestConfig::default() })]

    // Promise: S18, S19, S20
    #[test]
    fn random_changes_keep_placement_valid(nodes in 1..5_usize, small in any::<bool>(), ops in prop::collection::vec(op(), 1..60)) {
        let mut world = World::with_nodes(nodes);
        if small {
            // The smallest transaction size limit that a real leader uses.
            world.budget = swarmlite_control::Budget { changes: 16, bytes: 64 * 1024 };
        }
        let mut services = 0;
        for op in ops {
            step(&mut world, &mut services, op);
        }
        world.all_images_succeed = true;
        world.offline.clear();
        for id in world.node_ids() {
            world.change_node(&id, |n| {
                n.status.state = NodeState::Ready;
                n.spec.availability = Availability::Active;
            });
        }
        // Each pending task stores the reason why it is unschedulable. Placing other tasks can make that reason stale.
        // A new leader refreshes all reasons, but may also place more tasks, which can make the reasons stale again.
        // Change the leader several times to let the reasons stabilize.
        for _ in 0..4 {
            world.run_for(SECOND * 600);
            world.change_leader();
        }
        world.settle();
    }
}
