//! Randomized tests that apply changes and faults to services with local volumes. On every commit, the simulated
//! cluster (`World`) checks that tasks are placed on the node that holds their volumes (invariant S37).
use crate::common::*;
use model::*;
use std::sync::Arc;

const NAMES: [&str; 3] = ["app", "db", "backup"];
const VOLUMES: [&[&str]; 5] = [&["x"], &["x"], &["y"], &["x", "y"], &["x-{{.Task.Slot}}"]];

/// A xorshift generator, so that a seed reproduces a run.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 20) as usize % bound
    }

    pub(crate) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }
}

fn change_service(world: &mut World, rng: &mut Rng, node: &NodeId) {
    let name = rng.pick(&NAMES);
    let Some(id) = world.snapshot().service_named(&name.parse().unwrap()).map(|s| s.id.clone()) else {
        let mut spec = image("v0");
        let mount = |name: &&str| Mount { source: (*name).into(), target: format!("/{name}"), ..Mount::default() };
        spec.container_mut().unwrap().mounts = rng.pick(&VOLUMES).iter().map(mount).collect();
        let order = rng.pick(&[UpdateOrder::StopFirst, UpdateOrder::StartFirst]);
        let update = UpdateConfig { order, failure_action: FailureAction::Continue, ..UpdateConfig::default() };
        world.create_service_with(name, 1, spec, |spec| spec.update = Some(update));
        return;
    };
    match rng.below(8) {
        0 => world.remove_service(&id),
        1 => world.scale(&id, rng.pick(&[0, 1, 1, 1, 3])),
        2 | 3 => world.set_image(&id, rng.pick(&["v1", "v2", "v3", "reject", "crash"])),
        4 | 5 => {
            let (value, _) = rng.pick(&OnNodeLoss::VALUES);
            world.change_service(&id, |spec| drop(spec.labels.insert(OnNodeLoss::LABEL.into(), value.into())));
        }
        6 => {
            let constraints = rng.pick(&[vec![], vec![format!("node.id!={node}").parse().unwrap()]]);
            let placement = Some(Placement { constraints, ..Placement::default() });
            world.change_service(&id, |spec| Arc::make_mut(&mut spec.task).placement = placement);
        }
        _ => world.edit_service(&id, |service| _ = service.progress.rebalance.get_or_insert_default()),
    }
}

// Promise: S37
#[test]
fn tasks_stay_with_their_volumes_under_random_faults() {
    let (mut waited, mut failed_over) = (0, 0);
    for seed in 1..=100_u64 {
        println!("seed {seed}");
        let (mut world, mut rng) = (World::with_nodes(3), Rng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        world.withholds_provisional_stops = seed % 3 != 0;
        let nodes = world.node_ids();
        for _ in 0..80 {
            let node = rng.pick(&nodes);
            match rng.below(16) {
                0 => world.node_down(&node),
                1 => world.set_availability(&node, rng.pick(&[Availability::Drain, Availability::Pause])),
                2..=4 => {
                    world.node_up(&node);
                    world.set_availability(&node, Availability::Active);
                }
                5 => world.change_leader(),
                6 | 7 => world.control(),
                8 => _ = world.agents(),
                9..=11 => world.run_for(6 * SECOND),
                _ => change_service(&mut world, &mut rng, &node),
            }
            waited += world.snapshot().unplaced_tasks().filter(|t| t.status.err.contains("which is down")).count();
        }
        failed_over += world.snapshot().volumes().filter(|volume| volume.copies.len() > 1).count();
        world.all_images_succeed = true;
        for node in &nodes {
            world.node_up(node);
            world.set_availability(node, Availability::Active);
        }
        world.run_for(600 * SECOND);
        world.settle();
    }
    assert!(waited > 0 && failed_over > 0, "the runs exercised too little: {waited} waits, {failed_over} failovers");
}
