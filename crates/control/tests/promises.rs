//! Property tests of two guarantees of rolling updates: enough replicas run at every moment, and tasks are spread
//! evenly. Both assume that no node or running task fails. The test harness also checks that every commit stays within
//! the limits of the service's update config (invariant S21 in the specification). That invariant holds even when there
//! are failures.
use crate::common::*;
use model::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
enum Op {
    /// Sets the image to a good one, a slow one, or one that cannot be pulled.
    Image(u8),
    /// Forces an update without other changes.
    Force,
    /// Advances all agents by one step.
    Agents,
    Control,
    Pass(u64),
    ChangeLeader,
    /// Adds a node and rebalances the service.
    Join,
    /// Saves the transaction that the control loops would propose now.
    SavePlan,
    /// Applies the saved transaction, which must either be rejected as a conflict or be harmless.
    ApplyStalePlan,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        2 => (0..4_u8).prop_map(Op::Image),
        1 => Just(Op::Force),
        12 => Just(Op::Agents),
        12 => Just(Op::Control),
        5 => (1..8_u64).prop_map(Op::Pass),
        2 => Just(Op::ChangeLeader),
        1 => Just(Op::Join),
        2 => Just(Op::SavePlan),
        2 => Just(Op::ApplyStalePlan),
    ]
}

fn config() -> impl Strategy<Value = UpdateConfig> {
    (0..4_u64, any::<bool>(), 0..3_u64, 0..6_u64).prop_map(|(parallelism, start_first, delay, monitor)| UpdateConfig {
        parallelism,
        order: if start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst },
        delay: SECOND * u32::try_from(delay).unwrap(),
        monitor: Some(SECOND * u32::try_from(monitor).unwrap()),
        failure_action: FailureAction::Pause,
        ..UpdateConfig::default()
    })
}

fn force(world: &mut World, id: &ServiceId) {
    world.change_service(id, |s| std::sync::Arc::make_mut(&mut s.task).force_update += 1);
}

fn rebalance(world: &mut World, id: &ServiceId) {
    let asked_at = world.now;
    world.edit_service(id, |s| {
        let moving = s.progress.rebalance.take().and_then(|r| r.moving);
        s.progress.rebalance = Some(Rebalance { asked_at, moving, ..Rebalance::default() });
    });
}

/// Returns the number of the service's running tasks on each node.
fn distribution(world: &World, id: &ServiceId) -> BTreeMap<NodeId, usize> {
    let mut on: BTreeMap<NodeId, usize> = world.node_ids().into_iter().map(|n| (n, 0)).collect();
    for task in world.running(id) {
        *on.entry(task.node_id.clone().expect("a running task has a node")).or_default() += 1;
    }
    on
}

fn is_even(world: &World, id: &ServiceId) -> bool {
    let on = distribution(world, id);
    on.values().max().unwrap_or(&0) - on.values().min().unwrap_or(&0) <= 1
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, max_shrink_iters: 2000, ..ProptestConfig::default() })]

    /// A stop-first update stops at most `parallelism` replicas at a time. A start-first update or a rebalance never
    /// reduces the running count.
    // Promise: sim-replicas
    #[test]
    fn replicas_stay_available_during_updates(
        nodes in 1..4_usize,
        replicas in 1..8_u64,
        config in config(),
        small in any::<bool>(),
        ops in prop::collection::vec(op(), 1..80),
    ) {
        let mut world = World::with_nodes(nodes);
        if small {
            world.budget = swarmlite_control::Budget { changes: 3, bytes: 100_000 };
        }
        let missing = match (config.order, config.parallelism) {
            (UpdateOrder::StartFirst, _) => 0,
            (UpdateOrder::StopFirst, 0) => replicas,
            (UpdateOrder::StopFirst, n) => n,
        };
        let id = world.create_service_with("web", replicas, image("v1"), |s| s.update = Some(config));
        world.settle();
        let mut stale_plan = None;
        for op in ops {
            match &op {
                Op::Image(n) => world.set_image(&id, ["v1", "v2", "slow/3s", "reject"][usize::from(*n)]),
                Op::Force => force(&mut world, &id),
                Op::Agents => _ = world.agents(),
                Op::Control => world.control_and_verify(),
                Op::Pass(n) => world.pass(SECOND * u32::try_from(*n).unwrap()),
                Op::ChangeLeader => world.change_leader(),
                Op::Join if world.node_ids().len() < 6 => {
                    world.add_node();
                    rebalance(&mut world, &id);
                }
                Op::Join => {}
                Op::SavePlan => stale_plan = Some(world.plan()),
                Op::ApplyStalePlan => {
                    if let Some(transaction) = stale_plan.take().filter(|t| !t.is_empty()) {
                        let _rejected_or_harmless = world.apply(&transaction);
                    }
                }
            }
            let running = world.running(&id).len() as u64;
            prop_assert!(running + missing >= replicas, "{running} of {replicas} replicas are running after {op:?}");
            // Each replica has at most one replacement.
            let active = world.active(&id).len() as u64;
            prop_assert!(active <= 2 * replicas, "{active} active tasks for {replicas} replicas");
        }
        world.all_images_succeed = true;
        world.settle();
    }

}

proptest! {
    // Fewer cases, because each runs many updates to completion.
    #![proptest_config(ProptestConfig { cases: 40, max_shrink_iters: 500, ..ProptestConfig::default() })]

    /// On identical nodes, a service's per-node task counts differ by at most one after any scaling and updates. After
    /// nodes have joined, this holds once the service has been rebalanced.
    // Promise: sim-spread
    #[test]
    fn tasks_spread_evenly_on_identical_nodes(
        nodes in 1..6_usize,
        first in 0..8_u64,
        config in config(),
        steps in prop::collection::vec((0..5_u8, 0..9_u64, 0..2_usize), 1..6),
    ) {
        let mut world = World::with_nodes(nodes);
        let ids = ["web", "api"].map(|name| {
            world.create_service_with(name, first, image("v1"), |s| s.update = Some(config.clone()))
        });
        world.settle();
        for (action, n, service) in steps {
            let id = &ids[service];
            match action {
                0 | 1 => world.scale(id, n),
                2 => world.set_image(id, if n % 2 == 0 { "v2" } else { "v3" }),
                3 => force(&mut world, id),
                _ if world.node_ids().len() < 8 => {
                    world.add_node();
                    ids.iter().for_each(|id| rebalance(&mut world, id));
                }
                _ => {}
            }
            // As in Docker, the scheduler counts the old tasks when it places their start-first replacements. The new
            // tasks may therefore be spread unevenly, so rebalance them.
            if config.order == UpdateOrder::StartFirst {
                world.settle();
                ids.iter().for_each(|id| rebalance(&mut world, id));
            }
            world.settle();
            // `settle` can return while a rebalance is still in progress. Let the rebalance finish.
            world.run_for(SECOND * 600);
            for id in &ids {
                prop_assert!(is_even(&world, id), "{action}: {:?}", distribution(&world, id));
            }
        }
    }
}
