//! Tests of the ingress network: how it grows by adding subnets when it runs out of addresses, and when it can be
//! removed.

use crate::common::{SECOND, World};
use model::*;
use store::Store;
use swarmlite_control::change::{Rejection, network};
use swarmlite_control::{Budget, reconcile_services};

/// Creates two nodes, and an ingress network with the `configured` subnets. If that list
/// is empty, the subnet is allocated from `pool`.
fn swarm(pool: &str, subnet_size: u32, configured: &[&str]) -> World {
    let mut world = World::with_nodes(2);
    world.change_cluster(|c| (c.default_addr_pool, c.subnet_size) = (vec![pool.into()], subnet_size));
    let subnets = configured.iter().map(|s| SubnetSpec { subnet: s.parse().ok(), ..SubnetSpec::default() }).collect();
    let spec = NetworkSpec { ingress: true, subnets, ..NetworkSpec::named("ingress".parse().unwrap()) };
    let id = world.id().parse().unwrap();
    world.apply(&network::create(&world.snapshot(), id, spec, world.now).unwrap()).unwrap();
    world
}

fn routed(world: &mut World, name: &str, replicas: u64) -> ServiceId {
    let routes = vec![format!("{name}.example").parse().unwrap()];
    world.create_service_with(name, replicas, TaskSpec::default(), |s| s.routes = routes)
}

fn subnets(state: &store::Snapshot) -> Vec<String> {
    state.networks().flat_map(|n| &n.subnets).map(|s| s.subnet.to_string()).collect()
}

fn remove_ingress(world: &mut World) -> Result<(), Rejection> {
    let removal = plan_removal(world)?;
    world.apply(&removal).unwrap();
    Ok(())
}

/// Prepares the removal of the ingress network, and returns the transaction that completes it.
fn plan_removal(world: &mut World) -> Result<store::Transaction, Rejection> {
    let ingress = world.snapshot().networks().next().unwrap().clone();
    let preparation = network::prepare_removal(&world.snapshot(), &ingress, world.now)?;
    world.apply(&preparation).unwrap();
    network::remove(&world.snapshot(), &ingress, world.now)
}

// Promise: network-growth
#[test]
fn five_thousand_routed_services_get_addresses() {
    // Apply the transactions directly to a store instead of through `World`. `World` checks all invariants at every
    // commit, which is too slow here.
    let mut world = swarm("10.0.0.0/8", 24, &[]);
    let template = routed(&mut world, "site", 1);
    let (template, now) = (world.service(&template), world.now);
    let store: std::sync::Arc<Store> = world.snapshot().into();
    let apply = |transaction: &store::Transaction| store.apply(store.snapshot().index() + 1, transaction).unwrap();
    let mut create = store::Transaction::new(now);
    for number in 1..5_000 {
        let spec = ServiceSpec { name: format!("site{number}").parse().unwrap(), ..template.spec.clone() };
        create.create(Service { id: world.id().parse().unwrap(), spec, ..template.clone() });
    }
    apply(&create);
    let all: Vec<ServiceId> = store.snapshot().services().map(|s| s.id.clone()).collect();
    for services in all.chunks(50) {
        let plan = || reconcile_services(&store.snapshot(), services.to_vec(), now, Budget::default()).transaction;
        for transaction in std::iter::repeat_with(plan).take(10).take_while(|t| !t.is_empty()) {
            apply(&transaction);
        }
    }
    let state = store.snapshot();
    assert_eq!(state.tasks().filter(|t| t.node_id.is_some() && t.attachments.len() == 1).count(), 5_000);
    assert_eq!(subnets(&state), ["10.0.0.0/24", "10.255.252.0/22", "10.255.208.0/20", "10.255.64.0/18"]);
    assert_eq!(invariants::check_state(&state), []);
}

#[test]
fn configured_ingress_subnet_does_not_grow() {
    let mut world = swarm("10.0.0.0/8", 24, &["192.168.7.0/28"]);
    let web = routed(&mut world, "web", 20);
    world.run();
    assert_eq!((world.running(&web).len(), subnets(&world.snapshot())), (12, vec!["192.168.7.0/28".into()]));
}

#[test]
fn growth_leaves_room_in_a_small_pool() {
    let mut world = swarm("10.0.0.0/26", 28, &[]);
    let web = routed(&mut world, "web", 40);
    world.run();
    assert_eq!(subnets(&world.snapshot()), ["10.0.0.0/28", "10.0.0.48/28"]);
    assert_eq!(world.running(&web).len(), 25);
}

#[test]
fn ingress_is_removable_after_the_last_route_is_removed() {
    for has_reconciled in [false, true] {
        let mut world = swarm("10.0.0.0/8", 24, &[]);
        let web = routed(&mut world, "web", 2);
        world.run();
        assert_eq!(remove_ingress(&mut world), Err(Rejection::IngressInUse(web.clone())));
        world.change_service(&web, |s| s.routes.clear());
        if has_reconciled {
            world.run();
        }
        assert_eq!(remove_ingress(&mut world), Ok(()));
        world.run_for(SECOND * 60);
        let attachments: Vec<usize> = world.running(&web).iter().map(|t| t.attachments.len()).collect();
        assert_eq!(attachments, [0, 0], "the tasks on the removed network are replaced");
    }
}

#[test]
fn paused_update_keeps_ingress_in_use() {
    let mut world = swarm("10.0.0.0/8", 24, &[]);
    let web = routed(&mut world, "web", 1);
    world.run();
    world.change_service(&web, |s| s.routes.clear());
    world.run();
    let (state, started_at) = (UpdateState::Paused, world.now);
    world.edit_service(&web, |s| {
        let (message, spec_version) = (String::new(), s.spec_version);
        s.update_status = Some(UpdateStatus {
            state,
            started_at,
            completed_at: None,
            message,
            spec_version,
            details: Default::default(),
        });
    });
    assert!(matches!(remove_ingress(&mut world), Err(Rejection::NetworkInUse { .. })));
}

#[test]
fn removal_fails_if_a_service_gains_a_virtual_ip_meanwhile() {
    let mut world = swarm("10.0.0.0/8", 24, &[]);
    let old = routed(&mut world, "old", 0);
    world.run();
    world.change_service(&old, |s| s.routes.clear());
    let removal = plan_removal(&mut world).unwrap();
    let new = routed(&mut world, "new", 0);
    world.run();
    assert!(matches!(world.apply(&removal), Err(store::Conflict::Referenced { by, .. }) if by == new));
}
