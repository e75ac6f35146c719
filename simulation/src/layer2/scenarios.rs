//! Scripted scenarios that each apply one fault to a healthy cluster. The tests in `tests/runs` check the results.

use super::faults::{RELIABLE_NETWORK, Scenario};
use super::partial::{RETRY_DELAY, TOPOLOGIES, Topology, majority_recovers, try_write};
use super::run::{Failure, bootstrap, write_cluster_label};
use super::runtime::{sleep, within};
use super::world::World;
use crate::rng::SeededRand;
use crate::sim_runtime::SimRuntime;
use openraft_rt::AsyncRuntime as _;
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient as _;

/// Tests each partial-partition topology on a new cluster. Returns a failure for each topology in which the majority
/// cannot write.
pub fn partial_partitions(seed: u64, managers: usize) -> Vec<Failure> {
    let run = |topology: Topology| {
        let rand = SeededRand::new(seed, "partial partition");
        with_cluster(seed, managers, async |world| majority_recovers(world, topology, &rand).await).err()
    };
    TOPOLOGIES.into_iter().filter_map(run).collect()
}

/// Stalls all followers of a five-manager cluster at once. Returns the leader's term before the stall and ten seconds
/// after it. The second value is `None` if that manager is no longer the leader.
pub fn stall_followers(seed: u64, stall: Duration) -> (u64, Option<u64>) {
    with_cluster(seed, 5, async |world| {
        let term = || world.manager(0).process().and_then(|process| process.raft.leading_term());
        let before = term().expect("the first manager is the leader");
        let followers: Vec<_> = world.managers[1..].iter().filter_map(|m| m.process()).collect();
        followers.iter().for_each(|process| process.group.pause());
        sleep(stall).await;
        followers.iter().for_each(|process| process.group.resume());
        sleep(Duration::from_secs(10)).await;
        (before, term())
    })
}

/// Crashes both followers of a three-manager cluster, gives the leader a write that it cannot replicate, and restarts
/// one follower after `outage`. Returns true if a write then succeeds within `timeout`.
pub fn restart_one_follower(seed: u64, outage: Duration, timeout: Duration) -> bool {
    with_cluster(seed, 3, async |world| {
        world.managers[1..].iter().for_each(|manager| manager.crash(world, false));
        let process = world.manager(0).process().expect("the first manager is running");
        let unconfirmed =
            process.run(|process| async move { write_cluster_label(&Ok(process.client.local()), &process, 0).await });
        let _outcome_is_unknown = within(RETRY_DELAY, unconfirmed).await;
        sleep(outage).await;
        world.manager(1).start(world).await;
        within(timeout, async { while !try_write(world, 0).await {} }).await.is_some()
    })
}

/// Runs a scenario on a new, healthy cluster.
fn with_cluster<T: Send>(seed: u64, managers: usize, test: impl AsyncFnOnce(&Arc<World>) -> T) -> T {
    crate::trace::begin(false);
    let scenario = Scenario {
        managers,
        workers: 1,
        fault_kinds: Vec::new(),
        conditions: RELIABLE_NETWORK,
        permanently_down: 0,
        ..Scenario::generate(seed)
    };
    SimRuntime::with_seed(seed).block_on(async {
        let world = World::new(seed, scenario, None);
        within(Duration::from_secs(60), bootstrap(&world)).await.expect("the cluster starts");
        let outcome = test(&world).await;
        world.shut_down();
        outcome
    })
}
